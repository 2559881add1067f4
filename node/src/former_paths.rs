//! Paths of the versions 0.1.0 and 0.2.0, in which this crate contained all components of a peer.

pub use ipfs_cluster_consensus as consensus;
pub use ipfs_cluster_control::{cluster, monitor, repair, status, tracker};
pub use ipfs_cluster_ipfs as ipfs;
pub use ipfs_cluster_runtime::{env, http, member_watch, metrics, net, stage, worker};

/// HTTP servers of a peer. [`protocol::api`](crate::protocol::api) contains their types.
pub mod api {
    pub use ipfs_cluster_runtime::http::certificates::TlsError;
    pub use ipfs_cluster_servers::*;
}

/// Configuration directory of a peer.
pub mod config {
    pub use ipfs_cluster_control::config::*;
    #[doc(hidden)]
    pub use ipfs_cluster_control::config::{EnvVars as Variables, LoadedConfig as Loaded};
}

/// Traces of requests, and their export.
pub mod spans {
    pub use ipfs_cluster_runtime::spans::*;

    pub use crate::traces::{ExportError, Exporter};
}

/// Log and state files.
pub mod storage {
    pub use ipfs_cluster_consensus::storage::*;
    pub use ipfs_cluster_runtime::{database::catches_panics, member_watch::ClusterIdentity};
}

/// Life cycle of a peer under the names of version 0.1.0.
#[doc(hidden)]
pub mod node {
    use ipfs_cluster_control::config::Config;
    use ipfs_cluster_runtime::{env::Env, metrics::ProcessUsageFn};
    use multiaddr::Multiaddr;

    use crate::peer;
    pub use crate::peer::{Addresses, ExitReason as Exit, RunningPeer as RunningNode, StartError};

    /// Former form of [`peer::StartOptions`].
    #[derive(Debug, Clone, Default)]
    pub struct StartOptions {
        /// Addresses of other peers.
        pub bootstrap: Vec<Multiaddr>,
        /// Returns the resource usage of the process.
        pub process: Option<ProcessUsageFn>,
    }

    /// Calls [`peer::start()`].
    pub async fn start(
        config: Config,
        env: Env,
        StartOptions { bootstrap, process }: StartOptions,
    ) -> Result<RunningNode, StartError> {
        let options = peer::StartOptions {
            bootstrap,
            process,
            start_empty: false,
        };
        Box::pin(peer::start(config, env, options)).await
    }

    impl RunningNode {
        /// Former name of [`Self::wait`].
        #[doc(hidden)]
        pub async fn ended(&mut self) -> Exit {
            self.wait().await
        }
    }
}
