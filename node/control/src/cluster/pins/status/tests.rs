//! Compares the pins that the bitmaps select with a scan of all pins.

use std::{collections::BTreeMap, sync::Arc};

use ipfs_cluster_protocol::{
    api::pinning_service::RequestStatus,
    command::{Command, CommandBatch, IfRev, Session, SessionCommand},
    id::{Boot, Cid, ClusterId, Epoch, Incarnation, LogIndex, Rev},
    pin::{PinSpec, Replication},
    state::{MemoryState, apply},
    status::{OwnTable, TableId},
    time::Timestamp,
};
use ipfs_cluster_tests::stubs::peer;
use proptest::prelude::*;
use roaring::RoaringBitmap;

use super::{PeerColumn, *};
use crate::{
    cluster::pins::request_lists::StatusSources,
    status::{ReplicaIndex, replicas::minimum_replicas},
};

const PEERS: u8 = 3;
const PINS: u8 = 24;

fn spec(n: u8, replication: Replication) -> PinSpec {
    let bytes = [&[0x01, 0x55, 0x12, 0x20], [n; 32].as_slice()].concat();
    PinSpec::new(Cid::from_bytes(&bytes).unwrap(), replication)
}

/// State and status tables of a random cluster.
#[derive(Debug, Clone)]
struct World {
    /// Holders of each pin. An empty list stands for all peers.
    pins: Vec<Vec<u8>>,
    /// Phase of each pin in the table of each peer.
    phases: Vec<Vec<Option<PinPhase>>>,
    /// Number of commands that each table does not include yet.
    behind: Vec<u64>,
    /// Whether the metrics of each peer have expired.
    silent: Vec<bool>,
}

fn world() -> impl Strategy<Value = World> {
    let phase = prop::sample::select(
        RARE_PHASES
            .into_iter()
            .chain([PinPhase::Pinned])
            .collect::<Vec<_>>(),
    );
    let holders = prop::sample::subsequence((1..=PEERS).collect::<Vec<_>>(), 0..=2);
    let phases = prop::collection::vec(
        prop::collection::vec(prop::option::weighted(0.8, phase), usize::from(PINS)),
        usize::from(PEERS),
    );
    let behind = prop::collection::vec(prop_oneof![4 => Just(0u64), 1 => 1..4u64], 3);
    (
        prop::collection::vec(holders, 0..usize::from(PINS)),
        phases,
        behind,
        prop::collection::vec(prop::bool::weighted(0.2), 3),
    )
        .prop_map(|(pins, phases, behind, silent)| World {
            pins,
            phases,
            behind,
            silent,
        })
}

impl World {
    fn state(&self) -> MemoryState {
        let mut model = MemoryState::default();
        let mut commands = vec![Command::Init {
            cluster: ClusterId([7; 16]),
            epoch: Epoch(1),
        }];
        commands.extend((1..=PEERS).map(|n| Command::AddMember {
            peer: peer(n),
            incarnation: Incarnation(n.into()),
            name: format!("peer{n}"),
            labels: BTreeMap::new(),
        }));
        commands.extend((0..).zip(&self.pins).map(|(n, holders)| {
            let copies = i32::try_from(holders.len()).unwrap();
            let replication = match copies {
                0 => Replication::Everywhere,
                n => Replication::new(n, n).unwrap(),
            };
            Command::Pin {
                spec: spec(n, replication),
                allocations: holders.iter().map(|n| peer(*n)).collect(),
                if_rev: IfRev::Any,
            }
        }));
        for (n, command) in (1..).zip(commands) {
            let session = Session {
                origin: peer(1),
                incarnation: Incarnation(1),
                boot: Boot(1),
                n,
                first_pending: 0,
            };
            let entry = CommandBatch {
                time: Timestamp(1000 * n),
                commands: vec![SessionCommand { session, command }],
            };
            apply(&mut model, LogIndex(n), &entry).unwrap();
        }
        model
    }

    fn tables(&self, rev: Rev) -> StatusTables {
        let id = |n: u8| TableId {
            peer: peer(n),
            incarnation: Incarnation(n.into()),
            boot: Boot(1),
        };
        let tables = StatusTables::new(id(1));
        tables.set_members(&(1..=PEERS).map(peer).collect());
        for (n, (phases, behind)) in (1..).zip(self.phases.iter().zip(&self.behind)) {
            let as_of = Rev(rev.0.saturating_sub(*behind));
            let known = (1..).zip(phases).take(self.pins.len());
            let known = known.filter_map(|(seq, phase)| Some((PinSeq(seq), (*phase)?)));
            if n == 1 {
                known.for_each(|(seq, phase)| tables.set_phase(seq, phase, None));
                tables.advance_as_of(as_of);
                continue;
            }
            let mut own = OwnTable::new(id(n));
            known.for_each(|(seq, phase)| own.set(seq, phase, None));
            own.advance_as_of(as_of);
            while let Some(delta) = own.next_delta() {
                let applied = tables.with_copy(&peer(n), |copy, now| copy.apply_delta(delta, now));
                applied.unwrap().unwrap();
            }
        }
        tables
    }

