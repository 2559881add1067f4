//! Tests of the texts, severities and duration of problems.

use ipfs_cluster_protocol::{
    api::{failure::NOT_FROM_NODE, overview::PinClasses},
    id::LogIndex,
};
use ipfs_cluster_tests::stubs::{cid, peer};

use super::*;
use crate::status::replicas::MemberPins;

const NOW: Timestamp = Timestamp(1_000_000_000_000);

fn storage(free: u64, limit_key: Option<&str>) -> Storage {
    Storage {
        free,
        total: Some(4_000_000_000_000),
        limit_key: limit_key.map(str::to_owned),
    }
}

fn member(n: u8) -> MemberSituation {
    MemberSituation {
        peer: Some(peer(n)),
        name: format!("peer{n}"),
        is_up: true,
        storage: Some(storage(3 << 40, None)),
        ..MemberSituation::default()
    }
}

fn healthy() -> Situation {
    Situation {
        now: NOW,
        local_name: "peer1".to_owned(),
        has_quorum: true,
        voters: (1..=3).map(|n| (format!("peer{n}"), true)).collect(),
        members: (1..=3).map(member).collect(),
        counts: Some(Arc::default()),
        repair: Some(RepairReport {
            leader: Some(peer(1)),
            enabled: true,
            ..RepairReport::default()
        }),
        ..Situation::default()
    }
}

fn counts(classes: PinClasses, pins: &[(u8, MemberPins)]) -> Option<Arc<ReplicaCounts>> {
    let members = pins.iter().map(|(n, pins)| (peer(*n), *pins)).collect();
    Some(Arc::new(ReplicaCounts {
        classes,
        members,
        ..ReplicaCounts::default()
    }))
}

/// Returns code, severity, message and hint of the problems.
fn problems(change: impl FnOnce(&mut Situation)) -> Vec<String> {
    let mut situation = healthy();
    change(&mut situation);
    let found = detect(&situation, &|_| None).into_iter();
    let text = |p: Problem| {
        format!(
            "{} {}: {} ({})",
            p.severity.as_str(),
            p.code,
            p.message,
            p.hint
        )
    };
    found.map(text).collect()
}

#[test]
fn healthy_cluster_has_no_problems() {
    assert_eq!(problems(|_| {}), [""; 0]);
}

#[test]
fn message_of_a_down_peer_follows_the_repair() {
    let down = |repair_at: u64, pins, awaited_until| {
        problems(move |s| {
            s.members[1].is_up = false;
            s.members[1].down_since = Some(Timestamp(NOW.0 - 252_000));
            s.members[1].awaited_until = awaited_until;
            s.repair.as_mut().unwrap().peers.push(RepairPeer {
                peer: peer(2),
                state: String::new(),
                since: Time::ZERO,
                repair_at: match repair_at {
                    0 => Time::ZERO,
                    ms => Time::from(NOW.plus_ms(ms)),
                },
                pins,
                name: "peer2".to_owned(),
                moved: 0,
                no_target: 0,
                seconds: None,
                obstacle: String::new(),
            });
        })
    };
    assert_eq!(
        down(48_000, 802_930, None),
        [
            "warning peer_down: peer2 has been down for 4m12s; repair of its 802,930 pins \
             starts in 48s (start peer2, or postpone the repair: ipfs-cluster-ctl peers cordon \
             peer2 --for 1h)"
        ]
    );
    assert_eq!(
        down(0, 28_963, None),
        [
            "warning peer_down: peer2 has been down for 4m12s; 28,963 pins are left to repair \
             (start peer2, or remove it if it is lost for good: ipfs-cluster-ctl peers rm \
             peer2)"
        ]
    );
    assert!(down(0, 0, None)[0].starts_with("warning peer_down: peer2 has been down for 4m12s ("));
    assert!(
        down(0, 5, Some(Timestamp(1_000_003_600_000)))[0].starts_with(
            "info peer_down: peer2 has been down for 4m12s; the repair waits for it until 02:46 UTC"
        )
    );
}

