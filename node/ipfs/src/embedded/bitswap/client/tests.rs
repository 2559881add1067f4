use ipfs_cluster_tests::stubs::{cid, peer};

use super::*;

/// Returns a client with connected members.
fn client(peers: u8) -> (Client, SessionId) {
    let mut client = Client::default();
    assert_eq!(client.set_members((0..peers).map(peer).collect()), []);
    for n in 0..peers {
        assert_eq!(client.connected(&peer(n), false), []);
    }
    let session = client.open_session(SessionScope::AllPeers);
    (client, session)
}

fn wanted(client: &mut Client, n: u32, session: SessionId) -> Vec<WantlistUpdate> {
    let (waiter, _) = oneshot::channel();
    let mut updates = client.want(cid(n), session, waiter);
    updates.sort_by(|a, b| a.0.cmp(&b.0));
    updates
}

fn block(p: u8, n: u32) -> WantlistUpdate {
    (peer(p), want_entry(cid(n), WantKind::Block))
}

fn have(p: u8, n: u32) -> WantlistUpdate {
    (peer(p), want_entry(cid(n), WantKind::Have))
}

#[test]
fn all_members_are_queried_but_one_sends_block() {
    let (mut client, session) = client(3);
    let updates = wanted(&mut client, 1, session);
    assert_eq!(updates.len(), 3);
    assert!((0..3).all(|p| updates.contains(&have(p, 1))));
    assert_eq!(client.dont_have_received(&peer(0), &cid(1)), []);
    assert_eq!(client.have_received(&peer(1), &cid(1)), [block(1, 1)]);
    assert_eq!(
        client.have_received(&peer(2), &cid(1)),
        [],
        "another peer sends the block"
    );
    let (waiters, cancels) = client.complete(&cid(1), Some(&peer(1)));
    assert_eq!(waiters.len(), 1);
    assert_eq!(cancels.len(), 2);
    assert!(!cancels.iter().any(|(p, _)| *p == peer(1)));
}

#[test]
fn providers_of_all_waiting_sessions_get_the_want() {
    let (mut client, first) = client(0);
    let [searching, last] = [(); 2].map(|()| client.open_session(SessionScope::AllPeers));
    for session in [first, searching, last] {
        wanted(&mut client, 1, session);
    }
    client.close_session(first);
    client.connected(&peer(7), false);
    assert_eq!(client.provider_found(searching, &peer(7)), [block(7, 1)]);
    client.complete(&cid(1), Some(&peer(7)));
    assert_eq!(client.last_stranger(searching), Some(peer(7)));
}

#[test]
fn session_blocks_are_spread_over_sources() {
    let (mut client, session) = client(3);
    wanted(&mut client, 0, session);
    client.have_received(&peer(0), &cid(0));
    client.have_received(&peer(1), &cid(0));
    client.complete(&cid(0), Some(&peer(0)));
    let mut to = BTreeMap::new();
    for n in 1..=10 {
        for (peer, _) in wanted(&mut client, n, session) {
            *to.entry(peer).or_insert(0) += 1;
        }
    }
    assert_eq!(to, BTreeMap::from([(peer(0), 5), (peer(1), 5)]));
}

#[test]
fn idle_source_takes_blocks_from_busy_one() {
    let (mut client, session) = client(2);
    wanted(&mut client, 0, session);
    client.have_received(&peer(0), &cid(0));
    client.complete(&cid(0), Some(&peer(0)));
    for n in 1..=20 {
        let updates = wanted(&mut client, n, session);
        assert!(updates.contains(&block(0, n)));
        assert_eq!(
            updates.contains(&have(1, n)),
            n as usize > BUSY_SOURCE_BLOCKS,
            "{n}"
        );
    }
    let mut moved = 0;
    for n in 1..=20 {
        let updates = client.have_received(&peer(1), &cid(n));
        if !updates.is_empty() {
            assert_eq!(
                updates,
                [(peer(0), WantlistEntry::Cancel(cid(n))), block(1, n)]
            );
            moved += 1;
        }
    }
    assert_eq!(moved, 10);
    // After the second peer disconnects, the first one gets these requests again.
    let again = client.disconnected(&peer(1));
    assert_eq!(again.len(), 10);
    assert!(again.iter().all(|(p, _)| *p == peer(0)));
}

