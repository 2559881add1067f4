//! Websites: host names under which the gateways serve content.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    CommandError, Mirror, Record, Rows,
    folder::{Branch, Retention, split_key},
    version::Version,
};
use crate::{
    command::{LEVEL_SITES, Rejection},
    id::{Cid, Epoch},
    limits::{HOST_BYTES_MAX, SITE_TARGET_BYTES_MAX, SITES_MAX},
    pin::is_default,
    time::Timestamp,
};

/// Time in milliseconds for which pages that were open during a deployment get their files.
pub const OPEN_PAGES_MS: u64 = 3600 * 1000;
/// Part of the refusal of a target without a pin, by which clients recognize it.
#[doc(hidden)]
pub const NOT_PINNED: &str = "the content is not pinned";
/// Maximum number of former versions whose pages get their files.
const RECENT_VERSIONS_MAX: usize = 32;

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
    /// Versions. Empty below [`LEVEL_CLAIMS`](crate::command::LEVEL_CLAIMS).
    #[serde(rename = "v", default, skip_serializing_if = "History::is_empty")]
    pub history: History,
    /// Tenant that owns the website and pays for its versions. `None` stands for the operator.
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Set if this website is a preview of another one.
    #[serde(rename = "w", default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
}

/// Marks a website that shows one version for another website, and ends by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Preview {
    /// Name among the previews of the website: one label of a host name.
    #[serde(rename = "n")]
    pub name: String,
    /// Host of the website.
    #[serde(rename = "h")]
    pub of: String,
    /// Time at which the preview ends.
    #[serde(rename = "u")]
    pub until: Timestamp,
}

impl Preview {
    const SEPARATOR: &str = ".preview.";

    /// Describes a preview.
    #[must_use]
    pub fn new(name: String, of: String, until: Timestamp) -> Self {
        Self { name, of, until }
    }

    /// Returns the host of the preview. Its label `preview` keeps the token of a website away from hosts
    /// such as `www`, and lets one wildcard cover all previews.
    #[must_use]
    pub fn host(&self) -> String {
        [&self.name, Self::SEPARATOR, &self.of].concat()
    }

    /// Returns whether a host has the form of [`Self::host`].
    #[doc(hidden)]
    #[must_use]
    pub fn may_have_host(host: &str) -> bool {
        host.contains(Self::SEPARATOR)
    }
}

/// Summary of the versions of a website.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct History {
    /// Number of the live version.
    #[serde(rename = "v")]
    pub live: u64,
    /// Highest number that a version has had.
    #[serde(rename = "l")]
    pub last: u64,
    /// Number of the existing versions.
    #[serde(rename = "c")]
    pub count: u64,
    /// Existing versions that were live within [`OPEN_PAGES_MS`] before the last switch, the latest
    /// first.
    #[serde(rename = "r")]
    pub recent: Vec<FormerVersion>,
    /// Versions that a folder keeps.
    #[serde(rename = "k", default, skip_serializing_if = "is_default")]
    #[doc(hidden)]
    pub retention: Retention,
    /// Time at which the next version of a folder ends. A restore suspends this until the next change.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub next_expiry: Option<Timestamp>,
    /// Time of the first edit of the live version of a tree. `None` if the version has another source.
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub opened_at: Option<Timestamp>,
    /// Latest branches of a folder, the oldest first.
    #[serde(rename = "b", default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub branches: Vec<Branch>,
    /// Epoch in which this cluster has begun the last branch. `None` after a restore.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub open_in: Option<Epoch>,
    /// Revision that the last save has given a folder, or 0 if its feature level had none.
    #[serde(rename = "s", default, skip_serializing_if = "is_default")]
    pub(crate) save_mark: u64,
    /// Revision that a new retention or an edit of the newest version has given a folder since then, or 0.
    #[serde(rename = "t", default, skip_serializing_if = "is_default")]
    pub(crate) settings_mark: u64,
}

impl History {
    /// Returns a number that changes with each save of a folder and each change of its settings, and that a later folder of its name
    /// does not repeat.
    #[doc(hidden)]
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision_of_save().max(self.settings_mark)
    }

    pub(crate) fn revision_of_save(&self) -> u64 {
        match self.save_mark {
            0 => self.last,
            mark => mark,
        }
    }

    /// Removes the revision, so that the backups of an unchanged folder are equal.
    #[doc(hidden)]
    pub fn clear_revision(&mut self) {
        (self.save_mark, self.settings_mark) = (0, 0);
    }

    /// Returns whether the website has no version.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

/// Version that was live.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FormerVersion {
    /// Number of the version.
    #[serde(rename = "n")]
    pub number: u64,
    /// Content of the version.
    #[serde(rename = "t")]
    pub target: String,
    /// Time at which another version became live.
    #[serde(rename = "u")]
    pub until: Timestamp,
}

impl Site {
    /// Returns whether this is a preview of the website with a host.
    #[must_use]
    pub fn is_preview_of(&self, host: &str) -> bool {
        self.preview
            .as_ref()
            .is_some_and(|preview| preview.of == host)
    }

    /// Returns whether this is a preview whose time is over.
    #[must_use]
    pub fn has_ended(&self, now: Timestamp) -> bool {
        self.preview
            .as_ref()
            .is_some_and(|preview| preview.until <= now)
    }

    /// Makes a version the live one.
    pub(crate) fn switch_to(&mut self, version: &Version, now: Timestamp) {
        let history = &mut self.history;
        let number = std::mem::replace(&mut history.live, version.number);
        if number == version.number {
            return;
        }
        let target = std::mem::replace(&mut self.target, version.target.clone());
        (self.updated_at, history.opened_at) = (now, None);
        if number > 0 && split_key(&self.host).is_none() {
            self.previous = Some(target.clone());
            history.recent.insert(
                0,
                FormerVersion {
                    number,
                    target,
                    until: now,
                },
            );
        }
        history.recent.retain(|former| {
            former.number != version.number && now.ms_since(former.until) < OPEN_PAGES_MS
        });
        history.recent.truncate(RECENT_VERSIONS_MAX);
    }
}

/// Checks the lengths of a host and a target.
pub(crate) fn check_sizes(host: &str, target: Option<&String>) -> Result<(), Rejection> {
    let text = if !(1..=HOST_BYTES_MAX).contains(&host.len()) {
        format!("invalid host: use 1 to {HOST_BYTES_MAX} bytes")
    } else if target.is_some_and(|target| target.len() > SITE_TARGET_BYTES_MAX) {
        format!("target too long: the limit is {SITE_TARGET_BYTES_MAX} bytes")
    } else {
        return Ok(());
    };
    Err(Rejection::LimitExceeded(text))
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
    pub(crate) host: String,
    #[serde(rename = "t")]
    pub(crate) target: Option<String>,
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

    /// Runs only below the level of claims. Later, a change also concerns versions and claims.
    fn apply(rows: &mut Rows<'_, Self>, change: SiteTarget) -> Result<(), CommandError> {
        let SiteTarget { host, target } = change;
        check_sizes(&host, target.as_ref())?;
        let previous = rows.get(&host)?.map(|site| site.target);
        match target {
            same if same == previous => {}
            None => rows.remove(&host),
            Some(target) => rows.put(Self {
                host,
                target,
                previous,
                updated_at: rows.now(),
                history: History::default(),
                tenant: None,
                preview: None,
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