#[test]
fn problems_of_this_peer_and_quorum_are_critical() {
    let found = problems(|s| {
        s.has_quorum = false;
        s.voters[1].1 = false;
        s.voters[2].1 = false;
        s.stalled = vec![("tracker", Duration::from_secs(64))];
        s.replay = Some(1113);
    });
    assert_eq!(
        found,
        [
            "critical task_stalled: task \"tracker\" of peer1 has made no progress for 1m4s \
             (restart the peer and keep its log)",
            "critical quorum_lost: pins are read-only: 2 of 3 voters do not respond: peer2 and \
             peer3 (start them, or run `ipfs-cluster-service doctor` there; if they are lost for \
             good, stop the remaining peers and continue with one of them: ipfs-cluster-service \
             raft recover)",
            "warning recovering: peer1 is not ready: 1,113 log entries are left to replay \
             (restore the quorum first)",
        ]
    );
    let fenced = problems(|s| {
        s.has_quorum = false;
        s.fenced = Some((Epoch(1), Epoch(7)));
    });
    assert_eq!(fenced.len(), 1);
    let text = "critical fenced: this peer is in epoch 1, the cluster in epoch 7 (";
    assert!(fenced[0].starts_with(text), "{fenced:?}");
}

#[test]
fn unavailable_pins_name_their_peer() {
    let found = problems(|s| {
        let classes = PinClasses {
            unavailable: 3,
            failing: 1,
            ..PinClasses::default()
        };
        let pins = MemberPins {
            unavailable: 3,
            ..MemberPins::default()
        };
        s.members[1].is_up = false;
        s.counts = counts(classes, &[(1, MemberPins::default()), (2, pins)]);
        s.pin_error = Some(PinFailure::parse("no progress for 2m0s"));
    });
    assert_eq!(
        found[0],
        "critical pins_unavailable: 3 pins cannot be read: peer2, which stores them, is down \
         (start peer2, or list the pins: ipfs-cluster-ctl pin ls --replicas unavailable)"
    );
    assert_eq!(
        found[2],
        "info pins_failing: 1 pin cannot be fetched; last error: no progress for 2m0s (start \
         an IPFS node that has the content, or list the pins: ipfs-cluster-ctl status \
         --failing)"
    );
}

#[test]
fn faulty_proxy_says_nothing_about_the_content() {
    let found = problems(|s| {
        let mut counts = ReplicaCounts::default();
        (counts.classes.failing, counts.unfetchable) = (1, 1);
        s.counts = Some(Arc::new(counts));
        s.pin_error = Some(PinFailure::parse(NOT_FROM_NODE));
    });
    let text = "no peer can pin the content";
    assert!(
        found[0].contains(text) && found[0].contains("each proxy"),
        "{found:?}"
    );
}

#[test]
fn pins_without_any_copy_are_a_warning() {
    let found = problems(|s| {
        let classes = PinClasses {
            failing: 5,
            without_copy: 4,
            ..PinClasses::default()
        };
        let lost = ReplicaCounts {
            classes,
            unfetchable: 3,
            ..ReplicaCounts::default()
        };
        s.counts = Some(Arc::new(lost));
    });
    assert_eq!(
        found,
        [
            "warning pins_failing: 3 pins have no copy, and no peer can fetch the content (start \
             an IPFS node that has the content, or list the pins: ipfs-cluster-ctl status \
             --failing)"
        ]
    );
}

#[test]
fn unknown_state_is_never_ok() {
    let changes: [fn(&mut Situation); 4] = [
        |s| s.counts = None,
        |s| s.members.clear(),
        |s| (s.members[1].is_up, s.members[1].is_unknown) = (false, true),
        |s| {
            let pins = MemberPins {
                allocated: 1,
                ..MemberPins::default()
            };
            s.counts = counts(PinClasses::default(), &[(2, pins)]);
            s.members[1].lacks_status = true;
        },
    ];
    for change in changes {
        let found = problems(change);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(
            found[0].starts_with("warning status_unknown: "),
            "{found:?}"
        );
    }
}

#[test]
fn step_for_stuck_pins_begins_with_the_lost_ones() {
    let found = problems(|s| {
        let classes = PinClasses {
            unavailable: 1,
            lost: 1,
            ..PinClasses::default()
        };
        s.counts = counts(classes, &[]);
        s.repair.as_mut().unwrap().stuck = 1;
    });
    assert!(
        found[1].contains("first bring back the lost pins"),
        "{found:?}"
    );
}

