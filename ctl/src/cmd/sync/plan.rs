//! Compares a list with the pins of the cluster.

use std::collections::{BTreeMap, HashMap};

use ipfs_cluster_protocol::{
    api::{
        bulk::{BulkLine, NEVER},
        pin::{Pin, PinOptions},
    },
    id::Cid,
    list::{LIST_KEY, ListId},
    pin::PinType,
    placement::{MAX_SIZE_KEY, PlacementOptions, RULES_KEY},
    units::format_count,
};
use serde::Serialize;

use crate::{
    cmd::{
        claims::{rules_of, weaker_options},
        list::Unread,
    },
    exit::CommandError,
};

/// Pin in a plan.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct PlannedPin {
    pub(super) cid: Cid,
    pub(super) name: String,
    /// Options that get weaker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) weaker: Option<String>,
    /// Line of the request.
    #[serde(skip)]
    pub(super) pin: Box<Pin>,
}

impl From<Pin> for PlannedPin {
    fn from(pin: Pin) -> Self {
        Self {
            cid: pin.cid,
            name: pin.name.clone(),
            weaker: None,
            pin: Box::new(pin),
        }
    }
}

/// Difference between a list and the cluster.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct SyncPlan {
    /// Name of the list.
    pub(super) list: String,
    pub(super) add: Vec<PlannedPin>,
    pub(super) change: Vec<PlannedPin>,
    /// Pins of this list that the file lacks. They stay without `--prune`.
    pub(super) remove: Vec<PlannedPin>,
    pub(super) unchanged: u64,
    /// Lines with the CID of an earlier one.
    pub(super) repeated: u64,
    /// Rules of the pins in the file whose placement another owner decides.
    #[serde(skip)]
    pub(super) other_rules: HashMap<Cid, Option<String>>,
    /// Rules of the claims that stay unchanged.
    #[serde(skip)]
    pub(super) unchanged_rules: Vec<(Cid, String)>,
    /// Whether lists have their own claims.
    #[serde(skip)]
    pub(super) has_claims: bool,
    /// Pins in the file that belong to another list.
    pub(super) other_lists: u64,
    /// Pins with the name of this list that stay unchanged, because their file is another or unknown.
    pub(super) other_files: u64,
    /// Absolute path of the file, if the list is named after it.
    #[serde(skip)]
    pub(super) file: Option<String>,
    /// Pins outside the list that sites, names or other owners keep.
    pub(super) other_owners: u64,
    /// Rules and size limit for the lines without their own, as metadata.
    #[serde(skip)]
    pub(super) placement: BTreeMap<String, String>,
}

impl SyncPlan {
    /// Creates the plan for a new list.
    pub(super) fn new(
        list: String,
        wanted: Vec<(u64, Cid, BulkLine)>,
    ) -> Result<(Self, WantedPins), CommandError> {
        let (mut plan, mut lines) = (
            Self {
                list,
                ..Self::default()
            },
            WantedPins::new(),
        );
        for (number, cid, mut line) in wanted {
            if let Some((first, earlier)) = lines.remove(&cid) {
                plan.repeated += 1;
                if let Some(option) = contradiction(&line, &earlier) {
                    let error = CommandError::local(
                        "reading the list",
                        format!("lines {first} and {number} with {cid} differ in their {option}"),
                    );
                    return Err(
                        error.with_hint("keep one of these lines, or give them the same options")
                    );
                }
                (line.mode, line.expire_at) = (
                    line.mode.or(earlier.mode),
                    line.expire_at.or(earlier.expire_at),
                );
                line.metadata = [earlier.metadata, line.metadata]
                    .into_iter()
                    .flatten()
                    .reduce(|a, b| a.into_iter().chain(b).collect());
            }
            lines.insert(cid, (number, line));
        }
        Ok((plan, lines))
    }

    pub(super) fn id(&self) -> ListId {
        ListId {
            name: self.list.clone(),
            file: self.file.clone(),
        }
    }

    /// Compares a pin on which the list has no claim. If the list contains its CID, the pin has the options of the operator.
    pub(super) fn compare(&mut self, pin: Pin, wanted: &mut WantedPins) {
        let Some(others) = pin.claims.as_ref().filter(|all| !all.has_operator()) else {
            return self.compare_claim(pin, wanted);
        };
        let mut owners = others.owners.iter();
        if !wanted.contains_key(&pin.cid) {
            self.other_owners += u64::from(owners.any(|owner| owner.kind != "list"));
        } else {
            self.other_lists += u64::from(owners.any(|owner| owner.kind == "list"));
        }
    }

