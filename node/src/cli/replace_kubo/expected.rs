//! Compares the new store with the pins that the cluster expects on this peer.
//!
//! Kubo lacks such a pin if it was still fetching, or if it has started with another repository.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    path::Path,
};

use futures::TryStreamExt;
use ipfs_cluster_consensus::{OfflinePeer, storage::DataDir};
use ipfs_cluster_control::config::Identity;
use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::{
    api::input::shell_word, content::EMPTY_DIRECTORY, id::PinSeq, state::query,
};
use serde_json::json;

use super::{failed, printable};
use crate::cli::{CommandContext, CommandError};

/// Number of pins per read.
const PAGE_PINS: usize = 1000;
/// File in the configuration directory with the pins of Kubo that the cluster does not have.
const OUTSIDE_FILE: &str = "pins-outside-cluster.json";

impl CommandContext {
    /// Prints and counts the pins of the stopped peer that a node lacks. Also lists its other pins.
    pub(super) async fn compare_with_cluster(&self, node: &Embedded) -> Result<u64, CommandError> {
        let (dir, disk) = (&self.config_dir, &*self.env.disk);
        if !disk.exists(&dir.join(DataDir::NAME).join(DataDir::STATE)) {
            return Ok(0);
        }
        let identity = Identity::load(dir, disk, &self.env_vars).map_err(failed)?;
        let offline = OfflinePeer::open(&self.env, dir).await.map_err(failed)?;
        let me = identity.peer_id;
        offline.apply_committed(&me).await.map_err(failed)?;
        let (mut from, mut lacking) = (Some(PinSeq(0)), 0);
        while let Some(seq) = from {
            let state = offline.state();
            let page = state.read(move |read| query::pins(read, seq, PAGE_PINS, &|_| true));
            let page = page.await.map_err(failed)?;
            for pin in page.items.iter().filter(|pin| pin.is_held_by(&me)) {
                let (cid, name) = (pin.spec.cid, printable(&pin.spec.name));
                let record = node.pin_record(&cid).await.map_err(failed)?;
                if !record.is_some_and(|record| record.mode.covers(pin.spec.mode)) {
                    println!("not copied: {cid} {name:?}: the cluster expects it on this peer");
                    lacking += 1;
                }
            }
            from = page.next;
        }
        list_outside_pins(&offline, node, &dir.join(OUTSIDE_FILE)).await?;
        offline.close().await.map_err(failed)?;
        Ok(lacking)
    }
}

/// Writes the pins of a node that the cluster does not have to a file for `import`.
async fn list_outside_pins(
    offline: &OfflinePeer,
    node: &Embedded,
    path: &Path,
) -> Result<(), CommandError> {
    let write_failed = |e| failed(format_args!("failed to write {}: {e}", path.display()));
    let mut file = BufWriter::new(File::create(path).map_err(write_failed)?);
    let (mut pages, mut count) = (node.pin_records().try_chunks(PAGE_PINS), 0);
    while let Some(page) = pages.try_next().await.map_err(|e| failed(e.1))? {
        let cids = Vec::from_iter(page.iter().map(|(cid, _)| *cid));
        let known = offline
            .state()
            .read(move |read| query::pins_by_cid(read, &cids));
        for ((cid, record), pin) in page.iter().zip(known.await.map_err(failed)?) {
            if pin.is_none() && cid.to_string() != EMPTY_DIRECTORY {
                let line = json!({"cid": cid, "name": record.name, "mode": record.mode});
                writeln!(file, "{line}").map_err(write_failed)?;
                count += 1;
            }
        }
    }
    file.flush().map_err(write_failed)?;
    if count == 0 {
        return fs::remove_file(path).map_err(write_failed);
    }
    println!(
        "The cluster does not know {count} of the pins, so it neither replicates nor exports them. \
         To change this, run `ipfs-cluster-ctl import --wait {}` after the start of the peer.",
        shell_word(path.display())
    );
    Ok(())
}
