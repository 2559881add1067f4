//! Selects the holders for the write of a pin.

use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        tally::{CopyState, Holder, Tally},
    },
    claim::{Claim, Owner},
    edit::PinEdit,
    id::PeerId,
    pin::{Holders, Pin, PinPhase, PinSpec, PinType},
    placement::NOT_ENOUGH_PEERS,
    records::CommandError,
    rpc::{Claimant, Existing, Peers, PinIntent, WriteError},
    state::query,
    tree::is_tree,
};

use super::{Effect, Leader, decision::Known};

impl Leader {
    /// Returns the peers for the command that gives an owner `spec`. The state machine keeps the present ones.
    pub(super) async fn holders(
        &self,
        intent: &PinIntent,
        owner: Owner,
        spec: &PinSpec,
        known: &Known,
    ) -> Result<Vec<PeerId>, WriteError> {
        let (current, cid) = (known.pin.as_ref(), spec.cid);
        let selected = Box::pin(self.select_holders(intent, owner.clone(), spec, known)).await;
        let Err(WriteError::Invalid(cause)) = &selected else {
            return selected;
        };
        let Some(shared) = self.shared_spec(current, owner, spec).await? else {
            return selected;
        };
        let (rules, own) = (shared.placement().rules, spec.placement().rules);
        if rules.is_empty() || rules == own && shared.replication == spec.replication {
            return selected;
        }
        let explain = format!("`ipfs-cluster-ctl pin explain {cid}`");
        Err(WriteError::Invalid(match intent.claimant {
            Claimant::Tenant(..) => Reason::new(
                format!("{NOT_ENOUGH_PEERS} can store this content"),
                format!("ask the operator to run {explain}"),
            ),
            _ if rules == own => Reason::new(
                format!("the content has an earlier pin or version, whose copies stay: {cause}"),
                format!("use rules that permit more peers, or see {explain}"),
            ),
            _ => Reason::new(
                format!(
                    "the content has an earlier pin or version, whose placement rules stay: {cause}"
                ),
                format!(
                    "ask for fewer copies, or change the rules for all owners with `ipfs-cluster-ctl pin set {cid} --all-owners --on RULES`"
                ),
            ),
        }))
    }

    async fn select_holders(
        &self,
        intent: &PinIntent,
        owner: Owner,
        spec: &PinSpec,
        known: &Known,
    ) -> Result<Vec<PeerId>, WriteError> {
        let current = known.pin.as_ref();
        let is_raise =
            matches!(intent.existing, Existing::RaiseByUpload { .. }) && known.own.is_some();
        match (&intent.claimant, &intent.peers, current) {
            (Claimant::Edited(edit), _, Some(pin)) => {
                self.holders_after_edit(pin, edit.clone()).await
            }
            (Claimant::Edited(_), _, None) => Ok(Vec::new()),
            (Claimant::Saved(claims), Peers::Saved(saved), _) => {
                let planned = self
                    .planned_spec(claims.clone())
                    .await?
                    .ok_or(WriteError::NotPinned)?;
                match current {
                    Some(pin) if pin.spec.replication == planned.replication => Ok(Vec::new()),
                    Some(pin) => {
                        self.restored_allocations(&planned, current, &pin.allocations)
                            .await
                    }
                    None => self.restored_allocations(&planned, None, saved).await,
                }
            }
            (_, Peers::Saved(saved), _) => {
                let shared = self.shared_spec(current, owner, spec).await?;
                self.restored_allocations(shared.as_ref().unwrap_or(spec), current, saved)
                    .await
            }
            (_, Peers::Stored(receivers), Some(pin)) if is_raise => {
                // The present copies may be damaged, so the receivers stay until the others have hashed theirs.
                let (candidates, rules) = (self.candidates().await?, spec.placement().rules);
                let new = receivers.iter().filter(|peer| {
                    !pin.allocations.contains(peer) && candidates.permit(&rules, peer)
                });
                let mut all = Vec::from_iter(pin.allocations.iter().chain(new).cloned());
                all.sort_by_key(|peer| !spec.user_allocations.contains(peer));
                self.allocate(spec, current, Some(&all), owner).await
            }
            (_, Peers::Stored(peers), _) => self.allocate(spec, current, Some(peers), owner).await,
            (_, Peers::Select, _) => self.allocate(spec, current, None, owner).await,
        }
    }

