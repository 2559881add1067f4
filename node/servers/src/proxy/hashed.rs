//! Hashes the blocks of the reads that Kubo answers.
//!
//! The request and the response pass unchanged. In addition, the peer repeats the read. It does so also with
//! `Datastore.HashOnRead`, because Kubo shows that setting before the restart that applies it.
//!
//! **Invariant:** a client gets no more bytes than the peer's own response has so far, and the last byte only after
//! the end of that response. Clients such as `ipfs get` stop reading when their archive is complete.

use std::{sync::OnceLock, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{Method, Request, StatusCode, header::CONTENT_TYPE, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use ipfs_cluster_ipfs::{
    IpfsError, IpfsStream,
    integrity::BlockEvent,
    kubo::{Kubo, KuboTimeouts},
};
use ipfs_cluster_protocol::api::{
    json,
    query::{Query, unescape},
};
use ipfs_cluster_runtime::http::{Body, BoxError, client::HttpClient};
use tokio::{
    sync::broadcast,
    time::{sleep, timeout},
};

use super::node::{RESPONSE_TIMEOUT, forward_to_kubo};
use crate::{
    error::ApiError,
    filters::RequestBody,
    ipfs_commands::{Row, as_in_kubo},
    ipfs_rpc::{ARGUMENTS_BYTES_MAX, RefOutput, RepeatedRead, respond_within},
    response::{JSON, Response, STREAM_ERROR, error_trailer},
};

/// Time without a byte from Kubo after which the peer reads ahead. Kubo may search for the target of a corrupt link.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// Maximum time for finding out whether an error of Kubo comes from a corrupt block.
const EXPLANATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads of one Kubo node.
pub(super) struct HashedReads {
    events: broadcast::Sender<BlockEvent>,
    /// Has its own connections, because each response that waits for a repeated read occupies one.
    kubo: OnceLock<Kubo>,
}

impl HashedReads {
    pub(super) fn new(events: broadcast::Sender<BlockEvent>) -> Self {
        Self {
            events,
            kubo: OnceLock::new(),
        }
    }

    /// Returns the response of Kubo to any request.
    pub(super) async fn forward(
        &self,
        client: &HttpClient,
        request: Request<RequestBody>,
    ) -> Result<Response, ApiError> {
        let Some((row, query)) = find_read(&request) else {
            return Ok(forward_to_kubo(client, request).await);
        };
        let kubo = self.kubo.get_or_init(|| {
            let timeouts = KuboTimeouts {
                request: RESPONSE_TIMEOUT,
                ..KuboTimeouts::default()
            };
            Kubo::with_client(
                client.with_own_connections(RepeatedRead::REQUESTS_MAX),
                timeouts,
            )
            .with_block_events(self.events.clone())
        });
        let (head, body) = request.into_parts();
        let (copy, body) = copy_body(&head, body).await?;
        let read = RepeatedRead::parse(row, &query, head.headers.clone(), copy).await;
        let response = forward_to_kubo(client, Request::from_parts(head, body));
        let Some(read) = read else {
            return Ok(response.await);
        };
        let limit = read.request.timeout().unwrap_or_default();
        let mut own = OwnResponse {
            lengths: read.hashed_lengths(kubo.clone()),
            hashed: 0,
            fault: None,
        };
        let response = own.watch(response).await?;
        match response.status() {
            StatusCode::OK => return respond_within(limit, Gate::guard(response, own, row)).await,
            StatusCode::INTERNAL_SERVER_ERROR => own.explain_error().await?,
            _ => {}
        }
        Ok(response)
    }
}

/// Returns the command of a request that reads blocks, and its query with the argument in the path.
fn find_read<B>(request: &Request<B>) -> Option<(&'static Row, Query)> {
    let path = unescape(request.uri().path()).filter(|_| request.method() == Method::POST)?;
    let (row, argument) = as_in_kubo(&path).filter(|(row, _)| RepeatedRead::exists_for(row))?;
    let given = Query::parse(request.uri().query().unwrap_or_default());
    let mut query = Query::default();
    let argument = argument.map(|argument| ("arg", argument));
    for (key, value) in argument.into_iter().chain(given.pairs()) {
        query.push(key, value);
    }
    Some((row, query))
}

/// Returns a body with arguments twice.
async fn copy_body(
    head: &Parts,
    body: RequestBody,
) -> Result<(RequestBody, RequestBody), ApiError> {
    if !super::denials::has_form(head) {
        return Ok((RequestBody::default(), body));
    }
    let read = Limited::new(body, ARGUMENTS_BYTES_MAX).collect().await;
    let bytes = read.map_err(|e| {
        ApiError::bad_request(format_args!(
            "failed to read the arguments: {e}; send at most {ARGUMENTS_BYTES_MAX} bytes at once"
        ))
    })?;
    let full = Full::new(bytes.to_bytes()).map_err(|never| match never {});
    Ok((full.clone().boxed(), full.boxed()))
}

/// Progress of the repeated read.
struct OwnResponse {
    lengths: IpfsStream<usize>,
    /// Bytes so far, or `u64::MAX` after the end.
    hashed: u64,
    fault: Option<IpfsError>,
}

impl OwnResponse {
    /// Reads up to this length, or to the end. Cancel-safe.
    async fn hash_up_to(&mut self, bytes: u64) -> Result<(), IpfsError> {
        while self.hashed < bytes {
            self.fault.clone().map_or(Ok(()), Err)?;
            match self.lengths.next().await {
                Some(Ok(length)) => self.hashed += length as u64,
                Some(Err(fault)) => self.fault = Some(fault),
                None => self.hashed = u64::MAX,
            }
        }
        Ok(())
    }

    /// Reads to the end. Fails only at a corrupt block.
    async fn find_damage(&mut self) -> Result<(), IpfsError> {
        match self.hash_up_to(u64::MAX).await {
            Err(IpfsError::Unreachable(_)) => Ok(()),
            result => result,
        }
    }

    /// Awaits the next part of Kubo's response.
    async fn watch<T>(&mut self, part: impl Future<Output = T>) -> Result<T, IpfsError> {
        tokio::select! {
            biased;
            part = part => Ok(part),
            Err(damage) = sleep(SILENCE_MAX).then(|()| self.find_damage()) => Err(damage),
        }
    }

    /// Fails with the damage behind an error of Kubo, such as a corrupt name behind "no link named".
    async fn explain_error(&mut self) -> Result<(), IpfsError> {
        let found = timeout(EXPLANATION_TIMEOUT, self.find_damage());
        found.await.unwrap_or(Ok(()))
    }
}

/// Response of Kubo that follows the peer's own one.
struct Gate {
    body: Body,
    received: u64,
    /// Last byte of those received.
    held: Bytes,
    has_ended: bool,
    /// Whether the body consists of [`RefOutput`], whose readers expect an error in a line.
    has_ref_lines: bool,
    own: OwnResponse,
}

impl Gate {
    /// Fails with a status if already the start has a fault, and otherwise with a trailer.
    async fn guard(response: Response, own: OwnResponse, row: &Row) -> Result<Response, ApiError> {
        let (head, body) = response.into_parts();
        let mut gate = Self {
            body,
            received: 0,
            held: Bytes::new(),
            has_ended: false,
            has_ref_lines: row.name == "refs" && head.headers.get(CONTENT_TYPE) == Some(&JSON),
            own,
        };
        gate.own.hash_up_to(1).await?;
        let frames = stream::try_unfold(Some(gate), async |gate| {
            let Some(mut gate) = gate else {
                return Ok::<_, BoxError>(None);
            };
            let passed = match gate.own.watch(gate.body.frame()).await {
                Ok(frame) => gate.pass(frame.transpose()?).await,
                Err(damage) => Err(damage),
            };
            Ok(Some(match passed {
                Ok(frames) => (frames, (!gate.has_ended).then_some(gate)),
                Err(error) => (gate.fail(&error), None),
            }))
        });
        let frames = frames.map_ok(|frames| stream::iter(frames).map(Ok));
        let body = StreamBody::new(frames.try_flatten()).boxed_unsync();
        Ok(Response::from_parts(head, body))
    }

    /// Returns the last frames for the client after a fault.
    fn fail(&self, error: &IpfsError) -> Vec<Frame<Bytes>> {
        let rest = self
            .has_ref_lines
            .then(|| Frame::data(end_of_refs(&self.held, error)));
        let trailer = error_trailer(&error.to_string());
        rest.into_iter().chain([trailer]).collect()
    }

    /// Returns the frames for the client after the next one of Kubo, or after its last one.
    async fn pass(&mut self, frame: Option<Frame<Bytes>>) -> Result<Vec<Frame<Bytes>>, IpfsError> {
        let next = match frame.map(Frame::into_data) {
            Some(Ok(data)) if data.is_empty() => return Ok(Vec::new()),
            Some(Ok(mut data)) => {
                self.received += data.len() as u64;
                self.own.hash_up_to(self.received).await?;
                if self.has_ref_lines && RefOutput::has_error(&data) {
                    self.own.explain_error().await?;
                }
                let last = data.split_off(data.len() - 1);
                let before = std::mem::replace(&mut self.held, last);
                return Ok(vec![Frame::data(before), Frame::data(data)]);
            }
            end => end.and_then(Result::err),
        };
        let trailers = next.as_ref().and_then(Frame::trailers_ref);
        let error = trailers.and_then(|trailers| trailers.get(STREAM_ERROR));
        match error.is_none_or(|text| text.is_empty()) {
            true => self.own.hash_up_to(u64::MAX).await?,
            false => self.own.explain_error().await?,
        }
        self.has_ended = true;
        let last = Frame::data(std::mem::take(&mut self.held));
        Ok([last].into_iter().chain(next).collect())
    }
}

/// Ends the line of the `held` byte, and adds one with the error.
fn end_of_refs(held: &[u8], error: &IpfsError) -> Bytes {
    let mut end = held.to_vec();
    end.extend(held.last().filter(|byte| **byte != b'\n').map(|_| b'\n'));
    end.extend(json::to_line(&RefOutput::of_error(error)).unwrap_or_default());
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_of_refs_has_its_own_line() {
        let error = IpfsError::Rejected("damage".to_owned());
        for (held, start) in [("", ""), ("\n", "\n"), ("{", "{\n"), ("}", "}\n")] {
            let expected = format!("{start}{{\"Ref\":\"\",\"Err\":\"{error}\"}}\n");
            assert_eq!(end_of_refs(held.as_bytes(), &error), expected);
        }
    }
}
