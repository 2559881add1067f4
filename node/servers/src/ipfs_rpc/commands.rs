//! Arguments, options and handlers of the commands that the embedded IPFS node has, as in Kubo 0.22 to 0.44.

use futures::{FutureExt, future::ready};

use super::{
    Run, add, content, dag, files, network, pins, repo,
    request::{Arguments, Command, CommandOption, client, enabled, flag, number, refused, text},
};

const ANNOUNCED_LATER: &str = "IPFS nodes announce pins in the background";
const ONLY_TOTALS: &str = "the node counts only its total traffic";
const NO_FILESTORE: &str = "the content must be stored in blocks";

/// One argument, which can also be in the body.
pub(super) const fn one(names: &'static [&'static str; 1]) -> Arguments {
    Arguments::Fixed {
        names,
        required: 1,
        in_body: true,
    }
}

/// Arguments in the URL.
const fn fixed(names: &'static [&'static str], required: usize) -> Arguments {
    Arguments::Fixed {
        names,
        required,
        in_body: false,
    }
}

#[rustfmt::skip]
const ADD_OPTIONS: &[CommandOption] = &[
    text("chunker", "s"),
    text("cid-profile", ""),
    number("cid-version", ""),
    client("dereference-args", ""),
    client("dereference-symlinks", ""),
    enabled("empty-dirs", "E"),
    client("fast-provide-dag", ""),
    client("fast-provide-root", ""),
    refused("fast-provide-wait", "", ANNOUNCED_LATER),
    client("fscache", ""),
    text("hash", ""),
    client("hidden", "H"),
    client("ignore", ""),
    client("ignore-rules-path", ""),
    flag("inline", ""),
    number("inline-limit", ""),
    number("max-directory-links", ""),
    number("max-file-links", ""),
    number("max-hamt-fanout", ""),
    number("mode", ""),
    number("mtime", ""),
    number("mtime-nsecs", ""),
    refused("nocopy", "", NO_FILESTORE),
    flag("only-hash", "n"),
    enabled("pin", ""),
    text("pin-name", ""),
    flag("preserve-mode", ""),
    flag("preserve-mtime", ""),
    flag("progress", "p"),
    client("quiet", "q"),
    client("quieter", "Q"),
    flag("raw-leaves", ""),
    client("recursive", "r"),
    client("silent", ""),
    client("stdin-name", ""),
    text("to-files", ""),
    flag("trickle", "t"),
    flag("wrap-with-directory", "w"),
];

#[rustfmt::skip]
const PIN_ADD_OPTIONS: &[CommandOption] = &[
    client("fast-provide-dag", ""),
    client("fast-provide-root", ""),
    refused("fast-provide-wait", "", ANNOUNCED_LATER),
    text("name", "n"),
    flag("progress", ""),
    enabled("recursive", "r"),
    // Clients of Go IPFS Cluster use this option instead of `recursive`.
    text("type", ""),
];

const REFS_OPTIONS: &[CommandOption] = &[
    flag("edges", "e"),
    text("format", ""),
    number("max-depth", ""),
    flag("recursive", "r"),
    flag("unique", "u"),
];

pub(crate) const ADD: Command = Command {
    arguments: Arguments::Files,
    options: ADD_OPTIONS,
    run: Run::Node(|node, r| add::add(node, r).boxed()),
};

pub(crate) const BLOCK_GET: Command = Command {
    arguments: one(&["cid"]),
    options: &[],
    run: Run::Content(|source, r| content::block_get(source, r).boxed()),
};

pub(crate) const BLOCK_PUT: Command = Command {
    arguments: Arguments::Files,
    options: &[
        // The embedded node rejects larger blocks.
        flag("allow-big-block", ""),
        // Older clients in JavaScript send the CID that they expect. Kubo ignores it.
        client("cid", ""),
        text("cid-codec", ""),
        text("format", "f"),
        number("mhlen", ""),
        text("mhtype", ""),
        flag("pin", ""),
    ],
    run: Run::Node(|node, r| dag::block_put(node, r).boxed()),
};

pub(crate) const BLOCK_RM: Command = Command {
    arguments: Arguments::Several("cid"),
    options: &[flag("force", "f"), flag("quiet", "q")],
    run: Run::Node(|node, r| repo::block_rm(node, r).boxed()),
};

pub(crate) const BLOCK_STAT: Command = Command {
    arguments: one(&["cid"]),
    options: &[],
    run: Run::Content(|source, r| content::block_stat(source, r).boxed()),
};

pub(crate) const CAT: Command = Command {
    arguments: Arguments::Several("ipfs-path"),
    options: &[
        number("length", "l"),
        number("offset", "o"),
        client("progress", "p"),
    ],
    run: Run::Content(|source, r| content::cat(source, r).boxed()),
};

pub(crate) const DAG_EXPORT: Command = Command {
    arguments: one(&["root"]),
    options: &[
        refused(
            "local-only",
            "",
            "use --offline, which rejects missing blocks",
        ),
        client("progress", "p"),
    ],
    run: Run::Content(|source, r| content::dag_export(source, r).boxed()),
};

