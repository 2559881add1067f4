//! Contacts the known peers, and compares secret, clock and cluster with those of this peer.
//!
//! The other peers see a peer without a cluster, which may only request an admission or use their
//! REST API. The command does neither: it asks whether this peer is a member.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use http::header;
use ipfs_cluster_consensus::storage::DataDir;
use ipfs_cluster_control::{
    causes::{Cause, RECOVER_QUORUM, REJOIN},
    config::Config,
    monitor::CLOCK_OFFSET_MAX_MS,
};
use ipfs_cluster_protocol::{
    hello::Hello,
    id::{ClusterId, PeerId},
    join::{JoinRequest, JoinResponse},
    units::format_span,
};
use ipfs_cluster_runtime::{
    env::{Addr, ByteStream, Connect, wall_clock},
    http::client::HttpClient,
    member_watch::ClusterIdentity,
    net::{self, DialError, KeyPair, Net, NetConfig, Protocol, peerstore},
};
use multiaddr::Multiaddr;
use serde::Deserialize;
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

use super::{Finding, PeerProcess};
use crate::cli::{CommandContext, fetch, removal::Removal};

/// Maximum number of peers that are contacted.
const PEERS_MAX: usize = 64;
/// Number of peers that are contacted at the same time.
const CONCURRENT_PEERS: usize = 8;
/// Maximum number of tested addresses of a peer. Peers accept this many connections of a peer that
/// is not a member.
const ADDRESSES_PER_PEER_MAX: usize = 7;
/// Timeout for a response about the membership.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of peers that receive a request for the names of all members.
const NAME_SOURCES_MAX: usize = 3;
/// Maximum size of a list of members, in bytes.
pub(super) const OVERVIEW_BYTES_MAX: usize = 1 << 20;

/// Peer with its addresses from the peerstore and the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
struct KnownPeer {
    id: PeerId,
    /// Addresses without `/p2p/`.
    addresses: Vec<Multiaddr>,
}

/// Result of the attempts to contact a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Contact {
    id: PeerId,
    /// Number of addresses at which the peer responds.
    reached: usize,
    /// Address at which the peer has another secret.
    other_secret: Option<Multiaddr>,
    /// Other addresses at which the peer does not respond, with the causes.
    unreachable: Vec<(Multiaddr, String)>,
    /// Cluster of the peer.
    hello: Option<Hello>,
    /// Whether the peer knows this peer as a member.
    knows_this_peer: Option<bool>,
    /// Time by which the clock of the peer is ahead, in milliseconds.
    clock_ahead_ms: Option<i64>,
}

/// Identity of this peer in its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
struct OwnState {
    /// Peer ID, if `identity.json` is valid.
    id: Option<PeerId>,
    identity: Option<ClusterIdentity>,
    /// Former cluster, if the peer was removed or has left.
    former_cluster: Option<ClusterId>,
}

pub(super) async fn check(
    context: &CommandContext,
    config: &Config,
    own_id: Option<&PeerId>,
    process: &PeerProcess,
) -> Vec<Finding> {
    let own = match read_own_state(context, own_id) {
        Ok(own) => own,
        Err(finding) => return vec![finding],
    };
    let (peers, mut findings) = known_peers(context, config, own_id);
    if peers.is_empty() {
        findings.push(Finding::ok("reachable", "no other peer is known"));
        findings.push(state_finding(&own, &[]));
        return findings;
    }
    let settings = NetConfig {
        cluster_secret: config.cluster.secret.as_ref().map(|psk| *psk.expose()),
        dial_timeout: config.cluster.dial_peer_timeout,
        ..NetConfig::new(KeyPair::generate())
    };
    let net = match net::start(settings, &context.env).await {
        Ok(net) => net,
        Err(e) => {
            findings.push(Finding::from_error("reachable", &e));
            return findings;
        }
    };
    let contacts = stream::iter(peers).map(|peer| contact(&net, peer, &own));
    let contacts: Vec<Contact> = contacts.buffered(CONCURRENT_PEERS).collect().await;
    let names = read_names(context, config, process, &net, &contacts).await;
    net.shutdown().await;
    findings.extend(secret_findings(config, &contacts, &names));
    findings.extend(reachable_findings(&contacts, &names));
    findings.extend(clock_findings(&contacts, &names));
    findings.push(state_finding(&own, &contacts));
    findings
}

