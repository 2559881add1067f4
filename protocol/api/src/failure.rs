//! Reasons why a peer fails to pin content.
//!
//! Status tables carry a failure as text, also between versions. Only this module turns the text into its kind.

use std::{fmt, time::Duration};

use ipfs_cluster_core::{
    limits::STATUS_ERROR_BYTES_MAX, placement::OptionError, units::format_count,
};

use super::time::{format_go_duration, parse_go_duration};

/// Configuration key that limits the store of the embedded node.
pub const STORAGE_LIMIT_KEY: &str = "ipfs_connector.embedded.storage_max_bytes";
/// Text of [`PinFailure::AboveQuota`] without its number.
pub const ABOVE_QUOTA: &str = "content is larger than the remaining quota";
/// Name of the denylist that applies on all peers.
pub const CLUSTER_LIST: &str = "the denylist of the cluster";
/// Start of the error if the embedded node has no space for a block.
#[doc(hidden)]
pub const STORE_DISK_FULL: &str = "the disk of the IPFS store is full";
/// Start of the error for a response that may come from a proxy before Kubo.
#[doc(hidden)]
pub const NOT_FROM_NODE: &str = "IPFS request failed (is it running?)";

const TOO_LARGE: &str = "content is larger than max-size";
const STALLED: &str = "no progress for ";
const SEARCH: &str = "; found ";
const DENIED: &str = " is denied by ";
/// Parts of the errors of `LinksError` and of Kubo.
const BAD_LINKS: [&str; 5] = [
    "no decoder registered",
    "dag-pb: ",
    "dag-cbor: ",
    "dag-json: ",
    "git-raw: ",
];
/// Parts of the errors of a full or unwritable disk. Go and the C library spell them differently.
const DISK_FAULTS: [&str; 6] = [
    STORE_DISK_FULL,
    "no space left",
    "No space left",
    "disk quota exceeded",
    "Disk quota exceeded",
    "isc quota exceeded",
];
/// Number of bytes that a shortened text keeps after the part that shows its kind.
const DETAIL_BYTES: usize = 64;

/// Failure of an attempt to pin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PinFailure {
    /// No block arrived in time.
    Stalled {
        /// Time without a block.
        after: Duration,
        /// Last error of an origin.
        origin: Option<String>,
        /// Text of the [search for providers](super::network::ProviderSearch).
        search: Option<String>,
    },
    /// The content exceeds this `max-size` in bytes.
    TooLarge(u64),
    /// The content exceeds this remaining quota in bytes.
    AboveQuota(u64),
    /// A rule denies a block.
    Denied {
        /// Denied content.
        path: String,
        /// Name of the list with the rule.
        list: String,
    },
    /// The store has reached [`STORAGE_LIMIT_KEY`].
    StoreFull(String),
    /// The node cannot follow the links of a block.
    BadLinks(String),
    /// Any other error.
    Other(String),
}

impl PinFailure {
    /// Interprets the error of an IPFS node or of a status table.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        if let Some(stall) = parse_stall(text) {
            stall
        } else if let Some(limit) = parse_limit(text, TOO_LARGE) {
            Self::TooLarge(limit)
        } else if let Some(limit) = parse_limit(text, ABOVE_QUOTA) {
            Self::AboveQuota(limit)
        } else if let Some((path, list)) = text.split_once(DENIED) {
            let (path, list) = (path.to_owned(), list.to_owned());
            Self::Denied { path, list }
        } else if text.contains(STORAGE_LIMIT_KEY) {
            Self::StoreFull(text.to_owned())
        } else if BAD_LINKS.iter().any(|part| text.contains(part)) {
            Self::BadLinks(text.to_owned())
        } else {
            Self::Other(text.to_owned())
        }
    }

    /// Returns whether a disk is full or unwritable. The peer may then have all blocks of the pin.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_disk(&self) -> bool {
        matches!(self, Self::Other(text) if DISK_FAULTS.iter().any(|part| text.contains(part)))
    }

    /// Returns whether a request may not have reached the IPFS node, which may then have all blocks of the pin.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_proxy(&self) -> bool {
        matches!(self, Self::Other(text) if text.contains(NOT_FROM_NODE))
    }

    /// Returns whether the content exceeds a limit that applies on all peers.
    #[must_use]
    pub fn is_above_limit(&self) -> bool {
        matches!(self, Self::TooLarge(_) | Self::AboveQuota(_))
    }

    /// Returns whether any other peer would fail in the same way.
    #[must_use]
    pub fn concerns_all_peers(&self) -> bool {
        self.is_above_limit()
            || matches!(self, Self::Denied { list, .. } if list.starts_with(CLUSTER_LIST))
    }

    /// Returns the failure without the result of its search.
    #[must_use]
    pub fn without_search(mut self) -> Self {
        if let Self::Stalled { search, .. } = &mut self {
            *search = None;
        }
        self
    }

    /// Returns a text that fits into a status table, and that still shows the kind.
    #[must_use]
    pub fn status_text(&self) -> String {
        let mut text = self.to_string();
        let marks = match self {
            Self::Denied { .. } => &[DENIED][..],
            Self::StoreFull(_) => &[STORAGE_LIMIT_KEY],
            Self::BadLinks(_) => &BAD_LINKS,
            Self::Other(_) => &DISK_FAULTS,
            _ => &[],
        };
        let mark_end = marks
            .iter()
            .find_map(|mark| Some(text.find(mark)? + mark.len()));
        let needed = text.len().min(mark_end.unwrap_or(0) + DETAIL_BYTES);
        if needed > STATUS_ERROR_BYTES_MAX {
            let start = text.ceil_char_boundary(needed - STATUS_ERROR_BYTES_MAX + '…'.len_utf8());
            text.replace_range(..start, "…");
        }
        text.truncate(text.floor_char_boundary(STATUS_ERROR_BYTES_MAX));
        text
    }
}

