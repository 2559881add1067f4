//! Decides when a name needs a certificate, and which member orders it.
//!
//! Authorities limit the certificates of a name, so members wait for one that may already have got a
//! certificate. Each wait is bounded, because that member may be gone.

use std::time::Duration;

use ipfs_cluster_protocol::{
    id::PeerId,
    rpc::SharedCertificate,
    time::{Timestamp, millis},
};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::{
    authority::ORDER_AGE_MAX,
    store::{Issued, OpenOrder},
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
/// Time before its renewal from which a peer is a candidate. It covers the offsets of the clocks.
const CANDIDATE_LEAD: Duration = MINUTE;
/// Number of waits, of more than [`CANDIDATE_LEAD`] in total, after which an idle member loses its turn.
const IDLE_WAITS_MAX: u32 = 5;
/// Time for which a peer ignores the advice after it has replaced a young certificate. An authority
/// that always asks for a renewal then gets fewer than five orders per week.
const ADVICE_PAUSE: Duration = Duration::from_secs(48 * 3600);

/// Returns the delay after a number of steps that count toward no rate limit.
pub(super) fn poll_delay(steps: u32) -> Duration {
    Duration::from_secs(2u64.saturating_pow(steps).min(300))
}

/// Returns the delay after a number of failed orders. Let's Encrypt accepts five failures per hour,
/// and pauses names that keep failing more than once per day.
pub(super) fn order_delay(failures: u32) -> Duration {
    Duration::from_secs(
        4u64.saturating_pow(failures.saturating_add(1))
            .min(24 * 3600),
    )
}

/// Returns whether to order despite this number of failed checks: 4, 16, 64 and so on. Behind some
/// routers, the authority reaches the public address although the peer does not.
pub(super) fn ignores_check(failures: u32) -> bool {
    failures > 1 && 4u32.pow(failures.ilog(4)) == failures
}

/// Selects the member that orders. Failures pass the turn on, because their cause may be the peer.
fn select<'a>(name: &str, members: &'a [(PeerId, SharedCertificate)]) -> Option<&'a PeerId> {
    let candidates = members.iter().filter(|(_, shared)| shared.is_candidate);
    let first = candidates.min_by_key(|(peer, shared)| {
        let hash = Sha256::new()
            .chain_update(name)
            .chain_update(peer.as_bytes());
        (!shared.is_ordering, shared.failures, hash.finalize())
    });
    first.map(|(peer, _)| peer)
}

/// Responses of the members about a name.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) shared: Vec<(PeerId, SharedCertificate)>,
    /// Whether all members have responded.
    pub(super) is_complete: bool,
}

/// Certificate of a host name, and the work on the next one.
#[derive(Debug, Default)]
pub(super) struct Name {
    pub(super) issued: Option<Issued>,
    pub(super) open: Option<OpenOrder>,
    pub(super) is_site: bool,
    /// Whether the name is that of a preview. The health of the websites reports its failures.
    pub(super) is_preview: bool,
    /// Whether the name is a site or the domain. Other certificates stay until they expire.
    pub(super) is_wanted: bool,
    pub(super) is_running: bool,
    /// Whether the peer has read the files of the name before an order.
    pub(super) is_reloaded: bool,
    /// Whether a member has reported a new certificate since this peer asked the members.
    pub(super) is_reported: bool,
    /// Time of the last report, if this peer has got no certificate since.
    pub(super) reported_at: Option<Instant>,
    /// Time of the next attempt to write the certificate, if it is only in memory.
    pub(super) store_at: Option<Instant>,
    pub(super) advised: Advised,
    pub(super) attempts: Attempts,
}

/// Renewal information about the current certificate.
#[derive(Debug, Default)]
pub(super) struct Advised {
    pub(super) renew_at: Option<Timestamp>,
    /// Time of the next request. `None` means now.
    pub(super) ask_at: Option<Instant>,
    /// Number of consecutive failed requests.
    pub(super) failures: u32,
    /// End of the [`ADVICE_PAUSE`].
    paused_until: Timestamp,
}

/// Attempts since the last certificate.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    pub(super) is_ordering: bool,
    /// Number of times that this peer has waited for another member.
    pub(super) waits: u32,
    pub(super) failed_checks: u32,
    pub(super) failed_orders: u32,
    /// Number of failures that left the order open.
    pub(super) failed_downloads: u32,
    pub(super) retry_at: Option<Instant>,
    /// Cause of the last failure, and the next step.
    pub(super) error: Option<(String, String)>,
}

fn until(at: Timestamp, now: Timestamp) -> Duration {
    Duration::from_millis(at.ms_since(now))
}

fn remaining(at: Option<Instant>) -> Duration {
    at.map_or(Duration::ZERO, |at| {
        at.saturating_duration_since(Instant::now())
    })
}

