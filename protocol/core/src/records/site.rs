//! Websites: host names under which the gateways serve content.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{CommandError, Mirror, Record, Rows};
use crate::{
    command::{LEVEL_SITES, Rejection},
    id::Cid,
    limits::{HOST_BYTES_MAX, SITE_TARGET_BYTES_MAX, SITES_MAX},
    time::Timestamp,
};

/// Website as the state contains it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Site {
    /// Host name in lower-case ASCII, without a port and a final dot.
    #[serde(rename = "h")]
    pub host: String,
    /// Content without escapes: `/ipfs/CID` or `/ipns/NAME`, optionally followed by a path.
    #[serde(rename = "t")]
    pub target: String,
    /// Target before the last change.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// Log time of the last change of the target.
    #[serde(rename = "u")]
    pub updated_at: Timestamp,
}

/// Returns the CID at the start of a target, or `None` if the target is a name.
#[must_use]
pub fn target_root(target: &str) -> Option<Cid> {
    let path = target.strip_prefix("/ipfs/")?;
    path.split('/').next()?.parse().ok()
}

/// Creation, change or removal of a website.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteTarget {
    #[serde(rename = "h")]
    pub(super) host: String,
    #[serde(rename = "t")]
    pub(super) target: Option<String>,
}

impl SiteTarget {
    /// Creates a change. Without a target, it removes the website.
    #[must_use]
    pub fn new(host: String, target: Option<String>) -> Self {
        Self { host, target }
    }
}

impl Record for Site {
    const NOUN: &str = "site";
    const LEVEL: u32 = LEVEL_SITES;
    const ROWS_MAX: usize = SITES_MAX;

    type Key = String;
    type Change = SiteTarget;
    type Mirror = Arc<[Self]>;

    fn key(&self) -> &String {
        &self.host
    }

    fn apply(rows: &mut Rows<'_, Self>, change: SiteTarget) -> Result<(), CommandError> {
        let SiteTarget { host, target } = change;
        let exceeded = |text| Err(Rejection::LimitExceeded(text).into());
        if !(1..=HOST_BYTES_MAX).contains(&host.len()) {
            return exceeded(format!("invalid host: use 1 to {HOST_BYTES_MAX} bytes"));
        }
        let previous = rows.get(&host)?.map(|site| site.target);
        match target {
            same if same == previous => {}
            None => rows.remove(&host),
            Some(target) if target.len() > SITE_TARGET_BYTES_MAX => {
                return exceeded(format!(
                    "target too long: the limit is {SITE_TARGET_BYTES_MAX} bytes"
                ));
            }
            Some(target) => rows.put(Self {
                host,
                target,
                previous,
                updated_at: rows.now(),
            }),
        }
        Ok(())
    }

    fn describe(&self) -> String {
        format!("{}: {}", self.host, self.target)
    }

    fn restore(self, current: Option<Self>, overwrite: bool) -> Vec<SiteTarget> {
        let is_due = current.is_none_or(|now| overwrite && now.target != self.target);
        Vec::from_iter(is_due.then(|| SiteTarget::new(self.host, Some(self.target))))
    }
}

/// Websites in the order of their hosts.
impl Mirror<Site> for Arc<[Site]> {
    fn update(&mut self, stored: Vec<Site>, removed: Vec<Site>) {
        let mut sites: Vec<Site> = Self::make_mut(self)
            .iter_mut()
            .map(std::mem::take)
            .collect();
        let changes = stored.into_iter().map(|site| (site, true));
        for (site, exists) in changes.chain(removed.into_iter().map(|site| (site, false))) {
            let found = sites.binary_search_by(|other| other.host.cmp(&site.host));
            let replaced = found.map_or_else(|at| at..at, |at| at..at + 1);
            sites.splice(replaced, exists.then_some(site));
        }
        *self = sites.into();
    }
}
