//! Signs records again before they expire, and reports the names that are in danger.
//!
//! Only the leader signs. Each peer checks that it could do so, and copies missing secrets.

use std::time::Duration;

use futures::{StreamExt, stream};
use ipfs_cluster_ipfs::ipns;
use ipfs_cluster_protocol::{
    command::Command,
    content::ipns::{RecordData, format_name},
    name::{Name, NameChange, NameRecord, NameTable},
    time::{Timestamp, millis},
    units::format_span,
};
use ipfs_cluster_runtime::{env::wall_clock, net::KeyPair};
use tokio::time::timeout;

use super::{LIFETIME, LIFETIME_MIN, Names, keyring::restore_file, rest_after_pass};
use crate::causes::{Finding, Step};

/// Maximum interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum interval between two checks without a change of the names.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Number of renewals that can share an entry of the log.
const CONCURRENT_RENEWALS_MAX: usize = 64;

fn renewal_time(record: &NameRecord) -> Timestamp {
    record.valid_from.plus_ms(record.lifetime_ms() / 2)
}

/// Returns the records that the cluster signs.
fn signed_records(names: &NameTable) -> impl Iterator<Item = (&Name, &NameRecord)> {
    let signed = names.values().filter(|name| name.key.is_some());
    signed.filter_map(|name| Some((name, name.record.as_ref()?)))
}

/// Describes the first of several names.
fn describe(names: &[&Name]) -> Option<String> {
    let first = names.first()?;
    let id = || format_name(&first.id);
    let first = first.label().map_or_else(id, str::to_owned);
    Some(match names.len() - 1 {
        0 => first,
        others => format!("{first} (and {others} more)"),
    })
}

/// Describes the records of which less than a quarter of the validity remains.
fn expiry_problem(names: &NameTable, now: Timestamp) -> Option<Finding> {
    let ends_soon = |r: &NameRecord| r.valid_until.ms_since(now) <= r.lifetime_ms() / 4;
    let is_ending = |name: &&Name| name.record.as_ref().is_some_and(ends_soon);
    let mut ending: Vec<&Name> = names.values().filter(is_ending).collect();
    ending.sort_by_key(|name| name.record.as_ref().map(|record| record.valid_until));
    let (first, name) = (ending.first()?, describe(&ending)?);
    let message = match first.record.as_ref()?.valid_until.ms_since(now) {
        0 => format!("the record of name {name} has expired"),
        left => {
            let left = format_span(Duration::from_millis(left));
            format!("the record of name {name} expires in {left}")
        }
    };
    let hint = match first.key {
        Some(_) => "solve the other problems, so that the leader can sign the record again",
        None => {
            "publish it again with a longer --lifetime, or let the cluster sign it: \
             ipfs-cluster-ctl key import"
        }
    };
    Some(Finding::new(message, Step::write(hint)))
}

impl Names {
    /// Renews and checks the names until the peer stops.
    pub(super) async fn run_renewal(self) {
        let mut changes = self.0.records::<Name>();
        loop {
            let names = changes.borrow_and_update().clone();
            let key_problem = self.check_keys(&names).await;
            let now = wall_clock();
            if self.0.is_leader() {
                let due = signed_records(&names).filter(|(_, r)| renewal_time(r) <= now);
                let renewals: Vec<_> = due.map(|(name, record)| self.renew(name, record)).collect();
                let renewals = stream::iter(renewals).buffer_unordered(CONCURRENT_RENEWALS_MAX);
                renewals.count().await;
            }
            let problem = key_problem.or_else(|| expiry_problem(&self.table(), now));
            *self.parts().renewal_problem.lock() = problem;
            let next = signed_records(&names).map(|(_, r)| renewal_time(r).ms_since(now));
            let pause = next.min().map_or(CHECK_INTERVAL, Duration::from_millis);
            let pause = pause.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL);
            rest_after_pass(names).await;
            let _ = timeout(pause, changes.changed()).await;
        }
    }

    /// Copies the secrets that this peer lacks. Describes the keys that it cannot decrypt.
    async fn check_keys(&self, names: &NameTable) -> Option<Finding> {
        names.values().find(|name| name.key.is_some())?;
        let is_locked = |name: &&Name| {
            let (key, keyring) = (name.key.as_ref(), &self.parts().keyring);
            key.is_some_and(|key| keyring.open(&name.id, &key.sealed).is_none())
        };
        let locked = || names.values().filter(is_locked).collect::<Vec<_>>();
        match self.exchange_secrets(|_| locked().is_empty()).await {
            Ok(true) => None,
            Ok(false) => {
                let key = describe(&locked())?;
                let message = format!("no reachable peer has the names.key for key {key}");
                Some(Finding::new(message, restore_file()))
            }
            Err(error) => {
                let hint = "correct the file, or move it away to get a copy from the other peers";
                Some(Finding::new(error.to_string(), hint))
            }
        }
    }

    async fn renew(&self, name: &Name, record: &NameRecord) {
        let (key, keyring) = (name.key.as_ref(), &self.parts().keyring);
        let key = key.and_then(|key| keyring.open(&name.id, &key.sealed));
        // `check_keys` reports a missing key.
        let Some(Ok(key)) = key.map(|key| KeyPair::from_protobuf(&key)) else {
            return;
        };
        let now = wall_clock();
        // Of a record from before the import of its key, the cluster may know only the rest of the validity.
        let is_imported = name.key.as_ref().is_some_and(|key| key.is_imported);
        let shortest = if is_imported { LIFETIME } else { LIFETIME_MIN };
        let lifetime = record.lifetime_ms().max(millis(shortest));
        let data = RecordData {
            target: record.target.clone(),
            sequence: record.sequence,
            valid_until: now.plus_ms(lifetime).into(),
            ttl: Duration::from_millis(record.ttl_ms),
        };
        let renewed = async {
            let record = ipns::sign(&key, &data, now).map_err(|e| e.to_string())?;
            let (id, change) = (name.id.clone(), NameChange::SetRecord(record));
            let command = Command::ChangeName { id, change };
            let committed = self.0.leader().propose_internal(command).await;
            committed.map_err(|e| e.to_string())
        };
        if let Err(error) = renewed.await {
            let name = format_name(&name.id);
            tracing::warn!(name, error, "failed to renew record");
        }
    }
}