impl Name {
    /// Sets the current certificate, which ends all attempts.
    pub(super) fn set_issued(&mut self, issued: Issued, now: Timestamp) {
        let is_young = |old: &Issued| {
            let age = now.ms_since(old.certificate.not_before);
            old.pem != issued.pem && age < old.certificate.lifetime_ms() / 10
        };
        self.advised = Advised::default();
        if self.issued.as_ref().is_some_and(is_young) {
            self.advised.paused_until = now.plus_ms(millis(ADVICE_PAUSE));
        }
        // The copy of an old certificate does not make the order unnecessary.
        self.open.take_if(|_| issued.renew_at() > now);
        (self.issued, self.attempts) = (Some(issued), Attempts::default());
        self.reported_at = None;
    }

    /// Returns the time until the name needs a new certificate.
    pub(super) fn renew_in(&self, now: Timestamp) -> Duration {
        let (Some(issued), None) = (&self.issued, &self.open) else {
            return Duration::ZERO;
        };
        let (usual, advised) = (issued.renew_at(), &self.advised);
        let early = advised.renew_at.map(|at| at.max(advised.paused_until));
        until(early.unwrap_or(usual).min(usual), now)
    }

    /// Returns the time until the next attempt. Reports of members do not shorten it.
    pub(super) fn attempt_in(&self, now: Timestamp) -> Duration {
        self.renew_in(now).max(remaining(self.attempts.retry_at))
    }

    /// Returns the time until the next request for renewal information, if the certificate is valid.
    pub(super) fn ask_in(&self, now: Timestamp) -> Option<Duration> {
        self.is_valid(now).then(|| remaining(self.advised.ask_at))
    }

    /// Returns the time until the next step, or until the removal of an unused name.
    pub(super) fn due_in(&self, now: Timestamp) -> Duration {
        if !self.is_wanted {
            let expiry = self.issued.as_ref().map(|one| one.certificate.not_after);
            let end = |open: &OpenOrder| open.created.plus_ms(millis(ORDER_AGE_MAX));
            let end = expiry.max(self.open.as_ref().map(end));
            return until(end.unwrap_or_default(), now);
        }
        let report = self.is_reported.then_some(Duration::ZERO);
        let store = self.store_at.map(|at| remaining(Some(at)));
        let others = [report, store, self.ask_in(now)].into_iter().flatten();
        others.fold(self.attempt_in(now), Duration::min)
    }

    fn is_valid(&self, now: Timestamp) -> bool {
        self.issued
            .iter()
            .any(|one| one.certificate.not_after > now)
    }

    /// Returns the limit of a wait: `long` while clients get a valid certificate, otherwise `short`.
    fn wait_limit(&self, long: Duration, short: Duration, now: Timestamp) -> Duration {
        let lifetime = |issued: &Issued| Duration::from_millis(issued.certificate.lifetime_ms());
        let limit = if self.is_valid(now) { long } else { short };
        limit.min(self.issued.as_ref().map_or(Duration::MAX, lifetime) / 10)
    }

    /// Returns the response to a member. An open order keeps the turn with this peer.
    pub(super) fn share(&self, is_wanted: bool, now: Timestamp) -> SharedCertificate {
        let (attempts, limit) = (&self.attempts, self.wait_limit(6 * HOUR, 30 * MINUTE, now));
        let is_recent = |open: &OpenOrder| now.ms_since(open.created) < millis(limit);
        SharedCertificate {
            pem: self.issued.as_ref().map(|issued| issued.pem.clone()),
            is_candidate: is_wanted && self.renew_in(now) < CANDIDATE_LEAD,
            is_ordering: attempts.is_ordering || self.open.iter().any(is_recent),
            failures: attempts.failed_checks + attempts.failed_orders + attempts.failed_downloads,
        }
    }

    /// Returns whether a member that does not respond may have a new certificate. A peer that was
    /// down has missed the reports.
    pub(super) fn awaits_member(
        &self,
        members: &Members,
        started: Instant,
        now: Timestamp,
    ) -> bool {
        let limit = |long| self.wait_limit(long, 2 * MINUTE, now);
        let is_reported = self.reported_at.iter().any(|at| at.elapsed() < limit(HOUR));
        !members.is_complete && (is_reported || started.elapsed() < limit(2 * MINUTE))
    }