fn parse_stall(text: &str) -> Option<PinFailure> {
    let text = text.strip_prefix(STALLED)?;
    let (text, search) = text.split_at(text.find(SEARCH).unwrap_or(text.len()));
    let (after, origin) = text.split_at(text.find("; ").unwrap_or(text.len()));
    Some(PinFailure::Stalled {
        after: parse_go_duration(after).ok()?,
        origin: origin.strip_prefix("; ").map(str::to_owned),
        search: search.strip_prefix("; ").map(str::to_owned),
    })
}

fn parse_limit(text: &str, start: &str) -> Option<u64> {
    let number = text
        .strip_prefix(start)?
        .strip_prefix(" of ")?
        .strip_suffix(" bytes")?;
    number.replace(',', "").parse().ok()
}

impl fmt::Display for PinFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stalled {
                after,
                origin,
                search,
            } => {
                write!(f, "{STALLED}{}", format_go_duration(*after))?;
                origin
                    .iter()
                    .chain(search)
                    .try_for_each(|part| write!(f, "; {part}"))
            }
            Self::TooLarge(limit) => OptionError::TooLarge(*limit).fmt(f),
            Self::AboveQuota(limit) => write!(f, "{ABOVE_QUOTA} of {} bytes", format_count(*limit)),
            Self::Denied { path, list } => write!(f, "{path}{DENIED}{list}"),
            Self::StoreFull(text) | Self::BadLinks(text) | Self::Other(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::mem::discriminant;

    use proptest::{option, prelude::*, sample::select};

    use super::*;

    const TEXT: &str = "[a-cé/;: ]{0,400}";

    fn any_failure() -> impl Strategy<Value = PinFailure> {
        let stall = (0..100_000_u64, option::of(TEXT), option::of(TEXT));
        prop_oneof![
            stall.prop_map(|(seconds, origin, search)| PinFailure::Stalled {
                after: Duration::from_secs(seconds),
                origin,
                search: search.map(|text| format!("found {text}")),
            }),
            any::<u64>().prop_map(PinFailure::TooLarge),
            any::<u64>().prop_map(PinFailure::AboveQuota),
            (TEXT, TEXT).prop_map(|(path, list)| PinFailure::Denied { path, list }),
            (TEXT, TEXT).prop_map(|(a, b)| PinFailure::StoreFull(a + STORAGE_LIMIT_KEY + &b)),
            (TEXT, select(&BAD_LINKS[..]), TEXT)
                .prop_map(|(a, mark, b)| PinFailure::BadLinks(a + mark + &b)),
            TEXT.prop_map(PinFailure::Other),
        ]
    }

    #[test]
    fn disk_fault_survives_truncation() {
        let path = "a".repeat(2 * STATUS_ERROR_BYTES_MAX);
        let text =
            PinFailure::parse(&format!("write {path}: no space left on device")).status_text();
        assert!(PinFailure::parse(&text).is_of_disk(), "{text}");
        assert!(!PinFailure::parse("quota exceeded: the tenant has 5 of 5 bytes").is_of_disk());
    }

    proptest! {
        #[test]
        fn each_kind_survives_rendering_and_truncation(failure in any_failure()) {
            prop_assert_eq!(&PinFailure::parse(&failure.to_string()), &failure);
            let text = failure.status_text();
            prop_assert!(text.len() <= STATUS_ERROR_BYTES_MAX);
            prop_assert_eq!(discriminant(&PinFailure::parse(&text)), discriminant(&failure));
        }
    }
}
