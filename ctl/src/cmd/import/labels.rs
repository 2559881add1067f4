//! Finds names and metadata of the sources that their pins lack.
//!
//! A CID has one pin with one name, but a source can list it with several.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::{Client, Error};
use ipfs_cluster_protocol::id::Cid;
use serde_json::{Map, Value};

/// Hashes of CIDs, each with the hash of a name or of a pair of metadata.
#[derive(Debug, Default)]
pub(super) struct Labels(BTreeSet<(u64, u64)>);

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns the hashes of a name, unless it is empty, and of metadata.
fn hashes<'a>(
    name: &'a str,
    metadata: impl Iterator<Item = (&'a String, &'a str)>,
) -> impl Iterator<Item = u64> {
    let name = (!name.is_empty()).then(|| hash(name));
    name.into_iter().chain(metadata.map(hash))
}

impl Labels {
    /// Adds the labels of an entry.
    pub(super) fn add(&mut self, cid: &Cid, keys: &Map<String, Value>) {
        let name = keys.get("name").and_then(Value::as_str);
        let metadata = keys.get("metadata").and_then(Value::as_object);
        let metadata = metadata.into_iter().flatten();
        let metadata = metadata.filter_map(|(key, value)| Some((key, value.as_str()?)));
        let labels = hashes(name.unwrap_or_default(), metadata);
        self.0.extend(labels.map(|label| (hash(cid), label)));
    }

    /// Returns the number of pins that lack a label.
    pub(super) async fn count_others(&self, client: &Client) -> Result<u64, Error> {
        if self.0.is_empty() {
            return Ok(0);
        }
        let (mut pins, mut others) = (client.allocations("all").await?, 0);
        while let Some(pin) = pins.try_next().await? {
            let metadata = pin.metadata.iter().flatten();
            let metadata = metadata.map(|(key, value)| (key, value.as_str()));
            let (cid, own) = (hash(pin.cid), Vec::from_iter(hashes(&pin.name, metadata)));
            let mut wanted = self.0.range((cid, 0)..=(cid, u64::MAX));
            others += u64::from(wanted.any(|(_, label)| !own.contains(label)));
        }
        Ok(others)
    }
}
