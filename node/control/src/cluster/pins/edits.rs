//! Changes of pins that keep other options, and the pins of synced lists.

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::pin::PinOptions,
    claim::ClaimCommand,
    codec,
    command::IfRev,
    edit::PinEdit,
    id::Cid,
    limits::SPEC_BYTES_MAX,
    list::ListId,
    pin::{Pin, PinSpec, Replication, SpecError},
    placement::RULES_KEY,
    rpc::{ClaimRequest, Claimant, Existing, PinIntent},
    state::query::{self, DescribedClaim, UnpinPlan},
    time::Timestamp,
};

use crate::cluster::{Cluster, ClusterError, Commit, ItemStream};

#[doc(hidden)]
impl Cluster {
    /// Returns the time from which a lifetime counts, even if the clock of this peer is slow.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.0.monitor.latest_time()
    }

    /// Returns the treatment that keeps the rules of a pin, for a request with these factors and without rules.
    #[must_use]
    pub fn keeping_rules(&self, requested: (i32, i32)) -> Existing {
        match self.is_limited() {
            true => Existing::Replace,
            false => Existing::ReplaceKeepingRules {
                requested,
                default: self.0.settings.default_replication,
            },
        }
    }

    /// Like [`Self::pin`], but options without rules keep those of an existing pin.
    pub async fn pin_keeping_rules(
        &self,
        cid: Cid,
        options: PinOptions,
    ) -> Result<(Pin, Commit), ClusterError> {
        if options.pin_update.is_some() || options.metadata.contains_key(RULES_KEY) {
            return self.pin(cid, options).await;
        }
        let existing = self.keeping_rules((
            options.replication_factor_min,
            options.replication_factor_max,
        ));
        let spec = self.latest_pin_spec(cid, &options).await?;
        let intent = PinIntent::new(Claimant::Operator, spec, existing);
        self.committed_pin(
            self.write(Box::pin(self.request_for(intent)).await?)
                .await?,
        )
    }

    /// Changes single options of a pin.
    pub async fn edit_pin(&self, cid: Cid, edit: PinEdit) -> Result<(Pin, Commit), ClusterError> {
        self.require_trash().await?;
        if codec::encoded_len(&edit) > SPEC_BYTES_MAX {
            return Err(ClusterError::invalid(SpecError::Bytes));
        }
        if self.is_limited() {
            let command = ClaimCommand::Edit(cid, edit.into(), Vec::new(), IfRev::Any);
            let mut written = self.write_claims(ClaimRequest::Command(command)).await?;
            self.wait_for_events(written.index).await;
            written.pin = Some(self.allocation(cid).await?);
            return self.committed_pin(written);
        }
        let intent = PinIntent::new(
            Claimant::Edited(edit.into()),
            PinSpec::new(cid, Replication::Everywhere),
            Existing::Replace,
        );
        self.committed_pin(self.write_claims(ClaimRequest::Pin(intent.into())).await?)
    }

    /// Returns a claim that keeps a pin after an unpin, or after the prune of a list.
    pub async fn keeper(
        &self,
        cid: Cid,
        list: Option<ListId>,
    ) -> Result<Option<DescribedClaim>, ClusterError> {
        match list {
            Some(list) if !self.is_limited() => {
                self.read_state(move |state| query::keeper_after_prune(state, &cid, &list))
                    .await
            }
            _ => Ok(match self.unpin_plan(cid).await? {
                UnpinPlan::Kept(keeper) | UnpinPlan::Refused(keeper) => Some(*keeper),
                _ => None,
            }),
        }
    }

    /// Returns the pins of the lists with a name, each with the options of its list. Only shared ones have claims.
    pub async fn synced_pins(&self, name: String) -> Result<ItemStream<Pin>, ClusterError> {
        self.wait_for_latest_writes().await?;
        let cluster = self.clone();
        let pages = stream::try_unfold(Vec::new(), move |mut position| {
            let (cluster, name) = (cluster.clone(), name.clone());
            let tenant = cluster.tenant().map(str::to_owned);
            async move {
                let page = cluster.read_state(move |state| {
                    let Some(claims) =
                        query::list_page(state, tenant.as_deref(), &name, &mut position)?
                    else {
                        return Ok(None);
                    };
                    let pins = query::pins_by_cid(
                        state,
                        &Vec::from_iter(claims.iter().map(|claim| claim.spec.cid)),
                    )?;
                    Ok(Some((claims.into_iter().zip(pins), position)))
                });
                let Some((found, position)) = page.await? else {
                    return Ok::<_, ClusterError>(None);
                };
                let pins = found.filter_map(move |(claim, pin)| {
                    pin.map(|pin| {
                        Ok(match cluster.is_limited() {
                            true => cluster.with_own_options(pin, claim.spec, claim.since),
                            false => Pin {
                                spec: claim.spec,
                                claims: pin.claims.filter(|all| all.count > 1),
                                ..pin
                            },
                        })
                    })
                });
                Ok(Some((stream::iter(pins), position)))
            }
        });
        Ok(pages.try_flatten().boxed())
    }
}
