//! Lists the intended differences from the recordings, and the exchanges that are not compared.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expectation {
    /// The response matches the recording.
    Equal,
    /// The response has this status, and its body contains this text.
    Differs { status: u16, body: &'static str },
    /// The exchange is not played.
    NotCompared,
}

/// Group, exchange, status, part of the body, and reason.
type Difference = (&'static str, &'static str, u16, &'static str, &'static str);

const STOPS: &str = "Go executes the request after the 400 and appends a second response";
const SPEC: &str = "follows the specification of the Pinning Service API";
const MOVES: &str = "user allocations have priority, even if the pin has enough copies";
const SEVERAL: &str = "all arguments are used, as in Kubo";
const TABLES: &str = "peers report their status table instead of the state of the IPFS node";
const REPAIRED: &str = "repair replaces all lost copies";
const OBJECTS: &str =
    "the response contains the other keys of Kubo, which its JavaScript client requires";
const DEAD: &str = "expired metrics are not listed, and their peers receive no pins";
const RETRIED: &str = "failed pins are retried within seconds, so their status changes";
const FOREIGN: &str = "writes from other websites are rejected";
const SHORT: &str = "short names of options are accepted, as in Kubo";
const OWNERS: &str = "the pin of the operator outlives the requests for its CID";
const WORDS: &str = "the message also has the words of Kubo";
const KINDS: &str = "`type` is used, as in Kubo";

