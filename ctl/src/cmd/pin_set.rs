//! `pin set`: changes only the named options of pins.

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{edit::PinChanges, pin::Pin, query::Query},
    id::Cid,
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
    output::{table::printable, units::counted},
};

/// Number of pins that change at a time.
pub(super) const CONCURRENT_EDITS: usize = 32;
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
        let pins = self.pins_to_set(&args).await?;
        if args.targets.is_empty() {
            eprintln!("{} selected", counted(pins.len() as u64, "pin"));
            if !args.yes && !confirm()? {
                return Ok(ExitReason::Cancelled);
            }
        }
        let edits = stream::iter(&pins).map(async |(cid, name)| {
            (
                *cid,
                self.client.edit_pin(*cid, name.as_deref(), &changes).await,
            )
        });
        let (mut edits, mut failed) = (std::pin::pin!(edits.buffered(CONCURRENT_EDITS)), 0);
        while let Some((cid, result)) = edits.next().await {
            match result {
                Ok(pin) => {
                    warn_of_other_owners(&pin, &changes);
                    self.encoding.print(&pin)?;
                }
                Err(error @ Error::Api { code: ..503, .. }) if pins.len() > 1 => {
                    eprintln!("{cid}: {}", printable(&error.to_string()));
                    failed += 1;
                }
                Err(error) => return Err(error.into()),
            }
        }
        if pins.len() > 1 {
            eprintln!(
                "{} set, {} failed",
                format_count(pins.len() as u64 - failed),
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
        if self.client.is_older_peer().await? {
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

    /// Returns the CIDs, each with the name that has selected it. The selection is complete before the first change,
    /// which could alter it.
    async fn pins_to_set(
        &self,
        args: &SetArgs,
    ) -> Result<Vec<(Cid, Option<String>)>, CommandError> {
        if !args.targets.is_empty() {
            let pin_of = async |target: &String| {
                let name = match target.split_once('@') {
                    _ if parse_link(target).is_ok() => None,
                    Some((folder, _)) if self.pin_named(target).await?.is_none() => Some(folder),
                    _ => Some(target.as_str()),
                };
                Ok((self.cid(target).await?, name.map(str::to_owned)))
            };
            return stream::iter(&args.targets).then(pin_of).try_collect().await;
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
        let pins = self.client.select_pins(&query).await?.pins;
        // A pin can also match through a further name, or through a site.
        let named = pins.map_ok(|pin| match conditions.matches_name(&pin.name) {
            true => (pin.cid, Some(pin.name)),
            false => (pin.cid, args.where_name.clone()),
        });
        let pins: Vec<_> = named.try_collect().await?;
        match pins.is_empty() {
            true => Err(CommandError::local(ACTION, "no pin is selected")
                .with_hint("list the pins: `ipfs-cluster-ctl pin ls`")),
            false => Ok(pins),
        }
    }
}

fn warn_of_other_owners(pin: &Pin, changes: &PinChanges) {
    let has_more_copies = changes
        .replication_factor_max
        .is_some_and(|max| max > 0 && max != pin.replication_factor_max);
    let ignores_rules = pin.replication_factor_max == -1 && rules_of(pin).is_some();
    if pin.claims.is_some() && (has_more_copies || ignores_rules) {
        eprintln!(
            "warning: other owners of {0} need more copies; list them with `pin ls {0}`, and change those of sites, names and requests with --all-owners",
            pin.cid
        );
    }
    if changes.expire_in.is_some() && pin.expire_at.timestamp().is_none() {
        eprintln!(
            "warning: other owners keep {0} after this time; list them with `pin ls {0}`",
            pin.cid
        );
    }
}
