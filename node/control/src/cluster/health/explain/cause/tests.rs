//! Tests of the causes with the texts that operators read.

use ipfs_cluster_tests::stubs::cid;

use super::*;

const NOW: Timestamp = Timestamp(1_000_000_000_000);

fn holder(n: u8, status: ReplicaStatus) -> HolderFacts {
    HolderFacts {
        name: format!("peer{n}"),
        status,
        copy: match status {
            Pinned => CopyState::Whole,
            _ => CopyState::Fetching,
        },
        is_draining: false,
        since: Some(Timestamp(NOW.0 - 252_000)),
        failed: 0,
        blocks: Some(0),
        pins_ahead: None,
        error: String::new(),
        search_error: None,
        full_disk: None,
    }
}

/// Returns a pin on peer1 and peer2, with peer3 as another candidate.
fn facts(statuses: [ReplicaStatus; 2]) -> Facts {
    Facts {
        cid: cid(1),
        now: NOW,
        rule: Some(Holders::Allocated { min: 2, max: 2 }),
        members: 3,
        voters: (1..=3).map(|n| (format!("peer{n}"), true)).collect(),
        has_leader: true,
        was_lost: false,
        doubted: None,
        kind: PinKind::Plain,
        limit_hint: None,
        holders: vec![holder(1, statuses[0]), holder(2, statuses[1])],
        candidates: vec![("peer3".to_owned(), None)],
        has_lost_holder: false,
        target_copies: 2,
        foreign_factors: None,
        repair: RepairFacts::Active,
        max_size: None,
        unmet_rule: None,
    }
}

/// Returns class, cause, message and hint.
fn text(facts: &Facts) -> String {
    let Explained {
        class,
        cause,
        message,
        hint,
    } = explain(facts);
    let class = class.map_or("-", ReplicaClass::as_str);
    format!("{class} {cause}: {message} ({hint})")
}

use ReplicaStatus::{Down, Fetching, IpfsUnreachable, Pinned, Queued, Waiting};

#[test]
fn pin_with_its_minimum_is_replicated() {
    let mut facts = facts([Pinned, Pinned]);
    facts.has_leader = false;
    assert_eq!(
        text(&facts),
        "replicated replicated: 2 peers have the content ()"
    );
    facts.has_leader = true;
    facts.rule = None;
    let hint = format!("pin it: ipfs-cluster-ctl pin add {}", cid(1));
    assert_eq!(
        text(&facts),
        format!("- not_pinned: the CID is not pinned ({hint})")
    );
    facts.rule = Some(Holders::NoPeer);
    facts.holders.clear();
    assert!(text(&facts).starts_with("replicated replicated: the parts of the content"));
    facts.rule = Some(Holders::Everywhere);
    assert_eq!(facts.tally().minimum(), 2);
    facts.members = 1;
    assert_eq!(facts.tally().minimum(), 1);
}

#[test]
fn lost_quorum_names_silent_voters() {
    let mut facts = facts([Pinned, Down]);
    facts.voters[1].1 = false;
    assert!(text(&facts).starts_with("under_replicated peer_down: "));
    facts.voters[2].1 = false;
    assert_eq!(
        text(&facts),
        "under_replicated quorum_lost: pins are read-only: 2 of 3 voters do not respond: peer2 and \
         peer3 (start them, or run `ipfs-cluster-service doctor` there; if they are lost for good, \
         stop the remaining peers and continue with one of them: ipfs-cluster-service raft recover)"
    );
}

#[test]
fn missing_targets_are_listed_with_their_obstacles() {
    let mut facts = facts([Pinned, Down]);
    facts.candidates = vec![
        ("peer3".to_owned(), Some(Obstacle::Cordoned)),
        ("peer4".to_owned(), Some(Obstacle::NoFreeSpace)),
    ];
    assert_eq!(
        text(&facts),
        "under_replicated no_target: the pin needs 2 peers, only 1 can store it: peer2 is down, \
         peer3 is cordoned, peer4 has no free space (start peer2)"
    );
    facts.holders.pop();
    facts.has_lost_holder = true;
    let end = "(add a peer, free space, or lower the minimum factor)";
    assert!(text(&facts).ends_with(end), "{}", text(&facts));
    facts.rule = Some(Holders::Allocated { min: 1, max: 2 });
    let expected = format!(
        "replicated replicated: 1 peer has the content; the repair needs 2 peers, only 1 can store it: peer3 is \
         cordoned, peer4 has no free space (add a peer, free space, or lower the factors: \
         ipfs-cluster-ctl pin set --replication-max 1 {})",
        cid(1)
    );
    assert_eq!(text(&facts), expected);
}

#[test]
fn stuck_drain_of_a_shard_names_its_root() {
    let mut facts = facts([Pinned, Pinned]);
    facts.candidates.clear();
    (facts.holders[1].is_draining, facts.foreign_factors) = (true, Some(Unplaced::Shard));
    let end = "only 1 can store it: peer2 is draining (add a peer, free space, or lower the \
               factors of its root with `pin set --replication-max N`)";
    assert!(text(&facts).ends_with(end), "{}", text(&facts));
}

