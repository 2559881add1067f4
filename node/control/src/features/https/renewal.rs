//! Gets and renews the certificates for the domain of this peer and for all sites.
//!
//! A peer that needs a certificate asks all members, and copies a current one. If there is none, the
//! first [candidate](select) that responds orders it, and the others ask again later. This needs no
//! leader and no quorum. In a partition, each side can order a certificate, and both are valid.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    id::PeerId,
    rpc::{AcmeRequest, RpcResponse, SharedCertificate},
    site::Site,
    time::Timestamp,
    units::format_span,
};
use ipfs_cluster_runtime::{
    env::{Connect, Env, wall_clock},
    http::certificates::Certificates,
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    CertificateProblem,
    authority::{Authority, OrderError},
    challenges::{self, CheckError, broadcast},
    describe_expiry,
    store::{Issued, Store, certificate_file},
};
use crate::{
    cluster::Cluster,
    config::{Config, Tls},
};

/// Maximum number of names that this peer handles concurrently.
const CONCURRENT_NAMES_MAX: usize = 8;
/// Maximum time between two readings of the wall clock, which can jump.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);

/// Returns the delay after a number of steps that do not contact the authority.
fn poll_delay(steps: u32) -> Duration {
    Duration::from_secs(2u64.saturating_pow(steps).min(300))
}

/// Returns the delay after a number of failed orders. Let's Encrypt accepts five failures per hour.
fn order_delay(failures: u32) -> Duration {
    Duration::from_secs(
        4u64.saturating_pow(failures.saturating_add(1))
            .min(6 * 3600),
    )
}

