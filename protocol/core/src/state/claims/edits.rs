//! Edits of claims, and the claims of synced lists.

use super::{
    change::ClaimChange,
    store::{self, kind},
};
use crate::{
    claim::Claim,
    command::{IfRev, Rejection},
    edit::PinEdit,
    id::{Cid, PeerId},
    list::ListId,
    pin::PinSpec,
    state::{apply::CommandError, pin_commands::CommandContext, query},
};

impl CommandContext<'_> {
    pub(super) fn edit(
        &mut self,
        tenant: Option<&str>,
        cid: &Cid,
        edit: &PinEdit,
        allocations: &[PeerId],
        if_rev: IfRev,
    ) -> Result<(), CommandError> {
        let claims = query::edited_claims(self.tx, tenant, cid, edit)?;
        if claims.is_empty() {
            return Ok(());
        }
        let mut placement = self.check_claims(&claims, allocations, if_rev)?;
        // The new revision makes the leader decide concurrent raises again.
        // A tenant must not interrupt the holders of a shared pin.
        let all = self
            .live_row(cid)?
            .and_then(|(_, row)| row.claims)
            .map_or(1, |all| all.count());
        placement.is_submission = tenant.is_none() || all <= claims.len() as u64;
        self.note_edit(&claims)?;
        Ok(self.change_claims(
            cid,
            ClaimChange {
                placement,
                ..ClaimChange::new([], claims)
            },
        )?)
    }

    pub(super) fn sync(
        &mut self,
        spec: &PinSpec,
        allocations: &[PeerId],
        if_rev: IfRev,
    ) -> Result<(), CommandError> {
        let list = ListId::of(&spec.metadata).ok_or(Rejection::NotPinned)?;
        let mut replaced = match self.live_row(&spec.cid)? {
            Some((seq, _)) => store::of_pin(self.tx, seq, &[kind::LIST])?,
            None => Vec::new(),
        };
        replaced.retain(|claim| list.replaces(&claim.spec.metadata));
        let mut claim = Claim::new(list.owner(), spec.clone());
        for old in &replaced {
            if !spec.mode.covers(old.spec.mode) {
                return Err(Rejection::RecursiveToDirect.into());
            }
            claim.since = claim.since.min(old.since);
        }
        let mut change = ClaimChange::new(replaced.into_iter().map(|claim| claim.owner), [claim]);
        change.placement = self.check_claims(&change.stored, allocations, if_rev)?;
        Ok(self.change_claims(&spec.cid, change)?)
    }

    pub(super) fn prune(
        &mut self,
        tenant: Option<&str>,
        cid: &Cid,
        list: &ListId,
    ) -> Result<(), CommandError> {
        let ended = query::list_claims(self.tx, tenant, cid, list)?;
        match tenant {
            _ if ended.is_empty() => Err(Rejection::NotPinned.into()),
            Some(tenant) => Ok(self.end_requests(tenant, cid, ended, None)?),
            None => Ok(self.release(cid, ended, None)?),
        }
    }
}
