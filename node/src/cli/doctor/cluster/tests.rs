//! Tests of the findings about other peers.

use ipfs_cluster_protocol::id::{Epoch, Incarnation};

use super::{super::Outcome, *};

const CLUSTER: ClusterId = ClusterId([1; 16]);

fn contact(reached: usize) -> Contact {
    Contact {
        id: KeyPair::generate().peer_id(),
        reached,
        other_secret: None,
        unreachable: vec![],
        hello: None,
        knows_this_peer: None,
        clock_ahead_ms: None,
    }
}

fn own() -> OwnState {
    OwnState {
        id: None,
        identity: Some(ClusterIdentity {
            cluster: CLUSTER,
            epoch: Epoch(1),
            incarnation: Incarnation(1),
        }),
        former_cluster: None,
    }
}

/// Returns a member of a cluster that knows this peer, or not.
fn member(cluster: ClusterId, epoch: u64, knows_this_peer: bool) -> Contact {
    Contact {
        hello: Some(Hello {
            cluster: Some(cluster),
            epoch: Epoch(epoch),
            ..Hello::default()
        }),
        knows_this_peer: Some(knows_this_peer),
        ..contact(1)
    }
}

#[test]
fn addresses_are_grouped_by_peer() {
    let (one, two) = (KeyPair::generate().peer_id(), KeyPair::generate().peer_id());
    let texts = [
        format!("/ip4/192.0.2.1/tcp/9096/p2p/{one}"),
        format!("/ip4/192.0.2.2/tcp/9096/p2p/{two}"),
        format!("/dns4/a.example/tcp/9096/p2p/{one}"),
        format!("/ip4/192.0.2.1/tcp/9096/p2p/{one}"),
        "/ip4/192.0.2.3/tcp/9096".to_owned(),
    ];
    let addresses: Vec<Multiaddr> = texts.iter().map(|text| text.parse().unwrap()).collect();
    let peers = group_by_peer(addresses.iter(), Some(&two));
    assert_eq!(peers.len(), 1);
    let found: Vec<String> = peers[0].addresses.iter().map(ToString::to_string).collect();
    assert_eq!(
        found,
        ["/ip4/192.0.2.1/tcp/9096", "/dns4/a.example/tcp/9096"]
    );
}

#[test]
fn dial_cause_has_no_address() {
    let text = "/ip4/192.0.2.1/tcp/9096: Connection refused (os error 111)";
    let cause = dial_cause(&DialError::Unreachable(text.to_owned()));
    assert_eq!(cause, "connection refused");
}

#[test]
fn silent_peer_fails_and_single_address_warns() {
    let address: Multiaddr = "/ip4/192.0.2.1/tcp/9096".parse().unwrap();
    let unreachable = vec![(address, "connection refused".to_owned())];
    for (reached, outcome) in [(0, Outcome::Failure), (1, Outcome::Warning)] {
        let contact = Contact {
            unreachable: unreachable.clone(),
            ..contact(reached)
        };
        let names = Names::from([(contact.id.clone(), "peer2".to_owned())]);
        let found = reachable_findings(&[contact], &names);
        assert_eq!((found.len(), found[0].outcome), (1, outcome));
        assert!(found[0].text.starts_with("peer2 "), "{found:?}");
    }
}

#[test]
fn local_addresses_of_healthy_peer_are_ignored() {
    let found = |reached, addresses: &[&str]| {
        let refused = |text: &&str| (text.parse().unwrap(), "connection refused".to_owned());
        let contact = Contact {
            unreachable: addresses.iter().map(refused).collect(),
            ..contact(reached)
        };
        let found = reachable_findings(&[contact], &Names::new());
        found
            .iter()
            .map(|finding| finding.outcome)
            .collect::<Vec<_>>()
    };
    let local = ["/ip4/127.0.0.1/tcp/9096", "/ip4/172.17.0.1/tcp/9096"];
    assert_eq!(found(1, &local), [Outcome::Ok]);
    assert_eq!(found(1, &["/ip4/192.0.2.1/tcp/9096"]), [Outcome::Warning]);
    assert_eq!(found(0, &local), [Outcome::Failure]);
    assert_eq!(found(0, &local[..1]), [Outcome::Failure]);
}

#[test]
fn wrong_clock_is_named() {
    let clocks = |offsets: &[i64]| {
        let contacts = offsets.iter().map(|ahead| Contact {
            clock_ahead_ms: Some(*ahead),
            ..contact(1)
        });
        let contacts: Vec<Contact> = contacts.collect();
        let names = contacts.iter().zip(2..);
        let names = names.map(|(contact, n)| (contact.id.clone(), format!("peer{n}")));
        let found = clock_findings(&contacts, &names.collect());
        found.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(clocks(&[]), [""; 0]);
    assert_eq!(
        clocks(&[7_200_000, 300]),
        [
            "ok    clock     the clock agrees with 1 peer",
            "warn  clock     the clock of peer2 is 2h ahead of the others. next: synchronize \
             the clock of peer2 with NTP"
        ]
    );
    assert_eq!(
        clocks(&[42_000, 42_100]),
        [
            "FAIL  clock     the clock of this machine is 42s behind the other peers. next: \
             synchronize it with NTP"
        ]
    );
    assert_eq!(
        clocks(&[-42_000]),
        [
            "FAIL  clock     the clocks of this machine and of peer2 differ by 42s. next: \
             synchronize both with NTP"
        ]
    );
    assert_eq!(clocks(&[-42_000, 42_000]).len(), 3);
}

#[test]
fn outdated_state_fails_with_its_reason() {
    let text = |own: &OwnState, contacts: &[Contact]| state_finding(own, contacts).to_string();
    let current = member(CLUSTER, 1, true);
    let found = text(&own(), &[current.clone(), member(CLUSTER, 1, false)]);
    assert!(found.starts_with("ok "), "{found}");
    assert!(text(&own(), &[]).starts_with("ok "));
    let found = text(&own(), &[member(CLUSTER, 7, true), current.clone()]);
    assert!(found.contains("epoch 1, the cluster in epoch 7"), "{found}");
    let removed = member(CLUSTER, 1, false);
    let found = text(&own(), &[removed.clone(), removed, current]);
    assert!(found.contains("was removed from cluster"), "{found}");
    let found = text(&own(), &[member(ClusterId([2; 16]), 1, false)]);
    assert!(found.contains("has the state of cluster"), "{found}");
    let left = OwnState {
        former_cluster: Some(CLUSTER),
        ..own()
    };
    assert!(text(&left, &[]).contains("is not a member"));
    let new = OwnState {
        identity: None,
        ..own()
    };
    assert!(text(&new, &[]).starts_with("ok "));
}