pub(crate) const DAG_GET: Command = Command {
    arguments: one(&["ref"]),
    options: &[text("output-codec", "")],
    run: Run::Content(|source, r| dag::get(source, r).boxed()),
};

pub(crate) const DAG_IMPORT: Command = Command {
    arguments: Arguments::Files,
    options: &[
        client("allow-big-block", ""),
        client("fast-provide-dag", ""),
        client("fast-provide-root", ""),
        refused("fast-provide-wait", "", ANNOUNCED_LATER),
        flag("local-only", ""),
        flag("pin-roots", ""),
        client("silent", ""),
        flag("stats", ""),
    ],
    run: Run::Node(|node, r| add::dag_import(node, r).boxed()),
};

pub(crate) const DAG_PUT: Command = Command {
    arguments: Arguments::Files,
    options: &[
        flag("allow-big-block", ""),
        // Clients for Kubo before 0.10 always send these three options. Kubo ignores them.
        client("cid", ""),
        client("format", ""),
        client("input-enc", ""),
        text("hash", ""),
        text("input-codec", ""),
        flag("pin", ""),
        text("store-codec", ""),
    ],
    run: Run::Node(|node, r| dag::put(node, r).boxed()),
};

pub(crate) const DAG_RESOLVE: Command = Command {
    arguments: one(&["ref"]),
    options: &[],
    run: Run::Content(|source, r| dag::resolve(source, r).boxed()),
};

pub(crate) const DAG_STAT: Command = Command {
    arguments: Arguments::Several("root"),
    options: &[client("progress", "p")],
    run: Run::Content(|source, r| dag::stat(source, r).boxed()),
};

/// Each change is durable before its response.
const FLUSH: CommandOption = flag("flush", "f");
/// The JavaScript client sends this in addition to `count`.
const LENGTH: CommandOption = client("length", "");
const PARENTS: CommandOption = flag("parents", "p");
const CID_VERSION: CommandOption = number("cid-version", "cid-ver");
const HASH: CommandOption = text("hash", "");

pub(crate) const FILES_CHCID: Command = Command {
    arguments: fixed(&["path"], 0),
    options: &[CID_VERSION, HASH, FLUSH],
    run: Run::Files,
};

pub(crate) const FILES_CP: Command = Command {
    arguments: fixed(&["source", "dest"], 2),
    options: &[FLUSH, flag("force", ""), PARENTS],
    run: Run::Files,
};

pub(crate) const FILES_FLUSH: Command = Command {
    arguments: fixed(&["path"], 0),
    options: &[FLUSH],
    run: Run::Files,
};

pub(crate) const FILES_LS: Command = Command {
    arguments: fixed(&["path"], 0),
    options: &[FLUSH, flag("long", "l"), client("U", "")],
    run: Run::Files,
};

pub(crate) const FILES_MKDIR: Command = Command {
    arguments: fixed(&["path"], 1),
    options: &[CID_VERSION, HASH, FLUSH, PARENTS],
    run: Run::Files,
};

pub(crate) const FILES_MV: Command = Command {
    arguments: fixed(&["source", "dest"], 2),
    options: &[FLUSH, client("recursive", "")],
    run: Run::Files,
};

pub(crate) const FILES_READ: Command = Command {
    arguments: fixed(&["path"], 1),
    options: &[number("count", "n"), FLUSH, LENGTH, number("offset", "o")],
    run: Run::Files,
};

pub(crate) const FILES_RM: Command = Command {
    arguments: Arguments::Several("path"),
    options: &[FLUSH, flag("force", ""), flag("recursive", "r")],
    run: Run::Files,
};

pub(crate) const FILES_WRITE: Command = Command {
    arguments: fixed(&["path"], 1),
    options: &[
        CID_VERSION,
        HASH,
        number("count", "n"),
        flag("create", "e"),
        FLUSH,
        LENGTH,
        number("offset", "o"),
        PARENTS,
        flag("raw-leaves", ""),
        flag("truncate", "t"),
    ],
    run: Run::Files,
};

pub(crate) const FILES_STAT: Command = Command {
    arguments: one(&["path"]),
    options: &[
        client("flush", "f"),
        client("format", ""),
        flag("hash", ""),
        flag("size", ""),
        flag("with-local", ""),
    ],
    run: Run::Content(|source, r| files::stat(source, r).boxed()),
};

pub(crate) const GET: Command = Command {
    arguments: one(&["ipfs-path"]),
    options: &[
        client("archive", "a"),
        refused("compress", "C", "compress the files after the download"),
        client("compression-level", "l"),
        client("output", "o"),
        client("progress", "p"),
    ],
    run: Run::Content(|source, r| content::get(source, r).boxed()),
};

pub(crate) const ID: Command = Command {
    arguments: fixed(&["peerid"], 0),
    options: &[client("format", "f"), text("peerid-base", "")],
    run: Run::Node(|node, r| network::id(node, r).boxed()),
};

