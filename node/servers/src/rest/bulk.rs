//! Handler of `POST /pins`.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use futures::{StreamExt, stream};
use http::StatusCode;
use ipfs_cluster_control::cluster::{
    BulkChange, BulkOptions, ChangeEffect, Cluster, ClusterError, PinChange,
};
use ipfs_cluster_protocol::{
    api::{
        bulk::{BULK_BYTES_MAX, BULK_LINES_MAX, BulkLine, BulkResult, FailedLine, KeptLine},
        error::truncate_for_error,
        hint::Reason,
        link::ContentLink,
        pin::PinOptions,
    },
    id::Cid,
    list::{ListId, NAME_BYTES_MAX},
    placement::RULES_KEY,
    rpc::Existing,
    state::query::DescribedClaim,
    tenant::Refusal,
    token::TokenScope,
};

use crate::{
    content_argument::{CONCURRENT_PATHS_MAX, parse_content, resolve},
    error::ApiError,
    request::ApiRequest,
    response::{Response, ok, with_position},
};

/// Number of lines after which the parser lets other tasks run.
const LINES_PER_SLICE: usize = 128;

/// Line of the request with its number.
struct ParsedLine {
    number: u64,
    cid: String,
    change: Result<BulkChange, ApiError>,
}

/// Parameters that concern all lines.
struct LineDefaults {
    options: PinOptions,
    restore: bool,
    /// Whether the lines only raise existing pins.
    raise: bool,
    keep_rules: bool,
    /// Whether the unpin of a line with a name only removes that.
    only_name: bool,
    /// List whose claims the lines change.
    list: Option<ListId>,
}

impl LineDefaults {
    fn of(request: &ApiRequest) -> Result<Self, ApiError> {
        let query = &request.query;
        let flag = |name| query.bool(name, false).map_err(ApiError::bad_request);
        let text = |name| Some(query.get(name).to_owned()).filter(|text| !text.is_empty());
        if query.get("list").len() > NAME_BYTES_MAX {
            return Err(ApiError::bad_request(format!(
                "parameter list invalid: use at most {NAME_BYTES_MAX} bytes"
            )));
        }
        Ok(Self {
            options: PinOptions::from_query(query, request.cluster.now())
                .map_err(ApiError::bad_request)?,
            restore: flag("restore")?,
            raise: flag("raise")?,
            keep_rules: flag("keep-rules")?,
            only_name: flag("only-name")?,
            list: text("list").map(|name| ListId {
                name,
                file: text("list-file"),
            }),
        })
    }

    fn check(&self, request: &ApiRequest) -> Result<(), ApiError> {
        if self.restore && request.cluster.is_limited() {
            return Err(ClusterError::Tenant(Refusal::Denied(
                "tenants cannot restore backups".to_owned(),
            ))
            .into());
        }
        request.require_scope(self.required_scope())?;
        if self.options.pin_update.is_some() {
            let message = "parameter pin-update invalid: it is not possible with several pins";
            return Err(ApiError::new(
                StatusCode::BAD_REQUEST,
                Reason::new(message, "use POST /pins/CID"),
            ));
        }
        Ok(())
    }

    /// Returns the scope that the request requires. A restore can write pins of all types.
    fn required_scope(&self) -> TokenScope {
        match self.restore {
            true => TokenScope::Admin,
            false => TokenScope::Pin,
        }
    }
}

fn bulk_options(request: &ApiRequest) -> Result<BulkOptions, ApiError> {
    let flag = |name| {
        request
            .query
            .bool(name, false)
            .map_err(ApiError::bad_request)
    };
    Ok(BulkOptions {
        if_absent: flag("if-absent")?,
        dry_run: flag("dry-run")?,
    })
}

async fn read_lines(
    request: &mut ApiRequest,
    defaults: &LineDefaults,
    bulk: BulkOptions,
) -> Result<Vec<ParsedLine>, ApiError> {
    defaults.check(request)?;
    let body = request.read_body_up_to(BULK_BYTES_MAX).await?;
    // The lines get the factors of the tenant.
    if request.cluster.tenant().is_some() {
        request.cluster.wait_for_bulk(bulk).await?;
    }
    parse_lines(&request.cluster, &body, defaults).await
}

