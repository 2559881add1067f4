//! Passes requests to the peer that leads an upload, so that clients can use a load balancer, and edits of files to the leader.

use std::time::Duration;

use futures::future::BoxFuture;
use ipfs_cluster_protocol::{
    api::{add::AddParams, query::Query, upload::UploadLease},
    command::Rejection,
    id::PeerId,
    rpc::WriteError,
    state::query,
    trash::RemovalId,
};
use ipfs_cluster_runtime::net::{PeerStream, Protocol};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::{
    Purpose,
    leases::{LEASE_TIME, Reply, Step},
    receive::UploadMessage,
};
use crate::cluster::{
    Cluster, ClusterError, Limits,
    files::{Outcome, Submission},
};

const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Step(String, Step),
    Resume {
        purpose: Purpose,
        query: String,
        key: u32,
    },
    Edit(Box<Submission>),
}

/// Request with the limits, the name and the removal ID of its client.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Forwarded {
    tenant: Option<String>,
    site: Option<String>,
    by: Option<String>,
    removal: Option<RemovalId>,
    request: Request,
}

fn for_sender(error: ClusterError) -> WriteError {
    match error {
        ClusterError::Invalid(reason) => WriteError::Invalid(reason),
        ClusterError::Tenant(refusal) => WriteError::Rejected(Rejection::Tenant(refusal)),
        ClusterError::Unknown(text) => WriteError::Unknown(text),
        error => WriteError::Unavailable(error.to_string()),
    }
}

impl Forwarded {
    pub(super) fn reply(
        self,
        cluster: &Cluster,
        mut stream: PeerStream,
    ) -> BoxFuture<'static, Result<(), String>> {
        let mut cluster = cluster.limited(&Limits {
            tenant: self.tenant,
            site: self.site,
        });
        (cluster.2.user, cluster.2.removal) = (self.by.map(Into::into), self.removal);
        Box::pin(async move {
            let sent = match self.request {
                Request::Step(id, step) => {
                    stream
                        .send_msg(&cluster.run_step(&id, step).await.map_err(for_sender))
                        .await
                }
                Request::Edit(edit) => stream.send_msg(&cluster.queue_edit(*edit).await).await,
                Request::Resume {
                    purpose,
                    query,
                    key,
                } => {
                    let params = AddParams::from_query(&Query::parse(&query), cluster.now())
                        .map_err(|e| e.to_string())?;
                    let resumed = cluster.resume_lease(&purpose, &params, key).await;
                    stream.send_msg(&resumed.unwrap_or_default()).await
                }
            };
            sent.map_err(|e| e.to_string())
        })
    }
}

impl Cluster {
    /// Fails with `Unavailable` if the peer has not got the request.
    async fn ask_leading_peer<T: DeserializeOwned>(
        &self,
        peer: &PeerId,
        request: Request,
    ) -> Result<T, WriteError> {
        let Limits { tenant, site } = self.1.as_deref().cloned().unwrap_or_default();
        let by = self.2.user.as_deref().map(str::to_owned);
        let forwarded = Some(
            Forwarded {
                tenant,
                site,
                by,
                removal: self.2.removal,
                request,
            }
            .into(),
        );
        let stream = self.0.net.open(peer, Protocol::Blocks).await;
        let mut stream = stream.map_err(|e| WriteError::Unavailable(e.to_string()))?;
        let lost = |e| WriteError::Unknown(format!("peer {peer} does not respond: {e}"));
        stream
            .send_msg(&UploadMessage {
                forwarded,
                ..UploadMessage::default()
            })
            .await
            .map_err(lost)?;
        stream.recv_msg_timeout(LEASE_TIME).await.map_err(lost)
    }

    pub(in crate::cluster) async fn forward_edit(
        &self,
        leader: &PeerId,
        edit: Submission,
    ) -> Outcome {
        match self
            .ask_leading_peer(leader, Request::Edit(edit.into()))
            .await
        {
            Err(WriteError::Unavailable(_)) => Err(WriteError::NotLeader { leader: None }),
            outcome => outcome?,
        }
    }

    pub(super) async fn forward_step(
        &self,
        peer: &PeerId,
        id: &str,
        step: Step,
    ) -> Result<Reply, ClusterError> {
        let reply: Result<Result<Reply, WriteError>, _> = self
            .ask_leading_peer(peer, Request::Step(id.to_owned(), step))
            .await;
        let lost = |_| {
            WriteError::Unknown(format!(
                "peer {peer}, which leads the upload, does not respond"
            ))
        };
        Ok(reply.map_err(lost)??)
    }

    /// Resumes an upload of a tenant that another peer leads. The operator finds its blocks without the lease.
    pub(super) async fn resume_elsewhere(
        &self,
        purpose: &Purpose,
        params: &AddParams,
        key: u32,
    ) -> Result<Option<UploadLease>, ClusterError> {
        for lease in self.read_state(query::leases).await? {
            if self.tenant() == Some(&lease.tenant) && lease.peer != self.0.local_peer {
                let request = Request::Resume {
                    purpose: purpose.clone(),
                    query: params.to_query().to_string(),
                    key,
                };
                if let Ok(Ok(resumed @ Some(_))) =
                    timeout(RESUME_TIMEOUT, self.ask_leading_peer(&lease.peer, request)).await
                {
                    return Ok(resumed);
                }
            }
        }
        Ok(None)
    }
}
