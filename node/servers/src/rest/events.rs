//! Handler of `GET /events`.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::{HeaderName, HeaderValue, StatusCode};
use ipfs_cluster_consensus::events::{EventFilter, EventLog, EventPosition, EventsGone};
use ipfs_cluster_control::cluster::ClusterError;
use ipfs_cluster_protocol::{
    api::{
        error::{parse_cid, parse_peer},
        event::{EVENTS_FROM_HEADER, Event},
        hint::Reason,
        json,
        query::Query,
        time::Time,
    },
    event::EventCategory,
    id::LogIndex,
    time::Timestamp,
};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, TextStream},
};

/// Default number of events.
const LAST_DEFAULT: usize = 100;
/// Maximum number of events that a client can request with `last`.
const LAST_MAX: usize = 1000;
/// Interval of empty lines while there are no events, so that proxies keep the connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// First event of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    Index(LogIndex),
    Time(Timestamp),
    /// This number of the newest events.
    Last(usize),
}

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    if let Some(commit) = request.wait_for_consistency().await? {
        request.cluster.wait_for_events(commit.index).await;
    }
    let query = &request.query;
    let (mut filter, start) = (parse_filter(query)?, parse_start(query)?);
    if let Start::Index(index) = start {
        filter.since = Some(index);
    }
    let follow = query.bool("follow", false).map_err(ApiError::bad_request)?;
    if follow && filter.before.is_some() {
        let message = "parameters before and follow exclude each other";
        return Err(ApiError::bad_request(message));
    }
    let log = request.cluster.events().clone();
    let position = match start {
        Start::Index(index) => log.since_index(index, &filter).map_err(gone)?,
        Start::Time(time) => log.since_time(time, &filter),
        Start::Last(count) => log.newest(count, &filter),
    };
    let from = Time::from(log.complete_from(&filter)).to_string();
    let permit = match follow {
        true => Some(log.follow().ok_or_else(too_many_streams)?),
        false => None,
    };
    let is_following = permit.is_some();
    let reader = EventReader {
        log,
        filter,
        position,
        permit,
    };
    let mut response = match is_following {
        true => response::streamed_lines(text_lines(reader.pages())),
        false => {
            let pages = reader.pages().map_err(ClusterError::unavailable);
            let events = pages.map_ok(|page| stream::iter(page).map(Ok));
            response::json_lines(events.try_flatten().boxed()).await
        }
    };
    if let Ok(from) = HeaderValue::from_str(&from) {
        let name = HeaderName::from_static(EVENTS_FROM_HEADER);
        response.headers_mut().insert(name, from);
    }
    Ok(response)
}

/// Reads the log for one response.
struct EventReader {
    log: EventLog,
    filter: EventFilter,
    position: EventPosition,
    /// Permit to wait for new events. Without it, the response ends with the current ones.
    permit: Option<OwnedSemaphorePermit>,
}

impl EventReader {
    /// Returns the events in pages. A page is empty if there were no events for
    /// [`KEEP_ALIVE_INTERVAL`].
    fn pages(self) -> impl Stream<Item = Result<Vec<Event>, String>> + Send + 'static {
        stream::unfold(Some(self), |reader| async {
            let mut reader = reader?;
            match reader.next_page().await {
                Ok(Some(events)) => Some((Ok(events), Some(reader))),
                Ok(None) => None,
                Err(e) => Some((Err(e.to_string()), None)),
            }
        })
    }

    async fn next_page(&mut self) -> Result<Option<Vec<Event>>, EventsGone> {
        loop {
            let page = self.log.page(self.position, &self.filter)?;
            self.position = page.next;
            if !page.events.is_empty() {
                return Ok(Some(page.events));
            }
            if !page.is_last {
                // Rare events can be many pages away.
                tokio::task::yield_now().await;
                continue;
            }
            if self.permit.is_none() {
                return Ok(None);
            }
            match timeout(KEEP_ALIVE_INTERVAL, self.log.wait(self.position)).await {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(_) => return Ok(Some(Vec::new())),
            }
        }
    }
}