#[rustfmt::skip]
const DIFFERENCES: &[Difference] = &[
    ("rest-plain", "root", 404, "not found", "Go redirects / to itself"),
    ("rest-plain", "add-noparts", 400, "no parts", "Go closes the connection"),
    ("rest-plain", "add-local", 200, "\"allocations\":[\"", "the line contains the peer that has the blocks"),
    ("rest-plain", "add-truncated", 200, "", "incomplete files are not listed"),
    ("rest-plain", "status-repl", 200, "\"name\":\"foo\"", "a peer lists a pin immediately after its response"),
    ("rest-plain", "pin-bad-replmin", 400, "parameter replication-min invalid\"}\n", STOPS),
    ("rest-plain", "pin-bad-replmax", 400, "parameter replication-max invalid\"}\n", STOPS),
    ("rest-plain", "pin-repl-toomany", 500, "not enough peers to allocate CID.", "Go has changed the pin in a rejected request before"),
    ("rest-plain", "pin-useralloc-bad", 200, "\"replication_factor_min\":1", MOVES),
    ("rest-plain", "pin-useralloc-notmember", 200, "\"replication_factor_min\":1", MOVES),
    ("rest-plain", "pin-expire-at-bad", 400, "expire-at cannot be parsed", STOPS),
    ("rest-plain", "pin-expire-in-short", 400, "expire-in duration too short\"}\n", STOPS),
    ("rest-plain", "pin-expire-in-bad", 400, "expire-in cannot be parsed", STOPS),
    ("rest-plain", "pin-shardsize-bad", 400, "parameter shard_size is invalid\"}\n", STOPS),
    ("rest-plain", "pin-origins-nopeer", 400, "multiaddress does not contain peer ID: protocol not found in multiaddr\"}\n", STOPS),
    ("rest-plain", "pin-origins-bad", 400, "must begin with /\"}\n", STOPS),
    ("rest-plain", "pin-update-bad", 400, "error decoding update option parameter", STOPS),
    ("rest-plain", "pinpath-badopt", 400, "parameter replication-min invalid\"}\n", STOPS),
    ("rest-plain", "post-with-origin", 403, "a page of another site", FOREIGN),
    ("rest-auth", "cors-allowed-origin", 200, "\"version\":\"1.1.6\"", "a listed page also reads the headers for paging"),
    ("rest-plain", "add-raw-body-cors", 403, "a page of another site", FOREIGN),
    ("rest-plain", "add-hash-v0-noncompat", 200, "\"cid\":\"bafk2bzaceddpg4x74xwoshgvvdc6wqe56jrg6i3kpphyo3ctkjujdkboqvzy2\"", "other hash functions imply CID version 1, as in Kubo"),
    ("rest-plain", "pin-mode-direct", 200, "\"max_depth\":0", "Go pins recursively"),
    ("rest-plain", "alloc-direct", 200, "\"mode\":\"direct\"", "Go pins recursively"),
    ("rest-ipfs-down", "ipfsdown-status", 200, "\"status\":\"pin_", TABLES),
    ("rest-ipfs-down", "ipfsdown-status-all-local", 200, "\"status\":\"pin_", TABLES),
    ("rest-ipfs-down", "ipfsdown-status-all", 200, "\"status\":\"pinned\"", TABLES),
    ("rest-ipfs-down", "ipfsdown-gc", 200, "connection refused", "the IPFS nodes have different garbage"),
    ("rest-ipfs-down", "ipfsdown-add", 200, "QmPoqEgCY8fABuENAJu8MEZ8uibdTB5bhjaYdCZgwLw2EL", "a peer without its IPFS node receives no blocks"),
    ("rest-plain", "bandwidth", 200, "\"total_in\":", "the swarm uses other protocols"),
    ("rest-peer-down", "peerdown-status-filter", 200, "\"status\":\"cluster_error\"", "the filter supports this status"),
    ("rest-peer-down", "peerdown-pin", 500, "not enough peers to allocate CID.", DEAD),
    ("rest-peer-down", "peerdown-alloc-no-repin", 200, "\"replication_factor_min\":2", DEAD),
    ("rest-peer-down", "peerdown-alerts", 200, "\"triggered_at\":", "there is an alert for each expired metric"),
    ("rest-repair", "repin2-alerts", 200, "\"triggered_at\":", "there is an alert for each expired metric"),
    ("rest-peer-down", "peerdown-metric-freespace", 200, "\"name\":\"freespace\"", DEAD),
    ("rest-peer-down", "peers-after-add-unreachable", 200, "\"cluster_peers\":", "unavailable peers cannot join"),
    ("rest-peer-down", "peers-after-rm2", 200, "\"draining\":", "a removed peer stays until other peers have its pins"),
    ("rest-peer-down", "expire-in-2s", 200, "\"name\":\"exp2\"", "the recorded cluster had another default replication factor"),
    ("rest-peer-down", "peer-add-unreachable", 500, "start it with", "peers join only when they start"),
    ("rest-repair", "repin2-alloc-1-2", 200, "\"replication_factor_max\":2", REPAIRED),
    ("rest-repair", "repin2-alloc-after-rm-1-2", 200, "\"replication_factor_max\":2", REPAIRED),
    ("rest-repair", "repin2-alloc-after-rm-3-3", 200, "\"replication_factor_max\":3", REPAIRED),
    ("rest-repair", "repin2-status-3-3-after-rm", 200, "\"status\":\"pinned\"", REPAIRED),
    ("rest-no-quorum", "noquorum-allocations", 200, "\"cid\":\"QmXBME2NkrUTUGMvDBMkzrvRNGDHBJx31EeAari4jMbZLj\",\"type\":\"pin\",\"allocations\":[\"", REPAIRED),
    ("rest-no-quorum", "noquorum-peeradd", 500, "start it with", "peers join only when they start"),
    ("pinsvc-plain", "list-limit-bad", 400, "error parsing 'limit' query param: x", SPEC),
    ("pinsvc-plain", "list-status-bad", 400, "error decoding 'status' query param: no valid filter", SPEC),
    ("pinsvc-plain", "list-name-toolong", 400, "longer than 255 chars", SPEC),
    ("pinsvc-plain", "list-before-bad", 400, "error decoding 'before' query param: x", SPEC),
    ("pinsvc-plain", "list-meta-bad", 400, "error unmarshalling 'meta' query param: x", SPEC),
    ("pinsvc-plain", "list-cid-bad", 400, "error decoding cid abc: invalid cid", SPEC),
    ("pinsvc-plain", "list-cid-and-status", 200, "\"count\":0", "filters can be combined with cid"),
    ("pinsvc-plain", "add", 202, "\"status\":\"queued\"", SPEC),
    ("pinsvc-plain", "add-min", 202, "\"status\":\"queued\"", SPEC),
    ("pinsvc-plain", "add-no-ct", 202, "\"status\":\"queued\"", SPEC),
    ("pinsvc-plain", "add-unknownfield", 202, "\"status\":\"queued\"", SPEC),
    ("pinsvc-plain", "add-nocid", 400, "error decoding request body: cid is missing", "Go returns 200 without a body"),
    ("pinsvc-plain", "add-nullcid", 400, "error decoding request body: cid is missing", "Go returns 200 without a body"),
    ("pinsvc-plain", "replace", 202, "\"name\":\"replaced\"", SPEC),
    ("pinsvc-plain", "get-old-after-replace", 200, "\"status\":\"pinned\"", OWNERS),
    ("pinsvc-plain", "delete", 202, "", OWNERS),
    ("pinsvc-plain", "replace-bad", 400, "error decoding requestID", STOPS),
    ("pinsvc-plain", "replace-same", 202, "\"status\":\"queued\"", "Go unpins the new pin"),
    ("pinsvc-plain", "delete-D", 202, "", "Go has unpinned it before"),
    ("proxy-plain", "pin-ls-type-direct", 200, "{\"Keys\":{}}", KINDS),
    ("proxy-plain", "api-v0-double-slash", 200, "\"Version\":", "clients would follow the redirect with GET"),
    ("proxy-plain", "pin-add-multi", 200, "\",\"Qm", SEVERAL),
    ("proxy-plain", "repo-stat", 200, "\"StorageMax\":30000000000", OBJECTS),
    ("proxy-plain", "repo-stat-human", 200, "\"StorageMax\":30000000000", OBJECTS),
    ("proxy-ipfs-down", "ipfsdown-repo-stat", 200, "\"StorageMax\":20000000000", OBJECTS),
    ("proxy-plain", "dag-import-passthrough", 500, "{\"Message\":\"unexpected EOF\",\"Code\":0,\"Type\":\"error\"}", "the cluster pins the roots"),
    ("proxy-plain", "add-onlyhash", 200, "{\"Name\":\"hello.txt\",\"Hash\":\"QmV28EG5yaJwEwUQeYBtHqhNdAwEiqWM5Huvf1MxnV9aUJ\"", "Go returns an error and pins the file"),
    ("proxy-plain", "pin-rm-again", 500, "not pinned or pinned indirectly: pin is not part of the pinset", WORDS),
    ("proxy-plain", "pin-rm-slash", 500, "not pinned or pinned indirectly: pin is not part of the pinset", WORDS),
    ("proxy-plain", "pin-update-notpinned", 500, "pinned already: pin is not part of the pinset", WORDS),
    ("proxy-plain", "add-progress", 200, "{\"Name\":\"hello.txt\",\"Bytes\":12}\n{\"Name\":\"hello.txt\",\"Hash\":", "the progress names its file, as in Kubo"),
    ("proxy-plain", "add-w", 200, "{\"Name\":\"\",\"Hash\":\"QmPxrrERb7K1aEoih6b3u2ZBN51KWV2zwGHqNsQWikjJDJ\"", SHORT),
    ("proxy-plain", "pin-ls-path", 200, "\"Type\":\"recursive\"", "paths are accepted, as in Kubo"),
];

