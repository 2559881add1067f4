//! Starts uploads, and selects their peers.

use futures::{FutureExt, future::BoxFuture};
use ipfs_cluster_protocol::{
    api::{add::AddParams, folder::VersionOptions},
    claim::Owner,
    id::PeerId,
    pin::{Holders, Pin, PinSpec},
    rpc::{ClaimRequest, Existing, WriteRequest},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    ReplicatedUpload, UploadSession, base::Nearby, links::Grant, named::Opening,
    versions::VersionStart,
};
use crate::cluster::{
    Cluster, ClusterError,
    pins::{Commit, rules::UploadSize},
};

/// Usual treatment of an existing pin. The sender cannot know the CID before.
const UPLOAD: Existing = Existing::RaiseByUpload { relabels: true };

/// Use of the root of an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Pin with this treatment of an existing one.
    Pin(Existing),
    /// Temporary claim, which the next version of the website with this host takes over.
    Site(String),
    /// Next version of the folder with this key.
    Folder(String, VersionOptions),
    /// Temporary claim, until an edit links the root in the tree with this key.
    Files(String),
    /// Pin that uses up an upload link, and that leaves the options of an existing one.
    Link(Box<Grant>),
}

impl Default for Purpose {
    fn default() -> Self {
        Self::Pin(UPLOAD)
    }
}

impl Purpose {
    /// Returns the host of the website, or the key of the folder.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Pin(_) | Self::Link(_) => None,
            Self::Site(host) | Self::Folder(host, _) | Self::Files(host) => Some(host),
        }
    }
}

impl Cluster {
    /// Starts an upload, which weakens no existing pin. `bytes` is the expected size, or 0 if it is unknown.
    pub async fn start_upload(
        &self,
        params: AddParams,
        bytes: u64,
    ) -> Result<Box<dyn UploadSession>, ClusterError> {
        self.start_upload_for(Purpose::default(), params, bytes)
            .await
    }

    /// Like [`Self::check_upload`], and also fails if the quota would end a stream of this size.
    #[doc(hidden)]
    pub async fn check_upload_of(
        &self,
        params: &AddParams,
        host: Option<&str>,
        bytes: u64,
    ) -> Result<(), ClusterError> {
        let quota = self.upload_quota(params, host).await?;
        let Some((remaining, refusal)) = quota.filter(|(remaining, _)| bytes > *remaining) else {
            return Ok(());
        };
        let name = if host.is_some() {
            ""
        } else {
            &params.options.name
        };
        let base = Box::pin(self.find_base(host, name)).await?;
        match bytes - remaining > base.map_or(0, |base| base.pin.spec.size) {
            true => Err(refusal.into()),
            false => Ok(()),
        }
    }

