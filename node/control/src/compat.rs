//! Attaches the features to [`Cluster`], and keeps their paths and methods of version 0.3.0.
//!
//! Only this file defines methods of the cluster or the monitor that use a feature.

use std::sync::Arc;

use ipfs_cluster_consensus::Consensus;
use ipfs_cluster_ipfs::SharedIpfs;
use ipfs_cluster_protocol::{
    api::{
        health::RepairReport,
        site::{SetSiteRequest, SiteInfo},
    },
    id::PeerId,
    site::Site,
};
use ipfs_cluster_runtime::net::Net;
use tokio::sync::watch;

use self::{
    denylists::Subscriptions,
    https::Https,
    names::{NameParts, Names, Resolver},
    sites::{GatewayPort, SiteChange, Sites},
};
use crate::{
    cluster::{Cluster, ClusterError, ClusterSettings, CoreParts, RequestError, leader::Leader},
    features::Features,
    monitor::{Monitor, Sampler},
    status::StatusTables,
    tracker::Tracker,
};

pub use crate::features::{denylists, https, names, sites};

/// Components that the operations and the features use.
#[derive(Debug)]
pub struct ClusterParts {
    pub local_peer: PeerId,
    pub settings: Arc<ClusterSettings>,
    pub net: Net,
    pub consensus: Consensus,
    pub ipfs: SharedIpfs,
    pub tables: StatusTables,
    pub monitor: Monitor,
    pub tracker: Tracker,
    pub repair: watch::Receiver<RepairReport>,
    pub leader: Leader,
    pub https: Https,
    pub names: NameParts,
    pub subscriptions: Subscriptions,
}

impl Cluster {
    /// Creates the operations with all features.
    pub fn new(parts: ClusterParts) -> Self {
        let features = Features::new(parts.https, parts.names, parts.subscriptions);
        Self::from_parts(CoreParts {
            local_peer: parts.local_peer,
            settings: parts.settings,
            net: parts.net,
            consensus: parts.consensus,
            ipfs: parts.ipfs,
            tables: parts.tables,
            monitor: parts.monitor,
            tracker: parts.tracker,
            repair: parts.repair,
            leader: parts.leader,
            extension: Box::new(features),
        })
    }

    /// Returns the certificates of this peer.
    #[must_use]
    pub fn https(&self) -> &Https {
        &Features::of(self).https
    }

    /// Returns the operations on IPNS names.
    #[must_use]
    pub fn names(&self) -> Names {
        Names::of(self)
    }

    /// Returns the resolver of IPNS names, websites and DNSLinks.
    #[must_use]
    pub fn resolver(&self) -> &Resolver {
        &Features::of(self).names.resolver
    }

    /// Calls [`Sites::all`].
    #[must_use]
    pub fn sites(&self) -> Arc<[Site]> {
        Sites::of(self).all()
    }

    /// Calls [`Sites::watch`].
    #[must_use]
    pub fn watch_sites(&self) -> watch::Receiver<Arc<[Site]>> {
        Sites::of(self).watch()
    }

    /// Calls [`Sites::set_gateway_ports`].
    pub fn set_gateway_ports(&self, listeners: Vec<GatewayPort>) {
        Sites::of(self).set_gateway_ports(listeners);
    }

    /// Calls [`Sites::list`].
    pub async fn list_sites(&self) -> Result<Vec<SiteInfo>, ClusterError> {
        Sites::of(self).list().await
    }

    /// Calls [`Sites::check`].
    pub async fn check_site(
        &self,
        host: &str,
        request: &SetSiteRequest,
    ) -> Result<SiteChange, RequestError> {
        Sites::of(self).check(host, request).await
    }

    /// Calls [`Sites::set`]. All rejections become [`ClusterError::Invalid`].
    pub async fn set_site(&self, change: SiteChange) -> Result<SiteInfo, ClusterError> {
        use RequestError::{Conflict, Invalid, NotFound};
        Sites::of(self).set(change).await.map_err(|e| match e {
            Invalid(reason) | Conflict(reason) | NotFound(reason) => ClusterError::Invalid(reason),
            RequestError::Cluster(error) => error,
        })
    }

    /// Calls [`Sites::remove`].
    pub async fn remove_site(&self, host: &str) -> Result<(), RequestError> {
        Sites::of(self).remove(host).await
    }
}

impl Sampler {
    /// Adds the problems with these certificates to the pings.
    #[must_use]
    pub fn with_certificates(self, https: Https) -> Self {
        self.with_certificate_check(move || https.problem())
    }
}
