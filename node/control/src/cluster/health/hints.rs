//! Next steps for users after an error.
//!
//! Most errors contain their hint, see [`ClusterError::hint`]. The hints in this module depend on
//! the state of the cluster, so the peer that received the request creates them.

use ipfs_cluster_ipfs::FREE_TRASH;
use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    api::hint::Reason,
    api::steps::{Unplaced, make_room},
    id::{Cid, PeerId},
    pin::ReplicationError,
    placement::{Candidates, Obstacle, Rules, UnmetRule},
    state::Member,
};

use crate::{
    causes::{NAMED_PEERS_MAX, RECOVER_QUORUM, list, raise_limit},
    cluster::{Cluster, ClusterError},
    monitor::Monitor,
};

impl Cluster {
    /// Returns the next step of the user after an error.
    pub async fn hint(&self, error: &ClusterError) -> Option<String> {
        match error {
            ClusterError::NoLeader => {
                let retry = || "retry in a few seconds: the peers elect a leader".to_owned();
                Some(self.quorum_hint().await.unwrap_or_else(retry))
            }
            ClusterError::Recovering { .. } | ClusterError::Unknown(_) => {
                self.quorum_hint().await.or_else(|| error.hint())
            }
            ClusterError::Unavailable(reason) if reason.hint.is_none() => self.quorum_hint().await,
            error => error.hint(),
        }
    }

    /// Converts the error of replication factors, and adds the flag that corrects them.
    pub(crate) fn replication_error(
        &self,
        error: ReplicationError,
        requested: (i32, i32),
    ) -> ClusterError {
        let configured = self.0.settings.default_replication;
        ClusterError::Invalid(match replication_hint(error, requested, configured) {
            Some(hint) => Reason::new(error, hint),
            None => error.to_string().into(),
        })
    }

    /// Names the voters that the cluster needs for a quorum. Returns `None` if enough of them respond.
    async fn quorum_hint(&self) -> Option<String> {
        let voters = self.0.consensus.status().borrow().voters.clone();
        let expired = self.0.monitor.expired_pings();
        let is_down = |peer: &&PeerId| match self.0.monitor.has_responded(peer) {
            true => expired.contains(peer) || !self.is_reachable(peer),
            // A peer that waits for a quorum after its start sends no pings.
            false => !self.is_reachable(peer),
        };
        let down = voters.iter().filter(is_down).cloned().collect();
        quorum_hint(&voters, &down, &self.stored_members().await.members)
    }
}

fn quorum_hint(
    voters: &BTreeSet<PeerId>,
    down: &BTreeSet<PeerId>,
    members: &[Member],
) -> Option<String> {
    let down: Vec<&PeerId> = voters.intersection(down).collect();
    if down.is_empty() || down.len() * 2 < voters.len() {
        return None;
    }
    let mut names: Vec<String> = down.iter().map(|peer| name_of(peer, members)).collect();
    names.sort();
    Some(format!(
        "start {}: {} of {} voters do not respond; {RECOVER_QUORUM}",
        list(&names, "or"),
        down.len(),
        voters.len()
    ))
}

/// Returns the name of a member, or its ID if it has no name.
pub(crate) fn name_of(peer: &PeerId, members: &[Member]) -> String {
    let member = members.iter().find(|member| member.peer == *peer);
    peer.label(member.map_or("", |member| &member.name))
}

/// Describes why too few peers can store a pin. An upload has no CID yet.
pub(crate) fn placement_hint(
    cid: &Cid,
    obstacles: &[(PeerId, Obstacle)],
    members: &[Member],
) -> String {
    let listed = obstacles.iter().take(NAMED_PEERS_MAX);
    let mut reasons: Vec<String> = listed
        .map(|(peer, obstacle)| format!("{} {}", name_of(peer, members), obstacle.predicate()))
        .collect();
    match obstacles.len().saturating_sub(NAMED_PEERS_MAX) {
        0 => {}
        1 => reasons.push("1 other peer is also unavailable".to_owned()),
        others => reasons.push(format!("{others} other peers are also unavailable")),
    }
    let cause = match reasons.as_slice() {
        [] => make_room(Unplaced::BelowMinimum),
        reasons => reasons.join(", "),
    };
    match cid.to_string().as_str() {
        crate::cluster::add::PLACEHOLDER_CID => {
            format!("{cause}; see all peers: `ipfs-cluster-ctl overview`")
        }
        cid => format!("{cause}; see all peers: `ipfs-cluster-ctl pin explain {cid}`"),
    }
}

