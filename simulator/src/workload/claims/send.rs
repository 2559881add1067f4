//! Sends a request to the REST API, the proxy or the Pinning Service API, and records its outcome.

use std::{sync::Arc, time::Duration};

use ipfs_cluster_ctl::client::Connector;
use ipfs_cluster_protocol::{
    api::{bulk::BulkResult, error::NOT_PINNED, pin::PinOptions},
    time::Timestamp,
};
use serde_json::{Value, json};

use super::Operations;
use crate::{
    claims::{Action, Outcome, uploads_replace},
    interpose,
    machines::peer::{PINNING_PORT, PROXY_PORT, REST_PORT},
    workload::{
        content,
        http::{self, Body, Failure, Reply},
        request::is_rejection,
        with_closed_port,
    },
    world::{HostId, Micros, World, virtual_now},
};

/// Time limit for all requests of an operation.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which a name keeps its former content.
const NAME_TTL: &str = "2s";

/// Outcome of a request without success, and its cause.
pub(super) type Failed = (Outcome, String);

/// Client of one operation.
#[derive(Clone)]
pub(super) struct ClaimClient {
    /// Position of the operation.
    pub(super) number: usize,
    pub(super) round: u64,
    pub(super) peer: HostId,
    /// Multiaddr of the node that provides the content.
    pub(super) origin: Option<String>,
    pub(super) connector: Arc<dyn Connector>,
    pub(super) operations: Operations,
    pub(super) world: World,
    /// Further header lines of each request.
    pub(super) headers: String,
}

fn cid(file: u64) -> String {
    content::cid(file).map_or_else(String::new, |cid| cid.to_string())
}

fn target(file: u64) -> Value {
    json!({"target": cid(file)})
}

impl ClaimClient {
    pub(super) async fn run(self, action: Action) {
        let result = tokio::time::timeout(TIMEOUT, self.execute(action)).await;
        let result = result.unwrap_or_else(|_| Err((Outcome::Unknown, "timeout".to_owned())));
        let (outcome, cause) = result
            .err()
            .unwrap_or((Outcome::Acknowledged, String::new()));
        let (number, peer) = (self.number, self.peer);
        self.world.note(format_args!(
            "client claim {number} {action:?} at peer {peer}: {outcome:?} {cause:?}"
        ));
        if let Some(operation) = self.operations.lock().get_mut(number) {
            operation.end = Some((virtual_now(), outcome));
        }
    }

    pub(super) async fn execute(&self, action: Action) -> Result<(), Failed> {
        let key = format!("key-{}", self.round);
        let (port, request) = match action {
            Action::Pin {
                file,
                factors,
                expires_at,
                is_upload,
            } => {
                let query = self.query(file, factors, expires_at);
                if is_upload {
                    let query = format!("{query}&replace={}", uploads_replace(self.round));
                    return self.upload(file, &query).await;
                }
                (REST_PORT, format!("POST /pins/{}?{query}", cid(file)))
            }
            Action::Unpin { file } => (REST_PORT, format!("DELETE /pins/{}", cid(file))),
            Action::Update { from, to } => {
                let query = format!("arg={}&arg={}", cid(from), cid(to));
                (PROXY_PORT, format!("POST /api/v0/pin/update?{query}"))
            }
            Action::Request { file, replaces } => return self.request(file, replaces).await,
            Action::Withdraw { request } => {
                let path = self.request_path(Some(request));
                (PINNING_PORT, format!("DELETE {path}"))
            }
            Action::Deploy {
                site,
                file,
                upload,
                keep,
            } => return self.deploy(&self.host(site), file, upload, keep).await,
            Action::Preview {
                site,
                file,
                seconds,
            } => return self.preview(&self.host(site), file, seconds).await,
            Action::EndPreview { site } => (
                REST_PORT,
                format!("DELETE /sites/{}/previews/p", self.host(site)),
            ),
            Action::RollBack { site, version } => {
                let path = format!("/sites/{}/rollback?version={version}", self.host(site));
                (REST_PORT, format!("POST {path}"))
            }
            Action::RemoveSite { site, unpin } => {
                let path = format!("/sites/{}?unpin={unpin}", self.host(site));
                (REST_PORT, format!("DELETE {path}"))
            }
            Action::Publish { file } => {
                // The key may exist. Without a key, the next request fails.
                let _ = self.post(&format!("/keys/{key}"), &json!({})).await;
                let record = json!({"target": cid(file), "ttl": NAME_TTL});
                return self.post(&format!("/names/{key}/publish"), &record).await;
            }
            Action::OfTenant { tenant, action } => {
                return Box::pin(self.act_for_tenant(tenant, action)).await;
            }
            Action::RemoveKey => (REST_PORT, format!("DELETE /keys/{key}")),
            Action::AddOrigin { file } => return self.add_origin(file).await,
            Action::CollectGarbage => return self.collect_garbage().await,
            Action::UnpinExtra => return self.unpin_extra().await,
        };
        self.send(port, &request, Body::empty()).await.map(drop)
    }

    async fn add_origin(&self, file: u64) -> Result<(), Failed> {
        let origin = self.origin.as_deref();
        let origin = origin.and_then(|address| with_closed_port(address, self.number));
        let origin = origin.ok_or_else(|| (Outcome::Rejected, "no origin".to_owned()))?;
        let request = format!("POST /pins?restore=true&origins={origin}");
        let line = json!({"cid": cid(file), "expire_at": "2000-01-01T00:00:00Z"});
        let reply = self.send(REST_PORT, &request, Body::json(&line)).await?;
        match serde_json::from_str::<BulkResult>(reply.body()) {
            Ok(result) if result.failed.is_empty() => Ok(()),
            _ => Err((Outcome::Unknown, reply.body().to_owned())),
        }
    }

