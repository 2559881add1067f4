//! State of a cluster, rebuilt from its exported pins.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufReader, Read},
};

use ipfs_cluster_protocol::{
    export::{self, ExportedPin},
    id::{Cid, ClusterId, MemberNo, PeerId, PinSeq},
    limits::PAGE_MAX,
    pin::{Holders, Replication},
    placement::{FREE_SPACE, RULES_KEY},
    state::{
        Member, MemoryState, StoreError, query,
        restore::{RestoreError, RestoredPin, init_cluster, restore_pins},
    },
    time::Timestamp,
};

use super::{
    PeerMetrics, Sizes,
    copies::{Copies, Requirements, Shortage},
    journal::JournaledState,
};

/// Maximum number of pins, which limits the memory to about 10 GB.
const PINS_MAX: u64 = 10_000_000;
/// Number of pins that are restored at once.
const BATCH_PINS: usize = 1000;
/// Replication factors of pins without factors.
const DEFAULT_FACTORS: (i32, i32) = (-1, -1);

/// Information that an export lacks.
#[derive(Debug, Clone, Default)]
pub struct Assumptions {
    /// Measured sizes. They take precedence over those in the export.
    pub sizes: Sizes,
    /// Size in bytes of all other pins without a size in the export.
    pub pin_bytes: u64,
    /// Names, tags and free space of the peers.
    pub metrics: PeerMetrics,
}

/// Peer in the export or in the metrics.
#[derive(Debug, Clone)]
pub struct Peer {
    /// Number of the peer in the state.
    pub(super) member: MemberNo,
    /// Peer ID.
    pub id: PeerId,
    /// Name in the metrics, or the ID. An export contains no names.
    pub name: String,
    /// Free space in bytes, if it is known.
    pub free_bytes: Option<u64>,
}

impl Peer {
    /// Returns whether the name of the peer is known.
    pub(crate) fn has_name(&self) -> bool {
        self.name != self.id.as_str()
    }
}

/// Cluster with all pins of an export.
#[derive(Debug)]
pub struct ExportedCluster {
    /// Peers in the order of their names and IDs.
    pub peers: Vec<Peer>,
    /// Number of pins that peers store.
    pub pins: u64,
    /// Total size of one copy of each pin in bytes.
    pub bytes: u64,
    /// Number of pins with a known size.
    pub known_sizes: u64,
    /// Number of pins that require more copies than there are peers.
    pub impossible: u64,
    pub(super) metrics: PeerMetrics,
    /// Metrics for the placement that all peers have.
    pub(super) allocate_by: Vec<String>,
    pub(super) state: JournaledState,
    pub(super) copies: Copies,
    /// Allocations without a copy in the export.
    pub(super) missing: Vec<(PinSeq, MemberNo)>,
    /// Minimum number of copies of each pin.
    pub(super) minimum: Requirements,
    /// Number of copies that the repair restores.
    pub(super) target: Requirements,
}

/// Pins of an export, while it is read.
#[derive(Default)]
struct Loader {
    state: MemoryState,
    /// Peers in the state or in the next batch.
    peers: BTreeSet<PeerId>,
    /// Pins of the next batch, with their positions in the export.
    batch: Vec<RestoredPin>,
    positions: Vec<u64>,
    /// Pins with fewer allocations than their minimum.
    postponed: Vec<(u64, RestoredPin)>,
    /// Allocations of the postponed pins in the export.
    incomplete: BTreeMap<Cid, Vec<PeerId>>,
    bytes: u64,
    known_sizes: u64,
}

