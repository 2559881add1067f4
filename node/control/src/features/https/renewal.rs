//! Gets and renews the certificates for the domain of this peer and for all sites.
//!
//! A peer that needs a certificate asks all members, and copies a current one. If there is none, the
//! member whose [turn](Name::has_turn) it is orders it, and the others ask again later. This needs no
//! leader and no quorum. In a partition, each side can order a certificate, and both are valid.

use std::{collections::BTreeMap, io, mem, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    api::time::Time,
    rpc::{AcmeRequest, RpcResponse, SharedCertificate},
    site::Site,
    time::Timestamp,
    units::format_span,
};
use ipfs_cluster_runtime::{
    env::{Connect, Env, wall_clock},
    http::{certificate_directory::CertificateDirectory, certificates::Certificates},
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    CertificateProblem,
    advice::{self, Adviser},
    authority::{Attempt, Authority, OrderError},
    challenges::{self, CheckError, broadcast},
    describe_expiry,
    schedule::{Members, Name, ignores_check, order_delay, poll_delay},
    store::{Issued, Store, certificate_file, order_file},
};
use crate::{
    cluster::Cluster,
    config::{Config, Tls},
};

/// Maximum number of names that this peer handles concurrently.
const CONCURRENT_NAMES_MAX: usize = 8;
/// Maximum time between two readings of the wall clock, which can jump.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);
/// Time between two attempts to write a certificate.
const STORE_INTERVAL: Duration = Duration::from_secs(60);
/// Number of failed attempts after which a new certificate replaces an unreadable file.
const READ_FAILURES_MAX: u32 = 3;
/// Next step after a failed order.
const ORDER_HINT: &str = "correct the cause, then wait for the next attempt or restart the peer";

/// Result of the check of a name, with the errors of its dead addresses.
type Checked = Result<Vec<String>, CheckError>;

pub(super) struct Renewals {
    tls: Tls,
    connect: Arc<dyn Connect>,
    authority: Authority,
    adviser: Adviser,
    started: Instant,
    store: Store,
    certificates: Arc<Certificates>,
    /// Certificates of the operator. Their names need no order.
    directory: Option<Arc<CertificateDirectory>>,
    /// Notified after each reading of the directory.
    reloaded: Notify,
    names: Mutex<BTreeMap<String, Name>>,
    reported: Notify,
}

