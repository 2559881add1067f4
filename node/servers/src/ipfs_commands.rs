//! Table of the commands of the IPFS API: who may call each one, who executes it, and where its effect lives.
//!
//! Only administrators may call a command without a row. Kubo then gets it unchecked.

use ipfs_cluster_protocol::{api::query::Query, token::TokenScope};

use crate::{
    ipfs_rpc::{Command, commands as node, names},
    request::path_of_link,
};

/// Start of the paths of the IPFS API.
pub(crate) const COMMANDS_PATH: &str = "/api/v0/";

/// Command of the IPFS API.
pub(crate) struct Row {
    /// Path below [`COMMANDS_PATH`].
    pub(crate) name: &'static str,
    pub(crate) scope: TokenScope,
    /// Whether tenants may call the command.
    pub(crate) tenants: bool,
    pub(crate) effect: Effect,
    pub(crate) denial: Denial,
    /// Arguments, options and handler. `None` if only Kubo has the command.
    pub(crate) node: Option<&'static Command>,
    /// Operation that the proxy executes instead of the node.
    pub(crate) cluster: Option<ClusterCommand>,
}

/// Place of the changes that a command makes through the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Nothing,
    /// Pins of the cluster, or the nodes of all peers.
    Cluster,
    /// Unpinned blocks, connections or settings of one node. No pin relies on them.
    Node,
    /// Keys and names. The cluster replicates them, but Kubo keeps its own on one machine.
    Keys,
    /// Mutable files. The cluster replicates them, but a Kubo node that already has some keeps its own.
    Files,
}

/// Arguments that the denylists check before Kubo gets a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Denial {
    /// None. A command that removes content must accept denied paths.
    Unchecked,
    /// CIDs and paths.
    Content,
    /// CIDs and paths, but for the name of a link in the second place.
    Patch,
    /// IPNS names, with or without `/ipns/`.
    Names,
    /// Path of a mutable file.
    File,
    /// Path below `/ipfs/` or of a mutable file, then a destination.
    Copy,
    /// Path below `/ipfs/`. Operators need the CID of a mutable file even if it is denied.
    Stat,
}

/// Command that the cluster executes instead of the IPFS node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterCommand {
    PinAdd,
    PinRm,
    PinLs,
    PinUpdate,
    Add,
    RepoStat,
    RepoGc,
    /// `block/put` with `pin=true`.
    BlockPut,
    /// `dag/put` with `pin=true`.
    DagPut,
    /// `dag/import`, unless the client disables the pins of the roots.
    DagImport,
    Files(FilesCommand),
}

/// Command below `files/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilesCommand {
    Chcid,
    Cp,
    Flush,
    Ls,
    Mkdir,
    Mv,
    Read,
    Rm,
    /// Unless the path starts with `/ipfs/`.
    Stat,
    Write,
}

impl ClusterCommand {
    /// Returns whether the last name of the URL can be the argument, as in Go IPFS Cluster.
    pub(crate) fn takes_argument_in_path(self) -> bool {
        matches!(self, Self::PinAdd | Self::PinLs | Self::PinRm)
    }
}

const fn row(
    name: &'static str,
    scope: TokenScope,
    tenants: bool,
    effect: Effect,
    denial: Denial,
    node: Option<&'static Command>,
    cluster: Option<ClusterCommand>,
) -> Row {
    Row {
        name,
        scope,
        tenants,
        effect,
        denial,
        node,
        cluster,
    }
}

const fn files(command: FilesCommand) -> Option<ClusterCommand> {
    Some(ClusterCommand::Files(command))
}

