//! Finds the causes for which visitors of a website get an error from this peer.
//!
//! A task follows the name of each website to its content, and reads the rules and the front page once for each
//! version. The state of pins and certificates is in memory, and is added when a client asks.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use http::StatusCode;
use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    api::{
        error::truncate_for_error,
        overview::ProblemCode,
        site::{SiteHealth, SiteProblem},
    },
    site::{Site, target_root},
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    Sites,
    files::{Decision, Files, Rules},
    find_site,
    redirects::Dialect,
};
use crate::{
    causes::{Finding, Step},
    cluster::{ClusterError, RequestError},
    features::{
        Features,
        names::SearchScope,
        targets::{Faults, TARGET_TIMEOUT},
    },
};

/// Pause between two rounds, unless a website changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum pause between two rounds.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time in which the replica index of a large cluster counts a new copy.
const RECOUNT_TIMEOUT: Duration = Duration::from_secs(7);
/// Maximum number of websites that are checked concurrently.
const CONCURRENT_CHECKS_MAX: usize = 16;
/// Maximum number of rules that a check follows.
const CHECKED_RULES_MAX: usize = 100;

/// Latest results by host.
#[derive(Debug, Default)]
pub(super) struct Checks(Mutex<BTreeMap<String, Check>>);

#[derive(Debug, Clone)]
struct Check {
    target: String,
    /// Content and version of the denylist for which the result is final.
    read: Option<(String, u64)>,
    /// Time of the first of the consecutive failures to read the content.
    failing_since: Option<Instant>,
    health: SiteHealth,
}

/// Returns the cause for which the front page is an error.
pub(super) fn front_page_problem(decision: &Decision) -> Option<SiteProblem> {
    match decision {
        Decision::Error(StatusCode::LOOP_DETECTED) => Some(SiteProblem::new(
            "the front page redirects in a loop",
            "correct _redirects, and deploy again",
        )),
        Decision::Error(status) | Decision::File(status, _) if !status.is_success() => {
            Some(SiteProblem::new(
                format!(
                    "the front page has status {}, because index.html is missing or a rule hides it",
                    status.as_u16()
                ),
                "deploy the directory of the built site, or ask for a list of the files with \"Directory-Listing: on\" in _headers",
            ))
        }
        _ => None,
    }
}

fn denied() -> SiteProblem {
    SiteProblem::new(
        "the content is denied",
        "deploy other content, or remove the rule from the denylist",
    )
}

/// Returns the problem that follows from the pin of the content.
fn pin_problem(faults: Faults) -> Option<SiteProblem> {
    Some(match faults {
        Faults { denied: true, .. } => denied(),
        Faults { unpinned: true, .. } => SiteProblem::new(
            "the content is not pinned",
            "deploy again, or pin the content and set it again",
        ),
        Faults {
            unavailable: true, ..
        } => SiteProblem::new(
            "no peer that responds has the content",
            "start the peers that are down, or deploy again",
        ),
        _ => return None,
    })
}

impl Sites {
    /// Checks all websites until the peer stops.
    pub(super) async fn run_checks(self) {
        let mut changes = self.watch();
        loop {
            let sites = changes.borrow_and_update().clone();
            self.status()
                .checks
                .0
                .lock()
                .retain(|host, _| find_site(&sites, host).is_some());
            let faults = self
                .content_faults(&Vec::from_iter(sites.iter()))
                .await
                .unwrap_or_default();
            let checks = Vec::from_iter(
                sites
                    .iter()
                    .zip(faults)
                    .filter(|(_, faults)| pin_problem(*faults).is_none())
                    .map(|(site, _)| site),
            );
            stream::iter(checks)
                .for_each_concurrent(CONCURRENT_CHECKS_MAX, |site| self.check_health(site))
                .await;
            let pause = if sites.is_empty() {
                Duration::MAX
            } else {
                CHECK_INTERVAL
            };
            let _ = timeout(pause, changes.changed()).await;
            tokio::time::sleep(CHECK_INTERVAL_MIN).await;
        }
    }