#[test]
fn silent_peer_or_ipfs_node_is_the_cause() {
    let facts_down = facts([Pinned, Down]);
    assert_eq!(
        text(&facts_down),
        "under_replicated peer_down: peer2, which should store the content, is down for 4m12s (start \
         peer2)"
    );
    let mut facts = facts([Fetching, IpfsUnreachable]);
    facts.holders[1].error = "connection refused".to_owned();
    assert_eq!(
        text(&facts),
        "pending ipfs_unreachable: peer2 cannot reach its IPFS node: connection refused (start the \
         IPFS node of peer2)"
    );
    facts.holders[1].copy = CopyState::Whole;
    assert!(text(&facts).starts_with("unavailable ipfs_unreachable: "));
}

#[test]
fn full_disk_counts_unless_content_arrives() {
    let mut facts = facts([Pinned, Waiting]);
    facts.holders[1].full_disk = Some(Storage {
        free: 48_000_000_000,
        total: Some(4_000_000_000_000),
        limit_key: None,
    });
    facts.holders[1].failed = 3;
    assert_eq!(
        text(&facts),
        "pending disk_full: peer2 has 48 GB of 4.0 TB free (free space, or move its pins away: \
         ipfs-cluster-ctl peers drain peer2)"
    );
    facts.holders[1].status = Fetching;
    facts.holders[1].blocks = Some(1);
    assert!(
        text(&facts).starts_with("pending fetching: peer2 fetches the content, 1 block so far")
    );
}

#[test]
fn paused_repair_matters_after_a_removal_only() {
    let mut facts = facts([Pinned, Queued]);
    facts.repair = RepairFacts::PausedUntil(NOW.plus_ms(60_000));
    assert!(text(&facts).starts_with("pending queued: peer2 will fetch the content next"));
    facts.holders.pop();
    facts.has_lost_holder = true;
    assert_eq!(
        text(&facts),
        "under_replicated repair_paused: a peer with a replica was removed, and the repair is paused \
         until 01:47 UTC (resume it: ipfs-cluster-ctl repair resume)"
    );
    facts.repair = RepairFacts::Active;
    assert!(text(&facts).starts_with("under_replicated queued: the repair will select"));
}

#[test]
fn failed_search_is_not_taken_for_missing_content() {
    let mut facts = facts([Waiting, Waiting]);
    for holder in &mut facts.holders {
        holder.failed = 1;
        holder.search_error = Some("not connected to the DHT".to_owned());
    }
    assert_eq!(
        text(&facts),
        "pending no_provider: the search of peer1 and peer2 has failed: not connected to the DHT \
         (check the DHT and the routers on that peer: ipfs-cluster-service doctor)"
    );
    facts.holders[1].search_error = None;
    assert!(text(&facts).contains("no IPFS node in reach provides this content"));
}

#[test]
fn unreadable_links_need_other_content() {
    use ipfs_cluster_protocol::content::{
        DAG_CBOR, DAG_JOSE, DAG_JSON, DAG_PB, GIT_RAW, hash::build_cid, links::links,
    };
    for codec in [0x90, DAG_PB, DAG_CBOR, DAG_JSON, DAG_JOSE, GIT_RAW] {
        let block = build_cid(1, codec, 0x12, 32, b"\xff\xfe").unwrap();
        let error = links(&block, b"\xff\xfe").unwrap_err();
        let mut facts = facts([Waiting, Waiting]);
        for holder in &mut facts.holders {
            (holder.failed, holder.error) = (1, format!("{block}: {error}"));
        }
        let hint = explain(&facts).hint;
        assert!(hint.contains("pin corrected content"), "{error}: {hint}");
    }
}

#[test]
fn attempts_show_whether_a_provider_exists() {
    let mut facts = facts([Fetching, Waiting]);
    for holder in &mut facts.holders {
        holder.failed = 6;
        holder.error = "no progress for 2m0s".to_owned();
    }
    let hint = "(connect an IPFS node that has the content, or add it again: ipfs-cluster-ctl add \
                FILE)";
    assert_eq!(
        text(&facts),
        format!(
            "pending no_provider: peer1 and peer2 received no block: no IPFS node in reach provides \
             this content {hint}"
        )
    );
    facts.holders[1].blocks = Some(1200);
    assert_eq!(
        text(&facts),
        format!(
            "pending fetch_stalled: peer2 received 1,200 blocks and then failed: no progress for 2m0s \
             {hint}"
        )
    );
    facts.holders[0].blocks = Some(5);
    assert!(text(&facts).starts_with("pending fetching: peer1 fetches the content, 5 blocks"));
    facts.holders[1].blocks = Some(0);
    facts.holders[0].blocks = Some(0);
    facts.holders[1].error = "merkledag: not found".to_owned();
    assert!(text(&facts).contains("received no block: merkledag: not found"));
    facts.holders[1].error = "no progress for 2m0s; found no provider".to_owned();
    assert!(text(&facts).contains("received no block: no IPFS node in reach"));
    facts.holders[1].error = "no progress for 2m0s; gateway g: 404; found no provider".to_owned();
    assert!(text(&facts).contains("received no block: gateway g: 404 ("));
    facts.holders[0].blocks = Some(5);
    assert!(text(&facts).contains("so far; the last attempt stalled: gateway g: 404 ("));
}

