//! Limits that several modules share, and the relations between them. All other limits are next to
//! their use.

use crate::id::Epoch;

/// Maximum number of commands in a log entry.
pub const ENTRY_COMMANDS_MAX: usize = 1024;
/// Maximum encoded size of a log entry in bytes.
pub const ENTRY_BYTES_MAX: usize = 256 * 1024;
/// Maximum encoded size of a log entry in a log file in bytes. The conversion from version 0.1.0 adds
/// up to 16 bytes per command.
pub const STORED_ENTRY_BYTES_MAX: usize = ENTRY_BYTES_MAX + 16 * ENTRY_COMMANDS_MAX;
/// Maximum encoded size of a pin in bytes, including its allocations.
pub const PIN_BYTES_MAX: usize = 64 * 1024;
/// Maximum total size of the texts in the options of a pin in bytes.
pub const SPEC_BYTES_MAX: usize = 12 * 1024;
/// Maximum number of unpinned pins in a report.
pub const REMOVED_SEQS_MAX: usize = 1024;
/// Maximum number of measured sizes in a report.
pub const SIZES_PER_REPORT_MAX: usize = 1024;
/// Maximum number of pins in a record of copies.
pub const RECORDED_COPIES_MAX: usize = 1024;
/// Maximum number of pins that one command removes after their expiry.
pub const EXPIRED_PINS_MAX: usize = 1024;
/// Maximum number of tokens.
pub const TOKENS_MAX: usize = 1000;
/// Maximum length of the name of a token in bytes.
pub const TOKEN_NAME_BYTES_MAX: usize = 128;
/// Maximum number of tenants.
pub const TENANTS_MAX: usize = 1000;
/// Maximum length of the name of a tenant in bytes.
pub const TENANT_NAME_BYTES_MAX: usize = 63;
/// Maximum number of tokens of a tenant.
pub const TENANT_TOKENS_MAX: usize = 10;
/// Maximum number of websites of a tenant, and of its domains.
pub const TENANT_SITES_MAX: usize = 100;
/// Maximum number of versions of a website of a tenant.
pub const TENANT_VERSIONS_MAX: u64 = 1000;
/// Maximum number of IPNS names of a tenant.
pub const TENANT_NAMES_MAX: usize = 100;
/// Maximum number of requests of a tenant for one CID.
pub const TENANT_REQUESTS_PER_PIN_MAX: usize = 64;
/// Maximum number of websites.
pub const SITES_MAX: usize = 10_000;
/// Maximum number of previews of one website. Each counts as a website, too.
pub const PREVIEWS_PER_SITE_MAX: usize = 100;
/// Maximum number of versions of a website. One command removes all of them with the website.
pub const VERSIONS_PER_SITE_MAX: u64 = 100_000;
/// Maximum number of versions of all websites.
pub const VERSIONS_MAX: usize = 1_000_000;
/// Maximum number of different replication factors among the claims of a pin.
pub const CLAIMED_FACTORS_MAX: usize = 1024;
/// Maximum number of shards that one command gives to their root.
pub const ADOPTED_PARTS_MAX: usize = 1024;
/// Maximum number of IPNS names.
pub const NAMES_MAX: usize = 10_000;
/// Maximum number of catalogs.
pub const CATALOGS_MAX: usize = 16;
/// Maximum number of pins in a catalog.
pub const CATALOG_PINS_MAX: u64 = 1_000_000;
/// Number of consecutive pin numbers that share a page of a catalog.
pub const CATALOG_PAGE_PINS: u64 = 1024;
/// Maximum number of gateways of a catalog.
pub const CATALOG_GATEWAYS_MAX: usize = 16;
/// Maximum size of an IPNS record in bytes, as in the specification.
pub const IPNS_RECORD_BYTES_MAX: usize = 10 * 1024;
/// Maximum length of the label of a key in bytes.
pub const KEY_LABEL_BYTES_MAX: usize = 128;
/// Maximum size of an encrypted private key in bytes. An RSA key of 4096 bits needs 2.4 KiB.
pub const SEALED_KEY_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of rules in the denylist of the cluster.
pub const DENY_RULES_MAX: usize = 100_000;
/// Maximum length of the note of such a rule in bytes.
pub const DENY_NOTE_BYTES_MAX: usize = 256;
/// Maximum length of a host name in bytes (RFC 1035).
pub const HOST_BYTES_MAX: usize = 253;
/// Maximum length of a label in a host name in bytes (RFC 1035).
pub const HOST_LABEL_BYTES_MAX: usize = 63;
/// Maximum length of the target of a website in bytes.
pub const SITE_TARGET_BYTES_MAX: usize = 4096;
/// Maximum number of labels of a member.
pub const LABELS_MAX: usize = 64;
/// Maximum length of a member name, a label key or a label value in bytes.
pub const LABEL_BYTES_MAX: usize = 256;
/// Maximum size of a state row in bytes.
pub const ROW_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of rows that a query returns.
pub const PAGE_MAX: usize = 4096;
/// Encoded size in bytes from which on an append request takes no further entry.
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a frame on a stream between peers in bytes.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of Raft voters.
pub const VOTERS_MAX: usize = 7;
/// Maximum number of Raft learners. Members cannot read the log from other learners, so all of them
/// need a place.
pub const LEARNERS_MAX: usize = 25;
/// Highest epoch. Each epoch has its own range of pin numbers.
pub const EPOCH_MAX: Epoch = Epoch(u32::MAX as u64);
/// Maximum number of state hashes in a message, and of stored hashes per member.
pub const STATE_HASHES_MAX: usize = 8;
/// Maximum number of members of a cluster.
pub const MEMBERS_MAX: usize = 1024;
/// Maximum size of a gossip message in bytes.
pub const GOSSIP_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of characters in a pin name.
pub const NAME_CHARS_MAX: usize = 255;
/// Maximum number of requests of the Pinning Service API for a CID.
pub const REQUESTS_PER_PIN_MAX: usize = 256;
/// Maximum number of origins of a pin.
pub const ORIGINS_MAX: usize = 64;
/// Maximum size of an IPFS block in bytes, as in bitswap and Kubo.
pub const BLOCK_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum number of names in a path.
pub const PATH_DEPTH_MAX: usize = 256;
/// Maximum length of the digest in a CID in bytes, as in Kubo. CIDs of inline blocks have the
/// longest digests.
pub const CID_DIGEST_BYTES_MAX: usize = 128;
/// Maximum length of a CID in bytes: a version, two numbers of up to 9 bytes, the length of the
/// digest and the digest.
pub const CID_BYTES_MAX: usize = CID_DIGEST_BYTES_MAX + 21;
/// Maximum number of pending links while walking a DAG.
pub const DAG_PENDING_MAX: usize = 1024 * 1024;
/// Maximum number of blocks that a walk of a DAG remembers. Further blocks are visited whenever a
/// link leads to them.
pub const DAG_SEEN_MAX: usize = 512 * 1024;
/// Maximum number of blocks in one request to an IPFS node.
pub const BLOCK_PUT_BLOCKS_MAX: usize = 256;
/// Maximum number of pins in a page of a list.
pub const LIST_PAGE_PINS_MAX: usize = 256;
/// Maximum size of a JSON body in bytes.
pub const JSON_BODY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum size of a file in the configuration directory in bytes.
pub const CONFIG_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum encoded size of a `Hello` or its response in bytes.
pub const HELLO_BYTES_MAX: usize = 4096;
/// Maximum number of addresses that a peer publishes.
pub const ADDRESSES_PER_PEER_MAX: usize = 16;
/// Maximum number of peers in the address book.
pub const PEERS_MAX: usize = 4096;
/// Maximum number of query arguments of a call.
pub const PINS_ARGUMENTS_MAX: usize = 1024;
/// Maximum number of CIDs in a request.
pub const PINS_CIDS_MAX: usize = 16 * 1024;
/// Maximum number of addresses in a ping metric.
pub const PING_ADDRESSES_MAX: usize = 64;
/// Maximum size of the file with the owned pins in bytes. Sufficient for 10 million pins with ten
/// changes each.
pub const OWNED_PINS_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024;
/// Maximum length of an error text in a status table in bytes.
pub const STATUS_ERROR_BYTES_MAX: usize = 256;
/// Estimated size in bytes from which on a status delta takes no further pin.
pub const STATUS_DELTA_BYTES: usize = 96 * 1024;
/// Estimated size in bytes from which on a page of a status table takes no further range.
pub const STATUS_PAGE_BYTES: usize = 1024 * 1024;
/// Maximum number of metrics in a message, and of stored metrics per peer.
pub const METRICS_PER_PEER_MAX: usize = 64;
/// Maximum length of a metric value in bytes. The ping metric contains addresses.
pub const METRIC_VALUE_BYTES_MAX: usize = 32 * 1024;