fn read_own_state(context: &CommandContext, own_id: Option<&PeerId>) -> Result<OwnState, Finding> {
    let (disk, dir) = (&*context.env.disk, &context.config_dir);
    let identity = DataDir::read_identity(disk, dir);
    let identity = identity.map_err(|e| Finding::from_error("state", &e))?;
    let removal = Removal::read(dir, disk);
    let removal = removal.map_err(|e| Finding::from_error("state", &e))?;
    // A peer that is not a member any more keeps the ID of its cluster only.
    let has_log = disk.exists(&dir.join(DataDir::NAME).join(DataDir::RAFT_LOG));
    let former = removal.map(|removal| removal.cluster);
    let former = former.or(identity.map(|identity| identity.cluster));
    Ok(OwnState {
        id: own_id.cloned(),
        identity,
        former_cluster: former.filter(|_| !has_log),
    })
}

/// Returns the peers of the peerstore and of the configuration, without this peer.
fn known_peers(
    context: &CommandContext,
    config: &Config,
    own_id: Option<&PeerId>,
) -> (Vec<KnownPeer>, Vec<Finding>) {
    let path = &config.cluster.peerstore_file;
    let (stored, mut findings) = match peerstore::load(&*context.env.disk, path) {
        Ok((stored, warnings)) => {
            let lines = warnings.into_iter().map(|warning| {
                let text = format!("{}: {warning}", path.display());
                Finding::warning("reachable", text, "correct or remove the line")
            });
            (stored, lines.take(1).collect())
        }
        Err(e) => {
            let text = format!("cannot read {}: {e}", path.display());
            let finding = Finding::warning("reachable", text, "check the permissions of the file");
            (Vec::new(), vec![finding])
        }
    };
    let peers = group_by_peer(config.cluster.peer_addresses.iter().chain(&stored), own_id);
    if peers.len() == PEERS_MAX {
        let text = format!("only {PEERS_MAX} known peers are checked");
        findings.push(Finding::warning(
            "reachable",
            text,
            "remove former members from the peerstore",
        ));
    }
    (peers, findings)
}

/// Groups addresses by the peer after `/p2p/`, in their order.
fn group_by_peer<'a>(
    addresses: impl Iterator<Item = &'a Multiaddr>,
    own_id: Option<&PeerId>,
) -> Vec<KnownPeer> {
    let mut peers: Vec<KnownPeer> = Vec::new();
    for address in addresses {
        let mut plain = address.clone();
        let Some(multiaddr::Protocol::P2p(id)) = plain.pop() else {
            continue;
        };
        let Ok(id) = PeerId::from_bytes(&id.to_bytes()) else {
            continue;
        };
        if own_id == Some(&id) {
            continue;
        }
        let is_full = peers.len() == PEERS_MAX;
        match peers.iter_mut().find(|peer| peer.id == id) {
            Some(peer) if peer.addresses.contains(&plain) => {}
            Some(peer) if peer.addresses.len() == ADDRESSES_PER_PEER_MAX => {}
            Some(peer) => peer.addresses.push(plain),
            None if is_full => {}
            None => peers.push(KnownPeer {
                id,
                addresses: vec![plain],
            }),
        }
    }
    peers
}

/// Dials all addresses of a peer. If one responds, asks the peer about its cluster and its clock.
async fn contact(net: &Net, peer: KnownPeer, own: &OwnState) -> Contact {
    let mut contact = Contact {
        id: peer.id,
        reached: 0,
        other_secret: None,
        unreachable: Vec::new(),
        hello: None,
        knows_this_peer: None,
        clock_ahead_ms: None,
    };
    for address in peer.addresses {
        let cause = match net.dial(address.clone()).await {
            Ok(found) if found == contact.id => {
                contact.reached += 1;
                continue;
            }
            Ok(found) => format!("the address belongs to peer {found}"),
            Err(DialError::WrongSecret { .. }) => {
                contact.other_secret = Some(address);
                continue;
            }
            Err(e) => dial_cause(&e),
        };
        contact.unreachable.push((address, cause));
    }
    if contact.reached > 0 {
        request_membership(net, own, &mut contact).await;
        contact.clock_ahead_ms = clock_ahead_ms(&http_client(net, &contact.id)).await;
    }
    contact
}

