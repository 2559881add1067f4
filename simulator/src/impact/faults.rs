//! Faults of an exported cluster: the loss of peers, and the faults of a scenario.

use std::collections::BTreeSet;

use ipfs_cluster_protocol::{
    command::{Command, Maintenance},
    id::{MemberNo, PeerId},
    time::Timestamp,
};

use super::{ExportedCluster, Peer, millis};
use crate::scenario::{Fault, Scenario, Target};

/// Effect of a fault.
#[derive(Debug, Clone)]
pub(super) enum Change {
    /// The leader reaches all members but these.
    Availability { down: BTreeSet<MemberNo> },
    /// Disks lose all copies. Their peers fetch the pins again.
    DiskLoss { members: BTreeSet<MemberNo> },
    /// The leader writes these commands.
    Commands(Vec<Command>),
}

/// Fault at a time.
#[derive(Debug, Clone)]
pub struct Event {
    /// Time since the start in milliseconds.
    pub at_ms: u64,
    /// Description of the fault.
    pub text: String,
    /// Effects in their order. Many faults of a scenario have none.
    pub(super) changes: Vec<Change>,
}

/// Peers that are lost at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// Names of the peers, or a tag.
    pub name: String,
    /// Positions in [`ExportedCluster::peers`].
    peers: BTreeSet<usize>,
}

impl Loss {
    /// Returns the loss as an event at the start.
    #[must_use]
    pub fn event(&self, cluster: &ExportedCluster) -> Event {
        let peers = self.peers.iter().filter_map(|at| cluster.peers.get(*at));
        let down = peers.map(|peer| peer.member).collect();
        Event {
            at_ms: 0,
            text: format!("{} lost", self.name),
            changes: vec![Change::Availability { down }],
        }
    }

    /// Returns the free space of all other peers in bytes, or `None` if one of them is unknown.
    #[must_use]
    pub fn free_bytes(&self, cluster: &ExportedCluster) -> Option<u64> {
        let peers = cluster.peers.iter().enumerate();
        let others = peers.filter(|(at, _)| !self.peers.contains(at));
        let mut free = others.map(|(_, peer)| peer.free_bytes);
        free.try_fold(0_u64, |sum, free| Some(sum.saturating_add(free?)))
    }
}

impl ExportedCluster {
    /// Returns the loss of each peer.
    #[must_use]
    pub fn single_losses(&self) -> Vec<Loss> {
        let peers = self.peers.iter().enumerate();
        let loss = |(at, peer): (usize, &Peer)| Loss {
            name: peer.name.clone(),
            peers: [at].into(),
        };
        peers.map(loss).collect()
    }

    /// Parses a loss: peers separated by commas, each with its position, name, ID or
    /// `tag:KEY=VALUE`. `tag:KEY` without a value stands for a loss per value.
    ///
    /// # Errors
    /// Returns the unknown part, and the known peers.
    pub fn losses(&self, text: &str) -> Result<Vec<Loss>, String> {
        if let Some(key) = text.strip_prefix("tag:")
            && !text.contains(['=', ','])
        {
            let values = self.metrics.peers_by_tag(key).into_keys();
            let losses: Vec<Loss> = values
                .map(|value| self.loss(&format!("tag:{key}={value}")))
                .collect::<Result<_, _>>()?;
            return match losses.is_empty() {
                true => Err(unknown_tag(text)),
                false => Ok(losses),
            };
        }
        Ok(vec![self.loss(text)?])
    }

