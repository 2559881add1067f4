//! Orders certificates from an ACME authority (RFC 8555). Each peer has its own account.
//!
//! **Invariant:** the key and the URL of an order are on disk before the authority may issue its
//! certificate. Later attempts continue that order, because authorities limit the certificates of a name.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use ipfs_cluster_protocol::{
    limits,
    rpc::{AcmeRequest, SecretPem},
    time::millis,
};
use ipfs_cluster_runtime::{
    env::{Connect, Env, wall_clock},
    http::tls::TlsConnect,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    challenges, connect_with_system_roots,
    store::{Issued, OpenOrder, Store, order_file},
    transport::Transport,
};
use crate::{cluster::Cluster, config::Tls};

const ACCOUNT_FILE: &str = "account.json";
/// Type of the error after the authority has lost an account.
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";
/// Type of the error for a request that the client only has to repeat.
const BAD_NONCE: &str = "urn:ietf:params:acme:error:badNonce";
/// Timeout of all steps of an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
/// Intervals of the requests for the status of an order.
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(120));
/// Age after which a failing order is abandoned. Let's Encrypt allows another certificate every 34 hours.
pub(super) const ORDER_AGE_MAX: Duration = Duration::from_secs(36 * 3600);
/// Age after which an order is abandoned if the authority refuses it. A replica of the authority may
/// not know a new order yet.
const REFUSED_AGE_MAX: Duration = Duration::from_secs(15 * 60);

/// Error of an order.
#[derive(Debug, Default)]
pub(super) struct OrderError {
    pub(super) text: String,
    /// Time for which the authority accepts no further order.
    pub(super) retry_after: Duration,
}

/// Content of [`ACCOUNT_FILE`].
#[derive(Serialize, Deserialize)]
struct StoredAccount {
    contact: Option<String>,
    credentials: AccountCredentials,
}

/// Attempt to get a certificate.
pub(super) struct Attempt<'a> {
    pub(super) name: &'a str,
    /// Current certificate of the name. Let's Encrypt exempts its replacement from the rate limits.
    pub(super) replaces: Option<CertificateIdentifier<'static>>,
    /// Whether an earlier order has failed.
    pub(super) is_retry: bool,
    /// Order to continue. After the attempt, the order that the next attempt continues.
    pub(super) open: Option<OpenOrder>,
}

pub(super) struct Authority {
    directory: String,
    contact: Option<String>,
    connect: Arc<dyn Connect>,
    store: Store,
    /// Account that is not on disk yet. Locked so that concurrent orders create only one account.
    unsaved: tokio::sync::Mutex<Option<Vec<u8>>>,
}

impl Authority {
    /// Reads the trusted certificates. Sends no request.
    pub(super) async fn new(tls: &Tls, env: &Env, store: Store) -> Result<Self, String> {
        let connect: Arc<dyn Connect> = match &tls.acme_ca_file {
            Some(path) => {
                let pem = env
                    .disk
                    .read(path, limits::CONFIG_BYTES_MAX)
                    .map_err(|e| e.to_string());
                let connect =
                    pem.and_then(|pem| TlsConnect::with_pem_roots(env.connect.clone(), &pem));
                Arc::new(connect.map_err(|e| {
                    let path = path.display();
                    format!(
                        "tls.acme_ca_file: {path}: {e}; use the root certificate of the authority"
                    )
                })?)
            }
            None => connect_with_system_roots(env)
                .await
                .map_err(|e| format!("tls.acme: {e}"))?,
        };
        Ok(Self {
            directory: tls.acme_directory.clone(),
            contact: tls
                .acme_email
                .as_ref()
                .map(|email| format!("mailto:{email}")),
            connect,
            store,
            unsaved: None.into(),
        })
    }

    pub(super) fn transport(&self) -> Transport {
        Transport::new(self.connect.clone())
    }

