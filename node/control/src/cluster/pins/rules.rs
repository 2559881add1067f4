//! Adds the configured rules to requested pins, and enforces the size limit of uploads.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::{
    api::pin::PinOptions,
    content::Block,
    placement::{OptionError, PlacementOptions, RULES_KEY},
};

use crate::cluster::{Cluster, ClusterError};

impl From<OptionError> for ClusterError {
    fn from(error: OptionError) -> Self {
        Self::invalid(error)
    }
}

impl Cluster {
    /// Adds the rules of the longest prefix of `name` to metadata without rules. Returns the
    /// `requested` replication factors, adapted to the rules.
    pub(crate) fn complete_rules(
        &self,
        name: &str,
        metadata: &mut BTreeMap<String, String>,
        requested: (i32, i32),
    ) -> Result<(i32, i32), ClusterError> {
        let settings = &self.0.settings;
        // The prefixes of one name are ordered by their length.
        let mut defaults = settings.rules_by_name.iter();
        if let Some((_, rules)) = defaults.rfind(|(prefix, _)| name.starts_with(*prefix)) {
            let entry = metadata.entry(RULES_KEY.to_owned());
            entry.or_insert_with(|| rules.to_string());
        }
        let options = PlacementOptions::parse(metadata)?;
        Ok(options.factors(requested, settings.default_replication)?)
    }
}

/// Size of an upload so far.
#[derive(Debug)]
pub(crate) struct UploadSize {
    options: PlacementOptions,
    bytes: u64,
}

impl UploadSize {
    pub(crate) fn new(options: &PinOptions) -> Result<Self, ClusterError> {
        let options = PlacementOptions::parse(&options.metadata)?;
        Ok(Self { options, bytes: 0 })
    }

    /// Counts blocks. Fails if the upload exceeds its limit.
    pub(crate) fn add(&mut self, blocks: &[Block]) -> Result<(), ClusterError> {
        let sizes = blocks.iter().map(|block| block.data.len() as u64);
        self.bytes = sizes.fold(self.bytes, u64::saturating_add);
        Ok(self.options.check_size(self.bytes)?)
    }
}
