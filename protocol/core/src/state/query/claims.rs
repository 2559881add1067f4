//! Queries for claims and for the versions of websites.

use std::collections::BTreeMap;

use super::{
    catalogs::catalog_of,
    page_limit, request, request_ids,
    unpins::{ends_with_unpin, given_up_uploads, version_ends_with_unpin},
};
use crate::{
    catalog::{Catalog, FORMER_ROOT_MS},
    claim::{Claim, Owner, TEMPORARY_CLAIM_MS},
    command::{FEATURE_LEVEL_MAX, LEVEL_CLAIMS, LEVEL_TRASH, Rejection},
    id::{Cid, PeerId, PinSeq},
    limits::PAGE_MAX,
    name::Name,
    pin::PinSpec,
    records::{
        folder::{label, split_key},
        version::{Version, version_key},
    },
    request::PinRequest,
    site::Preview,
    state::{
        MemoryState, StateHeader,
        claims::store::{self, ClaimCounts, kind},
        rows::{self, LiveRow},
        tx::{Row, StateRead, StoreError, Table},
    },
    tenant::command_of,
    time::Timestamp,
    time_text::Time,
    tree::is_tree,
};

/// Maximum number of names in the role of a claim.
const LISTED_NAMES_MAX: usize = 5;

/// Claim with the texts for users.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DescribedClaim {
    /// Described claim.
    pub claim: Claim,
    /// Meaning of the content for the owner, such as `the live version of example.org`.
    pub role: String,
    /// Step that ends the claim, usually with a command.
    pub ending: String,
    /// Position after the claim, for [`claims_page`].
    pub position: Vec<u8>,
}

impl DescribedClaim {
    /// Returns the rejection of an unpin because of this claim.
    #[must_use]
    pub fn refusal(&self) -> Rejection {
        let (cid, role, ending) = (self.claim.spec.cid, &self.role, &self.ending);
        Rejection::Claimed(format!("cannot unpin {cid}: it is {role}; {ending}"))
    }
}

