//! Lets the unique name of a pin stand for its CID.

use std::{collections::BTreeSet, time::Duration};

use futures::{
    StreamExt, TryStreamExt,
    future::{ready, try_join},
};
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        link::ContentLink, pin::Pin, query::Query, selection::PinConditions, site::parse_target,
    },
    id::Cid,
    other_names::{name_entry, names_in},
    records::folder::check_name,
};
use tokio::time::timeout;

use super::{CommandContext, folder::warn_if_incomplete, parse_link, with_notice};
use crate::{
    exit::CommandError,
    output::{advice::shell_quoted, table::printable},
};

/// Maximum number of pins or rows of the trash that are compared. One CID can have several rows.
const ROWS_MAX: usize = 1000;
/// Time by which the search for the pins with the name of a folder may delay a command.
const HIDDEN_PINS_TIMEOUT: Duration = Duration::from_secs(2);
/// Length from which a text is probably meant as a CID.
const CID_BYTES_MIN: usize = 40;

fn with_name(name: &str) -> Query {
    let (mut query, mut conditions) = (Query::default(), PinConditions::default());
    conditions.name = Some(name.to_owned());
    conditions.add_to(&mut query);
    query
}

fn with_further_name(name: &str) -> Query {
    let (mut query, mut conditions) = (Query::default(), PinConditions::default());
    conditions.metadata.extend([name_entry(name)]);
    conditions.add_to(&mut query);
    query
}

/// Returns whether the name of a pin is certainly not that of a folder or a site.
fn has_own_name(pin: &Pin) -> bool {
    pin.claims.as_ref().is_none_or(|claims| {
        let mut kinds = claims.owners.iter().map(|owner| owner.kind.as_str());
        let knows_all = claims.owners.len() as u64 == claims.count;
        claims.has_operator()
            || knows_all && !kinds.any(|kind| matches!(kind, "site" | "folder" | "deployment"))
    })
}

/// Returns the only CID with a name. `list` is the command that shows all of them.
fn unique(
    name: &str,
    found: Result<BTreeSet<Cid>, Error>,
    list: &str,
) -> Result<Option<Cid>, CommandError> {
    match found {
        Ok(cids) if cids.len() > 1 => {
            let (name, quoted) = (printable(name), shell_quoted(name));
            let first = Vec::from_iter(cids.iter().take(2).map(Cid::to_string)).join(" or ");
            let hint =
                format!("use a CID such as {first}; see `ipfs-cluster-ctl {list} --name {quoted}`");
            Err(CommandError::local(
                "selecting the pin",
                format!("several pins have the name \"{name}\""),
            )
            .with_hint(hint))
        }
        Ok(mut cids) => Ok(cids.pop_first()),
        Err(error) if error.is_unsupported() => Ok(None),
        Err(error) if matches!(error.status(), 401 | 500..) => Err(error.into()),
        // As in Go IPFS Cluster, an invalid CID is a local error.
        Err(error) if error.status() == 0 && !matches!(error, Error::Decode(_)) => {
            let text = printable(&format!("\"{name}\": {error}"));
            Err(CommandError::local("searching for a name", text).with_next_step(error.hint()))
        }
        Err(error) => Err(CommandError::local(
            "parsing cid",
            printable(&format!(
                "\"{name}\" is not a CID, and the search for this name has failed: {error}"
            )),
        )
        .with_next_step(error.hint())),
    }
}

/// Returns whether a text is probably no mistyped CID or link, for which the error of the parser would help.
pub(super) fn is_name(text: &str) -> bool {
    text.len() < CID_BYTES_MIN && !text.starts_with('/') && !text.contains(':')
}

/// Returns the error for a text that is neither a link nor a name. `list` is the command that shows the names.
pub(super) fn unknown_name(
    text: &str,
    invalid: CommandError,
    noun: &str,
    list: &str,
) -> CommandError {
    let named = || {
        printable(&format!(
            "no {noun} is named \"{text}\", and this is not a CID"
        ))
    };
    let error = if is_name(text) {
        CommandError::local("parsing cid", named())
    } else {
        invalid
    };
    error.with_hint(format!(
        "use a CID, or a name from `ipfs-cluster-ctl {list}`"
    ))
}