    /// Continues the open order, or orders a certificate with a new key.
    pub(super) async fn order(
        &self,
        cluster: &Cluster,
        attempt: &mut Attempt<'_>,
    ) -> Result<Issued, OrderError> {
        let transport = self.transport();
        let ordered = Box::pin(self.run(cluster, &transport, attempt));
        let mut age_max = ORDER_AGE_MAX;
        let text = match timeout(ORDER_TIMEOUT, ordered).await {
            Ok(Ok(pem)) => match Issued::parse(attempt.name, pem) {
                Ok(issued) if issued.renew_at() > wall_clock() => return Ok(issued),
                // The peer would order without a pause.
                Ok(_) => "the new certificate is already old by the clock of this peer".to_owned(),
                Err(error) => error,
            },
            Ok(Err(Error::Api(problem))) => {
                if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) {
                    let mut unsaved = self.unsaved.lock().await;
                    *unsaved = None;
                    self.store.remove(ACCOUNT_FILE).await;
                    age_max = Duration::ZERO;
                } else if is_refusal(transport.last().status, problem.r#type.as_deref()) {
                    age_max = REFUSED_AGE_MAX;
                }
                let detail = problem.detail.or(problem.r#type).unwrap_or_default();
                format!("the authority reports: {detail}")
            }
            Ok(Err(error)) => match transport.last().status.filter(|s| !s.is_success()) {
                Some(status) => format!("the authority responds with status {status}: {error}"),
                None => error.to_string(),
            },
            Err(_) => format!("the authority did not finish within {ORDER_TIMEOUT:?}"),
        };
        let age = |open: &OpenOrder| wall_clock().ms_since(open.created);
        if attempt.open.iter().any(|open| age(open) >= millis(age_max)) {
            self.abandon(attempt).await;
        }
        let retry_after = transport.last().retry_after.unwrap_or_default();
        Err(OrderError { text, retry_after })
    }

    async fn abandon(&self, attempt: &mut Attempt<'_>) {
        attempt.open = None;
        self.store.remove(&order_file(attempt.name)).await;
    }

    async fn run(
        &self,
        cluster: &Cluster,
        transport: &Transport,
        attempt: &mut Attempt<'_>,
    ) -> Result<SecretPem, Error> {
        let account = self.account(transport.clone()).await?;
        let (mut order, open) = match attempt.open.clone() {
            Some(open) => (account.order(open.url.clone()).await?, open),
            None => {
                let mut order = new_order(&account, transport, attempt).await?;
                authorize(cluster, &mut order).await?;
                let open = self.record(attempt.name, &order).await?;
                attempt.open = Some(open.clone());
                // The members then wait for this peer if it restarts.
                let name = open.name.clone();
                challenges::broadcast(cluster, AcmeRequest::Issued { name }).await;
                (order, open)
            }
        };
        let chain = finish(&mut order, &open).await;
        if order.state().status == OrderStatus::Invalid {
            self.abandon(attempt).await;
        }
        Ok(SecretPem(open.key.0 + &chain?))
    }

    /// Creates the key for an order, and writes both to disk.
    async fn record(&self, name: &str, order: &Order) -> Result<OpenOrder, Error> {
        let open = OpenOrder {
            name: name.to_owned(),
            url: order.url().to_owned(),
            key: SecretPem(KeyPair::generate().map_err(other)?.serialize_pem()),
            created: wall_clock(),
        };
        let (file, content) = (order_file(name), serde_json::to_vec(&open)?);
        let written = self.store.write(&file, content).await;
        written.map_err(|e| other(format!("failed to store the order: {e}")))?;
        Ok(open)
    }

    /// Returns the stored account. Creates one if the file is missing or damaged.
    async fn account(&self, transport: Transport) -> Result<Account, Error> {
        let builder = Account::builder_with_http(Box::new(transport));
        let mut unsaved = self.unsaved.lock().await;
        self.save(&mut unsaved).await?;
        let stored = self.store.find(ACCOUNT_FILE).await.map_err(other)?;
        let parse = || serde_json::from_slice::<StoredAccount>(stored.as_ref()?).ok();
        let contact = self.contact.as_deref();
        let (account, credentials) = match parse().zip(parse()) {
            Some((stored, _)) if stored.contact == self.contact => {
                drop(unsaved);
                return builder.from_credentials(stored.credentials).await;
            }
            // A new account could neither continue the orders nor replace the certificates.
            Some((stored, copy)) => {
                let account = builder.from_credentials(stored.credentials).await?;
                if let Err(error) = account.update_contacts(contact.as_slice()).await {
                    tracing::warn!(%error, "failed to change email address of account");
                    return Ok(account);
                }
                (account, copy.credentials)
            }
            None => {
                let new = NewAccount {
                    contact: contact.as_slice(),
                    terms_of_service_agreed: true,
                    only_return_existing: false,
                };
                builder.create(&new, self.directory.clone(), None).await?
            }
        };
        *unsaved = Some(serde_json::to_vec(&StoredAccount {
            contact: self.contact.clone(),
            credentials,
        })?);
        self.save(&mut unsaved).await?;
        Ok(account)
    }

