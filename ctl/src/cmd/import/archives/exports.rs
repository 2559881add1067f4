//! Imports a directory of `export`: its tenants, then content and pins, and then the other records.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::BulkMode;
use ipfs_cluster_ctl::files::{
    archives::walk::{Subtree, Walk},
    export::{PINS, RECORDS},
    pin_list::{Selection, is_stand_in},
};
use ipfs_cluster_protocol::{
    api::{
        backup::{RecordBackup, RestoreOptions},
        claim::ClaimInfo,
        pin::{Pin, PinOptions},
        time::Time,
    },
    export::ExportedPin,
    id::{Cid, PeerId},
    pin::{PinSpec, PinType},
    placement::RULES_KEY,
    records::share::Share,
    state::query,
    units::format_count,
};

use super::{
    Export,
    only::Part,
    upload::{Presence, UPLOAD_PINS_MAX, Uploader, next_upload, presence},
};
use crate::{
    cmd::{
        CommandContext,
        backup::{RestoreSource, has_expired, hold_back_catalogs, is_past},
        bulk::{BulkAction, BulkJob, PinSource},
        clock,
        export::scan_content,
        import::{
            account::{Account, LeftOut},
            records::{compare_records, report_other_records, report_revoked},
        },
        list::Entry,
    },
    exit::CommandError,
    output::{table::printable, units::counted},
};

/// Maximum number of printed pins for one reason why no peers suit them.
const UNPLACED_NAMES_MAX: u64 = 100;
/// Maximum number of pins in a request that looks for denied ones.
const CHECKED_LINES_MAX: usize = 50;

/// Options that select the peers of a pin: factors, preferred peers and rules.
type Placement = (i32, i32, Vec<PeerId>, Option<String>);

/// Returns the options of a line without those of owners that have expired, or that are not selected.
fn restored_spec(pin: &Pin) -> Option<PinSpec> {
    let (claims, line) = (pin.claims.as_ref()?, pin.to_spec((-1, -1)).ok()?);
    query::restored_spec(&line, claims.to_saved(&line).ok()?, clock::earliest())
}

fn placement(pin: &Pin, members: &BTreeSet<PeerId>) -> Placement {
    let preferred = pin.user_allocations.iter().flatten();
    let ((min, max), metadata) = match restored_spec(pin) {
        Some(spec) => (spec.replication.into(), Some(spec.metadata)),
        None => (
            (pin.replication_factor_min, pin.replication_factor_max),
            pin.metadata.clone(),
        ),
    };
    (
        min,
        max,
        preferred.filter(|p| members.contains(p)).cloned().collect(),
        metadata.and_then(|mut keys| keys.remove(RULES_KEY)),
    )
}

pub(super) fn is_unfinished(claim: &ClaimInfo) -> bool {
    matches!(claim.owner.kind.as_str(), "upload" | "deployment")
}

/// Returns why a restore would not pin a line of a backup.
fn left_out(pin: &Pin) -> Option<LeftOut> {
    let saved = pin.claims.as_ref().map_or(&[][..], |claims| &claims.saved);
    // Only its claim has the expiry of the root of a shard.
    let has_ended = |claim: &ClaimInfo| claim.expire_at.is_some_and(is_past);
    if !saved.is_empty() && saved.iter().all(is_unfinished) {
        Some(LeftOut::Unfinished)
    } else if has_expired(pin) || !saved.is_empty() && saved.iter().all(has_ended) {
        Some(LeftOut::Expired)
    } else {
        None
    }
}

fn families(export: &Export) -> BTreeMap<Cid, u64> {
    let shares = export.backup.records.of_kind::<Share>().into_iter();
    shares
        .filter(|share| share.payer.is_empty())
        .map(|share| (share.cid, share.lineage().family))
        .collect()
}

fn has_other_owners(pin: &Pin) -> bool {
    let mut saved = pin.claims.iter().flat_map(|claims| &claims.saved);
    saved.any(|claim| claim.owner.tenant.is_some() || is_stand_in(claim))
}

fn factors(options: &PinOptions) -> Option<(i32, i32)> {
    let factors = (
        options.replication_factor_min,
        options.replication_factor_max,
    );
    (factors != (0, 0)).then_some(factors)
}

