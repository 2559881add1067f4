//! Selects the entries of the sources that need a pin, and adapts their options to this cluster.

use std::collections::HashSet;

use ipfs_cluster_protocol::{
    api::{link::ContentLink, pin::PinOptions, time::Time},
    limits::ORIGINS_MAX,
    pin::PinType,
    time::Timestamp,
};
use serde::Deserialize;
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;

use super::account::{Account, LeftOut};
use crate::{
    cmd::clock,
    cmd::{
        CommandContext,
        bulk::{BulkJob, PinSource, ServicePins},
        list::{DELETED_KEY, Entry, InvalidLine, OPTIONS},
    },
    exit::CommandError,
};

/// Number of pages that wait for the cluster.
const PAGES_MAX: usize = 2;

/// Entry of a source with the number of its line, or 0.
pub(super) type Listed = (u64, Result<Entry, InvalidLine>);

/// Receives the entries of all sources.
pub(super) struct Intake<'a> {
    pub(super) account: &'a mut Account,
    /// Number of all entries, or 0 if it is unknown.
    pub(super) expected: u64,
    /// Number of entries so far.
    pub(super) listed: u64,
    selection: Selection<'a>,
    pages: mpsc::Sender<ServicePins>,
}

impl CommandContext {
    /// Writes the pins that a function lists. Returns `false` after an interruption.
    pub(super) async fn import_entries(
        &self,
        job: &BulkJob,
        account: &mut Account,
        list: impl AsyncFnOnce(&mut Intake<'_>) -> Result<(), CommandError>,
    ) -> Result<bool, CommandError> {
        let (mut intake, receiver) = Intake::new(account, &job.options);
        let listing = async {
            let end = match list(&mut intake).await {
                Ok(()) => ServicePins::End,
                Err(e) => ServicePins::Failed(e),
            };
            // Fails if the command has ended.
            let _ = intake.pages.send(end).await;
            std::future::pending::<()>().await;
        };
        let report = tokio::select! {
            report = self.send_changes(job, PinSource::Service(receiver).into()) => report?,
            () = listing => None,
        };
        Ok(report.map(|sent| intake.account.add_sent(sent)).is_some())
    }
}

impl<'a> Intake<'a> {
    /// Returns an intake, and the receiver of the selected entries.
    pub(super) fn new(
        account: &'a mut Account,
        options: &'a PinOptions,
    ) -> (Self, mpsc::Receiver<ServicePins>) {
        let (pages, receiver) = mpsc::channel(PAGES_MAX);
        let intake = Self {
            account,
            expected: 0,
            listed: 0,
            selection: Selection::new(options),
            pages,
        };
        (intake, receiver)
    }

    /// Sends the entries that need a pin to the cluster, and counts the others.
    pub(super) async fn take(&mut self, entries: impl Iterator<Item = Listed>) {
        let mut pins = Vec::new();
        for (number, mut entry) in entries {
            self.listed += 1;
            let selected = match &mut entry {
                Ok(Entry::Link(link, keys)) => self.selection.adapt(link, keys),
                _ => Ok(()),
            };
            if let (
                Ok(()) | Err(LeftOut::Duplicate),
                Ok(Entry::Link(ContentLink::Cid(cid), keys)),
            ) = (selected, &entry)
            {
                self.account.labels.add(cid, keys);
            }
            match selected {
                Ok(()) => pins.push((number, entry)),
                Err(reason) => self.account.leave_out(reason),
            }
        }
        let expected = self.expected;
        // Fails if the command has ended, which also ends the listing.
        let _ = self.pages.send(ServicePins::Page { pins, expected }).await;
    }
}

/// Rules for the entries of an import.
struct Selection<'a> {
    /// Options in the command line.
    options: &'a PinOptions,
    /// Start of the command.
    now: Timestamp,
    /// Hashes of the previous pins.
    seen: HashSet<[u8; 16]>,
}

impl<'a> Selection<'a> {
    fn new(options: &'a PinOptions) -> Self {
        Self {
            options,
            now: clock::earliest(),
            seen: HashSet::new(),
        }
    }

