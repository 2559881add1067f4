//! `pin set`: changes only the named options of pins.

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::selection::PAGE_LIMIT_MAX,
    api::{
        claim::ClaimInfo,
        edit::{PinChanges, weakenings},
        pin::Pin,
        query::Query,
    },
    id::Cid,
    pin::{PinSpec, Replication},
    placement::{MAX_SIZE_KEY, PlacementOptions, RULES_KEY},
    units::format_count,
};

use super::{
    CommandContext,
    claims::rules_of,
    flags::{confirm, parse_duration},
    parse_link,
    peer_names::resolve_peers,
    selection::{name_conditions, parse_pair},
};
use crate::{
    exit::{CommandError, ExitReason},
    output::{
        table::printable,
        units::{self, counted},
    },
};

/// Number of pins that change at a time.
const CONCURRENT_EDITS: usize = 32;
const ACTION: &str = "changing pins";
/// Arguments of `pin set`.
#[derive(Debug, clap::Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct SetArgs {
    /// Change the pins with these names, CIDs, paths (CID/…) or links of gateways
    #[arg(value_name = "TARGET", required_unless_present_any = ["where_name", "where_meta"], conflicts_with_all = ["where_name", "where_meta"])]
    targets: Vec<String>,
    /// Change the pins with this name; 'NAME*' matches the beginning, '*TEXT*' any part, '*' all pins
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    where_name: Option<String>,
    /// Change the pins with this metadata; can be repeated
    #[arg(long = "where-metadata", visible_alias = "where-meta", value_name = "KEY=VALUE", value_parser = parse_pair)]
    where_meta: Vec<(String, String)>,
    /// Change selected pins without asking
    #[arg(short, long)]
    yes: bool,
    /// Set the name
    #[arg(short, long)]
    name: Option<String>,
    /// Store this many copies; -1 for one copy on each peer
    #[arg(short, long, conflicts_with_all = ["replication_min", "replication_max"])]
    replication: Option<i32>,
    /// Store at least this many copies
    #[arg(long, visible_alias = "rmin")]
    replication_min: Option<i32>,
    /// Store at most this many copies
    #[arg(long, visible_alias = "rmax")]
    replication_max: Option<i32>,
    /// Prefer these peers: names or peer IDs, separated by commas; '' for none
    #[arg(long, visible_alias = "allocs")]
    allocations: Option<String>,
    /// Store the copies on peers with a tag (region=eu); '' for any peer
    #[arg(long, value_name = "RULES")]
    on: Vec<String>,
    /// Refuse content that is larger than this size; '' for no limit
    #[arg(long, value_name = "SIZE")]
    max_size: Option<String>,
    /// Unpin after this time, such as 12h or 90d
    #[arg(long)]
    expire_in: Option<String>,
    /// Remove the expiry
    #[arg(long, conflicts_with = "expire_in")]
    no_expiry: bool,
    /// Add or change an entry of the metadata; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    metadata: Vec<(String, String)>,
    /// Remove an entry of the metadata; can be repeated
    #[arg(long, value_name = "KEY")]
    remove_metadata: Vec<String>,
    /// Include the copies and rules of sites, names and requests that share a pin of the operator
    #[arg(long)]
    all_owners: bool,
}

impl CommandContext {
    pub(super) async fn set_pins(&self, args: SetArgs) -> Result<ExitReason, CommandError> {
        let changes = self.pin_changes(&args).await?;
        let cids = self.pins_to_set(&args, &changes).await?;
        if args.targets.is_empty() {
            eprintln!("{} selected", counted(cids.len() as u64, "pin"));
            if !args.yes && !confirm()? {
                return Ok(ExitReason::Cancelled);
            }
        }
        let edits =
            stream::iter(&cids).map(async |cid| (*cid, self.client.edit_pin(*cid, &changes).await));
        let (mut edits, mut failed) = (std::pin::pin!(edits.buffered(CONCURRENT_EDITS)), 0);
        while let Some((cid, result)) = edits.next().await {
            match result {
                Ok(pin) => {
                    warn_of_other_owners(&pin, &changes);
                    self.encoding.print(&pin)?;
                }
                Err(error @ Error::Api { code: ..503, .. }) if cids.len() > 1 => {
                    eprintln!("{cid}: {}", printable(&error.to_string()));
                    failed += 1;
                }
                Err(error) => return Err(error.into()),
            }
        }
        if cids.len() > 1 {
            eprintln!(
                "{} set, {} failed",
                format_count(cids.len() as u64 - failed),
                format_count(failed)
            );
        }
        Ok(if failed == 0 {
            ExitReason::Success
        } else {
            ExitReason::ServerError
        })
    }

