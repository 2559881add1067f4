//! Sends the requests of `verify` to the members, and collects their progress.

use std::{sync::atomic::Ordering, time::Duration};

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        verify::{PeerVerification, Verification, VerifySelection, VerifyState},
    },
    id::Cid,
    pin::{Holders, Pin},
    rpc::{RpcRequest, RpcResponse, VerifyAction},
    state::{Member, StateHeader, query},
};
use ipfs_cluster_runtime::{env::wall_clock, metrics::Metric};
use tokio::time::timeout;

use super::{Cluster, ClusterError, health::hints::name_of, rpc::call_error};
use crate::monitor::StoreFault;

/// Maximum number of members that receive a request concurrently.
const CONCURRENT_REQUESTS: usize = 32;
/// Timeout of a request for progress, so that a member that is down hardly delays the others.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Lets the members hash and repair their copies of the selected pins. A running verification of
    /// the same selection continues.
    pub async fn start_verification(
        &self,
        selection: &VerifySelection,
    ) -> Result<Verification, ClusterError> {
        let pins = self.pins_of(&selection.cids).await?;
        if pins.iter().any(Option::is_none) {
            return Err(ClusterError::NotPinned);
        }
        self.check_conditions(&selection.conditions)?;
        let header = self.read_state(|state| StateHeader::load(state)).await?;
        let start = VerifyAction::Start {
            requested_at: wall_clock(),
            index: header.index,
        };
        self.send_to_holders(selection, start).await
    }

    /// Returns the progress of the latest verification of a selection.
    pub async fn verification(
        &self,
        selection: &VerifySelection,
    ) -> Result<Verification, ClusterError> {
        self.send_to_holders(selection, VerifyAction::Report).await
    }

    /// Ends the verification of a selection.
    pub async fn cancel_verification(
        &self,
        selection: &VerifySelection,
    ) -> Result<Verification, ClusterError> {
        self.send_to_holders(selection, VerifyAction::Cancel).await
    }

    pub(super) fn verification_metrics(&self) -> Vec<Metric> {
        let by_outcome = |[found, repaired]: [u64; 2]| [("found", found), ("repaired", repaired)];
        let [copies, blocks] = self.ledger().damage_counts().map(by_outcome);
        let mut metrics = vec![
            Metric::counters(
                "ipfscluster_damaged_copies",
                "Damaged copies that this peer found or repaired",
                "outcome",
                copies,
            ),
            Metric::counters(
                "ipfscluster_damaged_blocks",
                "Corrupt blocks that the embedded IPFS node found or replaced",
                "outcome",
                blocks,
            ),
            Metric::counter(
                "ipfscluster_hashed_bytes",
                "Bytes that this peer read to verify its copies",
                self.ledger().hashed_bytes.load(Ordering::Relaxed),
            ),
        ];
        let verified = *self.verifier().passes.last_verified.borrow();
        metrics.extend(verified.and_then(|verified| verified.at).map(|at| {
            Metric::gauge(
                "ipfscluster_verified_timestamp_seconds",
                "Time since which this peer has hashed each of its copies, as Unix time",
                at.0 / 1000,
            )
        }));
        metrics
    }

    async fn pins_of(&self, cids: &[Cid]) -> Result<Vec<Option<Pin>>, ClusterError> {
        let cids = cids.to_vec();
        self.read_state(move |state| query::pins_by_cid(state, &cids))
            .await
    }

    /// Returns the members that may hold a selected pin.
    async fn holders_of(&self, selection: &VerifySelection) -> Result<Vec<Member>, ClusterError> {
        let mut members = self.members().await?;
        if let Some(peer) = &selection.conditions.peer {
            members.retain(|member| member.peer == *peer);
            if members.is_empty() {
                return Err(ClusterError::Invalid(Reason::new(
                    format!("peer {peer} is not a member of this cluster"),
                    "list the members: `ipfs-cluster-ctl peers ls`",
                )));
            }
        }
        let pins = self.pins_of(&selection.cids).await?;
        // Each member may hold a part of a sharded pin.
        let may_hold = |member: &Member, pin: &Pin| {
            pin.spec.holders() == Holders::NoPeer || pin.is_held_by(&member.peer)
        };
        members.retain(|m| pins.is_empty() || pins.iter().flatten().any(|pin| may_hold(m, pin)));
        Ok(members)
    }

    async fn send_to_holders(
        &self,
        selection: &VerifySelection,
        action: VerifyAction,
    ) -> Result<Verification, ClusterError> {
        let members = self.holders_of(selection).await?;
        let request = RpcRequest::Verify {
            selection: selection.to_query().to_string(),
            action,
        };
        let (members, request) = (&members, &request);
        let peers: Vec<_> = members.iter().map(|member| member.peer.clone()).collect();
        let reports = stream::iter(peers).map(|peer| async move {
            let call = self.call(&peer, request.clone());
            let response = match action {
                VerifyAction::Report => timeout(REPORT_TIMEOUT, call).await,
                _ => Ok(call.await),
            };
            let late = |_| Err(format!("no response within {REPORT_TIMEOUT:?}"));
            let mut report = match response.unwrap_or_else(late) {
                Ok(RpcResponse::Verification(report)) => *report,
                failed => {
                    let mut report = PeerVerification::new(peer.clone(), VerifyState::Unknown);
                    report.error = call_error(failed);
                    report
                }
            };
            // A copy in a shared store must not count twice.
            if let Some(StoreFault::Shared(first)) = self.0.monitor.uncounted_store(&peer)
                && members.iter().any(|member| member.peer == first)
            {
                (report.copies.whole, report.copies.repaired) = (0, 0);
            }
            report.name = name_of(&peer, members);
            report
        });
        let mut verification = Verification::default();
        verification.peers = reports.buffered(CONCURRENT_REQUESTS).collect().await;
        verification.peers.sort_by(|a, b| a.name.cmp(&b.name));
        hide_earlier_results(&mut verification.peers);
        Ok(verification)
    }
}

/// Replaces the results of peers that missed the latest request.
fn hide_earlier_results(peers: &mut [PeerVerification]) {
    let latest = peers.iter().filter_map(|peer| peer.requested_at).max();
    for peer in peers {
        if peer.requested_at.is_some() && peer.requested_at < latest && !peer.state.is_active() {
            let name = std::mem::take(&mut peer.name);
            *peer = PeerVerification::new(peer.id.clone(), VerifyState::NotStarted);
            peer.name = name;
        }
    }
}