/// Replaces the factors of a pin and of its claims with those of the command line, if it has some.
fn override_factors(pin: &mut Pin, options: &PinOptions) {
    // The list of the shards is on all peers.
    let Some(factors) = factors(options).filter(|_| pin.pin_type != PinType::ClusterDag) else {
        return;
    };
    (pin.replication_factor_min, pin.replication_factor_max) = factors;
    for claim in pin.claims.iter_mut().flat_map(|claims| &mut claims.saved) {
        (claim.replication_factor_min, claim.replication_factor_max) = factors;
    }
}

/// Lets a selected pin last if it has expired, or if its whole line would be left out.
fn remove_expiry(pin: &mut Pin, of_line: Option<LeftOut>) {
    if !left_out(pin).map_or(of_line.is_some(), |reason| reason == LeftOut::Expired) {
        return;
    }
    eprintln!("note: {} returns without its expiry", pin.cid);
    pin.expire_at = Time::default();
    for claim in pin.claims.iter_mut().flat_map(|claims| &mut claims.saved) {
        claim.expire_at = None;
    }
}

fn check_options(options: &PinOptions) -> Result<(), CommandError> {
    let others = PinOptions {
        replication_factor_min: 0,
        replication_factor_max: 0,
        origins: Vec::new(),
        ..options.clone()
    };
    if others == PinOptions::default() {
        return Ok(());
    }
    let error = CommandError::local("importing", "the pins of a backup keep their options");
    Err(error.with_hint("of the flags for pins, use only those for the replication and --origin"))
}

fn restore_options(job: &BulkJob) -> RestoreOptions {
    let mut options = RestoreOptions::default();
    options.dry_run = job.mode.dry_run;
    options
}

/// Import of the pins of an export.
struct PinImport<'a> {
    context: &'a CommandContext,
    job: &'a BulkJob,
    account: &'a mut Account,
    uploader: Uploader<'a>,
    members: BTreeSet<PeerId>,
    checked: Walk,
    /// Family of each pin that shares blocks. One upload brings the pins of a family to the same peers.
    families: BTreeMap<Cid, u64>,
    /// Pins whose content neither the export nor the cluster has.
    incomplete: BTreeSet<Cid>,
    /// Number of the pins without suitable peers, by cause and by whether they have rules.
    unplaced: BTreeMap<(String, bool), u64>,
    /// Whether the cluster denies any content.
    has_denials: bool,
}