impl CommandContext {
    /// Lets the peer catch up once before a read resolves names. Reads work without a quorum, so it only warns then.
    pub(super) async fn catch_up_for_names(&self) {
        let catch_up = async || {
            // The next request explains other errors.
            if let Err(error) = self.catch_up().await
                && (matches!(error, Error::Timeout(_)) || error.status() >= 500)
            {
                eprintln!(
                    "warning: no quorum has responded, so a name may stand for outdated content"
                );
            }
        };
        self.has_caught_up.get_or_init(catch_up).await;
    }

    /// Parses a CID, a path or a link, or else finds the pin with this name.
    pub(super) async fn link(&self, text: &str) -> Result<ContentLink, CommandError> {
        match parse_link(text) {
            Err(invalid) => match self.cid_of_name(text).await? {
                Some(cid) => Ok(ContentLink::Cid(cid)),
                // The pins of a tenant do not include its versions.
                None if check_name(text).is_ok()
                    && matches!(self.client.folder(text).await, Ok(Some(_))) =>
                {
                    Err(self.refuse_versions(text).await)
                }
                None => {
                    let version = self.version_named(text).await?;
                    version.ok_or_else(|| unknown_name(text, invalid, "pin", "pin ls"))
                }
            },
            link => link,
        }
    }

    /// Like [`Self::cid`], for a command that examines a pin. As in `cat`, the name of a folder stands for its newest version.
    pub(super) async fn examined_cid(&self, text: &str) -> Result<Cid, CommandError> {
        if parse_link(text).is_err()
            && check_name(text).is_ok()
            && let () = self.catch_up_for_names().await
            && let Ok(newest) = self.client.folder_version(text, "latest").await
        {
            self.note_hidden_pins(text, &newest.target).await;
            let version = format!("{text}@{}", newest.number);
            eprintln!("note: the result covers only the newest version of this folder, {version}");
            return self.cid(&warn_if_incomplete(text, newest).target).await;
        }
        self.cid(text).await
    }

    /// Names the pins with other content that a folder hides.
    pub(super) async fn note_hidden_pins(&self, name: &str, target: &str) {
        let search = async {
            let pins = self.client.select_pins(&with_name(name)).await?.pins;
            let hidden = pins.take(ROWS_MAX).try_filter_map(|pin| {
                let is_hidden = pin.name == name
                    && has_own_name(&pin)
                    && format!("/ipfs/{}", pin.cid) != target;
                ready(Ok(is_hidden.then(|| pin.cid.to_string())))
            });
            hidden.take(3).try_collect::<Vec<_>>().await
        };
        if let Ok(Ok(cids)) = timeout(HIDDEN_PINS_TIMEOUT, search).await
            && !cids.is_empty()
        {
            let (name, cids) = (printable(name), cids.join(" or "));
            eprintln!("note: {name} has versions; for a plain pin with this name, use {cids}");
        }
    }

    /// Returns the root of `NAME@VERSION`, as tables show the version of a folder.
    pub(super) async fn version_named(
        &self,
        text: &str,
    ) -> Result<Option<ContentLink>, CommandError> {
        let name = text.split_once('@').map(|(name, _)| name);
        match name.filter(|name| check_name(name).is_ok() && !text.contains('/')) {
            Some(name) if matches!(self.client.folder(name).await, Ok(Some(_))) => {
                let content = self.named_path(text).await?;
                Ok(content.and_then(|content| parse_link(&content.path).ok()))
            }
            _ => Ok(None),
        }
    }

    /// Parses the target of a site or a name, which can start with the name of a pin or a version. `hint` is the next step for a local directory.
    pub(super) async fn target(
        &self,
        text: &str,
        hint: Option<String>,
    ) -> Result<String, CommandError> {
        let failed = |cause| CommandError::local("parsing target", cause);
        let invalid = match parse_target(text) {
            Ok(target) => return Ok(target),
            Err(invalid) => failed(invalid),
        };
        if hint.is_none() && !text.contains('/') {
            return parse_target(&self.link(text).await?.to_string()).map_err(failed);
        }
        match self.cid_of_name(text).await? {
            Some(cid) => Ok(format!("/ipfs/{cid}")),
            // A directory of this machine is more likely meant than a path in a pin with its name.
            None if hint.is_some() => Err(failed(format!(
                "{} is a directory of this machine",
                printable(text)
            ))
            .with_next_step(hint)),
            None => match self.named_path(text).await? {
                Some(content) => parse_target(&content.path).map_err(failed),
                None => Err(invalid),
            },
        }
    }

