//! Summarizes a run for an operator: how long requests failed, and whether anything was lost.

use std::time::Duration;

use ipfs_cluster_protocol::api::time::format_go_duration;

use super::Run;
use crate::{
    history::{Request, Response},
    invariants::Violation,
    world::Micros,
};

/// Shortest time without a successful request that counts as an outage.
const OUTAGE_US_MIN: Micros = 500_000;

/// Returns the time at which a request has succeeded.
pub(super) fn succeeded_at(request: &Request) -> Option<Micros> {
    let response = request.response.as_ref();
    response
        .filter(|(_, response)| *response != Response::Rejected)
        .map(|(at, _)| *at)
}

/// Returns start and length of each time from a request to the next success of any request.
fn outages(requests: &[&Request]) -> Vec<(Micros, Micros)> {
    let mut successes = Vec::from_iter(requests.iter().filter_map(|request| succeeded_at(request)));
    successes.sort_unstable();
    let (mut found, mut covered) = (Vec::new(), 0);
    // Without a later success, the last request is the last evidence.
    let last = requests.last().map_or(0, |request| request.from);
    for request in requests {
        if request.from >= covered {
            let next = successes.partition_point(|at| *at <= request.from);
            covered = successes.get(next).copied().unwrap_or(last);
            found.push((request.from, covered.saturating_sub(request.from)));
        }
    }
    found.retain(|(_, length)| *length >= OUTAGE_US_MIN);
    found
}

fn availability(requests: &[&Request]) -> String {
    if requests.is_empty() {
        return "none sent".to_owned();
    }
    let time = |micros: Micros| format_go_duration(Duration::from_millis(micros / 100_000 * 100));
    let outages = outages(requests);
    let total = time(outages.iter().map(|(_, length)| length).sum());
    let text = match outages.iter().max_by_key(|(_, length)| *length) {
        None => format!("never unavailable for {}", time(OUTAGE_US_MIN)),
        Some((from, _)) if outages.len() == 1 => {
            format!("unavailable for {total}, from second {}", from / 1_000_000)
        }
        Some((from, length)) => format!(
            "unavailable {} times for {total} in total, longest for {} from second {}",
            outages.len(),
            time(*length),
            from / 1_000_000
        ),
    };
    let failed = requests
        .iter()
        .filter(|request| succeeded_at(request).is_none());
    format!(
        "{text}; {} of {} failed or got no response",
        failed.count(),
        requests.len()
    )
}

impl Run {
    /// Returns the lines for writes, reads and losses.
    pub(super) fn outcome(&self, violation: Option<&Violation>) -> [String; 3] {
        let history = self.workload.history().lock().clone();
        let (writes, reads): (Vec<_>, Vec<_>) =
            history.iter().partition(|request| request.kind.writes());
        let excuses_files = self.data_lost_at > 0 && self.has_other_clients;
        let lost = match (violation, self.lost_uploads.len()) {
            (Some(violation), _) => format!(
                "unknown, because the checks ended at {}",
                violation.property
            ),
            (None, 0) if self.has_unchecked_history || excuses_files => {
                "nothing found, but some writes were not checked".to_owned()
            }
            (None, 0) => "nothing that was acknowledged".to_owned(),
            (None, files) => {
                format!("{files} of the uploaded files, because the faults hit their last copies")
            }
        };
        [
            format!("writes: {}", availability(&writes)),
            format!("reads:  {}", availability(&reads)),
            format!("lost:   {lost}"),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::RequestKind;

    /// Describes requests by the milliseconds of their start and their success.
    fn describe(times: &[(u64, Option<u64>)]) -> String {
        let requests = Vec::from_iter(times.iter().map(|(from, to)| Request {
            peer: 1,
            cid: 1,
            kind: RequestKind::Pin,
            from: from * 1000,
            may_expire: None,
            response: to.map(|to| (to * 1000, Response::Acknowledged { index: None })),
        }));
        availability(&Vec::from_iter(&requests))
    }

    #[test]
    fn outage_lasts_until_any_request_succeeds() {
        assert_eq!(describe(&[]), "none sent");
        // Neither idle time nor a failure of one peer counts.
        assert_eq!(
            describe(&[(0, Some(10)), (9000, None), (9100, Some(9110))]),
            "never unavailable for 500ms; 1 of 3 failed or got no response"
        );
        assert_eq!(
            describe(&[(2000, None), (3000, Some(5500)), (4000, Some(5400))]),
            "unavailable for 3.4s, from second 2; 1 of 3 failed or got no response"
        );
        assert_eq!(
            describe(&[(0, Some(1000)), (7000, None), (8000, None), (9000, None)]),
            "unavailable 2 times for 3s in total, longest for 2s from second 7; 3 of 4 failed or got no response"
        );
    }
}
