//! Features that stand on [`Cluster`]: websites, folders, IPNS names, catalogs, denylists and certificates.
//!
//! **Architecture invariant:** features import the cluster, and the cluster imports no feature.

pub mod catalogs;
pub mod denylists;
#[doc(hidden)]
pub mod folders;
pub mod https;
pub mod names;
mod restore;
pub mod sites;
mod targets;
#[doc(hidden)]
pub mod unfinished_restores;
mod versions;

use std::{any::Any, time::Duration};

use async_trait::async_trait;
use ipfs_cluster_protocol::{
    api::overview::ProblemCode,
    rpc::{RpcRequest, RpcResponse},
};
use ipfs_cluster_runtime::{env::wall_clock, http::url::HttpUrl, metrics::Metric};

pub use self::restore::restore;
use self::{
    catalogs::Catalogs,
    denylists::Subscriptions,
    https::Https,
    names::{NameParts, Names},
    sites::{SiteStatus, Sites},
    targets::ExaminedRoots,
};
use crate::cluster::{Cluster, ClusterError, extension::Extension};

/// Data of the features on this peer.
#[derive(Debug)]
pub(crate) struct Features {
    pub(crate) https: Https,
    pub(crate) names: NameParts,
    subscriptions: Subscriptions,
    sites: SiteStatus,
    roots: ExaminedRoots,
}

impl Features {
    pub(crate) fn new(https: Https, names: NameParts, subscriptions: Subscriptions) -> Self {
        Self {
            https,
            names,
            subscriptions,
            sites: SiteStatus::default(),
            roots: ExaminedRoots::default(),
        }
    }

    /// Returns the features of a peer.
    pub(crate) fn of(cluster: &Cluster) -> &Self {
        let extension: &dyn Any = cluster.extension();
        extension
            .downcast_ref()
            .expect("`Features` is the only extension")
    }
}

#[async_trait]
impl Extension for Features {
    async fn respond(&self, request: RpcRequest) -> RpcResponse {
        match request {
            RpcRequest::NameSecrets(secrets) => {
                let merged = self.names.keyring.merge(secrets).await;
                merged.map_or_else(RpcResponse::Error, RpcResponse::NameSecrets)
            }
            RpcRequest::Acme(request) => self.https.respond(request),
            _ => RpcResponse::Error("no feature handles the request".to_owned()),
        }
    }

    async fn report_problems(&self, cluster: &Cluster) {
        unfinished_restores::report_problem(cluster);
        let lists = self.subscriptions.problem(wall_clock());
        cluster.problems().set(ProblemCode::Denylist, lists);
        let sites = Sites::of(cluster).problem().await;
        cluster.problems().set(ProblemCode::SiteUnpinned, sites);
        for code in [ProblemCode::Site, ProblemCode::Preview] {
            let problem = Sites::of(cluster).health_problem(code).await;
            cluster.problems().set(code, problem);
        }
        let names = Names::of(cluster).problem().await;
        cluster.problems().set(ProblemCode::Names, names);
        if let Ok(folders) = folders::Folders(cluster).problem().await {
            cluster
                .problems()
                .set(ProblemCode::FolderIncomplete, folders);
        }
        Catalogs::of(cluster).report_problems();
    }

    fn metrics(&self) -> Vec<Metric> {
        Vec::from_iter(self.https.first_expiry().map(|expiry| {
            Metric::gauge(
                "ipfscluster_certificate_expiry_timestamp_seconds",
                "Earliest expiry of the TLS certificates of this peer, as Unix time",
                expiry.0 / 1000,
            )
        }))
    }

    async fn content_path(&self, path: String) -> Result<String, ClusterError> {
        self.names.resolver.content_path(path).await
    }

    async fn probe_gateway(&self, gateway: &HttpUrl) -> Result<(), String> {
        self.https.probe(gateway, Duration::MAX).await
    }
}
