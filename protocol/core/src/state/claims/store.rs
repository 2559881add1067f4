//! Rows of the claims, and the pin that follows from them.
//!
//! The row of a pin has the operator's claim and counts the others. [`Table::Claim`] has these others,
//! and [`Table::ClaimIndex`] five indexes, whose values are keys of [`Table::Claim`]:
//!
//! | key | use |
//! |---|---|
//! | `a`, pin, start, owner | oldest claim of a pin |
//! | `e`, pin, expiry, owner | first and last expiry of a pin |
//! | `o`, owner without its version, pin, version | claims of an owner, except requests |
//! | `p`, pin, tenant, owner | tenants that pay for a pin |
//! | `t`, tenant, request ID or else pin and owner | claims of a tenant, its requests first |
//!
//! So the change of a claim reads a fixed number of rows, however many claims its pin has.

use serde::{Deserialize, Serialize};

use crate::{
    claim::{Claim, Owner, PinClaims},
    command::LEVEL_TRASH,
    id::PinSeq,
    limits::PAGE_MAX,
    pin::{PinMode, PinSpec, Replication, is_default},
    placement::MAX_SIZE_KEY,
    request::PinRequestId,
    state::{
        StateHeader,
        rows::{self, LiveRow, ROW_FORMAT},
        tx::{Row, StateRead, StateTx, StoreError, Table},
    },
    time::Timestamp,
};

/// Number of owners that the row of a pin names.
const NAMED_OWNERS_MAX: usize = 4;

const BY_AGE: u8 = b'a';
const BY_EXPIRY: u8 = b'e';
const BY_OWNER: u8 = b'o';
const BY_PAYER: u8 = b'p';
const BY_TENANT: u8 = b't';

/// First bytes of the keys of owners. Lists of claims have this order.
pub(crate) mod kind {
    pub(crate) const VERSION: u8 = 1;
    pub(crate) const NAME: u8 = 2;
    pub(crate) const ROOT: u8 = 3;
    pub(crate) const UPLOAD: u8 = 4;
    pub(crate) const DEPLOYMENT: u8 = 5;
    pub(crate) const BACKUP: u8 = 6;
    pub(crate) const REQUEST: u8 = 7;
    pub(crate) const TENANT: u8 = 8;
    pub(crate) const LIST: u8 = 9;
    pub(crate) const FILES: u8 = 10;
    /// Stays the highest number, so that the first owner of a pin shows whether only updates keep it.
    pub(crate) const UPDATE: u8 = 64;
}

/// Claims of a pin that has other claims than the operator's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClaimCounts {
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    pub(crate) operator: Option<PinSpec>,
    /// Numbers of the other claims by their factors and modes, in this order.
    #[serde(rename = "n")]
    pub(crate) needs: Vec<(Replication, PinMode, u64)>,
    /// Number of the other claims without an expiry.
    #[serde(rename = "l")]
    pub(crate) lasting: u64,
    /// Earliest expiry of all claims.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_expiry: Option<Timestamp>,
    /// First of the other owners.
    #[serde(rename = "w")]
    pub(crate) owners: Vec<Owner>,
    /// Number of the claims of tenants.
    #[serde(rename = "t", default, skip_serializing_if = "is_default")]
    pub(crate) of_tenants: u64,
}

impl ClaimCounts {
    /// Returns the claims of a pin, or no claims.
    pub(crate) fn of(live: Option<&LiveRow>) -> Self {
        let counts = live.and_then(|row| row.claims.as_deref()).cloned();
        counts.unwrap_or_else(|| Self {
            operator: live.map(|row| row.spec.clone()),
            ..Self::default()
        })
    }

    pub(crate) fn count(&self) -> u64 {
        let others: u64 = self.needs.iter().map(|(.., count)| count).sum();
        others + u64::from(self.operator.is_some())
    }

    /// Counts a claim of another owner than the operator, or removes it from the counts.
    pub(crate) fn count_claim(&mut self, claim: &Claim, exists: bool) {
        let spec = &claim.spec;
        let step = |count: u64| count.saturating_add_signed(if exists { 1 } else { -1 });
        let (factors, mode) = (spec.replication, spec.mode);
        let found = self
            .needs
            .binary_search_by_key(&(factors, mode), |n| (n.0, n.1));
        let at = found.unwrap_or_else(|at| {
            self.needs.insert(at, (factors, mode, 0));
            at
        });
        self.needs[at].2 = step(self.needs[at].2);
        self.needs.retain(|(.., count)| *count > 0);
        if spec.expire_at.is_none() {
            self.lasting = step(self.lasting);
        }
        if claim.tenant().is_some() {
            self.of_tenants = step(self.of_tenants);
        }
    }