/// Returns up to `limit` claims on a CID after a position. The operator's claim is the first.
pub fn claims_page(
    read: &dyn StateRead,
    cid: &Cid,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<DescribedClaim>, StoreError> {
    let Some((seq, row)) = rows::live_row_of_cid(read, cid)? else {
        return Ok(Vec::new());
    };
    let limit = page_limit(limit);
    let own = store::of_operator(&row).filter(|_| after.is_none());
    let claims = own
        .into_iter()
        .chain(store::page(read, seq, &[], after, limit)?);
    claims
        .take(limit)
        .map(|claim| describe(read, claim))
        .collect()
}

/// Returns the claim of an owner on a CID.
pub fn claim(read: &dyn StateRead, cid: &Cid, owner: &Owner) -> Result<Option<Claim>, StoreError> {
    match (rows::live_row_of_cid(read, cid)?, owner) {
        (None, _) => Ok(None),
        (Some((_, row)), Owner::Operator) => Ok(store::of_operator(&row)),
        (Some((seq, _)), owner) => store::get(read, seq, owner),
    }
}

pub(super) fn describe(read: &dyn StateRead, claim: Claim) -> Result<DescribedClaim, StoreError> {
    let ((role, ending), position) = (
        role_and_ending(read, &claim)?,
        store::owner_key(&claim.owner),
    );
    Ok(DescribedClaim {
        claim,
        role,
        ending,
        position,
    })
}

#[expect(clippy::too_many_lines, reason = "one arm per owner")]
fn role_and_ending(read: &dyn StateRead, claim: &Claim) -> Result<(String, String), StoreError> {
    let cid = &claim.spec.cid;
    let removal = command_of(claim.tenant(), &format!("pin rm {cid}"));
    let unpin = format!("run \"{removal}\"");
    let expiry = claim
        .spec
        .expire_at
        .map(|at| Time::from(at).whole_seconds());
    let expiry = expiry
        .map(|at| format!("wait until {at}"))
        .unwrap_or_default();
    let unpin_or_expiry = || match expiry.is_empty() {
        true => unpin.clone(),
        false => format!("{unpin}, or {expiry}"),
    };
    Ok(match &claim.owner {
        Owner::Operator => (
            format!("a pin of the operator{}", named(&claim.spec)),
            unpin_or_expiry(),
        ),
        Owner::List(name, _) => (
            match claim.spec.name.is_empty() {
                true => format!("a pin of the list {name}"),
                false => format!("a pin of the list {name}{}", listed_names(&claim.spec)),
            },
            format!("prune it from the list or {unpin}"),
        ),
        Owner::Tenant(tenant, _) => (
            format!("a pin of tenant {tenant}{}", named(&claim.spec)),
            unpin_or_expiry(),
        ),
        Owner::TenantUpdate(tenant, to) => (
            format!("the predecessor of {to} for tenant {tenant}"),
            "wait until that has its copies".to_owned(),
        ),
        Owner::Version(key, number) if split_key(key).is_some() => {
            role_in_folder(read, (key, *number), cid, claim.tenant())?
        }
        Owner::Version(host, number) if claim.payer.is_some() => (
            format!("version {number} of {host}, a site of a tenant"),
            format!("deploy with --keep or run \"site rm --unpin {host}\""),
        ),
        Owner::Version(host, _) if !ends_with_unpin(read, claim)? => (
            format!("the live version of {host}"),
            format!("deploy another version or run \"site rm {host}\""),
        ),
        Owner::Version(host, number) => (format!("version {number} of {host}"), unpin),
        Owner::Name(id) => role_of_name(read, id, claim.spec.expire_at.map(|_| expiry))?,
        Owner::Root(root) if ends_with_unpin(read, claim)? => {
            (format!("a part of {root}, which has no pin"), unpin)
        }
        Owner::Root(root) => (
            format!("a part of {root}"),
            format!("run \"pin rm {root}\""),
        ),
        Owner::Upload(_) => (
            "a part of a running upload".to_owned(),
            format!("stop the upload if it still runs, or {expiry}"),
        ),
        Owner::Deployment(host) => (
            format!("the upload of a deployment to {}", label(host)),
            match given_up_uploads(read, claim.tenant(), cid)?.is_empty() {
                true => expiry,
                false => format!("{expiry}, or give it up with \"{removal}\""),
            },
        ),
        Owner::Files(..) => (
            "a root of the mutable files that a peer still needs".to_owned(),
            "wait until each holder has the latest root".to_owned(),
        ),
        Owner::Backup => (
            "restored content of a site, a name or an update".to_owned(),
            unpin,
        ),
        Owner::Request(id) => (
            format!("requested through the Pinning Service API as {id}"),
            format!("delete the request or {unpin}"),
        ),
        Owner::Update(to) if ends_with_unpin(read, claim)? => {
            (format!("the predecessor of {to}"), unpin)
        }
        Owner::Update(to) if StateHeader::load(read)?.feature_level < LEVEL_TRASH => (
            format!("the predecessor of {to}"),
            "wait until that has its copies".to_owned(),
        ),
        Owner::Update(to) => (
            format!("the predecessor of {to}"),
            format!("wait until that has its copies, or cancel the update with \"pin rm {to}\""),
        ),
    })
}

/// Returns the end of the role of a claim with several names.
fn named(spec: &PinSpec) -> String {
    let several = spec.other_names().next();
    several.map(|_| listed_names(spec)).unwrap_or_default()
}

pub(super) fn listed_names(spec: &PinSpec) -> String {
    let mut names = spec.names().map(|name| match name {
        "" => "no name".to_owned(),
        name => format!("{name:?}"),
    });
    let listed = Vec::from_iter(names.by_ref().take(LISTED_NAMES_MAX)).join(", ");
    match names.count() {
        0 => format!(" under {listed}"),
        more => format!(" under {listed} and {more} more names"),
    }
}

/// The commands of the ending select the `tenant`.
pub(super) fn role_in_folder(
    read: &dyn StateRead,
    (key, number): (&str, u64),
    cid: &Cid,
    tenant: Option<&str>,
) -> Result<(String, String), StoreError> {
    let name = label(key);
    let run = |command: String| format!("run \"{}\"", command_of(tenant, &command));
    Ok(match is_live(read, key, number)? {
        true if is_tree(key) => (
            "the root of the mutable files".to_owned(),
            "remove files with \"ipfs files rm\"".to_owned(),
        ),
        true => (
            format!("the newest version of folder {name}"),
            run(format!("folder rm {name}")),
        ),
        false => (
            format!("version {number} of folder {name}"),
            match version_ends_with_unpin(read, key, number)? {
                true => run(format!("pin rm {cid}")),
                false => run(format!("folder rm {name}@{number}")),
            },
        ),
    })
}

/// `expiry` is the ending of a claim on former content.
fn role_of_name(
    read: &dyn StateRead,
    id: &PeerId,
    expiry: Option<String>,
) -> Result<(String, String), StoreError> {
    let name: Option<Name> = rows::load(read, Table::Ipns, id.as_bytes())?;
    let label = name.as_ref().and_then(Name::label).unwrap_or(id.as_str());
    let mut catalogs = super::records::<Catalog>(read)?.into_iter();
    Ok(
        match (expiry, catalogs.find(|catalog| catalog.key == *id)) {
            (Some(expiry), _) => (format!("the former content of the name {label}"), expiry),
            (None, Some(Catalog { name, .. })) => (
                format!("the list of catalog {name}"),
                format!("run \"catalog rm {name}\""),
            ),
            (None, None) => (
                format!("the content of the name {label}"),
                format!("publish other content or run \"key rm --force {label}\""),
            ),
        },
    )
}

pub(super) fn is_live(read: &dyn StateRead, key: &str, number: u64) -> Result<bool, StoreError> {
    Ok(super::site(read, key)?.is_some_and(|site| site.history.live == number))
}

/// Returns the counts and the factors, mode, rules and type of a pin after it has got these claims.
pub(crate) fn plan(
    read: &dyn StateRead,
    live: Option<&(PinSeq, LiveRow)>,
    claims: &[Claim],
) -> Result<(ClaimCounts, Option<PinSpec>), StoreError> {
    plan_after(read, live, live.map(|(_, row)| &row.spec), claims)
}

/// Like [`plan`]. `before` has the earlier options of the pin.
fn plan_after(
    read: &dyn StateRead,
    live: Option<&(PinSeq, LiveRow)>,
    before: Option<&PinSpec>,
    claims: &[Claim],
) -> Result<(ClaimCounts, Option<PinSpec>), StoreError> {
    let mut counts = ClaimCounts::of(live.map(|(_, row)| row));
    let mut oldest = match live {
        Some((seq, _)) => store::oldest(read, *seq)?,
        None => None,
    };
    for claim in claims {
        if claim.owner == Owner::Operator {
            counts.operator = Some(claim.spec.clone());
            continue;
        }
        // Below this level, members plan as if a replaced claim stayed.
        let replaced = match live {
            Some((seq, _)) if StateHeader::load(read)?.feature_level >= LEVEL_TRASH => {
                store::get(read, *seq, &claim.owner)?
            }
            _ => None,
        };
        if let Some(replaced) = &replaced {
            counts.count_claim(replaced, false);
        }
        counts.count_claim(claim, true);
        if oldest.as_ref().is_none_or(|other| {
            Some(other) == replaced.as_ref() || store::age(claim) < store::age(other)
        }) {
            oldest = Some(claim.clone());
        }
    }
    let oldest = oldest.map(|claim| claim.shared_spec());
    let base = counts.operator.as_ref().or(oldest.as_ref());
    let spec = base
        .map(|base| counts.merge(read, base, before))
        .transpose()?;
    Ok((counts, spec))
}

/// Returns the options for which the leader selects peers if a pin gets these claims. Returns `None`
/// without a claim, and while the last claim would replace all options.
pub fn planned_spec(read: &dyn StateRead, claims: &[Claim]) -> Result<Option<PinSpec>, StoreError> {
    match claims.first() {
        Some(first) if StateHeader::load(read)?.feature_level >= LEVEL_CLAIMS => {
            let live = rows::live_row_of_cid(read, &first.spec.cid)?;
            Ok(plan(read, live.as_ref(), claims)?.1)
        }
        _ => Ok(None),
    }
}

/// Returns the options that a line of a backup gets in a new cluster. They lack those of the claims that do not return.
#[doc(hidden)]
#[must_use]
pub fn restored_spec(line: &PinSpec, mut claims: Vec<Claim>, now: Timestamp) -> Option<PinSpec> {
    claims.retain(|claim| claim.is_restorable(now));
    let mut empty = MemoryState::default();
    let header = StateHeader {
        feature_level: FEATURE_LEVEL_MAX,
        ..StateHeader::default()
    };
    header.save(&mut empty).ok()?;
    plan_after(&empty, None, Some(line), &claims).ok()?.1
}

/// Returns the requests for a pin from before claims existed. They are part of the operator's claim.
pub fn unclaimed_requests(
    read: &dyn StateRead,
    seq: PinSeq,
) -> Result<Vec<PinRequest>, StoreError> {
    let mut unclaimed = Vec::new();
    for id in request_ids(read, seq)? {
        if store::get(read, seq, &Owner::Request(id))?.is_none() {
            unclaimed.extend(request(read, id)?);
        }
    }
    Ok(unclaimed)
}

/// Returns the claims that would change the state.
pub fn missing_claims<'a>(
    read: &dyn StateRead,
    wanted: &'a [Claim],
) -> Result<Vec<&'a Claim>, StoreError> {
    let mut missing = Vec::new();
    for new in wanted {
        if let Some(tenant) = new.tenant().filter(|_| !new.owner.is_temporary()) {
            missing.extend(super::tenants::is_missing(read, tenant, new)?.then_some(new));
            continue;
        }
        let current = claim(read, &new.spec.cid, &new.owner)?;
        let is_contained = current.is_some_and(|own| own.spec.raised_to(&new.spec) == own.spec);
        let is_replaced = new.owner == Owner::Backup && has_lasting_record(read, &new.spec)?;
        if new.owner.is_temporary() || !(is_contained || is_replaced) {
            missing.push(new);
        }
    }
    Ok(missing)
}