    /// Compares the options of one claim. A new claim of the list starts with those of the operator.
    pub(super) fn compare_claim(&mut self, mut pin: Pin, wanted: &mut WantedPins) {
        let (id, metadata) = (self.id(), pin.metadata.clone().unwrap_or_default());
        let has_name = metadata.get(LIST_KEY) == Some(&self.list);
        if wanted.contains_key(&pin.cid)
            && metadata.contains_key(LIST_KEY)
            && !id.replaces(&metadata)
        {
            self.other_lists += 1;
            self.other_files += u64::from(has_name);
            if !self.has_claims {
                wanted.remove(&pin.cid);
            }
            return;
        }
        // The expiry of the operator must not end a line of the list.
        if self.has_claims && !has_name {
            pin.expire_at = Default::default();
        }
        match wanted.remove(&pin.cid) {
            None if id.owns(&metadata) => self.remove.push(pin.into()),
            None if has_name => self.other_files += 1,
            None => self.other_owners += u64::from(pin.claims.is_some()),
            // A sharded upload keeps its type.
            Some(_) if pin.pin_type != PinType::Data => self.unchanged += 1,
            Some((_, line)) => match self.changed(&pin, line) {
                // A new claim of the list leaves that of the operator as it is.
                Some(changed) if self.has_claims && !has_name => self.change.push(changed.into()),
                Some(changed) => self.change.push(PlannedPin {
                    weaker: weaker_options(&changed, &pin),
                    ..changed.into()
                }),
                None => {
                    self.unchanged += 1;
                    self.unchanged_rules
                        .extend(rules_of(&pin).map(|rules| (pin.cid, rules.to_owned())));
                }
            },
        }
    }

    /// Returns the pin with the options of a line, or `None` if the pin has them.
    fn changed(&self, pin: &Pin, mut line: BulkLine) -> Option<Pin> {
        let mut metadata = pin.metadata.clone().unwrap_or_default();
        metadata.extend(self.placement.clone());
        // New origins come before those of the pin, like the origins of a request.
        let own = pin.origins.as_deref().unwrap_or_default();
        let listed = line.origins.replace(own.to_vec());
        let listed = listed.filter(|all| !all.iter().all(|origin| own.contains(origin)));
        let options = PinOptions {
            replication_factor_min: pin.replication_factor_min,
            replication_factor_max: pin.replication_factor_max,
            name: pin.name.clone(),
            mode: pin.mode,
            shard_size: pin.shard_size,
            expire_at: pin.expire_at.timestamp(),
            metadata,
            origins: listed.unwrap_or_default(),
            ..PinOptions::default()
        };
        let of_line = (
            line.replication_factor_min.unwrap_or(0),
            line.replication_factor_max.unwrap_or(0),
        );
        let mut wanted = self.with_list(line.into_pin(pin.cid, &options).pin);
        let origins = wanted.origins.as_deref().unwrap_or_default();
        if !options.origins.iter().all(|new| origins.contains(new)) {
            eprintln!(
                "warning: {} has no space for all origins of its line; name fewer, or shorten its metadata",
                pin.cid
            );
        }
        adapt_factors(&mut wanted, of_line);
        let is_same = wanted.name == pin.name
            && wanted.mode == pin.mode
            && wanted.replication_factor_min == pin.replication_factor_min
            && wanted.replication_factor_max == pin.replication_factor_max
            && wanted.expire_at.whole_seconds() == pin.expire_at.whole_seconds()
            && wanted.metadata == pin.metadata
            && wanted.origins.as_deref().unwrap_or_default() == own;
        (!is_same).then_some(wanted)
    }

    /// Adds the lines whose CIDs are not pinned, in the order of the file.
    pub(super) fn add_missing(&mut self, wanted: WantedPins) {
        let options = PinOptions {
            metadata: self.placement.clone(),
            ..PinOptions::default()
        };
        let missing = wanted.into_iter().map(|(cid, (number, line))| {
            let pin = line.into_pin(cid, &options).pin;
            ((number, cid), self.with_list(pin))
        });
        let missing: BTreeMap<(u64, Cid), Pin> = missing.collect();
        self.add = missing.into_values().map(PlannedPin::from).collect();
    }