pub(super) async fn change_pins(mut request: ApiRequest) -> Result<Response, ApiError> {
    let (bulk, defaults) = (bulk_options(&request)?, LineDefaults::of(&request)?);
    let lines = read_lines(&mut request, &defaults, bulk).await?;
    let mut result = BulkResult {
        lines: as_u64(lines.len()),
        ..BulkResult::default()
    };
    let cluster = &request.cluster;
    let mut failures = Failures {
        cluster,
        no_leader_hint: None,
        lines: Vec::new(),
    };
    let (mut changes, mut changed_lines) = (Vec::with_capacity(lines.len()), Vec::new());
    for line in lines {
        match line.change {
            Ok(change) => {
                let is_unpin = matches!(change.change, PinChange::Unpin(_));
                let unpin = is_unpin.then(|| unpinned_name(&change));
                changed_lines.push((line.number, line.cid, unpin));
                changes.push(change);
            }
            Err(e) => failures.add(line.number, line.cid, e).await,
        }
    }
    let (outcome, mut details) = cluster.apply_bulk(changes, bulk).await?;
    result.replaced.extend(details.replaced.into_values());
    let unpins = changed_lines
        .iter()
        .filter_map(|(.., unpin)| unpin.as_ref());
    let mut examined = BTreeSet::new();
    let mut keepers = Keepers::of(unpins.filter(|_| bulk.dry_run));
    let lines = outcome.results.into_iter().zip(changed_lines);
    for (position, (effect, (number, text, unpin))) in lines.enumerate() {
        let effect = match effect {
            Ok(effect) => effect,
            Err(e) => {
                failures.add(number, text, e.into()).await;
                continue;
            }
        };
        count(&mut result, effect);
        let Some((cid, name)) = unpin else { continue };
        let list = defaults.list.clone();
        if bulk.dry_run && list.is_none() && name.is_empty() && examined.insert(cid) {
            let versions = cluster.unpinned_versions(cid).await?;
            let versions = versions.iter().map(Into::into);
            result.deleted_versions.extend(versions);
        }
        let unknown_name = details
            .unknown_names
            .contains(&position)
            .then(|| truncate_for_error(&name));
        if (effect == ChangeEffect::Kept || unknown_name.is_some())
            && let Some(keeper) = keepers.find(cluster, cid, name, list).await
        {
            let mut kept = KeptLine::new(number, text, keeper.into());
            kept.unknown_name = unknown_name;
            result.without_trash += u64::from(details.only_names.contains(&position));
            kept.removed_names = details.removed_names.remove(&position).unwrap_or_default();
            result.kept.push(kept);
        }
    }
    failures.lines.sort_by_key(|failed| failed.line);
    result.failed = failures.lines;
    if !bulk.dry_run {
        log_result(&request, &result);
    }
    Ok(with_position(ok(&result)?, outcome.commit))
}

fn log_result(request: &ApiRequest, result: &BulkResult) {
    let (lines, applied, failed) = (result.lines, result.applied, result.failed.len());
    tracing::info!(
        lines,
        applied,
        failed,
        user = request.user,
        "bulk request finished"
    );
}

fn unpinned_name(unpin: &BulkChange) -> (Cid, String) {
    (unpin.change.cid(), unpin.name.clone().unwrap_or_default())
}

/// Finds the claim that keeps a pin after its unpins. The lines with names of one CID share a search.
#[derive(Default)]
struct Keepers {
    /// Names that a dry run has not really removed.
    planned: BTreeMap<Cid, Vec<String>>,
    found: BTreeMap<Cid, Option<DescribedClaim>>,
}

impl Keepers {
    fn of<'a>(planned: impl Iterator<Item = &'a (Cid, String)>) -> Self {
        let mut keepers = Self::default();
        for (cid, name) in planned.filter(|(_, name)| !name.is_empty()) {
            keepers.planned.entry(*cid).or_default().push(name.clone());
        }
        keepers
    }

    async fn find(
        &mut self,
        cluster: &Cluster,
        cid: Cid,
        name: String,
        list: Option<ListId>,
    ) -> Option<DescribedClaim> {
        if name.is_empty() || list.is_some() {
            return cluster.keeper(cid, list).await.ok().flatten();
        }
        if let Entry::Vacant(entry) = self.found.entry(cid) {
            let planned = self.planned.remove(&cid).unwrap_or_default();
            let cluster = cluster
                .clone()
                .unpinning_name(name)
                .unpinning_further_names(planned);
            entry.insert(cluster.keeper(cid, None).await.ok().flatten());
        }
        self.found.get(&cid)?.clone()
    }
}