#[test]
fn silent_peer_is_no_cause_without_provider() {
    let mut facts = facts([Waiting, Down]);
    facts.candidates.clear();
    facts.holders[0].failed = 1;
    let text = text(&facts);
    assert!(
        text.starts_with("pending no_provider: peer1 received no block: "),
        "{text}"
    );
}

#[test]
fn queued_pin_has_a_position() {
    let mut facts = facts([Queued, Queued]);
    facts.holders[0].pins_ahead = Some(12_003);
    assert_eq!(
        text(&facts),
        "pending queued: peer1 and peer2 will fetch 12,003 other pins first (wait until the content \
         has arrived)"
    );
}

#[test]
fn long_lists_of_names_are_cut() {
    assert_eq!(list(&["a", "b", "c"], "and"), "a, b and c");
    assert_eq!(
        list(&["a", "b", "c", "d", "e", "f"], "and"),
        "a, b, c, d, e, …"
    );
}

#[test]
fn lost_pin_is_unavailable_until_copy_returns() {
    let mut facts = facts([Fetching, Queued]);
    facts.was_lost = true;
    assert!(text(&facts).starts_with("unavailable lost: all copies are lost"));
    facts.holders[0] = holder(1, Pinned);
    assert!(text(&facts).starts_with("pending queued: "));
}

#[test]
fn pin_that_a_full_disk_cannot_confirm_is_not_called_lost() {
    let mut facts = facts([Waiting, Waiting]);
    facts.was_lost = true;
    facts.holders[1].error = "no space left on device".to_owned();
    let start = "unavailable disk_full: no peer confirms a copy, and peer2 fails";
    assert!(text(&facts).starts_with(start), "{}", text(&facts));
    facts.holders[1].error = "IPFS request failed (is it running?) (pin/add). Code 403".to_owned();
    let text = text(&facts);
    assert!(
        text.contains("no peer confirms a copy") && text.contains("each proxy"),
        "{text}"
    );
}

#[test]
fn request_that_a_proxy_drops_is_the_cause() {
    let mut facts = facts([Waiting, Waiting]);
    facts.holders[1].error =
        "IPFS request failed (is it running?) (pin/update). Code 502".to_owned();
    assert!(text(&facts).contains("each proxy"), "{}", text(&facts));
}

#[test]
fn error_of_storage_limit_names_its_key() {
    let mut facts = facts([Waiting, Waiting]);
    let key = ipfs_cluster_ipfs::embedded::STORAGE_LIMIT_KEY;
    facts.holders[0].failed = 1;
    facts.holders[0].error = format!("the IPFS store is full; raise {key}");
    assert_eq!(explain(&facts).hint, format!("raise {key} on peer1"));
}

/// Returns facts that have a cause.
fn facts_with_cause(cause: PinCause) -> Facts {
    let mut facts = facts([Queued, Queued]);
    let first = &mut facts.holders[0];
    match cause {
        PinCause::NotPinned => facts.rule = None,
        PinCause::Lost => facts.was_lost = true,
        PinCause::TooLarge => {
            first.error = PinFailure::TooLarge(5).to_string();
            facts.max_size = Some(5);
        }
        PinCause::RuleUnmet => facts.unmet_rule = Some((String::new(), "add a peer".to_owned())),
        PinCause::QuorumLost => facts.has_leader = false,
        PinCause::NoTarget => facts.rule = Some(Holders::Allocated { min: 4, max: 4 }),
        PinCause::PeerDown => first.status = Down,
        PinCause::IpfsUnreachable => first.status = IpfsUnreachable,
        PinCause::DiskFull => (first.failed, first.full_disk) = (1, Some(Storage::default())),
        PinCause::RepairPaused => {
            facts.has_lost_holder = true;
            facts.repair = RepairFacts::PausedUntil(NOW);
        }
        PinCause::NoProvider => first.failed = 1,
        PinCause::FetchStalled => (first.failed, first.blocks) = (1, Some(5)),
        PinCause::Fetching => first.status = Fetching,
        PinCause::Replicated => facts.holders = vec![holder(1, Pinned), holder(2, Pinned)],
        PinCause::Queued | PinCause::Unknown => {}
    }
    facts
}

#[test]
fn no_cause_offers_write_without_quorum() {
    for cause in PinCause::ALL {
        let mut facts = facts_with_cause(cause);
        assert_eq!(explain(&facts).cause, cause);
        (facts.voters[1].1, facts.voters[2].1) = (false, false);
        let hint = explain(&facts).hint;
        assert!(
            !causes::names_write(&hint) && !hint.contains("add a peer"),
            "{cause}: {hint}"
        );
    }
}