    /// Returns whether the peer `local` may order. Members of earlier versions are always candidates,
    /// but do not know that the authority asks for an early renewal.
    pub(super) fn has_turn(&self, host: &str, local: &PeerId, members: &Members) -> bool {
        let mut members = members.shared.clone();
        if self.attempts.waits >= IDLE_WAITS_MAX {
            members
                .retain(|(peer, other)| peer == local || other.is_ordering || other.failures > 0);
        }
        select(host, &members) == Some(local)
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use ipfs_cluster_protocol::rpc::SecretPem;

    use super::{
        super::store::tests::{DAY, issue},
        *,
    };

    #[test]
    fn failures_pass_turn_unless_order_runs() {
        let candidate = SharedCertificate {
            is_candidate: true,
            ..SharedCertificate::default()
        };
        let mut members = [1, 2].map(|n| (peer(n), candidate.clone())).to_vec();
        members.push((peer(3), SharedCertificate::default()));
        let first = select("a.test", &members).unwrap().clone();
        members.reverse();
        assert_eq!(select("a.test", &members), Some(&first));
        let at = members.iter().position(|(peer, _)| *peer == first).unwrap();
        members[at].1.failures = 1;
        assert!(![&first, &peer(3)].contains(&select("a.test", &members).unwrap()));
        members[at].1.is_ordering = true;
        assert_eq!(select("a.test", &members), Some(&first));
    }

    #[test]
    fn failed_orders_stay_below_hourly_limit() {
        let until_sixth: Duration = (1..=5).map(order_delay).sum();
        assert!(until_sixth > Duration::from_secs(3600));
        assert_eq!(order_delay(u32::MAX), Duration::from_secs(24 * 3600));
        let unchecked: Vec<u32> = (0..300).filter(|n| ignores_check(*n)).collect();
        assert_eq!(unchecked, [4, 16, 64, 256]);
    }

    fn name(now: Timestamp) -> Name {
        let mut name = Name {
            is_wanted: true,
            ..Name::default()
        };
        name.set_issued(issue(0, 90), now);
        name
    }

    #[tokio::test(start_paused = true)]
    async fn advice_is_requested_and_followed() {
        let now = Timestamp(20 * DAY);
        let mut name = name(now);
        assert_eq!(name.due_in(now), Duration::ZERO);
        name.advised.ask_at = Some(Instant::now() + HOUR);
        assert_eq!(name.due_in(now), HOUR);
        assert!(!name.share(true, now).is_candidate);
        name.advised.renew_at = Some(Timestamp(0));
        assert!(name.due_in(now).is_zero() && name.share(true, now).is_candidate);
        assert_eq!(name.ask_in(Timestamp(91 * DAY)), None);
    }

    #[test]
    fn endless_advice_stays_below_weekly_limit() {
        let (mut name, mut day) = (name(Timestamp(0)), 20);
        for _ in 0..5 {
            name.set_issued(issue(day, 90), Timestamp(day * DAY));
            name.advised.renew_at = Some(Timestamp(0));
            day += millis(name.renew_in(Timestamp(day * DAY))) / DAY;
        }
        assert!(day > 20 + 7, "{day}");
    }

    #[tokio::test(start_paused = true)]
    async fn report_does_not_end_rate_limit() {
        let now = Timestamp(70 * DAY);
        let mut name = name(now);
        (name.attempts.retry_at, name.is_reported) = (Some(Instant::now() + HOUR), true);
        assert_eq!(
            (name.due_in(now), name.attempt_in(now)),
            (Duration::ZERO, HOUR)
        );
    }

    #[test]
    fn open_order_keeps_turn_for_limited_time() {
        let now = Timestamp(70 * DAY);
        let mut name = name(now);
        name.open = Some(OpenOrder {
            name: String::new(),
            url: String::new(),
            key: SecretPem(String::new()),
            created: now,
        });
        let holds = |time| name.share(true, now.plus_ms(millis(time))).is_ordering;
        assert!(holds(5 * HOUR) && !holds(7 * HOUR));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_member_is_awaited_for_limited_time() {
        let (now, started) = (Timestamp(70 * DAY), Instant::now());
        let awaits = |name: &Name, is_complete| {
            let shared = Vec::new();
            name.awaits_member(
                &Members {
                    shared,
                    is_complete,
                },
                started,
                now,
            )
        };
        let mut name = name(now);
        assert!(awaits(&name, false) && !awaits(&name, true));
        tokio::time::advance(3 * MINUTE).await;
        assert!(!awaits(&name, false));
        name.reported_at = Some(Instant::now());
        tokio::time::advance(59 * MINUTE).await;
        assert!(awaits(&name, false) && !awaits(&name, true));
        tokio::time::advance(MINUTE).await;
        assert!(!awaits(&name, false));
    }

    #[test]
    fn idle_member_loses_turn() {
        let mut name = Name::default();
        let shared = [1, 2].map(|n| (peer(n), name.share(true, Timestamp(0))));
        let mut members = Members {
            shared: shared.to_vec(),
            is_complete: true,
        };
        let at = usize::from(select("a.test", &shared) == Some(&peer(2)));
        let local = &shared[1 - at].0;
        assert!(!name.has_turn("a.test", local, &members));
        name.attempts.waits = IDLE_WAITS_MAX;
        assert!(name.has_turn("a.test", local, &members));
        members.shared[at].1.is_ordering = true;
        assert!(!name.has_turn("a.test", local, &members));
        assert!((1..=IDLE_WAITS_MAX).map(poll_delay).sum::<Duration>() > CANDIDATE_LEAD);
    }
}
