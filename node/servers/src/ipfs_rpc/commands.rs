//! Commands of the embedded IPFS node, with the arguments and options of Kubo 0.22 to 0.44.

use futures::{FutureExt, future::ready};

use super::{
    add, content, dag, files, network, pins, repo,
    request::{Arguments, Command, CommandOption, client, enabled, flag, number, refused, text},
};

const ANNOUNCED_LATER: &str = "IPFS nodes announce pins in the background";
const NO_MFS: &str =
    "there are no mutable files (MFS); run \"ipfs files cp\" on an IPFS node with the CID";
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

#[rustfmt::skip]
const ADD: &[CommandOption] = &[
    text("chunker", "s"),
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
    refused("to-files", "", NO_MFS),
    flag("trickle", "t"),
    flag("wrap-with-directory", "w"),
];

#[rustfmt::skip]
const PIN_ADD: &[CommandOption] = &[
    client("fast-provide-dag", ""),
    client("fast-provide-root", ""),
    refused("fast-provide-wait", "", ANNOUNCED_LATER),
    text("name", "n"),
    flag("progress", ""),
    enabled("recursive", "r"),
    // Clients of Go IPFS Cluster use this option instead of `recursive`.
    text("type", ""),
];

const REFS: &[CommandOption] = &[
    flag("edges", "e"),
    text("format", ""),
    number("max-depth", ""),
    flag("recursive", "r"),
    flag("unique", "u"),
];

