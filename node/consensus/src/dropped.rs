//! Pins in entries that a new leader has replaced.
//!
//! Raft replaces only entries that no client has seen succeed, unless a voter has returned to an old snapshot.
//! For the last entries before a crash, no peer can tell these cases apart. So the pins stay in a file, from
//! which the peer puts them into the trash.

use std::path::PathBuf;

use ipfs_cluster_protocol::{
    claim::ClaimCommand,
    codec,
    command::{Command, CommandBatch, ENTRY_FORMAT},
    limits::STORED_ENTRY_BYTES_MAX,
    pin::{PinSpec, PinType, Replication},
    site::target_root,
    tenant::TenantAction,
    time::Timestamp,
    tree::TreeCommand,
};
use ipfs_cluster_runtime::{env::Env, saved_file::SavedFile};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::raft::{EncodedBatch, Entry};

/// Maximum encoded size of the pins, about 20,000 of them. The oldest ones go first.
const BYTES_MAX: usize = 3 << 20;

/// Pin of a replaced entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppedPin {
    pub spec: PinSpec,
    /// Log time of the entry.
    pub written_at: Timestamp,
}

/// Dropped pins without a row in the trash.
#[derive(Debug)]
pub struct DroppedPins {
    file: SavedFile<Vec<DroppedPin>>,
    pins: Mutex<Vec<DroppedPin>>,
}

/// Returns a pin that keeps the content of which the success of a command assures its client.
fn pin_of(command: &Command) -> Option<PinSpec> {
    match command {
        Command::Removal(_, command) => pin_of(command),
        Command::Claim(ClaimCommand::Deploy(site))
        | Command::Tenant(_, TenantAction::Claim(ClaimCommand::Deploy(site))) => Some(PinSpec {
            name: site.host.clone(),
            ..PinSpec::new(target_root(&site.target)?, Replication::Everywhere)
        }),
        Command::Claim(ClaimCommand::Tree(key, TreeCommand::SetRoot(new))) => Some(PinSpec {
            name: key.clone(),
            ..PinSpec::new(new.root, Replication::Everywhere)
        }),
        Command::Claim(ClaimCommand::Add { claims, .. })
            if claims.iter().all(|claim| claim.owner.is_temporary()) =>
        {
            None
        }
        // The claims on the shards end with the upload.
        Command::Claim(ClaimCommand::FinishUpload { root, .. }) => Some(PinSpec {
            pin_type: PinType::Data,
            related_cid: None,
            ..(**root).clone()
        }),
        command => command.pinned_spec().cloned(),
    }
}

impl DroppedPins {
    pub(crate) async fn open(path: PathBuf, env: &Env) -> Self {
        let (file, pins) = SavedFile::open(path, "dropped-pins", env).await;
        Self {
            file,
            pins: Mutex::new(pins),
        }
    }

    /// Saves the pins of entries that are about to leave the log.
    pub(crate) async fn add(&self, entries: &[Entry]) {
        let mut pins = self.pins.lock().await;
        for entry in entries {
            if let EntryPayload::Normal(EncodedBatch(bytes)) = &entry.payload
                && let Ok(CommandBatch { time, commands }) =
                    ENTRY_FORMAT.decode(bytes, STORED_ENTRY_BYTES_MAX)
            {
                let specs = commands.iter().filter_map(|sent| pin_of(&sent.command));
                pins.extend(specs.map(|spec| DroppedPin {
                    spec,
                    written_at: time,
                }));
            }
        }
        let mut bytes = codec::encoded_len(&*pins);
        pins.retain(|pin| {
            let fits = bytes <= BYTES_MAX;
            if !fits {
                bytes -= codec::encoded_len(pin);
                tracing::warn!(cid = %pin.spec.cid, "too many interrupted writes, forgetting pin");
            }
            fits
        });
        self.file.save(pins.clone()).await;
    }

    pub async fn list(&self) -> Vec<DroppedPin> {
        self.pins.lock().await.clone()
    }

    /// Replaces a result of [`Self::list`]. Later pins stay.
    pub async fn replace(&self, listed: &[DroppedPin], left: Vec<DroppedPin>) {
        let mut pins = self.pins.lock().await;
        if pins.starts_with(listed) {
            pins.splice(..listed.len(), left);
            self.file.save(pins.clone()).await;
        }
    }
}