// A pin has up to one allocation per member, with up to 48 encoded bytes each.
const _: () = assert!(SPEC_BYTES_MAX + MEMBERS_MAX * 48 + 2048 <= PIN_BYTES_MAX);
const _: () = assert!(REMOVED_SEQS_MAX * 9 + 256 <= ENTRY_BYTES_MAX);
const _: () = assert!(RECORDED_COPIES_MAX * 9 + 256 <= ENTRY_BYTES_MAX);
const _: () = assert!(SIZES_PER_REPORT_MAX * 28 + 256 <= ENTRY_BYTES_MAX);
const _: () = assert!(EXPIRED_PINS_MAX * 20 + 256 <= ENTRY_BYTES_MAX);
const _: () = assert!((ADOPTED_PARTS_MAX + 2) * (CID_BYTES_MAX + 8) + 256 <= ENTRY_BYTES_MAX);
const _: () = assert!(PIN_BYTES_MAX <= ROW_BYTES_MAX);
const _: () = assert!(PIN_BYTES_MAX * 2 <= ENTRY_BYTES_MAX);
const _: () = assert!(ENTRY_BYTES_MAX * 2 <= APPEND_BYTES_MAX);
const _: () = assert!(APPEND_BYTES_MAX + ENTRY_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(GOSSIP_BYTES_MAX <= FRAME_BYTES_MAX);
const _: () = assert!(2 * STATUS_DELTA_BYTES <= GOSSIP_BYTES_MAX);
const _: () = assert!(2 * STATUS_PAGE_BYTES <= FRAME_BYTES_MAX);
const _: () = assert!(METRIC_VALUE_BYTES_MAX * 2 <= GOSSIP_BYTES_MAX);
const _: () = assert!(LIST_PAGE_PINS_MAX <= PAGE_MAX);