/// Returns the next step if the configuration of some peers leaves no space for a pin.
pub(crate) fn limit_hint(
    monitor: &Monitor,
    obstacles: &[(PeerId, Obstacle)],
    members: &[Member],
) -> Option<String> {
    let mut by_key = BTreeMap::<String, Vec<String>>::new();
    for (peer, _) in obstacles
        .iter()
        .filter(|(_, why)| *why == Obstacle::NoFreeSpace)
    {
        if let Some(key) = monitor.storage(peer).and_then(|storage| storage.limit_key) {
            by_key.entry(key).or_default().push(name_of(peer, members));
        }
    }
    let steps = by_key
        .iter()
        .map(|(key, peers)| raise_limit(key, &list(peers, "or")));
    Some(format!(
        "{}, or {FREE_TRASH}",
        steps.reduce(|first, next| format!("{first}, or {next}"))?
    ))
}

/// Returns the next step if too few peers can store `size` bytes for a rule.
pub(crate) fn rule_hint(
    rule: &UnmetRule,
    size: u64,
    candidates: &Candidates,
    members: &[Member],
) -> String {
    let obstacles = candidates.obstacles(size, Rules::NONE);
    let tagged = obstacles.filter(|(peer, _)| rule.concerns(candidates.tags(peer)));
    let reasons = tagged.filter_map(|(peer, obstacle)| {
        Some(format!(
            "{} {}",
            name_of(peer, members),
            obstacle?.predicate()
        ))
    });
    let next = "add a peer with this tag, or change the rule";
    match list(&reasons.collect::<Vec<_>>(), "and").as_str() {
        "" => format!(
            "{next}; list the tags: ipfs-cluster-ctl health metrics {}",
            rule.metric()
        ),
        reasons => format!("{reasons}; correct this, {next}"),
    }
}

/// Returns the flag that corrects the replication factors of a request. The default of a factor is
/// that of the configuration.
fn replication_hint(
    error: ReplicationError,
    requested: (i32, i32),
    configured: (i32, i32),
) -> Option<String> {
    let describe = |factor: i32| match factor {
        -1 => "-1 (every peer)".to_owned(),
        factor => factor.to_string(),
    };
    let is_conflict = matches!(
        error,
        ReplicationError::MinAboveMax | ReplicationError::MixedEverywhere
    );
    match requested {
        (min, max) if min.min(max) < -1 => {
            Some("ask for 1 or more copies, or for -1 to store one on each peer".to_owned())
        }
        (min, 0) if is_conflict && min != 0 => Some(format!(
            "add `--replication-max {min}`: the configured maximum is {}",
            describe(configured.1)
        )),
        (0, max) if is_conflict && max != 0 => Some(format!(
            "add `--replication-min {max}`: the configured minimum is {}",
            describe(configured.0)
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::pin::Replication;
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    #[test]
    fn quorum_hint_names_unavailable_voters() {
        let peers = |numbers: &[u8]| numbers.iter().map(|n| peer(*n)).collect::<BTreeSet<_>>();
        let hint = quorum_hint(&peers(&[1, 2, 3]), &peers(&[2, 3, 4]), &[]);
        let names: Vec<String> = peers(&[2, 3]).iter().map(ToString::to_string).collect();
        let names = names.join(" or ");
        let expected = format!("start {names}: 2 of 3 voters do not respond; {RECOVER_QUORUM}");
        assert_eq!(hint, Some(expected));
        assert_eq!(quorum_hint(&peers(&[1, 2, 3]), &peers(&[2]), &[]), None);
    }

    #[test]
    fn placement_hint_is_bounded() {
        let cid = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi"
            .parse()
            .unwrap();
        let obstacles: Vec<_> = (1..=9).map(|n| (peer(n), Obstacle::Cordoned)).collect();
        let hint = placement_hint(&cid, &obstacles, &[]);
        assert_eq!(hint.matches("is cordoned").count(), 5);
        assert!(hint.contains("4 other peers are also unavailable; see all peers: "));
        let hint = placement_hint(&cid, &[], &[]);
        assert!(
            hint.starts_with("add a peer, free space, or lower the minimum factor; "),
            "{hint}"
        );
    }

    #[test]
    fn replication_hint_names_missing_flag() {
        let hint = |requested: (i32, i32), configured| {
            let error = Replication::with_defaults(requested.0, requested.1, configured);
            replication_hint(error.unwrap_err(), requested, configured)
        };
        let expected = "add `--replication-max 2`: the configured maximum is -1 (every peer)";
        assert_eq!(hint((2, 0), (-1, -1)).as_deref(), Some(expected));
        let expected = "add `--replication-min 2`: the configured minimum is 3";
        assert_eq!(hint((0, 2), (3, 5)).as_deref(), Some(expected));
        assert_eq!(hint((3, 2), (-1, -1)), None);
        assert!(hint((-2, -2), (2, 3)).is_some_and(|hint| hint.starts_with("ask for 1 or more")));
    }
}
