//! Records which bytes pins share, and passes their cost on when a pin ends.
//!
//! **Invariants:** a row exists only while its payer has the pin. Bases form no cycle. A tenant never pays less than
//! the size of its distinct blocks.

use crate::{
    claim::Claim,
    id::Cid,
    records::{
        Changes, Record,
        share::{Lineage, Share},
    },
    state::{
        apply::CommandError,
        pin_commands::CommandContext,
        query,
        rows::ROW_FORMAT,
        tx::{StoreError, Table},
    },
    tenant::Usage,
};

/// Maximum number of uploads on one base. Further ones count in full.
const SUCCESSORS_MAX: usize = 256;
/// Maximum number of rows that the search for a cycle reads.
const ANCESTORS_MAX: usize = 4096;

impl CommandContext<'_> {
    /// Returns the size of a pin if the payer has it.
    fn paid_size(&self, payer: &str, cid: &Cid) -> Result<Option<u64>, StoreError> {
        let pays = payer.is_empty() || query::tenant_claim(self.tx, payer, cid)?.is_some();
        Ok(self
            .live_row(cid)?
            .filter(|_| pays)
            .map(|(_, row)| row.spec.size))
    }

    fn has_room_for_shares(&self) -> Result<bool, StoreError> {
        match Changes::check_room::<Share>(self.tx, 2) {
            Err(CommandError::Store(error)) => Err(error),
            checked => Ok(checked.is_ok()),
        }
    }

    /// Returns the row for the base of a new share, if the payer can save on it.
    pub(super) fn usable_base(
        &self,
        payer: &str,
        new: &Share,
    ) -> Result<Option<Share>, StoreError> {
        let Some(cid) = new.base.filter(|base| *base != new.cid) else {
            return Ok(None);
        };
        let (Some(size @ 1..), true) = (self.paid_size(payer, &cid)?, self.has_room_for_shares()?)
        else {
            return Ok(None);
        };
        let first = || Share {
            payer: payer.to_owned(),
            is_checked: false,
            ..Share::new(cid, size, None)
        };
        let base = query::share(self.tx, payer, &cid)?.unwrap_or_else(first);
        // Only a pin with a row can be among the ancestors.
        let mut ancestor = query::share(self.tx, payer, &new.cid)?.and(base.base);
        for _ in 0..ANCESTORS_MAX {
            let Some(cid) = ancestor.filter(|cid| *cid != new.cid) else {
                break;
            };
            ancestor = query::share(self.tx, payer, &cid)?.and_then(|row| row.base);
        }
        Ok((ancestor.is_none() && base.successors.len() < SUCCESSORS_MAX).then_some(base))
    }

    /// Returns the place of the latest descendant of a pin, so that two successors of one base do not share a place.
    fn latest_place(&self, base: &Share) -> Result<Lineage, StoreError> {
        let (mut place, mut next) = (base.lineage(), base.successors.last().copied());
        for _ in 0..ANCESTORS_MAX {
            let Some(Some(row)) = next
                .map(|cid| query::share(self.tx, &base.payer, &cid))
                .transpose()?
            else {
                break;
            };
            (place.total, next) = (
                place.total.max(row.lineage().total),
                row.successors.last().copied(),
            );
        }
        Ok(place)
    }

    /// Returns the bytes of a claim that its last successor has too. For an upload, that is its base.
    pub(crate) fn shared_bytes(&self, claim: &Claim) -> Result<u64, StoreError> {
        let payer = claim.tenant().unwrap_or_default();
        let Some(row) = query::share(self.tx, payer, &claim.spec.cid)? else {
            return Ok(0);
        };
        if claim.owner.is_temporary() && row.base.is_some() {
            return Ok(row.size.saturating_sub(row.added));
        }
        let next = row
            .successors
            .last()
            .map(|cid| query::share(self.tx, payer, cid))
            .transpose()?;
        Ok(next
            .flatten()
            .map_or(0, |next| row.size.saturating_sub(row.bytes_beyond(&next))))
    }

    /// Records a share for a payer and for the cluster. A pin keeps its first base.
    pub(super) fn add_share(&mut self, payer: &str, new: &Share) -> Result<(), StoreError> {
        let old = query::share(self.tx, payer, &new.cid)?;
        if old.as_ref().is_none_or(|old| old.base.is_none())
            && self.paid_size(payer, &new.cid)?.is_some()
            && self.has_room_for_shares()?
        {
            let mut row = old.unwrap_or_else(|| Share {
                payer: payer.to_owned(),
                is_checked: false,
                ..Share::new(new.cid, new.size, None)
            });
            if new.is_checked {
                (row.size, row.added, row.is_checked) = (new.size, new.size, true);
            }
            row.lineage = new.lineage.or(row.lineage);
            if let Some(mut base) = self.usable_base(payer, new)? {
                let Lineage { family, total } = self.latest_place(&base)?;
                row.lineage.get_or_insert(Lineage {
                    family,
                    total: total.saturating_add(new.added),
                });
                (row.base, row.added) = (new.base, new.added);
                base.successors.push(new.cid);
                self.write_share(base)?;
            }
            self.write_share(row)?;
        }
        match payer.is_empty() || new.base.is_none() && new.lineage.is_none() {
            true => Ok(()),
            false => self.add_share("", new),
        }
    }

    /// Lowers the bytes that a pin adds, if it still has this base.
    pub(super) fn lower_share(
        &mut self,
        payer: &str,
        cid: &Cid,
        (base, added): (Cid, u64),
    ) -> Result<(), StoreError> {
        let row = query::share(self.tx, payer, cid)?;
        let row = row.filter(|row| row.base == Some(base) && added < row.added);
        let Some((row, base)) = row.zip(query::share(self.tx, payer, &base)?) else {
            return Ok(());
        };
        let Lineage { family, total } = base.lineage();
        let total = total.saturating_add(added);
        self.write_share(Share {
            added,
            lineage: Some(Lineage { family, total }),
            ..row
        })
    }

    /// Stores a row, with the saving for the present size of its pin.
    fn write_share(&mut self, mut row: Share) -> Result<(), StoreError> {
        let size = row.base.and(self.paid_size(&row.payer, &row.cid)?);
        let saved = size.unwrap_or(0).saturating_sub(row.added);
        self.set_saving(&mut row, saved)?;
        self.tx
            .put(Table::Share, &row.row_key(), &ROW_FORMAT.encode(&row))
    }

    fn set_saving(&mut self, row: &mut Share, saved: u64) -> Result<(), StoreError> {
        let before = std::mem::replace(&mut row.saved, saved);
        if before == saved || row.payer.is_empty() {
            return Ok(());
        }
        self.change_usage(&row.payer, |usage| Usage {
            shared: usage.shared.saturating_sub(before).saturating_add(saved),
            ..usage
        })
    }

    /// Adapts the rows of the pins that the command has removed, resized or taken from a tenant.
    pub(super) fn follow_shares(&mut self) -> Result<(), StoreError> {
        while let Some((payer, cid)) = self.effects.repriced.pop() {
            if let Some(row) = query::share(self.tx, &payer, &cid)? {
                match self.paid_size(&payer, &cid)? {
                    Some(_) => self.write_share(row)?,
                    None => self.remove_share(row)?,
                }
            }
        }
        Ok(())
    }

    /// Removes a row. Its successors get its base, or else the last of them becomes the base of the others.
    fn remove_share(&mut self, mut row: Share) -> Result<(), StoreError> {
        self.set_saving(&mut row, 0)?;
        self.tx.delete(Table::Share, &row.row_key())?;
        let Some(heir) = row.base.or_else(|| row.successors.pop()) else {
            return Ok(());
        };
        let Some(mut heir) = query::share(self.tx, &row.payer, &heir)? else {
            return Ok(());
        };
        // Bytes of the removed pin that the heir lacks.
        let lacking = match row.base {
            Some(_) => row.added,
            None => row.bytes_beyond(&heir),
        };
        if row.base.is_none() {
            (heir.base, heir.added) = (None, heir.size);
        }
        heir.successors.retain(|cid| *cid != row.cid);
        for cid in row.successors {
            let Some(mut next) = query::share(self.tx, &row.payer, &cid)? else {
                continue;
            };
            if heir.successors.len() < SUCCESSORS_MAX {
                heir.successors.push(cid);
                (next.base, next.added) = (
                    Some(heir.cid),
                    next.added.saturating_add(lacking).min(next.size),
                );
            } else {
                (next.base, next.added) = (None, next.size);
            }
            self.write_share(next)?;
        }
        self.write_share(heir)
    }
}
