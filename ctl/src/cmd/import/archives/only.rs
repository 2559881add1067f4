//! Flags of `import` that select pins of exports.

use std::{
    collections::{BTreeMap, HashSet},
    path::Path,
};

use ipfs_cluster_ctl::files::{
    export::{Backup, Missing, list_backups},
    pin_list::{Selection, is_stand_in},
};
use ipfs_cluster_protocol::{
    api::{
        backup::{RecordBackup, SavedRecord},
        claim::ClaimInfo,
        link::ContentLink,
        pin::Pin,
        selection::PinConditions,
    },
    id::Cid,
    other_names::names_in,
    pin::PinType,
    records::{
        folder::{Folder, label, split_key},
        share::Share,
        version::Version,
    },
    site::target_root,
    tree::is_tree,
};

use super::{Export, exports::is_unfinished};
use crate::{
    cmd::{
        CommandContext, parse_link,
        pin_names::is_name,
        selection::{name_conditions, parse_pair},
        status::progress_bar,
    },
    exit::CommandError,
    output::{advice::shell_word, table::printable},
};

/// Pins to take from exports.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(in crate::cmd::import) struct OnlyFlags {
    /// Take only the pins with these CIDs, or with this name, from a backup with content
    #[arg(long, value_name = "CID,...", value_delimiter = ',', conflicts_with_all = ["only_name", "only_meta"])]
    only: Vec<String>,
    /// Take only the pins and folders with this name from a backup with content: NAME, 'NAME*' or '*TEXT*'
    #[arg(long, value_name = "NAME")]
    only_name: Option<String>,
    /// Take only the pins with this metadata from a backup with content; repeat the option for several keys
    #[arg(long = "only-metadata", visible_alias = "only-meta", value_name = "KEY=VALUE", value_parser = parse_pair)]
    only_meta: Vec<(String, String)>,
}

/// Selected part of an export.
pub(super) struct Part<'a> {
    pub(super) export: &'a Export,
    pub(super) pins: Selection,
    /// Records of the selected folders, or `None` for all records.
    pub(super) folders: Option<RecordBackup>,
    /// Whether the user has named each CID, and so wants an expired pin, too, and no later one.
    pub(super) names_cids: bool,
    /// Description of the flags that have selected the part. Empty for a whole export.
    pub(super) selection: String,
}

/// Versions with a selected name that have one root.
#[derive(Clone, Default)]
struct Root {
    is_of_folder: bool,
    /// Name of a site or a tree. Its records do not return, so the root needs a claim of its own.
    other_name: Option<String>,
}

/// Returns the records of the folders that a tenant or the operator has under these names, and the roots of all such versions.
fn select_folders(
    backup: &RecordBackup,
    tenant: Option<&str>,
    is_named: impl Fn(&str) -> bool,
) -> (RecordBackup, BTreeMap<Cid, Root>) {
    let is_selected = |key: &str| {
        !is_tree(key)
            && split_key(key).is_some_and(|(owner, name)| owner == tenant && is_named(name))
    };
    let mut roots = BTreeMap::<Cid, Root>::new();
    for version in backup.of_kind::<Version>() {
        let (Some(cid), name) = (target_root(&version.target), label(&version.host)) else {
            continue;
        };
        if is_selected(&version.host) {
            roots.entry(cid).or_default().is_of_folder = true;
        } else if version.tenant.as_deref() == tenant && is_named(name) {
            roots.entry(cid).or_default().other_name = Some(name.to_owned());
        }
    }
    let is_of_folder = |record: &&SavedRecord| {
        record
            .decode()
            .is_some_and(|Folder(it)| is_selected(&it.host))
            || record
                .decode()
                .is_some_and(|it: Version| is_selected(&it.host))
            || record.decode().is_some_and(|it: Share| {
                roots.get(&it.cid).is_some_and(|root| root.is_of_folder)
                    && it.payer == tenant.unwrap_or_default()
            })
    };
    let mut folders = RecordBackup::without_records(backup.summary.clone());
    folders.records = backup
        .records
        .iter()
        .filter(is_of_folder)
        .cloned()
        .collect();
    (folders, roots)
}

