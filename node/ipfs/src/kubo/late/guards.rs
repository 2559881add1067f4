//! Adds and removes the guards in Kubo.

use std::collections::BTreeSet;

use ipfs_cluster_protocol::{
    content::{
        Block, DAG_PB,
        hash::{IDENTITY, build_cid, inline_data},
    },
    id::Cid,
    pin::PinMode,
};
use serde::de;

use super::{Guard, LateRequests, Unanswered};
use crate::{
    IpfsError,
    kubo::{Kubo, collection::directory_of, rpc::Command},
};

impl Guard {
    /// Returns the forms of the guard. Each of them suffices.
    ///
    /// The second one has an inline CID, which not all nodes accept. It needs no block, so a full disk refuses it only
    /// when it also refuses an unpin.
    fn forms(self, cid: Cid) -> Vec<Block> {
        let prefix = format!("ipfs-cluster-guard-{:x}-", self.nonce);
        let hashed = directory_of(&[(cid, self.mode)], &prefix);
        let data = hashed.data.clone();
        let inline = build_cid(1, DAG_PB, IDENTITY, data.len(), &data);
        let inline = inline.map(|cid| Block { cid, data });
        std::iter::once(hashed).chain(inline).collect()
    }
}

impl Kubo {
    /// Returns the mode of the current guard of a pin. Kubo may have refused that guard.
    #[doc(hidden)]
    #[must_use]
    pub fn guarded_mode(&self, cid: Cid) -> Option<PinMode> {
        let guard = self.late.as_ref()?.unanswered(cid)?.guards.current?;
        Some(guard.mode)
    }

    /// Returns the CIDs of the guards that may exist.
    pub(in crate::kubo) fn guard_pins(&self) -> BTreeSet<Cid> {
        let mut pins = BTreeSet::new();
        if let Some(late) = &self.late {
            for (cid, Unanswered { guards, .. }) in &late.state.lock().unanswered {
                let guards = guards.current.iter().chain(&guards.ended);
                let forms = guards.flat_map(|guard| guard.forms(*cid));
                pins.extend(forms.map(|form| form.cid));
            }
        }
        pins
    }

    /// Returns the mode of a pin, after adding its guard if it needs one.
    pub(in crate::kubo) async fn guarded_pin_mode(
        &self,
        cid: Cid,
    ) -> Result<Option<PinMode>, IpfsError> {
        let found = self.stored_pin_mode(cid).await?;
        let Some((mode, late)) = found.zip(self.late_requests(cid)) else {
            return Ok(found);
        };
        let _turn = late.turn.lock().await;
        let Some(request) = late.unanswered(cid).filter(|it| it.may_arrive) else {
            return Ok(found);
        };
        let guard = request
            .guards
            .current
            .filter(|guard| guard.mode.covers(mode));
        let guard = guard.unwrap_or_else(|| {
            let nonce = rand::random();
            late.state
                .lock()
                .replace_guard(cid, Some(Guard { mode, nonce }));
            Guard { mode, nonce }
        });
        let refusal = self.add_guard(cid, guard).await?;
        late.state.lock().set_refusal(cid, refusal);
        // The request may have arrived before the guard.
        self.stored_pin_mode(cid).await
    }

    /// Returns whether Kubo has a form of a guard. A node that refuses inline CIDs lacks that form.
    async fn has_form(&self, form: Cid) -> Result<bool, IpfsError> {
        match self.pin_name(form, PinMode::Recursive, false).await {
            Err(IpfsError::Rejected(_)) if inline_data(&form).is_some() => Ok(false),
            stored => Ok(stored?.is_some()),
        }
    }

