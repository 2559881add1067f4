//! Rows of the [trash](crate::trash) in [`Table::Trash`].
//!
//! | key | value |
//! |---|---|
//! | `c`, CID of the pin or of its root, tenant, part, size, row ID | key of the row |
//! | `d` | [`Disposals`] |
//! | `r`, tenant, row ID | [`TrashRow`] |
//! | `s`, tenant | [`TrashSize`] |
//! | `u`, kind and name of a folder or a tenant | IDs of its unfinished removals |
//!
//! The operator is the last tenant in this order, so a scan also finds rows that pass to the operator.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    StateViolation,
    claims::store::above,
    invariants::each_row,
    pin_commands::CommandContext,
    query,
    rows::{self, LiveRow, ROW_FORMAT},
    tx::{Row, StateRead, StoreError, Table},
};
use crate::{
    claim::{Claim, Owner},
    command::{Command, LEVEL_LINKS, LEVEL_TRASH},
    id::{Cid, MemberNo, PinSeq},
    limits::TOKEN_NAME_BYTES_MAX,
    other_names::UnpinScope,
    time::Timestamp,
    trash::{
        Disposal, Disposals, ROWS_MAX, ROWS_PER_COMMAND, Removal, RemovalId, Remover, RowId,
        TrashRow, TrashSize,
    },
};

/// Number of the rows of a CID that [`has_row`] examines.
const SEARCHED_ROWS_MAX: usize = 256;

fn tenant_key(table: u8, tenant: Option<&str>) -> Vec<u8> {
    [
        &[table][..],
        tenant.map_or(&[0xff][..], str::as_bytes),
        &[0],
    ]
    .concat()
}

fn id_key(id: RowId) -> Vec<u8> {
    [&id.0.0.to_be_bytes()[..], &id.1.to_be_bytes()].concat()
}

fn row_key(tenant: Option<&str>, id: RowId) -> Vec<u8> {
    [tenant_key(b'r', tenant), id_key(id)].concat()
}

fn cid_prefix(cid: &Cid) -> Vec<u8> {
    [vec![b'c'], cid.to_bytes()].concat()
}

/// Returns the start of the index keys of the rows whose content counts once.
fn content_prefix(row: &TrashRow) -> Vec<u8> {
    let spec = &row.claim.spec;
    let part = row
        .part_of()
        .map(|_| spec.cid.to_bytes())
        .unwrap_or_default();
    let kind = u8::from(!part.is_empty());
    let owner = tenant_key(0, row.tenant.as_deref());
    [
        cid_prefix(&row.part_of().unwrap_or(spec.cid)),
        owner,
        vec![kind],
        part,
        row.counted_bytes().to_be_bytes().to_vec(),
    ]
    .concat()
}

fn index_key(row: &TrashRow) -> Vec<u8> {
    [content_prefix(row), id_key(row.id)].concat()
}

fn starting_with(
    read: &dyn StateRead,
    prefix: &[u8],
    limit: usize,
) -> Result<Vec<Row>, StoreError> {
    read.range(Table::Trash, prefix, Some(&above(prefix)), limit)
}

/// Part of the trash that a reader has not seen yet.
#[derive(Debug, Clone)]
pub struct Scan {
    from: Vec<u8>,
    below: Vec<u8>,
    is_backward: bool,
}

impl Scan {
    fn new(prefix: Vec<u8>, is_backward: bool) -> Self {
        Self {
            below: above(&prefix),
            from: prefix,
            is_backward,
        }
    }

    /// Scans the rows of all tenants and of the operator.
    #[must_use]
    pub fn all() -> Self {
        Self::new(vec![b'r'], false)
    }

    /// Scans the rows of the operator or of a tenant in the order of their removal.
    #[must_use]
    pub fn oldest_first(tenant: Option<&str>) -> Self {
        Self::new(tenant_key(b'r', tenant), false)
    }

    /// Scans the same rows in the opposite order.
    #[must_use]
    pub fn newest_first(tenant: Option<&str>) -> Self {
        Self::new(tenant_key(b'r', tenant), true)
    }

