//! Requests of the Pinning Service API. `request_lists` lists them.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use ipfs_cluster_ipfs::embedded::is_http_address;
use ipfs_cluster_protocol::{
    api::{
        pin::PinOptions,
        pinning_service::{PinStatus, RequestStatus, RequestedPin},
        status::GlobalPinInfo,
        time::Time,
    },
    claim::ClaimCommand,
    claim::Owner,
    command::LEVEL_VERSIONS,
    id::MemberNo,
    limits,
    other_names::without_names,
    pin::{Pin, PinType},
    request::{PinRequest, PinRequestId, PinRequestKey},
    rpc::{ClaimRequest, WriteRequest},
    state::query,
};
use ipfs_cluster_runtime::env::wall_clock;

use super::status::StatusView;
use crate::{
    cluster::{Cluster, ClusterError},
    status::replicas::minimum_replicas,
};

/// Entry in the field `info` of all requests.
const SOURCE: (&str, &str) = ("source", "IPFS cluster API");
/// Key for the reason of a status in the field `info`, as in the specification.
const STATUS_DETAILS: &str = "status_details";
/// Maximum number of peers whose errors the details contain.
const ERRORS_MAX: usize = 3;

/// Entry of a list: a request, or a pin without a request. Older clients identify such a pin by its
/// CID.
#[derive(Debug, Clone)]
pub(crate) struct ListedRequest {
    key: PinRequestKey,
    pub(crate) created: Time,
    pub(crate) requested_pin: RequestedPin,
    pub(crate) pin: Pin,
}

/// Status of a request, with its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestProgress {
    pub(crate) status: RequestStatus,
    /// Errors of the peers that do not store the content yet.
    details: String,
}

impl RequestProgress {
    /// Returns the progress of a pin with this status on the peers.
    pub(in crate::cluster) fn of(
        pin: &Pin,
        info: &GlobalPinInfo,
        status_view: &StatusView,
    ) -> Option<Self> {
        let minimum = minimum_replicas(pin.spec.holders(), status_view.peers.len());
        let mut info = info.clone();
        status_view.discount_stores(pin, &mut info);
        let statuses = info.peer_map.values().map(|peer| peer.status);
        let status = RequestStatus::from_copies(statuses, minimum)?;
        let errors = info.peer_map.values().filter(|peer| peer.has_failure());
        let errors = errors.map(|peer| format!("{}: {}", peer.peername, peer.error));
        let errors: Vec<String> = match status {
            RequestStatus::Pinned => Vec::new(),
            _ => errors.take(ERRORS_MAX).collect(),
        };
        let details = errors.join("; ");
        Some(Self { status, details })
    }
}

impl ListedRequest {
    pub(crate) fn of_request(request: PinRequest, pin: Pin) -> Self {
        Self {
            key: PinRequestKey::Id(request.id),
            created: request.id.created_at(),
            requested_pin: RequestedPin {
                cid: pin.spec.cid,
                name: request.name,
                origins: request.origins,
                meta: without_names(&request.metadata),
            },
            pin,
        }
    }

    /// Returns `None` if only websites, names or updates keep the pin.
    pub(crate) fn of_pin(pin: Pin) -> Option<Self> {
        let is_listed = pin
            .claims
            .iter()
            .flat_map(|all| &all.owners)
            .any(|owner| matches!(owner, Owner::List(..)));
        let spec = pin.operator_spec().or(is_listed.then_some(&pin.spec))?;
        Some(Self {
            key: PinRequestKey::Cid(spec.cid),
            created: PinRequestId::new(pin.submitted_at, MemberNo(0)).created_at_for(pin.seq),
            requested_pin: RequestedPin {
                cid: spec.cid,
                name: spec.name.clone(),
                origins: spec.origins.clone(),
                meta: without_names(&spec.metadata),
            },
            pin,
        })
    }
}

impl Cluster {
    /// Pins a CID for a new request. The request can replace an existing one.
    pub async fn request_pin(
        &self,
        wanted: RequestedPin,
        replaces: Option<PinRequestKey>,
    ) -> Result<PinStatus, ClusterError> {
        let options = PinOptions {
            name: wanted.name.clone(),
            origins: wanted.origins.clone(),
            metadata: wanted.meta.clone(),
            ..PinOptions::default()
        };
        let spec = self.latest_pin_spec(wanted.cid, &options).await?;
        let id = self.next_request_id().await?;
        let op = WriteRequest::AddRequest {
            id,
            spec: Box::new(spec),
            replaces,
        };
        let (pin, _) = self.committed_pin(self.write(op).await?)?;
        let entry = ListedRequest {
            key: PinRequestKey::Id(id),
            created: id.created_at(),
            requested_pin: wanted,
            pin,
        };
        let progress = RequestProgress {
            status: RequestStatus::Queued,
            details: String::new(),
        };
        Ok(self.pin_status(entry, progress))
    }

