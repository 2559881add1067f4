//! Queries of the state.
//!
//! Each query has a limit, and lists are divided into pages. A page can contain fewer items than
//! requested although another page follows, so callers have to check [`Page::next`].

mod catalogs;
pub(crate) mod claims;
mod edits;
pub(crate) mod folders;
pub(crate) mod holders;
pub(crate) mod members;
pub(crate) mod ordered;
pub(crate) mod pins;
mod records;
mod removed_names;
pub(crate) mod requests;
pub(crate) mod sets;
mod shares;
pub(crate) mod tenants;
mod trees;
pub(crate) mod unpins;

#[doc(hidden)]
pub use super::claims::{links::pin_of_link, sites::planned_version};
pub(crate) use catalogs::catalog_of;
pub use catalogs::{catalog_entry, catalog_page, next_catalog_page};
#[doc(hidden)]
pub use claims::matching_site_claim;
pub use claims::{
    DescribedClaim, claim, claims_page, is_version_of, missing_claims, newest_versions,
    pending_updates, planned_spec, replaced_by, site_claim, successor, unclaimed_requests, version,
    version_claim,
};
pub(crate) use claims::{lasting_records, oldest_versions, shared_needs};
#[doc(hidden)]
pub use edits::{edited_claims, keeper_after_prune, list_claims, list_page};
pub use holders::{Replicas, holders, holders_page, replicas, replicas_page};
pub(crate) use members::each_member_row;
pub use members::{RemovedMember, member, members, removed_members};
pub use ordered::{
    PinIndex, PinOrder, SegmentSelection, live_pins, pins_by_cid_prefix, pins_by_name_prefix,
    pins_in_index, position_after_name, seqs_in_segments,
};
pub use pins::{
    StoredPin, desired_state, expired, pin_by_cid, pin_or_tombstone_by_cid, pin_or_tombstone_page,
    pins, pins_by_cid, pins_in_set, pins_or_tombstones, seqs_by_meta, seqs_by_name, stored,
};
pub use records::{denied_hashes, deny_rules, names, records, sites, tokens};
#[doc(hidden)]
pub use removed_names::NamePlan;
pub use requests::{exported_pins, request, request_ids, requests, requests_of_pin};
pub use sets::{allocated_seqs, filtered_seqs, seqs, seqs_in_union, seqs_to_unpin, set_len};
pub use tenants::{
    TenantFetch, TenantRequest, has_tenants, tenant, tenant_claim, tenant_fetch, tenant_keeper,
    tenant_requests, tenant_requests_page, tenant_unpin_refusal, tenant_usage,
};
pub use unpins::{
    UnpinPlan, plan_unpin, planned_refusal, unpin_plan, unpinned_names, unpinned_versions,
};

pub(crate) use records::sites_and_folders;
#[doc(hidden)]
pub use {
    claims::restored_spec,
    folders::{replaced_versions, restored_history, version_conflict},
    records::site,
    shares::{families, newest_named, share},
    tenants::{add_tenant_names, has_stand_in, leases, tenant_uploads},
    trees::{changing_trees, other_roots, paid_for_link, passing_roots, tree_root},
};

pub use super::sessions::{applied_rev, is_superseded};
use crate::{id::PinSeq, limits::PAGE_MAX};

/// Page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    /// Items in the order of their pin numbers.
    pub items: Vec<T>,
    /// Start of the next page, or `None` after the last page.
    pub next: Option<PinSeq>,
}

/// Restricts a requested limit to the allowed range.
fn page_limit(limit: usize) -> usize {
    limit.clamp(1, PAGE_MAX)
}