    /// Scans the parts of a CID, and then its own rows.
    #[must_use]
    pub fn of_cid(tenant: Option<&str>, cid: &Cid) -> Self {
        Self::new([cid_prefix(cid), tenant_key(0, tenant)].concat(), true)
    }

    /// Scans the rows and parts of a CID in the trash of all owners.
    #[must_use]
    pub fn of_all_owners(cid: &Cid) -> Self {
        Self::new(cid_prefix(cid), false)
    }

    /// Returns the next rows. Returns none at the end.
    pub fn page(
        &mut self,
        read: &dyn StateRead,
        limit: usize,
    ) -> Result<Vec<TrashRow>, StoreError> {
        let found = match self.is_backward {
            true => read.range_back(Table::Trash, &self.from, Some(&self.below), limit)?,
            false => read.range(Table::Trash, &self.from, Some(&self.below), limit)?,
        };
        match found.last() {
            Some((key, _)) if self.is_backward => self.below.clone_from(key),
            Some((key, _)) => self.from = [key, &[0][..]].concat(),
            None => {}
        }
        let load = |(key, value): &Row| match key.first() {
            Some(b'c') => rows::load(read, Table::Trash, value)?
                .ok_or_else(|| rows::invalid_row(Table::Trash, key, "missing row")),
            _ => rows::decode(Table::Trash, key, value),
        };
        found.iter().map(load).collect()
    }
}

/// Returns whether the trash of the operator or of a tenant has a matching claim on a CID.
#[doc(hidden)]
pub fn has_row(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
    matches: impl Fn(&Claim) -> bool,
) -> Result<bool, StoreError> {
    let rows = Scan::of_cid(tenant, cid).page(read, SEARCHED_ROWS_MAX)?;
    Ok(rows.iter().any(|row| matches(&row.claim)))
}

/// Returns the size of the trash of the operator or of a tenant.
pub fn size(read: &dyn StateRead, tenant: Option<&str>) -> Result<TrashSize, StoreError> {
    Ok(rows::load(read, Table::Trash, &tenant_key(b's', tenant))?.unwrap_or_default())
}

/// Returns the tenants that have rows. `None` is the operator.
pub fn owners(read: &dyn StateRead) -> Result<Vec<Option<String>>, StoreError> {
    let name = |(key, _): Row| String::from_utf8(key.get(1..key.len() - 1)?.to_vec()).ok();
    Ok(starting_with(read, b"s", usize::MAX)?
        .into_iter()
        .map(name)
        .collect())
}

/// Returns when rows last left the trash.
pub fn disposals(read: &dyn StateRead) -> Result<Disposals, StoreError> {
    Ok(rows::load(read, Table::Trash, b"d")?.unwrap_or_default())
}

/// Returns whether quotas for pins and bytes delete rows of a tenant's trash. The newest row always stays.
#[doc(hidden)]
#[must_use]
pub fn exceeds_quotas(rows: u64, bytes: u64, max_pins: Option<u64>, max_size: Option<u64>) -> bool {
    rows > 1 && (max_pins.is_some_and(|max| rows > max) || max_size.is_some_and(|max| bytes > max))
}

/// Returns whether a trash exceeds its limits.
pub fn is_overfull(read: &dyn StateRead, tenant: Option<&str>) -> Result<bool, StoreError> {
    let TrashSize { rows, bytes } = size(read, tenant)?;
    let quotas = tenant
        .map(|name| query::tenant(read, name))
        .transpose()?
        .flatten();
    Ok(rows > ROWS_MAX
        || quotas.is_some_and(|own| exceeds_quotas(rows, bytes, Some(own.max_pins), own.max_size)))
}

/// ID of a removal, and the number of the last version that it ends. A tenant has the number 0.
pub(crate) type Begun = (RemovalId, u64);

