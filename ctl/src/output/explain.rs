//! Text format of the explanation of a pin.

use std::{fmt::Write as _, time::Duration};

use ipfs_cluster_protocol::{
    api::claim::ClaimInfo,
    api::{
        explain::{ExplainedPeer, PinCandidate, PinCause, PinExplanation, ReplicaStatus},
        failure::PinFailure,
        overview::ReplicaClass,
        time::Time,
    },
    other_names::names_in,
    placement::RULES_KEY,
    time::Timestamp,
    units::{format_count, format_span},
};

use super::{
    network,
    table::{Align, Table, peer_label, printable},
    text::Text,
    units, wrap,
};

/// Text for an unknown value.
const UNKNOWN: &str = "-";

impl Text for PinExplanation {
    fn text(&self) -> String {
        render(self, units::now())
    }

    fn table(&self, width: usize) -> Option<String> {
        Some(wrap(&self.text(), width))
    }
}

fn without_pin(explained: &PinExplanation) -> String {
    let (state, next) = (printable(&explained.message), printable(&explained.hint));
    let state = state.trim_start_matches("the CID is ");
    let peers = candidates(&explained.candidates);
    format!("{}: {state}\nnext:  {next}\n\n{peers}", explained.cid)
}

fn render(explained: &PinExplanation, now: Timestamp) -> String {
    let mut out = explained.cid.to_string();
    let Some(pin) = &explained.pin else {
        return without_pin(explained);
    };
    if !pin.name.is_empty() {
        let _ = write!(out, " ({})", printable(&pin.name));
    }
    let class = explained.class.map_or(UNKNOWN, ReplicaClass::as_str);
    let class = match explained.cause {
        PinCause::Lost => "CRITICAL, lost".to_owned(),
        _ => class.replace('_', "-"),
    };
    let (replicas, minimum) = (explained.replicas, explained.minimum);
    let _ = match replicas > minimum {
        // The root of sharded content has no replicas.
        _ if minimum == 0 => write!(out, ": {class}"),
        true => write!(out, ": {class}, {replicas} replicas, minimum {minimum}"),
        false => write!(out, ": {class}, {replicas} of {minimum} replicas"),
    };
    if let Some(pinned_at) = pin.timestamp.timestamp() {
        let _ = write!(out, ", pinned {} ago", span(pinned_at, now));
    }
    if let Some(rules) = pin.metadata.as_ref().and_then(|m| m.get(RULES_KEY)) {
        let _ = write!(out, "\nrules: {}", printable(rules));
    }
    let _ = writeln!(out, "\ncause: {}", printable(&explained.message));
    if !explained.hint.is_empty() {
        let _ = writeln!(out, "next:  {}", printable(&explained.hint));
    }
    if let Some(discovery) = &explained.discovery {
        let _ = writeln!(out, "reach: {}", printable(&discovery.message));
        if !discovery.hint.is_empty() {
            let _ = writeln!(out, "next:  {}", printable(&discovery.hint));
        }
    }
    if let Some(browsers) = &explained.browsers {
        let _ = writeln!(out, "browsers: {}", printable(&browsers.message));
        if !browsers.hint.is_empty() {
            let _ = writeln!(out, "next:  {}", printable(&browsers.hint));
        }
    }
    let is_notable =
        |claim: &&ClaimInfo| pin.claims.is_some() || names_in(&claim.metadata).next().is_some();
    for claim in explained.claims.iter().filter(is_notable) {
        let (role, ending) = (
            printable(&claim.role),
            super::advice::with_flags(&printable(&claim.ending)),
        );
        let _ = writeln!(out, "claim: {role}; to end it, {ending}");
    }
    let count = pin.claims.as_ref().map_or(0, |claims| claims.count);
    if let more @ 1.. = count.saturating_sub(explained.claims.len() as u64) {
        let (more, cid) = (format_count(more), explained.cid);
        let _ = writeln!(out, "claim: {more} more: `ipfs-cluster-ctl pin ls {cid}`");
    }
    if !explained.peers.is_empty() || !explained.candidates.is_empty() {
        let _ = write!(out, "\n{}", peers(explained, now));
    }
    let peers = explained.peers.iter();
    out.push_str(&network::reachability(
        peers.map(|p| (&p.id, &*p.name, p.reachability)),
    ));
    for peer in &explained.peers {
        if let Some(search) = &peer.search {
            out.push_str(&network::search(&peer_label(&peer.id, &peer.name), search));
        }
    }
    out
}

/// Returns which peers can take a replica now.
fn candidates(candidates: &[PinCandidate]) -> String {
    let mut table = Table::new(&[("PEER", Align::Left), ("CAN TAKE A REPLICA", Align::Left)]);
    for PinCandidate { id, name, reason } in candidates {
        let state = match reason {
            None => "yes".to_owned(),
            Some(reason) => format!("no: {}", printable(reason)),
        };
        table.row([peer_label(id, name), state]);
    }
    table.render()
}