/// Selects a pin that meets the conditions. It shows the name of only one owner, so its claims decide if it has any.
fn select_pin(
    pin: Pin,
    conditions: &PinConditions,
    tenant: Option<&str>,
    root: Root,
    only: &mut Selection,
) {
    let is_match = |name: &str, metadata: &BTreeMap<String, String>| {
        names_in(metadata)
            .chain([name])
            .any(|name| conditions.matches_name(name))
            && conditions.matches_metadata(metadata)
    };
    let mut claims = pin.claims.map(|claims| claims.saved).unwrap_or_default();
    // One stand-in keeps all versions with this root, under the name of the first one.
    if let Some(name) = &root.other_name {
        let stand_ins = claims.iter_mut().filter(|claim| is_stand_in(claim));
        stand_ins.for_each(|claim| claim.name.clone_from(name));
    }
    if root.is_of_folder {
        only.add_version(&pin.cid);
    } else if claims.is_empty() && is_match(&pin.name, &pin.metadata.unwrap_or_default()) {
        only.add(&pin.cid);
    }
    let is_selected = |claim: &ClaimInfo| {
        claim.owner.tenant.as_deref() == tenant
            && !is_unfinished(claim)
            && !(is_stand_in(claim) && root.is_of_folder && root.other_name.is_none())
            && is_match(&claim.name, &claim.metadata)
    };
    for claim in claims.into_iter().filter(is_selected) {
        only.add_claim(&pin.cid, claim);
    }
}

fn print_notes(tenant: Option<&str>) {
    eprintln!(
        "note: the result covers only the selected pins; keep the backup for its other pins and records"
    );
    if let Some(name) = tenant {
        let name = printable(&shell_word(name));
        eprintln!(
            "note: if the cluster lacks this tenant, it returns suspended and without its quotas; end this with `ipfs-cluster-ctl tenant set {name} --active`"
        );
    }
}

fn refused(cause: impl ToString) -> CommandError {
    CommandError::local("selecting pins", cause)
}

/// Parsed [`OnlyFlags`].
struct Wanted {
    conditions: PinConditions,
    /// Empty if the conditions select the pins.
    cids: HashSet<Cid>,
    has_folders: bool,
    tenant: Option<String>,
}

impl Wanted {
    /// Returns the selected pins and folders of one run, and removes its CIDs from `missing`.
    fn select(
        &self,
        backup: &Backup,
        missing: &mut HashSet<Cid>,
    ) -> Result<(Selection, RecordBackup), CommandError> {
        let (conditions, tenant) = (&self.conditions, self.tenant.as_deref());
        let all = || Selection::of_tenant(self.tenant.clone());
        let (mut visible, mut only) = (all(), all());
        let is_named = |name: &str| self.has_folders && conditions.matches_name(name);
        let (folders, roots) = select_folders(&backup.records, tenant, is_named);
        for line in backup.pins()? {
            let Some(pin) = visible.apply(line?).map(|line| line.pin) else {
                continue;
            };
            if !matches!(pin.pin_type, PinType::Data | PinType::Meta) {
                continue;
            }
            if self.cids.is_empty() {
                let root = roots.get(&pin.cid).cloned().unwrap_or_default();
                select_pin(pin, conditions, tenant, root, &mut only);
            } else if self.cids.contains(&pin.cid) {
                missing.remove(&pin.cid);
                only.add(&pin.cid);
                if tenant.is_some() {
                    select_pin(pin, conditions, tenant, Root::default(), &mut only);
                }
            }
        }
        Ok((only, folders))
    }

    /// Returns the next step, with the latest run that has a selected pin, if possible with its content.
    fn search_other_runs(&self, exports: &[Export]) -> String {
        let bar = progress_bar("{spinner} searching the other runs, {pos} so far");
        let (mut unread, mut incomplete) = (String::new(), None);
        let skip = |path: &Path| {
            printable(&format!(
                "{} is unreadable; apart from that, ",
                path.display()
            ))
        };
        for export in exports {
            let runs = list_backups(&export.dir).map_err(|error| unread = skip(&error.path));
            for run in runs.into_iter().flatten() {
                if run == export.backup.dir {
                    continue;
                }
                bar.inc(1);
                let backup = Backup::open(&run).map_err(CommandError::from);
                match backup.and_then(|it| self.select(&it, &mut HashSet::new())) {
                    Ok((pins, _)) if pins.has_cids() => {
                        let has_content =
                            |missing: Missing| !pins.unmatched().any(|cid| missing.contains(&cid));
                        let path = printable(&shell_word(run.display()));
                        if Missing::read(&run).is_ok_and(has_content) {
                            bar.finish_and_clear();
                            let later = incomplete
                                .map(|later| format!("{later} may lack its content, so "));
                            let later = later.unwrap_or_default();
                            return format!(
                                "{unread}{later}restore it from the latest run that has it: {path}"
                            );
                        }
                        incomplete.get_or_insert(path);
                    }
                    Ok(_) => {}
                    Err(_) => unread = skip(&run),
                }
            }
        }
        bar.finish_and_clear();
        match incomplete {
            Some(path) => format!(
                "{unread}try the latest run that lists it, which may lack its content: {path}"
            ),
            None => format!(
                "{unread}no other run has it; select the pins of a tenant with --tenant, and a folder without a version"
            ),
        }
    }
}

