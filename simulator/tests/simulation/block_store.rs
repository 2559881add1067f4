//! Cuts the power of an embedded node after each of its writes, with packs and index files of a few blocks.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, TryStreamExt as _, future::BoxFuture};
use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode, NodePinRequest,
    embedded::{self, Embedded, EmbeddedConfig},
};
use ipfs_cluster_protocol::{
    content::{
        Block, DAG_PB,
        dag_pb::{DagPbLink, DagPbNode},
        hash::build_cid,
    },
    pin::PinMode,
};
use ipfs_cluster_runtime::env::{Disk as _, Env};
use ipfs_cluster_sim::{
    disk::Crash, machines::host::Program, simulation::Simulation, world::Trace,
};

/// Returns a root with leaves, one of which the next DAG shares.
fn dag(n: u8) -> Vec<Block> {
    let block = |links, data| {
        let data = DagPbNode { links, data }.encode();
        Block {
            cid: build_cid(1, DAG_PB, 0x12, 32, &data).unwrap(),
            data: data.into(),
        }
    };
    let leaves =
        Vec::from_iter((9 * n..9 * n + 10).map(|leaf| block(vec![], Some(vec![leaf; 50]))));
    let links = leaves.iter().map(|leaf| DagPbLink {
        cid: leaf.cid,
        name: vec![],
        dag_size: 52,
    });
    [vec![block(links.collect(), None)], leaves].concat()
}

#[derive(Clone, Default)]
struct Node {
    /// Acknowledged pins.
    pins: Arc<Mutex<BTreeSet<u8>>>,
    result: Arc<Mutex<Option<Result<(), String>>>>,
    only_reads: Arc<Mutex<bool>>,
}

impl Node {
    async fn check(&self, node: &Embedded) -> Result<(), IpfsError> {
        let pins = self.pins.lock().unwrap().clone();
        for block in pins.into_iter().flat_map(dag) {
            node.local_blocks().get(&block.cid).await?;
        }
        Ok(())
    }

    async fn work(&self, node: &Embedded) -> Result<(), IpfsError> {
        if *self.only_reads.lock().unwrap() {
            return self.check(node).await;
        }
        let pin = async |n| {
            node.block_put(dag(n)).await?;
            let is_pinned = node
                .pin_local(NodePinRequest::new(dag(n)[0].cid, PinMode::Recursive, ""))
                .await?;
            self.pins.lock().unwrap().insert(n);
            is_pinned.then_some(()).ok_or(IpfsError::NotPinned)
        };
        for n in 0..8 {
            node.repo_gc().await?.try_collect::<Vec<_>>().await?;
            self.check(node).await?;
            node.set_damage_checked(*node.damage_reports().borrow());
            pin(n).await?;
            // The upkeep of the index runs once in a virtual second.
            tokio::time::sleep(Duration::from_secs(1)).await;
            if n % 3 == 2 {
                self.pins.lock().unwrap().remove(&(n - 2));
                node.unpin(dag(n - 2)[0].cid).await?;
            }
        }
        self.check(node).await
    }
}

impl Program for Node {
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>> {
        let (this, config) = (
            self.clone(),
            EmbeddedConfig {
                listen: vec!["/ip4/0.0.0.0/tcp/4001".to_owned()],
                ..EmbeddedConfig::on_loopback("/ipfs")
            },
        );
        async move {
            let node = embedded::start(config, &env).await;
            let result = match &node {
                Ok(node) => Box::pin(this.work(node)).await.map_err(|e| e.to_string()),
                Err(error) => Err(error.to_string()),
            };
            *this.result.lock().unwrap() = Some(result);
            futures::future::pending().await
        }
        .boxed()
    }

    fn release_handles(&mut self) {}
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn no_crash_or_lost_index_loses_a_block() {
    for cut in 1.. {
        let (mut sim, node) = (Simulation::new(cut, Trace::new(None)), Node::default());
        let host = sim.add_host("node", node.clone());
        let disk = sim.host(host).unwrap().disk().clone();
        let mut run = |crash| {
            let (files, dir) = (disk.files(), Path::new("/"));
            sim.start_host(host).unwrap();
            sim.run_until(Duration::from_secs(60), |_| {
                files.list(dir).is_err() || node.result.lock().unwrap().is_some()
            });
            // The disk completes the operations before its fence.
            sim.run_for(Duration::from_millis(50));
            sim.crash_host(host, crash, true);
            node.result.lock().unwrap().take()
        };
        disk.use_small_files();
        disk.fence_after(cut);
        if run(Crash::PowerLoss) == Some(Ok(())) {
            let segments = (0..4).flat_map(|n| {
                disk.files()
                    .names(Path::new(&format!("/ipfs/index/{n}")))
                    .unwrap()
            });
            assert!(
                segments.filter(|name| name == "00000001").count() < 4,
                "no merge"
            );
            return;
        }
        if cut % 5 == 0 {
            let _ = disk.files().remove_dir_all(Path::new("/ipfs/index"));
            let _ = disk
                .files()
                .remove_file(Path::new(&format!("/ipfs/manifest-{}", cut % 8)));
            // The new index meets another crash, and then a full disk.
            disk.fence_after(cut % 37);
            run(Crash::Kill);
            disk.set_faults(|faults| faults.capacity = ipfs_cluster_runtime::env::RESERVE_BYTES);
            *node.only_reads.lock().unwrap() = true;
            assert_eq!(run(Crash::Kill), Some(Ok(())), "cut {cut}");
            *node.only_reads.lock().unwrap() = false;
            disk.set_faults(|faults| *faults = Default::default());
        }
        assert_eq!(run(Crash::PowerLoss), Some(Ok(())), "cut {cut}");
        assert!(cut < 5000, "the work never ends");
    }
}