impl PinImport<'_> {
    fn leave_out(&mut self, pin: &Pin, reason: LeftOut) {
        self.account.leave_out(reason);
        if self.account.is_selection {
            let line = printable(&format!("left out: {} {}", pin.cid, pin.name));
            self.uploader.bar.suspend(|| eprintln!("{line}"));
        }
    }

    /// A lost region or too few peers for some pins must not keep back the others.
    fn leave_unplaced(
        &mut self,
        batch: &mut Vec<(ExportedPin, Presence)>,
        cause: &str,
        has_rules: bool,
    ) {
        let print = |line: String| {
            self.uploader
                .bar
                .suspend(|| eprintln!("{}", printable(&line)))
        };
        let count = self
            .unplaced
            .entry((cause.to_owned(), has_rules))
            .or_default();
        // The rest of a large backup takes hours.
        if *count == 0 {
            print(format!("warning: continuing without some pins: {cause}"));
        }
        for (ExportedPin { pin, .. }, _) in batch.extract_if(.., |pin| pin.1 != Presence::Held) {
            *count += 1;
            if *count <= UNPLACED_NAMES_MAX {
                print(format!("no peers for: {} {}", pin.cid, pin.name));
            }
        }
    }

    /// Returns the number of the pins whose content no upload and no origin brings. A dry run asks no origin.
    fn pins_without_source(&self) -> u64 {
        match self.job.options.origins.is_empty() || self.job.mode.dry_run {
            true => self.incomplete.len() as u64,
            false => 0,
        }
    }

    /// Returns whether the cluster has refused some pins.
    fn finish(self, export: &Export) -> bool {
        let without_source = self.pins_without_source();
        drop(self.uploader);
        let lacks_pins = !self.unplaced.is_empty() || self.account.failures > 0;
        for ((cause, has_rules), count) in self.unplaced {
            let next = match has_rules {
                true => {
                    "give enough peers the tags of the rules, and repeat the command; `ipfs-cluster-ctl pin set CID --all-owners --on ''` can remove the rules afterwards"
                }
                false => {
                    "check `ipfs-cluster-ctl overview`, and repeat the command with more peers or with --replication"
                }
            };
            let problem = format!("no peers suit {}: {cause}", counted(count, "pin"));
            self.account.add_gap(count, problem, next);
        }
        if without_source > 0 {
            let problem = format!(
                "{} lacks content of {}",
                export.dir.display(),
                counted(without_source, "pin")
            );
            let next = match self.job.options.origins.is_empty() {
                true => "restore another copy of the backup, or name a source in --origin",
                false => "repeat the command without --dry-run, so that the peers ask the origins",
            };
            self.account.add_gap(0, problem, next);
        }
        if factors(&self.job.options).is_some() && self.account.sent.unchanged > 0 {
            eprintln!(
                "note: existing pins keep higher factors; lower them with `ipfs-cluster-ctl pin set`"
            );
        }
        lacks_pins
    }

    /// Imports the selected pins, those of a family together. Returns `false` after an interruption.
    async fn import_all(
        &mut self,
        export: &Export,
        mut only: Selection,
        names_cids: bool,
    ) -> Result<bool, CommandError> {
        let (mut lines, mut done) = (export.backup.pins()?.peekable(), 0);
        let mut related = BTreeMap::<u64, Vec<_>>::new();
        while lines.peek().is_some() {
            let all = format_count(export.backup.records.summary.pins);
            let message = format!("{} of {all} pins", format_count(done));
            self.uploader.bar.set_message(message);
            let mut pins = Vec::new();
            for exported in lines.by_ref().take(UPLOAD_PINS_MAX) {
                done += 1;
                let exported = exported?;
                let of_line = left_out(&exported.pin);
                let Some(mut exported) = only.apply(exported) else {
                    continue;
                };
                override_factors(&mut exported.pin, &self.job.options);
                if names_cids {
                    let revive = || remove_expiry(&mut exported.pin, of_line);
                    self.uploader.bar.suspend(revive);
                }
                match (
                    left_out(&exported.pin),
                    self.families.get(&exported.pin.cid),
                ) {
                    (Some(reason), _) => self.leave_out(&exported.pin, reason),
                    (None, Some(family)) => related.entry(*family).or_default().push(exported),
                    (None, None) => pins.push(exported),
                }
            }
            if !self.import(pins).await? {
                return Ok(false);
            }
        }
        for pins in related
            .values()
            .flat_map(|pins| pins.chunks(UPLOAD_PINS_MAX))
        {
            if !self.import(pins.to_vec()).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes and returns the pins that the cluster denies. Their blocks must not return to its disks.
    async fn take_denied(
        &self,
        pins: &mut Vec<ExportedPin>,
    ) -> Result<Vec<(ExportedPin, Presence)>, CommandError> {
        let mode = BulkMode {
            dry_run: true,
            restore: true,
            ..self.job.mode
        };
        let (options, mut denied) = (PinOptions::default(), BTreeSet::new());
        for chunk in pins.chunks(CHECKED_LINES_MAX).filter(|_| self.has_denials) {
            let lines = Vec::from_iter(chunk.iter().flat_map(serde_json::to_string)).join("\n");
            let planned = self
                .context
                .client
                .change_pins(lines.into(), &options, mode)
                .await?;
            denied.extend(
                planned
                    .failed
                    .into_iter()
                    .filter(|line| line.code == 410)
                    .map(|line| line.cid),
            );
        }
        let is_denied = |line: &mut ExportedPin| {
            !denied.is_empty() && denied.contains(&line.pin.cid.to_string())
        };
        Ok(Vec::from_iter(
            pins.extract_if(.., is_denied)
                .map(|line| (line, Presence::Lacking)),
        ))
    }

    /// Returns `false` after an interruption.
    async fn import(&mut self, mut pins: Vec<ExportedPin>) -> Result<bool, CommandError> {
        // The write reports their refusal.
        let denied = self.take_denied(&mut pins).await?;
        if !self.pin(denied, BulkAction::Restore).await? {
            return Ok(false);
        }
        let roots = Vec::from_iter(pins.iter().map(|exported| Subtree::of(&exported.pin)));
        let present = presence(self.context, &roots).await?;
        let mut groups = BTreeMap::<Placement, Vec<_>>::new();
        for ((exported, root), presence) in pins.into_iter().zip(roots).zip(present) {
            let mut bytes = 0;
            if presence != Presence::Held {
                match self.checked.check(&self.uploader.archives, root).await {
                    Ok(_) if self.families.contains_key(&root.cid) => {}
                    Ok(new) => bytes = new.max(exported.size),
                    Err(lack) => {
                        let state = match self.job.options.origins.is_empty() {
                            true => "incomplete",
                            false => "needs the origins",
                        };
                        let line = format!("{state}: {} {}: {lack}", root.cid, exported.pin.name);
                        self.uploader
                            .bar
                            .suspend(|| eprintln!("{}", printable(&line)));
                        self.incomplete.insert(root.cid);
                    }
                }
            }
            let group = groups.entry(placement(&exported.pin, &self.members));
            group.or_default().push(((exported, presence), bytes));
        }
        for (placement, mut pins) in groups {
            while !pins.is_empty() {
                let mut batch = next_upload(&mut pins);
                let before = self.uploader.bar.position();
                if let Some(cause) = self.upload(&placement, &mut batch).await? {
                    self.leave_unplaced(&mut batch, &cause, placement.3.is_some());
                }
                self.account.uploaded += self.uploader.bar.position() - before;
                let (direct, others) = batch
                    .into_iter()
                    .partition(|p| p.1 == Presence::Direct && !has_other_owners(&p.0.pin));
                // A restore would leave a direct pin as it is, but only a restore keeps other owners.
                if !(self.pin(others, BulkAction::Restore).await?
                    && self.pin(direct, BulkAction::Import).await?)
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Uploads the content that the cluster lacks, and allocates the pins to the peers that got it.
    /// Returns the cause if no peers suit them.
    async fn upload(
        &self,
        (min, max, preferred, rules): &Placement,
        pins: &mut [(ExportedPin, Presence)],
    ) -> Result<Option<String>, CommandError> {
        // The shards of a sharded pin bring its blocks.
        let lacking = pins.iter_mut().filter(|(exported, presence)| {
            *presence != Presence::Held && exported.pin.pin_type != PinType::Meta
        });
        let lacking = Vec::from_iter(lacking.map(|(exported, _)| &mut exported.pin));
        let options = PinOptions {
            replication_factor_min: *min,
            replication_factor_max: *max,
            user_allocations: preferred.clone(),
            metadata: rules
                .iter()
                .map(|r| (RULES_KEY.to_owned(), r.clone()))
                .collect(),
            ..PinOptions::default()
        };
        let roots = Vec::from_iter(lacking.iter().map(|pin| Subtree::of(pin)));
        if self.job.mode.dry_run {
            return Ok(self.uploader.forecast(&roots, &options).await?);
        }
        let receivers = match self.uploader.upload(&roots, options.clone()).await {
            Ok(receivers) => receivers,
            Err(error) => {
                let cause = self
                    .uploader
                    .forecast(&roots, &options)
                    .await
                    .ok()
                    .flatten();
                return Ok(Some(cause.ok_or(error)?));
            }
        };
        for pin in lacking {
            pin.allocations = if *min == -1 {
                Vec::new()
            } else {
                receivers.clone()
            };
        }
        Ok(None)
    }

    /// Returns `false` after an interruption.
    async fn pin(
        &mut self,
        mut pins: Vec<(ExportedPin, Presence)>,
        action: BulkAction,
    ) -> Result<bool, CommandError> {
        let origins = &self.job.options.origins;
        let needs_origins = |(line, _): &mut (ExportedPin, _)| {
            !origins.is_empty() && self.incomplete.contains(&line.pin.cid)
        };
        let fetched = Vec::from_iter(pins.extract_if(.., needs_origins));
        Ok(self.send(pins, action, &[]).await? && self.send(fetched, action, origins).await?)
    }

    /// Returns `false` after an interruption.
    async fn send(
        &mut self,
        pins: Vec<(ExportedPin, Presence)>,
        action: BulkAction,
        origins: &[String],
    ) -> Result<bool, CommandError> {
        if pins.is_empty() {
            return Ok(true);
        }
        let job = BulkJob {
            action,
            options: PinOptions {
                origins: origins.to_vec(),
                ..PinOptions::default()
            },
            mode: BulkMode {
                restore: action == BulkAction::Restore,
                ..self.job.mode
            },
        };
        let lines = pins.iter().flat_map(|(pin, _)| serde_json::to_vec(pin));
        let input = PinSource::Entries(lines.map(Entry::Object).collect()).into();
        let Some(mut report) = self.context.send_changes(&job, input).await? else {
            return Ok(false);
        };
        let failed = BTreeSet::from_iter(report.sum.failed.iter().map(|line| line.cid.clone()));
        let cids = pins.iter().map(|(exported, _)| exported.pin.cid);
        let mut cids = Vec::from_iter(
            cids.filter(|cid| failed.is_empty() || !failed.contains(&cid.to_string())),
        );
        if origins.is_empty() {
            // The report names the incomplete pins. A wait for them would only end with the timeout of the peers.
            let lacking = cids.extract_if(.., |cid| self.incomplete.contains(cid));
            self.account.without_source += lacking.count() as u64;
        } else if !job.mode.dry_run {
            self.account.from_origins += cids.len() as u64;
        }
        report.imported = cids.iter().map(|cid| cid.to_bytes().into()).collect();
        self.account.add_sent(report);
        Ok(true)
    }
}

impl CommandContext {
    /// Returns `false` after an interruption.
    pub(super) async fn import_export(
        &self,
        job: &BulkJob,
        part: Part<'_>,
        account: &mut Account,
    ) -> Result<bool, CommandError> {
        let export = part.export;
        check_options(&job.options)?;
        let members = self.client.peers().await?.map_ok(|peer| peer.id);
        let members = members.try_collect().await?;
        // A fault matters only through the pins that it leaves incomplete.
        let (archives, _) = scan_content(&export.dir, export.manifest.as_ref()).await?;
        let is_whole = part.folders.is_none();
        let mut records = part
            .folders
            .unwrap_or_else(|| export.backup.records.clone());
        self.prepare_records(&mut records)?;
        let start = RestoreSource::of_content(&export.backup);
        let unfinished = self
            .begin_restore(start, (&part.selection, None), job.mode.dry_run)
            .await?;
        self.restore_tenants(&records, restore_options(job)).await?;
        let denylist = self.client.denylist().await;
        let mut import = PinImport {
            context: self,
            job,
            account,
            uploader: Uploader::new(&self.client, archives),
            members,
            checked: Walk::default(),
            families: families(export),
            incomplete: BTreeSet::new(),
            unplaced: BTreeMap::new(),
            has_denials: denylist.is_ok_and(|all| !all.rules.is_empty() || !all.lists.is_empty()),
        };
        if !import
            .import_all(export, part.pins, part.names_cids)
            .await?
        {
            return Ok(false);
        }
        let has_sources = import.pins_without_source() == 0;
        let lacks_pins = import.finish(export);
        if !export.backup.records.summary.is_latest && !part.names_cids {
            let problem = format!("{} was written without a quorum", export.dir.display());
            let next =
                "the latest writes may be missing; repeat the backup if the old cluster recovers";
            account.add_gap(0, problem, next);
        }
        // Earlier rules would reject the pins that the cluster had in spite of them.
        let has_records = self
            .import_records(job, export, (records, is_whole, lacks_pins), account)
            .await?;
        let is_sent = has_sources && has_records && !lacks_pins;
        account.restores.push((unfinished, is_sent));
        Ok(true)
    }

    /// Returns whether the cluster has accepted all records that the backup had.
    async fn import_records(
        &self,
        job: &BulkJob,
        export: &Export,
        (mut records, is_whole, lacks_pins): (RecordBackup, bool, bool),
        account: &mut Account,
    ) -> Result<bool, CommandError> {
        let backup = &export.backup;
        let [pins, saved] = [PINS, RECORDS].map(|name| backup.dir.join(name));
        let differs = backup.differs_from_name() == Some(true);
        let differs = report_other_records(&saved, &backup.records, differs, account);
        if !is_whole && records.records.is_empty() {
            return Ok(!differs);
        }
        let options = restore_options(job);
        if lacks_pins && let Some((problem, next)) = hold_back_catalogs(&mut records) {
            account.add_gap(0, problem, next);
        }
        let result = self.restore_records(&records, options).await?;
        if let Some(error) = result.errors.first() {
            let records = counted(result.errors.len() as u64, "record");
            let problem = format!("the cluster has rejected {records}: {error}");
            account.add_gap(0, problem, "remove the cause, and repeat the command");
        } else if is_whole && !options.dry_run {
            compare_records(&self.client, &records, &pins, account).await?;
            return Ok(!differs);
        }
        report_revoked(&result.revoked_tokens, &pins, account);
        Ok(result.errors.is_empty() && !differs)
    }
}
