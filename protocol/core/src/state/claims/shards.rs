//! Claims of sharded content on its parts: the shards and their list.
//!
//! The root is unknown until the end of an upload, so the upload claims the parts first. Parts that an
//! earlier version pinned, or that a backup without claims brings, belong to the operator until the
//! leader has read the lists of all roots.

use std::collections::BTreeSet;

use super::{change::ClaimChange, store};
use crate::{
    claim::{Claim, Owner, TEMPORARY_CLAIM_MS},
    command::{IfRev, Rejection},
    id::{Cid, Rev},
    limits::ADOPTED_PARTS_MAX,
    pin::{PinSpec, PinType},
    state::{apply::CommandError, pin_commands::CommandContext, tx::StoreError},
};

impl CommandContext<'_> {
    pub(super) fn renew_upload(&mut self, upload: u64) -> Result<(), StoreError> {
        for mut claim in store::of_owner(self.tx, &Owner::Upload(upload))? {
            claim.spec.expire_at = Some(self.log_time.plus_ms(TEMPORARY_CLAIM_MS));
            let cid = claim.spec.cid;
            self.change_claims(&cid, ClaimChange::new([], [claim]))?;
        }
        Ok(())
    }

    /// Pins the root, and gives it the parts of the upload. They replace its former parts, unless the root
    /// has other owners than the operator.
    pub(super) fn finish_upload(
        &mut self,
        upload: u64,
        root: &PinSpec,
        parts: u64,
        if_rev: IfRev,
    ) -> Result<(), CommandError> {
        let claims = store::of_owner(self.tx, &Owner::Upload(upload))?;
        if claims.len() as u64 != parts || root.pin_type != PinType::Meta {
            let text = "upload is incomplete: a shard has expired or is denied; upload again";
            return Err(Rejection::RecordConflict(text.to_owned()).into());
        }
        self.set_operator_claim(root, &[], if_rev, Vec::new())?;
        let owner = Owner::Root(root.cid);
        let former = store::of_owner(self.tx, &owner)?.into_iter();
        let mut former: BTreeSet<Cid> = former.map(|claim| claim.spec.cid).collect();
        for mut claim in claims {
            let cid = claim.spec.cid;
            former.remove(&cid);
            claim.spec.expire_at = None;
            let upload = std::mem::replace(&mut claim.owner, owner.clone());
            self.change_claims(&cid, ClaimChange::new([upload], [claim]))?;
        }
        // The new parts may have fewer copies than the other owners of the root need.
        let is_shared = self
            .live_row(&root.cid)?
            .is_some_and(|(_, row)| row.claims.is_some());
        for cid in former.into_iter().filter(|_| !is_shared) {
            self.change_claims(&cid, ClaimChange::new([owner.clone()], []))?;
        }
        self.effects.followed.push(root.cid);
        Ok(())
    }

    /// Gives the shards the factors of their root, which contain those of all its claims.
    pub(super) fn cover_shards(&mut self, root: &PinSpec) -> Result<(), StoreError> {
        for mut claim in store::of_owner(self.tx, &Owner::Root(root.cid))? {
            if claim.spec.pin_type == PinType::Shard && claim.spec.replication != root.replication {
                claim.spec.replication = root.replication;
                let cid = claim.spec.cid;
                self.change_claims(&cid, ClaimChange::new([], [claim]))?;
            }
        }
        Ok(())
    }

    pub(super) fn adopt_parts(
        &mut self,
        root: &Cid,
        list: &Cid,
        parts: &[Cid],
        complete_at: Option<Rev>,
    ) -> Result<(), CommandError> {
        if parts.len() > ADOPTED_PARTS_MAX {
            let text = format!("too many parts: the limit is {ADOPTED_PARTS_MAX}");
            return Err(Rejection::LimitExceeded(text).into());
        }
        let is_root =
            |spec: &PinSpec| spec.pin_type == PinType::Meta && spec.related_cid == Some(*list);
        let Some((_, meta)) = self.live_row(root)?.filter(|(_, row)| is_root(&row.spec)) else {
            return Ok(());
        };
        let is_complete = complete_at.is_some() && complete_at == self.header.adoption;
        for cid in parts.iter().filter(|cid| *cid != root) {
            let Some((seq, part)) = self.live_row(cid)? else {
                continue;
            };
            let is_missing = store::get(self.tx, seq, &Owner::Root(*root))?.is_none();
            let is_part = matches!(part.spec.pin_type, PinType::Shard | PinType::ClusterDag);
            let mut claim = Claim::new(Owner::Root(*root), part.spec);
            (claim.since, claim.spec.expire_at) = (part.timestamp, None);
            if claim.spec.pin_type == PinType::Shard {
                claim.spec.replication = meta.spec.replication;
            }
            let ended = (is_complete && is_part).then_some(Owner::Operator);
            self.change_claims(cid, ClaimChange::new(ended, is_missing.then_some(claim)))?;
        }
        Ok(())
    }
}