/// Adds the effect of a line to the result.
fn count(result: &mut BulkResult, effect: ChangeEffect) {
    match effect {
        ChangeEffect::Unchanged => result.unchanged += 1,
        ChangeEffect::Applied | ChangeEffect::Raised | ChangeEffect::Kept => result.applied += 1,
    }
    result.raised += u64::from(effect == ChangeEffect::Raised);
}

fn as_u64(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}

/// Failed lines of a request.
struct Failures<'a> {
    cluster: &'a Cluster,
    /// Next step without a leader. It depends on the other peers and is the same for all lines.
    no_leader_hint: Option<String>,
    lines: Vec<FailedLine>,
}

impl Failures<'_> {
    async fn add(&mut self, line: u64, cid: String, error: ApiError) {
        let error = error.with_client_status();
        let hint = match &error {
            ApiError::Cluster(e @ ClusterError::NoLeader) => {
                if self.no_leader_hint.is_none() {
                    self.no_leader_hint = self.cluster.hint(e).await;
                }
                self.no_leader_hint.clone()
            }
            _ => error.hint(),
        };
        self.lines.push(FailedLine {
            line,
            cid,
            code: error.status().as_u16(),
            message: error.to_string(),
            hint: hint.unwrap_or_default(),
        });
    }
}

/// Parses the lines of a request. Skips empty lines.
async fn parse_lines(
    cluster: &Cluster,
    body: &[u8],
    defaults: &LineDefaults,
) -> Result<Vec<ParsedLine>, ApiError> {
    let (mut parsed, mut paths) = (Vec::new(), Vec::new());
    for (number, line) in (1..).zip(body.split(|byte| *byte == b'\n')) {
        if line.trim_ascii().is_empty() {
            continue;
        }
        if parsed.len() == BULK_LINES_MAX {
            let message = format!("too many lines: the limit is {BULK_LINES_MAX}");
            let hint = "divide the lines into several requests";
            return Err(ApiError::new(
                StatusCode::BAD_REQUEST,
                Reason::new(message, hint),
            ));
        }
        if parsed.len() % LINES_PER_SLICE == LINES_PER_SLICE - 1 {
            tokio::task::yield_now().await;
        }
        let line: BulkLine = match serde_json::from_slice(line) {
            Ok(line) => line,
            Err(e) => {
                parsed.push(ParsedLine {
                    number,
                    cid: String::new(),
                    change: Err(ApiError::bad_request(format!("invalid pin: {e}"))),
                });
                continue;
            }
        };
        let cid = truncate_for_error(&line.cid);
        let change = match parse_content(&line.cid) {
            Ok(ContentLink::Cid(cid)) => to_change(cluster, cid, line, defaults),
            Ok(path) => {
                paths.push((parsed.len(), path, line));
                // The IPFS node resolves all paths below.
                Err(ApiError::internal("path is not resolved"))
            }
            Err(error) => Err(error),
        };
        parsed.push(ParsedLine {
            number,
            cid,
            change,
        });
    }
    let resolved = stream::iter(paths).map(async |(position, path, line)| {
        let cid = resolve(cluster, path).await;
        let change = cid.and_then(|cid| to_change(cluster, cid, line, defaults));
        (position, change)
    });
    let mut resolved = std::pin::pin!(resolved.buffer_unordered(CONCURRENT_PATHS_MAX));
    while let Some((position, change)) = resolved.next().await {
        parsed[position].change = change;
    }
    Ok(parsed)
}

fn to_change(
    cluster: &Cluster,
    cid: Cid,
    line: BulkLine,
    defaults: &LineDefaults,
) -> Result<BulkChange, ApiError> {
    let list = defaults.list.clone();
    if line.unpin {
        return Ok(BulkChange {
            list,
            name: line.name.filter(|_| defaults.only_name),
            ..PinChange::Unpin(cid).into()
        });
    }
    let line = line.into_pin(cid, &defaults.options);
    let has_rules = line
        .pin
        .metadata
        .as_ref()
        .is_some_and(|metadata| metadata.contains_key(RULES_KEY));
    let existing = match defaults.keep_rules && !has_rules {
        true => cluster.keeping_rules((
            line.pin.replication_factor_min,
            line.pin.replication_factor_max,
        )),
        false => Existing::Replace,
    };
    let change = match cluster.pin_change(line, defaults.restore)? {
        PinChange::Pin(spec) if defaults.raise => PinChange::Raise(spec),
        change => change,
    };
    Ok(BulkChange {
        change,
        existing,
        list,
        name: None,
        origins: defaults.options.origins.clone(),
    })
}