#[test]
fn lost_pins_are_critical_and_named() {
    let found = problems(|s| {
        let classes = PinClasses {
            unavailable: 2,
            lost: 2,
            ..PinClasses::default()
        };
        s.counts = counts(classes, &[]);
        s.lost_pins = vec![("the\nsis".to_owned(), cid(1)), (String::new(), cid(2))];
    });
    let start = format!(
        "critical pins_lost: 2 pins have lost all copies: thesis ({}), {} (",
        cid(1),
        cid(2)
    );
    assert!(
        found.len() == 1 && found[0].starts_with(&start),
        "{found:?}"
    );
}

#[test]
fn full_disk_is_the_cause_of_an_unconfirmed_copy() {
    let found = problems(|s| {
        add_problem(ProblemCode::PinsLost, s);
        s.lost_errors = vec![vec![PinFailure::parse("write: No space left on device")]];
    });
    assert!(
        found[0].starts_with("critical pins_lost: 1 pin has no confirmed copy"),
        "{found:?}"
    );
    assert!(
        found[0].contains("No space left on device (check the free space"),
        "{found:?}"
    );
}

#[test]
fn failing_copy_below_the_minimum_is_a_warning() {
    let found = problems(|s| {
        let mut counts = ReplicaCounts::default();
        (counts.classes.failing, counts.stuck) = (1, 1);
        s.counts = Some(Arc::new(counts));
        s.pin_error = Some(PinFailure::parse("/ipfs/x is denied by the cluster"));
    });
    assert!(found[0].starts_with("warning pins_failing: 1 pin has too few copies"));
    assert!(found[0].contains("deny rm"), "{found:?}");
}

#[test]
fn pin_without_copy_hides_none_below_the_minimum() {
    let found = problems(|s| {
        let mut counts = ReplicaCounts::default();
        (counts.classes.failing, counts.unfetchable, counts.stuck) = (3, 1, 2);
        s.counts = Some(Arc::new(counts));
    });
    let text = "1 pin has no copy, and no peer can fetch the content; 2 pins have too few copies";
    assert!(found[0].contains(text), "{found:?}");
}

#[test]
fn full_peer_without_destination_names_only_its_limit() {
    let found = problems(|s| {
        s.members.truncate(1);
        s.members[0].storage = Some(storage(48_000_000_000, Some("the.key")));
    });
    let text = "warning disk_full: peer1 has 48 GB of 4.0 TB free below its limit (raise the.key on peer1)";
    assert_eq!(found, [text]);
}