    async fn holders_after_edit(
        &self,
        pin: &Pin,
        edit: Box<PinEdit>,
    ) -> Result<Vec<PeerId>, WriteError> {
        let cid = pin.spec.cid;
        let planned =
            self.read_state(
                move |state| match query::edited_claims(state, None, &cid, &edit) {
                    Ok(claims) => query::planned_spec(state, &claims),
                    Err(CommandError::Store(error)) => Err(error),
                    // The state machine names the cause.
                    Err(_) => Ok(None),
                },
            );
        let copies = |spec: &PinSpec| {
            (
                spec.replication,
                spec.placement().rules,
                spec.user_allocations.clone(),
            )
        };
        match planned.await? {
            Some(spec)
                if matches!(spec.holders(), Holders::Allocated { .. })
                    && copies(&spec) != copies(&pin.spec) =>
            {
                self.select_peers(&spec, &pin.allocations, spec.size).await
            }
            Some(spec) => self.without_holders(&spec, Some(pin)).await,
            None => Ok(Vec::new()),
        }
    }

    /// Returns no peers, for a pin without allocations. The shards of a root get its factors without a selection,
    /// so a root must not ask for more copies than the members can ever hold.
    async fn without_holders(
        &self,
        spec: &PinSpec,
        current: Option<&Pin>,
    ) -> Result<Vec<PeerId>, WriteError> {
        let min = spec.replication.min();
        if spec.pin_type != PinType::Meta
            || current.is_some_and(|pin| pin.spec.replication.min() >= min)
        {
            return Ok(Vec::new());
        }
        // A member that is down or full can have shards.
        let (candidates, rules) = (self.candidates().await?, spec.placement().rules);
        let members = self.0.consensus.members().borrow().clone();
        let permitted = members
            .members
            .keys()
            .filter(|peer| candidates.permit(&rules, peer));
        if permitted.count() < usize::try_from(min).unwrap_or(0) {
            let shard = PinSpec {
                pin_type: PinType::Shard,
                ..spec.clone()
            };
            // Fails with the cause that any other pin gets.
            Self(self.0.clone(), Effect::None)
                .select_peers(&shard, &[], 0)
                .await?;
        }
        Ok(Vec::new())
    }

    /// Selects the peers that all claims of a pin need after an owner has claimed `spec`.
    async fn allocate(
        &self,
        spec: &PinSpec,
        current: Option<&Pin>,
        holders: Option<&[PeerId]>,
        owner: Owner,
    ) -> Result<Vec<PeerId>, WriteError> {
        let is_operator = owner == Owner::Operator;
        let shared = self.shared_spec(current, owner, spec).await?;
        let planned = shared.as_ref().unwrap_or(spec);
        if !matches!(planned.holders(), Holders::Allocated { .. }) {
            return match current {
                Some(_) => self.without_holders(planned, current).await,
                // The shards of a new upload have their peers.
                None => Ok(Vec::new()),
            };
        }
        let present = current.map_or(&[][..], |pin| &pin.allocations);
        // The state machine keeps the present holders.
        let is_placed = shared.is_some()
            && current.is_some_and(|pin| {
                pin.spec.replication == planned.replication
                    && pin.spec.placement().rules == planned.placement().rules
            });
        let Some(peers) = holders else {
            return match is_placed && !is_operator {
                true => Ok(Vec::new()),
                false => self.select_peers(planned, present, planned.size).await,
            };
        };
        // The metrics of these peers do not include the new content yet. A second reservation for a
        // shard would take the space of the next ones. The size of a difference is unknown here.
        if spec.pin_type != PinType::Shard {
            self.reserve(peers, spec.pin_update.map_or(planned.size, |_| 0));
        }
        let is_enough = peers.len() >= usize::try_from(planned.replication.min()).unwrap_or(0);
        let members = self.0.consensus.members().borrow().clone();
        let is_member = |peer: &PeerId| members.members.contains_key(peer);
        let is_like_request =
            planned.replication == spec.replication && (is_enough || present.is_empty());
        // A receiver may have left the cluster during the upload.
        if (is_placed || is_like_request) && peers.iter().all(is_member) {
            return self.enforce_rules(planned, peers.to_vec()).await;
        }
        let others = present.iter().filter(|peer| !peers.contains(peer));
        let mut known: Vec<PeerId> = peers.iter().chain(others).cloned().collect();
        known.retain(is_member);
        self.select_peers(planned, &known, planned.size).await
    }

