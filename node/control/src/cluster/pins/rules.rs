//! Adds the configured rules to requested pins, and enforces the size limit of uploads.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::{
    api::pin::PinOptions,
    content::Block,
    pin::Replication,
    placement::{OptionError, PlacementOptions, RULES_KEY},
    tenant::Refusal,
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
        let of_tenant = self.tenant_factors(metadata)?;
        // Tenants cannot choose rules through names, so only the empty prefix applies to them.
        let name = if of_tenant.is_some() { "" } else { name };
        // The prefixes of one name are ordered by their length.
        let mut defaults = settings.rules_by_name.iter();
        if let Some((_, rules)) = defaults.rfind(|(prefix, _)| name.starts_with(*prefix)) {
            let entry = metadata.entry(RULES_KEY.to_owned());
            entry.or_insert_with(|| rules.to_string());
        }
        let options = PlacementOptions::parse(metadata)?;
        let default = settings.default_replication;
        let Some(own) = of_tenant else {
            return Ok(options.factors(requested, default)?);
        };
        let own = options.factors(own, default)?;
        let (min, max) = Replication::with_defaults(own.0, own.1, default)
            .map_err(ClusterError::invalid)?
            .into();
        if ![0, min].contains(&requested.0) || ![0, max].contains(&requested.1) {
            return Err(Refusal::Option(format!(
                "pins of this tenant have the factors {min} to {max}; omit the factors"
            ))
            .into());
        }
        Ok((min, max))
    }
}

/// Size of an upload so far.
#[derive(Debug)]
pub(crate) struct UploadSize {
    options: PlacementOptions,
    /// Remaining quota of a tenant, and the refusal beyond it.
    quota: Option<(u64, Refusal)>,
    bytes: u64,
}

impl UploadSize {
    pub(crate) fn new(options: &PinOptions) -> Result<Self, ClusterError> {
        let options = PlacementOptions::parse(&options.metadata)?;
        Ok(Self {
            options,
            quota: None,
            bytes: 0,
        })
    }

    pub(crate) fn with_quota(self, quota: Option<(u64, Refusal)>) -> Self {
        Self { quota, ..self }
    }

    pub(crate) fn raise_quota(&mut self, bytes: u64) {
        if let Some((quota, _)) = &mut self.quota {
            *quota = quota.saturating_add(bytes);
        }
    }

    /// Returns the remaining quota in bytes.
    pub(crate) fn quota(&self) -> u64 {
        self.quota.as_ref().map_or(u64::MAX, |(bytes, _)| *bytes)
    }

    /// Fails if this number of bytes exceeds the remaining quota.
    pub(crate) fn check_quota(&self, bytes: u64) -> Result<(), Refusal> {
        let exceeded = self
            .quota
            .as_ref()
            .filter(|(remaining, _)| bytes > *remaining);
        exceeded.map_or(Ok(()), |(_, refusal)| Err(refusal.clone()))
    }

    /// Counts blocks. Fails if the upload exceeds its limit.
    pub(crate) fn add(&mut self, blocks: &[Block]) -> Result<(), ClusterError> {
        let sizes = blocks.iter().map(|block| block.data.len() as u64);
        self.bytes = sizes.fold(self.bytes, u64::saturating_add);
        self.check_quota(self.bytes)?;
        Ok(self.options.check_size(self.bytes)?)
    }
}