fn peers(explained: &PinExplanation, now: Timestamp) -> String {
    let mut table = Table::new(&[
        ("PEER", Align::Left),
        ("STATE", Align::Left),
        ("ATTEMPTS", Align::Right),
        ("BLOCKS", Align::Right),
        ("LAST ERROR", Align::Left),
        ("NEXT ATTEMPT", Align::Left),
    ]);
    let unknown = || UNKNOWN.to_owned();
    for peer in &explained.peers {
        let next = peer.next_attempt.and_then(Time::timestamp);
        // The providers have their own table.
        let error = peer.error.as_deref().map(|error| match peer.search {
            Some(_) => PinFailure::parse(error).without_search().to_string(),
            None => error.to_owned(),
        });
        table.row([
            peer_label(&peer.id, &peer.name),
            state(peer, now),
            peer.attempts.map_or_else(unknown, |n| n.to_string()),
            peer.blocks.map_or_else(unknown, format_count),
            error.as_deref().map_or_else(unknown, printable),
            next.map_or_else(unknown, |at| format!("in {}", span(now, at))),
        ]);
    }
    for PinCandidate { id, name, reason } in &explained.candidates {
        let state = match reason {
            None => "not allocated".to_owned(),
            Some(reason) => format!("not allocated ({})", printable(reason)),
        };
        table.row([
            peer_label(id, name),
            state,
            unknown(),
            unknown(),
            unknown(),
            unknown(),
        ]);
    }
    table.render()
}

fn state(peer: &ExplainedPeer, now: Timestamp) -> String {
    let state = match peer.status {
        ReplicaStatus::IpfsUnreachable => "IPFS node down",
        status => status.as_str(),
    };
    let has_time = matches!(peer.status, ReplicaStatus::Fetching | ReplicaStatus::Down);
    let since = peer.since.filter(|_| has_time).and_then(Time::timestamp);
    match since {
        Some(since) => format!("{state} ({})", span(since, now)),
        None => state.to_owned(),
    }
}

fn span(from: Timestamp, to: Timestamp) -> String {
    format_span(Duration::from_millis(to.ms_since(from)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";
    const P1: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    fn text(json: &str) -> String {
        let now: Time = serde_json::from_str("\"2026-12-17T07:41:00Z\"").unwrap();
        let explained = serde_json::from_str(json).unwrap();
        render(&explained, now.timestamp().unwrap())
    }

    #[test]
    fn failing_pin_shows_cause_and_attempts() {
        let pin = format!(
            r#"{{"cid":"{CID}","name":"lost","replication_factor_min":2,"replication_factor_max":2,"timestamp":"2026-12-17T07:00:00Z"}}"#
        );
        let peer = |name: &str, rest: &str| format!(r#"{{"id":"{P1}","name":"{name}",{rest}}}"#);
        let fetching = peer(
            "peer1",
            r#""status":"fetching","since":"2026-12-17T07:40:48Z","attempts":6,"blocks":0,"error":"no progress for 2m0s","next_attempt":null"#,
        );
        let waiting = peer(
            "peer3",
            r#""status":"waiting","since":null,"attempts":7,"blocks":0,"error":"no progress for 2m0s","next_attempt":"2026-12-17T07:45:10Z""#,
        );
        let other = peer("peer2", r#""reason":null"#);
        let json = format!(
            r#"{{"cid":"{CID}","pin":{pin},"size":0,"class":"pending","replicas":0,"minimum":2,"cause":"no_provider","message":"peer1 and peer3 received no block","hint":"connect an IPFS node","peers":[{fetching},{waiting}],"candidates":[{other}]}}"#
        );
        assert_eq!(
            text(&json),
            format!(
                "\
{CID} (lost): pending, 0 of 2 replicas, pinned 41m ago
cause: peer1 and peer3 received no block
next:  connect an IPFS node

PEER   STATE           ATTEMPTS  BLOCKS  LAST ERROR            NEXT ATTEMPT
peer1  fetching (12s)         6       0  no progress for 2m0s  -
peer3  waiting                7       0  no progress for 2m0s  in 4m10s
peer2  not allocated          -       -  -                     -
"
            )
        );
    }

    #[test]
    fn replicated_pin_shows_how_others_find_it() {
        let pin = format!(r#"{{"cid":"{CID}","name":"","timestamp":"2026-12-17T07:00:00Z"}}"#);
        let discovery = r#"{"status":"no_public_address","message":"other IPFS nodes cannot find the pin: peer1 has no public address","hint":"open the port"}"#;
        let json = format!(
            r#"{{"cid":"{CID}","pin":{pin},"size":0,"class":"replicated","replicas":1,"minimum":1,"cause":"replicated","message":"1 peer has the content","hint":"","discovery":{discovery},"peers":[],"candidates":[]}}"#
        );
        let expected = "\
cause: 1 peer has the content
reach: other IPFS nodes cannot find the pin: peer1 has no public address
next:  open the port
";
        assert!(text(&json).contains(expected), "{}", text(&json));
    }

    #[test]
    fn unpinned_cid_shows_possible_peers() {
        let peer = |name: &str, reason: &str| {
            format!(r#"{{"id":"{P1}","name":"{name}","reason":{reason}}}"#)
        };
        let json = format!(
            r#"{{"cid":"{CID}","pin":null,"size":0,"class":null,"replicas":0,"minimum":0,"cause":"not_pinned","message":"the CID is not pinned","hint":"pin it","peers":[],"candidates":[{},{}]}}"#,
            peer("peer1", "null"),
            peer("peer2", "\"no free space\"")
        );
        let expected =
            "next:  pin it\n\nPEER   CAN TAKE A REPLICA\npeer1  yes\npeer2  no: no free space\n";
        assert_eq!(text(&json), format!("{CID}: not pinned\n{expected}"));
    }
}