/// Returns the cause of a failed dial without the address.
fn dial_cause(error: &DialError) -> String {
    let text = match error {
        DialError::Unreachable(text) => text.split_once(": ").map_or(text.as_str(), |(_, e)| e),
        _ => return error.to_string(),
    };
    let text = text.split(" (os error").next().unwrap_or(text);
    text.to_lowercase()
}

/// Asks a peer for its cluster, and whether this peer is a member.
async fn request_membership(net: &Net, own: &OwnState, contact: &mut Contact) {
    let opened = net.open(&contact.id, Protocol::Join).await;
    let Ok(mut stream) = opened else { return };
    contact.hello = Some(stream.hello.clone());
    let (Some(peer), Some(identity)) = (own.id.clone(), own.identity) else {
        return;
    };
    let request = JoinRequest::CheckMember {
        peer,
        incarnation: identity.incarnation,
    };
    if stream.send_msg(&request).await.is_ok()
        && let Ok(JoinResponse::Membership { is_member }) =
            stream.recv_msg_timeout(MEMBERSHIP_TIMEOUT).await
    {
        contact.knows_this_peer = Some(is_member);
    }
}

/// Opens HTTP connections to the REST API of a peer through the connection between the peers.
struct PeerConnect {
    net: Net,
    peer: PeerId,
}

impl Connect for PeerConnect {
    fn connect(&self, _: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        let (net, peer) = (self.net.clone(), self.peer.clone());
        async move {
            let stream = net.open(&peer, Protocol::Http).await;
            Ok(stream.map_err(io::Error::other)?.into_inner())
        }
        .boxed()
    }
}

fn http_client(net: &Net, peer: &PeerId) -> HttpClient {
    let connect = PeerConnect {
        net: net.clone(),
        peer: peer.clone(),
    };
    HttpClient::new(Arc::new(connect), Addr::Tcp("localhost".to_owned(), 80))
}

/// Compares the clock of a peer with the local one. Returns `None` if the REST API of the peer is
/// disabled.
async fn clock_ahead_ms(client: &HttpClient) -> Option<i64> {
    let sent = wall_clock();
    // This request needs no credentials.
    let response = fetch::get_from(client, "", "/health", None).await.ok()?;
    let received = wall_clock();
    let date = OffsetDateTime::parse(response.header(&header::DATE)?, &Rfc2822).ok()?;
    // The header has no fraction of the second.
    let theirs = date.unix_timestamp().checked_mul(1000)?.checked_add(500)?;
    let ours = i64::try_from(sent.0.midpoint(received.0)).ok()?;
    theirs.checked_sub(ours)
}

/// Names of the members by peer ID.
type Names = BTreeMap<PeerId, String>;

/// Part of the response to `GET /overview`.
#[derive(Deserialize)]
struct MemberList {
    peers: Vec<NamedPeer>,
}

#[derive(Deserialize)]
struct NamedPeer {
    id: PeerId,
    name: String,
}

/// Reads the names of the members from this peer or from another one. Returns no names if no peer
/// accepts the credentials of this peer.
async fn read_names(
    context: &CommandContext,
    config: &Config,
    process: &PeerProcess,
    net: &Net,
    contacts: &[Contact],
) -> Names {
    const PATH: &str = "/overview";
    let rest = config.rest.as_ref();
    let own = process.addresses().and_then(|found| found.plain_rest());
    if let Some(address) = own
        && let Ok(response) = fetch::get(&context.env, address, PATH, rest).await
        && let Ok(list) = response.json(OVERVIEW_BYTES_MAX).await
    {
        return names_of(list);
    }
    let reached = contacts.iter().filter(|contact| contact.reached > 0);
    for contact in reached.take(NAME_SOURCES_MAX) {
        let client = http_client(net, &contact.id);
        if let Ok(response) = fetch::get_from(&client, "", PATH, rest).await
            && let Ok(list) = response.json(OVERVIEW_BYTES_MAX).await
        {
            return names_of(list);
        }
    }
    Names::new()
}