/// Adds a problem to a healthy cluster.
#[expect(clippy::too_many_lines, reason = "one arm per problem")]
fn add_problem(code: ProblemCode, s: &mut Situation) {
    let mut counts = ReplicaCounts::default();
    let repair = s.repair.as_mut().unwrap();
    match code {
        ProblemCode::Recovering => s.replay = Some(0),
        ProblemCode::TaskStalled => s.stalled = vec![("tracker", Duration::ZERO)],
        ProblemCode::QuorumLost => s.has_quorum = false,
        ProblemCode::Fenced => s.fenced = Some((Epoch(1), Epoch(2))),
        ProblemCode::PinsLost => {
            counts.classes.lost = 1;
            s.lost_pins = vec![(String::new(), cid(1))];
        }
        ProblemCode::PinsUnavailable => counts.classes.unavailable = 1,
        ProblemCode::ContentLost => s.members[0].lost_pins = 1,
        ProblemCode::PeerDown => {
            (s.members[1].is_up, s.members[2].is_up) = (false, false);
            s.members[2].awaited_until = Some(NOW.plus_ms(1000));
        }
        ProblemCode::NoTarget => repair.stuck = 1,
        ProblemCode::DiskFull => s.members[0].storage = Some(Storage::default()),
        ProblemCode::IpfsUnreachable => s.members[0].ipfs_error = Some(String::new()),
        ProblemCode::RepairPaused => repair.paused = "2 members are down".to_owned(),
        ProblemCode::ClockOff => s.members[0].clock_ahead_ms = 60_000,
        ProblemCode::PinsFailing => {
            counts.classes.failing = 1;
            s.pin_error = Some(PinFailure::parse("/ipfs/x is denied by the cluster"));
        }
        ProblemCode::Certificate => {
            let (message, hint) = (String::new(), "replace the file".to_owned());
            s.members[0].certificate = Some(CertificateProblem { message, hint });
        }
        ProblemCode::Names
        | ProblemCode::Denylist
        | ProblemCode::SiteUnpinned
        | ProblemCode::Site
        | ProblemCode::Preview
        | ProblemCode::CatalogStale
        | ProblemCode::CatalogTooLarge
        | ProblemCode::FolderIncomplete
        | ProblemCode::RestoreUnfinished
        | ProblemCode::ShardsMissing
        | ProblemCode::OpenApi => {
            let hint = "publish it again, or let the cluster sign it: ipfs-cluster-ctl key import";
            s.reported = vec![(code, Finding::new("", Step::write(hint)))];
        }
        ProblemCode::StatusUnknown => s.members[1].is_unknown = true,
        ProblemCode::VerificationOverdue => {
            let (at, is_overdue) = (None, true);
            s.members[0].verified = Some(LastVerified { at, is_overdue });
        }
        ProblemCode::SharedStore => {
            s.members[1].store_fault = s.members[0].peer.clone().map(StoreFault::Shared)
        }
        ProblemCode::SinglePeer => {
            s.members.truncate(1);
            (s.misses_former_peers, s.pins) = (true, 1);
        }
        ProblemCode::SettingsDiffer => {
            s.members[0].report.settings =
                Some([("cluster.repair.grace".into(), "1s".into())].into());
            s.members[1].report.settings = Some([].into());
        }
        ProblemCode::IpfsUnwritable
        | ProblemCode::QueueStalled
        | ProblemCode::DhtUnreachable
        | ProblemCode::DamageRepaired
        | ProblemCode::OtherCluster
        | ProblemCode::HistoryDiffers
        | ProblemCode::IgnoredKey
        | ProblemCode::StoreLoading
        | ProblemCode::WritesInterrupted
        | ProblemCode::NotReplicated
        | ProblemCode::ReadsUnhashed
        | ProblemCode::MetricMissing
        | ProblemCode::Notifications => {
            let own = crate::monitor::OwnProblem::new(Severity::Warning, String::new(), "check it");
            s.members[0].report.problems.insert(code, own);
        }
        ProblemCode::PinsUnconfirmed => s.unconfirmed_pins = 1,
        ProblemCode::PinsBelowMinimum => s.pins_below_minimum = 2,
        ProblemCode::Unknown => {}
    }
    s.counts = Some(Arc::new(counts));
}

#[test]
fn missing_copies_have_one_problem() {
    let found = problems(|s| s.pins_below_minimum = 2).concat();
    let text = "warning pins_below_minimum: 2 pins have fewer copies than the minimum";
    assert!(found.starts_with(text), "{found}");
    for cause in [ProblemCode::ContentLost, ProblemCode::NoTarget] {
        let found = problems(|s| {
            add_problem(cause, s);
            s.pins_below_minimum = 2;
        });
        assert!(!found.concat().contains("pins_below_minimum"), "{found:?}");
    }
    let found = problems(|s| {
        let own = crate::monitor::OwnProblem::new(Severity::Warning, String::new(), "verify");
        let problems = &mut s.members[0].report.problems;
        problems.insert(ProblemCode::ContentLost, own);
        s.pins_below_minimum = 2;
    });
    assert!(found.concat().contains("pins_below_minimum"), "{found:?}");
}

#[test]
fn peer_that_counts_as_down_shows_its_own_problems() {
    for is_local in [false, true] {
        let found = problems(|s| {
            add_problem(ProblemCode::OtherCluster, s);
            (s.members[0].is_up, s.members[0].is_local) = (false, is_local);
        });
        assert_eq!(found.concat().contains("other_cluster"), is_local);
    }
}

#[test]
fn no_problem_offers_write_without_quorum() {
    for code in ProblemCode::ALL {
        let mut situation = healthy();
        add_problem(code, &mut situation);
        let found = detect(&situation, &|_| None);
        assert!(found.iter().any(|problem| problem.code == code), "{code}");
        situation.has_quorum = false;
        for Problem { hint, .. } in detect(&situation, &|_| None) {
            assert!(
                !hint.is_empty() && !causes::names_write(&hint),
                "{code}: {hint}"
            );
            assert!(!hint.contains("add a peer, free space"), "{hint}");
        }
    }
}