impl OnlyFlags {
    /// Returns the exports that have selected pins. Fails if a CID or the conditions match nothing.
    pub(super) async fn select<'a>(
        &self,
        context: &CommandContext,
        exports: &'a [Export],
        has_other_sources: bool,
    ) -> Result<Vec<Part<'a>>, CommandError> {
        if *self == Self::default() {
            let whole = |export| Part {
                export,
                pins: Selection::of_tenant(context.tenant.clone()),
                folders: None,
                names_cids: false,
                selection: String::new(),
            };
            return Ok(exports.iter().map(whole).collect());
        }
        if has_other_sources {
            let error =
                refused("--only, --only-name and --only-metadata need a backup with content");
            return Err(error.with_hint("import other sources with a command of their own"));
        }
        let (name, links) = self.name_and_links()?;
        let mut cids = HashSet::<Cid>::new();
        for text in links {
            parse_link(text)?;
            cids.insert(context.cid(text).await?);
        }
        let wanted = Wanted {
            has_folders: name.is_some() && self.only_meta.is_empty(),
            conditions: PinConditions {
                metadata: self.only_meta.iter().cloned().collect(),
                ..name.map(name_conditions).transpose()?.unwrap_or_default()
            },
            cids,
            tenant: context.tenant.clone(),
        };
        let (mut missing, mut selections) = (wanted.cids.clone(), Vec::new());
        for export in exports {
            let (pins, folders) = wanted.select(&export.backup, &mut missing)?;
            if pins.has_cids() {
                selections.push(Part {
                    export,
                    pins,
                    folders: Some(folders),
                    names_cids: !wanted.cids.is_empty(),
                    selection: self.describe(),
                });
            }
        }
        let cid = missing.iter().min().copied();
        if cid.is_none() && !selections.is_empty() {
            print_notes(wanted.tenant.as_deref());
            return Ok(selections);
        }
        let problem = match cid {
            Some(cid) => format!("this run of the backup has no pin {cid}"),
            None => match self.only.first().filter(|text| !is_name(text)) {
                Some(text) if let Err(invalid) = text.parse::<ContentLink>() => {
                    format!(
                        "no pin of this run of the backup has this name, and it is not a CID: {invalid}"
                    )
                }
                _ => "no pin of this run of the backup has these conditions".to_owned(),
            },
        };
        let wanted = Wanted {
            cids: HashSet::from_iter(cid),
            ..wanted
        };
        Err(refused(problem).with_hint(wanted.search_other_runs(exports)))
    }

    fn describe(&self) -> String {
        let cids = (!self.only.is_empty()).then(|| ("--only", self.only.join(",")));
        let name = self.only_name.clone().map(|name| ("--only-name", name));
        let metadata = self
            .only_meta
            .iter()
            .map(|(key, value)| ("--only-metadata", format!("{key}={value}")));
        let flags = cids.into_iter().chain(name).chain(metadata);
        let flags =
            Vec::from_iter(flags.map(|(flag, value)| format!("{flag} {}", shell_word(value))));
        format!("with {}", flags.join(" "))
    }

    /// A name selects within the backup, because it can stand for other content in the cluster.
    fn name_and_links(&self) -> Result<(Option<&str>, &[String]), CommandError> {
        match &self.only[..] {
            // An unset variable of a script would select the pins without a name.
            [name] if parse_link(name).is_err() && !name.is_empty() => Ok((Some(name), &[])),
            texts
                if texts
                    .iter()
                    .any(|text| is_name(text) && parse_link(text).is_err()) =>
            {
                Err(refused("--only takes either CIDs or one name")
                    .with_hint("repeat the command for each name, or use --only-name"))
            }
            links => Ok((self.only_name.as_deref(), links)),
        }
    }
}