#[test]
fn source_lacking_block_or_disconnecting_is_replaced() {
    let (mut client, session) = client(3);
    wanted(&mut client, 1, session);
    client.have_received(&peer(0), &cid(1));
    client.have_received(&peer(1), &cid(1));
    client.have_received(&peer(2), &cid(1));
    let next = client.dont_have_received(&peer(0), &cid(1));
    assert_eq!(next.len(), 1);
    let second = next[0].0.clone();
    let third = client.disconnected(&second);
    assert_eq!(third.len(), 1);
    assert_ne!(third[0].0, second);
    assert_eq!(client.disconnected(&third[0].0), [], "no peer is connected");
    assert!(client.is_wanted(&cid(1)));
}

#[test]
fn newly_connected_peer_receives_open_wants() {
    let (mut client, session) = client(0);
    assert_eq!(wanted(&mut client, 1, session), []);
    assert_eq!(client.connected(&peer(7), true), [have(7, 1)]);
    assert_eq!(client.have_received(&peer(7), &cid(1)), [block(7, 1)]);
}

#[test]
fn stalled_block_is_rerequested_then_changes_source() {
    let (mut client, session) = client(2);
    wanted(&mut client, 1, session);
    client.have_received(&peer(0), &cid(1));
    assert_eq!(client.retry(&cid(1)), [have(1, 1), block(0, 1)]);
    assert_eq!(client.have_received(&peer(1), &cid(1)), []);
    assert!(client.retry(&cid(1)).contains(&block(1, 1)));
}

#[tokio::test(start_paused = true)]
async fn slow_sender_rarely_gets_a_request_twice() {
    let (mut client, session) = client(1);
    wanted(&mut client, 0, session);
    client.have_received(&peer(0), &cid(0));
    let mut repeats = Vec::new();
    for n in 1..=24 {
        tokio::time::advance(SENDING_TIME).await;
        wanted(&mut client, n, session);
        client.complete(&cid(n), Some(&peer(0)));
        if client.retry(&cid(0)) == [block(0, 0)] {
            repeats.push(n);
        }
    }
    assert_eq!(repeats, [12, 24]);
}

#[test]
fn silent_source_is_avoided_until_it_sends_block() {
    let (mut client, session) = client(2);
    wanted(&mut client, 0, session);
    client.have_received(&peer(0), &cid(0));
    wanted(&mut client, 1, session);
    client.complete(&cid(1), Some(&peer(1)));
    client.retry(&cid(0));
    for n in 2..5 {
        assert_eq!(wanted(&mut client, n, session), [block(1, n)]);
    }
    client.complete(&cid(0), Some(&peer(0)));
    assert_eq!(wanted(&mut client, 5, session), [block(0, 5)]);
}

#[test]
fn unrelated_peer_is_queried_only_as_provider() {
    let (mut client, session) = client(1);
    client.connected(&peer(1), false);
    client.connected(&peer(2), false);
    assert_eq!(wanted(&mut client, 1, session), [have(0, 1)]);
    assert_eq!(
        client.have_received(&peer(1), &cid(1)),
        [],
        "the peer was not asked"
    );
    assert_eq!(client.provider_found(session, &peer(1)), [block(1, 1)]);
    assert_eq!(client.retry(&cid(1)), [have(0, 1), block(1, 1)]);
    client.complete(&cid(1), Some(&peer(1)));
    assert_eq!(wanted(&mut client, 2, session), [block(1, 2)]);
    // A new session also asks the peer, because it sent a block.
    let other = client.open_session(SessionScope::AllPeers);
    assert_eq!(wanted(&mut client, 3, other), [have(0, 3), have(1, 3)]);
}