fn names_of(list: MemberList) -> Names {
    list.peers
        .into_iter()
        .map(|peer| (peer.id, peer.name))
        .collect()
}

fn name(names: &Names, peer: &PeerId) -> String {
    names.get(peer).cloned().unwrap_or_else(|| peer.to_string())
}

fn secret_findings(config: &Config, contacts: &[Contact], names: &Names) -> Vec<Finding> {
    if config.cluster.secret.is_none() {
        let text = "cluster.secret is empty, so any host can connect to this peer";
        let next = "set the same secret on all peers";
        return vec![Finding::warning("secret", text, next)];
    }
    let others = contacts.iter().filter_map(|contact| {
        let address = contact.other_secret.as_ref()?;
        let text = format!(
            "{} ({address}) has another secret",
            name(names, &contact.id)
        );
        let next = "copy cluster.secret from a member";
        Some(Finding::failure("secret", text, next))
    });
    let mut findings: Vec<Finding> = others.collect();
    let same = contacts
        .iter()
        .filter(|contact| contact.reached > 0)
        .count();
    if findings.is_empty() && same > 0 {
        let text = format!("{} the same secret", count(same, "peer has", "peers have"));
        findings.push(Finding::ok("secret", text));
    }
    findings
}

/// Returns whether only some machines can use an address. A peer that listens on all interfaces
/// announces such addresses, too.
fn is_local_scope(address: &Multiaddr) -> bool {
    match address.iter().next() {
        Some(multiaddr::Protocol::Ip4(ip)) => {
            ip.is_loopback() || ip.is_link_local() || ip.is_private()
        }
        Some(multiaddr::Protocol::Ip6(ip)) => {
            ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unique_local()
        }
        _ => false,
    }
}

fn is_loopback(address: &Multiaddr) -> bool {
    match address.iter().next() {
        Some(multiaddr::Protocol::Ip4(ip)) => ip.is_loopback(),
        Some(multiaddr::Protocol::Ip6(ip)) => ip.is_loopback(),
        _ => false,
    }
}

/// Returns the addresses of a peer that should respond but do not, with the causes.
fn wrong_addresses(contact: &Contact) -> impl Iterator<Item = &(Multiaddr, String)> {
    let unreachable = contact.unreachable.iter();
    let has_others = unreachable.clone().any(|(other, _)| !is_loopback(other));
    unreachable.filter(move |(address, _)| match contact.reached {
        0 => !has_others || !is_loopback(address),
        _ => !is_local_scope(address),
    })
}

fn reachable_findings(contacts: &[Contact], names: &Names) -> Vec<Finding> {
    let mut findings = Vec::new();
    for contact in contacts {
        let name = name(names, &contact.id);
        for (address, cause) in wrong_addresses(contact) {
            findings.push(if contact.reached > 0 {
                let text = format!("{name} responds, but not at {address}: {cause}");
                let next = format!("correct cluster.announce_multiaddress of {name}");
                Finding::warning("reachable", text, next)
            } else {
                let text = format!("{name} does not respond at {address}: {cause}");
                let next = "start the peer, or permit connections to its port";
                Finding::failure("reachable", text, next)
            });
        }
    }
    let reached = contacts
        .iter()
        .filter(|contact| contact.reached > 0)
        .count();
    let is_silent = |contact: &&Contact| contact.reached == 0 && !contact.unreachable.is_empty();
    let (silent, all) = (
        contacts.iter().filter(is_silent).count(),
        contacts.len() + 1,
    );
    if 2 * silent > all {
        let text =
            format!("{silent} of {all} known peers do not respond, so the quorum may be lost");
        let next = format!("start them; {RECOVER_QUORUM}");
        findings.push(Finding::warning("reachable", text, next));
    }
    if findings.is_empty() && reached > 0 {
        let text = count(reached, "peer responds", "peers respond");
        findings.push(Finding::ok("reachable", text));
    }
    findings
}