    /// Follows the advice of a peer that keeps the content of interrupted writes, so that a later collection can succeed.
    async fn collect_garbage(&self) -> Result<(), Failed> {
        let send = |request| self.send(REST_PORT, request, Body::empty());
        let collected = send("POST /ipfs/gc?local=true").await;
        if matches!(&collected, Err((_, cause)) if cause.contains("--reason interrupted")) {
            send("POST /trash/empty?all=true&reason=interrupted").await?;
        }
        collected.map(drop)
    }

    async fn unpin_extra(&self) -> Result<(), Failed> {
        let list = self.send(REST_PORT, "GET /ipfs/extra-pins", Body::empty());
        let list = list.await?;
        let pins = list.body().lines().flat_map(serde_json::from_str::<Value>);
        for pin in pins {
            if let Some(cid) = pin["cid"].as_str() {
                let request = format!("DELETE /ipfs/extra-pins/{cid}");
                self.send(REST_PORT, &request, Body::empty()).await?;
            }
        }
        Ok(())
    }

    pub(super) fn host(&self, site: u64) -> String {
        format!("site-{site}.round-{}.test", self.round)
    }

    /// Returns the parameters of a pin or an upload.
    fn query(&self, file: u64, (min, max): (i32, i32), expires_at: Option<Micros>) -> String {
        let mut params = content::add_params(file);
        params.stream_channels = true;
        params.options = PinOptions {
            replication_factor_min: min,
            replication_factor_max: max,
            name: format!("c{}", self.number),
            expire_at: expires_at.map(|at| Timestamp(interpose::wall_clock_ms(at))),
            origins: self.origin.iter().cloned().collect(),
            ..params.options
        };
        params.to_query().to_string()
    }

    async fn upload(&self, file: u64, query: &str) -> Result<(), Failed> {
        let (request, body) = (format!("POST /add?{query}"), content::bytes(file));
        let reply = self.exchange(REST_PORT, &request, Body::file(&body));
        let reply = reply.await?;
        match reply.acknowledges(&cid(file)) {
            true => Ok(()),
            // The upload may have changed the state before the error.
            false => Err((Outcome::Unknown, reply.body().to_owned())),
        }
    }

    async fn deploy(
        &self,
        host: &str,
        file: u64,
        upload: Option<(i32, i32)>,
        keep: Option<u64>,
    ) -> Result<(), Failed> {
        if let Some(factors) = upload {
            let query = format!("{}&deploy={host}", self.query(file, factors, None));
            let uploaded = self.upload(file, &query).await;
            uploaded.map_err(|(_, cause)| (Outcome::Rejected, cause))?;
        }
        let query = keep.map_or_else(String::new, |keep| format!("?keep={keep}"));
        self.post(&format!("/sites/{host}{query}"), &target(file))
            .await
    }

    async fn preview(&self, host: &str, file: u64, seconds: u64) -> Result<(), Failed> {
        let query = format!("{}&deploy={host}", self.query(file, (0, 0), None));
        self.upload(file, &query)
            .await
            .map_err(|(_, cause)| (Outcome::Rejected, cause))?;
        self.post(
            &format!("/sites/{host}/previews/p?expire-in={seconds}s"),
            &target(file),
        )
        .await
    }

    /// Returns the path of the request that an operation has created, or that of all requests.
    fn request_path(&self, operation: Option<usize>) -> String {
        let operations = self.operations.lock();
        let id = operation.and_then(|number| operations.get(number)?.request_id.as_ref());
        id.map_or_else(|| "/pins".to_owned(), |id| format!("/pins/{id}"))
    }

    async fn request(&self, file: u64, replaces: Option<usize>) -> Result<(), Failed> {
        let (name, origins) = (format!("c{}", self.number), self.origin.as_slice());
        let pin = json!({"cid": cid(file), "name": name, "origins": origins});
        let request = format!("POST {}", self.request_path(replaces));
        let reply = self.send(PINNING_PORT, &request, Body::json(&pin)).await?;
        let status: Value = serde_json::from_str(reply.body()).unwrap_or_default();
        let id = status["requestid"].as_str();
        let id = id.ok_or_else(|| (Outcome::Unknown, reply.body().to_owned()))?;
        if let Some(operation) = self.operations.lock().get_mut(self.number) {
            operation.request_id = Some(id.to_owned());
        }
        Ok(())
    }

    async fn post(&self, path: &str, body: &Value) -> Result<(), Failed> {
        let request = format!("POST {path}");
        let reply = self.send(REST_PORT, &request, Body::json(body));
        reply.await.map(drop)
    }

    /// Sends a request with one write.
    pub(super) async fn send(&self, port: u16, request: &str, body: Body) -> Result<Reply, Failed> {
        let reply = self.exchange(port, request, body).await?;
        let (status, message) = (reply.status(), reply.body().to_owned());
        let outcome = match status {
            200..300 => return Ok(reply),
            404 | 409 => Outcome::Refused,
            _ if message.contains(NOT_PINNED) => Outcome::Refused,
            400..500 => Outcome::Rejected,
            _ if is_rejection(status, &message) => Outcome::Rejected,
            _ => Outcome::Unknown,
        };
        Err((outcome, message))
    }

    async fn exchange(&self, port: u16, request: &str, body: Body) -> Result<Reply, Failed> {
        let reply = http::send_with(
            &*self.connector,
            (self.peer, port),
            (request, &self.headers),
            body,
        );
        reply.await.map_err(|failure| match failure {
            Failure::Unreachable => (Outcome::Rejected, "no connection".to_owned()),
            Failure::Broken => (Outcome::Unknown, "broken connection".to_owned()),
        })
    }
}