/// Returns the preview to which a claim belongs.
pub(super) fn preview_of(
    read: &dyn StateRead,
    claim: &Claim,
) -> Result<Option<Preview>, StoreError> {
    let Owner::Version(host, _) = &claim.owner else {
        return Ok(None);
    };
    let site = super::site(read, host)?;
    Ok(site.and_then(|site| site.preview))
}

/// Returns whether a claim belongs to a website or a name, and does not end by itself.
pub(super) fn is_lasting_record(read: &dyn StateRead, claim: &Claim) -> Result<bool, StoreError> {
    Ok(matches!(claim.owner, Owner::Version(..) | Owner::Name(_))
        && claim.spec.expire_at.is_none()
        && preview_of(read, claim)?.is_none())
}

/// Returns whether a website or a name keeps a CID with at least these factors and this mode.
fn has_lasting_record(read: &dyn StateRead, wanted: &PinSpec) -> Result<bool, StoreError> {
    let Some((seq, _)) = rows::live_row_of_cid(read, &wanted.cid)? else {
        return Ok(false);
    };
    let all = shared_needs(&lasting_records(read, None, seq)?);
    Ok(all.is_some_and(|all| all.covers(wanted)))
}

/// Returns the lasting claims of the versions and names of a tenant or the operator on a pin.
pub(crate) fn lasting_records(
    read: &dyn StateRead,
    tenant: Option<&str>,
    seq: PinSeq,
) -> Result<Vec<Claim>, StoreError> {
    let versions = store::of_pin(read, seq, &[kind::VERSION])?.into_iter();
    let mut lasting = Vec::new();
    for claim in versions.chain(store::of_pin(read, seq, &[kind::NAME])?) {
        if claim.tenant() == tenant && is_lasting_record(read, &claim)? {
            lasting.push(claim);
        }
    }
    Ok(lasting)
}

