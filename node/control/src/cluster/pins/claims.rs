//! Lists and ends the claims on a CID.

use ipfs_cluster_protocol::{
    api::pin::PinOptions,
    claim::{ClaimCommand, Owner},
    command::LEVEL_CLAIMS,
    id::{Cid, LogIndex},
    other_names::RemovedName,
    pin::Pin,
    rpc::{ClaimRequest, WriteRequest, Written},
    state::{
        StateRead,
        query::{self, DescribedClaim, NamePlan, UnpinPlan},
    },
};

use crate::cluster::{Cluster, ClusterError, Commit};

impl Cluster {
    /// Returns whether all members know claims.
    pub(crate) async fn has_claims(&self) -> Result<bool, ClusterError> {
        self.has_level(LEVEL_CLAIMS).await
    }

    pub(crate) async fn write_claims(
        &self,
        request: ClaimRequest,
    ) -> Result<Written, ClusterError> {
        self.write(WriteRequest::Claim(Box::new(request))).await
    }

    /// Returns up to `limit` claims on a CID from the local state. `after` is the position of the
    /// last claim on the previous page.
    pub async fn claims(
        &self,
        cid: Cid,
        after: Option<Vec<u8>>,
        limit: usize,
    ) -> Result<Vec<DescribedClaim>, ClusterError> {
        let is_first = after.is_none();
        let read =
            move |state: &dyn StateRead| query::claims_page(state, &cid, after.as_deref(), limit);
        match self.read_state(read).await? {
            claims if claims.is_empty() && is_first => Err(ClusterError::NotPinned),
            claims => Ok(claims),
        }
    }

    /// Returns a handle whose unpins end no versions of websites if `keeps`.
    pub(super) fn keeping_versions(mut self, keeps: bool) -> Self {
        self.2.scope.keeps_versions = keeps;
        self
    }

    /// Returns a handle whose unpins only remove a name, unless it is empty. A pin ends with its last name.
    #[doc(hidden)]
    #[must_use]
    pub fn unpinning_name(mut self, name: String) -> Self {
        self.2.scope.name = name;
        self
    }

    /// Returns a handle whose unpins of a name also remove these names.
    #[doc(hidden)]
    #[must_use]
    pub fn unpinning_further_names(mut self, names: Vec<String>) -> Self {
        self.2.scope.further_names = names;
        self
    }

    /// Like [`Self::unpin`] for a handle with a name. Also returns what claims that stay have lost.
    #[doc(hidden)]
    pub async fn unpin_name(
        &self,
        cid: Cid,
    ) -> Result<(Pin, Commit, Vec<RemovedName>), ClusterError> {
        self.wait_for_current_pins().await?;
        let plan = self.name_plan(cid).await?;
        let (pin, commit) = self.unpin(cid).await?;
        let kept_at = pin.claims.is_some().then_some(commit.index);
        Ok((pin, commit, self.removed_names(cid, plan, kept_at).await))
    }

    pub(super) async fn name_plan(&self, cid: Cid) -> Result<NamePlan, ClusterError> {
        let (scope, tenant) = (self.2.scope.clone(), self.tenant().map(str::to_owned));
        self.read_state(move |state| NamePlan::new(state, tenant.as_deref(), &cid, &scope))
            .await
    }

    /// Returns the names of a plan that the trash lacks. `kept_at` is the index of an unpin after which the pin has stayed.
    pub(super) async fn removed_names(
        &self,
        cid: Cid,
        plan: NamePlan,
        kept_at: Option<LogIndex>,
    ) -> Vec<RemovedName> {
        let mut after = NamePlan::default();
        if let Some(index) = kept_at {
            self.wait_for_events(index).await;
            // The unpin has succeeded.
            after = self.name_plan(cid).await.unwrap_or_default();
        }
        plan.into_removed(&after)
    }

    /// Returns the result that an unpin would have in the local state.
    pub async fn unpin_plan(&self, cid: Cid) -> Result<UnpinPlan, ClusterError> {
        let (scope, tenant) = (self.2.scope.clone(), self.tenant().map(str::to_owned));
        // Other owners stay hidden.
        if self.is_limited() && (tenant.is_none() || self.only_site().is_some()) {
            return Ok(UnpinPlan::Removed);
        }
        self.read_state(move |state| match tenant {
            Some(tenant) => Ok(query::tenant_keeper(state, &tenant, &cid, &scope)?
                .map_or(UnpinPlan::Removed, |keeper| UnpinPlan::Kept(keeper.into()))),
            None => query::plan_unpin(state, &cid, &scope),
        })
        .await
    }

    /// Returns the versions of websites that an unpin would end in the local state.
    #[doc(hidden)]
    pub async fn unpinned_versions(&self, cid: Cid) -> Result<Vec<Owner>, ClusterError> {
        let (scope, tenant) = (self.2.scope.clone(), self.tenant().map(str::to_owned));
        if self.only_site().is_some() {
            return Ok(Vec::new());
        }
        self.read_state(move |state| {
            query::unpinned_versions(state, tenant.as_deref(), &cid, &scope)
        })
        .await
    }

    /// Pins `to` with the options of `from`, and unpins `from` when `to` has its copies. While a
    /// member lacks claims, unpins it at once. Fails while an update of `from` to another CID is unfinished.
    pub async fn replace_pin(&self, from: Cid, to: Cid) -> Result<(Pin, Commit), ClusterError> {
        let options = PinOptions {
            pin_update: Some(from),
            ..PinOptions::default()
        };
        if from != to && self.has_claims().await? {
            self.wait_for_latest_writes().await?;
            let tenant = self.tenant().map(str::to_owned);
            let read =
                move |state: &dyn StateRead| query::successor(state, tenant.as_deref(), &from);
            return match self.read_state(read).await? {
                Some(other) if other != to => Err(ClusterError::Claimed(format!(
                    "cannot update {from}: its update to {other} is unfinished; {}",
                    self.end_of_update(other).await?
                ))),
                // A tenant can only replace a request, and the first attempt has ended it.
                Some(_) if self.tenant().is_some() => self.pin(to, options).await,
                _ => {
                    let replace = ClaimRequest::Replace { from, to };
                    self.committed_pin(self.write_claims(replace).await?)
                }
            };
        }
        let pinned = self.pin(to, options).await?;
        if from != to {
            self.unpin(from).await?;
        }
        Ok(pinned)
    }

    /// Returns how a user ends an unfinished update. Without the trash, an unpin would also end the old content.
    pub(in crate::cluster) async fn end_of_update(&self, to: Cid) -> Result<String, ClusterError> {
        Ok(match self.has_trash().await? {
            true => format!("wait for it, or cancel it with `ipfs pin rm {to}`"),
            false => format!("follow it with `ipfs-cluster-ctl pin explain {to}`"),
        })
    }

    /// Removes a pin with all its claims, also those of live websites and names.
    pub async fn end_all_claims(&self, cid: Cid) -> Result<Commit, ClusterError> {
        let written = match self.has_claims().await? {
            true => {
                self.write_claims(ClaimRequest::Command(ClaimCommand::EndAll(cid)))
                    .await?
            }
            false => self.write(WriteRequest::Unpin { cid }).await?,
        };
        Ok(self.removed_pin(cid, written)?.1)
    }

    /// Ends the claims of a failed upload or deployment. After an error, they expire later.
    pub(crate) async fn abandon(&self, owner: Owner) {
        let command = ClaimRequest::Command(ClaimCommand::Abandon(owner));
        if let Err(error) = self.write_claims(command).await {
            tracing::debug!(%error, "failed to end temporary claims");
        }
    }
}
