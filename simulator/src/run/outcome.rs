//! Summarizes a run for an operator: how long requests failed, and whether anything was lost.

use std::{collections::BTreeSet, fmt, time::Duration};

use ipfs_cluster_protocol::api::time::format_go_duration;
use serde::Serialize;

use super::Run;
use crate::{
    history::{Request, Response},
    invariants::Violation,
    world::Micros,
};

/// Shortest time without a successful request that counts as an outage.
const OUTAGE_US_MIN: Micros = 500_000;
/// Shortest time for which a successful request has waited because of an outage.
const SLOW_US_MIN: Micros = 100_000;

/// Returns the time at which a request has succeeded.
pub(super) fn succeeded_at(request: &Request) -> Option<Micros> {
    let response = request.response.as_ref();
    response
        .filter(|(_, response)| *response != Response::Rejected)
        .map(|(at, _)| *at)
}

/// Time from a request to the next success of any request.
#[derive(Debug, Serialize)]
struct Outage {
    from_ms: u64,
    length_ms: u64,
    /// Whether clients have tried a majority of the peers. Otherwise they may have missed the peers that work.
    is_certain: bool,
}

fn outages(requests: &[&Request], peers: usize) -> Vec<Outage> {
    let mut successes = Vec::from_iter(requests.iter().filter_map(|request| succeeded_at(request)));
    successes.sort_unstable();
    let next_success =
        |request: &Request| successes.get(successes.partition_point(|at| *at <= request.from));
    let groups = requests.chunk_by(|a, b| next_success(a) == next_success(b));
    let found = groups.filter_map(|group| {
        let (first, last) = (group.first()?, group.last()?);
        // Without a later success, the last request is the last evidence.
        let length = next_success(first).unwrap_or(&last.from) - first.from;
        let is_slow = |request: &&&Request| {
            succeeded_at(request).is_none_or(|at| at - request.from >= SLOW_US_MIN)
        };
        let tried = BTreeSet::from_iter(group.iter().filter(is_slow).map(|request| request.peer));
        (length >= OUTAGE_US_MIN && !tried.is_empty()).then_some(Outage {
            from_ms: first.from / 1000,
            length_ms: length / 1000,
            is_certain: tried.len() > peers / 2,
        })
    });
    found.collect()
}

/// Requests of one kind, and the times in which they failed.
#[derive(Debug, Serialize)]
pub(crate) struct Availability {
    requests: usize,
    outages: Vec<Outage>,
}

fn availability(requests: &[&Request], peers: usize) -> Availability {
    Availability {
        requests: requests.len(),
        outages: outages(requests, peers),
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.requests == 0 {
            return f.write_str("none sent");
        }
        let time = |ms: u64| format_go_duration(Duration::from_millis(ms / 100 * 100));
        let Some(longest) = self
            .outages
            .iter()
            .max_by_key(|o| (o.is_certain, o.length_ms))
        else {
            return f.write_str("no outage found");
        };
        let (length, second) = (time(longest.length_ms), longest.from_ms / 1000);
        let certain = self.outages.iter().filter(|outage| outage.is_certain);
        let total = time(certain.clone().map(|outage| outage.length_ms).sum());
        match certain.count() {
            0 => write!(
                f,
                "no success for {length} from second {second}, but too few peers were asked to confirm an outage"
            ),
            1 => write!(f, "unavailable for {total}, from second {second}"),
            count => write!(
                f,
                "unavailable {count} times for {total} in total, longest for {length} from second {second}"
            ),
        }
    }
}

/// Acknowledged data that a run has lost.
#[derive(Debug, Serialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub(crate) enum Lost {
    Nothing,
    /// Some writes were not checked.
    NothingFound,
    Files {
        count: usize,
    },
    Unknown {
        ended_at: &'static str,
    },
}

/// Outages and losses of a run.
#[derive(Debug)]
#[non_exhaustive]
pub struct Outcome {
    pub(crate) writes: Availability,
    pub(crate) reads: Availability,
    pub(crate) lost: Lost,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "writes: {}\nreads:  {}\nlost:   ",
            self.writes, self.reads
        )?;
        match self.lost {
            Lost::Nothing => f.write_str("nothing that was acknowledged"),
            Lost::NothingFound => f.write_str("nothing found, but some writes were not checked"),
            Lost::Files { count } => write!(
                f,
                "{count} of the uploaded files, because the faults hit their last copies"
            ),
            Lost::Unknown { ended_at } => {
                write!(f, "unknown, because the checks ended at {ended_at}")
            }
        }
    }
}

impl Run {
    pub(super) fn outcome(&self, violation: Option<&Violation>) -> Outcome {
        let mut history = self.workload.history().lock().clone();
        let unsent = self.workload.unsent.iter();
        history.extend(
            unsent
                .filter(|request| self.active_peers.contains(&request.peer))
                .cloned(),
        );
        history.sort_by_key(|request| request.from);
        let (writes, reads): (Vec<_>, Vec<_>) =
            history.iter().partition(|request| request.kind.writes());
        let excuses_files = self.data_lost_at > 0 && self.has_other_clients;
        let lost = match (violation, self.lost_uploads.len()) {
            (Some(violation), _) => Lost::Unknown {
                ended_at: violation.property,
            },
            (None, 0) if self.has_unchecked_history || excuses_files => Lost::NothingFound,
            (None, 0) => Lost::Nothing,
            (None, count) => Lost::Files { count },
        };
        Outcome {
            writes: availability(&writes, self.active_peers.len()),
            reads: availability(&reads, self.active_peers.len()),
            lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::RequestKind;

    /// Describes requests by the milliseconds of their start and their success. They go to three peers in turn.
    fn line(times: &[(u64, Option<u64>)]) -> String {
        let requests = Vec::from_iter(times.iter().zip((1..=3).cycle()).map(
            |((from, to), peer)| Request {
                peer,
                cid: 1,
                kind: RequestKind::Pin,
                from: from * 1000,
                may_expire: None,
                response: to.map(|to| (to * 1000, Response::Acknowledged { index: None })),
            },
        ));
        availability(&Vec::from_iter(&requests), 3).to_string()
    }

    #[test]
    fn outage_lasts_until_any_request_succeeds() {
        assert_eq!(line(&[]), "none sent");
        assert_eq!(
            line(&[(0, Some(10)), (9000, None), (9100, Some(9110))]),
            "no outage found"
        );
        assert_eq!(
            line(&[(0, Some(10)), (9000, None), (11_000, Some(11_010))]),
            "no success for 2s from second 9, but too few peers were asked to confirm an outage"
        );
        assert_eq!(
            line(&[(2000, None), (3000, Some(5500)), (4000, Some(5400))]),
            "unavailable for 3.4s, from second 2"
        );
        assert_eq!(
            line(&[(0, Some(1000)), (1, None), (7000, None), (9000, None)]),
            "unavailable 2 times for 3s in total, longest for 2s from second 7"
        );
    }
}