    /// Returns the options of `base` with the factors, the mode and the size limit of all claims.
    /// The type and the known size come from the `live` pin.
    pub(crate) fn merge(
        &self,
        read: &dyn StateRead,
        base: &PinSpec,
        live: Option<&PinSpec>,
    ) -> Result<PinSpec, StoreError> {
        let mut spec = base.clone();
        let needs = self
            .needs
            .iter()
            .map(|(factors, mode, _)| (*factors, *mode));
        let needs = needs.chain(self.operator.iter().map(|own| (own.replication, own.mode)));
        if let Some(live) = live.filter(|_| self.operator.is_none()) {
            spec.pin_type = live.pin_type;
            (spec.related_cid, spec.shard_size) = (live.related_cid, live.shard_size);
        }
        if needs.clone().any(|(_, mode)| !spec.mode.covers(mode)) {
            (spec.mode, spec.size) = (PinMode::Recursive, 0);
        }
        if let Some(live) = live.filter(|live| live.mode == spec.mode && spec.size == 0) {
            spec.size = live.size;
        }
        if self.count() > 1 {
            spec.metadata.remove(MAX_SIZE_KEY);
            // Below this level, the leader writes the factors under the rules into the later claim.
            let has_earlier_rules = base.has_placement()
                && live.is_none_or(|live| live.replication != Replication::Everywhere)
                && StateHeader::load(read)?.feature_level >= LEVEL_TRASH;
            spec.replication = needs.fold(spec.replication, |all, (factors, _)| match factors {
                Replication::Everywhere if has_earlier_rules => all.join(base.under_rules(factors)),
                _ => all.join(factors),
            });
        }
        Ok(spec)
    }

    /// Returns the pin that follows from the stored claims, or `None` without a claim. Updates the
    /// fields that the indexes determine.
    pub(crate) fn derive(
        &mut self,
        read: &dyn StateRead,
        seq: PinSeq,
        live: Option<&PinSpec>,
    ) -> Result<Option<PinSpec>, StoreError> {
        let base = match &self.operator {
            Some(own) => Some(own.clone()),
            None => oldest(read, seq)?.map(|claim| claim.shared_spec()),
        };
        let Some(base) = base else {
            return Ok(None);
        };
        let mut spec = self.merge(read, &base, live)?;
        let prefix = pin_prefix(BY_EXPIRY, seq);
        let below = above(&prefix);
        let ends = [
            read.range(Table::ClaimIndex, &prefix, Some(&below), 1)?,
            read.range_back(Table::ClaimIndex, &prefix, Some(&below), 1)?,
        ];
        let times = ends.iter().flatten().filter_map(|(key, _)| {
            let bytes = key.get(prefix.len()..)?.first_chunk()?;
            Some(Timestamp(u64::from_be_bytes(*bytes)))
        });
        let times = times.chain(base.expire_at);
        self.next_expiry = times.clone().min();
        spec.expire_at = times
            .max()
            .filter(|_| self.lasting == 0 && base.expire_at.is_some());
        let first = page(read, seq, &[], None, NAMED_OWNERS_MAX)?;
        self.owners = first.into_iter().map(|claim| claim.owner).collect();
        Ok(Some(spec))
    }
}

impl From<ClaimCounts> for PinClaims {
    fn from(counts: ClaimCounts) -> Self {
        Self {
            count: counts.count(),
            operator: counts.operator,
            owners: counts.owners,
            of_tenants: counts.of_tenants,
            saved: Vec::new(),
        }
    }
}

/// Returns the common start of the keys of an owner, of all versions of a website, of all
/// requests of a tenant, and of all updates to a CID.
pub(crate) fn owner_prefix(owner: &Owner) -> Vec<u8> {
    let (kind, id) = match owner {
        Owner::Operator => return Vec::new(),
        Owner::Version(host, _) => (kind::VERSION, host.as_bytes().to_vec()),
        Owner::Name(id) => (kind::NAME, id.as_bytes().to_vec()),
        Owner::Root(cid) => (kind::ROOT, cid.to_bytes()),
        Owner::Upload(number) => (kind::UPLOAD, number.to_be_bytes().to_vec()),
        Owner::Deployment(host) => (kind::DEPLOYMENT, host.as_bytes().to_vec()),
        Owner::List(name, _) => (kind::LIST, name.as_bytes().to_vec()),
        Owner::Files(key, _) => (kind::FILES, key.as_bytes().to_vec()),
        Owner::Backup => (kind::BACKUP, Vec::new()),
        Owner::Request(id) => (kind::REQUEST, rows::request_key(*id).to_vec()),
        Owner::Update(cid) | Owner::TenantUpdate(_, cid) => (kind::UPDATE, cid.to_bytes()),
        Owner::Tenant(name, _) => (kind::TENANT, name.as_bytes().to_vec()),
    };
    // Hosts, names, peer IDs and CIDs have at most 255 bytes.
    [&[kind, u8::try_from(id.len()).unwrap_or(u8::MAX)], &id[..]].concat()
}

