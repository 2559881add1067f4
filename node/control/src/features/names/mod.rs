//! IPNS names of the cluster.
//!
//! The state contains the newest record of each name, and its encrypted key if the cluster signs the
//! records. Sending a record to the DHT needs no key, so each peer does it in turn (`publisher`).
//! The leader signs a record again before it expires (`renewal`). `keyring` contains the secrets
//! that encrypt the keys, and [`Resolver`] follows names to their content.

mod backup;
mod content;
mod dnslink;
mod keyring;
mod keys;
mod publisher;
mod renewal;
mod resolver;

use std::{sync::Arc, time::Duration};

use ipfs_cluster_consensus::Consensus;
use ipfs_cluster_ipfs::{SharedIpfs, ipns};
use ipfs_cluster_protocol::{
    api::{
        error::truncate_for_error,
        hint::Reason,
        name::{NameInfo, PublishRequest, parse_name},
        site::parse_target,
        time::{format_go_duration, parse_go_duration},
    },
    claim::ClaimCommand,
    command::Rejection,
    content::ipns::{RecordData, format_name},
    id::PeerId,
    name::{Name, NameChange, NameKey, NameRecord, NameTable, split_label},
    time::{Timestamp, millis},
};
use ipfs_cluster_runtime::net::KeyPair;
use ipfs_cluster_runtime::{
    env::{Env, wall_clock},
    worker::Tasks,
};
use parking_lot::Mutex;

pub use self::resolver::{Resolved, Resolver, SearchScope};
use self::{dnslink::DnsLinks, keyring::Keyring, publisher::Publications};
use super::{Features, catalogs::Catalogs, targets::Targets};
use crate::{
    causes::Finding,
    cluster::{Cluster, RequestError},
    config::{Config, IpfsConnector},
};

/// Default time for which clients cache a record.
const TTL: Duration = Duration::from_secs(5 * 60);
/// Default validity of a signature.
const LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// Minimum validity of a signature. Each renewal is an entry of the log.
const LIFETIME_MIN: Duration = Duration::from_secs(10);
/// Maximum sequence that a client can choose. Higher ones would leave too few for later records.
const CHOSEN_SEQUENCE_MAX: u64 = u64::MAX / 2;
/// Maximum number of attempts to publish while other clients publish the same name.
const PUBLISH_ATTEMPTS_MAX: usize = 32;

/// Data of the names on this peer.
#[derive(Debug)]
pub struct NameParts {
    pub(crate) keyring: Keyring,
    pub(crate) resolver: Resolver,
    publications: Publications,
    /// Problem of the keys and records that the last renewal has found.
    renewal_problem: Mutex<Option<Finding>>,
}

impl NameParts {
    /// Creates the data without reading a file.
    #[must_use]
    pub fn new(config: &Config, env: &Env, consensus: &Consensus, ipfs: SharedIpfs) -> Self {
        let mut resolver = Resolver::new(ipfs, consensus.sites(), consensus.names());
        if let IpfsConnector::Embedded(node) = &config.ipfs {
            let dns = || DnsLinks::new(env.connect.clone(), node.gateway_dns_servers.clone());
            resolver.replace_node_resolution((!node.gateway_no_dnslink).then(dns));
        }
        Self::with_resolver(&config.dir, env, resolver)
    }

    pub(crate) fn with_resolver(dir: &std::path::Path, env: &Env, resolver: Resolver) -> Self {
        Self {
            keyring: Keyring::new(dir, env),
            resolver,
            publications: Publications::default(),
            renewal_problem: Mutex::default(),
        }
    }
}

/// Operations on names and their keys. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Names(Cluster);

fn parse_duration(
    field: &str,
    text: Option<&str>,
    default: Duration,
) -> Result<Duration, RequestError> {
    let parsed = text.map_or(Ok(default), parse_go_duration);
    parsed.map_err(|e| RequestError::invalid(format!("invalid {field}: {e}")))
}