    async fn pin_changes(&self, args: &SetArgs) -> Result<PinChanges, CommandError> {
        let mut changes = PinChanges {
            name: args.name.clone(),
            replication_factor_min: args.replication.or(args.replication_min),
            replication_factor_max: args.replication.or(args.replication_max),
            no_expiry: args.no_expiry,
            ..PinChanges::default()
        };
        if let Some(text) = &args.expire_in {
            parse_duration("parsing expire-in", text)?;
            changes.expire_in = Some(text.trim().to_owned());
        }
        if let Some(peers) = &args.allocations {
            changes.user_allocations = Some(resolve_peers(&self.client, peers).await?);
        }
        changes
            .metadata
            .extend(args.remove_metadata.iter().map(|key| (key.clone(), None)));
        changes.metadata.extend(
            args.metadata
                .iter()
                .map(|(key, value)| (key.clone(), Some(value.clone()))),
        );
        for (key, text) in [
            (RULES_KEY, (!args.on.is_empty()).then(|| args.on.join(","))),
            (MAX_SIZE_KEY, args.max_size.clone()),
        ] {
            changes.metadata.extend(
                text.map(|text| (key.to_owned(), Some(text).filter(|text| !text.is_empty()))),
            );
        }
        let entries = changes
            .metadata
            .clone()
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)));
        PlacementOptions::parse(&entries.collect())
            .map_err(|e| CommandError::local("parsing the placement", e))?;
        if changes == PinChanges::default() {
            return Err(CommandError::local(ACTION, "no option is named")
                .with_hint("add a flag such as --replication 2"));
        }
        // An older peer would take the route for the path of a new pin.
        if self.client.trash_info().await?.is_none() {
            return Err(
                CommandError::local(ACTION, "the peer is older than version 0.5.0")
                    .with_hint("upgrade the peers"),
            );
        }
        Ok(PinChanges {
            all_owners: args.all_owners,
            ..changes
        })
    }

    /// Fails if a change through a name would replace, weaken or end another name.
    async fn check_other_names(
        &self,
        cid: Cid,
        name: Option<&str>,
        changes: &PinChanges,
    ) -> Result<(), CommandError> {
        let refuse = |text: String, hint: String| {
            Err(CommandError::local(ACTION, printable(&text)).with_hint(hint))
        };
        if let (Some(name), Some(_)) = (name, &changes.name) {
            let shown = self.client.allocation(cid).await?.name;
            if shown != name {
                let hint = format!(
                    "add the new name with `pin add --name NAME {cid}`, and remove this one with `pin rm`"
                );
                return refuse(
                    format!("{name:?} is a further name of the pin {shown:?}"),
                    hint,
                );
            }
        }
        let edit = changes.clone().into_edit(units::now()).unwrap_or_default();
        if edit.has_only_labels() || self.is_tenant().await {
            return Ok(());
        }
        let mut claims = self.client.claims(cid, PAGE_LIMIT_MAX, None).await?.claims;
        claims.retain(|claim| matches!(&*claim.owner.kind, "operator" | "list"));
        let specs = Vec::from_iter(
            claims
                .into_iter()
                .filter_map(|claim| spec_of_claim(cid, claim)),
        );
        // A pattern has matched the name that lists show.
        let name = name.or(specs.first().map(|spec| &*spec.name));
        for old in specs
            .iter()
            .filter(|spec| spec.names().any(|own| Some(own) != name))
        {
            let mut new = old.clone();
            // The peer reports an invalid change.
            let weaker = edit.apply(&mut new).map(|()| weakenings(old, &new));
            if let Some(weaker) = weaker.ok().filter(|weaker| !weaker.is_empty()) {
                let hint = format!(
                    "to change all names, repeat the command with {cid}; to remove one name, use `pin rm NAME`"
                );
                let weaker = weaker.join(", ");
                return refuse(format!("other names of {cid} would get {weaker}"), hint);
            }
        }
        Ok(())
    }

    async fn pin_to_set(&self, target: &str, changes: &PinChanges) -> Result<Cid, CommandError> {
        let cid = self.cid(target).await?;
        if parse_link(target).is_err() {
            self.check_other_names(cid, Some(target), changes).await?;
        }
        Ok(cid)
    }

    /// The selection is complete before the first change, which could alter it.
    async fn pins_to_set(
        &self,
        args: &SetArgs,
        changes: &PinChanges,
    ) -> Result<Vec<Cid>, CommandError> {
        if !args.targets.is_empty() {
            return stream::iter(&args.targets)
                .then(|target| self.pin_to_set(target, changes))
                .try_collect()
                .await;
        }
        let mut conditions = args
            .where_name
            .as_deref()
            .map(name_conditions)
            .transpose()?
            .unwrap_or_default();
        conditions.metadata.extend(args.where_meta.iter().cloned());
        let mut query = Query::parse("filter=pin,meta-pin&consistency=linearizable");
        conditions.add_to(&mut query);
        let cids: Vec<Cid> = self
            .client
            .select_pins(&query)
            .await?
            .pins
            .map_ok(|pin| pin.cid)
            .try_collect()
            .await?;
        let name = conditions.name.as_deref();
        let checks = stream::iter(&cids).map(|cid| self.check_other_names(*cid, name, changes));
        checks
            .buffered(CONCURRENT_EDITS)
            .try_collect::<()>()
            .await?;
        match cids.is_empty() {
            true => Err(CommandError::local(ACTION, "no pin is selected")
                .with_hint("list the pins: `ipfs-cluster-ctl pin ls`")),
            false => Ok(cids),
        }
    }
}

/// Returns the options of a claim that an edit can weaken.
fn spec_of_claim(cid: Cid, claim: ClaimInfo) -> Option<PinSpec> {
    let factors = Replication::new(claim.replication_factor_min, claim.replication_factor_max);
    Some(PinSpec {
        name: claim.name,
        expire_at: claim.expire_at.and_then(|at| at.timestamp()),
        metadata: claim.metadata,
        ..PinSpec::new(cid, factors.ok()?)
    })
}

fn warn_of_other_owners(pin: &Pin, changes: &PinChanges) {
    let has_more_copies = changes
        .replication_factor_max
        .is_some_and(|max| max > 0 && max != pin.replication_factor_max);
    let ignores_rules = pin.replication_factor_max == -1 && rules_of(pin).is_some();
    if pin.claims.is_some() && (has_more_copies || ignores_rules) {
        eprintln!(
            "warning: other owners of {0} need more copies; list them with `pin ls {0}`, and change them with --all-owners",
            pin.cid
        );
    }
}