    /// Returns a new, unique ID.
    async fn next_request_id(&self) -> Result<PinRequestId, ClusterError> {
        let me = self.0.local_peer.clone();
        let member = self
            .read_state(move |state| query::member(state, &me))
            .await?;
        let member = member
            .ok_or_else(|| ClusterError::unavailable("this peer is not a member of the cluster"))?;
        let now = wall_clock();
        let after = |last: u64| Some(now.0.max(last + 1));
        let last = &self.0.last_request_ms;
        let before = last.fetch_update(Ordering::Relaxed, Ordering::Relaxed, after);
        let ms = now.0.max(before.unwrap_or_default() + 1);
        let at = ipfs_cluster_protocol::time::Timestamp(ms);
        Ok(PinRequestId::new(at, member.number))
    }

    /// Removes a request. The key can also be a CID, which stands for all its requests, or else
    /// for the operator's claim.
    pub async fn withdraw_request(&self, key: PinRequestKey) -> Result<(), ClusterError> {
        match key {
            PinRequestKey::Id(id) => self
                .write(WriteRequest::RemoveRequest { id })
                .await
                .map(drop),
            PinRequestKey::Cid(cid) => {
                self.check_recovered()?;
                let is_data = |pin: Pin| pin.spec.pin_type == PinType::Data;
                if self.is_limited()
                    || !(self.has_claims().await?
                        && self.allocation(cid).await.map_or(true, is_data))
                {
                    // A version of a website is not a request.
                    let can_keep = self.has_level(LEVEL_VERSIONS).await?;
                    return self
                        .clone()
                        .keeping_versions(can_keep)
                        .unpin(cid)
                        .await
                        .map(drop);
                }
                let command = ClaimRequest::Command(ClaimCommand::RemoveRequests(cid));
                self.write_claims(command).await.map(drop)
            }
        }
    }

    /// Returns the status of a request. For a CID, returns its newest request or its pin.
    pub async fn pin_request(&self, key: PinRequestKey) -> Result<PinStatus, ClusterError> {
        if let Some(tenant) = self.tenant() {
            return self.tenant_request(tenant, key).await;
        }
        let found = self.read_state(move |state| {
            let id = match key {
                PinRequestKey::Id(id) => id,
                PinRequestKey::Cid(cid) => {
                    let Some(pin) = query::pin_by_cid(state, &cid)? else {
                        return Ok(None);
                    };
                    // The response contains the key of the client.
                    let newest = match query::request_ids(state, pin.seq)?.last() {
                        Some(id) => query::request(state, *id)?,
                        None => None,
                    };
                    return Ok(match newest {
                        Some(request) => Some(ListedRequest {
                            key,
                            ..ListedRequest::of_request(request, pin)
                        }),
                        None => ListedRequest::of_pin(pin),
                    });
                }
            };
            let Some(request) = query::request(state, id)? else {
                return Ok(None);
            };
            let pin = query::stored(state, request.seq)?.and_then(query::StoredPin::live);
            Ok(pin.map(|pin| ListedRequest::of_request(request, pin)))
        });
        let entry = found.await?.ok_or(ClusterError::NotPinned)?;
        let status_view = self.status_view(false).await?;
        match self.request_progress(&entry.pin, &status_view) {
            Some(progress) => Ok(self.pin_status(entry, progress)),
            None => Err(ClusterError::NotPinned),
        }
    }

    pub(crate) fn request_progress(
        &self,
        pin: &Pin,
        status_view: &StatusView,
    ) -> Option<RequestProgress> {
        if pin.spec.pin_type != PinType::Data {
            return None;
        }
        let info = self
            .0
            .tables
            .read(|tables| status_view.pin_status(pin, tables));
        RequestProgress::of(pin, &info, status_view)
    }

    pub(crate) fn pin_status(&self, entry: ListedRequest, progress: RequestProgress) -> PinStatus {
        let details = (STATUS_DETAILS, progress.details.as_str());
        let info = [SOURCE, details].into_iter();
        let info = info.filter(|(_, value)| !value.is_empty());
        let info = info.map(|(key, value)| (key.to_owned(), value.to_owned()));
        PinStatus {
            requestid: match entry.key {
                PinRequestKey::Id(id) => id.to_string(),
                PinRequestKey::Cid(cid) => cid.to_string(),
            },
            status: progress.status,
            created: entry.created,
            pin: entry.requested_pin,
            delegates: self.delegates(&entry.pin),
            info: info.collect::<BTreeMap<_, _>>(),
        }
    }

    /// Returns the addresses of the IPFS nodes that fetch a pin.
    fn delegates(&self, pin: &Pin) -> Vec<String> {
        let members = self.0.consensus.members();
        let all_peers: Vec<_> = members.borrow().members.keys().cloned().collect();
        let peers = if pin.allocations.is_empty() {
            all_peers
        } else {
            pin.allocations.clone()
        };
        let pings = peers
            .iter()
            .filter_map(|peer| self.0.monitor.last_ping(peer));
        let addresses = pings.flat_map(|ping| ping.ipfs_addresses);
        // Clients connect to the delegates in order to send blocks.
        let addresses = addresses.filter(|address| !is_http_address(address));
        addresses.take(limits::PING_ADDRESSES_MAX).collect()
    }
}
