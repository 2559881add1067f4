//! Flags of `pin ls`, `status` and `verify` that select pins.

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::{Client, Error, ListPage};
use ipfs_cluster_protocol::api::{
    query::Query,
    selection::{PAGE_LIMIT_MAX, PinConditions},
};
use serde::de::DeserializeOwned;

use super::{item_counter, peer_names::resolve_peer};
use crate::exit::CommandError;

/// Conditions of pins.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct ConditionFlags {
    /// Select pins with this name; 'NAME*' matches the beginning, '*TEXT*' any part in any case
    #[arg(long)]
    name: Option<String>,
    /// Select pins with this metadata; repeat the option for several keys
    #[arg(long = "metadata", visible_alias = "meta", value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Select pins that the peer with this name or ID should hold
    #[arg(long)]
    peer: Option<String>,
    /// Select pins of this class: replicated, pending, under-replicated, unavailable
    #[arg(long, value_name = "CLASS")]
    replicas: Option<String>,
    /// Select pins whose last attempt failed
    #[arg(long)]
    failing: bool,
}

/// Conditions and pages of a list.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct SelectionFlags {
    #[command(flatten)]
    conditions: ConditionFlags,
    /// List only the newest N pins, the newest first
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Continue a list after its last page
    #[arg(long)]
    cursor: Option<String>,
}

impl ConditionFlags {
    pub(super) async fn conditions(&self, client: &Client) -> Result<PinConditions, CommandError> {
        let error = |text: String| CommandError::local("selecting pins", text);
        let named = self.name.as_deref().map(name_conditions).transpose()?;
        let pairs = self.meta.iter().map(|pair| parse_pair(pair).map_err(error));
        let class = self.replicas.as_deref().map(str::parse).transpose();
        Ok(PinConditions {
            metadata: pairs.collect::<Result<_, _>>()?,
            peer: match &self.peer {
                Some(peer) => Some(resolve_peer(client, peer).await?),
                None => None,
            },
            replicas: class.map_err(|e| error(format!("{e}")))?,
            failing: self.failing,
            ..named.unwrap_or_default()
        })
    }
}

/// Parses the value of `--metadata`.
pub(super) fn parse_pair(pair: &str) -> Result<(String, String), String> {
    match pair.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("invalid metadata {pair:?}; use KEY=VALUE")),
    }
}

impl SelectionFlags {
    /// Returns whether the command line contains none of the flags.
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn selects_failing(&self) -> bool {
        self.conditions.failing
    }

    /// Checks that no flag is set, because the command line contains CIDs.
    pub(super) fn reject_with_cids(&self) -> Result<(), CommandError> {
        if self.is_empty() {
            return Ok(());
        }
        let text = "CIDs cannot be combined with conditions";
        Err(CommandError::local("selecting pins", text))
    }

    /// Prints the selected pins. `query` contains the other parameters of the list, and `fetch`
    /// requests a page.
    pub(super) async fn print_pins<T: DeserializeOwned + Unpin>(
        &self,
        client: &Client,
        mut query: Query,
        fetch: impl AsyncFn(&Query) -> Result<ListPage<T>, Error>,
        print: impl Fn(&T) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        if self.limit == Some(0) {
            let text = "invalid limit 0; use at least 1";
            return Err(CommandError::local("selecting pins", text));
        }
        let conditions = self.conditions.conditions(client).await?;
        conditions.add_to(&mut query);
        let is_paged = self.limit.is_some() || self.cursor.is_some();
        if is_paged && conditions.name_prefix.is_some() {
            query.push("order", "newest");
        }
        let mut left = self.limit.unwrap_or(usize::MAX);
        let mut cursor = self.cursor.clone();
        let bar = item_counter();
        loop {
            if is_paged {
                query.set("limit", left.min(PAGE_LIMIT_MAX));
            }
            if let Some(cursor) = &cursor {
                query.set("cursor", cursor);
            }
            let mut page = fetch(&query).await?;
            while let Some(pin) = page.pins.try_next().await? {
                print(&pin)?;
                bar.inc(1);
                left = left.saturating_sub(1);
            }
            cursor = page.cursor;
            if cursor.is_none() || left == 0 {
                break;
            }
        }
        bar.finish_and_clear();
        if let Some(cursor) = cursor {
            eprintln!("there are more pins: continue with --cursor {cursor}");
        }
        Ok(())
    }
}

/// Returns the conditions for a pattern of names.
pub(super) fn name_conditions(pattern: &str) -> Result<PinConditions, CommandError> {
    let mut conditions = PinConditions::default();
    let (condition, text) = match pattern.strip_suffix('*') {
        None => (&mut conditions.name, pattern),
        Some(start) => match start.strip_prefix('*') {
            None => (&mut conditions.name_prefix, start),
            Some(part) => (&mut conditions.name_contains, part),
        },
    };
    if text.contains('*') {
        let text = format!("invalid name {pattern:?}; use NAME, 'NAME*' or '*TEXT*'");
        return Err(CommandError::local("selecting pins", text));
    }
    *condition = Some(text.to_owned());
    Ok(conditions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asterisks_select_beginnings_and_parts_of_names() {
        let conditions = |pattern| {
            let found = name_conditions(pattern).unwrap();
            (found.name, found.name_prefix, found.name_contains)
        };
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(conditions("backup"), (text("backup"), None, None));
        assert_eq!(conditions("backup-*"), (None, text("backup-"), None));
        assert_eq!(conditions("*2026*"), (None, None, text("2026")));
        assert_eq!(conditions("*"), (None, text(""), None));
        for pattern in ["*a", "a*b", "a**", "*a*b*"] {
            let error = name_conditions(pattern).unwrap_err().to_string();
            assert!(error.contains("use NAME"), "{error}");
        }
    }
}