impl Loader {
    fn add(
        &mut self,
        exported: ExportedPin,
        position: u64,
        assumed: &Assumptions,
    ) -> Result<(), String> {
        let ExportedPin { pin, size, .. } = exported;
        let spec = pin.to_spec(DEFAULT_FACTORS);
        let mut spec = spec.map_err(|e| format!("pin {position} of the state file: {e}"))?;
        let measured = assumed.sizes.get(&spec.cid).copied();
        let known = measured.or(Some(size).filter(|size| *size > 0));
        spec.size = known.unwrap_or(assumed.pin_bytes);
        if spec.holders() != Holders::NoPeer {
            self.known_sizes += u64::from(known.is_some());
            self.bytes = self.bytes.saturating_add(spec.size);
        }
        // The repair does not depend on the other options.
        spec.metadata.retain(|key, _| key == RULES_KEY);
        spec.origins.clear();
        spec.expire_at = None;
        let mut allocations: Vec<PeerId> = Vec::with_capacity(pin.allocations.len());
        for peer in pin.allocations {
            if !allocations.contains(&peer) {
                allocations.push(peer);
            }
        }
        let restored = RestoredPin {
            allocations,
            submitted_at: Timestamp(0),
            requests: Vec::new(),
            spec,
        };
        if restored.allocations.len() < minimum(&restored) {
            self.postponed.push((position, restored));
            return Ok(());
        }
        self.restore(position, restored)
    }

    fn restore(&mut self, position: u64, pin: RestoredPin) -> Result<(), String> {
        self.peers.extend(pin.allocations.iter().cloned());
        self.positions.push(position);
        self.batch.push(pin);
        if self.batch.len() < BATCH_PINS {
            return Ok(());
        }
        self.flush()
    }

    fn flush(&mut self) -> Result<(), String> {
        let restored = restore_pins(&mut self.state, &self.batch, Timestamp(0));
        restored.map_err(|error| {
            let restored = match &error {
                RestoreError::Rejected { restored_pins, .. } => *restored_pins,
                RestoreError::Store(_) => 0,
            };
            let position = self.positions.get(restored).copied().unwrap_or(0);
            format!("pin {position} of the state file: {error}")
        })?;
        self.batch.clear();
        self.positions.clear();
        Ok(())
    }

    /// Adds the pins with too few allocations. The state machine gives them further peers. Returns
    /// the number of pins that require more copies than there are peers.
    fn finish(&mut self) -> Result<u64, String> {
        let mut impossible = 0;
        for (position, mut pin) in std::mem::take(&mut self.postponed) {
            self.peers.extend(pin.allocations.iter().cloned());
            let peers = u32::try_from(self.peers.len()).unwrap_or(u32::MAX).max(1);
            if let Replication::Factor { min, max } = &mut pin.spec.replication {
                impossible += u64::from(*min > peers);
                (*min, *max) = ((*min).min(peers), (*max).min(peers));
            }
            if !pin.allocations.is_empty() {
                let holders = pin.allocations.clone();
                self.incomplete.insert(pin.spec.cid, holders);
            }
            self.restore(position, pin)?;
        }
        self.flush()?;
        Ok(impossible)
    }
}

fn minimum(pin: &RestoredPin) -> usize {
    match pin.spec.holders() {
        Holders::Allocated { min, .. } => usize::try_from(min).unwrap_or(usize::MAX),
        Holders::Everywhere | Holders::NoPeer => 0,
    }
}

impl ExportedCluster {
    /// Reads an export, as `ipfs-cluster-service state export` writes it.
    ///
    /// # Errors
    /// Returns the reason why the export or a pin is invalid.
    pub fn read(file: impl Read, assumed: Assumptions) -> Result<Self, String> {
        let mut loader = Loader {
            peers: assumed.metrics.peers().cloned().collect(),
            ..Loader::default()
        };
        let members = loader.peers.iter();
        let members: Vec<_> = members.map(|peer| (peer.clone(), String::new())).collect();
        let created = init_cluster(&mut loader.state, ClusterId([0; 16]), &members);
        created.map_err(|e| e.to_string())?;
        for (pin, position) in export::parse_reader(BufReader::new(file)).zip(1..) {
            if position > PINS_MAX {
                return Err(format!(
                    "more than {PINS_MAX} pins; use a part of the export"
                ));
            }
            loader.add(pin.map_err(|e| e.to_string())?, position, &assumed)?;
        }
        let impossible = loader.finish()?;
        if loader.peers.is_empty() {
            let text = "no pin names a peer; use --metrics with the metrics of all peers";
            return Err(text.to_owned());
        }
        Self::new(loader, impossible, assumed.metrics).map_err(|e| e.to_string())
    }

