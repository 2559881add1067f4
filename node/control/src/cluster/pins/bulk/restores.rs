//! Restores the claims and the origins of a line of a backup.

use std::sync::atomic::Ordering;

use ipfs_cluster_protocol::{
    claim::{Claim, ClaimCommand, Owner},
    codec,
    command::LEVEL_ORIGINS,
    id::{Cid, LogIndex},
    limits::PIN_BYTES_MAX,
    pin::Pin,
    rpc::{ClaimRequest, WriteRequest},
    state::{query, restore::SavedPin},
};

use super::{
    BulkRun, ChangeEffect, PinChange,
    compare::{KnownPin, has_expired, has_origins, origins_do_not_fit},
};
use crate::cluster::ClusterError;

impl BulkRun {
    /// Restores the missing claims of a pin, and then that of the operator.
    pub(super) async fn restore(
        &self,
        mut saved: SavedPin,
        pin: &KnownPin,
    ) -> Result<ChangeEffect, ClusterError> {
        let has_earlier_rules = saved
            .earlier_rules()
            .is_some_and(|own| !has_expired(own, self.now));
        let (own, mut claims) = (saved.operator_pin(), std::mem::take(&mut saved.claims));
        claims.retain(|claim| claim.is_restorable(self.now));
        let missing = self.cluster.read_state(move |state| {
            Ok(Vec::from_iter(
                query::missing_claims(state, &claims)?.into_iter().cloned(),
            ))
        });
        let mut missing = missing.await?;
        if let Some(denial) = self.drop_denied_parts(&mut missing)
            && missing.is_empty()
            && own.is_none()
        {
            return Err(denial);
        }
        let is_changed = !missing.is_empty();
        if self.options.dry_run && is_changed {
            let is_partial = *pin == KnownPin::Absent || has_earlier_rules;
            if Box::pin(self.forecast_merged(&saved, missing.clone(), is_partial)).await? {
                missing.clear();
            }
        }
        if has_earlier_rules
            && !matches!(pin, KnownPin::Exists { .. })
            && let Some(own) = own.clone()
        {
            self.apply(PinChange::Restore(own.into()), None, pin)
                .await?;
        }
        while !missing.is_empty() {
            let mut bytes = 0;
            let fitting = missing.iter().take_while(|claim| {
                bytes += codec::encoded_len(claim);
                bytes <= PIN_BYTES_MAX
            });
            let count = fitting.count().max(1);
            saved.claims = missing.drain(..count).collect();
            let request = PinChange::RestoreClaims(Box::new(saved.clone())).into_write(true);
            self.write(request).await?;
        }
        let own = own.map(|own| PinChange::Restore(Box::new(own)));
        let effect = match own {
            Some(own) if self.skips(&own, pin) => self.add_names(own, pin).await?,
            Some(own) => self.apply(own, None, pin).await?,
            None => ChangeEffect::Unchanged,
        };
        Ok(match effect {
            ChangeEffect::Unchanged if is_changed => ChangeEffect::Applied,
            effect => effect,
        })
    }

    /// Gives a restored pin the origins of the request. Below their feature level, only new pins of the operator have them.
    pub(super) async fn add_origins(
        &self,
        cid: Cid,
        origins: Vec<String>,
    ) -> Result<(), ClusterError> {
        if self.options.dry_run || !self.cluster.has_level(LEVEL_ORIGINS).await? {
            return Ok(());
        }
        let request = ClaimRequest::Command(ClaimCommand::AddOrigins(cid, origins.clone()));
        self.write(WriteRequest::Claim(request.into())).await?;
        // The options of another owner can take the space.
        let written = LogIndex(self.last_index.load(Ordering::Relaxed));
        self.cluster.wait_for_events(written).await;
        let pin = (self.cluster).read_state(move |state| query::pin_by_cid(state, &cid));
        let Some(Pin { mut spec, .. }) = pin.await? else {
            return Ok(());
        };
        // This peer may still lag.
        spec.prepend_origins(&origins);
        match has_origins(&spec, &origins) {
            true => Ok(()),
            false => Err(origins_do_not_fit()),
        }
    }

    /// Removes the claims of denied roots on their parts, and returns one of the denials.
    fn drop_denied_parts(&self, claims: &mut Vec<Claim>) -> Option<ClusterError> {
        let denial = |claim: &Claim| match &claim.owner {
            Owner::Root(root) => self.cluster.0.ipfs.denylist().check_cid(root).err(),
            _ => None,
        };
        let dropped = claims.extract_if(.., |claim| denial(claim).is_some());
        dropped
            .last()
            .and_then(|claim| denial(&claim))
            .map(Into::into)
    }

    /// Checks the pin that all claims of a line make, because a dry run does not write the earlier ones.
    /// Returns `false` if the state suffices to check each of them.
    async fn forecast_merged(
        &self,
        saved: &SavedPin,
        mut claims: Vec<Claim>,
        is_partial: bool,
    ) -> Result<bool, ClusterError> {
        let own = (saved.operator.clone()).map(|own| Claim::new(Owner::Operator, own));
        claims.extend(own.filter(|own| own.is_restorable(self.now)));
        let (mut merged, now) = (saved.pin.clone(), self.now);
        let alone = query::restored_spec(&merged.spec, claims.clone(), now);
        let planned = (self.cluster).read_state(move |state| query::planned_spec(state, &claims));
        merged.spec = match planned.await? {
            Some(_) if !is_partial => return Ok(false),
            // Without a plan, the write would first raise the feature level to that of claims.
            planned => planned.or(alone).unwrap_or(merged.spec),
        };
        let request = PinChange::Restore(merged.into()).into_write(true);
        self.write(request).await.map(|_| true)
    }
}
