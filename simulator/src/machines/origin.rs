//! IPFS node outside the cluster that provides the content of all pins.

use std::future::pending;

use futures::{FutureExt as _, future::BoxFuture};
use ipfs_cluster_ipfs::{IpfsNode as _, embedded};
use ipfs_cluster_runtime::env::Env;

use super::{
    gateway::Gateway,
    host::Program,
    kubo::{RunningNode, config},
};
use crate::workload::{self, Shared};

/// Number of blocks per write.
const BATCH: u64 = 64;

/// Program that runs the node.
#[derive(Debug, Clone)]
pub(crate) struct OriginNode {
    /// Number of files that the node stores.
    pub cid_count: u64,
    /// Number of rounds whose shared files the node stores.
    pub claim_rounds: u64,
    /// Whether the node stores the blocks that clients pin through the IPFS proxy.
    pub has_proxy_blocks: bool,
    /// Gateway on the same host, with other files.
    pub gateway: Option<Gateway>,
    /// Handle of the node, available once it has stored all files.
    pub running: RunningNode,
}

impl OriginNode {
    async fn run(self, env: Env) -> Result<(), String> {
        let node = embedded::start(config(), &env).await;
        let node = node.map_err(|e| e.to_string())?;
        let mut first = 1;
        while first <= self.cid_count {
            let last = self.cid_count.min(first + BATCH - 1);
            let blocks = (first..=last).flat_map(workload::blocks).collect();
            node.block_put(blocks).await.map_err(|e| e.to_string())?;
            first = last + 1;
        }
        for round in 0..self.claim_rounds {
            let blocks = Shared::Plain
                .numbers(round)
                .flat_map(workload::blocks)
                .collect();
            node.block_put(blocks).await.map_err(|e| e.to_string())?;
        }
        if self.has_proxy_blocks {
            let blocks = workload::origin_blocks();
            node.block_put(blocks).await.map_err(|e| e.to_string())?;
        }
        self.running.put(Some(node));
        match self.gateway {
            Some(gateway) => gateway.run(&*env.listen).await.map_err(|e| e.to_string()),
            None => pending().await,
        }
    }
}

impl Program for OriginNode {
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>> {
        self.clone().run(env).boxed()
    }

    fn release_handles(&mut self) {
        self.running.put(None);
    }
}
