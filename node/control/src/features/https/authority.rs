//! Orders certificates from an ACME authority (RFC 8555). Each peer has its own account.

use std::{
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::{Method, Request, header};
use http_body_util::BodyExt;
use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType,
    Error, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use ipfs_cluster_protocol::{limits, rpc::SecretPem};
use ipfs_cluster_runtime::{
    env::{Connect, Env, wall_clock},
    http::{client::HttpClient, tls::TlsConnect, url::HttpUrl},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    challenges, connect_with_system_roots, send,
    store::{Issued, Store},
};
use crate::{cluster::Cluster, config::Tls};

const ACCOUNT_FILE: &str = "account.json";
/// Type of the error after the authority has lost an account.
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";
/// Timeout of a request to the authority.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of all steps of an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
/// Intervals of the requests for the status of an order.
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(120));
/// Maximum accepted value of `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);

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

pub(super) struct Authority {
    directory: String,
    contact: Option<String>,
    connect: Arc<dyn Connect>,
    /// Locked so that concurrent orders create only one account.
    store: tokio::sync::Mutex<Store>,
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
            store: store.into(),
        })
    }

    /// Orders a certificate with a new key.
    pub(super) async fn order(&self, cluster: &Cluster, name: &str) -> Result<Issued, OrderError> {
        let transport = Transport::new(self.connect.clone());
        let ordered = async { order(&self.account(transport.clone()).await?, cluster, name).await };
        let text = match timeout(ORDER_TIMEOUT, Box::pin(ordered)).await {
            Ok(Ok(pem)) => match Issued::parse(name, pem) {
                Ok(issued) if issued.renew_at() > wall_clock() => return Ok(issued),
                // The peer would order without a pause.
                Ok(_) => "the new certificate is already old by the clock of this peer".to_owned(),
                Err(error) => error,
            },
            Ok(Err(Error::Api(problem))) => {
                if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) {
                    self.store.lock().await.remove(ACCOUNT_FILE).await;
                }
                let detail = problem.detail.or(problem.r#type).unwrap_or_default();
                format!("the authority reports: {detail}")
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the authority did not finish within {ORDER_TIMEOUT:?}"),
        };
        let retry_after = *transport.retry_after.lock();
        Err(OrderError { text, retry_after })
    }

    /// Returns the stored account. Creates one if the file is missing, damaged, or has another contact.
    async fn account(&self, transport: Transport) -> Result<Account, Error> {
        let builder = Account::builder_with_http(Box::new(transport));
        let store = self.store.lock().await;
        let stored = match store.read(ACCOUNT_FILE).await {
            Ok(bytes) => serde_json::from_slice::<StoredAccount>(&bytes).ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(Error::Other(error.into())),
        };
        if let Some(stored) = stored.filter(|stored| stored.contact == self.contact) {
            drop(store);
            return builder.from_credentials(stored.credentials).await;
        }
        let contact = self.contact.as_deref();
        let new = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) = builder.create(&new, self.directory.clone(), None).await?;
        let stored = StoredAccount {
            contact: self.contact.clone(),
            credentials,
        };
        let written = store
            .write(ACCOUNT_FILE, serde_json::to_vec(&stored)?)
            .await;
        written.map_err(|e| Error::Other(e.into()))?;
        Ok(account)
    }
}

async fn order(account: &Account, cluster: &Cluster, name: &str) -> Result<SecretPem, Error> {
    let names = [Identifier::Dns(name.to_owned())];
    let mut order = account.new_order(&NewOrder::new(&names)).await?;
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
    if order.poll_ready(&POLLING).await? != OrderStatus::Ready {
        let error = challenge_error(&mut order).await;
        return Err(
            error.unwrap_or_else(|| Error::Other("the authority rejected the order".into()))
        );
    }
    let key = order.finalize().await?;
    Ok(SecretPem(key + &order.poll_certificate(&POLLING).await?))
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

/// Sends the requests of one order.
#[derive(Clone)]
struct Transport {
    connect: Arc<dyn Connect>,
    /// `Retry-After` of the last response, which the errors of the library lack.
    retry_after: Arc<Mutex<Duration>>,
}

impl Transport {
    fn new(connect: Arc<dyn Connect>) -> Self {
        Self {
            connect,
            retry_after: Arc::default(),
        }
    }

    /// Sends a request. Checks the two values for which the library would panic: a huge `Retry-After`,
    /// and an invalid URL for nonces.
    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, String> {
        let text = request.uri().to_string();
        let (url, is_directory) = (HttpUrl::parse(&text)?, request.method() == Method::GET);
        let client = HttpClient::new(self.connect, url.addr());
        let request = request.map(|body| body.map_err(|never| match never {}).boxed_unsync());
        let (mut parts, body) = send(&client, &url, request, REQUEST_TIMEOUT)
            .await?
            .into_parts();
        let delay = parts.headers.remove(header::RETRY_AFTER);
        let delay = delay.and_then(|value| parse_retry_after(value.to_str().ok()?));
        *self.retry_after.lock() = delay.unwrap_or_default();
        parts
            .headers
            .extend(delay.map(|delay| (header::RETRY_AFTER, delay.as_secs().max(1).into())));
        if is_directory && !has_nonce_url(&body) {
            return Err(format!(
                "{text} returns no ACME directory (status {})",
                parts.status
            ));
        }
        Ok(BytesResponse {
            parts,
            body: Box::new(body),
        })
    }
}

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let sent = self.clone().send(request);
        sent.map(|result| result.map_err(|text| Error::Other(text.into())))
            .boxed()
    }
}

fn has_nonce_url(directory: &[u8]) -> bool {
    let directory: serde_json::Value = serde_json::from_slice(directory).unwrap_or_default();
    directory["newNonce"]
        .as_str()
        .is_some_and(|url| HttpUrl::parse(url).is_ok())
}

/// Parses a number of seconds or a date.
fn parse_retry_after(text: &str) -> Option<Duration> {
    let delay = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(SystemTime::now())
            .ok()?,
    };
    Some(delay.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_parsed_and_bounded() {
        for (text, delay) in [
            ("90", Some(Duration::from_secs(90))),
            ("18446744073709551615", Some(RETRY_AFTER_MAX)),
            ("Fri, 31 Dec 9999 23:59:59 GMT", Some(RETRY_AFTER_MAX)),
            ("Thu, 01 Jan 1970 00:00:00 GMT", None),
            ("soon", None),
        ] {
            assert_eq!(parse_retry_after(text), delay, "{text}");
        }
    }

    #[test]
    fn directory_needs_valid_url_for_nonces() {
        assert!(has_nonce_url(br#"{"newNonce":"https://a.test/n"}"#));
        for text in ["<html>", "[]", r#"{"newNonce":"https://a b"}"#] {
            assert!(!has_nonce_url(text.as_bytes()), "{text}");
        }
    }
}
