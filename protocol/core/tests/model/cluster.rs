//! Cluster of pure peers, and the random steps that it takes.

use std::collections::BTreeMap;

use ipfs_cluster_core::{
    command::{Command, CommandBatch, ENTRY_FORMAT, FEATURE_LEVEL_MAX, Session, SessionCommand},
    id::{Boot, Cid, ClusterId, Epoch, Incarnation, LogIndex, PeerId},
    limits::ENTRY_BYTES_MAX,
    state::{MemoryState, apply, check_invariants},
    time::Timestamp,
};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{Checked, Violation, rules::Rules, tables::TableCopies, tracker::ModelPeer, violated};

/// Number of peers, including those that have not joined yet.
const PEERS: u8 = 7;
/// Members at the start.
const MEMBERS: usize = 5;
/// Number of different CIDs.
const CIDS: u8 = 24;
/// Maximum number of proposed commands that are not in the log yet.
const QUEUE_MAX: usize = 12;
/// Steps between two checks of the whole state.
const CHECK_INTERVAL: u64 = 64;
/// Steps after which the cluster must converge.
const CONVERGE_INTERVAL: u64 = 4_000;

/// Peers, log and state. Peers are addressed by their index.
pub(crate) struct ModelCluster {
    pub(crate) rng: StdRng,
    pub(crate) state: MemoryState,
    index: u64,
    /// Correct time in milliseconds.
    pub(crate) clock: u64,
    pub(crate) peers: Vec<ModelPeer>,
    pub(crate) tables: TableCopies,
    /// Proposed commands that are not in the log yet.
    pub(crate) queue: Vec<SessionCommand>,
    /// Applied commands whose origin may repeat them.
    recent: Vec<SessionCommand>,
    /// Number of the last command in each session.
    numbers: BTreeMap<PeerId, u64>,
    pub(crate) rules: Rules,
    /// Number of pins that IPFS nodes had to fetch.
    pub(crate) copied: usize,
}

pub(crate) fn peer_id(n: u8) -> PeerId {
    let mut bytes = vec![0x12, 0x20];
    bytes.extend([n; 32]);
    PeerId::from_bytes(&bytes).unwrap()
}

pub(crate) fn cid(n: u8) -> Cid {
    let mut bytes = vec![0x01, 0x55, 0x12, 0x20];
    bytes.extend([n; 32]);
    Cid::from_bytes(&bytes).unwrap()
}

impl ModelCluster {
    /// Creates a cluster of the first [`MEMBERS`] peers.
    pub(crate) fn new(seed: u64) -> Result<Self, Violation> {
        let mut cluster = Self {
            rng: StdRng::seed_from_u64(seed),
            state: MemoryState::default(),
            index: 0,
            clock: 1_000_000,
            peers: (1..=PEERS).map(peer_id).map(ModelPeer::new).collect(),
            tables: TableCopies::default(),
            queue: Vec::new(),
            recent: Vec::new(),
            numbers: BTreeMap::new(),
            rules: Rules::default(),
            copied: 0,
        };
        cluster.submit(
            0,
            Command::Init {
                cluster: ClusterId([7; 16]),
                epoch: Epoch(1),
            },
        );
        cluster.deliver_all()?;
        for at in 0..MEMBERS {
            cluster.admit(at);
            cluster.deliver_all()?;
        }
        let level = FEATURE_LEVEL_MAX;
        cluster.submit(0, Command::RaiseFeatureLevel { level });
        cluster.deliver_all()?;
        Ok(cluster)
    }