#[test]
fn disk_ipfs_and_clock_of_a_peer_are_checked() {
    let found = problems(|s| {
        s.members[2].storage = Some(storage(48_000_000_000, None));
        s.members[0].ipfs_error = Some("connection refused".to_owned());
        s.members[1].clock_ahead_ms = -42_000;
        s.members[1].lost_pins = 2;
    });
    assert_eq!(
        found,
        [
            "warning content_lost: peer2 lost content of 2 pins and tries to fetch it again (check the \
             disk of peer2, run `ipfs-cluster-ctl verify --wait` if this lasts, and list the pins: \
             ipfs-cluster-ctl status --filter unexpectedly_unpinned)",
            "warning disk_full: peer3 has 48 GB of 4.0 TB free (free space, or move its pins \
             away: ipfs-cluster-ctl peers drain peer3)",
            "warning ipfs_unreachable: peer1 cannot reach its IPFS node: connection refused \
             (start the IPFS node of peer1)",
            "warning clock_off: the clock of peer2 is 42s behind the others (synchronize \
             the clock of peer2 with NTP)",
        ]
    );
}

#[test]
fn severity_of_a_paused_repair_depends_on_its_cause() {
    let paused = |change: fn(&mut Situation, &mut RepairReport)| {
        problems(|s| {
            let mut repair = s.repair.take().unwrap();
            repair.urgent = 2;
            change(s, &mut repair);
            s.repair = Some(repair);
        })
    };
    let by_operator = paused(|s, _| s.paused_until = Some(Timestamp(NOW.0 + 60_000)));
    assert!(by_operator[0].starts_with(
        "warning repair_paused: repair is paused until 01:47 UTC, 2 pins are waiting ("
    ));
    let by_guard = paused(|_, repair| repair.paused = format!("2 members are down: {}", peer(3)));
    assert!(by_guard[0].starts_with(
        "warning repair_paused: repair is paused, 2 pins are waiting: 2 members are down: peer3 ("
    ));
    let by_configuration = paused(|_, repair| repair.enabled = false);
    assert!(by_configuration[0].starts_with("info repair_paused: repair is disabled"));
    let stuck = paused(|_, repair| repair.stuck = 5);
    assert!(
        stuck[0].starts_with(
            "warning no_target: the repair finds no peer for further replicas of 5 pins"
        )
    );
}

#[test]
fn start_of_a_problem_is_kept_until_it_ends() {
    let events = EventLog::new(LogIndex(0), NOW);
    let mut log = ProblemLog::default();
    let mut situation = healthy();
    situation.members[0].ipfs_error = Some("connection refused".to_owned());
    let first = log.update(&situation, &events);
    assert_eq!(first[0].since, Time::from(NOW));
    situation.now = NOW.plus_ms(130_000);
    let later = log.update(&situation, &events);
    assert_eq!(later[0].since, Time::from(NOW));
    assert!(later[0].message.contains("for 2m10s"), "{later:?}");
    situation.members[0].ipfs_error = None;
    assert!(log.update(&situation, &events).is_empty());
    assert!(log.0.is_empty());
}

#[test]
fn two_histories_have_one_procedure() {
    for has_quorum in [true, false] {
        let found = problems(|s| {
            add_problem(ProblemCode::HistoryDiffers, s);
            (s.members[2].is_up, s.voters[2].1, s.has_quorum) = (false, false, has_quorum);
            s.counts = Some(Arc::default());
        })
        .join("\n");
        assert!(found.contains("it may have the last copy"), "{found}");
        assert!(
            !found.contains("peers rm") && !found.contains("raft recover"),
            "{found}"
        );
    }
}

#[test]
fn copies_of_doubtful_members_are_not_counted() {
    problems(|s| {
        s.members[1].is_unknown = true;
        assert!(s.checked_classes().is_some());
        s.has_quorum = false;
        assert_eq!(s.checked_classes(), None);
    });
    problems(|s| {
        s.members[1].is_silent = true;
        assert_eq!(s.checked_classes(), None);
    });
}