    /// Converts the keys of an entry to those of its pin. Fails if the entry needs no pin.
    fn adapt(&mut self, link: &ContentLink, keys: &mut Map<String, Value>) -> Result<(), LeftOut> {
        if keys.contains_key(DELETED_KEY) {
            return Err(LeftOut::Deleted);
        }
        let expiry = keys.get("expire_at").map(Time::deserialize);
        let expiry = expiry.and_then(|time| time.ok()?.timestamp());
        if expiry.is_some_and(|time| time <= self.now) {
            return Err(LeftOut::Expired);
        }
        let pin_type = keys.remove("type");
        match pin_type.and_then(|name| PinType::from_name(name.as_str()?)) {
            None | Some(PinType::Data) => {}
            // Go IPFS Cluster lists the root of sharded content as a direct pin.
            Some(PinType::Meta) => drop(keys.remove("mode")),
            Some(_) => return Err(LeftOut::ShardPart),
        }
        // One factor of the source can contradict the other one in the command line.
        if self.options.replication_factor_min != 0 || self.options.replication_factor_max != 0 {
            keys.remove("replication_factor_min");
            keys.remove("replication_factor_max");
        }
        // Older peers would ignore the origins in the command line for such an entry.
        if let Some(Value::Array(origins)) = keys.get_mut("origins") {
            let wanted = self.options.origins.iter();
            let wanted: Vec<Value> = wanted.map(|origin| origin.as_str().into()).collect();
            origins.retain(|origin| !wanted.contains(origin));
            origins.splice(..0, wanted);
            origins.truncate(ORIGINS_MAX);
        }
        match self.seen.insert(pin_hash(link, keys)) {
            true => Ok(()),
            false => Err(LeftOut::Duplicate),
        }
    }
}

/// Returns a hash of the content and the options. An entry with other options can raise the pin.
fn pin_hash(link: &ContentLink, keys: &Map<String, Value>) -> [u8; 16] {
    let mut hasher = Sha256::new_with_prefix(link.to_string());
    for key in OPTIONS {
        hasher.update([0]);
        hasher.update(keys.get(key).map(Value::to_string).unwrap_or_default());
    }
    // So can one with another name, or with a key that the first entry lacks.
    let name = keys.get("name").and_then(Value::as_str);
    hasher.update([0]);
    hasher.update(name.unwrap_or_default());
    for (key, _) in keys
        .get("metadata")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
    {
        hasher.update([0]);
        hasher.update(key);
    }
    let hash = hasher.finalize();
    hash.first_chunk().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";

    fn adapt(selection: &mut Selection<'_>, keys: Value) -> Result<Value, LeftOut> {
        let mut keys = serde_json::from_value(keys).unwrap();
        selection.adapt(&CID.parse().unwrap(), &mut keys)?;
        Ok(keys.into())
    }

    #[test]
    fn entries_without_own_content_are_left_out() {
        let options = PinOptions::default();
        let mut selection = Selection::new(&options);
        let never = json!({"expire_at": "0001-01-01T00:00:00Z"});
        for (keys, expected) in [
            (json!({DELETED_KEY: true}), Err(LeftOut::Deleted)),
            (
                json!({"expire_at": "2020-01-01T00:00:00Z"}),
                Err(LeftOut::Expired),
            ),
            (json!({"type": "shard-pin"}), Err(LeftOut::ShardPart)),
            (json!({"type": "clusterdag-pin"}), Err(LeftOut::ShardPart)),
            (json!({"mode": "direct"}), Ok(json!({"mode": "direct"}))),
            (json!({"type": "meta-pin", "mode": "direct"}), Ok(json!({}))),
            (json!({"name": "first"}), Ok(json!({"name": "first"}))),
            (json!({"name": "other"}), Ok(json!({"name": "other"}))),
            (json!({"name": "first"}), Err(LeftOut::Duplicate)),
            (never.clone(), Ok(never)),
        ] {
            assert_eq!(adapt(&mut selection, keys.clone()), expected, "{keys}");
        }
    }

    #[test]
    fn flags_replace_factors_and_add_origins() {
        let options = PinOptions {
            replication_factor_min: 2,
            origins: vec!["b".to_owned(), "c".to_owned()],
            ..PinOptions::default()
        };
        let keys = json!({"replication_factor_max": 1, "origins": ["a", "b"]});
        let adapted = adapt(&mut Selection::new(&options), keys);
        assert_eq!(adapted, Ok(json!({"origins": ["b", "c", "a"]})));
    }
}