    /// Executes one random event.
    pub(crate) fn step(&mut self, step: u64) -> Checked {
        self.clock += self.rng.random_range(0..=200);
        match self.rng.random_range(0..100) {
            0..=9 => self.pin(),
            10..=13 => self.unpin(),
            14..=15 => self.expire(),
            16..=37 => self.deliver()?,
            38..=40 => self.repeat(),
            41..=62 => self.track_some()?,
            63..=76 => self.repair_some()?,
            77..=90 => self.gossip(),
            91..=95 => self.change_health(),
            96 => self.change_membership(),
            97 => self.add_user_pin(),
            _ => _ = self.queue.pop(),
        }
        while self.queue.len() > QUEUE_MAX {
            self.deliver()?;
        }
        if step.is_multiple_of(CHECK_INTERVAL) {
            self.check_state()?;
        }
        if step % CONVERGE_INTERVAL == CONVERGE_INTERVAL - 1 {
            self.heal();
            self.converge()?;
        }
        Ok(())
    }

    pub(crate) fn check_state(&self) -> Checked {
        check_invariants(&self.state)
            .map_err(|error| violated("state-consistent", format!("{error:?}")))?;
        self.rules.check_sizes(&self.state)
    }

    pub(crate) fn random_cid(&mut self) -> Cid {
        cid(self.rng.random_range(1..=CIDS))
    }

    pub(crate) fn random_member(&mut self) -> usize {
        *self.members().choose(&mut self.rng).unwrap()
    }

    /// Returns the members according to the last proposed command.
    pub(crate) fn members(&self) -> Vec<usize> {
        let all = 0..self.peers.len();
        all.filter(|at| self.peers[*at].member).collect()
    }

    /// Proposes a command in the session of a peer.
    pub(crate) fn submit(&mut self, origin: usize, command: Command) {
        let peer = &self.peers[origin];
        let n = self.numbers.entry(peer.id.clone()).or_default();
        *n += 1;
        let session = Session {
            origin: peer.id.clone(),
            incarnation: peer.table.table().id().incarnation,
            boot: Boot(1),
            n: *n,
            first_pending: n.saturating_sub(200),
        };
        self.queue.push(SessionCommand { session, command });
    }

    /// Appends an entry of up to three proposed commands to the log, in random order.
    fn deliver(&mut self) -> Checked {
        let mut commands = Vec::new();
        for _ in 0..self.rng.random_range(1..=3) {
            if !self.queue.is_empty() {
                let at = self.rng.random_range(0..self.queue.len());
                commands.push(self.queue.swap_remove(at));
            }
        }
        self.apply(commands)
    }

    /// Appends each proposed command to the log, in order.
    pub(crate) fn deliver_all(&mut self) -> Checked {
        for command in std::mem::take(&mut self.queue) {
            self.apply(vec![command])?;
        }
        Ok(())
    }

    fn apply(&mut self, commands: Vec<SessionCommand>) -> Checked {
        if commands.is_empty() {
            return Ok(());
        }
        self.index += 1;
        // The clocks of the leaders differ by up to a minute.
        let time = Timestamp(self.clock + self.rng.random_range(0..=60_000));
        let bytes = ENTRY_FORMAT.encode(&CommandBatch { time, commands });
        let entry: CommandBatch = ENTRY_FORMAT.decode(&bytes, ENTRY_BYTES_MAX).unwrap();
        let before = self.rules.pins(&self.state);
        let result = apply(&mut self.state, LogIndex(self.index), &entry).unwrap();
        self.rules.check(&entry, &result, &before, &self.peers)?;
        self.recent.extend(entry.commands);
        let old = self.recent.len().saturating_sub(20);
        self.recent.drain(..old);
        Ok(())
    }

    /// Repeats a command whose response the origin did not receive.
    fn repeat(&mut self) {
        self.queue
            .extend(self.recent.choose(&mut self.rng).cloned());
    }

    pub(crate) fn admit(&mut self, at: usize) {
        let incarnation = Incarnation(self.index + 1);
        self.peers[at].join(incarnation);
        self.tables.remove(at);
        self.submit(
            0,
            Command::AddMember {
                peer: self.peers[at].id.clone(),
                incarnation,
                name: format!("peer {}", at + 1),
                labels: BTreeMap::new(),
            },
        );
    }
}