fn version_bytes(owner: &Owner) -> Vec<u8> {
    match owner {
        Owner::List(_, number) | Owner::Version(_, number) | Owner::Files(_, number) => {
            number.to_be_bytes().to_vec()
        }
        Owner::Tenant(_, id) => rows::request_key(*id).to_vec(),
        Owner::TenantUpdate(name, _) => name.as_bytes().to_vec(),
        _ => Vec::new(),
    }
}

/// Returns the key of an owner among the claims of a pin. That of the operator is empty.
pub(crate) fn owner_key(owner: &Owner) -> Vec<u8> {
    [owner_prefix(owner), version_bytes(owner)].concat()
}

pub(crate) fn claim_key(seq: PinSeq, owner: &Owner) -> Vec<u8> {
    [&rows::seq_key(seq)[..], &owner_key(owner)].concat()
}

fn pin_prefix(index: u8, seq: PinSeq) -> Vec<u8> {
    [&[index][..], &rows::seq_key(seq)].concat()
}

/// Returns the start of the index keys of an owner. The pin number follows.
pub(crate) fn owned_prefix(owner: &Owner) -> Vec<u8> {
    [&[BY_OWNER][..], &owner_prefix(owner)].concat()
}

/// Returns the start of the index keys of all tenants that pay for a pin.
pub(crate) fn payers_prefix(seq: PinSeq) -> Vec<u8> {
    pin_prefix(BY_PAYER, seq)
}

/// Returns the start of the index keys of a tenant's claims on a pin.
pub(crate) fn payer_prefix(seq: PinSeq, tenant: &str) -> Vec<u8> {
    [&payers_prefix(seq), tenant.as_bytes(), &[0]].concat()
}

/// Returns the start of the index keys of all claims of a tenant.
pub(crate) fn tenant_prefix(tenant: &str) -> Vec<u8> {
    [&[BY_TENANT], tenant.as_bytes(), &[0]].concat()
}

/// Returns the index key of a request of a tenant.
pub(crate) fn request_index_key(tenant: &str, id: PinRequestId) -> Vec<u8> {
    [&tenant_prefix(tenant)[..], &[0], &rows::request_key(id)].concat()
}

/// Returns the start of the index keys of the claims of a tenant other than its requests.
pub(crate) fn others_prefix(tenant: &str) -> Vec<u8> {
    [tenant_prefix(tenant), vec![1]].concat()
}

/// Returns the lowest key above all keys with a prefix. No prefix consists of the byte 0xff only.
pub(crate) fn above(prefix: &[u8]) -> Vec<u8> {
    let mut key = prefix.to_vec();
    while let Some(last) = key.pop() {
        if let Some(next) = last.checked_add(1) {
            key.push(next);
            break;
        }
    }
    key
}

/// Returns the order in which claims name a pin. Deployments and tenants come last.
pub(crate) fn age(claim: &Claim) -> (bool, u64) {
    match claim.owner {
        Owner::Deployment(_) => (true, u64::MAX),
        _ if claim.tenant().is_some() => (true, u64::MAX),
        _ => (false, claim.since.0),
    }
}

/// Returns the keys of a claim in [`Table::ClaimIndex`].
pub(crate) fn index_keys(seq: PinSeq, claim: &Claim) -> Vec<Vec<u8>> {
    let owner = &claim.owner;
    let ordered = |index, time: u64| {
        [
            &pin_prefix(index, seq)[..],
            &time.to_be_bytes(),
            &owner_key(owner),
        ]
        .concat()
    };
    let mut keys = vec![ordered(BY_AGE, age(claim).1)];
    keys.extend(claim.spec.expire_at.map(|at| ordered(BY_EXPIRY, at.0)));
    if let Some(tenant) = claim.tenant() {
        keys.push([payer_prefix(seq, tenant), owner_key(owner)].concat());
        keys.push(match owner {
            Owner::Tenant(_, id) => request_index_key(tenant, *id),
            _ => [others_prefix(tenant), claim_key(seq, owner)].concat(),
        });
    }
    if !matches!(owner, Owner::Request(_) | Owner::Tenant(..)) {
        let pin = rows::seq_key(seq).to_vec();
        keys.push([owned_prefix(owner), pin, version_bytes(owner)].concat());
    }
    keys
}