pub(crate) const LS: Command = Command {
    arguments: Arguments::Several("ipfs-path"),
    options: &[
        client("headers", "v"),
        client("human", "H"),
        client("long", "l"),
        enabled("resolve-type", ""),
        enabled("size", ""),
        flag("sort-size", "S"),
        flag("stream", "s"),
    ],
    run: Run::Content(|source, r| content::ls(source, r).boxed()),
};

pub(crate) const PIN_ADD: Command = Command {
    arguments: Arguments::Several("ipfs-path"),
    options: PIN_ADD_OPTIONS,
    run: Run::Node(|node, r| pins::add(node, r).boxed()),
};

pub(crate) const PIN_LS: Command = Command {
    arguments: Arguments::Any,
    options: &[
        text("name", "n"),
        flag("names", ""),
        client("quiet", "q"),
        flag("stream", "s"),
        text("type", "t"),
    ],
    run: Run::Node(|node, r| pins::ls(node, r).boxed()),
};

pub(crate) const PIN_RM: Command = Command {
    arguments: Arguments::Several("ipfs-path"),
    options: &[enabled("recursive", "r")],
    run: Run::Node(|node, r| pins::rm(node, r).boxed()),
};

pub(crate) const PIN_UPDATE: Command = Command {
    arguments: fixed(&["from-path", "to-path"], 2),
    options: &[
        client("fast-provide-dag", ""),
        client("fast-provide-root", ""),
        refused("fast-provide-wait", "", ANNOUNCED_LATER),
        enabled("unpin", ""),
    ],
    run: Run::Node(|node, r| pins::update(node, r).boxed()),
};

pub(crate) const PIN_VERIFY: Command = Command {
    arguments: Arguments::None,
    options: &[flag("quiet", "q"), flag("verbose", "")],
    run: Run::Node(|node, r| ready(pins::verify(&node, &r)).boxed()),
};

pub(crate) const REFS: Command = Command {
    arguments: Arguments::Several("ipfs-path"),
    options: REFS_OPTIONS,
    run: Run::Content(|source, r| content::refs(source, r).boxed()),
};

pub(crate) const REFS_LOCAL: Command = Command {
    arguments: Arguments::None,
    // Kubo also sends the defaults of `refs`.
    options: REFS_OPTIONS,
    run: Run::Node(|node, r| content::refs_local(node, r).boxed()),
};

pub(crate) const REPO_GC: Command = Command {
    arguments: Arguments::None,
    options: &[
        client("quiet", "q"),
        client("silent", ""),
        flag("stream-errors", ""),
    ],
    run: Run::Node(|node, r| repo::gc(node, r).boxed()),
};

pub(crate) const REPO_STAT: Command = Command {
    arguments: Arguments::None,
    options: &[client("human", "H"), flag("size-only", "s")],
    run: Run::Node(|node, r| repo::stat(node, r).boxed()),
};

pub(crate) const REPO_VERIFY: Command = Command {
    arguments: Arguments::None,
    options: &[
        flag("drop", ""),
        refused(
            "heal",
            "",
            "the node replaces corrupt blocks of pins by itself",
        ),
        client("heal-timeout", ""),
    ],
    run: Run::Node(|node, r| repo::verify(node, r).boxed()),
};

pub(crate) const REPO_VERSION: Command = Command {
    arguments: Arguments::None,
    options: &[client("quiet", "q")],
    run: Run::Node(|_, _| ready(repo::version()).boxed()),
};

pub(crate) const RESOLVE: Command = Command {
    arguments: one(&["name"]),
    options: &[
        client("dht-record-count", "dhtrc"),
        client("dht-timeout", "dhtt"),
        client("recursive", "r"),
    ],
    run: Run::Content(|source, r| content::resolve(source, r).boxed()),
};

pub(crate) const STATS_BW: Command = Command {
    arguments: Arguments::None,
    options: &[
        text("interval", "i"),
        refused("peer", "p", ONLY_TOTALS),
        flag("poll", ""),
        refused("proto", "t", ONLY_TOTALS),
    ],
    run: Run::Node(|node, r| network::bandwidth(node, r).boxed()),
};

pub(crate) const SWARM_CONNECT: Command = Command {
    arguments: Arguments::Several("address"),
    options: &[],
    run: Run::Node(|node, r| network::swarm_connect(node, r).boxed()),
};

pub(crate) const SWARM_PEERS: Command = Command {
    arguments: Arguments::None,
    options: &[
        flag("direction", ""),
        flag("identify", ""),
        flag("latency", ""),
        flag("streams", ""),
        flag("verbose", "v"),
    ],
    run: Run::Node(|node, r| ready(network::swarm_peers(&node, &r)).boxed()),
};

pub(crate) const VERSION: Command = Command {
    arguments: Arguments::None,
    options: &[
        client("all", ""),
        client("commit", ""),
        client("number", "n"),
        client("repo", ""),
    ],
    run: Run::Node(|node, r| network::version(node, r).boxed()),
};
