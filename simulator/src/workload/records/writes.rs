//! Changes a record with the client library, and records the outcome.

use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        deny::DenyRequest, name::PublishRequest, site::SetSiteRequest, token::CreateTokenRequest,
    },
    time::Timestamp,
    token::TokenScope,
};
use tokio::time::timeout;

use super::{RecordClient, TIMEOUT};
use crate::{
    interpose,
    records::{self, Change, Key, Kind, Outcome, Value, Write},
    workload::request::has_no_effect,
    world::{Rng, virtual_now},
};

/// Minimum lifetime of a token, which exceeds each run and each error of a clock.
const TOKEN_LIFETIME_MS: u64 = 365 * 24 * 3600 * 1000;
/// Lifetime of the records of one name, so that renewals meet the writes of the clients.
const SHORT_LIFETIME: &str = "20s";

/// Returns whether the leader signs the records of a name again during a run.
pub(super) fn is_renewed(key: &Key) -> bool {
    *key == Key::of(Kind::Name, 0)
}

/// Draws the next write of a key. Most changes fit the last acknowledged one, so that they succeed.
pub(super) fn random_change(rng: &mut Rng, key: &Key, earlier: &[Write]) -> Change {
    let number = earlier.len();
    let is_acknowledged = |w: &&Write| matches!(w.end, Some((_, Outcome::Acknowledged)));
    let last = earlier
        .iter()
        .filter(is_acknowledged)
        .rfind(|w| w.key == *key);
    let exists = last.is_some_and(|write| write.change != Change::Remove);
    let exists = exists != rng.chance_ppm(200_000);
    let is_replaced = matches!(key.kind, Kind::Site | Kind::Name) && rng.chance_ppm(700_000);
    if exists && !is_replaced {
        return Change::Remove;
    }
    let target = records::target(number);
    match key.kind {
        Kind::Token => {
            let scopes = [TokenScope::Read, TokenScope::Pin, TokenScope::Admin];
            let end = interpose::wall_clock_ms(0) + TOKEN_LIFETIME_MS + number as u64 * 1_000;
            Change::Set(Value::Token {
                scope: rng.pick(&scopes).copied().unwrap_or(TokenScope::Read),
                expires_at: Some(Timestamp(end)),
            })
        }
        Kind::Site => Change::Set(Value::Site { target }),
        Kind::Name if exists => Change::Publish { target },
        Kind::Name => Change::AddKey { id: None },
        Kind::Rule => Change::Set(Value::Rule {
            note: key.name.clone(),
        }),
    }
}

impl RecordClient {
    /// Sends the write with this number in the journal.
    pub(super) async fn write(self, number: usize, write: Write) {
        let Write { key, change, .. } = write;
        let result = timeout(TIMEOUT, self.send(&key, &change)).await;
        let result = result.unwrap_or(Err(Error::Timeout(TIMEOUT)));
        let outcome = match &result {
            Ok(_) => Outcome::Acknowledged,
            Err(Error::Api { code: 404, .. }) => Outcome::Absent,
            Err(Error::Api { code: 409, .. }) => Outcome::Rejected,
            Err(error) if has_no_effect(error) => Outcome::Rejected,
            Err(_) => Outcome::Unknown,
        };
        let (peer, error) = (self.peer, result.as_ref().err());
        self.world.note(format_args!(
            "client record {number} {key} {change:?} at peer {peer}: {outcome:?} {error:?}"
        ));
        let (mut journal, created) = (self.journal.lock(), result.ok().flatten());
        if key.kind == Kind::Token {
            journal.secrets.extend(created.clone().map(|s| (number, s)));
        }
        if let Some(write) = journal.writes.get_mut(number) {
            write.end = Some((virtual_now(), outcome));
            if let Change::AddKey { id } = &mut write.change {
                *id = created;
            }
        }
    }

    /// Returns the secret of a new token, or the name of a new key.
    pub(super) async fn send(&self, key: &Key, change: &Change) -> Result<Option<String>, Error> {
        let (api, name) = (self.api()?, key.name.as_str());
        let rule = |note: &str| DenyRequest {
            rules: vec![key.path()],
            note: note.to_owned(),
        };
        // No peer has the content of the targets.
        let force = true;
        match change {
            Change::Set(Value::Token { scope, expires_at }) => {
                let request = CreateTokenRequest {
                    name: name.to_owned(),
                    scope: *scope,
                    expires_at: expires_at.map(Into::into),
                };
                return Ok(Some(api.create_token(&request).await?.token));
            }
            Change::Set(Value::Site { target }) => {
                let target = target.clone();
                let request = SetSiteRequest { target, force };
                api.set_site(name, &request).await?;
            }
            Change::Set(Value::Rule { note }) => _ = api.deny(&rule(note)).await?,
            Change::AddKey { .. } => return Ok(Some(api.add_key(name, None).await?.name)),
            Change::Set(Value::Name { .. }) | Change::SetIfAbsent(_) => {
                return Err(Error::Decode(format!("only a restore can {change:?}")));
            }
            Change::Publish { target } => {
                let request = PublishRequest {
                    target: target.clone(),
                    lifetime: is_renewed(key).then(|| SHORT_LIFETIME.to_owned()),
                    force,
                    ..PublishRequest::default()
                };
                api.publish_name(name, &request).await?;
            }
            Change::Remove => match key.kind {
                Kind::Token => api.revoke_token(name).await?,
                Kind::Site => api.remove_site(name).await?,
                Kind::Name => _ = api.remove_key(name).await?,
                Kind::Rule => _ = api.remove_deny_rules(&rule("")).await?,
            },
        }
        Ok(None)
    }
}
