//! `ipfs extra-pins`: lists and removes the pins of an IPFS node that the cluster does not assign to its peer.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{api::peers::ExtraPin, id::Cid};

use super::{CommandContext, bulk::CONCURRENT_LOOKUPS, flags::confirm, item_counter};
use crate::{
    exit::{CommandError, ExitReason},
    output::{Text, units::counted},
};

/// Arguments of `ipfs extra-pins`.
#[derive(Debug, clap::Args)]
pub(crate) struct ExtraPinsArgs {
    /// Select only these CIDs
    #[arg(value_name = "CID", value_parser = parse_cid)]
    cids: Vec<Cid>,
    /// Remove the pins from the IPFS node, without undo
    #[arg(long)]
    unpin: bool,
    /// Do not ask
    #[arg(short, long, requires = "unpin")]
    yes: bool,
}

fn parse_cid(text: &str) -> Result<Cid, &'static str> {
    text.parse()
        .map_err(|_| "this is not a CID, and extra pins have no names")
}

impl Text for ExtraPin {
    fn text(&self) -> String {
        format!("{}\n", self.cid)
    }
}

impl CommandContext {
    pub(super) async fn extra_pins(&self, args: ExtraPinsArgs) -> Result<ExitReason, CommandError> {
        let (mut pins, mut selected) = (self.client.extra_pins().await?, Vec::new());
        let mut missing = BTreeSet::from_iter(&args.cids);
        while let Some(pin) = pins.try_next().await? {
            if args.cids.is_empty() || missing.remove(&pin.cid) {
                self.encoding.print(&pin)?;
                selected.push(pin.cid);
            }
        }
        if let Some(cid) = missing.first() {
            let error = CommandError::local(
                "selecting the pins",
                format!("{cid} is no extra pin of this peer"),
            );
            return Err(error.with_hint("list them with `ipfs-cluster-ctl ipfs extra-pins`"));
        }
        let count = selected.len() as u64;
        let all = counted(count, "extra pin");
        eprintln!("The peer has {all}.");
        if count == 0 {
            return Ok(ExitReason::Success);
        }
        eprintln!(
            "warning: an extra pin may be the only copy of its content; check with `ipfs-cluster-ctl status CID`, \
             and keep what you need with `ipfs-cluster-ctl pin add CID`"
        );
        if !args.unpin {
            eprintln!("next: to remove them from this peer, repeat the command with --unpin");
            return Ok(ExitReason::Success);
        }
        if !(args.yes || confirm()?) {
            return Ok(ExitReason::Cancelled);
        }
        let bar = item_counter();
        let unpins = stream::iter(selected).map(|cid| self.client.unpin_extra(cid));
        let unpins = unpins.buffer_unordered(CONCURRENT_LOOKUPS);
        let unpinned: Result<(), _> = unpins.inspect_ok(|()| bar.inc(1)).try_collect().await;
        bar.finish_and_clear();
        unpinned?;
        eprintln!("Removed {all}. A collection deletes the content that nothing else needs.");
        Ok(ExitReason::Success)
    }
}