    /// Writes a changed account. It stays in memory until then, because authorities limit new accounts.
    async fn save(&self, unsaved: &mut Option<Vec<u8>>) -> Result<(), Error> {
        if let Some(content) = unsaved.clone() {
            let written = self.store.write(ACCOUNT_FILE, content).await;
            written.map_err(|e| other(format!("failed to store the account: {e}")))?;
            *unsaved = None;
        }
        Ok(())
    }
}

fn other(error: impl ToString) -> Error {
    Error::Other(error.to_string().into())
}

/// Returns whether a repetition of a request would get the same error.
fn is_refusal(status: Option<StatusCode>, problem: Option<&str>) -> bool {
    let passing = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];
    problem != Some(BAD_NONCE)
        && status.is_some_and(|status| status.is_client_error() && !passing.contains(&status))
}

/// Creates an order. Omits `replaces` if the authority refuses it, as for the certificate of another
/// member.
async fn new_order(
    account: &Account,
    transport: &Transport,
    attempt: &Attempt<'_>,
) -> Result<Order, Error> {
    let names = [Identifier::Dns(attempt.name.to_owned())];
    if let Some(id) = attempt.replaces.clone() {
        let error = match account.new_order(&NewOrder::new(&names).replaces(id)).await {
            Ok(order) => return Ok(order),
            Err(error) => error,
        };
        let status = transport.last().status;
        let is_refused = match &error {
            Error::Unsupported(_) => true,
            // Some authorities report an unknown certificate as an error of their own.
            _ if status == Some(StatusCode::INTERNAL_SERVER_ERROR) => attempt.is_retry,
            Error::Api(problem) => is_refusal(status, problem.r#type.as_deref()),
            // The library rejects an order in which the authority has ignored the field.
            _ => status.is_some_and(|status| status.is_success()),
        };
        if !is_refused {
            return Err(error);
        }
        tracing::debug!(name = attempt.name, %error, "failed to order as replacement");
    }
    account.new_order(&NewOrder::new(&names)).await
}

/// Passes the challenges of an order.
async fn authorize(cluster: &Cluster, order: &mut Order) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            let mut challenge = challenge.ok_or("the authority offers no HTTP-01 challenge")?;
            let response = challenge.key_authorization();
            challenges::publish(cluster, &challenge.token, response.as_str()).await;
            challenge.set_ready().await?;
        }
    }
    if order.poll_ready(&POLLING).await? == OrderStatus::Ready {
        return Ok(());
    }
    let error = challenge_error(order).await;
    Err(error.unwrap_or_else(|| other("the authority rejected the order")))
}

/// Requests the certificate unless the authority already has the request. Returns the chain.
async fn finish(order: &mut Order, open: &OpenOrder) -> Result<String, Error> {
    if order.state().status == OrderStatus::Ready {
        let key = KeyPair::from_pem(&open.key.0).map_err(other)?;
        let mut params = CertificateParams::new([open.name.clone()]).map_err(other)?;
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key).map_err(other)?;
        order.finalize_csr(request.der()).await?;
    }
    order.poll_certificate(&POLLING).await
}

/// Returns the reason for a rejected order.
async fn challenge_error(order: &mut Order) -> Option<Error> {
    let mut authorizations = order.authorizations();
    let authorization = authorizations.next().await?.ok()?;
    let mut challenges = authorization.challenges.iter();
    challenges
        .find_map(|challenge| challenge.error.clone())
        .map(Error::Api)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passing_errors_are_no_refusals() {
        let refuses = |code, problem| is_refusal(StatusCode::from_u16(code).ok(), problem);
        assert!([400, 403, 404, 409].iter().all(|code| refuses(*code, None)));
        assert!(
            ![0, 200, 408, 429, 500, 503]
                .iter()
                .any(|code| refuses(*code, None))
        );
        assert!(!refuses(400, Some(BAD_NONCE)));
    }
}