/// Returns whether to order despite this number of failed checks: 4, 16, 64 and so on. Behind some
/// routers, the authority reaches the public address although the peer does not.
fn ignores_check(failures: u32) -> bool {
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

/// Certificate of a host name, and the work on the next one.
#[derive(Debug, Default)]
struct Name {
    issued: Option<Issued>,
    is_site: bool,
    /// Whether the name is a site or the domain. Other certificates stay until they expire.
    is_wanted: bool,
    is_running: bool,
    /// Whether a member has reported a new certificate since the start of the last attempt.
    is_reported: bool,
    attempts: Attempts,
}

/// Attempts since the last certificate.
#[derive(Debug, Default)]
struct Attempts {
    is_ordering: bool,
    /// Number of times that another member was selected.
    waits: u32,
    failed_checks: u32,
    failed_orders: u32,
    retry_at: Option<Instant>,
    /// Cause of the last failure, and the next step.
    error: Option<(String, String)>,
}

impl Name {
    /// Returns the time until the next attempt, or until the removal of an unused certificate.
    fn due_in(&self, now: Timestamp) -> Duration {
        let until = |at: Timestamp| Duration::from_millis(at.ms_since(now));
        match (&self.issued, self.is_wanted, self.attempts.retry_at) {
            (Some(issued), false, _) => until(issued.certificate.not_after),
            (Some(issued), true, None) => until(issued.renew_at()),
            (_, true, Some(at)) if !self.is_reported => {
                at.saturating_duration_since(Instant::now())
            }
            _ => Duration::ZERO,
        }
    }
}

pub(super) struct Renewals {
    tls: Tls,
    connect: Arc<dyn Connect>,
    authority: Authority,
    store: Store,
    certificates: Arc<Certificates>,
    names: Mutex<BTreeMap<String, Name>>,
    reported: Notify,
}

impl Renewals {
    /// Adds the stored certificates to `certificates`.
    pub(super) async fn open(
        config: &Config,
        env: &Env,
        certificates: Arc<Certificates>,
    ) -> Result<Self, String> {
        let store = Store::new(&config.dir, &config.tls.acme_directory, env);
        let stored = store.load().await;
        let stored =
            stored.map_err(|e| format!("tls: {e}; let the user of the peer read the directory"))?;
        let renewals = Self {
            tls: config.tls.clone(),
            connect: env.connect.clone(),
            authority: Authority::new(&config.tls, env, store.clone()).await?,
            store,
            certificates,
            names: Mutex::default(),
            reported: Notify::new(),
        };
        for (name, issued) in stored {
            renewals.activate(&name, issued);
        }
        Ok(renewals)
    }

    /// Runs until the peer stops.
    pub(super) async fn run(self: Arc<Self>, cluster: Cluster) {
        // A peer that has just joined does not know yet which members have the certificates.
        let local = cluster.net().local_peer();
        let _ = cluster
            .member_watch()
            .wait_for(|list| list.members.contains_key(local))
            .await;
        let mut sites = cluster.watch_sites();
        sites.mark_changed();
        let mut running = FuturesUnordered::new();
        let mut delay = IDLE_INTERVAL;
        loop {
            tokio::select! {
                biased;
                Ok(()) = sites.changed() => self.set_sites(&cluster.sites()),
                Some(()) = running.next() => {}
                () = self.reported.notified() => {}
                () = sleep(delay) => {}
            }
            let due;
            (due, delay) = self.begin_due(CONCURRENT_NAMES_MAX - running.len());
            for name in due {
                running.push(self.handle(&cluster, name));
            }
        }
    }

    fn set_sites(&self, sites: &[Site]) {
        let mut names = self.names.lock();
        for name in names.values_mut() {
            (name.is_wanted, name.is_site) = (false, false);
        }
        let domain = self.tls.domain.iter().map(|domain| (domain, false));
        for (host, is_site) in domain.chain(sites.iter().map(|site| (&site.host, true))) {
            let name = names.entry(host.clone()).or_default();
            (name.is_wanted, name.is_site) = (true, is_site);
        }
    }

    /// Marks at most `max` due names as running. Returns them, and the time until another one is due.
    fn begin_due(&self, max: usize) -> (Vec<String>, Duration) {
        let (mut names, now) = (self.names.lock(), wall_clock());
        let (mut due, mut delay) = (Vec::new(), IDLE_INTERVAL);
        for (host, name) in names.iter_mut().filter(|(_, name)| !name.is_running) {
            match name.due_in(now) {
                Duration::ZERO => due.push((host, name)),
                later => delay = delay.min(later),
            }
        }
        // Failing names must not delay first attempts.
        due.sort_by_key(|(_, name)| name.attempts.retry_at);
        let begun = due.into_iter().take(max).map(|(host, name)| {
            (name.is_running, name.is_reported) = (true, false);
            host.clone()
        });
        (begun.collect(), delay)
    }

    fn update<T>(&self, host: &str, update: impl FnOnce(&mut Name) -> T) -> T {
        update(self.names.lock().entry(host.to_owned()).or_default())
    }

    async fn handle(&self, cluster: &Cluster, host: String) {
        if self.update(&host, |name| name.is_wanted) {
            self.renew(cluster, &host).await;
            self.update(&host, |name| name.is_running = false);
        } else {
            self.names.lock().remove(&host);
            self.certificates.remove(&host);
            self.store.remove(&certificate_file(&host)).await;
        }
    }

    /// Copies a certificate, orders one, or waits for another member.
    async fn renew(&self, cluster: &Cluster, host: &str) {
        let members = self.ask_members(cluster, host).await;
        let shared = members
            .iter()
            .filter_map(|(_, shared)| Issued::parse(host, shared.pem.clone()?).ok());
        let own = self.certificates.get(host).map(|own| own.not_after);
        if let Some(best) = shared.max_by_key(|issued| issued.certificate.not_after)
            && Some(best.certificate.not_after) > own
        {
            self.install(cluster, host, best).await;
            tracing::info!(name = host, "copied certificate from member");
        } else if select(host, &members) != Some(cluster.net().local_peer()) {
            self.update(host, |Name { attempts, .. }| {
                attempts.waits += 1;
                attempts.retry_at = Some(Instant::now() + poll_delay(attempts.waits));
            });
        } else if let Some(issued) = self.order(cluster, host).await {
            self.install(cluster, host, issued).await;
            tracing::info!(name = host, "received certificate from authority");
            broadcast(
                cluster,
                AcmeRequest::Issued {
                    name: host.to_owned(),
                },
            )
            .await;
        }
    }

    async fn ask_members(&self, cluster: &Cluster, host: &str) -> Vec<(PeerId, SharedCertificate)> {
        let request = AcmeRequest::Certificate {
            directory: self.tls.acme_directory.clone(),
            name: host.to_owned(),
            is_site: self.update(host, |name| name.is_site),
        };
        let responses = broadcast(cluster, request).await.into_iter();
        let shared = responses.filter_map(|(peer, response)| match response {
            RpcResponse::Certificate(shared) => Some((peer, shared)),
            _ => None,
        });
        shared.collect()
    }

    /// Checks the name and orders a certificate. After a failure, schedules the next attempt.
    async fn order(&self, cluster: &Cluster, host: &str) -> Option<Issued> {
        let failed_checks = self.update(host, |name| {
            name.attempts.is_ordering = true;
            name.attempts.failed_checks
        });
        let checked =
            challenges::check(cluster, &self.connect, host, self.tls.acme_http_port).await;
        let may_succeed = match &checked {
            Ok(()) => true,
            Err(CheckError::Unreachable(_)) => ignores_check(failed_checks + 1),
            Err(CheckError::NoAddress(_)) => false,
        };
        let mut error = OrderError::default();
        if may_succeed {
            tracing::info!(name = host, "ordering certificate");
            match self.authority.order(cluster, host).await {
                Ok(issued) => return Some(issued),
                Err(failed) => error = failed,
            }
        }
        self.update(host, |Name { attempts, .. }| {
            let (delay, hint) = if let Err(cause) = checked {
                error.text = cause.to_string();
                attempts.failed_checks += 1;
                let port = self.tls.acme_http_port;
                let hint = format!(
                    "point {host} to the peers in DNS, and open port {port} of the gateway"
                );
                (poll_delay(attempts.failed_checks), hint)
            } else {
                attempts.failed_orders += 1;
                let hint = "correct the cause, then wait for the next attempt or restart the peer";
                (order_delay(attempts.failed_orders), hint.to_owned())
            };
            let delay = delay.max(error.retry_after);
            tracing::warn!(
                name = host,
                error = error.text,
                retry_in = format_span(delay),
                hint,
                "failed to get certificate"
            );
            (attempts.is_ordering, attempts.waits) = (false, 0);
            attempts.retry_at = Some(Instant::now() + delay);
            attempts.error = Some((error.text, hint));
        });
        None
    }

    async fn install(&self, cluster: &Cluster, host: &str, issued: Issued) {
        // Without the file, the peer copies the certificate again after its next start.
        let content = issued.pem.0.clone().into_bytes();
        if let Err(error) = self.store.write(&certificate_file(host), content).await {
            tracing::warn!(name = host, %error, "failed to store certificate");
        }
        self.activate(host, issued);
        if self.is_domain(host) {
            cluster.https().0.domain_changed.notify_one();
        }
    }

    fn activate(&self, host: &str, issued: Issued) {
        self.certificates.insert(host, issued.certificate.clone());
        self.update(host, |name| {
            (name.issued, name.attempts) = (Some(issued), Attempts::default())
        });
    }

    fn is_domain(&self, host: &str) -> bool {
        self.tls.domain.as_deref() == Some(host)
    }

    /// Responds to a member that needs a certificate.
    pub(super) fn share(&self, directory: &str, host: &str, is_site: bool) -> SharedCertificate {
        if directory != self.tls.acme_directory {
            return SharedCertificate::default();
        }
        let (names, unknown) = (self.names.lock(), Name::default());
        let Name {
            issued, attempts, ..
        } = names.get(host).unwrap_or(&unknown);
        SharedCertificate {
            pem: issued.as_ref().map(|issued| issued.pem.clone()),
            is_candidate: is_site || self.is_domain(host),
            is_ordering: attempts.is_ordering,
            failures: attempts.failed_checks + attempts.failed_orders,
        }
    }

    /// Ends the wait for a name, because a member has a new certificate.
    pub(super) fn retry_now(&self, host: &str) {
        if let Some(name) = self.names.lock().get_mut(host) {
            name.is_reported = true;
            self.reported.notify_one();
        }
    }

    /// Describes the first name whose last attempt failed.
    pub(super) fn problem(&self) -> Option<CertificateProblem> {
        let names = self.names.lock();
        let wanted = names.iter().filter(|(_, name)| name.is_wanted);
        let mut failing = wanted
            .filter_map(|(host, name)| Some((host, &name.issued, name.attempts.error.as_ref()?)));
        let (host, issued, (cause, hint)) = failing.next()?;
        let failure = match issued {
            Some(issued) => format!(
                "renew the certificate for {host}, which {}",
                describe_expiry(&issued.certificate)
            ),
            None => format!("get a certificate for {host}"),
        };
        let others = match failing.count() {
            0 => String::new(),
            more => format!(" (and {more} more)"),
        };
        Some(CertificateProblem::new(
            format!("failed to {failure}{others}: {cause}"),
            hint,
        ))
    }

    pub(super) fn first_expiry(&self) -> Option<Timestamp> {
        let names = self.names.lock();
        let wanted = names.values().filter(|name| name.is_wanted);
        wanted
            .filter_map(|name| Some(name.issued.as_ref()?.certificate.not_after))
            .min()
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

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
        assert_eq!(order_delay(u32::MAX), Duration::from_secs(6 * 3600));
        let unchecked: Vec<u32> = (0..300).filter(|n| ignores_check(*n)).collect();
        assert_eq!(unchecked, [4, 16, 64, 256]);
    }
}
