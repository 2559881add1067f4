//! Finds names and metadata of the sources that their pins lack.
//!
//! A CID has one pin with a limited number of names and one value for each key, but a source can list it with more.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::{Client, Error};
use ipfs_cluster_protocol::id::Cid;
use serde_json::{Map, Value};

use crate::cmd::bulk::CONCURRENT_LOOKUPS;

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

    /// Returns the number of pins that lack a label, and that of the labels that are further names.
    pub(super) async fn count_others(&self, client: &Client) -> Result<(u64, u64), Error> {
        if self.0.is_empty() {
            return Ok((0, 0));
        }
        let pins = client.allocations("all").await?;
        let checks = pins.map_ok(async |pin| {
            let metadata = pin.metadata.iter().flatten();
            let metadata = metadata.map(|(key, value)| (key, value.as_str()));
            let (cid, own) = (hash(pin.cid), Vec::from_iter(hashes(&pin.name, metadata)));
            let wanted = self.0.range((cid, 0)..=(cid, u64::MAX));
            let mut lacking = BTreeSet::from_iter(wanted.map(|(_, label)| *label));
            lacking.retain(|label| !own.contains(label));
            let mut further = 0;
            if !lacking.is_empty() {
                for name in client.other_names(pin.cid).await? {
                    further += u64::from(lacking.remove(&hash(name.as_str())));
                }
            }
            Ok((u64::from(!lacking.is_empty()), further))
        });
        let checks = checks.try_buffer_unordered(CONCURRENT_LOOKUPS);
        checks
            .try_fold((0, 0), async |sum, one| Ok((sum.0 + one.0, sum.1 + one.1)))
            .await
    }
}
