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

/// Labels of the sources that lists of pins do not show.
#[derive(Debug, Default)]
pub(super) struct OtherLabels {
    /// Number of pins that show another name or other metadata.
    pub(super) pins: u64,
    /// Number of names that their pins have as further ones.
    pub(super) further_names: u64,
    /// Whether the cluster has not stored a label.
    pub(super) is_any_lacking: bool,
}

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

    /// Compares the labels with those of the pins.
    pub(super) async fn compare(&self, client: &Client) -> Result<OtherLabels, Error> {
        if self.0.is_empty() {
            return Ok(OtherLabels::default());
        }
        let pins = client.allocations("all").await?;
        let checks = pins.map_ok(async |pin| {
            let metadata = pin.metadata.iter().flatten();
            let metadata = metadata.map(|(key, value)| (key, value.as_str()));
            let (cid, own) = (hash(pin.cid), Vec::from_iter(hashes(&pin.name, metadata)));
            let wanted = self.0.range((cid, 0)..=(cid, u64::MAX));
            let mut lacking = BTreeSet::from_iter(wanted.map(|(_, label)| *label));
            lacking.retain(|label| !own.contains(label));
            let names = match lacking.is_empty() {
                true => return Ok(None),
                false => client.other_names(pin.cid).await?,
            };
            let names = names
                .iter()
                .filter(|name| lacking.remove(&hash(name.as_str())));
            Ok(Some((names.count() as u64, !lacking.is_empty())))
        });
        let checks = checks.try_buffer_unordered(CONCURRENT_LOOKUPS);
        let (mut checks, mut others) = (std::pin::pin!(checks), OtherLabels::default());
        while let Some(check) = checks.try_next().await? {
            if let Some((further_names, is_lacking)) = check {
                others.pins += 1;
                others.further_names += further_names;
                others.is_any_lacking |= is_lacking;
            }
        }
        Ok(others)
    }
}