    /// Starts an upload for any purpose.
    #[doc(hidden)]
    pub fn start_upload_for(
        &self,
        purpose: Purpose,
        params: AddParams,
        bytes: u64,
    ) -> BoxFuture<'_, Result<Box<dyn UploadSession>, ClusterError>> {
        Box::pin(async move {
            if let Purpose::Pin(existing) = purpose
                && params.shard
                && !self.is_limited()
            {
                return Ok(Box::new(self.start_sharded_upload(params, existing).await?) as _);
            }
            // A version inherits the options and the peers of the latest one.
            if let Purpose::Folder(..) | Purpose::Site(_) = purpose {
                Box::pin(self.wait_for_current_pins()).await?;
            }
            let start = Box::pin(self.start_version(&purpose, &params)).await?;
            let base = Box::pin(self.find_base(purpose.host(), "")).await?;
            let opening = Opening::of(&purpose, &params, bytes);
            let upload = self
                .start_upload_near(purpose, params, bytes, Nearby::of(base, bytes))
                .await?;
            Ok(Box::new(ReplicatedUpload {
                start,
                opening,
                ..upload
            }) as _)
        })
    }

    /// Starts an upload that also keeps the name and the metadata of an existing pin.
    pub async fn start_raising_upload(
        &self,
        params: AddParams,
        bytes: u64,
    ) -> Result<Box<dyn UploadSession>, ClusterError> {
        self.start_upload_for(
            Purpose::Pin(Existing::RaiseByUpload { relabels: false }),
            params,
            bytes,
        )
        .await
    }

    /// Starts the upload of a deployment. Its root gets a temporary claim without a name, which the
    /// next version of the website takes over. While a member lacks claims, the operator gets the root.
    pub async fn start_deployment_upload(
        &self,
        host: String,
        params: AddParams,
        bytes: u64,
    ) -> Result<Box<dyn UploadSession>, ClusterError> {
        self.start_upload_for(Purpose::Site(host), params, bytes)
            .await
    }

    /// Commits the pin of uploaded content, for a temporary owner or else for the operator.
    pub(super) async fn pin_upload(
        &self,
        owner: Option<Owner>,
        spec: PinSpec,
        holders: Option<Vec<PeerId>>,
    ) -> Result<(Pin, Commit), ClusterError> {
        let request = match owner {
            Some(owner) => WriteRequest::Claim(Box::new(ClaimRequest::Upload {
                owner,
                spec,
                holders,
            })),
            None => WriteRequest::Pin {
                spec: Box::new(spec),
                holders,
            },
        };
        self.committed_pin(self.write(request).await?)
    }

    /// Selects the peers that will store the content, and starts an upload to them.
    pub(super) async fn start_replicated_upload(
        &self,
        params: AddParams,
        bytes: u64,
    ) -> Result<ReplicatedUpload, ClusterError> {
        self.start_upload_near(Purpose::default(), params, bytes, Nearby::default())
            .boxed()
            .await
    }

    /// Like [`Self::start_replicated_upload`], and prefers peers with a part of the content.
    pub(super) async fn start_upload_near(
        &self,
        purpose: Purpose,
        mut params: AddParams,
        bytes: u64,
        mut nearby: Nearby,
    ) -> Result<ReplicatedUpload, ClusterError> {
        self.check_not_fenced()?;
        let owner =
            Box::pin(self.prepare_version(&purpose, &mut params, nearby.base.as_deref())).await?;
        let quota = self.upload_quota(&params, purpose.host()).await?;
        let is_version = !matches!(purpose, Purpose::Files(_));
        if !is_version {
            nearby.new_bytes = bytes;
        }
        let mut upload =
            Box::pin(self.open_upload((purpose, owner), params, bytes, nearby)).await?;
        upload.size = upload.size.with_quota(quota);
        upload.base = upload.base.filter(|_| is_version);
        upload.admit_base();
        Ok(upload)
    }

    /// Selects the peers for checked parameters, and connects to them.
    pub(super) async fn open_upload(
        &self,
        (purpose, owner): (Purpose, Option<Owner>),
        params: AddParams,
        bytes: u64,
        nearby: Nearby,
    ) -> Result<ReplicatedUpload, ClusterError> {
        // The CID is still unknown. It only affects the placement if several peers are equally
        // suitable.
        let spec = self.pin_spec(self.0.settings.placeholder_cid, &params.options)?;
        let mut allocations = match spec.holders() {
            Holders::Allocated { .. } => {
                Box::pin(self.select_near(&spec, &nearby, owner.is_some(), bytes)).await?
            }
            Holders::Everywhere | Holders::NoPeer => Vec::new(),
        };
        let local_peer = &self.0.local_peer;
        let can_hold = allocations.is_empty()
            || (spec.user_allocations.is_empty() && spec.placement().rules.is_empty())
            || allocations.contains(local_peer);
        // A peer that will not hold the content may delete it before others have fetched it.
        let is_local = params.local && can_hold && !self.is_draining().await?;
        if is_local && !allocations.is_empty() && !allocations.contains(local_peer) {
            // This peer replaces the least suitable one.
            allocations.pop();
            allocations.insert(0, local_peer.clone());
        }
        let mut peers = match (&allocations[..], is_local) {
            (_, true) => vec![local_peer.clone()],
            ([], false) => self.available_members().await?,
            (selected, false) => selected.to_vec(),
        };
        // These peers fetch the content when they respond again.
        let silent = self.0.silent_peers.current(&self.0.net);
        if peers.iter().any(|peer| !silent.contains(peer)) {
            peers.retain(|peer| !silent.contains(peer));
        }
        let mut upload = ReplicatedUpload {
            cluster: self.clone(),
            size: UploadSize::new(&params.options)?,
            params,
            owner,
            purpose,
            start: VersionStart::default(),
            base: nearby.base,
            opening: None,
            added: None,
            allocations,
            copies: if is_local {
                1
            } else {
                self.awaited_copies(&spec).await
            },
            is_partial: false,
            destinations: Vec::new(),
            stored: Mutex::default(),
            failed: Vec::new(),
        };
        Box::pin(upload.connect(&spec, peers, bytes)).await?;
        Ok(upload)
    }

    /// Selects peers that respond, and prefers those with a part of the content.
    pub(super) async fn select_near(
        &self,
        spec: &PinSpec,
        nearby: &Nearby,
        is_version: bool,
        bytes: u64,
    ) -> Result<Vec<PeerId>, ClusterError> {
        let select = |keeps_full| {
            Box::pin(async move {
                let preferred = self
                    .usable_peers(nearby, spec, is_version, keeps_full)
                    .await?;
                self.select_receivers(spec, &preferred, bytes).await
            })
        };
        let selected = match select(nearby.fits_anywhere).await {
            Err(error) if nearby.seems_unchanged => select(true).await.map_err(|_| error)?,
            selected => selected?,
        };
        let silent = self.0.silent_peers.current(&self.0.net);
        Ok(self.replace_peers(spec, selected, &silent, bytes).await)
    }

    /// Selects the peers of an upload. Just after its start, this peer may have to wait for their metrics.
    async fn select_receivers(
        &self,
        spec: &PinSpec,
        preferred: &[PeerId],
        bytes: u64,
    ) -> Result<Vec<PeerId>, ClusterError> {
        let select = || self.0.leader.select_peers(spec, preferred, bytes);
        Ok(self.with_first_metrics(select).await?)
    }

    /// Returns the members with a recent ping and a working store. If no store works, returns the others
    /// for their errors.
    pub(super) async fn available_members(&self) -> Result<Vec<PeerId>, ClusterError> {
        let members = self.members().await?.into_iter().map(|m| m.peer);
        let expired = self.0.monitor.expired_pings();
        let live = members.filter(|p| !expired.contains(p));
        let (working, broken): (Vec<_>, Vec<_>) =
            live.partition(|p| self.0.monitor.store_fault(p).is_none());
        Ok(if working.is_empty() { broken } else { working })
    }
}
