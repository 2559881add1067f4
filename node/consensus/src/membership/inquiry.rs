//! Requests to a process that need no leader. They use the streams of joining peers.
//!
//! Peers of older versions close the stream.

use std::{collections::BTreeMap, io, time::Duration};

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
    move the directory of the peer away, and create a new one with the commands of `ipfs-cluster-service invite`; \
    if this copy has ever been ready, it may hold the only blocks of uploads: keep the old directory, and copy \
    its directory `ipfs` without the file `key` to the new peer before the first start";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Inquiry {
    /// Requests the [`Intent`].
    Intent,
    /// Requests a [`Claim`] in return.
    History(Claim),
    /// Requests the number of the process and its age in milliseconds.
    Process,
    /// Tells the process with this number that an older one has its identity.
    Copy(u64),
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
        (Inquiry::Copy(process), Some(running)) => {
            let sender = running.members.borrow().members.get(&stream.peer).copied();
            if process == running.history.process
                && sender.is_some()
                && sender == stream.incarnation()
            {
                history::stop(running, COPIED_IDENTITY.to_owned());
            }
            stream.send_msg(&()).await?;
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

/// Sends an inquiry on each connection to a peer. Returns the responses, and whether a connection was silent.
async fn ask_each<T: DeserializeOwned>(
    running: &RunningRaft,
    peer: &PeerId,
    inquiry: &Inquiry,
) -> (Vec<T>, bool) {
    let mut queries = FuturesUnordered::new();
    for stream in running.streams.open_each(peer, Protocol::Join) {
        queries.push(async { ask::<T>(&mut stream.await?, inquiry).await.ok() });
    }
    let mut responses = Vec::new();
    let all = async {
        while let Some(response) = queries.next().await {
            responses.extend(response);
        }
    };
    let is_silent = timeout(PROCESS_TIMEOUT, all).await.is_err();
    (responses, is_silent)
}

/// Returns whether another process of a member is older than this one, or `None` while another one may be frozen.
/// Stops the younger processes.
pub(crate) async fn is_copy(running: &RunningRaft, peer: &PeerId, process: u64) -> Option<bool> {
    let (ages, is_silent) = ask_each::<(u64, u64)>(running, peer, &Inquiry::Process).await;
    let mut ages = BTreeMap::from_iter(ages);
    let Some(own) = ages.remove(&process) else {
        return Some(false);
    };
    if ages.values().any(|age| *age > own) {
        return Some(true);
    }
    for younger in ages.into_keys() {
        ask_each::<()>(running, peer, &Inquiry::Copy(younger)).await;
    }
    (!is_silent).then_some(false)
}