/// Returns the options that satisfy all of these claims.
pub(crate) fn shared_needs<'a>(claims: impl IntoIterator<Item = &'a Claim>) -> Option<PinSpec> {
    let specs = claims.into_iter().map(Claim::shared_spec);
    specs.reduce(|all, spec| all.raised_to(&spec))
}

/// Returns the claims of a pin for a backup.
///
/// Websites and names claim the pin again when they are restored. Until then, one claim of
/// [`Owner::Backup`] stands for them. It also stands for updates, whose new pins may return later. Each
/// tenant has its own such claim. Previews, the roots of catalogs and passing roots of trees do not return, so their claims are saved
/// as those of uploads.
pub(super) fn saved_claims(read: &dyn StateRead, cid: &Cid) -> Result<Vec<Claim>, StoreError> {
    let Some((seq, row)) = rows::live_row_of_cid(read, cid)? else {
        return Ok(Vec::new());
    };
    let mut saved = Vec::from_iter(store::of_operator(&row));
    let mut backups = BTreeMap::<Option<String>, Claim>::new();
    for mut claim in store::of_pin(read, seq, &[])? {
        // A restore skips the parts of an expired root.
        if let Owner::Root(root) = &claim.owner {
            let root = rows::live_row_of_cid(read, root)?;
            claim.spec.expire_at = root.and_then(|(_, row)| row.spec.expire_at);
        }
        if let Some(catalog) = catalog_of(read, &claim)? {
            claim.owner = Owner::Upload(catalog.upload());
            claim.spec.expire_at = Some(claim.since.plus_ms(FORMER_ROOT_MS));
        } else if let Some(preview) = preview_of(read, &claim)? {
            (claim.owner, claim.spec.expire_at) =
                (Owner::Deployment(preview.of), Some(preview.until));
        } else if let Owner::Files(key, _) = &claim.owner {
            (claim.owner, claim.spec.expire_at) = (
                Owner::Deployment(key.clone()),
                Some(claim.since.plus_ms(TEMPORARY_CLAIM_MS)),
            );
        }
        if claim.owner.is_temporary()
            && let Some(same) = saved.iter_mut().find(|other| other.owner == claim.owner)
        {
            same.spec = same.spec.raised_to(&claim.spec);
            continue;
        }
        let needs_stand_in = match claim.owner {
            Owner::Name(_) => claim.spec.expire_at.is_none(),
            Owner::Version(..) | Owner::Update(_) | Owner::TenantUpdate(..) | Owner::Backup => true,
            _ => claim.stands_in,
        };
        if !needs_stand_in {
            saved.push(claim);
            continue;
        }
        let all = backups
            .entry(claim.tenant().map(str::to_owned))
            .or_insert_with(|| {
                Claim {
                    owner: Owner::Backup,
                    stands_in: false,
                    ..claim.clone()
                }
                .paid_by(claim.tenant())
            });
        all.spec = all.spec.raised_to(&claim.spec);
    }
    saved.extend(backups.into_values());
    Ok(saved)
}