    fn loss(&self, text: &str) -> Result<Loss, String> {
        let (mut peers, mut names) = (BTreeSet::new(), Vec::new());
        for word in text.split(',').map(str::trim) {
            if let Some((key, value)) = word.strip_prefix("tag:").and_then(|t| t.split_once('=')) {
                let tagged = self.metrics.peers_by_tag(key).remove(value);
                let tagged = tagged.ok_or_else(|| unknown_tag(word))?;
                let found = self.peers.iter().enumerate();
                let found = found.filter(|(_, peer)| tagged.contains(&&peer.id));
                peers.extend(found.map(|(at, _)| at));
                names.push(format!("{key}={value}"));
                continue;
            }
            let (at, peer) = self.find_peer(word)?;
            peers.insert(at);
            names.push(peer.name.clone());
        }
        let name = names.join(", ");
        Ok(Loss { name, peers })
    }

    /// Returns the peer with this name, ID or position, and its index.
    fn find_peer(&self, word: &str) -> Result<(usize, &Peer), String> {
        let peers = self.peers.iter().enumerate();
        let is_named = |(_, peer): &(usize, &Peer)| peer.name == word || peer.id.as_str() == word;
        let mut named = peers.clone().filter(is_named);
        let by_position = || {
            peers
                .clone()
                .nth(word.parse::<usize>().ok()?.checked_sub(1)?)
        };
        match (named.next().or_else(by_position), named.next()) {
            (Some(found), None) => Ok(found),
            (Some((_, one)), Some((_, other))) => Err(format!(
                "several peers have the name {word:?}; use an ID, such as {} or {}",
                one.id, other.id
            )),
            (None, _) => {
                let known: Vec<&str> = self.peers.iter().map(|p| p.name.as_str()).collect();
                let names = match self.peers.iter().all(Peer::has_name) {
                    true => "",
                    false => {
                        "an export contains no names, so add --metrics with the output of \
                         \"ipfs-cluster-ctl --json health metrics ping\", or "
                    }
                };
                let known = known.join(", ");
                Err(format!("unknown peer {word:?}; {names}use one of {known}"))
            }
        }
    }

    /// Returns the faults of a scenario as events. The first reachable peer counts as the leader.
    #[must_use]
    pub fn events(&self, scenario: &Scenario) -> Vec<Event> {
        let mut outage = Outage {
            cluster: self,
            scenario,
            stopped: BTreeSet::new(),
            cut: BTreeSet::new(),
        };
        let faults = scenario.faults.iter();
        let events = faults.map(|timed| {
            let at_ms = millis(timed.at);
            let (text, changes) = outage.apply(&timed.fault, at_ms);
            Event {
                at_ms,
                text,
                changes,
            }
        });
        events.collect()
    }
}

fn unknown_tag(text: &str) -> String {
    format!(
        "no peer has {text}; use --metrics with the output of \"ipfs-cluster-ctl --json health \
         metrics tag:KEY\""
    )
}

/// Positions of the peers that the leader does not reach.
struct Outage<'a> {
    cluster: &'a ExportedCluster,
    scenario: &'a Scenario,
    stopped: BTreeSet<usize>,
    cut: BTreeSet<usize>,
}

