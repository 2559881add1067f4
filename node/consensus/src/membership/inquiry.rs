//! Requests to a process that need no leader. They use the streams of joining peers.
//!
//! Peers of older versions close the stream.

use std::{io, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{id::PeerId, time::millis};
use ipfs_cluster_runtime::net::{PeerStream, Protocol};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::formation::Intent;
use crate::{
    history::{self, Claim},
    peer_streams::transfer_timeout,
    running::RunningRaft,
};

/// Time in which each process at the end of a live connection responds.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(1);
/// Next step for a peer with the identity of another one.
#[doc(hidden)]
pub const COPIED_IDENTITY: &str = "another running peer has the same identity.json; on a copied machine, \
    move the directory of the peer away, and create a new one with the commands of `ipfs-cluster-service invite`";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Inquiry {
    /// Requests the [`Intent`].
    Intent,
    /// Requests a [`Claim`] in return.
    History(Claim),
    /// Requests the number of the process and its age in milliseconds.
    Process,
}

pub(crate) async fn ask<T: DeserializeOwned>(
    stream: &mut PeerStream,
    inquiry: &Inquiry,
) -> io::Result<T> {
    stream.send_msg(inquiry).await?;
    Ok(stream
        .recv_msg_timeout(PROCESS_TIMEOUT + transfer_timeout(0))
        .await?)
}

pub(super) async fn respond(
    running: Option<&RunningRaft>,
    intent: &Intent,
    stream: &mut PeerStream,
    inquiry: Inquiry,
) -> io::Result<()> {
    match (inquiry, running) {
        (Inquiry::Intent, _) => stream.send_msg(intent).await?,
        (Inquiry::History(claim), Some(running)) => {
            let own = history::respond(running, &stream.peer.clone(), stream.incarnation(), claim)
                .await?;
            stream.send_msg(&own).await?;
        }
        (Inquiry::Process, Some(running)) => {
            let history = &running.history;
            stream
                .send_msg(&(history.process, millis(history.started_at.elapsed())))
                .await?;
        }
        (_, None) => {}
    }
    Ok(())
}

/// Returns whether a member runs in its current incarnation, or `None` while a connection is silent.
pub(super) async fn is_running(running: &RunningRaft, peer: &PeerId) -> Option<bool> {
    let incarnation = running.members.borrow().members.get(peer).copied();
    if incarnation.is_none() || peer == running.node_id.peer() {
        return Some(incarnation.is_some());
    }
    let streams = FuturesUnordered::from_iter(running.streams.open_each(peer, Protocol::Join));
    let found = streams
        .any(|stream| std::future::ready(stream.is_some_and(|s| s.incarnation() == incarnation)));
    timeout(PROCESS_TIMEOUT, found).await.ok()
}

/// Returns whether another process of a member is older than this one.
pub(crate) async fn is_copy(running: &RunningRaft, peer: &PeerId, process: u64) -> bool {
    let mut responses = FuturesUnordered::new();
    for stream in running.streams.open_each(peer, Protocol::Join) {
        responses.push(async {
            ask::<(u64, u64)>(&mut stream.await?, &Inquiry::Process)
                .await
                .ok()
        });
    }
    let (mut own_age, mut other_age) = (None, None);
    let _ = timeout(PROCESS_TIMEOUT, async {
        while let Some(response) = responses.next().await {
            match response {
                Some((number, age)) if number == process => own_age = Some(age),
                other => other_age = other_age.max(other.map(|(_, age)| age)),
            }
        }
    })
    .await;
    own_age.is_some() && other_age > own_age
}
