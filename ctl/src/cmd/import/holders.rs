//! Finds the peers that should hold imported pins, and that do not respond.
//!
//! The status of a pin counts the copy of a dead peer until its last ping expires.

use std::time::Instant;

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::Error;

use super::{account::Account, copies::Copies};
use crate::{cmd::CommandContext, exit::CommandError, output::table::printable};

impl CommandContext {
    /// Waits for the copies of sorted binary CIDs. Then adds a gap for each holder that does not respond.
    pub(super) async fn wait_for_holders(
        &self,
        cids: &[Box<[u8]>],
        until: Option<Instant>,
        account: &mut Account,
    ) -> Result<Copies, CommandError> {
        let next =
            "start the peer and its IPFS node, or remove the peer with `ipfs-cluster-ctl peers rm`";
        for peer in self.silent_holders(cids).await? {
            eprintln!("warning: {} does not respond; {next}", printable(&peer));
        }
        let copies = self.check_copies(cids, until, true).await?;
        for peer in self.silent_holders(cids).await? {
            let problem = format!("{peer} does not respond, so its copies are unchecked");
            account.add_gap(0, problem, next);
        }
        Ok(copies)
    }

    /// Returns the names of the silent peers that should hold one of these sorted CIDs.
    async fn silent_holders(&self, cids: &[Box<[u8]>]) -> Result<Vec<String>, Error> {
        let mut silent = self.as_operator().client.visible_peers().await?;
        silent.retain(|peer| !peer.error.is_empty() || !peer.ipfs.error.is_empty());
        if silent.is_empty() {
            return Ok(Vec::new());
        }
        let (mut pins, mut names) = (self.client.allocations("all").await?, Vec::new());
        while let Some(pin) = pins.try_next().await? {
            // The shards of an imported root can be on any peer.
            let is_anywhere = pin.allocations.is_empty();
            if cids.binary_search(&pin.cid.to_bytes().into()).is_ok() {
                let holders =
                    silent.extract_if(.., |p| is_anywhere || pin.allocations.contains(&p.id));
                names.extend(holders.map(|peer| {
                    format!("peer {}", format!("{} {}", peer.peername, peer.id).trim())
                }));
            }
        }
        Ok(names)
    }
}