/// Commands of Kubo 0.22 to 0.44, sorted by name.
#[rustfmt::skip]
pub(crate) static ROWS: &[Row] = {
    use ClusterCommand::{Add, BlockPut, DagImport, DagPut, PinAdd, PinLs, PinRm, PinUpdate, RepoGc, RepoStat};
    use Denial::{Content, Copy, File, Names, Patch, Stat, Unchecked};
    use Effect::{Cluster, Files, Keys, Node, Nothing};
    use FilesCommand as F;
    use TokenScope::{Admin, Pin, Read};
    &[
        //  name                     scope  tenant effect   denial     node                        cluster
        row("add",                   Pin,   true,  Cluster, Unchecked, Some(&node::ADD),           Some(Add)),
        row("block/get",             Read,  true,  Nothing, Content,   Some(&node::BLOCK_GET),     None),
        row("block/put",             Pin,   true,  Cluster, Unchecked, Some(&node::BLOCK_PUT),     Some(BlockPut)),
        row("block/rm",              Admin, false, Node,    Unchecked, Some(&node::BLOCK_RM),      None),
        row("block/stat",            Read,  true,  Nothing, Content,   Some(&node::BLOCK_STAT),    None),
        row("cat",                   Read,  true,  Nothing, Content,   Some(&node::CAT),           None),
        row("dag/export",            Read,  true,  Nothing, Content,   Some(&node::DAG_EXPORT),    None),
        row("dag/get",               Read,  true,  Nothing, Content,   Some(&node::DAG_GET),       None),
        row("dag/import",            Pin,   true,  Cluster, Unchecked, Some(&node::DAG_IMPORT),    Some(DagImport)),
        row("dag/put",               Pin,   true,  Cluster, Unchecked, Some(&node::DAG_PUT),       Some(DagPut)),
        row("dag/resolve",           Read,  true,  Nothing, Content,   Some(&node::DAG_RESOLVE),   None),
        row("dag/stat",              Read,  false, Nothing, Content,   Some(&node::DAG_STAT),      None),
        row("dht/findprovs",         Admin, false, Nothing, Content,   None,                       None),
        row("dht/provide",           Admin, false, Node,    Content,   None,                       None),
        row("file/ls",               Admin, false, Nothing, Content,   None,                       None),
        row("files/chcid",           Pin,   true,  Files,   Unchecked, Some(&node::FILES_CHCID),   files(F::Chcid)),
        row("files/chmod",           Admin, false, Files,   Unchecked, None,                       None),
        row("files/cp",              Pin,   true,  Files,   Copy,      Some(&node::FILES_CP),      files(F::Cp)),
        row("files/flush",           Read,  true,  Nothing, Unchecked, Some(&node::FILES_FLUSH),   files(F::Flush)),
        row("files/ls",              Read,  true,  Nothing, File,      Some(&node::FILES_LS),      files(F::Ls)),
        row("files/mkdir",           Pin,   true,  Files,   Unchecked, Some(&node::FILES_MKDIR),   files(F::Mkdir)),
        row("files/mv",              Pin,   true,  Files,   Unchecked, Some(&node::FILES_MV),      files(F::Mv)),
        row("files/read",            Read,  true,  Nothing, File,      Some(&node::FILES_READ),    files(F::Read)),
        row("files/rm",              Pin,   true,  Files,   Unchecked, Some(&node::FILES_RM),      files(F::Rm)),
        row("files/stat",            Read,  true,  Nothing, Stat,      Some(&node::FILES_STAT),    files(F::Stat)),
        row("files/touch",           Admin, false, Files,   Unchecked, None,                       None),
        row("files/write",           Pin,   true,  Files,   Unchecked, Some(&node::FILES_WRITE),   files(F::Write)),
        row("get",                   Read,  true,  Nothing, Content,   Some(&node::GET),           None),
        row("id",                    Read,  true,  Nothing, Unchecked, Some(&node::ID),            None),
        row("key/export",            Admin, false, Nothing, Unchecked, Some(&names::KEY_EXPORT),   None),
        row("key/gen",               Admin, false, Keys,    Unchecked, Some(&names::KEY_GEN),      None),
        row("key/import",            Admin, false, Keys,    Unchecked, Some(&names::KEY_IMPORT),   None),
        row("key/list",              Admin, false, Keys,    Unchecked, Some(&names::KEY_LIST),     None),
        row("key/ls",                Admin, false, Keys,    Unchecked, Some(&names::KEY_LIST),     None),
        row("key/rename",            Admin, false, Keys,    Unchecked, Some(&names::KEY_RENAME),   None),
        row("key/rm",                Admin, false, Keys,    Unchecked, Some(&names::KEY_RM),       None),
        row("ls",                    Read,  true,  Nothing, Content,   Some(&node::LS),            None),
        row("name/get",              Admin, false, Nothing, Names,     Some(&names::NAME_GET),     None),
        row("name/publish",          Admin, false, Keys,    Content,   Some(&names::NAME_PUBLISH), None),
        row("name/put",              Admin, false, Keys,    Unchecked, Some(&names::NAME_PUT),     None),
        row("name/resolve",          Read,  false, Nothing, Names,     Some(&names::NAME_RESOLVE), None),
        row("object/data",           Admin, false, Nothing, Content,   None,                       None),
        row("object/diff",           Admin, false, Nothing, Content,   None,                       None),
        row("object/get",            Admin, false, Nothing, Content,   None,                       None),
        row("object/links",          Admin, false, Nothing, Content,   None,                       None),
        row("object/patch/add-link", Admin, false, Node,    Patch,     None,                       None),
        row("object/patch/rm-link",  Admin, false, Node,    Patch,     None,                       None),
        row("object/stat",           Admin, false, Nothing, Content,   None,                       None),
        row("pin/add",               Pin,   true,  Cluster, Content,   Some(&node::PIN_ADD),       Some(PinAdd)),
        row("pin/ls",                Read,  true,  Nothing, Unchecked, Some(&node::PIN_LS),        Some(PinLs)),
        row("pin/remote/add",        Admin, false, Node,    Content,   None,                       None),
        row("pin/rm",                Pin,   true,  Cluster, Unchecked, Some(&node::PIN_RM),        Some(PinRm)),
        row("pin/update",            Pin,   true,  Cluster, Content,   Some(&node::PIN_UPDATE),    Some(PinUpdate)),
        row("pin/verify",            Read,  false, Nothing, Unchecked, Some(&node::PIN_VERIFY),    None),
        row("provide/once",          Admin, false, Node,    Content,   None,                       None),
        row("refs",                  Read,  false, Nothing, Content,   Some(&node::REFS),          None),
        row("refs/local",            Read,  false, Nothing, Unchecked, Some(&node::REFS_LOCAL),    None),
        row("repo/gc",               Admin, false, Cluster, Unchecked, Some(&node::REPO_GC),       Some(RepoGc)),
        row("repo/stat",             Read,  false, Nothing, Unchecked, Some(&node::REPO_STAT),     Some(RepoStat)),
        row("repo/verify",           Admin, false, Node,    Unchecked, Some(&node::REPO_VERIFY),   None),
        row("repo/version",          Read,  false, Nothing, Unchecked, Some(&node::REPO_VERSION),  None),
        row("resolve",               Read,  true,  Nothing, Content,   Some(&node::RESOLVE),       None),
        row("routing/findprovs",     Read,  false, Nothing, Content,   None,                       None),
        row("routing/get",           Admin, false, Nothing, Names,     None,                       None),
        row("routing/provide",       Admin, false, Node,    Content,   None,                       None),
        row("stats/bw",              Read,  false, Nothing, Unchecked, Some(&node::STATS_BW),      None),
        row("stats/repo",            Read,  false, Nothing, Unchecked, Some(&node::REPO_STAT),     Some(RepoStat)),
        row("swarm/connect",         Admin, false, Node,    Unchecked, Some(&node::SWARM_CONNECT), None),
        row("swarm/peers",           Read,  false, Nothing, Unchecked, Some(&node::SWARM_PEERS),   None),
        row("tar/cat",               Admin, false, Nothing, Content,   None,                       None),
        row("version",               Read,  true,  Nothing, Unchecked, Some(&node::VERSION),       None),
    ]
};