fn parse_lifetime(text: Option<&str>) -> Result<Duration, RequestError> {
    let lifetime = parse_duration("lifetime", text, LIFETIME)?;
    if lifetime < LIFETIME_MIN {
        let min = format_go_duration(LIFETIME_MIN);
        let message = format!("invalid lifetime: the minimum is {min}");
        return Err(RequestError::invalid(message));
    }
    Ok(lifetime)
}

/// Releases the table, which a change would otherwise copy, and lets changes accumulate. A task that
/// reads all names after each change then takes a constant share of the time.
async fn rest_after_pass(names: Arc<NameTable>) {
    let pause = Duration::from_millis(names.len() as u64 / 10);
    drop(names);
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
}

/// Returns the sequence of a new record. `next` follows the sequence of the current record.
fn chosen_sequence(requested: Option<u64>, next: u64) -> Result<u64, RequestError> {
    let (sequence, max) = (requested.unwrap_or(next), next.max(CHOSEN_SEQUENCE_MAX));
    if sequence > max {
        let message = format!("invalid sequence: the maximum is {max}");
        let hint = "omit --sequence to publish with the next number";
        return Err(RequestError::Invalid(Reason::new(message, hint)));
    }
    Ok(sequence)
}

/// Returns the error for a record that does not replace the current one.
fn stale_record(current: &NameRecord) -> RequestError {
    let current = current.sequence;
    let hint = "publish with a higher number in --sequence";
    RequestError::Invalid(Reason::new(Rejection::StaleRecord { current }, hint))
}

