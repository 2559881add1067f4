//! Flags of `import` that select pins of exports.

use std::collections::HashSet;

use ipfs_cluster_ctl::files::{export::BACKUPS, pin_list::Selection};
use ipfs_cluster_protocol::{
    api::selection::PinConditions, id::Cid, other_names::names_in, pin::PinType,
};

use super::Export;
use crate::{
    cmd::{
        CommandContext, parse_link,
        selection::{name_conditions, parse_pair},
    },
    exit::CommandError,
};

/// Pins to take from exports.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(in crate::cmd::import) struct OnlyFlags {
    /// Take only the pins with these CIDs from a backup with content
    #[arg(long, value_name = "CID,...", value_delimiter = ',', conflicts_with_all = ["only_name", "only_meta"])]
    only: Vec<String>,
    /// Take only the pins with this name from a backup with content: NAME, 'NAME*' or '*TEXT*'
    #[arg(long, value_name = "NAME")]
    only_name: Option<String>,
    /// Take only the pins with this metadata from a backup with content; repeat the option for several keys
    #[arg(long = "only-metadata", visible_alias = "only-meta", value_name = "KEY=VALUE", value_parser = parse_pair)]
    only_meta: Vec<(String, String)>,
}

fn refused(cause: impl ToString) -> CommandError {
    CommandError::local("selecting pins", cause)
}

impl OnlyFlags {
    /// Returns the exports that have selected pins. Fails if a CID or the conditions match nothing.
    pub(super) async fn select<'a>(
        &self,
        context: &CommandContext,
        exports: &'a [Export],
        has_other_sources: bool,
    ) -> Result<Vec<(&'a Export, Selection)>, CommandError> {
        let all = || Selection::of_tenant(context.tenant.clone());
        if *self == Self::default() {
            return Ok(exports.iter().map(|export| (export, all())).collect());
        }
        if has_other_sources {
            let error =
                refused("--only, --only-name and --only-metadata need a backup with content");
            return Err(error.with_hint("import other sources with a command of their own"));
        }
        let (conditions, mut cids) = (self.conditions()?, HashSet::<Cid>::new());
        for text in &self.only {
            // In the cluster, a name can stand for other content than in the backup.
            parse_link(text).map_err(|error| error.with_hint("select a name with --only-name"))?;
            cids.insert(context.cid(text).await?);
        }
        let (mut missing, mut selections) = (cids.clone(), Vec::new());
        for export in exports {
            let (mut visible, mut only) = (all(), all());
            for line in export.backup.pins()? {
                if let Some(pin) = visible.apply(line?).map(|line| line.pin)
                    && matches!(pin.pin_type, PinType::Data | PinType::Meta)
                    && (cids.is_empty() || cids.contains(&pin.cid))
                    && let metadata = pin.metadata.unwrap_or_default()
                    && names_in(&metadata)
                        .chain([pin.name.as_str()])
                        .any(|name| conditions.matches_name(name))
                    && conditions.matches_metadata(&metadata)
                {
                    missing.remove(&pin.cid);
                    only.add(&pin.cid);
                }
            }
            if only.has_cids() {
                selections.push((export, only));
            }
        }
        let hint = format!("for the pins of an earlier run, restore its directory in {BACKUPS}");
        if let Some(cid) = missing.iter().map(Cid::to_string).min() {
            return Err(refused(format!("the backup has no pin {cid}")).with_hint(hint));
        }
        if selections.is_empty() {
            return Err(refused("no pin of the backup has these conditions").with_hint(hint));
        }
        eprintln!(
            "note: the result covers only the selected pins; keep the backup for its other pins and its records"
        );
        Ok(selections)
    }

    fn conditions(&self) -> Result<PinConditions, CommandError> {
        let named = self.only_name.as_deref().map(name_conditions).transpose()?;
        Ok(PinConditions {
            metadata: self.only_meta.iter().cloned().collect(),
            ..named.unwrap_or_default()
        })
    }
}