    /// Returns the allocations of a restored pin. Allocations to members remain, also while a
    /// member is down. Other members replace the peers that have left the cluster.
    async fn restored_allocations(
        &self,
        spec: &PinSpec,
        current: Option<&Pin>,
        saved: &[PeerId],
    ) -> Result<Vec<PeerId>, WriteError> {
        let Holders::Allocated { min, max } = spec.holders() else {
            return self.without_holders(spec, current).await;
        };
        let as_usize = |factor: u32| usize::try_from(factor).unwrap_or(usize::MAX);
        let mut kept: Vec<PeerId> = Vec::new();
        {
            let members = self.0.consensus.members();
            let members = members.borrow();
            for peer in saved {
                if members.members.contains_key(peer) && !kept.contains(peer) {
                    kept.push(peer.clone());
                }
            }
        }
        let wanted = saved.len().min(as_usize(max)).max(as_usize(min));
        if kept.len() < wanted {
            let selected = self.select_peers(spec, &kept, spec.size).await?;
            let added = selected.into_iter().filter(|peer| !kept.contains(peer));
            let added: Vec<PeerId> = added.take(wanted - kept.len()).collect();
            kept.extend(added);
        }
        self.enforce_rules(spec, kept).await
    }

    /// Returns the options of a pin with further claims, or `None` below the level of claims.
    async fn planned_spec(&self, claims: Vec<Claim>) -> Result<Option<PinSpec>, WriteError> {
        self.read_state(move |state| query::planned_spec(state, &claims))
            .await
    }

    /// Returns the options of a pin after an owner has claimed `spec`, or `None` if they are `spec`.
    async fn shared_spec(
        &self,
        current: Option<&Pin>,
        owner: Owner,
        spec: &PinSpec,
    ) -> Result<Option<PinSpec>, WriteError> {
        match (current, &owner) {
            // The rules of an upload can take effect as late as its version, for which no leader selects peers.
            (Some(_), Owner::Deployment(host))
                if !is_tree(host) && !spec.placement().rules.is_empty() =>
            {
                let (host, spec) = (host.clone(), spec.clone());
                self.read_state(move |state| query::planned_version(state, &host, spec))
                    .await
            }
            (Some(pin), _) if pin.claims.is_some() || owner != Owner::Operator => {
                self.planned_spec(vec![Claim::new(owner, spec.clone())])
                    .await
            }
            _ => Ok(None),
        }
    }

    /// Returns the copies of a pin, and the holders that report a whole one.
    pub(crate) fn reported_copies(&self, pin: &Pin) -> (Tally, Vec<PeerId>) {
        let members = self.0.consensus.members().borrow().clone();
        let mut tally = Tally::new(pin.spec.holders(), members.members.len(), []);
        let mut whole = Vec::new();
        for peer in members.members.keys().filter(|peer| pin.is_held_by(peer)) {
            let phase = self
                .0
                .tables
                .read(|tables| Some(tables.status(peer, pin.seq, pin.rev)?.0));
            let copy = match phase {
                Some(PinPhase::Pinned) => {
                    whole.push(peer.clone());
                    CopyState::Whole
                }
                _ => CopyState::Fetching,
            };
            tally.holders.push(Holder { is_up: true, copy });
        }
        (tally, whole)
    }
}