pub(crate) fn put(tx: &mut dyn StateTx, seq: PinSeq, claim: &Claim) -> Result<(), StoreError> {
    let key = claim_key(seq, &claim.owner);
    for index_key in index_keys(seq, claim) {
        tx.put(Table::ClaimIndex, &index_key, &key)?;
    }
    tx.put(Table::Claim, &key, &ROW_FORMAT.encode(claim))
}

pub(crate) fn delete(tx: &mut dyn StateTx, seq: PinSeq, claim: &Claim) -> Result<(), StoreError> {
    for index_key in index_keys(seq, claim) {
        tx.delete(Table::ClaimIndex, &index_key)?;
    }
    tx.delete(Table::Claim, &claim_key(seq, &claim.owner))
}

/// Returns the claim of another owner than the operator.
pub(crate) fn get(
    read: &dyn StateRead,
    seq: PinSeq,
    owner: &Owner,
) -> Result<Option<Claim>, StoreError> {
    rows::load(read, Table::Claim, &claim_key(seq, owner))
}

/// Returns the claim of the operator.
pub(crate) fn of_operator(row: &LiveRow) -> Option<Claim> {
    Some(Claim {
        since: row.timestamp,
        ..Claim::new(Owner::Operator, row.operator_spec()?.clone())
    })
}

/// Returns up to `limit` claims of a pin whose owner keys have a prefix and follow `after`.
pub(crate) fn page(
    read: &dyn StateRead,
    seq: PinSeq,
    prefix: &[u8],
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<Claim>, StoreError> {
    let pin = &rows::seq_key(seq)[..];
    let prefix = [pin, prefix].concat();
    let from = after.map_or_else(|| prefix.clone(), |key| [pin, key, &[0]].concat());
    let found = read.range(Table::Claim, &from, Some(&above(&prefix)), limit)?;
    let decode = |(key, value): &Row| rows::decode(Table::Claim, key, value);
    found.iter().map(decode).collect()
}

/// Returns all claims of a pin whose owner keys have a prefix, without the operator's.
pub(crate) fn of_pin(
    read: &dyn StateRead,
    seq: PinSeq,
    prefix: &[u8],
) -> Result<Vec<Claim>, StoreError> {
    page(read, seq, prefix, None, usize::MAX)
}

/// Returns all claims of an owner. For a version, returns those of all versions of its website.
pub(crate) fn of_owner(read: &dyn StateRead, owner: &Owner) -> Result<Vec<Claim>, StoreError> {
    with_prefix(read, &owned_prefix(owner), usize::MAX)
}

/// Returns up to `limit` claims of a kind of owners, ordered by their owners, after those of `after`.
pub(crate) fn of_kind(
    read: &dyn StateRead,
    kind: u8,
    after: Option<&Owner>,
    limit: usize,
) -> Result<Vec<Claim>, StoreError> {
    let prefix = [BY_OWNER, kind];
    let from = after.map_or_else(|| prefix.to_vec(), |owner| above(&owned_prefix(owner)));
    indexed(read, &from, &above(&prefix), limit)
}

/// Returns a page of the claims of a pin that have expired, without the operator's.
pub(crate) fn expired(
    read: &dyn StateRead,
    seq: PinSeq,
    now: Timestamp,
) -> Result<Vec<Claim>, StoreError> {
    let prefix = pin_prefix(BY_EXPIRY, seq);
    let below = above(&[&prefix[..], &now.0.to_be_bytes()].concat());
    indexed(read, &prefix, &below, PAGE_MAX)
}

/// Returns the claim that names a pin without a claim of the operator.
pub(crate) fn oldest(read: &dyn StateRead, seq: PinSeq) -> Result<Option<Claim>, StoreError> {
    Ok(with_prefix(read, &pin_prefix(BY_AGE, seq), 1)?.pop())
}

/// Returns the claim of a row in [`Table::ClaimIndex`].
pub(crate) fn of_index_row(
    read: &dyn StateRead,
    (index_key, key): &Row,
) -> Result<Claim, StoreError> {
    let missing = || rows::invalid_row(Table::ClaimIndex, index_key, "missing claim");
    rows::load(read, Table::Claim, key)?.ok_or_else(missing)
}

/// Returns up to `limit` claims whose index keys have a prefix.
pub(crate) fn with_prefix(
    read: &dyn StateRead,
    prefix: &[u8],
    limit: usize,
) -> Result<Vec<Claim>, StoreError> {
    indexed(read, prefix, &above(prefix), limit)
}

fn indexed(
    read: &dyn StateRead,
    from: &[u8],
    below: &[u8],
    limit: usize,
) -> Result<Vec<Claim>, StoreError> {
    let found = read.range(Table::ClaimIndex, from, Some(below), limit)?;
    found.iter().map(|row| of_index_row(read, row)).collect()
}