    /// Returns the faults of the content to which websites lead, also through other websites.
    pub(super) async fn content_faults(
        &self,
        sites: &[&Site],
    ) -> Result<Vec<Faults>, ClusterError> {
        let follow = |site: &&Site| {
            self.targets()
                .follow(&site.target, &site.host)
                .unwrap_or_default()
        };
        let paths = Vec::from_iter(sites.iter().map(follow));
        self.targets()
            .faults(&Vec::from_iter(paths.iter().map(String::as_str)))
            .await
    }

    /// Waits while the content of a website counts as unavailable. The count lags behind an upload that repairs it.
    pub(super) async fn wait_for_recount(&self, site: &Site) {
        let is_unavailable = |faults: Vec<Faults>| faults.iter().any(|faults| faults.unavailable);
        let recounted = async {
            while self.content_faults(&[site]).await.is_ok_and(is_unavailable) {
                self.0.next_replica_count().await;
            }
        };
        let _ = timeout(RECOUNT_TIMEOUT, recounted).await;
    }

    /// Checks the name and the content of a website, and keeps the result.
    pub(super) async fn check_health(&self, site: &Site) {
        // Kubo would search the network for the content, and its peer has no gateway.
        if !self.0.ipfs().has_member_source() || site.has_ended(wall_clock()) {
            return;
        }
        let checks = &self.status().checks.0;
        let old = checks
            .lock()
            .get(&site.host)
            .filter(|old| old.target == site.target)
            .cloned();
        let mut check = old.unwrap_or_else(|| Check {
            target: site.target.clone(),
            read: None,
            failing_since: None,
            health: SiteHealth::default(),
        });
        let examined = timeout(TARGET_TIMEOUT, Box::pin(self.examine(site, &mut check))).await;
        match examined.unwrap_or_else(|_| Err(IpfsError::Stalled(TARGET_TIMEOUT).into())) {
            Ok(()) => check.failing_since = None,
            Err(ClusterError::Ipfs(IpfsError::Denied { .. })) => {
                check.conclude(None, vec![denied()])
            }
            // After a start, the members are not connected yet.
            Err(_)
                if check
                    .failing_since
                    .get_or_insert_with(Instant::now)
                    .elapsed()
                    < CHECK_INTERVAL => {}
            Err(error) => {
                let problem = SiteProblem::new(
                    format!(
                        "the content cannot be read: {}",
                        truncate_for_error(&error.to_string())
                    ),
                    "start the peers that are down, or pin the content",
                );
                check.conclude(None, vec![problem]);
            }
        }
        checks.lock().insert(site.host.clone(), check);
    }

    async fn examine(&self, site: &Site, check: &mut Check) -> Result<(), ClusterError> {
        let scope = self
            .status()
            .gateway
            .get()
            .map_or(SearchScope::Cluster, |gateway| gateway.scope);
        let resolver = &Features::of(&self.0).names.resolver;
        let (resolved, aliases) = match resolver.resolve_with_aliases(&site.host, scope).await {
            Ok(Some(found)) => found,
            // The website has just been removed.
            Ok(None) => return Ok(()),
            Err(RequestError::Cluster(error)) => return Err(error),
            Err(error) => {
                let cause = error.to_string();
                let message = format!(
                    "the target {} leads to no content: {}",
                    site.target,
                    cause.split("; ").next().unwrap_or_default()
                );
                let hint = format!(
                    "correct the target: `ipfs-cluster-ctl site set {} TARGET`",
                    site.host
                );
                check.conclude(None, vec![SiteProblem::new(message, hint)]);
                return Ok(());
            }
        };
        let denylist = self.0.ipfs().denylist();
        let read = Some((resolved.path.clone(), denylist.version()));
        if check.read != read {
            let source = match scope {
                SearchScope::Cluster => self.0.ipfs().member_source(),
                _ => self.0.ipfs().block_source(),
            };
            let files = Files::new(&source, &resolved.path);
            let rules = files.rules(Dialect::Site).await?;
            let front = files.follow(&rules, &site.host, "/").await?;
            if let Decision::File(_, file) = &front {
                denylist.check_below(&aliases, file)?;
            }
            let problems = front_page_problem(&front)
                .into_iter()
                .chain(rule_problem(&files, &rules, &site.host).await?);
            check.conclude(read, problems.collect());
            check.health.warnings = rules.errors.warnings();
        }
        Ok(())
    }

