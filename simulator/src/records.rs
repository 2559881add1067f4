//! Tokens, sites, names and deny rules in one form for the state, the memory, the API and backups.
//!
//! Each write puts its number into the record: into the expiry of a token, or into the target of a
//! site or a name. So a value shows which write created it. A rule always has the same value.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, LazyLock},
};

use futures::FutureExt as _;
use ipfs_cluster_consensus::Consensus;
use ipfs_cluster_ipfs::denylist::{format_rule, parse_rule};
use ipfs_cluster_protocol::{
    api::{
        backup::RecordBackup, deny::DenyRuleInfo, name::NameInfo, site::SiteInfo, token::TokenInfo,
    },
    content::ipns::format_name,
    deny::{DenyRule, RuleHash},
    id::LogIndex,
    name::Name,
    site::Site,
    state::{StateRead, StoreError, query},
    time::Timestamp,
    token::{AccessToken, TokenScope},
};

use crate::{
    workload,
    world::{HostId, Micros},
};

/// Number of keys of each kind. Few keys make clients change the same records.
pub(crate) const SLOTS: u64 = 3;
/// Number of content that no client pins, so that the rules affect no pin.
const CONTENT: u64 = 999_999;

static ROOT: LazyLock<String> = LazyLock::new(|| {
    let cid = workload::cid(CONTENT).map(|cid| cid.to_string());
    format!("/ipfs/{}", cid.unwrap_or_default())
});
static RULES: LazyLock<BTreeMap<RuleHash, Key>> = LazyLock::new(|| {
    let keys = (0..SLOTS).map(|slot| Key::of(Kind::Rule, slot));
    let hash = |key: Key| Some((parse_rule(&key.path()).ok()?, key));
    keys.filter_map(hash).collect()
});

/// Table of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Token,
    Site,
    Name,
    Rule,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::Token, Self::Site, Self::Name, Self::Rule];
}

/// Identity of a record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) kind: Kind,
    /// Name of a token, host of a site, label of a key, or end of a denied path.
    pub(crate) name: String,
}

impl Key {
    /// Returns a key that clients write.
    pub(crate) fn of(kind: Kind, slot: u64) -> Self {
        let name = match kind {
            Kind::Token => format!("token-{slot}"),
            Kind::Site => format!("site-{slot}.test"),
            Kind::Name => format!("key-{slot}"),
            Kind::Rule => format!("rule-{slot}"),
        };
        Self { kind, name }
    }

    /// Returns the path that a rule denies.
    pub(crate) fn path(&self) -> String {
        format!("{}/{}", *ROOT, self.name)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Content of a record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Token {
        scope: TokenScope,
        expires_at: Option<Timestamp>,
    },
    Site {
        target: String,
    },
    Name {
        id: String,
        /// Sequence and target. Renewals change neither.
        record: Option<(u64, String)>,
    },
    Rule {
        note: String,
    },
}

impl Value {
    /// Returns the target of a site or a name.
    pub(crate) fn target(&self) -> Option<&str> {
        match self {
            Self::Site { target } => Some(target),
            Self::Name { record, .. } => record.as_ref().map(|(_, target)| target.as_str()),
            Self::Token { .. } | Self::Rule { .. } => None,
        }
    }

    /// Returns whether both values are the same name, and this one has a later record.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        let version = |value: &Self| match value {
            Self::Name { id, record } => Some((id.clone(), record.as_ref().map(|r| r.0))),
            _ => None,
        };
        let versions = version(self).zip(version(earlier));
        versions.is_some_and(|(this, earlier)| this.0 == earlier.0 && this.1 > earlier.1)
    }
}

/// Returns the target that the write with this number sets.
pub(crate) fn target(write: usize) -> String {
    format!("{}/w{write}", *ROOT)
}

/// Returns whether a rule belongs to the workload, and not to the fault `deny`.
pub(crate) fn is_written(rule: &DenyRule) -> bool {
    RULES.contains_key(&rule.hash)
}

/// Records that clients of the workload wrote.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records(pub(crate) BTreeMap<Key, Value>);

impl Records {
    /// Reads the records of a state.
    pub(crate) fn of_state(state: &dyn StateRead) -> Result<Self, StoreError> {
        let mut records = Self::default();
        records.add_tokens(&query::tokens(state)?);
        records.add_sites(&query::sites(state)?);
        records.add_names(query::names(state)?.values());
        records.add_rules(&query::deny_rules(state)?);
        Ok(records)
    }

    /// Returns the records in the memory of a peer. The memory lacks the notes of the rules.
    pub(crate) fn of_memory(consensus: &Consensus) -> Self {
        let mut records = Self::default();
        records.add_tokens(consensus.tokens().by_name());
        records.add_sites(consensus.sites().borrow().iter());
        records.add_names(consensus.names().borrow().values());
        let denied = consensus.denied();
        for key in denied.borrow().hashes.iter().filter_map(|h| RULES.get(h)) {
            let note = key.name.clone();
            records.0.insert(key.clone(), Value::Rule { note });
        }
        records
    }

    /// Returns the records of a backup.
    pub(crate) fn of_backup(backup: &RecordBackup) -> Self {
        let mut records = Self::default();
        records.add_tokens(&backup.of_kind());
        records.add_sites(&backup.of_kind());
        records.add_names(&backup.of_kind());
        records.add_rules(&backup.of_kind());
        records
    }