    /// Records the rules of a pin in the file, unless the list decides them.
    pub(super) fn add_rules(&mut self, pin: &Pin) {
        let is_own = pin
            .metadata
            .as_ref()
            .is_some_and(|metadata| self.id().replaces(metadata));
        let is_of_tenants = pin
            .claims
            .as_ref()
            .is_some_and(|all| all.owners.iter().all(|owner| owner.tenant.is_some()));
        if self.has_claims && !is_own && !is_of_tenants {
            self.other_rules
                .insert(pin.cid, rules_of(pin).map(str::to_owned));
        }
    }

    pub(super) fn warn_of_ignored_rules(&self) {
        let planned = self.add.iter().chain(&self.change);
        let planned = planned.filter_map(|planned| Some((&planned.cid, rules_of(&planned.pin)?)));
        let unchanged = self
            .unchanged_rules
            .iter()
            .map(|(cid, rules)| (cid, rules.as_str()));
        for (cid, wanted) in planned.chain(unchanged) {
            if let Some(rules) = self.other_rules.get(cid)
                && rules.as_deref() != Some(wanted)
            {
                eprintln!(
                    "warning: {cid} keeps the placement of its earlier pin; change it with `pin set --on`"
                );
            }
        }
    }

    /// Refuses removals that look like damage of the file.
    pub(super) fn check_prune(&self, is_empty: bool, unread: &Unread) -> Result<(), CommandError> {
        let (text, hint) = match self
            .remove
            .iter()
            .find(|pin| unread.mentions(&pin.cid, &pin.name))
        {
            Some(pin) => (
                format!(
                    "--prune would unpin {} {:?}, which is still in a skipped part of the file",
                    pin.cid, pin.name
                ),
                "give the pin its own row, or delete it from the file",
            ),
            None if is_empty && !self.remove.is_empty() => (
                format!(
                    "the file contains no pins, and --prune would unpin {}",
                    format_count(self.remove.len() as u64)
                ),
                "check the file, or confirm with --allow-empty",
            ),
            None => return Ok(()),
        };
        Err(CommandError::local("reading the list", text).with_hint(hint))
    }

    fn with_list(&self, mut pin: Pin) -> Pin {
        self.id().write_to(pin.metadata.get_or_insert_default());
        pin
    }
}

/// Names an option in which one line of a CID could weaken another one. Absent factors can stand for any number.
fn contradiction(a: &BulkLine, b: &BulkLine) -> Option<&'static str> {
    let factors = |line: &BulkLine| (line.replication_factor_min, line.replication_factor_max);
    let end = |line: &BulkLine| {
        line.expire_at
            .and_then(|at| at.timestamp())
            .unwrap_or(NEVER)
            .0
    };
    let placement = |line: &BulkLine| {
        [RULES_KEY, MAX_SIZE_KEY].map(|key| line.metadata.as_ref()?.get(key).cloned())
    };
    let options = [
        ("copies", factors(a) != factors(b)),
        // Durations count from the reading of their lines.
        ("expiry", end(a).abs_diff(end(b)) > 60_000),
        (
            "mode",
            a.mode.unwrap_or_default() != b.mode.unwrap_or_default(),
        ),
        ("placement", placement(a) != placement(b)),
    ];
    options
        .into_iter()
        .find_map(|(option, differs)| differs.then_some(option))
}

/// Adapts the replication factors of a line to its rules as the cluster does, so that the next run
/// finds no difference. `of_line` contains 0 for a factor that the line lacks.
pub(in crate::cmd) fn adapt_factors(pin: &mut Pin, of_line: (i32, i32)) {
    let current = (pin.replication_factor_min, pin.replication_factor_max);
    // The cluster reports invalid rules with the number of their line.
    if let Some(Ok(options)) = pin.metadata.as_ref().map(PlacementOptions::parse)
        && !options.rules.is_empty()
        && let Ok(adapted) = options.factors(of_line, current)
    {
        (pin.replication_factor_min, pin.replication_factor_max) = adapted;
    }
}

/// Lines of a list with their numbers.
pub(super) type WantedPins = HashMap<Cid, (u64, BulkLine)>;