    /// Makes sure that Kubo has one form of a guard. Returns its first error if it refuses all of them.
    async fn add_guard(&self, cid: Cid, guard: Guard) -> Result<Option<String>, IpfsError> {
        let (forms, mut refusal) = (guard.forms(cid), None);
        for form in &forms {
            if self.has_form(form.cid).await? {
                return Ok(None);
            }
        }
        for form in &forms {
            match self
                .send_recorded(("block/put", cid), self.put_pinned(form))
                .await
            {
                Err(IpfsError::Rejected(error)) => refusal = refusal.or(Some(error)),
                put => return put.map(|()| None),
            }
        }
        Ok(refusal)
    }

    /// Implements [`crate::IpfsNode::check_guard`].
    pub(in crate::kubo) fn guard_refusal(&self, cid: Cid) -> Option<IpfsError> {
        let request = self.late.as_ref()?.unanswered(cid);
        let refusal = request.filter(|it| it.may_arrive)?.refusal?;
        Some(IpfsError::Rejected(format!(
            "failed to guard the pin against a late request: {refusal}"
        )))
    }

    /// Ends the guard of an unpinned CID.
    pub(in crate::kubo) async fn end_guard(&self, cid: Cid) {
        if let Some(late) = self.late_requests(cid) {
            let _turn = late.turn.lock().await;
            late.state.lock().replace_guard(cid, None);
            self.remove_ended_guards(late, cid).await;
        }
    }

    /// Implements [`crate::IpfsNode::update_guard`].
    pub(in crate::kubo) async fn follow_guard(
        &self,
        cid: Cid,
        wanted: impl Future<Output = Result<Option<PinMode>, IpfsError>>,
    ) -> Result<bool, IpfsError> {
        let Some(late) = self.late_requests(cid) else {
            return Ok(true);
        };
        late.check_stopped().await;
        self.guarded_pin_mode(cid).await?;
        let _turn = late.turn.lock().await;
        let has_arrived = || late.unanswered(cid).is_some_and(|it| !it.may_arrive);
        let had_arrived = has_arrived();
        let found = self.stored_pin_mode(cid).await?;
        if found.is_none() {
            late.state.lock().set_refusal(cid, None);
        }
        let wanted = wanted.await?;
        let is_kept = wanted.is_none_or(|wanted| found.is_some_and(|mode| mode.covers(wanted)));
        let ends = (is_kept || self.guarded_mode(cid).is_none()) && had_arrived && has_arrived();
        if ends || wanted.is_none() && found.is_none() {
            late.state.lock().replace_guard(cid, None);
        }
        if wanted.is_none() && found.is_some() && late.state.lock().take_report(cid) {
            // Such a pin may also belong to a user of Kubo.
            let hint = "unless it is your own pin, remove it with `ipfs pin rm` on Kubo";
            tracing::warn!(%cid, hint, "late request may have left pin in Kubo");
        }
        // The CID stays until its guard is gone, so that a failed removal is repeated.
        if self.remove_ended_guards(late, cid).await && ends && has_arrived() {
            late.state.lock().unanswered.remove(&cid);
            let _ = late.save().await;
        }
        Ok(is_kept && (wanted.is_none() || self.guard_refusal(cid).is_none()))
    }

    /// Returns whether all of them are gone.
    async fn remove_ended_guards(&self, late: &LateRequests, cid: Cid) -> bool {
        // After a restart, they must not be used again.
        if late.save().await.is_err() {
            return false;
        }
        let ended = late.unanswered(cid).map(|it| it.guards.ended);
        for form in ended.iter().flatten().flat_map(|guard| guard.forms(cid)) {
            let command = Command::new("pin/rm").with_argument("arg", form.cid);
            let removal = self
                .rpc
                .post_json::<de::IgnoredAny>(command, self.timeouts.request);
            match removal.await {
                Ok(_) | Err(IpfsError::NotPinned) => {}
                Err(IpfsError::Rejected(_)) if self.has_form(form.cid).await == Ok(false) => {}
                Err(error) => {
                    tracing::debug!(%cid, %error, "failed to remove guard of pin");
                    return false;
                }
            }
        }
        true
    }
}