impl Outage<'_> {
    /// Returns the peers that a target selects. A random peer is the last reachable one, so that the
    /// result does not depend on a seed.
    fn resolve(&self, target: &Target) -> BTreeSet<usize> {
        let peers = 0..self.cluster.peers.len();
        let mut reachable = peers
            .clone()
            .filter(|at| !self.stopped.contains(at) && !self.cut.contains(at));
        match target {
            Target::Leader => reachable.next().into_iter().collect(),
            Target::Follower | Target::Any => reachable.next_back().into_iter().collect(),
            Target::All => peers.collect(),
            Target::Peer(number) => peers.filter(|at| at + 1 == *number).collect(),
            Target::Zone(zone) => {
                let topology = self.scenario.topology();
                let zone = topology.peers_of(zone);
                peers.filter(|at| zone.contains(&(at + 1))).collect()
            }
        }
    }

    fn members(&self, peers: &BTreeSet<usize>) -> BTreeSet<MemberNo> {
        let peers = peers.iter().filter_map(|at| self.cluster.peers.get(*at));
        peers.map(|peer| peer.member).collect()
    }

    fn names(&self, peers: &BTreeSet<usize>) -> String {
        let peers = peers.iter().filter_map(|at| self.cluster.peers.get(*at));
        let names: Vec<&str> = peers.map(|peer| peer.name.as_str()).collect();
        if names.is_empty() {
            return "no peer of the export".to_owned();
        }
        names.join(", ")
    }

    fn availability(&self) -> Change {
        let down = self.stopped.union(&self.cut).copied().collect();
        Change::Availability {
            down: self.members(&down),
        }
    }

    /// Returns a command per peer.
    fn commands(&self, peers: &BTreeSet<usize>, command: impl Fn(PeerId) -> Command) -> Change {
        let peers = peers.iter().filter_map(|at| self.cluster.peers.get(*at));
        Change::Commands(peers.map(|peer| command(peer.id.clone())).collect())
    }

    fn maintenance(&self, peers: &BTreeSet<usize>, maintenance: Maintenance) -> Change {
        let maintenance = Some(maintenance);
        self.commands(peers, |peer| Command::SetMaintenance { peer, maintenance })
    }

    fn apply(&mut self, fault: &Fault, at_ms: u64) -> (String, Vec<Change>) {
        match fault {
            Fault::Partition { side, .. } => {
                let count = self.cluster.peers.len();
                let mut side: BTreeSet<usize> = side.iter().flat_map(|t| self.resolve(t)).collect();
                if side.is_empty() {
                    side.extend(0..count.saturating_sub(1) / 2);
                }
                // The other side has the majority, and continues with a new leader.
                if side.len() * 2 > count {
                    side = (0..count).filter(|at| !side.contains(at)).collect();
                }
                let text = format!("partition: {} disconnected", self.names(&side));
                self.cut.extend(side);
                (text, vec![self.availability()])
            }
            Fault::Heal => {
                self.cut.clear();
                ("partitions end".to_owned(), vec![self.availability()])
            }
            Fault::Crash { peer, .. } => {
                let peers = self.resolve(peer);
                let text = format!("{} down", self.names(&peers));
                self.stopped.extend(peers);
                (text, vec![self.availability()])
            }
            Fault::Restart { peer } => {
                let peers = self.resolve(peer);
                let peers: BTreeSet<usize> = peers.intersection(&self.stopped).copied().collect();
                self.stopped.retain(|at| !peers.contains(at));
                let text = format!("{} up", self.names(&peers));
                (text, vec![self.availability()])
            }
            Fault::Wipe { peer } => {
                let peers = self.resolve(peer);
                let text = format!("{} restarted with an empty disk", self.names(&peers));
                let members = self.members(&peers);
                (text, vec![Change::DiskLoss { members }])
            }
            Fault::Drain { peer } | Fault::RemovePeer { peer, drain: true } => {
                let peers = self.resolve(peer);
                let text = format!("{} draining", self.names(&peers));
                (text, vec![self.maintenance(&peers, Maintenance::Draining)])
            }
            Fault::RemovePeer { peer, drain: false } | Fault::Shutdown { peer, leave: true } => {
                let peers = self.resolve(peer);
                let text = format!("{} removed from the cluster", self.names(&peers));
                let force = true;
                let removal = self.commands(&peers, |peer| Command::RemoveMember { peer, force });
                self.stopped.extend(peers);
                (text, vec![removal, self.availability()])
            }
            Fault::Cordon { peer, duration } => {
                let peers = self.resolve(peer);
                let until = Some(Timestamp(at_ms + 1 + millis(*duration)));
                let text = format!("{} cordoned", self.names(&peers));
                (
                    text,
                    vec![self.maintenance(&peers, Maintenance::Cordoned { until })],
                )
            }
            other => {
                let other = format!("{other:?}");
                let name = other.split([' ', '{']).next().unwrap_or_default();
                (format!("{name} (no effect on the copies)"), Vec::new())
            }
        }
    }
}