/// Encodes pages as JSON lines. An empty page becomes an empty line.
fn text_lines(
    pages: impl Stream<Item = Result<Vec<Event>, String>> + Send + 'static,
) -> TextStream {
    let texts = pages.map(|page| {
        let page = page?;
        if page.is_empty() {
            return Ok(Bytes::from_static(b"\n"));
        }
        let lines = page.iter().map(json::to_line);
        let lines = lines.collect::<Result<Vec<_>, _>>();
        Ok(lines.map_err(|e| e.to_string())?.concat().into())
    });
    texts.boxed()
}

fn parse_filter(query: &Query) -> Result<EventFilter, ApiError> {
    let text = |name| Some(query.get(name)).filter(|text| !text.is_empty());
    let categories = query.get("type").split(',').filter(|text| !text.is_empty());
    let categories = categories.map(str::parse::<EventCategory>);
    let peer = text("peer").map(parse_peer).transpose();
    let cid = text("cid").map(parse_cid).transpose();
    let before = text("before").map(str::parse).transpose();
    Ok(EventFilter {
        categories: categories
            .collect::<Result<_, _>>()
            .map_err(|e| ApiError::bad_request(format_args!("parameter type invalid: {e}")))?,
        peer: peer
            .map_err(|e| ApiError::bad_request(format_args!("error decoding Peer ID: {e}")))?,
        cid: cid.map_err(|e| ApiError::bad_request(format_args!("error decoding Cid: {e}")))?,
        since: None,
        before: before
            .map_err(|_| ApiError::bad_request("parameter before invalid: use a log index"))?
            .map(LogIndex),
    })
}

fn parse_start(query: &Query) -> Result<Start, ApiError> {
    match (query.get("since"), query.get("last")) {
        ("", "") => Ok(Start::Last(LAST_DEFAULT)),
        ("", last) => match last.parse() {
            Ok(count) if (1..=LAST_MAX).contains(&count) => Ok(Start::Last(count)),
            _ => {
                let message = format!("parameter last invalid: use a number from 1 to {LAST_MAX}");
                Err(ApiError::bad_request(message))
            }
        },
        (since, "") => {
            if let Ok(index) = since.parse() {
                return Ok(Start::Index(LogIndex(index)));
            }
            let time = since.parse::<Time>().map_err(|_| {
                let example = "2026-12-17T07:13:00Z";
                let message = format!(
                    "parameter since invalid: use a log index, or a time such as {example}"
                );
                ApiError::bad_request(message)
            })?;
            Ok(Start::Time(time.timestamp().unwrap_or_default()))
        }
        _ => {
            let message = "parameters since and last exclude each other";
            Err(ApiError::bad_request(message))
        }
    }
}

fn gone(error: EventsGone) -> ApiError {
    let hint = "read the events since a time: `ipfs-cluster-ctl events --since 1h`";
    ApiError::new(StatusCode::GONE, Reason::new(error, hint))
}

fn too_many_streams() -> ApiError {
    let message = "too many clients are waiting for events";
    let hint = "use another peer, or read the events without `follow`";
    ApiError::new(StatusCode::TOO_MANY_REQUESTS, Reason::new(message, hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_is_index_time_or_count() {
        let start = |text: &str| parse_start(&Query::parse(text)).ok();
        assert_eq!(start(""), Some(Start::Last(100)));
        assert_eq!(start("last=7"), Some(Start::Last(7)));
        assert_eq!(start("since=88"), Some(Start::Index(LogIndex(88))));
        let time = start("since=1970-01-01T00:00:02Z");
        assert_eq!(time, Some(Start::Time(Timestamp(2000))));
        for invalid in ["last=0", "last=1001", "since=1h", "since=1&last=1"] {
            assert_eq!(start(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn invalid_conditions_are_rejected() {
        let parse = |text: &str| parse_filter(&Query::parse(text));
        let filter = parse("type=pin,peer&before=9").unwrap();
        assert_eq!(filter.categories, [EventCategory::Pin, EventCategory::Peer]);
        assert_eq!(filter.before, Some(LogIndex(9)));
        for invalid in ["type=pins", "peer=x", "cid=x", "before=x"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