/// Group, exchanges, and reason.
type Skipped = (&'static str, &'static [&'static str], &'static str);

#[rustfmt::skip]
const SKIPPED: &[Skipped] = &[
    (
        "rest-plain",
        &[
            "status-unexpectedly-unpinned", "status-filter-unexpectedly", "status-filter-error-excludes-unexpected",
            "recover-unexpectedly", "status-recovered",
        ],
        "requires a Kubo node; unit tests of the tracker cover this status",
    ),
    (
        "rest-plain",
        &[
            "status-pin-error", "status-all-filter-pin_error", "status-all-filter-error-local", "recover-pin-error",
            "recover-all-errors", "recover-all-local", "status-after-recover",
        ],
        RETRIED,
    ),
    (
        "rest-content",
        &["add-abspath"],
        "nocopy is not supported",
    ),
    (
        "proxy-plain",
        &["dag-put-pin-bad"],
        "Go hides the response of Kubo; a unit test of the proxy covers it",
    ),
    (
        "rest-peer-down",
        &[
            "repin-add", "repin-add#2", "repin-add-min1", "repin-alloc-before", "default-repl-2", "repin-alerts", "repin-alloc-after",
            "repin-alloc-min1-after", "repin-status-after", "peerdown-gc",
        ],
        "the group rest-repair contains these exchanges",
    ),
    (
        "rest-peer-down",
        &["peer-rm-self-last"],
        "the peer removed before stays until other peers have its pins",
    ),
    (
        "rest-crdt",
        &["crdt-peer-rm", "crdt-peer-add"],
        "CRDT consensus is not supported",
    ),
    ("proxy-plain", &["add-nocopy"], "nocopy is not supported"),
];

/// Exchanges that the proxy forwards. [`super::kubo`] plays them with recorded responses of Kubo.
pub(crate) const FORWARDED_TO_KUBO: &[&str] = &[
    "version-passthrough",
    "version-passthrough-get",
    "id-passthrough",
    "unknown-passthrough",
    "root",
    "gateway-path",
    "pin-verify-passthrough",
    "head-pin-ls",
    "options-pin-ls",
    "delete-pin-ls",
    "origin-bad-version",
    "block-put",
    "dag-put",
    "cat-passthrough",
    "files-ls",
    "pin-ls-trailing",
    "pin-add-two-segs",
    "swarm-peers",
    "pin-remote-ls",
    "repo-gc",
    "repo-gc-streamerrors",
    "repo-gc-get",
];

pub(crate) fn of(group: &str, name: &str) -> Expectation {
    let elsewhere = group == "proxy-plain" && FORWARDED_TO_KUBO.contains(&name);
    let mut skipped = SKIPPED.iter();
    if elsewhere || skipped.any(|(g, names, _)| *g == group && names.contains(&name)) {
        return Expectation::NotCompared;
    }
    let found = DIFFERENCES
        .iter()
        .find(|(g, n, ..)| *g == group && *n == name);
    found.map_or(Expectation::Equal, |(_, _, status, body, _)| {
        Expectation::Differs {
            status: *status,
            body,
        }
    })
}

#[test]
fn listed_exchanges_exist_in_recordings() {
    let recorded = |group: &str, name: &str| {
        let found = crate::conformance::recording::group(group)
            .iter()
            .any(|r| r.name == name);
        assert!(found, "{group} has no {name}");
    };
    for (group, name, ..) in DIFFERENCES {
        recorded(group, name);
    }
    for name in FORWARDED_TO_KUBO {
        recorded("proxy-plain", name);
    }
    for (group, names, _) in SKIPPED {
        names.iter().for_each(|name| recorded(group, name));
    }
}