impl Renewals {
    /// Adds the stored certificates to `certificates`.
    pub(super) async fn open(
        config: &Config,
        env: &Env,
        certificates: Arc<Certificates>,
        directory: Option<Arc<CertificateDirectory>>,
    ) -> Result<Self, String> {
        let store = Store::new(&config.dir, &config.tls.acme_directory, env);
        let stored = store.load().await;
        let (stored, orders) =
            stored.map_err(|e| format!("tls: {e}; let the user of the peer read the directory"))?;
        let renewals = Self {
            tls: config.tls.clone(),
            connect: env.connect.clone(),
            authority: Authority::new(&config.tls, env, store.clone()).await?,
            adviser: Adviser::new(config.tls.acme_directory.clone()),
            started: Instant::now(),
            store,
            certificates,
            directory,
            reloaded: Notify::new(),
            names: Mutex::default(),
            reported: Notify::new(),
        };
        for (name, issued) in stored {
            renewals.activate(&name, issued);
        }
        for open in orders {
            renewals.update(&open.name.clone(), |name| name.open = Some(open));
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
                () = self.reloaded.notified() => self.set_sites(&cluster.sites()),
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
        let domain = self.tls.domain.iter().map(|domain| (domain, None));
        for (host, site) in domain.chain(sites.iter().map(|site| (&site.host, Some(site)))) {
            let own = self
                .directory
                .as_ref()
                .and_then(|directory| directory.find(host));
            if own.is_none_or(|own| super::expires_soon(&own)) {
                let name = names.entry(host.clone()).or_default();
                (name.is_wanted, name.is_site) = (true, site.is_some());
                name.is_preview = site.is_some_and(|site| site.preview.is_some());
            }
        }
    }

    /// Decides again which names need an order.
    pub(super) fn review_names(&self) {
        self.reloaded.notify_one();
    }

    /// Returns the next step if the last attempt for a name has failed.
    pub(super) fn hint(&self, host: &str) -> Option<String> {
        Some(
            self.names
                .lock()
                .get(host)?
                .attempts
                .error
                .as_ref()?
                .1
                .clone(),
        )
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
        // Failing names must not delay first attempts, and requests for advice must delay neither.
        due.sort_by_key(|(_, name)| (!name.attempt_in(now).is_zero(), name.attempts.retry_at));
        let begun = due.into_iter().take(max).map(|(host, name)| {
            name.is_running = true;
            host.clone()
        });
        (begun.collect(), delay)
    }

    fn update<T>(&self, host: &str, update: impl FnOnce(&mut Name) -> T) -> T {
        update(self.names.lock().entry(host.to_owned()).or_default())
    }

    async fn handle(&self, cluster: &Cluster, host: String) {
        if !self.update(&host, |name| name.is_wanted) {
            self.names.lock().remove(&host);
            self.certificates.remove(&host);
            self.store.remove(&certificate_file(&host)).await;
            return self.store.remove(&order_file(&host)).await;
        }
        self.save(&host).await;
        self.ask_authority(&host).await;
        let (is_due, is_reported) = self.update(&host, |name| {
            let is_due = name.attempt_in(wall_clock()).is_zero();
            (is_due, mem::take(&mut name.is_reported))
        });
        if (is_due || is_reported)
            && let Some(members) = self.copy_from_members(cluster, &host).await
            && is_due
        {
            Box::pin(self.renew(cluster, &host, &members)).await;
        }
        self.update(&host, |name| name.is_running = false);
    }

    /// Requests the renewal information if it is due. After a failure, the last advice stays valid.
    async fn ask_authority(&self, host: &str) {
        let issued = self.update(host, |name| {
            let is_due = name.ask_in(wall_clock()) == Some(Duration::ZERO);
            name.issued.clone().filter(|_| is_due)
        });
        let Some(issued) = issued else { return };
        let transport = self.authority.transport();
        let result = Box::pin(self.adviser.ask(&transport, &issued)).await;
        self.update(host, |name| {
            let advised = &mut name.advised;
            advised.failures = if result.is_ok() { 0 } else { advised.failures + 1 };
            let delay = advice::interval(transport.last().retry_after, advised.failures);
            advised.ask_at = Some(Instant::now() + delay);
            match result {
                Ok(Some(advice)) => {
                    let at = advice.renew_at(&issued);
                    if advised.renew_at.replace(at) != Some(at) {
                        let (renew_at, explanation) = (Time::from(at), advice.explanation);
                        tracing::info!(name = host, %renew_at, explanation, "received renewal information");
                    }
                }
                Ok(None) => {}
                Err(error) => tracing::warn!(name = host, error, "failed to get renewal information"),
            }
        });
    }

    /// Copies a newer certificate. Returns the responses of the members if none has one.
    async fn copy_from_members(&self, cluster: &Cluster, host: &str) -> Option<Members> {
        let members = self.ask_members(cluster, host).await;
        let shared = members.shared.iter();
        let shared = shared.filter_map(|(_, shared)| Issued::parse(host, shared.pem.clone()?).ok());
        let Some(best) = self.newest(host, shared) else {
            return Some(members);
        };
        self.install(cluster, host, best).await;
        tracing::info!(name = host, "copied certificate from member");
        None
    }

    /// Returns the best of some certificates, if it should replace the current one.
    fn newest(&self, host: &str, all: impl IntoIterator<Item = Issued>) -> Option<Issued> {
        let (own, is_due) = self.update(host, |name| {
            (name.issued.clone(), name.renew_in(wall_clock()).is_zero())
        });
        // Some authorities give all certificates of a day the same dates.
        let replaces = |new: &Issued, own: &Issued| {
            new.rank() > own.rank() || (is_due && new.rank() == own.rank() && new.pem != own.pem)
        };
        let newer = all
            .into_iter()
            .filter(|new| own.iter().all(|own| replaces(new, own)));
        newer.max_by_key(Issued::rank)
    }

    async fn ask_members(&self, cluster: &Cluster, host: &str) -> Members {
        let request = AcmeRequest::Certificate {
            directory: self.tls.acme_directory.clone(),
            name: host.to_owned(),
            is_site: self.update(host, |name| name.is_site),
        };
        let responses = broadcast(cluster, request).await;
        let is_complete = responses.len() >= cluster.member_watch().borrow().members.len();
        let shared = responses
            .into_iter()
            .filter_map(|(peer, response)| match response {
                RpcResponse::Certificate(shared) => Some((peer, shared)),
                _ => None,
            });
        Members {
            shared: shared.collect(),
            is_complete,
        }
    }

    /// Continues the open order, starts one, or waits for another member.
    async fn renew(&self, cluster: &Cluster, host: &str, members: &Members) {
        let local = cluster.net().local_peer();
        let (is_open, has_turn) = self.update(host, |name| {
            let awaits = name.awaits_member(members, self.started, wall_clock());
            if awaits && name.open.is_none() {
                tracing::info!(name = host, "waiting for silent member before order");
            }
            let has_turn = !awaits && name.has_turn(host, local, members);
            name.attempts.is_ordering = name.open.is_some() || has_turn;
            (name.open.is_some(), has_turn)
        });
        if is_open {
            return self.order(cluster, host, Ok(Vec::new())).await;
        } else if !has_turn {
            return self.wait(host);
        }
        match self.reload(cluster, host).await {
            Ok(true) => return,
            Err(error) if self.update(host, |n| n.attempts.failed_orders < READ_FAILURES_MAX) => {
                let text = error.to_string();
                return self.fail(
                    host,
                    Ok(Vec::new()),
                    Some(OrderError {
                        text,
                        ..OrderError::default()
                    }),
                );
            }
            _ => {}
        }
        let port = self.tls.acme_http_port;
        let checked = challenges::check(cluster, &self.connect, host, port).await;
        let failed_checks = self.update(host, |name| name.attempts.failed_checks);
        match &checked {
            Ok(_) => {}
            Err(CheckError::Unreachable(_)) if ignores_check(failed_checks + 1) => {}
            Err(_) => return self.fail(host, checked, None),
        }
        // Two members can take the turn at once. Each asks again after it has set `is_ordering`, so
        // at least one sees the other.
        let Some(members) = self.copy_from_members(cluster, host).await else {
            return;
        };
        let mut others = members.shared.iter().filter(|(peer, _)| peer != local);
        if others.any(|(_, shared)| shared.is_candidate && shared.is_ordering) {
            return self.wait(host);
        }
        self.order(cluster, host, checked).await;
    }

    /// Leaves the turn to another member. The random delay separates members that both gave way.
    fn wait(&self, host: &str) {
        self.update(host, |Name { attempts, .. }| {
            (attempts.is_ordering, attempts.waits) = (false, attempts.waits.saturating_add(1));
            let jitter = Duration::from_millis(rand::random::<u8>().into());
            attempts.retry_at = Some(Instant::now() + poll_delay(attempts.waits) + jitter);
        });
    }

    /// Reads the files of a name once more, in case they were unreadable at the start. Returns
    /// whether they make a new order unnecessary.
    async fn reload(&self, cluster: &Cluster, host: &str) -> io::Result<bool> {
        if self.update(host, |name| name.is_reloaded) {
            return Ok(false);
        }
        let stored = self.newest(host, self.store.certificate(host).await?);
        let open = self.store.order(&order_file(host)).await?;
        let is_found = stored.is_some() || open.is_some();
        self.update(host, |name| (name.open, name.is_reloaded) = (open, true));
        if let Some(issued) = stored {
            self.install(cluster, host, issued).await;
        }
        Ok(is_found)
    }

    /// Gets a certificate from the authority. After a failure, schedules the next attempt.
    async fn order(&self, cluster: &Cluster, host: &str, checked: Checked) {
        let mut attempt = self.update(host, |name| Attempt {
            name: host,
            replaces: name.issued.as_ref().and_then(advice::identifier),
            is_retry: name.attempts.failed_orders > 0,
            open: name.open.clone(),
        });
        match &attempt.open {
            Some(_) => tracing::info!(name = host, "continuing order of certificate"),
            None => tracing::info!(name = host, "ordering certificate"),
        }
        let result = self.authority.order(cluster, &mut attempt).await;
        let own = self.update(host, |name| {
            name.open = attempt.open;
            // The report came from this peer.
            name.reported_at = None;
            name.issued.clone()
        });
        let issued = match result {
            Ok(issued) => issued,
            Err(error) => return self.fail(host, checked, Some(error)),
        };
        // An order from before a restart can be older than the current certificate.
        let newer = own.filter(|own| own.rank() > issued.rank() && own.renew_at() > wall_clock());
        self.install(cluster, host, newer.unwrap_or(issued)).await;
        tracing::info!(name = host, "received certificate from authority");
        for error in checked.iter().flatten() {
            tracing::warn!(name = host, error, "failed to reach address of name");
        }
        let name = host.to_owned();
        broadcast(cluster, AcmeRequest::Issued { name }).await;
    }

    /// Records a failed check or order, and schedules the next attempt.
    fn fail(&self, host: &str, checked: Checked, error: Option<OrderError>) {
        let error = error.unwrap_or_default();
        self.update(host, |Name { attempts, open, .. }| {
            let (count, delay): (_, fn(u32) -> Duration) = match (&open, &checked) {
                (Some(_), _) => (&mut attempts.failed_downloads, poll_delay),
                (None, Err(_)) => (&mut attempts.failed_checks, poll_delay),
                (None, Ok(_)) => (&mut attempts.failed_orders, order_delay),
            };
            *count += 1;
            let delay = delay(*count).max(error.retry_after);
            // The authority has reached the name if the order is open.
            let checked = if open.is_some() {
                Ok(Vec::new())
            } else {
                checked
            };
            let (text, hint) = describe(host, self.tls.acme_http_port, checked, error);
            tracing::warn!(
                name = host,
                error = text,
                retry_in = format_span(delay),
                hint,
                "failed to get certificate"
            );
            (attempts.is_ordering, attempts.waits) = (false, 0);
            attempts.retry_at = Some(Instant::now() + delay);
            attempts.error = Some((text, hint));
        });
    }

    async fn install(&self, cluster: &Cluster, host: &str, issued: Issued) {
        self.activate(host, issued);
        self.update(host, |name| name.store_at = Some(Instant::now()));
        self.save(host).await;
        if self.is_domain(host) {
            cluster.https().0.domain_changed.notify_one();
        }
    }

    /// Writes a certificate that is only in memory. Its order stays on disk until then, so a restart
    /// downloads the certificate again.
    async fn save(&self, host: &str) {
        let unsaved = self.update(host, |name| {
            name.store_at.take_if(|at| *at <= Instant::now())?;
            Some((name.issued.as_ref()?.pem.0.clone(), name.open.is_some()))
        });
        let Some((pem, is_open)) = unsaved else {
            return;
        };
        match self.store.write(&certificate_file(host), pem.into()).await {
            Ok(()) if is_open => {}
            Ok(()) => self.store.remove(&order_file(host)).await,
            Err(error) => {
                tracing::warn!(name = host, %error, "failed to store certificate");
                self.update(host, |name| {
                    name.store_at = Some(Instant::now() + STORE_INTERVAL)
                });
            }
        }
    }

    fn activate(&self, host: &str, issued: Issued) {
        self.certificates.insert(host, issued.certificate.clone());
        self.update(host, |name| name.set_issued(issued, wall_clock()));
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
        let name = names.get(host).unwrap_or(&unknown);
        name.share(is_site || self.is_domain(host), wall_clock())
    }

    /// Ends the wait for a name, because a member has a new certificate or is about to get one.
    pub(super) fn retry_now(&self, host: &str) {
        if let Some(name) = self.names.lock().get_mut(host) {
            (name.is_reported, name.reported_at) = (true, Some(Instant::now()));
            self.reported.notify_one();
        }
    }

    /// Describes the first name whose last attempt failed.
    pub(super) fn problem(&self) -> Option<CertificateProblem> {
        let names = self.names.lock();
        let is_due = |name: &Name| name.is_wanted && name.renew_in(wall_clock()).is_zero();
        let mut failing = names
            .iter()
            .filter(|(_, name)| is_due(name) && !name.is_preview)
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

/// Returns the cause of a failure, and the next step.
fn describe(host: &str, port: u16, checked: Checked, error: OrderError) -> (String, String) {
    match checked {
        Ok(dead) if dead.is_empty() => (error.text, ORDER_HINT.to_owned()),
        // The addresses come first, because a long message is cut.
        Ok(dead) => (
            format!(
                "an address of the name is dead: {}; {}",
                dead.join(", "),
                error.text
            ),
            format!("remove the address from {host} in DNS, or open its port {port}"),
        ),
        Err(cause) => (
            match error.retry_after.is_zero() {
                true => cause.to_string(),
                false => format!("{cause}; {}", error.text),
            },
            format!("point {host} to the peers in DNS, and open port {port} of the gateway"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_names_dead_address() {
        let error = OrderError {
            text: "the authority reports: timeout".repeat(100),
            ..OrderError::default()
        };
        let dead = vec!["failed to connect to 192.0.2.1:80".to_owned()];
        let (text, hint) = describe("a.test", 80, Ok(dead), error);
        let problem = CertificateProblem::new(text, hint);
        assert!(problem.message.contains("192.0.2.1:80; the authority"));
        assert!(problem.hint.starts_with("remove the address from a.test"));
    }
}
