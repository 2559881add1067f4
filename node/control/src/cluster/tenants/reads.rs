//! Pins as a limited [`Cluster`] sees them: with its own options, and without anything of other owners.

use std::sync::Arc;

use ipfs_cluster_protocol::{
    api::{
        failure::{ABOVE_QUOTA, PinFailure},
        pinning_service::{PinResults, PinStatus, RequestFilter},
        selection::PinConditions,
        status::{GlobalPinInfo, PinTypeFilter, StatusFilter},
    },
    claim::Claim,
    id::{Cid, MemberNo, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    pin::{Pin, PinSpec, Replication},
    placement::RULES_KEY,
    request::{PinRequest, PinRequestId, PinRequestKey},
    state::{
        StateRead,
        query::{self, PinOrder, TenantRequest},
    },
    time::Timestamp,
};

use crate::cluster::{
    Cluster, ClusterError,
    pins::{
        pin_requests::{ListedRequest, RequestProgress},
        status::StatusView,
    },
    selection::{EXAMINED_PINS_MAX, ListPage, ListPosition, PinList},
};

/// Pin with the options of one client.
#[derive(Debug)]
pub(in crate::cluster) struct SeenPin {
    pub(in crate::cluster) pin: Pin,
    /// Whether the pin has other owners, or origins of others, which the errors of the peers may name.
    pub(in crate::cluster) is_shared: bool,
}

/// Removes the details from the errors of a shared pin.
pub(in crate::cluster) fn hide_errors(info: &mut GlobalPinInfo) {
    for peer in info.peer_map.values_mut().filter(|peer| peer.has_failure()) {
        let is_quota = matches!(PinFailure::parse(&peer.error), PinFailure::AboveQuota(_));
        let error = if is_quota {
            ABOVE_QUOTA
        } else {
            "the peer has no complete copy yet, and tries again"
        };
        error.clone_into(&mut peer.error);
    }
}

impl PinList {
    /// Returns the list of all pins with some statuses, the oldest first.
    pub(in crate::cluster) fn of_all(
        types: PinTypeFilter,
        statuses: StatusFilter,
        local: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            conditions: PinConditions::default(),
            types,
            statuses,
            local,
            order: PinOrder::OldestFirst,
        })
    }
}

impl Cluster {
    /// Returns a shared pin with the options and the time of one claim.
    pub(in crate::cluster) fn with_own_options(
        &self,
        mut pin: Pin,
        mut own: PinSpec,
        since: Timestamp,
    ) -> Pin {
        if pin.spec.replication == Replication::Everywhere
            && own.replication != pin.spec.replication
        {
            pin.allocations = self
                .member_watch()
                .borrow()
                .members
                .keys()
                .cloned()
                .collect();
        }
        own.metadata.remove(RULES_KEY);
        own.size = pin.spec.size;
        Pin {
            spec: own,
            submitted_at: since,
            claims: None,
            ..pin
        }
    }

    fn seen(&self, request: TenantRequest) -> SeenPin {
        self.seen_by(request.claim, request.pin, request.is_shared)
    }

    fn seen_by(&self, claim: Claim, pin: Pin, has_other_owners: bool) -> SeenPin {
        let is_foreign = |origin| !claim.spec.origins.contains(origin);
        SeenPin {
            is_shared: has_other_owners || pin.spec.origins.iter().any(is_foreign),
            pin: self.with_own_options(pin, claim.spec, claim.since),
        }
    }

    /// Returns the pin of a CID if this handle may see it. The operator sees all pins, a tenant those for
    /// which it pays, and the token of a website its versions, previews and uploads.
    pub(in crate::cluster) async fn seen_pin(
        &self,
        cid: Cid,
    ) -> Result<Option<SeenPin>, ClusterError> {
        let cluster = self.clone();
        self.read_state(move |state: &dyn StateRead| {
            let Some(pin) = query::pin_by_cid(state, &cid)? else {
                return Ok(None);
            };
            let claim = match (cluster.only_site(), cluster.tenant()) {
                (None, None) => {
                    return Ok(Some(SeenPin {
                        pin,
                        is_shared: false,
                    }));
                }
                (Some(host), tenant) => {
                    query::matching_site_claim(state, pin.seq, host, |c| c.tenant() == tenant)?
                }
                (None, Some(tenant)) => {
                    match query::tenant_requests(state, tenant, PinRequestKey::Cid(cid))?.pop() {
                        Some(mut newest) => {
                            query::add_tenant_names(state, tenant, &mut newest)?;
                            return Ok(Some(cluster.seen(newest)));
                        }
                        None => query::tenant_claim(state, tenant, &cid)?,
                    }
                }
            };
            let is_shared = pin.claims.as_ref().is_some_and(|claims| claims.count > 1);
            Ok(claim.map(|claim| cluster.seen_by(claim, pin, is_shared)))
        })
        .await
    }

