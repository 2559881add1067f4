//! Keeps the availability and labels of the members in the state up to date, and passes them to the
//! repair planner.
//!
//! A member is down if its metrics have expired and neither the leader nor two other members can
//! reach it. A command in the log marks the member as down, so the grace period continues under the
//! next leader.
//!
//! The state also contains the names and labels that the members report. Voters are spread by
//! labels, which must be known while a member is silent.

use std::{collections::BTreeMap, iter, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    api::time::Time,
    command::Command,
    id::PeerId,
    limits::{LABEL_BYTES_MAX, LABELS_MAX},
    mutation::{Mutation, is_injected},
    placement::Availability,
    repair::MemberHealth,
    rpc::{RpcRequest, RpcResponse},
    state::Member,
    time::{Timestamp, millis},
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;

/// Timeout for a connection check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of members that check a silent member in addition to the leader.
const PROBING_MEMBERS: usize = 2;

/// Commits the names and labels that have changed. Stops if this peer loses the leadership.
pub(super) async fn update_labels(cluster: &Cluster, members: &[Member]) {
    let monitor = cluster.monitor();
    for member in members {
        let name = monitor.last_ping(&member.peer).map(|ping| ping.peer_name);
        if let Some(command) = changed_labels(member, name, monitor.tags(&member.peer))
            && cluster.leader().propose_internal(command).await.is_err()
        {
            return;
        }
    }
}

/// Returns a command if the name or the labels of a member differ from the state. Without tags, the
/// member keeps its labels, because its metrics may not have arrived yet.
fn changed_labels(
    member: &Member,
    name: Option<String>,
    tags: BTreeMap<String, String>,
) -> Option<Command> {
    let fits = |text: &String| text.len() <= LABEL_BYTES_MAX;
    let name = name.filter(|name| !name.is_empty() && fits(name));
    let name = name.unwrap_or_else(|| member.name.clone());
    let tags = tags.into_iter().filter(|(k, v)| fits(k) && fits(v));
    let mut labels: BTreeMap<_, _> = tags.take(LABELS_MAX).collect();
    if labels.is_empty() {
        labels.clone_from(&member.labels);
    }
    let is_changed = name != member.name || labels != member.labels;
    is_changed.then(|| Command::UpdateMember {
        peer: member.peer.clone(),
        name,
        labels,
    })
}

/// Commits which members are down. Stops if this peer loses the leadership.
pub(super) async fn update_availability(cluster: &Cluster, members: &[Member]) {
    let (monitor, local_peer) = (cluster.monitor(), cluster.net().local_peer());
    let silent = monitor.expired_pings();
    let available = members.iter().filter(|member| {
        member.peer != *local_peer && monitor.availability(member) != Availability::Down
    });
    let helpers = available.map(|member| &member.peer).take(PROBING_MEMBERS);
    let probing: Vec<&PeerId> = iter::once(local_peer).chain(helpers).collect();
    for member in members {
        let peer = member.peer.clone();
        let command = match (member.down_since, silent.contains(&peer)) {
            (None, true) if !is_reachable(cluster, &peer, &probing).await => {
                Command::MarkDown { peer }
            }
            (Some(_), false) => Command::MarkUp { peer },
            _ => continue,
        };
        if cluster.leader().propose_internal(command).await.is_err() {
            return;
        }
        let (peer, name) = (&member.peer, &member.name);
        match member.down_since {
            None => {
                let checked_by: Vec<String> = probing.iter().map(ToString::to_string).collect();
                let last_seen = monitor.last_seen(peer);
                let last_seen = last_seen.map(|at| Time::from(at).to_string());
                tracing::warn!(%peer, name, last_seen, ?checked_by, "peer down");
            }
            Some(since) => {
                let down_for = Duration::from_millis(wall_clock().ms_since(since));
                tracing::info!(%peer, name, ?down_for, "peer up");
            }
        }
    }
}

fn is_awaited(member: &Member, now: Timestamp) -> bool {
    member.is_awaited(now) && !is_injected(Mutation::CordonIgnoredByRepair)
}

/// Lets the repair treat a member with a broken store like one that is down. Such a member still
/// reports, so its fault is not a sign of a broken network.
pub(super) fn add_store_faults(
    cluster: &Cluster,
    members: &[Member],
    health: &mut [MemberHealth],
    now: Timestamp,
) {
    for (member, health) in members.iter().zip(health) {
        if let Some((_, lasted)) = cluster.monitor().store_fault(&member.peer)
            && !is_awaited(member, now)
        {
            health.ignored_by_guard |= health.connected && health.down_for_ms.is_none();
            health.down_for_ms = health.down_for_ms.max(Some(millis(lasted)));
        }
    }
}

/// Returns whether one of the `probing` members reaches the peer.
async fn is_reachable(cluster: &Cluster, peer: &PeerId, probing: &[&PeerId]) -> bool {
    let probes = probing.iter().map(|member| {
        let request = RpcRequest::CheckConnection { peer: peer.clone() };
        timeout(PROBE_TIMEOUT, cluster.call(member, request))
    });
    let mut probes: FuturesUnordered<_> = probes.collect();
    while let Some(response) = probes.next().await {
        if matches!(response, Ok(Ok(RpcResponse::Bool(true)))) {
            return true;
        }
    }
    false
}

/// Time since each member went down, on the monotonic clock. A change of the wall clock does not
/// end the grace period.
#[derive(Debug, Default)]
pub(super) struct Downtimes(BTreeMap<PeerId, Downtime>);

#[derive(Debug)]
struct Downtime {
    /// Start of the downtime in the state.
    down_since: Timestamp,
    /// Length of the downtime when this leader first read it.
    initial_downtime: Duration,
    /// Time at which this leader first read it.
    first_seen: Instant,
}

impl Downtimes {
    /// Updates the downtimes from the state. `now` is the wall-clock time.
    pub(super) fn update(&mut self, members: &[Member], now: Timestamp) {
        let down: BTreeMap<&PeerId, Timestamp> = members
            .iter()
            .filter_map(|m| Some((&m.peer, m.down_since?)))
            .collect();
        self.0
            .retain(|peer, known| down.get(peer) == Some(&known.down_since));
        for (peer, down_since) in down {
            self.0.entry(peer.clone()).or_insert_with(|| Downtime {
                down_since,
                initial_downtime: Duration::from_millis(now.ms_since(down_since)),
                first_seen: Instant::now(),
            });
        }
    }

    fn of(&self, peer: &PeerId) -> Option<Duration> {
        let known = self.0.get(peer)?;
        Some(known.initial_downtime + known.first_seen.elapsed())
    }

    /// Returns the members for the repair planner. If repair is disabled, no member counts as down.
    /// A member that is cordoned for some time also counts as up, although it can be down.
    pub(super) fn member_health(
        &self,
        members: &[Member],
        repair_enabled: bool,
        now: Timestamp,
        is_connected: impl Fn(&PeerId) -> bool,
    ) -> Vec<MemberHealth> {
        let health = |member: &Member| MemberHealth {
            down_for_ms: self
                .of(&member.peer)
                .filter(|_| repair_enabled && !is_awaited(member, now))
                .map(millis),
            draining: member.is_draining(),
            connected: is_awaited(member, now) || is_connected(&member.peer),
            ignored_by_guard: member.ignored_by_guard,
            peer: member.peer.clone(),
        };
        members.iter().map(health).collect()
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::{
        command::Maintenance,
        id::{Incarnation, MemberNo},
    };
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    fn tags(of: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = of.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        owned.collect()
    }

    fn member(labels: &[(&str, &str)]) -> Member {
        Member {
            number: MemberNo(1),
            peer: peer(1),
            incarnation: Incarnation(1),
            name: "one".into(),
            labels: tags(labels),
            maintenance: None,
            ignored_by_guard: false,
            down_since: None,
        }
    }

    #[test]
    fn changed_name_or_tags_update_member() {
        let zone = [("tag:zone", "a")];
        let silent = member(&zone);
        assert_eq!(changed_labels(&silent, None, tags(&[])), None);
        assert_eq!(
            changed_labels(&silent, Some("one".into()), tags(&zone)),
            None
        );
        let moved = changed_labels(&silent, None, tags(&[("tag:zone", "b")]));
        let Some(Command::UpdateMember { name, labels, .. }) = moved else {
            panic!("{moved:?}");
        };
        assert_eq!((name.as_str(), labels), ("one", tags(&[("tag:zone", "b")])));
        let renamed = changed_labels(&silent, Some("uno".into()), tags(&zone));
        assert!(matches!(renamed, Some(Command::UpdateMember { name, .. }) if name == "uno"));
    }

    #[tokio::test(start_paused = true)]
    async fn cordoned_member_counts_as_up_until_its_end() {
        let mut member = Member {
            down_since: Some(Timestamp(1000)),
            ..member(&[])
        };
        let mut downtimes = Downtimes::default();
        downtimes.update(std::slice::from_ref(&member), Timestamp(5000));
        let mut health = |maintenance, now| {
            member.maintenance = maintenance;
            let members = std::slice::from_ref(&member);
            let health = downtimes.member_health(members, true, Timestamp(now), |_| false);
            (health[0].down_for_ms, health[0].connected)
        };
        let until = |until| Some(Maintenance::Cordoned { until });
        assert_eq!(health(None, 5000), (Some(4000), false));
        assert_eq!(health(until(None), 5000), (Some(4000), false));
        let end = Some(Timestamp(9000));
        assert_eq!(health(until(end), 5000), (None, true));
        assert_eq!(health(until(end), 9000), (Some(4000), false));
    }

    #[test]
    fn name_and_labels_beyond_limits_are_omitted() {
        let long = "x".repeat(LABEL_BYTES_MAX + 1);
        let silent = member(&[]);
        assert_eq!(
            changed_labels(&silent, Some(long.clone()), tags(&[("tag:a", &long)])),
            None
        );
        let many: BTreeMap<_, _> = (0..200)
            .map(|n| (format!("tag:{n}"), String::new()))
            .collect();
        let Some(Command::UpdateMember { labels, .. }) = changed_labels(&silent, None, many) else {
            panic!("the labels did not change");
        };
        assert_eq!(labels.len(), LABELS_MAX);
    }
}