    /// Returns the result of the checks, and the problems with the pin and with the host name.
    fn content_health(&self, site: &Site, faults: Faults) -> SiteHealth {
        let checks = self.status().checks.0.lock();
        let check = checks
            .get(&site.host)
            .filter(|check| check.target == site.target);
        let mut health = check.map(|check| check.health.clone()).unwrap_or_default();
        if let Some(problem) = pin_problem(faults) {
            health.problems = vec![problem];
        }
        if self
            .status()
            .gateway
            .get()
            .is_some_and(|gateway| gateway.hosts.contains(&site.host))
        {
            health.problems.push(SiteProblem::new(
                "the host is a name of the gateway, which shows no site",
                "remove it from gateway_hosts, or use another host",
            ));
        }
        health
    }

    /// Returns the health of a website whose content has these faults.
    pub(super) fn health(&self, site: &Site, faults: Faults) -> SiteHealth {
        let mut health = self.content_health(site, faults);
        health
            .problems
            .extend(Features::of(&self.0).https.site_problem(&site.host));
        health
    }

    /// Describes the previews, or the other websites, with a problem that has no code of its own.
    pub(in crate::features) async fn health_problem(&self, code: ProblemCode) -> Option<Finding> {
        let (all, https, noun) = (self.all(), &Features::of(&self.0).https, code.as_str());
        let sites = Vec::from_iter(all.iter().filter(|site| {
            site.preview.is_some() == (code == ProblemCode::Preview)
                && !site.has_ended(wall_clock())
        }));
        let faults = self.content_faults(&sites).await.ok()?;
        let has_code = |site: &Site, faults: &Faults| {
            (faults.denied || faults.unpinned) && target_root(&site.target).is_some()
        };
        let others = sites
            .iter()
            .zip(faults)
            .filter(|(site, faults)| !has_code(site, faults));
        let mut failing = others.filter_map(|(site, faults)| {
            let of_content = self
                .content_health(site, faults)
                .problems
                .into_iter()
                .next();
            Some((
                &site.host,
                of_content.or_else(|| https.preview_problem(site))?,
            ))
        });
        let (host, problem) = failing.next()?;
        Some(match failing.count() {
            0 => Finding::new(
                format!("{noun} {host}: {}", problem.message),
                Step::write(problem.hint.replace('`', "")),
            ),
            more => Finding::new(
                format!(
                    "{} {noun}s have problems, such as {host}: {}",
                    more + 1,
                    problem.message
                ),
                "list the problems with their next steps: ipfs-cluster-ctl site ls",
            ),
        })
    }
}

async fn rule_problem(
    files: &Files<'_>,
    rules: &Rules,
    host: &str,
) -> Result<Option<SiteProblem>, IpfsError> {
    let message = if !rules.errors.is_empty() {
        format!("rules are ignored: {}", rules.errors)
    } else if let Some(to) = files.first_missing(rules, CHECKED_RULES_MAX).await? {
        let to = truncate_for_error(&to);
        format!("a rule of _redirects shows {to}, which does not exist")
    } else if let Some(path) = files.first_loop(rules, host, CHECKED_RULES_MAX).await? {
        format!("{} redirects in a loop", truncate_for_error(&path))
    } else {
        return Ok(None);
    };
    Ok(Some(SiteProblem::new(
        message,
        "correct the rule, and deploy again",
    )))
}

impl Check {
    fn conclude(&mut self, read: Option<(String, u64)>, problems: Vec<SiteProblem>) {
        (self.read, self.health.checked, self.health.problems) = (read, true, problems);
    }
}
