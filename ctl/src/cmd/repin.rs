//! `pin add` of CIDs that have a pin: reports weaker options, and keeps their rules where an older peer cannot.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ctl::client::{Consistency, Error};
use ipfs_cluster_protocol::{
    api::{
        edit::ReplacedPin,
        link::ContentLink,
        pin::{Pin, PinOptions},
    },
    placement::RULES_KEY,
};
use serde_json::{Map, json};
use tokio::time::timeout;

use super::{
    CommandContext,
    bulk::{BulkInput, BulkJob, CONCURRENT_LOOKUPS, PinSource},
    claims::{rules_of, spec_of},
    list::Entry,
};
use crate::{
    exit::{CommandError, ExitReason},
    output::table::printable,
};

/// Maximum time for finding the pin of a path. The cluster has the blocks of pinned content.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the requested metadata with the rules of the `former` pin, if these rules stay.
pub(super) fn with_former_rules(
    options: &PinOptions,
    former: &Pin,
) -> Option<BTreeMap<String, String>> {
    let rules = rules_of(former).filter(|_| !options.metadata.contains_key(RULES_KEY))?;
    let mut metadata = options.metadata.clone();
    metadata.insert(RULES_KEY.to_owned(), rules.to_owned());
    Some(metadata)
}

pub(super) fn print_replaced(
    ReplacedPin {
        cid,
        weaker,
        kept_rules,
        kept_name,
        spared,
    }: &ReplacedPin,
    dry_run: bool,
) {
    let has = if dry_run { "would have" } else { "now has" };
    if let Some(rules) = kept_rules {
        eprintln!(
            "{cid} keeps the rules {}; to remove them, use --on ''",
            printable(rules)
        );
    }
    if let Some(name) = kept_name {
        eprintln!("{cid} also keeps the name \"{}\"", printable(name));
    }
    if !spared.is_empty() {
        eprintln!(
            "warning: {cid} keeps its {}, because it was also stored under another name or without one; \
             to change all names, use `pin set` with the CID",
            printable(&spared.join(" and its "))
        );
    }
    if !weaker.is_empty() {
        eprintln!(
            "warning: the pin of {cid} {has} {}; `pin set` changes single options",
            printable(&weaker.join(", "))
        );
    }
}

impl CommandContext {
    /// Returns the operator's pin that a new one replaces, or else that of other owners. Ignores the errors of the peer, because
    /// the write reports them.
    pub(super) async fn former_pin(&self, link: &ContentLink) -> Result<Option<Pin>, Error> {
        let cid = match link {
            ContentLink::Cid(cid) => *cid,
            ContentLink::Path(path) => match timeout(RESOLVE_TIMEOUT, self.resolve(path)).await {
                Ok(Ok(cid)) => cid,
                _ => return Ok(None),
            },
        };
        let former = async {
            let pin = self.client.allocation(cid).await?;
            Ok(Some(
                self.with_own_options(pin.clone()).await?.unwrap_or(pin),
            ))
        };
        match former.await {
            Err(Error::Api { .. }) => Ok(None),
            result => result,
        }
    }

    /// Warns if the operator's options of a pin are weaker than the `former` ones.
    pub(super) async fn warn_if_weaker(
        &self,
        pin: Pin,
        former: &Pin,
        keeps_rules: bool,
        requested: &PinOptions,
    ) -> Result<(), Error> {
        let own = self.with_own_options(pin).await?;
        let old =
            spec_of(former).filter(|_| former.claims.as_ref().is_none_or(|all| all.has_operator()));
        let Some(mut new) = own.as_ref().and_then(spec_of) else {
            return Ok(());
        };
        if old.as_ref().is_some_and(|old| old.name != new.name) {
            // The write has succeeded, so a failed read only changes the wording.
            for name in self.client.other_names(new.cid).await.unwrap_or_default() {
                new.add_name(&name);
            }
        }
        let factors = (
            requested.replication_factor_min,
            requested.replication_factor_max,
        );
        let (rules, requested) = (rules_of(former), (requested.expire_at, factors));
        if let Some(replaced) = ReplacedPin::new(old.as_ref(), rules, &new, keeps_rules, requested)
        {
            print_replaced(&replaced, false);
        }
        Ok(())
    }

    /// Pins several arguments through an older peer.
    pub(super) async fn pin_again(
        &self,
        job: BulkJob,
        arguments: Vec<String>,
        keeps_rules: bool,
    ) -> Result<ExitReason, CommandError> {
        let found = stream::iter(arguments).map(async |target| {
            let former = match target.parse::<ContentLink>() {
                Ok(link) => self.former_pin(&link).await?,
                Err(_) => None,
            };
            Ok::<_, Error>((target, former))
        });
        let found: Vec<_> = found.buffered(CONCURRENT_LOOKUPS).try_collect().await?;
        let (mut targets, mut with_rules) = (Vec::new(), Vec::new());
        for (target, former) in &found {
            let kept = |pin: &Pin| Some((pin.cid, with_former_rules(&job.options, pin)?));
            match former.as_ref().filter(|_| keeps_rules).and_then(kept) {
                Some((cid, metadata)) => {
                    let keys = Map::from_iter([("metadata".to_owned(), json!(metadata))]);
                    with_rules.push(Entry::Link(ContentLink::Cid(cid), keys));
                }
                None => targets.push(target.clone()),
            }
        }
        let source = Some(PinSource::Entries(with_rules));
        let options = job.options.clone();
        let exit = self.change_pins(job, BulkInput { targets, source }).await?;
        let written = Consistency::Index(self.client.last_index());
        for former in found.iter().filter_map(|(_, former)| former.as_ref()) {
            // The summary has the result of the writes, also if this read fails.
            if let Ok(pin) = self.client.allocation_with(former.cid, written).await {
                self.warn_if_weaker(pin, former, keeps_rules, &options)
                    .await?;
            }
        }
        Ok(exit)
    }
}