    /// Returns whether this handle may serve the content of a CID.
    pub(crate) async fn owns(&self, cid: Cid) -> Result<bool, ClusterError> {
        Ok(!self.is_limited() || self.seen_pin(cid).await?.is_some())
    }

    /// Returns the status of a pin.
    pub(in crate::cluster) fn seen_status(
        &self,
        seen: &SeenPin,
        view: &StatusView,
    ) -> GlobalPinInfo {
        let mut info = self
            .0
            .tables
            .read(|tables| view.pin_status(&seen.pin, tables));
        if seen.is_shared {
            hide_errors(&mut info);
        }
        info
    }

    async fn tenant_requests_page(
        &self,
        tenant: &str,
        from: PinRequestId,
        order: PinOrder,
        limit: usize,
        with_names: bool,
    ) -> Result<(Vec<TenantRequest>, Option<PinRequestId>), ClusterError> {
        let tenant = tenant.to_owned();
        let page = self
            .read_state(move |state| {
                let mut page = query::tenant_requests_page(state, &tenant, from, order, limit)?;
                for request in page.iter_mut().filter(|_| with_names) {
                    query::add_tenant_names(state, &tenant, request)?;
                }
                Ok(page)
            })
            .await?;
        let next = page
            .get(limit - 1)
            .and_then(|last| order.position_after(PinSeq(last.id.0)));
        Ok((page, next.map(|next| PinRequestId(next.0))))
    }

    /// Returns a page of the pins of a tenant, in the order of their requests. The position is a request ID.
    pub(in crate::cluster) async fn tenant_list_page<T>(
        &self,
        tenant: &str,
        (list, view): (&PinList, &StatusView),
        (from, limit): (ListPosition, usize),
        show: impl Fn(SeenPin) -> Option<T>,
    ) -> Result<ListPage<T>, ClusterError> {
        let first = list.order.first_position().0;
        let mut next = Some(PinRequestId(
            from.to_bytes().try_into().map_or(first, u64::from_be_bytes),
        ));
        let position = |id: PinRequestId| ListPosition::Pin(PinSeq(id.0));
        let (mut items, mut examined, mut step) =
            (Vec::new(), 0, (limit + 1).min(LIST_PAGE_PINS_MAX));
        while let Some(from) = next.filter(|_| examined < EXAMINED_PINS_MAX) {
            let (page, following) = self
                .tenant_requests_page(tenant, from, list.order, step, true)
                .await?;
            for request in page.into_iter().filter(|request| request.is_newest) {
                let (id, seen) = (request.id, self.seen(request));
                let Some(item) = self
                    .matches(list, view, &seen)
                    .then(|| show(seen))
                    .flatten()
                else {
                    continue;
                };
                if items.len() == limit {
                    return Ok(ListPage {
                        items,
                        next: Some(position(id)),
                    });
                }
                items.push(item);
            }
            (next, examined, step) = (following, examined + step, LIST_PAGE_PINS_MAX);
        }
        Ok(ListPage {
            items,
            next: next.map(position),
        })
    }

    fn matches(&self, list: &PinList, view: &StatusView, seen: &SeenPin) -> bool {
        let (conditions, pin) = (&list.conditions, &seen.pin);
        let is_failing = || {
            let view = StatusView {
                shows_last_error: true,
                ..view.clone()
            };
            self.seen_status(seen, &view)
                .peer_map
                .values()
                .any(|peer| peer.attempt_count > 0 && !peer.error.is_empty())
        };
        list.types.contains(pin.spec.pin_type)
            && conditions.matches_name_of(&pin.spec)
            && conditions.matches_metadata(&pin.spec.metadata)
            && conditions
                .peer
                .as_ref()
                .is_none_or(|peer| pin.is_held_by(peer))
            && conditions.replicas.is_none_or(|class| {
                view.class(pin, &self.0.tables, &self.0.replicas) == Some(class)
            })
            && (!conditions.failing || is_failing())
    }

