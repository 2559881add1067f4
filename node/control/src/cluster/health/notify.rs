//! Sends a message when a problem begins and ends, and a heartbeat.
//!
//! Among the connected members with the same URL, the one with the smallest ID sends. The others pass it
//! their problems, and learn what it has sent. So a message needs no quorum, and the next member continues
//! after a crash. A member that fails to send steps aside for some time.
//!
//! A crash just after a message can repeat it. Both sides of a partition report what they see.

mod hooks;
mod outbox;

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        input::printable,
        overview::{Problem, ProblemCode, Severity},
    },
    id::PeerId,
    rpc::{Notice, Notices, RpcRequest, RpcResponse},
};
use ipfs_cluster_runtime::{
    env::{Env, wall_clock},
    saved_file::SavedFile,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::{
    hooks::{HEARTBEAT_KEY, Hooks, URL_KEY},
    outbox::Outbox,
};
use crate::{
    cluster::{Cluster, ClusterError},
    config::Config,
    monitor::OwnProblem,
};

/// Name of the file in the data directory with the sent notices.
const FILE_NAME: &str = "notified";
/// Pause between two rounds, and time that a member has to respond.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which the problems of another member count.
const VIEW_AGE_MAX: Duration = Duration::from_secs(8);
/// Maximum number of members whose problems count.
const VIEWS_MAX: usize = 256;
/// Time after a failure in which another member can send.
const RETRY_DELAY: Duration = Duration::from_secs(20);

/// Part of a [`Cluster`] that sends notifications.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    hooks: OnceLock<Hooks>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    outbox: Outbox,
    /// Problems that other members see, with the time of their arrival.
    views: BTreeMap<PeerId, (Instant, Vec<Problem>)>,
    /// End of the last round. A peer whose rounds hang must not take over.
    round_at: Option<Instant>,
    /// Last failure of a message that is still due.
    failure: Option<(Instant, String)>,
    /// Whether this peer sends the heartbeat.
    beats: bool,
    /// Error of the last heartbeat. The other members then send it, too.
    beat_error: Option<String>,
}

impl State {
    /// Returns the key of a URL that fails, and the error.
    fn error(&self) -> Option<(&str, &String)> {
        let beat = self
            .beat_error
            .as_ref()
            .filter(|_| self.beats)
            .map(|error| (HEARTBEAT_KEY, error));
        self.failure
            .as_ref()
            .map(|(_, error)| (URL_KEY, error))
            .or(beat)
    }

    fn can_send(&self) -> bool {
        self.round_at.is_some_and(|at| at.elapsed() < RETRY_DELAY)
            && self
                .failure
                .as_ref()
                .is_none_or(|(at, _)| at.elapsed() >= RETRY_DELAY)
    }
}

impl Notifier {
    pub(crate) fn respond(&self, theirs: Notices) -> RpcResponse {
        let mut state = self.state.lock();
        let urls = self.hooks.get().map(Hooks::fingerprints);
        let Some((_, heartbeat)) = urls.filter(|urls| urls.0 == theirs.urls.0 && state.can_send())
        else {
            return RpcResponse::Bool(false);
        };
        state.outbox.merge(theirs.sent, wall_clock());
        if state.views.len() < VIEWS_MAX {
            state
                .views
                .insert(theirs.from, (Instant::now(), theirs.problems));
        }
        RpcResponse::Notices(
            state.outbox.sent(),
            heartbeat == theirs.urls.1 && state.beat_error.is_none(),
        )
    }
}