impl Names {
    /// Returns the operations on the names of a cluster.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        Self(cluster.clone())
    }

    /// Starts the tasks that keep the names alive.
    pub fn start(&self, workers: &mut Tasks) {
        workers.spawn("name publisher", self.clone().run_publisher());
        workers.spawn("name renewal", self.clone().run_renewal());
    }

    fn parts(&self) -> &NameParts {
        &Features::of(&self.0).names
    }

    fn table(&self) -> Arc<NameTable> {
        self.0.records::<Name>().borrow().clone()
    }

    /// Describes all names, also without a quorum. Those with keys come first, by their labels.
    #[must_use]
    pub fn list(&self) -> Vec<NameInfo> {
        let mut names: Vec<_> = self
            .table()
            .values()
            .filter(|n| self.may_see(n))
            .map(|n| self.describe(n))
            .collect();
        names.sort_by_cached_key(|name| (name.key.is_none(), name.key.clone()));
        names
    }

    /// Returns whether a name belongs to the client. The operator sees all of them.
    fn may_see(&self, name: &Name) -> bool {
        self.0
            .tenant()
            .is_none_or(|tenant| name.tenant() == Some(tenant))
    }

    /// Returns the label of a key as the client knows it. Only the operator sees the tenant in it.
    fn label<'a>(&self, name: &'a Name) -> Option<&'a str> {
        name.label().map(|label| match self.0.tenant() {
            Some(_) => split_label(label).1,
            None => label,
        })
    }

    fn describe(&self, name: &Name) -> NameInfo {
        let record = name.record.as_ref();
        let (published_at, error) = self.parts().publications.result(name);
        NameInfo {
            name: format_name(&name.id),
            key: self.label(name).map(str::to_owned),
            target: record.map(|record| record.target.clone()),
            sequence: record.map(|record| record.sequence),
            valid_until: record.map(|record| record.valid_until.into()),
            published_at: published_at.map(Into::into),
            error,
            unpinned: false,
            denied: record.is_some_and(|record| Targets(&self.0).is_denied(&record.target)),
            warning: None,
        }
    }

    /// Finds a name in the state of this peer, also by the label of its key.
    pub(super) fn find(&self, text: &str) -> Option<Name> {
        let table = self.table();
        match parse_name(text) {
            Ok(id) => table.get(&id).filter(|n| self.may_see(n)).cloned(),
            Err(_) => table
                .values()
                .find(|n| self.label(n) == Some(text) && self.may_see(n))
                .cloned(),
        }
    }

    /// Returns the name for the label of a key. Returns other texts unchanged.
    #[must_use]
    pub fn expand_label(&self, text: &str) -> String {
        self.find(text)
            .map_or_else(|| text.to_owned(), |name| format_name(&name.id))
    }

    /// Finds a name that has a key, after the writes through other peers.
    async fn require_key(&self, text: &str) -> Result<(Name, NameKey), RequestError> {
        self.0.wait_for_latest_writes().await?;
        let found = self.find(text);
        let found = found.and_then(|name| Some((name.key.clone()?, name)));
        found.map(|(key, name)| (name, key)).ok_or_else(|| {
            let message = format!("key {:?} does not exist", truncate_for_error(text));
            let hint = "list the keys: `ipfs-cluster-ctl key ls`, or create one with `key gen`";
            RequestError::NotFound(Reason::new(message, hint))
        })
    }

    async fn write(&self, id: &PeerId, change: NameChange) -> Result<(), RequestError> {
        self.0.change_name(id.clone(), change).await
    }

    /// Keeps the records of a name alive, starting with the newest one in the network.
    pub async fn keep(&self, id: &PeerId) -> Result<NameInfo, RequestError> {
        self.0.ipfs().denylist().check_name(id)?;
        self.write(id, NameChange::Keep).await?;
        let (id, key, record) = (id.clone(), None, None);
        let name = self.table().get(&id).cloned();
        let name = self.refresh(name.unwrap_or(Name { id, key, record })).await;
        Ok(self.describe(&name))
    }

    /// Stops keeping a name whose owner signs the records.
    pub async fn forget(&self, text: &str) -> Result<(), RequestError> {
        self.0.wait_for_latest_writes().await?;
        let Some(name) = self.find(text) else {
            let message = format!("name {:?} does not exist", truncate_for_error(text));
            let hint = "list the names: `ipfs-cluster-ctl name ls`";
            return Err(RequestError::NotFound(Reason::new(message, hint)));
        };
        if let Some(label) = self.label(&name) {
            let hint = format!("delete the key with the name: `ipfs-cluster-ctl key rm {label}`");
            let reason = Reason::new("cannot remove name: the cluster has its key", hint);
            return Err(RequestError::Conflict(reason));
        }
        self.write(&name.id, NameChange::Remove).await
    }

    /// Returns whether the cluster keeps a name.
    #[must_use]
    pub fn contains(&self, id: &PeerId) -> bool {
        self.table().contains_key(id)
    }

    /// Stores a record that the owner of a name has signed. Keeps the name from now on.
    pub async fn put_record(&self, id: &PeerId, bytes: Vec<u8>) -> Result<(), RequestError> {
        self.0.ipfs().denylist().check_name(id)?;
        let record = ipns::verify(id, bytes, wall_clock()).map_err(RequestError::invalid)?;
        if record.lifetime_ms() == 0 {
            let reason = Reason::new("invalid IPNS record: expired", "publish the name again");
            return Err(RequestError::Invalid(reason));
        }
        if !self.contains(id) {
            self.write(id, NameChange::Keep).await?;
        }
        self.store_record(id, record).await
    }

    /// Stores a record that this peer did not sign. A repeated record needs no quorum.
    async fn store_record(&self, id: &PeerId, mut record: NameRecord) -> Result<(), RequestError> {
        let name = self.table().get(id).cloned();
        if name.as_ref().is_some_and(|name| name.key.is_some()) {
            // Renewals must not repeat the short rest of its validity.
            let start = record.valid_until.0.saturating_sub(millis(LIFETIME));
            record.valid_from = record.valid_from.min(Timestamp(start));
        }
        match name.and_then(|name| name.record) {
            Some(current) if current.bytes == record.bytes => Ok(()),
            Some(current) if !record.replaces(&current) => Err(stale_record(&current)),
            _ => self.write(id, NameChange::SetRecord(record)).await,
        }
    }

    /// Signs a new record, stores it, and sends it to the DHT. After a failure of the last step, the
    /// result contains the error, and the peers repeat the step.
    pub async fn publish(
        &self,
        key: &str,
        request: &PublishRequest,
    ) -> Result<NameInfo, RequestError> {
        let target = parse_target(&request.target).map_err(RequestError::invalid)?;
        let ttl = parse_duration("ttl", request.ttl.as_deref(), TTL)?;
        let lifetime = parse_lifetime(request.lifetime.as_deref())?;
        let (name, key) = self.require_key(key).await?;
        if let Some(catalog) = Catalogs::of(&self.0).with_key(&name.id) {
            return Err(catalog.key_in_use().into());
        }
        let denylist = self.0.ipfs().denylist();
        denylist.check_name(&name.id)?;
        denylist.check_path(&target)?;
        let warning = self.check_target(&name.id, &target, request.force).await?;
        let signer = self.take_over(&name.id, &key).await?;
        let mut attempts = 1;
        let record = loop {
            let (current, now) = (self.record(&name.id), wall_clock());
            let next = current.as_ref().map_or(0, |r| r.sequence.saturating_add(1));
            let data = RecordData {
                target: target.clone(),
                sequence: chosen_sequence(request.sequence, next)?,
                valid_until: now.plus_ms(millis(lifetime)).into(),
                ttl,
            };
            let record = ipns::sign(&signer, &data, now).map_err(RequestError::invalid)?;
            if let Some(current) = current.as_ref().filter(|c| !record.replaces(c)) {
                return Err(stale_record(current));
            }
            let error = match self.commit(&name.id, record.clone(), request.force).await {
                Ok(()) => break record,
                Err(error @ RequestError::Conflict(_)) => error,
                Err(error) => return Err(error),
            };
            self.0.wait_for_latest_writes().await?;
            if self.record(&name.id) == current || attempts == PUBLISH_ATTEMPTS_MAX {
                return Err(error);
            }
            attempts += 1;
        };
        let record = Some(record);
        let name = Name { record, ..name };
        self.send(&name).await;
        let info = self.describe(&name);
        Ok(NameInfo { warning, ..info })
    }

    /// Returns the key that signs a name. The first use of an imported key looks for earlier records.
    async fn take_over(&self, id: &PeerId, key: &NameKey) -> Result<KeyPair, RequestError> {
        let signer = self.open_key(id, key).await?.0;
        if key.is_imported {
            // The network ignores a sequence below that of the earlier owner.
            self.adopt_newer_record(id).await;
            let is_imported = false;
            // The search takes long, and another client may have renamed the key.
            let key = self.require_key(&format_name(id)).await?.1;
            self.replace_key(id, NameKey { is_imported, ..key }).await?;
        }
        Ok(signer)
    }

    /// Signs a record without storing it. Its sequence is at least the time in milliseconds, so it also
    /// replaces records that the state has lost in a restore.
    pub(super) async fn sign_with_time(
        &self,
        id: &PeerId,
        target: String,
        ttl: Duration,
    ) -> Result<NameRecord, RequestError> {
        let key = self.require_key(&format_name(id)).await?.1;
        let (signer, now) = (self.take_over(id, &key).await?, wall_clock());
        let next = self.record(id).map_or(0, |r| r.sequence.saturating_add(1));
        let data = RecordData {
            target,
            sequence: next.max(now.0),
            valid_until: now.plus_ms(millis(LIFETIME)).into(),
            ttl,
        };
        ipns::sign(&signer, &data, now).map_err(RequestError::invalid)
    }

    /// Stores a new record. Without `force`, fails if the target has lost its pin since the check.
    async fn commit(
        &self,
        id: &PeerId,
        record: NameRecord,
        force: bool,
    ) -> Result<(), RequestError> {
        if force || !self.0.has_claims().await? {
            return self.write(id, NameChange::SetRecord(record)).await;
        }
        let (name, record) = (id.clone(), Box::new(record));
        self.0
            .change_owner(ClaimCommand::Publish { name, record })
            .await
    }

    pub(super) fn record(&self, id: &PeerId) -> Option<NameRecord> {
        self.table().get(id)?.record.clone()
    }
}
