//! Compares the responses of a peer with the records in its memory.
//!
//! A response counts only if the peer has applied no entry since the request. The invariants compare
//! the memory with the state.

use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{id::LogIndex, token::TokenScope};
use tokio::time::timeout;

use super::{RecordClient, TIMEOUT, writes::is_renewed};
use crate::{
    records::{Change, Key, Kind, Records, Value, describe, published_index},
    workload::tcp,
};

/// Description of a wrong response, or `None` for a right one.
type Mismatch = Option<String>;

impl RecordClient {
    /// Lists the records of a kind, or uses one record. `is_newest` selects the latest secret of a
    /// token instead of the one before.
    pub(super) async fn read(self, key: Key, is_list: bool, is_newest: bool) {
        let Some((index, records)) = self.memory() else {
            return;
        };
        let value = records.0.get(&key);
        let compared = async {
            match key.kind {
                _ if is_list => self.list(key.kind, &records).await,
                Kind::Token => self.log_in(&key, value, is_newest).await,
                Kind::Rule => self.check_rule(&key, value).await,
                // A peer may search the network for an expired record or an unknown host.
                Kind::Site | Kind::Name => match value.and_then(Value::target) {
                    Some(target) if !is_renewed(&key) => self.resolve(&key, target).await,
                    _ => self.list(key.kind, &records).await,
                },
            }
        };
        let Ok(Ok(mismatch)) = timeout(TIMEOUT, compared).await else {
            return;
        };
        if self.memory().is_some_and(|(later, _)| later == index) {
            self.journal.lock().compared += 1;
            if let Some(mismatch) = mismatch {
                let message = format!("peer {} at index {index}: {mismatch}", self.peer);
                self.report("responses-match-records", message);
            }
        }
    }

    fn memory(&self) -> Option<(LogIndex, Records)> {
        let consensus = self.running.consensus()?;
        Some((published_index(&consensus)?, Records::of_memory(&consensus)))
    }

    async fn list(&self, kind: Kind, expected: &Records) -> Result<Mismatch, Error> {
        let (api, mut listed) = (self.api()?, Records::default());
        match kind {
            Kind::Token => (api.tokens().await?.iter()).for_each(|t| listed.add_listed_token(t)),
            Kind::Site => (api.sites().await?.iter()).for_each(|s| listed.add_listed_site(s)),
            Kind::Name => (api.names().await?.iter()).for_each(|n| listed.add_listed_name(n)),
            Kind::Rule => {
                (api.denylist().await?.rules.iter()).for_each(|r| listed.add_listed_rule(r));
            }
        }
        let difference = listed.difference(&expected.of_kind(kind));
        Ok(difference.map(|difference| format!("in the list, {difference}")))
    }

    /// Returns the values that a token had, with their secrets. The newest one comes first.
    pub(super) fn secrets(&self, key: &Key) -> Vec<(Value, String)> {
        let journal = self.journal.lock();
        let secrets = journal.secrets.iter().rev();
        let secrets = secrets.filter_map(|(number, secret)| {
            let write = journal.writes.get(*number).filter(|w| w.key == *key)?;
            match &write.change {
                Change::Set(value) => Some((value.clone(), secret.clone())),
                _ => None,
            }
        });
        secrets.collect()
    }

    /// Sends a request that needs the scope `admin` with a current or a revoked token.
    async fn log_in(
        &self,
        key: &Key,
        current: Option<&Value>,
        is_newest: bool,
    ) -> Result<Mismatch, Error> {
        let mut secrets = self.secrets(key).into_iter();
        let Some((used, secret)) = secrets.nth(usize::from(!is_newest)) else {
            return Ok(None);
        };
        let expected = match used {
            _ if current != Some(&used) => 401,
            Value::Token { scope, .. } if scope < TokenScope::Admin => 403,
            _ => 200,
        };
        let status = self.status_with_token(secret).await?;
        Ok((status != expected).then(|| {
            let current = describe(current);
            format!("{used:?} gets status {status}, not {expected}; {key} is {current}")
        }))
    }

    /// Returns the status of a request that needs the scope `admin`.
    pub(super) async fn status_with_token(&self, secret: String) -> Result<u16, Error> {
        let (clients, peer) = (&self.clients, tcp(self.peer));
        let api = clients.with_token(peer, TIMEOUT, Some(secret))?;
        match api.tokens().await {
            Ok(_) => Ok(200),
            Err(Error::Api { code, .. }) if code < 500 => Ok(code),
            Err(error) => Err(error),
        }
    }

    async fn check_rule(&self, key: &Key, rule: Option<&Value>) -> Result<Mismatch, Error> {
        let list = self.api()?.check_denied(&key.path()).await?.denied_by;
        let mismatch = || format!("{key} is {}, but denied by {list:?}", describe(rule));
        Ok((list.is_some() != rule.is_some()).then(mismatch))
    }

    async fn resolve(&self, key: &Key, target: &str) -> Result<Mismatch, Error> {
        let path = match self.api()?.resolve_name(&key.name).await {
            Ok(resolved) => resolved.path,
            Err(Error::Api { code, message, .. }) if code < 500 => message,
            Err(error) => return Err(error),
        };
        Ok((path != target).then(|| format!("{key} resolves to {path:?}, not to {target}")))
    }
}