/// Subject of a removal that later commands finish, also those of the leader.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Unfinished<'a> {
    /// The versions that the retention of the folder with this key does not keep.
    Versions(&'a str),
    Tenant(&'a str),
}

impl<'a> Unfinished<'a> {
    fn key(self) -> Vec<u8> {
        match self {
            Self::Versions(key) => [b"uv", key.as_bytes()].concat(),
            Self::Tenant(name) => [b"ut", name.as_bytes()].concat(),
        }
    }

    fn of_key(key: &'a [u8]) -> Option<Self> {
        match key {
            [b'u', b'v', key @ ..] => str::from_utf8(key).ok().map(Self::Versions),
            [b'u', b't', name @ ..] => str::from_utf8(name).ok().map(Self::Tenant),
            _ => None,
        }
    }

    fn exists(self, read: &dyn StateRead) -> Result<bool, StoreError> {
        Ok(match self {
            Self::Versions(key) => query::site(read, key)?.is_some(),
            Self::Tenant(name) => query::tenant(read, name)?.is_some(),
        })
    }
}

/// Command whose ended claims leave rows.
#[derive(Debug)]
pub(crate) struct Removing {
    reason: Removal,
    remover: Remover,
    is_of_tenant: bool,
    scope: UnpinScope,
    rows: u32,
}

impl CommandContext<'_> {
    pub(crate) fn has_trash(&self) -> bool {
        self.header.feature_level >= LEVEL_TRASH
    }

    /// Decides whether the claims that the next command ends leave rows.
    pub(crate) fn prepare_removal(&mut self, command: &Command, remover: Option<&Remover>) {
        let reason = if self.has_trash() {
            Removal::of(command)
        } else {
            None
        };
        self.effects.removing = reason.map(|reason| {
            let mut remover = remover.cloned().unwrap_or(Remover {
                at: self.log_time,
                ..Remover::default()
            });
            remover
                .by
                .truncate(remover.by.floor_char_boundary(TOKEN_NAME_BYTES_MAX));
            Removing {
                reason,
                scope: UnpinScope {
                    keeps_versions: std::mem::take(&mut remover.keeps_versions),
                    name: std::mem::take(&mut remover.name),
                    further_names: std::mem::take(&mut remover.further_names),
                },
                remover,
                is_of_tenant: matches!(command, Command::Tenant(..)),
                rows: 0,
            }
        });
    }

    pub(crate) fn removal(&self) -> Option<Removal> {
        Some(self.effects.removing.as_ref()?.reason)
    }

    /// Returns the removals that later commands have to finish, the oldest first.
    pub(crate) fn unfinished(&self, subject: Unfinished<'_>) -> Result<Vec<Begun>, StoreError> {
        Ok(match self.has_trash() {
            true => rows::load(self.tx, Table::Trash, &subject.key())?.unwrap_or_default(),
            false => Vec::new(),
        })
    }

    pub(crate) fn set_unfinished(
        &mut self,
        subject: Unfinished<'_>,
        removals: &[Begun],
    ) -> Result<(), StoreError> {
        match removals {
            _ if self.unfinished(subject)? == removals => Ok(()),
            [] => self.tx.delete(Table::Trash, &subject.key()),
            _ => self
                .tx
                .put(Table::Trash, &subject.key(), &ROW_FORMAT.encode(&removals)),
        }
    }

    pub(crate) fn removal_id(&self) -> Option<RemovalId> {
        self.effects.removing.as_ref()?.remover.id
    }

    /// Sets the ID of the following rows of this command.
    pub(crate) fn set_removal_id(&mut self, id: Option<RemovalId>) {
        if let Some(removing) = &mut self.effects.removing {
            removing.remover.id = id;
        }
    }

    /// Returns the limits that the sender of an unpin has set.
    pub(crate) fn unpin_scope(&self) -> UnpinScope {
        let removing = self.effects.removing.as_ref();
        removing
            .map(|removing| removing.scope.clone())
            .unwrap_or_default()
    }

    /// Returns the time up to which claims have expired.
    pub(crate) fn expiry_time(&self) -> Timestamp {
        self.effects
            .removing
            .as_ref()
            .map_or(self.log_time, |removing| {
                removing.remover.at.min(self.log_time)
            })
    }

    /// Leaves rows for the claim of an owner that is about to end.
    pub(crate) fn trash_claim(
        &mut self,
        seq: PinSeq,
        pin: &LiveRow,
        owner: &Owner,
    ) -> Result<(), StoreError> {
        let leaves_row = self.removal().is_some_and(|reason| match owner {
            // The upload may have been acknowledged.
            Owner::Deployment(_) => reason == Removal::Unpin,
            Owner::Files(..) => false,
            _ => !owner.is_temporary(),
        });
        if !leaves_row {
            return Ok(());
        }
        let (own, requests) = match owner {
            Owner::Operator => (
                super::claims::store::of_operator(pin),
                self.claims_for_requests(seq, pin)?,
            ),
            _ => (super::claims::store::get(self.tx, seq, owner)?, Vec::new()),
        };
        for mut claim in requests.into_iter().chain(own) {
            if query::catalog_of(self.tx, &claim)?.is_none() {
                let spec = &mut claim.spec;
                (spec.pin_type, spec.related_cid, spec.shard_size) =
                    (pin.spec.pin_type, pin.spec.related_cid, pin.spec.shard_size);
                if spec.mode == pin.spec.mode {
                    spec.size = pin.spec.size;
                }
                if let Owner::Deployment(host) = owner {
                    spec.outlast_upload(host);
                }
                self.add_row(claim, self.holders(pin))?;
            }
        }
        Ok(())
    }

    pub(crate) fn add_row(
        &mut self,
        claim: Claim,
        holders: Vec<MemberNo>,
    ) -> Result<(), StoreError> {
        let Some(removing) = &mut self.effects.removing else {
            return Ok(());
        };
        removing.rows += 1;

        let (reason, mut remover) = (removing.reason, removing.remover.clone());
        let tenant = if reason == Removal::Tenant {
            None
        } else {
            claim.tenant().map(str::to_owned)
        };
        // A tenant does not learn the users of the operator.
        if tenant.is_some() && !removing.is_of_tenant && !remover.by.is_empty() {
            "operator".clone_into(&mut remover.by);
        }
        let row = TrashRow {
            id: RowId(self.rev, removing.rows),
            shared: self.shared_bytes(&claim)?.try_into().ok(),
            tenant,
            claim,
            holders,
            reason,
            remover,
        };
        self.set_row(&row, true)?;
        self.trim_trash(row.tenant.as_deref())
    }

    /// Stores or deletes a row, and counts it.
    fn set_row(&mut self, row: &TrashRow, exists: bool) -> Result<(), StoreError> {
        let (tenant, index) = (row.tenant.as_deref(), index_key(row));
        let key = row_key(tenant, row.id);
        let is_alone = starting_with(self.tx, &content_prefix(row), 2)?
            .iter()
            .all(|(other, _)| *other == index);
        let step = if exists {
            self.tx.put(Table::Trash, &index, &key)?;
            self.tx.put(Table::Trash, &key, &ROW_FORMAT.encode(row))?;
            u64::saturating_add
        } else {
            self.tx.delete(Table::Trash, &index)?;
            self.tx.delete(Table::Trash, &key)?;
            u64::saturating_sub
        };
        let mut size = size(self.tx, tenant)?;
        size.rows = step(size.rows, 1);
        size.bytes = step(size.bytes, if is_alone { row.counted_bytes() } else { 0 });
        match size.rows {
            0 => self.tx.delete(Table::Trash, &tenant_key(b's', tenant)),
            _ => self.tx.put(
                Table::Trash,
                &tenant_key(b's', tenant),
                &ROW_FORMAT.encode(&size),
            ),
        }
    }

    /// Deletes the oldest rows of an overfull trash. The leader continues what one command leaves.
    fn trim_trash(&mut self, tenant: Option<&str>) -> Result<(), StoreError> {
        let mut oldest = Scan::oldest_first(tenant);
        for _ in 0..ROWS_PER_COMMAND {
            if !is_overfull(self.tx, tenant)? {
                break;
            }
            for row in oldest.page(self.tx, 1)? {
                // The leader knows whether such a row is still open.
                if row.reason == Removal::Interrupted {
                    return Ok(());
                }
                self.set_row(&row, false)?;
            }
        }
        Ok(())
    }

    pub(crate) fn dispose(
        &mut self,
        tenant: Option<&str>,
        ids: &[RowId],
        why: Disposal,
    ) -> Result<(), StoreError> {
        let mut is_of_tenant = tenant.is_some();
        for id in ids.iter().take(ROWS_PER_COMMAND) {
            if let Some(row) = rows::load::<TrashRow>(self.tx, Table::Trash, &row_key(tenant, *id))?
            {
                is_of_tenant |= row.claim.tenant().is_some();
                // The pin of a tenant returns as a new one.
                if why == Disposal::Restored {
                    let seq = rows::seq_of_cid(self.tx, &row.claim.spec.cid)?;
                    self.effects.restored.extend(seq);
                }
                self.set_row(&row, false)?;
            }
        }
        let mut last = disposals(self.tx)?;
        let erases =
            why == Disposal::Emptied && is_of_tenant && self.header.feature_level >= LEVEL_LINKS;
        if erases {
            last.erased = self.rev;
        }
        match (why, tenant) {
            (Disposal::Restored, _) => last.restored = self.rev,
            (Disposal::Emptied, None) => last.emptied = self.rev,
            _ if erases => self.trim_trash(tenant)?,
            _ => return self.trim_trash(tenant),
        }
        self.tx.put(Table::Trash, b"d", &ROW_FORMAT.encode(&last))
    }

    /// Gives the operator some rows of a removed tenant. Returns whether none is left.
    pub(crate) fn inherit_trash(&mut self, tenant: &str) -> Result<bool, StoreError> {
        for row in Scan::oldest_first(Some(tenant)).page(self.tx, ROWS_PER_COMMAND)? {
            self.set_row(&row, false)?;
            self.set_row(
                &TrashRow {
                    tenant: None,
                    ..row
                },
                true,
            )?;
        }
        Ok(size(self.tx, Some(tenant))?.rows == 0)
    }
}