/// Returns the new CIDs of up to `limit` updates that wait for copies, after the CID `after`.
pub fn pending_updates(
    read: &dyn StateRead,
    after: Option<Cid>,
    limit: usize,
) -> Result<Vec<Cid>, StoreError> {
    let claims = store::of_kind(
        read,
        kind::UPDATE,
        after.map(Owner::Update).as_ref(),
        page_limit(limit),
    )?;
    let mut targets = Vec::from_iter(claims.iter().filter_map(|claim| match claim.owner {
        Owner::Update(to) | Owner::TenantUpdate(_, to) => Some(to),
        _ => None,
    }));
    targets.dedup();
    Ok(targets)
}

/// Returns the old content of the updates to a CID.
#[doc(hidden)]
pub fn replaced_by(read: &dyn StateRead, to: Cid) -> Result<Vec<Cid>, StoreError> {
    Ok(store::of_owner(read, &Owner::Update(to))?
        .iter()
        .map(|claim| claim.spec.cid)
        .collect())
}

/// Returns the CID of the unfinished update that has ended the pin of the operator or of a tenant.
#[doc(hidden)]
pub fn successor(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
) -> Result<Option<Cid>, StoreError> {
    let Some((seq, row)) = rows::live_row_of_cid(read, cid)? else {
        return Ok(None);
    };
    let has_own = match tenant {
        Some(tenant) => !super::tenants::requests_on(read, tenant, seq)?.is_empty(),
        None => row.operator_spec().is_some(),
    };
    if has_own {
        return Ok(None);
    }
    let updates = store::of_pin(read, seq, &[kind::UPDATE])?.into_iter();
    Ok(updates
        .filter(|claim| claim.tenant() == tenant)
        .find_map(|claim| match claim.owner {
            Owner::Update(to) | Owner::TenantUpdate(_, to) => Some(to),
            _ => None,
        }))
}