/// Returns a command by its path below [`COMMANDS_PATH`].
pub(crate) fn by_name(name: &str) -> Option<&'static Row> {
    let position = ROWS.binary_search_by_key(&name, |row| row.name).ok()?;
    ROWS.get(position)
}

/// Returns the command for the path of a URL.
pub(crate) fn by_path(path: &str) -> Option<&'static Row> {
    // Further paths of Kubo include its debug information.
    let command = path.strip_prefix(COMMANDS_PATH)?;
    by_name(command).or_else(|| {
        let (name, argument) = command.rsplit_once('/')?;
        let is_argument = argument
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'%');
        let row = by_name(name)?;
        (is_argument && row.cluster?.takes_argument_in_path()).then_some(row)
    })
}

/// Returns the command that Kubo executes for the decoded path of a URL, and the argument in that path.
pub(crate) fn as_in_kubo(path: &str) -> Option<(&'static Row, Option<&str>)> {
    let command = path.strip_prefix(COMMANDS_PATH)?;
    by_name(command).map(|row| (row, None)).or_else(|| {
        let (name, argument) = command.rsplit_once('/')?;
        Some((by_name(name)?, Some(argument)))
    })
}

/// Returns the scope that a request requires.
pub(crate) fn request_scope(uri: &http::Uri) -> TokenScope {
    by_path(uri.path()).map_or(TokenScope::Admin, |row| row.scope)
}