    fn new(loader: Loader, impossible: u64, metrics: PeerMetrics) -> Result<Self, StoreError> {
        let members = query::members(&loader.state)?.into_iter();
        let members = members.map(|member| (metrics.peer_name(&member.peer), member));
        let mut members: Vec<(Option<String>, Member)> = members.collect();
        members.sort_by(|(a, one), (b, other)| (a, &one.peer).cmp(&(b, &other.peer)));
        let peer = |(name, member): &(Option<String>, Member)| {
            let free = metrics.get(&member.peer, FREE_SPACE);
            Peer {
                member: member.number,
                id: member.peer.clone(),
                name: name.clone().unwrap_or_else(|| member.peer.to_string()),
                free_bytes: free.map(|free| u64::try_from(free.weight).unwrap_or(0)),
            }
        };
        let peers: Vec<Peer> = members.iter().map(peer).collect();
        let has_all = |name: &&str| peers.iter().all(|p| metrics.get(&p.id, name).is_some());
        let allocate_by = ["tag:group", FREE_SPACE].iter().copied().filter(has_all);
        let mut cluster = Self {
            allocate_by: allocate_by.map(ToOwned::to_owned).collect(),
            peers,
            pins: 0,
            bytes: loader.bytes,
            known_sizes: loader.known_sizes,
            impossible,
            metrics,
            state: JournaledState::new(loader.state),
            copies: Copies::default(),
            missing: Vec::new(),
            minimum: Requirements::default(),
            target: Requirements::default(),
        };
        cluster.index_pins(&loader.incomplete)?;
        Ok(cluster)
    }

    /// Records the copies and the requirements of all pins.
    fn index_pins(&mut self, incomplete: &BTreeMap<Cid, Vec<PeerId>>) -> Result<(), StoreError> {
        let members = self.peers.iter().map(|peer| (peer.id.clone(), peer.member));
        let members: BTreeMap<PeerId, MemberNo> = members.collect();
        let mut next = Some(PinSeq(0));
        while let Some(from) = next {
            let page = query::pins(&self.state, from, PAGE_MAX, &|_| true)?;
            next = page.next;
            for pin in page.items {
                let Holders::Allocated { min, .. } = pin.spec.holders() else {
                    if pin.spec.holders() == Holders::Everywhere {
                        self.pins += 1;
                        self.minimum.insert(1, pin.seq);
                        for member in members.values() {
                            self.copies.insert(*member, pin.seq);
                        }
                    }
                    continue;
                };
                self.pins += 1;
                let copies = |n: u32| usize::try_from(n).unwrap_or(usize::MAX);
                self.minimum.insert(copies(min), pin.seq);
                self.target
                    .insert(copies(pin.target_copies.max(min)), pin.seq);
                let holders = incomplete.get(&pin.spec.cid);
                for peer in &pin.allocations {
                    let Some(member) = members.get(peer) else {
                        continue;
                    };
                    if holders.is_none_or(|holders| holders.contains(peer)) {
                        self.copies.insert(*member, pin.seq);
                    } else {
                        self.missing.push((pin.seq, *member));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the name of a peer.
    pub(super) fn name_of(&self, peer: &PeerId) -> String {
        let found = self.peers.iter().find(|found| found.id == *peer);
        found.map_or_else(|| peer.to_string(), |found| found.name.clone())
    }

    /// Returns the number of pins with fewer copies than their minimum before any fault.
    #[must_use]
    pub fn below_minimum(&self) -> u64 {
        let members = self.peers.iter().map(|peer| peer.member).collect();
        let Shortage { too_few, none, .. } = self.minimum.shortage(&self.copies, &members, 0);
        too_few + none
    }
}
