//! Seams at which the features attach to the cluster, so that the cluster does not import them.

use std::{any::Any, collections::BTreeMap, fmt};

use async_trait::async_trait;
use ipfs_cluster_protocol::{
    api::overview::ProblemCode,
    rpc::{RpcRequest, RpcResponse},
};
use ipfs_cluster_runtime::{http::url::HttpUrl, metrics::Metric};
use parking_lot::Mutex;

use super::{Cluster, ClusterError};
use crate::causes::Finding;

/// Services of the features for the cluster.
#[async_trait]
pub(crate) trait Extension: Any + fmt::Debug + Send + Sync {
    /// Handles the request of a member to a feature.
    async fn respond(&self, request: RpcRequest) -> RpcResponse;

    /// Updates the problems that no task follows. Runs before each observation of the cluster.
    async fn report_problems(&self, cluster: &Cluster);

    /// Returns the metrics of the features.
    fn metrics(&self) -> Vec<Metric>;

    /// Converts a path with a name to a path that the IPFS node resolves.
    async fn content_path(&self, path: String) -> Result<String, ClusterError>;

    /// Requests a block from a gateway as a browser does. The caller limits the time.
    async fn probe_gateway(&self, gateway: &HttpUrl) -> Result<(), String>;
}

/// Problems that the features of this peer report. The overview shows them as warnings.
#[derive(Debug, Default)]
pub(crate) struct ProblemBoard(Mutex<BTreeMap<ProblemCode, Finding>>);

impl ProblemBoard {
    /// Raises or updates a problem. `None` clears the problem.
    pub(crate) fn set(&self, code: ProblemCode, cause: Option<Finding>) {
        match cause {
            Some(cause) => self.0.lock().insert(code, cause),
            None => self.0.lock().remove(&code),
        };
    }

    pub(super) fn list(&self) -> Vec<(ProblemCode, Finding)> {
        self.0.lock().clone().into_iter().collect()
    }
}