    /// Returns `None` if no pin has the name. Fails if `cat` would read other content under this name.
    pub(super) async fn cid_of_name(&self, name: &str) -> Result<Option<Cid>, CommandError> {
        let found = self.pin_named(name).await?;
        if let Some(cid) = found
            && let Some(content) = self.named_path(name).await?
            && content.path != format!("/ipfs/{cid}")
        {
            let text = printable(&format!(
                "\"{name}\" can also mean a path in a folder or in another pin"
            ));
            return Err(CommandError::local("selecting the pin", text)
                .with_hint(format!("use a CID; that of the pin is {cid}")));
        }
        Ok(found)
    }

    /// Returns the context for the unpin of a name, which spares other names and all versions.
    pub(super) async fn unpinning_names(&self, name: Option<&str>) -> Result<Self, CommandError> {
        if !self.has_trash().await? {
            let text = "a peer is too old for the unpin of a name";
            return Err(CommandError::local("selecting the pin", text)
                .with_hint("use a CID from `ipfs-cluster-ctl pin ls`"));
        }
        Ok(self.with_only_name(name))
    }

    /// Like [`Self::unpinning_names`], for peers that are known to keep names.
    pub(super) fn with_only_name(&self, name: Option<&str>) -> Self {
        let mut query = Query::parse("only-name=true");
        if let Some(name) = name {
            query.push("name", name);
        }
        self.pinning_with(&query)
    }

    pub(super) async fn pin_named(&self, name: &str) -> Result<Option<Cid>, CommandError> {
        if name.is_empty() {
            return Ok(None);
        }
        if self.only_reads {
            self.catch_up_for_names().await;
        }
        let select = async |mut query: Query| {
            if !self.only_reads {
                // A peer that lags could name a pin that has another name by now.
                query.push("consistency", "linearizable");
            }
            let pins = self.client.select_pins(&query).await?.pins;
            // Other owners can keep the ended versions of a folder, which come before its present ones.
            pins.take(ROWS_MAX).try_collect::<Vec<_>>().await
        };
        let mut is_version = false;
        let found = async {
            let (own, further) =
                try_join(select(with_name(name)), select(with_further_name(name))).await?;
            let mut cids = BTreeSet::from_iter(further.iter().map(|pin| pin.cid));
            is_version = own
                .iter()
                .any(|pin| !cids.contains(&pin.cid) && (pin.name != name || !has_own_name(pin)));
            cids.extend(own.iter().map(|pin| pin.cid));
            Ok(cids)
        };
        let notice = format!(
            "looking up the name {name}; `ipfs-cluster-ctl overview` shows whether the cluster has a quorum"
        );
        match with_notice(&printable(&notice), found).await {
            Ok(_) if is_version => Err(self.refuse_versions(name).await),
            found => unique(name, found, "pin ls"),
        }
    }

    /// Returns the error for the name of a folder or a site in the place of one pin.
    async fn refuse_versions(&self, name: &str) -> CommandError {
        self.note_hidden_pins(name, "").await;
        let text = printable(&format!(
            "\"{name}\" is the name of a folder or a site, which has versions"
        ));
        let other = "use NAME@latest or NAME@VERSION of a folder, or a CID from `ipfs-cluster-ctl folder history`, `site history` or `pin ls`";
        let hint = match (self.unpins, self.only_reads) {
            (true, _) => "to remove it, run `ipfs-cluster-ctl folder rm NAME[@VERSION]` or `site rm NAME`; for another pin, use a CID from `pin ls`".to_owned(),
            (false, true) => format!(
                "{other}; with `status` and `verify`, --name NAME selects all pins that `pin ls` shows under this name"
            ),
            (false, false) => other.to_owned(),
        };
        CommandError::local("selecting the pin", text).with_hint(hint)
    }

    /// Like [`Self::cid`], with the names in the trash.
    pub(super) async fn removed_cid(&self, text: &str) -> Result<Cid, CommandError> {
        let Err(invalid) = parse_link(text) else {
            return self.cid(text).await;
        };
        let found = async {
            let mut query = with_name(text);
            query.push("all", true);
            let rows = self.client.trash(&query).await?;
            let cids = rows.try_filter_map(|row| {
                let is_named = row.claim.name == text
                    || names_in(&row.claim.metadata).any(|name| name == text);
                ready(Ok(is_named.then_some(row.cid)))
            });
            cids.take(ROWS_MAX).try_collect().await
        };
        let cid = unique(text, found.await, "trash ls")?.filter(|_| !text.is_empty());
        cid.ok_or_else(|| unknown_name(text, invalid, "pin in the trash", "trash ls"))
    }
}