    fn status_view(&self, state: &MemoryState, local: bool) -> StatusView {
        let members = query::members(state).unwrap().into_iter().zip(&self.silent);
        let shown = members.map(|(member, silent)| PeerColumn {
            member_no: member.number,
            peer: member.peer,
            name: member.name,
            ipfs_id: None,
            ping_expired: *silent,
            uncounted: None,
            is_live: !silent,
            is_silent: false,
            has_unassigned_damage: false,
        });
        let peers = shown.filter(|shown| !local || shown.peer == peer(1));
        StatusView {
            peers: peers.collect(),
            hidden: Vec::new(),
            local_only: local,
            shows_sharded: true,
            shows_last_error: false,
        }
    }
}

/// Returns the matching pins of all pages, and the number of pins that were read.
fn list(
    (state, tables, status_view): (&MemoryState, &StatusTables, &StatusView),
    filter: StatusFilter,
    selection: &PinSelection,
    limit: usize,
) -> (Vec<GlobalPinInfo>, usize) {
    let (mut infos, mut pins_read, mut from) = (Vec::new(), 0, Some(PinSeq(0)));
    while let Some(at) = from {
        let page = select_pins(state, tables, selection, status_view, (at, limit)).unwrap();
        assert!(page.items.len() <= limit);
        pins_read += page.items.len();
        tables.read(|tables| {
            let shown = page
                .items
                .iter()
                .map(|pin| status_view.pin_status(pin, tables));
            infos.extend(shown.filter_map(|info| apply_filter(filter, info)));
        });
        from = page.next;
    }
    (infos, pins_read)
}

proptest! {
    #[test]
    fn status_bitmaps_match_full_scan(
        world in world(),
        picked in prop::sample::subsequence(TrackerStatus::ALL.to_vec(), 1..4),
        local in any::<bool>(),
        limit in 1usize..9,
    ) {
        let state = world.state();
        let tables = world.tables(StateHeader::load(&state).unwrap().rev);
        let status_view = world.status_view(&state, local);
        let filter = StatusFilter::new(&picked);
        let parts = (&state, &tables, &status_view);
        let (all, _) = list(parts, filter, &PinSelection::All, limit);
        let (found, _) = list(parts, filter, &PinSelection::for_filter(filter), limit);
        prop_assert_eq!(found, all);
    }
}

proptest! {
    #[test]
    fn request_bitmaps_match_full_scan(world in world()) {
        let world = World { behind: vec![0; 3], ..world };
        let state = world.state();
        let tables = world.tables(StateHeader::load(&state).unwrap().rev);
        let status_view = world.status_view(&state, false);
        let replicas = ReplicaIndex::default();
        let holders = query::holders_page(&state, PinSeq(0), 100).unwrap().items;
        replicas.update(holders.into_iter().map(|(seq, holders)| (seq, Some((holders, false)))));
        let sources = StatusSources {
            tables: tables.clone(),
            replicas,
            status_view: Arc::new(status_view.clone()),
        };
        let pins = query::pins(&state, PinSeq(0), 100, &|_| true).unwrap().items;
        let status_of = |pin: &Pin| {
            let info = tables.read(|tables| status_view.pin_status(pin, tables));
            let minimum = minimum_replicas(pin.spec.holders(), status_view.peers.len());
            RequestStatus::from_copies(info.peer_map.values().map(|peer| peer.status), minimum)
        };
        for status in [RequestStatus::Queued, RequestStatus::Pinning, RequestStatus::Pinned] {
            let found = sources.pins_with_status(&state, &[status], 0).unwrap();
            let matching = pins.iter().filter(|pin| status_of(pin) == Some(status));
            let expected: RoaringBitmap = matching.map(|pin| pin.seq.segment_and_offset().1).collect();
            prop_assert_eq!(found, expected, "{:?}", status);
        }
    }
}

#[test]
fn status_filter_reads_only_matching_pins() {
    let mut phases = vec![vec![Some(PinPhase::Pinned); usize::from(PINS)]; usize::from(PEERS)];
    phases[1][7] = Some(PinPhase::PinError);
    let world = World {
        pins: vec![vec![]; usize::from(PINS)],
        phases,
        behind: vec![0; 3],
        silent: vec![false; 3],
    };
    let state = world.state();
    let tables = world.tables(StateHeader::load(&state).unwrap().rev);
    let status_view = world.status_view(&state, false);
    let parts = (&state, &tables, &status_view);
    for (text, passing, pins_read) in [
        ("error", 1, 1),
        ("pin_error,queued,pinning", 1, 1),
        ("queued", 0, 0),
        ("pinned", PINS.into(), PINS.into()),
    ] {
        let filter = StatusFilter::parse(text).unwrap();
        let (found, read) = list(parts, filter, &PinSelection::for_filter(filter), 5);
        assert_eq!((found.len(), read), (passing, pins_read), "{text}");
    }
}