/// Returns whether a version of a website claims a pin.
pub fn is_version_of(read: &dyn StateRead, seq: PinSeq, host: &str) -> Result<bool, StoreError> {
    Ok(version_claim(read, seq, host)?.is_some())
}

/// Returns the claim of the oldest version of a website on a pin.
pub fn version_claim(
    read: &dyn StateRead,
    seq: PinSeq,
    host: &str,
) -> Result<Option<Claim>, StoreError> {
    let prefix = store::owner_prefix(&Owner::Version(host.to_owned(), 0));
    Ok(store::page(read, seq, &prefix, None, 1)?.pop())
}

/// Returns a claim on a pin of an upload to a website, of one of its versions, or of one of its previews.
pub fn site_claim(
    read: &dyn StateRead,
    seq: PinSeq,
    host: &str,
) -> Result<Option<Claim>, StoreError> {
    matching_site_claim(read, seq, host, |_| true)
}

/// Like [`site_claim`], among the claims that match. An upload has no expiry next to a version or a preview.
#[doc(hidden)]
pub fn matching_site_claim(
    read: &dyn StateRead,
    seq: PinSeq,
    host: &str,
    matches: impl Fn(&Claim) -> bool,
) -> Result<Option<Claim>, StoreError> {
    let version = site_version_claim(read, seq, host, &matches)?;
    let mut upload = store::get(read, seq, &Owner::Deployment(host.to_owned()))?.filter(matches);
    if let (Some(upload), Some(_)) = (&mut upload, &version) {
        upload.spec.expire_at = None;
    }
    Ok(upload.or(version))
}

/// Returns a matching claim on a pin of a version of a website, or of one of its previews.
fn site_version_claim(
    read: &dyn StateRead,
    seq: PinSeq,
    host: &str,
    matches: impl Fn(&Claim) -> bool,
) -> Result<Option<Claim>, StoreError> {
    // All versions of a website have its tenant.
    if let Some(claim) = version_claim(read, seq, host)?.filter(&matches) {
        return Ok(Some(claim));
    }
    for claim in store::page(read, seq, &[kind::VERSION], None, PAGE_MAX)? {
        if matches(&claim) && preview_of(read, &claim)?.is_some_and(|preview| preview.of == host) {
            return Ok(Some(claim));
        }
    }
    Ok(None)
}

/// Returns a version of a website.
pub fn version(
    read: &dyn StateRead,
    host: &str,
    number: u64,
) -> Result<Option<Version>, StoreError> {
    rows::load(read, Table::Version, &version_key(host, number))
}

/// Returns up to `limit` versions of a website with numbers below `below`, the newest first.
pub fn newest_versions(
    read: &dyn StateRead,
    host: &str,
    below: u64,
    limit: usize,
) -> Result<Vec<Version>, StoreError> {
    let (from, below) = (version_key(host, 0), version_key(host, below));
    decode_versions(&read.range_back(Table::Version, &from, Some(&below), page_limit(limit))?)
}

pub(crate) fn oldest_versions(
    read: &dyn StateRead,
    host: &str,
    limit: usize,
) -> Result<Vec<Version>, StoreError> {
    let (from, below) = (version_key(host, 0), version_key(host, u64::MAX));
    decode_versions(&read.range(Table::Version, &from, Some(&below), limit)?)
}

fn decode_versions(found: &[Row]) -> Result<Vec<Version>, StoreError> {
    let decode = |(key, value): &Row| rows::decode(Table::Version, key, value);
    found.iter().map(decode).collect()
}