    fn insert(&mut self, kind: Kind, name: &str, value: Value) {
        let name = name.to_owned();
        self.0.insert(Key { kind, name }, value);
    }

    fn add_tokens<'a>(&mut self, tokens: impl IntoIterator<Item = &'a AccessToken>) {
        for token in tokens {
            self.add_listed_token(&token.into());
        }
    }

    fn add_sites<'a>(&mut self, sites: impl IntoIterator<Item = &'a Site>) {
        for site in sites {
            let target = site.target.clone();
            self.insert(Kind::Site, &site.host, Value::Site { target });
        }
    }

    /// Adds the names that have a key.
    fn add_names<'a>(&mut self, names: impl IntoIterator<Item = &'a Name>) {
        for name in names {
            let Some(label) = name.label() else {
                continue;
            };
            let id = format_name(&name.id);
            let record = name.record.as_ref().map(|r| (r.sequence, r.target.clone()));
            self.insert(Kind::Name, label, Value::Name { id, record });
        }
    }

    /// Adds the rules, except those of the fault `deny`.
    fn add_rules(&mut self, rules: &[DenyRule]) {
        for rule in rules {
            if let Some(key) = RULES.get(&rule.hash) {
                let note = rule.note.clone();
                self.0.insert(key.clone(), Value::Rule { note });
            }
        }
    }

    pub(crate) fn add_listed_token(&mut self, token: &TokenInfo) {
        let (scope, expires_at) = (token.scope, token.expires_at.and_then(|at| at.timestamp()));
        self.insert(Kind::Token, &token.name, Value::Token { scope, expires_at });
    }

    pub(crate) fn add_listed_site(&mut self, site: &SiteInfo) {
        let target = site.target.clone();
        self.insert(Kind::Site, &site.host, Value::Site { target });
    }

    pub(crate) fn add_listed_name(&mut self, name: &NameInfo) {
        if let Some(label) = &name.key {
            let (id, record) = (name.name.clone(), name.sequence.zip(name.target.clone()));
            self.insert(Kind::Name, label, Value::Name { id, record });
        }
    }

    pub(crate) fn add_listed_rule(&mut self, rule: &DenyRuleInfo) {
        let mut known = RULES.iter();
        if let Some((_, key)) = known.find(|(hash, _)| format_rule(hash) == rule.rule) {
            let note = rule.note.clone();
            self.0.insert(key.clone(), Value::Rule { note });
        }
    }

    /// Returns the records of one kind.
    pub(crate) fn of_kind(&self, kind: Kind) -> Self {
        let mut records = self.clone();
        records.0.retain(|key, _| key.kind == kind);
        records
    }

    /// Describes the first record that differs from the expected one.
    pub(crate) fn difference(&self, expected: &Self) -> Option<String> {
        let mut keys = self.0.keys().chain(expected.0.keys());
        let key = keys.find(|key| self.0.get(key) != expected.0.get(key))?;
        let (found, expected) = (describe(self.0.get(key)), describe(expected.0.get(key)));
        Some(format!("{key} is {found}, not {expected}"))
    }
}

/// Formats a value or its absence.
pub(crate) fn describe(value: Option<&Value>) -> String {
    let text = value.map_or_else(|| "absent".to_owned(), |value| format!("{value:?}"));
    text.replace(&*ROOT, "")
}

/// Returns the log index of the records in the memory of a peer. Returns `None` while the peer
/// updates its memory, or stops.
pub(crate) fn published_index(consensus: &Consensus) -> Option<LogIndex> {
    let index = consensus.state().applied().borrow().index;
    let events = consensus.events();
    let is_reached = |index| events.wait_for_index(index).now_or_never().is_some();
    (is_reached(index) && !is_reached(LogIndex(u64::MAX))).then_some(index)
}

/// Place that contains records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Replicated state.
    State,
    /// Copy from which a peer responds to requests.
    Memory,
    /// Backup that a client has received.
    Backup,
}

/// Records of a peer at one log index.
#[derive(Debug, Clone)]
pub struct RecordsAt {
    /// Number of the peer.
    pub peer: HostId,
    /// Place of the records.
    pub source: Source,
    /// Last log entry that the records include.
    pub index: LogIndex,
    /// Records of all kinds.
    pub records: Arc<Records>,
}

/// Change that a client requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// Creates a token or a rule, or sets a site.
    Set(Value),
    /// Restores a token, unless another one has its name.
    SetIfAbsent(Value),
    /// Generates a key. Only the response contains its name.
    AddKey {
        id: Option<String>,
    },
    /// Sets the target of a name.
    Publish {
        target: String,
    },
    Remove,
}

/// Effect of a request according to its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Acknowledged,
    /// The record did not exist.
    Absent,
    /// The request had no effect.
    Rejected,
    /// The request may take effect later, or never.
    Unknown,
}

/// Request to change a record.
#[derive(Debug, Clone)]
pub(crate) struct Write {
    pub(crate) key: Key,
    pub(crate) change: Change,
    /// Time of the request.
    pub(crate) from: Micros,
    /// Time of the response or the timeout. `None` while the client waits.
    pub(crate) end: Option<(Micros, Outcome)>,
}

/// Records that include all writes that were acknowledged before `from`.
#[derive(Debug, Clone)]
pub(crate) struct Read {
    /// Origin of the records, for messages.
    pub(crate) place: String,
    pub(crate) from: Micros,
    pub(crate) to: Micros,
    pub(crate) records: Arc<Records>,
}