    /// Returns a request of the Pinning Service API with its progress, unless the filter excludes it.
    fn listed(
        &self,
        request: TenantRequest,
        filter: Option<&RequestFilter>,
        view: &StatusView,
    ) -> Option<(ListedRequest, RequestProgress)> {
        let (id, seen) = (request.id, self.seen(request));
        let spec = &seen.pin.spec;
        if filter.is_some_and(|filter| !filter.matches(&spec.name, id.created_at(), &spec.metadata))
        {
            return None;
        }
        let progress = RequestProgress::of(&seen.pin, &self.seen_status(&seen, view), view)?;
        if filter.is_some_and(|filter| !filter.matches_status(Some(progress.status))) {
            return None;
        }
        let PinSpec {
            name,
            origins,
            metadata,
            ..
        } = spec.clone();
        let request = PinRequest {
            id,
            seq: seen.pin.seq,
            name,
            origins,
            metadata,
        };
        Some((ListedRequest::of_request(request, seen.pin), progress))
    }

    /// Returns the status of a request of a tenant, or of its newest request for a CID.
    pub(in crate::cluster) async fn tenant_request(
        &self,
        tenant: &str,
        key: PinRequestKey,
    ) -> Result<PinStatus, ClusterError> {
        let (tenant, view) = (tenant.to_owned(), self.status_view(false).await?);
        let mut found = self
            .read_state(move |state| query::tenant_requests(state, &tenant, key))
            .await?;
        let (request, progress) = found
            .pop()
            .and_then(|newest| self.listed(newest, None, &view))
            .ok_or(ClusterError::NotPinned)?;
        Ok(self.pin_status(request, progress))
    }

    /// Returns the newest requests of a tenant that match a filter. Their number is a lower bound if the
    /// tenant has more than [`EXAMINED_PINS_MAX`].
    pub(in crate::cluster) async fn tenant_requests(
        &self,
        tenant: &str,
        filter: &RequestFilter,
        view: &StatusView,
    ) -> Result<PinResults, ClusterError> {
        let mut found = PinResults::default();
        let add = |found: &mut PinResults, requests: Vec<TenantRequest>| {
            for (request, progress) in requests
                .into_iter()
                .filter_map(|request| self.listed(request, Some(filter), view))
            {
                found.count += 1;
                if found.results.len() < filter.limit {
                    found.results.push(self.pin_status(request, progress));
                }
            }
        };
        for cids in filter.cids.chunks(LIST_PAGE_PINS_MAX) {
            let (tenant, cids) = (tenant.to_owned(), cids.to_vec());
            let read = move |state: &dyn StateRead| {
                let found = cids
                    .iter()
                    .map(|cid| query::tenant_requests(state, &tenant, PinRequestKey::Cid(*cid)));
                Ok(found.collect::<Result<Vec<_>, _>>()?.concat())
            };
            let (mut requests, mut further) = (self.read_state(read).await?, PinResults::default());
            requests.sort_by_key(|request| std::cmp::Reverse(request.id));
            add(&mut further, requests);
            found.count += further.count;
            found.results.extend(further.results);
            found
                .results
                .sort_by_key(|status| std::cmp::Reverse(status.created));
            found.results.truncate(filter.limit);
        }
        let before = filter.before.and_then(|time| time.timestamp());
        let start = before.map_or(PinRequestId(u64::MAX), |at| {
            PinRequestId::new(at.plus_ms(1), MemberNo(0))
        });
        let (mut next, mut examined) = (filter.cids.is_empty().then_some(start), 0);
        while let Some(from) = next.filter(|id| {
            id.0 == u64::MAX || filter.after.is_none_or(|after| id.created_at() > after)
        }) && (examined < EXAMINED_PINS_MAX || found.count <= filter.limit as u64)
        {
            let (page, following) = self
                .tenant_requests_page(
                    tenant,
                    from,
                    PinOrder::NewestFirst,
                    LIST_PAGE_PINS_MAX,
                    false,
                )
                .await?;
            add(&mut found, page);
            (next, examined) = (following, examined + LIST_PAGE_PINS_MAX);
        }
        Ok(found)
    }
}
