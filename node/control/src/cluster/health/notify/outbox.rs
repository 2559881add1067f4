//! Compares the current problems with the notices that the operator has got.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use ipfs_cluster_protocol::{
    api::overview::{Problem, ProblemCode, Severity},
    rpc::Notice,
    time::Timestamp,
};
use tokio::time::Instant;

use crate::cluster::health::problems::{ProblemKey, key};

/// Time for which a start or an end must last. The other members tell within it what was sent.
const DELAY: Duration = Duration::from_secs(8);
/// Delay for the problems that each start of a peer has.
const START_DELAY: Duration = Duration::from_secs(300);
/// Time for which the end of a problem is remembered, in milliseconds.
const MEMORY_MS: u64 = 7 * 24 * 3600 * 1000;
/// Maximum number of remembered notices.
const NOTICES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    sent: BTreeMap<ProblemKey, Notice>,
    /// Problems that differ from their last notice, and since when.
    changed: BTreeMap<ProblemKey, Instant>,
}

fn needs_person(problem: &Problem) -> bool {
    match problem.code {
        ProblemCode::Notifications => false,
        ProblemCode::DamageRepaired => true,
        _ => problem.severity > Severity::Info,
    }
}

/// Returns whether one problem keeps this peer from seeing another one.
fn hides(current: &Problem, (code, peer): &ProblemKey) -> bool {
    use ProblemCode::{PeerDown, QuorumLost, Recovering, StatusUnknown};
    matches!(
        current.code,
        QuorumLost | Recovering | StatusUnknown | PeerDown
    ) && *code != QuorumLost
        && (current.peer.is_none() || current.peer == *peer)
}

impl Outbox {
    pub(super) fn sent(&self) -> Vec<Notice> {
        self.sent.values().cloned().collect()
    }

    /// Returns whether no notice waits.
    pub(super) fn is_empty(&self) -> bool {
        self.changed.is_empty()
    }

    /// Starts all delays again, because another member is about to send.
    pub(super) fn postpone(&mut self) {
        self.changed.clear();
    }

    /// Records notices that any member has sent.
    pub(super) fn merge(&mut self, notices: Vec<Notice>, now: Timestamp) {
        for notice in notices {
            let key = key(&notice.problem);
            if self
                .sent
                .get(&key)
                .map_or(self.sent.len() < NOTICES_MAX, |known| known.at < notice.at)
            {
                self.changed.remove(&key);
                self.sent.insert(key, notice);
            }
        }
        self.sent
            .retain(|_, notice| !notice.has_ended || now.ms_since(notice.at) < MEMORY_MS);
    }

    fn notice(&self, problem: &Problem, has_ended: bool, now: Timestamp) -> Notice {
        let last = self.sent.get(&key(problem));
        Notice {
            problem: problem.clone(),
            has_ended,
            at: last.map_or(now, |last| now.max(last.at.plus_ms(1))),
        }
    }

    /// Returns the due notices, the most urgent first.
    pub(super) fn update<'a>(
        &mut self,
        own: &'a [Problem],
        others: impl Iterator<Item = &'a Problem>,
        now: Timestamp,
    ) -> Vec<Notice> {
        let current = BTreeMap::from_iter(
            others
                .chain(own)
                .filter(|p| needs_person(p))
                .map(|p| (key(p), p)),
        );
        let is_new = |problem: &&&Problem| {
            self.sent
                .get(&key(problem))
                .is_none_or(|last| last.has_ended || last.problem.severity < problem.severity)
        };
        let begun = current
            .values()
            .filter(is_new)
            .map(|problem| (*problem, false));
        let ended = self.sent.iter().filter(|(key, last)| {
            !last.has_ended && !current.contains_key(key) && !own.iter().any(|p| hides(p, key))
        });
        let (before, mut due) = (std::mem::take(&mut self.changed), Vec::new());
        for (problem, has_ended) in begun.chain(ended.map(|(_, last)| (&last.problem, true))) {
            let key = key(problem);
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            let delay = match problem.code {
                ProblemCode::Recovering
                | ProblemCode::StoreLoading
                | ProblemCode::StatusUnknown
                    if !has_ended =>
                {
                    START_DELAY
                }
                _ => DELAY,
            };
            if since.elapsed() >= delay {
                due.push(self.notice(problem, has_ended, now));
            }
            self.changed.insert(key, since);
        }
        // A lost pin no longer counts as unavailable, which must not look like good news.
        let has = |code, has_ended| {
            due.iter()
                .any(|n| n.problem.code == code && n.has_ended == has_ended)
        };
        if let Some(loss) = current.get(&(ProblemCode::PinsLost, None))
            && has(ProblemCode::PinsUnavailable, true)
            && !has(ProblemCode::PinsLost, false)
        {
            due.push(self.notice(loss, false, now));
        }
        due.sort_by_key(|notice| (notice.has_ended, Reverse(notice.problem.severity)));
        due
    }
}

#[cfg(test)]
mod tests {
    use ProblemCode::{DiskFull, QuorumLost};
    use ipfs_cluster_protocol::api::time::Time;

    use super::*;

    /// Returns the notices after problems have lasted for some time.
    async fn after(
        outbox: &mut Outbox,
        codes: &[ProblemCode],
        time: Duration,
    ) -> Vec<(ProblemCode, bool)> {
        let problem = |code: &ProblemCode| Problem {
            code: *code,
            severity: Severity::Warning,
            peer: None,
            since: Time::ZERO,
            message: String::new(),
            hint: String::new(),
        };
        let (own, now) = (Vec::from_iter(codes.iter().map(problem)), Timestamp(1));
        assert_eq!(outbox.update(&own, [].iter(), now), []);
        tokio::time::advance(time).await;
        let due = outbox.update(&own, [].iter(), now);
        outbox.merge(due.clone(), now);
        due.iter()
            .map(|notice| (notice.problem.code, notice.has_ended))
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn end_of_an_outage_repeats_a_loss() {
        use ProblemCode::{PinsLost, PinsUnavailable};
        let outbox = &mut Outbox::default();
        let ended = [(PinsLost, false), (PinsUnavailable, true)];
        after(outbox, &[PinsUnavailable], DELAY).await;
        assert_eq!(after(outbox, &[PinsLost], DELAY).await, ended);
        assert_eq!(
            after(outbox, &[PinsLost, PinsUnavailable], DELAY).await,
            [(PinsUnavailable, false)]
        );
        assert_eq!(after(outbox, &[PinsLost], DELAY).await, ended);
        assert_eq!(after(outbox, &[], DELAY).await, [(PinsLost, true)]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_lasting_and_known_changes_are_sent() {
        let outbox = &mut Outbox::default();
        assert_eq!(after(outbox, &[QuorumLost], DELAY / 2).await, []);
        assert_eq!(after(outbox, &[DiskFull], DELAY).await, [(DiskFull, false)]);
        assert_eq!(after(outbox, &[], DELAY / 2).await, []);
        assert_eq!(
            after(outbox, &[QuorumLost], DELAY).await,
            [(QuorumLost, false)]
        );
        let successor = &mut Outbox::default();
        successor.merge(outbox.sent(), Timestamp(1));
        assert_eq!(
            after(successor, &[DiskFull], DELAY).await,
            [(QuorumLost, true)]
        );
        successor.merge(outbox.sent(), Timestamp(1));
        assert_eq!(after(successor, &[], DELAY).await, [(DiskFull, true)]);
    }
}