/// Returns whether a request reads or changes mutable files.
pub(crate) fn uses_files(uri: &http::Uri) -> bool {
    let query = || Query::parse(uri.query().unwrap_or_default());
    match by_path(uri.path()).map(|row| (row.cluster, row.effect)) {
        Some((Some(ClusterCommand::Files(FilesCommand::Stat)), _)) => {
            let is_content = |argument: &str| {
                let path = path_of_link(argument).filter(|_| !argument.starts_with('/'));
                let path = path.as_deref().unwrap_or(argument);
                path.starts_with("/ipfs/") && !path.contains("/..") && !argument.contains("/..")
            };
            let query = query();
            !(is_content(query.get("arg")) && query.get_all("arg").all(is_content))
        }
        Some((Some(ClusterCommand::Add), _)) => query().get_all("to-files").next().is_some(),
        Some((Some(ClusterCommand::Files(_)), _) | (_, Effect::Files)) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rows_are_sorted_and_consistent() {
        assert!(ROWS.is_sorted_by(|a, b| a.name < b.name));
        for row in ROWS {
            let name = row.name;
            assert!(
                row.scope != TokenScope::Read || row.effect == Effect::Nothing,
                "{name}"
            );
            assert!(
                row.effect != Effect::Cluster || row.cluster.is_some(),
                "{name}"
            );
            assert!(
                row.node.is_some() || row.cluster.is_none() && !row.tenants,
                "{name}"
            );
            // A tenant changes nothing that is outside its quota.
            assert!(
                !row.tenants
                    || matches!(
                        row.effect,
                        Effect::Nothing | Effect::Cluster | Effect::Files
                    ),
                "{name}"
            );
        }
    }

    #[test]
    fn each_command_requires_a_scope() {
        for (path, scope) in [
            ("/api/v0/cat", TokenScope::Read),
            ("/api/v0/pin/add", TokenScope::Pin),
            ("/api/v0/pin/rm/Qm%2Fa", TokenScope::Pin),
            ("/api/v0/pin/ls/../../config", TokenScope::Admin),
            ("/api/v0/config/show", TokenScope::Admin),
            ("/api/v0/repo/gc", TokenScope::Admin),
            ("/api/v0/files/stat?arg=/", TokenScope::Read),
            ("/api/v0/files/rm?arg=/a", TokenScope::Pin),
            ("/debug/vars", TokenScope::Admin),
            ("/cat", TokenScope::Admin),
        ] {
            assert_eq!(request_scope(&path.parse().unwrap()), scope, "{path}");
        }
    }

    #[test]
    fn only_plain_content_path_uses_no_files() {
        for (request, expected) in [
            ("files/stat?arg=/ipfs/Qm/a", false),
            ("files/stat?arg=ipfs://bafkqaaa", false),
            ("files/stat?arg=/", true),
            ("files/stat?arg=/ipfs/..", true),
            ("files/stat", true),
            ("files/touch?arg=/a", true),
            ("add?to-files", true),
            ("add", false),
        ] {
            let uri = format!("{COMMANDS_PATH}{request}").parse().unwrap();
            assert_eq!(uses_files(&uri), expected, "{request}");
        }
    }

    #[test]
    fn documentation_lists_exactly_the_served_commands() {
        let manual = include_str!("../../../docs/reference/ipfs-api.md");
        let (_, table) = manual.split_once("| topic | served commands |").unwrap();
        let (table, _) = table.split_once("\n\n").unwrap();
        let listed = table.split('`').skip(1).step_by(2);
        let listed: BTreeSet<_> = listed.map(|name| name.replace(' ', "/")).collect();
        let served = ROWS.iter().filter(|row| row.node.is_some());
        assert_eq!(listed, served.map(|row| row.name.to_owned()).collect());
    }
}