/// Checks that the index and the sizes follow from the rows, and that their tenants exist.
pub(crate) fn check_trash(read: &dyn StateRead) -> Result<(), StateViolation> {
    let (mut found, mut expected) = (BTreeMap::new(), BTreeMap::new());
    let (mut sizes, mut counted) = (
        BTreeMap::<Option<String>, TrashSize>::new(),
        BTreeSet::new(),
    );
    each_row(read, Table::Trash, |key, value| {
        if key.starts_with(b"r") {
            let row: TrashRow = rows::decode(Table::Trash, &key, &value)?;
            let size = sizes.entry(row.tenant.clone()).or_default();
            size.rows += 1;
            if counted.insert(content_prefix(&row)) {
                size.bytes = size.bytes.saturating_add(row.counted_bytes());
            }
            expected.insert(index_key(&row), key);
        } else if let Some(subject) = Unfinished::of_key(&key) {
            if !subject.exists(read)? {
                let text = format!("the removal of {subject:?} has outlived its subject");
                return Err(StateViolation::System(text));
            }
        } else if key != b"d" {
            found.insert(key, value);
        }
        Ok(())
    })?;
    for (tenant, size) in sizes {
        if let Some(name) = &tenant
            && query::tenant(read, name)?.is_none()
        {
            return Err(StateViolation::System(format!(
                "tenant {name} has a trash but no row"
            )));
        }
        expected.insert(
            tenant_key(b's', tenant.as_deref()),
            ROW_FORMAT.encode(&size),
        );
    }
    match found == expected {
        true => Ok(()),
        false => Err(StateViolation::System(
            "the index of the trash does not match its rows".to_owned(),
        )),
    }
}