/// Commands of the proxy and the RPC, sorted by name.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "add",
        arguments: Arguments::Files,
        options: ADD,
        run: |node, r| add::add(node, r).boxed(),
    },
    Command {
        name: "block/get",
        arguments: one(&["cid"]),
        options: &[],
        run: |node, r| content::block_get(node, r).boxed(),
    },
    Command {
        name: "block/put",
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
        run: |node, r| dag::block_put(node, r).boxed(),
    },
    Command {
        name: "block/rm",
        arguments: Arguments::Several("cid"),
        options: &[flag("force", "f"), flag("quiet", "q")],
        run: |node, r| repo::block_rm(node, r).boxed(),
    },
    Command {
        name: "block/stat",
        arguments: one(&["cid"]),
        options: &[],
        run: |node, r| content::block_stat(node, r).boxed(),
    },
    Command {
        name: "cat",
        arguments: Arguments::Several("ipfs-path"),
        options: &[
            number("length", "l"),
            number("offset", "o"),
            client("progress", "p"),
        ],
        run: |node, r| content::cat(node, r).boxed(),
    },
    Command {
        name: "dag/export",
        arguments: one(&["root"]),
        options: &[
            refused(
                "local-only",
                "",
                "use --offline, which rejects missing blocks",
            ),
            client("progress", "p"),
        ],
        run: |node, r| content::dag_export(node, r).boxed(),
    },
    Command {
        name: "dag/get",
        arguments: one(&["ref"]),
        options: &[text("output-codec", "")],
        run: |node, r| dag::get(node, r).boxed(),
    },
    Command {
        name: "dag/import",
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
        run: |node, r| add::dag_import(node, r).boxed(),
    },
    Command {
        name: "dag/put",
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
        run: |node, r| dag::put(node, r).boxed(),
    },
    Command {
        name: "dag/resolve",
        arguments: one(&["ref"]),
        options: &[],
        run: |node, r| dag::resolve(node, r).boxed(),
    },
    Command {
        name: "dag/stat",
        arguments: Arguments::Several("root"),
        options: &[client("progress", "p")],
        run: |node, r| dag::stat(node, r).boxed(),
    },
    Command {
        name: "files/stat",
        arguments: one(&["path"]),
        options: &[
            client("flush", "f"),
            client("format", ""),
            client("hash", ""),
            client("size", ""),
            refused("with-local", "", "run \"ipfs --offline dag stat\""),
        ],
        run: |node, r| files::stat(node, r).boxed(),
    },
    Command {
        name: "get",
        arguments: one(&["ipfs-path"]),
        options: &[
            client("archive", "a"),
            refused("compress", "C", "compress the files after the download"),
            client("compression-level", "l"),
            client("output", "o"),
            client("progress", "p"),
        ],
        run: |node, r| content::get(node, r).boxed(),
    },
    Command {
        name: "id",
        arguments: Arguments::Fixed {
            names: &["peerid"],
            required: 0,
            in_body: false,
        },
        options: &[client("format", "f"), text("peerid-base", "")],
        run: |node, r| network::id(node, r).boxed(),
    },
    Command {
        name: "ls",
        arguments: Arguments::Several("ipfs-path"),
        options: &[
            client("headers", "v"),
            client("long", "l"),
            enabled("resolve-type", ""),
            enabled("size", ""),
            flag("stream", "s"),
        ],
        run: |node, r| content::ls(node, r).boxed(),
    },
    Command {
        name: "pin/add",
        arguments: Arguments::Several("ipfs-path"),
        options: PIN_ADD,
        run: |node, r| pins::add(node, r).boxed(),
    },
    Command {
        name: "pin/ls",
        arguments: Arguments::Any,
        options: &[
            text("name", "n"),
            flag("names", ""),
            client("quiet", "q"),
            flag("stream", "s"),
            text("type", "t"),
        ],
        run: |node, r| pins::ls(node, r).boxed(),
    },
    Command {
        name: "pin/rm",
        arguments: Arguments::Several("ipfs-path"),
        options: &[enabled("recursive", "r")],
        run: |node, r| pins::rm(node, r).boxed(),
    },
    Command {
        name: "pin/update",
        arguments: Arguments::Fixed {
            names: &["from-path", "to-path"],
            required: 2,
            in_body: false,
        },
        options: &[
            client("fast-provide-dag", ""),
            client("fast-provide-root", ""),
            refused("fast-provide-wait", "", ANNOUNCED_LATER),
            enabled("unpin", ""),
        ],
        run: |node, r| pins::update(node, r).boxed(),
    },
    Command {
        name: "pin/verify",
        arguments: Arguments::None,
        options: &[flag("quiet", "q"), flag("verbose", "")],
        run: |node, r| ready(pins::verify(&node, &r)).boxed(),
    },
    Command {
        name: "refs",
        arguments: Arguments::Several("ipfs-path"),
        options: REFS,
        run: |node, r| content::refs(node, r).boxed(),
    },
    Command {
        name: "refs/local",
        arguments: Arguments::None,
        // Kubo also sends the defaults of `refs`.
        options: REFS,
        run: |node, r| content::refs_local(node, r).boxed(),
    },
    Command {
        name: "repo/gc",
        arguments: Arguments::None,
        options: &[
            client("quiet", "q"),
            client("silent", ""),
            flag("stream-errors", ""),
        ],
        run: |node, r| repo::gc(node, r).boxed(),
    },
    Command {
        name: "repo/stat",
        arguments: Arguments::None,
        options: &[client("human", "H"), flag("size-only", "s")],
        run: |node, r| repo::stat(node, r).boxed(),
    },
    Command {
        name: "repo/verify",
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
        run: |node, r| repo::verify(node, r).boxed(),
    },
    Command {
        name: "repo/version",
        arguments: Arguments::None,
        options: &[client("quiet", "q")],
        run: |_, _| ready(repo::version()).boxed(),
    },
    Command {
        name: "resolve",
        arguments: one(&["name"]),
        options: &[
            client("dht-record-count", "dhtrc"),
            client("dht-timeout", "dhtt"),
            client("recursive", "r"),
        ],
        run: |node, r| content::resolve(node, r).boxed(),
    },
    Command {
        name: "stats/bw",
        arguments: Arguments::None,
        options: &[
            text("interval", "i"),
            refused("peer", "p", ONLY_TOTALS),
            flag("poll", ""),
            refused("proto", "t", ONLY_TOTALS),
        ],
        run: |node, r| network::bandwidth(node, r).boxed(),
    },
    Command {
        name: "stats/repo",
        arguments: Arguments::None,
        options: &[client("human", "H"), flag("size-only", "s")],
        run: |node, r| repo::stat(node, r).boxed(),
    },
    Command {
        name: "swarm/connect",
        arguments: Arguments::Several("address"),
        options: &[],
        run: |node, r| network::swarm_connect(node, r).boxed(),
    },
    Command {
        name: "swarm/peers",
        arguments: Arguments::None,
        options: &[
            flag("direction", ""),
            flag("identify", ""),
            flag("latency", ""),
            flag("streams", ""),
            flag("verbose", "v"),
        ],
        run: |node, r| ready(network::swarm_peers(&node, &r)).boxed(),
    },
    Command {
        name: "version",
        arguments: Arguments::None,
        options: &[
            client("all", ""),
            client("commit", ""),
            client("number", "n"),
            client("repo", ""),
        ],
        run: |node, r| network::version(node, r).boxed(),
    },
];