impl Cluster {
    /// Sends the notifications until the peer stops.
    #[doc(hidden)]
    pub fn run_notifications(self, config: &Config, env: &Env) -> BoxFuture<'static, ()> {
        let Some(hooks) = Hooks::new(config, env) else {
            return Box::pin(std::future::pending());
        };
        let (env, interval) = (env.clone(), config.notifications.heartbeat_interval);
        Box::pin(async move {
            let hooks = self.0.notifier.hooks.get_or_init(|| hooks);
            tokio::join!(
                self.send_messages(hooks, &env),
                self.send_heartbeats(hooks, interval)
            );
        })
    }

    /// Sends a test to the configured URLs, and returns their keys.
    #[doc(hidden)]
    pub async fn test_notifications(&self) -> Result<Vec<String>, ClusterError> {
        let name = &self.0.settings.peer_name;
        let hooks = self.0.notifier.hooks.get().ok_or_else(|| {
            let hint = format!("set {URL_KEY} in service.json of all peers, and restart them");
            ClusterError::Invalid(Reason::new(
                format!("{name} has no URL for notifications"),
                hint,
            ))
        })?;
        let mut reached = Vec::new();
        for (key, result) in [
            (URL_KEY, hooks.send_test(&self.title().await).await),
            (HEARTBEAT_KEY, hooks.beat().await),
        ] {
            let failed = |e| {
                ClusterError::Unavailable(Reason::new(
                    format!("{name} failed to send to {key}: {e}"),
                    "check the URL, and that the peer can reach it",
                ))
            };
            reached.extend(result.map_err(failed)?.then(|| key.to_owned()));
        }
        Ok(reached)
    }

    /// Returns the title of the messages. It has the name of the oldest member, so that all senders use the same one.
    async fn title(&self) -> String {
        // A disk that hangs must not stop the message.
        let members = timeout(ROUND_INTERVAL, self.members()).await;
        let oldest = members
            .iter()
            .flatten()
            .flatten()
            .find(|member| !member.name.is_empty());
        let name = oldest.map_or(&self.0.settings.peer_name, |member| &member.name);
        format!("IPFS cluster of {}", printable(name))
    }

    async fn send_heartbeats(&self, hooks: &Hooks, interval: Duration) {
        loop {
            // Silence also tells that messages fail.
            let is_due = |state: &State| state.beats && state.can_send() && state.failure.is_none();
            if !is_due(&self.0.notifier.state.lock()) {
                sleep(ROUND_INTERVAL / 4).await;
                continue;
            }
            let error = hooks.beat().await.err();
            let pause = if error.is_some() {
                interval.min(RETRY_DELAY)
            } else {
                interval
            };
            self.0.notifier.state.lock().beat_error = error;
            sleep(pause).await;
        }
    }

    async fn send_messages(&self, hooks: &Hooks, env: &Env) {
        let state = &self.0.notifier.state;
        let path = self.0.consensus.data_dir().path().join(FILE_NAME);
        let (file, sent) = SavedFile::<Vec<Notice>>::open(path, "notifications", env).await;
        state.lock().outbox.merge(sent, wall_clock());
        loop {
            state.lock().round_at = Some(Instant::now());
            sleep(ROUND_INTERVAL).await;
            let due = self.due_notices(hooks).await;
            if !due.is_empty() {
                let members = self
                    .0
                    .consensus
                    .members()
                    .borrow()
                    .members
                    .keys()
                    .cloned()
                    .collect();
                match hooks.send(&self.title().await, &due, &members).await {
                    Ok(_) => state.lock().outbox.merge(due, wall_clock()),
                    Err(error) => state.lock().failure = Some((Instant::now(), error)),
                }
            }
            let problem = state.lock().error().map(|(key, error)| {
                let message = format!(
                    "{} fails to send to {key}: {error}",
                    self.0.settings.peer_name
                );
                OwnProblem::new(
                    Severity::Warning,
                    message,
                    "check the URL, then test it: ipfs-cluster-ctl health notify",
                )
            });
            self.0
                .monitor
                .report_problem(ProblemCode::Notifications, problem);
            let sent = state.lock().outbox.sent();
            // A hung disk must not prevent the message about it.
            let _ = timeout(ROUND_INTERVAL, file.save(sent)).await;
        }
    }

    /// Returns the notices that this peer has to send now.
    async fn due_notices(&self, hooks: &Hooks) -> Vec<Notice> {
        let own = self.recent_problems().await;
        let delegated = self.delegate(hooks, &own).await;
        let state = &mut *self.0.notifier.state.lock();
        state.views.retain(|_, (at, _)| at.elapsed() < VIEW_AGE_MAX);
        state.beats = delegated != Some(true);
        let others = state.views.values().flat_map(|(_, problems)| problems);
        let due = state.outbox.update(&own, others, wall_clock());
        if state.outbox.is_empty() {
            state.failure = None;
        }
        if delegated.is_some() || !state.can_send() {
            state.outbox.postpone();
            return Vec::new();
        }
        due
    }

    /// Finds another member that sends the messages. Returns whether it sends the heartbeat, too.
    async fn delegate(&self, hooks: &Hooks, problems: &[Problem]) -> Option<bool> {
        let (state, local) = (&self.0.notifier.state, &self.0.local_peer);
        let (members, can_send) = (
            self.member_watch().borrow().clone(),
            state.lock().can_send(),
        );
        for peer in members.members.keys() {
            if !self.0.net.is_connected(peer) || can_send && peer > local {
                continue;
            }
            let notices = Notices {
                from: local.clone(),
                urls: hooks.fingerprints(),
                problems: problems.to_vec(),
                sent: state.lock().outbox.sent(),
            };
            let response = timeout(
                ROUND_INTERVAL,
                self.call(peer, RpcRequest::Notices(Box::new(notices))),
            );
            if let Ok(Ok(RpcResponse::Notices(sent, beats))) = response.await {
                state.lock().outbox.merge(sent, wall_clock());
                return Some(beats);
            }
        }
        None
    }
}