#[test]
fn visitor_is_queried_only_without_other_sender() {
    let (mut client, session) = client(1);
    client.connected(&peer(1), true);
    assert_eq!(wanted(&mut client, 1, session), [have(0, 1), have(1, 1)]);
    client.have_received(&peer(0), &cid(1));
    assert_eq!(client.connected(&peer(2), true), []);
    client.complete(&cid(1), Some(&peer(0)));
    for n in 2..20 {
        assert_eq!(wanted(&mut client, n, session), [block(0, n)]);
    }
}

#[test]
fn only_members_and_latest_strangers_are_queried() {
    let (mut client, session) = client(1);
    for n in 1..=100 {
        client.connected(&peer(n), true);
        if n <= 50 {
            client.prefer(&peer(n));
        }
    }
    let expected = (0..1).chain(19..=50).chain(69..=100).map(peer);
    let asked = wanted(&mut client, 1, session).into_iter().map(|(p, _)| p);
    assert_eq!(BTreeSet::from_iter(asked), expected.collect());
}

#[test]
fn named_peer_receives_open_wants() {
    let (mut client, session) = client(0);
    client.connected(&peer(1), false);
    client.connected(&peer(2), false);
    assert_eq!(wanted(&mut client, 1, session), []);
    assert_eq!(client.prefer(&peer(1)), [have(1, 1)]);
    assert_eq!(client.prefer(&peer(1)), []);
    assert_eq!(client.prefer(&peer(9)), [], "the peer is not connected");
    let members = BTreeSet::from([peer(1), peer(2)]);
    assert_eq!(client.set_members(members), [have(2, 1)]);
}

#[test]
fn outdated_provider_is_replaced_and_not_reused() {
    let (mut client, session) = client(0);
    for n in 1..=2 {
        client.connected(&peer(n), false);
    }
    wanted(&mut client, 1, session);
    assert_eq!(client.provider_found(session, &peer(1)), [block(1, 1)]);
    assert_eq!(client.provider_found(session, &peer(2)), []);
    assert_eq!(client.dont_have_received(&peer(1), &cid(1)), [block(2, 1)]);
    assert!(client.has_sender(&cid(1)));
    assert_eq!(wanted(&mut client, 2, session), [block(2, 2)]);
}

#[test]
fn session_for_members_asks_no_other_peer() {
    let (mut client, general) = client(2);
    client.connected(&peer(7), true);
    client.prefer(&peer(7));
    let session = client.open_session(SessionScope::Members);
    assert_eq!(wanted(&mut client, 1, session), [have(0, 1), have(1, 1)]);
    assert!(!client.requires_storage(&cid(1)));
    client.dont_have_received(&peer(0), &cid(1));
    assert!(!client.members_lack(&cid(1)));
    client.dont_have_received(&peer(1), &cid(1));
    assert!(client.members_lack(&cid(1)));
    assert_eq!(client.retry(&cid(1)), [have(0, 1), have(1, 1)]);
    // A pin of the same block asks all peers and stores the block.
    assert_eq!(wanted(&mut client, 1, general), [have(7, 1)]);
    assert!(client.requires_storage(&cid(1)));
    assert_eq!(client.complete(&cid(1), None).0.len(), 2);
}

#[test]
fn last_dropped_waiter_cancels_want() {
    let (mut client, session) = client(1);
    let (tx, rx) = oneshot::channel();
    client.want(cid(1), session, tx);
    let (tx, rx2) = oneshot::channel();
    assert_eq!(client.want(cid(1), session, tx), []);
    drop(rx);
    assert_eq!(client.waiter_dropped(&cid(1)), []);
    drop(rx2);
    assert_eq!(
        client.waiter_dropped(&cid(1)),
        [(peer(0), WantlistEntry::Cancel(cid(1)))]
    );
    assert!(!client.is_wanted(&cid(1)));
}

#[test]
fn unrequested_responses_are_ignored() {
    let (mut client, _) = client(1);
    assert_eq!(client.have_received(&peer(0), &cid(9)), []);
    assert_eq!(client.dont_have_received(&peer(0), &cid(9)), []);
    assert_eq!(client.retry(&cid(9)), []);
    assert!(client.complete(&cid(9), Some(&peer(0))).0.is_empty());
}