/// Compares all clocks with their median, and names the wrong ones.
fn clock_findings(contacts: &[Contact], names: &Names) -> Vec<Finding> {
    let known = contacts
        .iter()
        .filter_map(|contact| Some((name(names, &contact.id), contact.clock_ahead_ms?)));
    let known: Vec<(String, i64)> = known.collect();
    // The nearest second, because the clocks are compared with this precision.
    let difference = |ms: i64| format_span(Duration::from_secs((ms.unsigned_abs() + 500) / 1000));
    let is_wrong = |ahead: i64| ahead.unsigned_abs() > CLOCK_OFFSET_MAX_MS;
    match known.as_slice() {
        [] => return vec![],
        [(peer, ahead)] if is_wrong(*ahead) => {
            let lasted = difference(*ahead);
            let text = format!("the clocks of this machine and of {peer} differ by {lasted}");
            return vec![Finding::failure("clock", text, "synchronize both with NTP")];
        }
        _ => {}
    }
    let mut clocks: Vec<i64> = known.iter().map(|(_, ahead)| *ahead).collect();
    // Offset of this machine. With an even number of clocks, the others cannot outvote it.
    clocks.push(0);
    clocks.sort_unstable();
    let middle = [clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]];
    let median = middle.into_iter().min_by_key(|ms| ms.unsigned_abs());
    let median = median.unwrap_or(0);
    let side = |ahead: i64| if ahead > 0 { "ahead of" } else { "behind" };
    if is_wrong(median) {
        let (lasted, side) = (difference(median), side(-median));
        let text = format!("the clock of this machine is {lasted} {side} the other peers");
        return vec![Finding::failure("clock", text, "synchronize it with NTP")];
    }
    let (wrong, right): (Vec<_>, Vec<_>) = known
        .iter()
        .map(|(peer, ahead)| (peer, ahead.saturating_sub(median)))
        .partition(|(_, ahead)| is_wrong(*ahead));
    let agreeing = count(right.len(), "peer", "peers");
    let own = Finding::ok("clock", format!("the clock agrees with {agreeing}"));
    let others = wrong.into_iter().map(|(peer, ahead)| {
        let Cause { message, hint } = Cause::clock_off(peer, ahead);
        Finding::warning("clock", message, hint)
    });
    std::iter::once(own).chain(others).collect()
}

fn state_finding(own: &OwnState, contacts: &[Contact]) -> Finding {
    if let Some(cluster) = own.former_cluster {
        let text = format!("this peer is not a member of cluster {cluster} any more");
        let next = "join again with `daemon --bootstrap ADDRESS`, or form a new cluster with \
                    `daemon --start-empty`";
        return Finding::failure("state", text, next);
    }
    let Some(identity) = own.identity else {
        return Finding::ok("state", "the peer has not formed or joined a cluster yet");
    };
    let cluster = identity.cluster;
    let hellos = contacts.iter().filter_map(|contact| contact.hello.as_ref());
    let (same, others): (Vec<&Hello>, Vec<&Hello>) = hellos
        .filter(|hello| hello.cluster.is_some())
        .partition(|hello| hello.cluster == Some(cluster));
    if same.is_empty()
        && let Some(other) = others.iter().find_map(|hello| hello.cluster)
    {
        let text = format!("this peer has the state of cluster {cluster}, the others of {other}");
        return Finding::failure("state", text, REJOIN);
    }
    let latest = same.iter().map(|hello| hello.epoch).max();
    if let Some(latest) = latest.filter(|latest| *latest > identity.epoch) {
        let Cause { message, hint } = Cause::fenced(identity.epoch, latest);
        return Finding::failure("state", message, hint);
    }
    // A single response can be outdated.
    let responses = contacts
        .iter()
        .filter_map(|contact| contact.knows_this_peer);
    let responses: Vec<bool> = responses.collect();
    let (members, all) = (
        responses.iter().filter(|known| **known).count(),
        responses.len(),
    );
    if members * 2 < all {
        let text = format!("this peer was removed from cluster {cluster}");
        return Finding::failure("state", text, REJOIN);
    }
    let text = format!("member of cluster {cluster} in epoch {}", identity.epoch);
    Finding::ok("state", text)
}

fn count(number: usize, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

#[cfg(test)]
mod tests;
