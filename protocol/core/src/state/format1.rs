//! Converts the state and the log of version 0.1.0, which have format 1.
//!
//! Most rows differ only in their format byte. Sessions of format 1 do not contain the incarnation of
//! their member, so the converter takes it from the members.

use std::collections::BTreeMap;

use serde::{Deserialize, de::DeserializeOwned};

use super::{
    StateHeader,
    rows::{MemberRow, NumberRange, ROW_FORMAT, SessionRow},
    tx::Table,
};
use crate::{
    codec::{DecodeError, Format},
    command::{Command, CommandBatch, ENTRY_FORMAT, Session, SessionCommand},
    id::{Boot, Incarnation, PeerId},
    limits::{ENTRY_BYTES_MAX, ROW_BYTES_MAX},
    time::Timestamp,
};

/// Format of all data of version 0.1.0.
pub const FORMAT: Format = Format(1);

/// Incarnation of the peer that forms a cluster. It sends the first commands before it is a member.
const FIRST_INCARNATION: Incarnation = Incarnation(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OldBatch {
    #[serde(rename = "t")]
    time: Timestamp,
    #[serde(rename = "c")]
    commands: Vec<OldSessionCommand>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OldSessionCommand {
    #[serde(rename = "s")]
    session: OldSession,
    #[serde(rename = "c")]
    command: Command,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OldSession {
    #[serde(rename = "o")]
    origin: PeerId,
    #[serde(rename = "b")]
    boot: Boot,
    #[serde(rename = "n")]
    n: u64,
    #[serde(rename = "f")]
    first_pending: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OldSessionRow {
    #[serde(rename = "b")]
    boot: Boot,
    #[serde(rename = "f")]
    first_pending: u64,
    #[serde(rename = "a")]
    applied: Vec<NumberRange>,
}

/// Replaces the format byte of data whose encoding has not changed.
pub fn replace_format(bytes: &[u8], new: Format) -> Result<Vec<u8>, DecodeError> {
    match bytes.split_first() {
        Some((&found, body)) if found == FORMAT.0 => Ok([&[new.0], body].concat()),
        Some((&found, _)) => Err(DecodeError::UnsupportedFormat {
            found,
            supported: FORMAT.0,
        }),
        None => Err(DecodeError::Empty),
    }
}

/// Converts the rows of a state, and then the log entries that follow it.
#[derive(Debug, Default)]
pub struct Converter {
    incarnations: BTreeMap<PeerId, Incarnation>,
}

impl Converter {
    /// Converts a row. Requires the tables in the order of [`Table`], because sessions follow the
    /// members.
    pub fn convert_row(
        &mut self,
        table: Table,
        key: &[u8],
        value: &[u8],
    ) -> Result<Vec<u8>, DecodeError> {
        match table {
            Table::System => {
                let mut header: StateHeader = decode(value)?;
                header.hash = 0;
                header.is_hash_pending = true;
                Ok(ROW_FORMAT.encode(&header))
            }
            Table::Member => {
                let member: MemberRow = decode(value)?;
                if member.removed_at.is_none() {
                    self.record_member(&member.peer, member.incarnation);
                }
                Ok(ROW_FORMAT.encode(&member))
            }
            Table::Session => {
                let peer = PeerId::from_bytes(key);
                let peer = peer.map_err(|e| DecodeError::Malformed(e.to_string()))?;
                let OldSessionRow {
                    boot,
                    first_pending,
                    applied,
                } = decode(value)?;
                Ok(ROW_FORMAT.encode(&SessionRow {
                    incarnation: self.incarnation(&peer),
                    boot,
                    first_pending,
                    applied,
                }))
            }
            Table::Pin | Table::Request => replace_format(value, ROW_FORMAT),
            // The values contain numbers or are empty, or the table is newer.
            _ => Ok(value.to_vec()),
        }
    }

    /// Returns whether an encoded log entry may change the members. After the conversion of a state,
    /// only the entries behind its last such entry can be converted.
    pub fn changes_members(entry: &[u8]) -> Result<bool, DecodeError> {
        let batch: OldBatch = FORMAT.decode(entry, ENTRY_BYTES_MAX)?;
        Ok(batch.commands.iter().any(|c| {
            matches!(
                c.command,
                Command::AddMember { .. } | Command::RemoveMember { .. }
            )
        }))
    }

    /// Converts an encoded log entry. Requires the entries in their order.
    pub fn convert_entry(&mut self, entry: &[u8]) -> Result<Vec<u8>, DecodeError> {
        let batch: OldBatch = FORMAT.decode(entry, ENTRY_BYTES_MAX)?;
        let commands = batch.commands.into_iter().map(|c| self.convert_command(c));
        Ok(ENTRY_FORMAT.encode(&CommandBatch {
            time: batch.time,
            commands: commands.collect(),
        }))
    }

    fn convert_command(&mut self, old: OldSessionCommand) -> SessionCommand {
        let OldSessionCommand { session, command } = old;
        let incarnation = self.incarnation(&session.origin);
        if let Command::AddMember {
            peer, incarnation, ..
        } = &command
        {
            self.record_member(peer, *incarnation);
        }
        SessionCommand {
            session: Session {
                origin: session.origin,
                incarnation,
                boot: session.boot,
                n: session.n,
                first_pending: session.first_pending,
            },
            command: match command {
                Command::Init { cluster, epoch } => Command::ConvertedInit(cluster, epoch),
                command => command,
            },
        }
    }

    /// Records a member. Each incarnation is higher than all earlier ones of the peer.
    fn record_member(&mut self, peer: &PeerId, incarnation: Incarnation) {
        let latest = self.incarnations.entry(peer.clone()).or_default();
        *latest = incarnation.max(*latest);
    }

    fn incarnation(&self, peer: &PeerId) -> Incarnation {
        let known = self.incarnations.get(peer);
        known.copied().unwrap_or(FIRST_INCARNATION)
    }
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, DecodeError> {
    FORMAT.decode(value, ROW_BYTES_MAX)
}
