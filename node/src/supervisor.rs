//! Runs a peer in its directory, for the library and for `ipfs-cluster-service daemon`. Not a stable
//! interface.
//!
//! A task owns the peer and the lock. The task stops the peer on request, after a failure and after
//! its removal, also if the program never calls `wait`.

use std::time::Duration;

use ipfs_cluster_consensus::Consensus;
use ipfs_cluster_control::config::{Config, LoadedConfig};
use ipfs_cluster_runtime::env::Env;
use ipfs_cluster_servers::IncomingConnections;
use tokio::{runtime::Handle, sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    PeerError,
    directory::{
        self, DirectoryLock,
        addresses::{self, Addresses as AddressesFile},
        removal::{self, Removal},
    },
    peer::{self, Addresses, ExitReason, RunningPeer, StartError, StartOptions},
};

/// Time for which a removed peer still responds, so that waiting clients learn of the removal.
const REMOVED_STOP_DELAY: Duration = Duration::from_secs(2);

/// Result of a peer that has stopped: `Ok` if it stopped on request.
type Exit = Result<(), ExitReason>;

/// Handle of the task. Dropping the handle stops the peer in the background.
#[derive(Debug)]
pub struct Supervisor {
    addresses: Addresses,
    /// Whether the peer can become ready without the start of another peer.
    pub(crate) has_quorum: bool,
    stop: CancellationToken,
    exit: watch::Receiver<Option<Exit>>,
}

impl Supervisor {
    /// Starts a peer in a locked directory. The REST API also serves `connections`.
    pub async fn start(
        lock: DirectoryLock,
        loaded: LoadedConfig,
        env: Env,
        options: StartOptions,
        connections: Option<IncomingConnections>,
    ) -> Result<Self, PeerError> {
        let config = log_notices(loaded);
        let (dir, disk) = (&config.dir, &*env.disk);
        if !options.start_empty {
            directory::check_go_state(dir, disk)?;
        }
        removal::check_start(dir, disk, removal::NextStart::of(&options))?;
        addresses::remove_stale(dir, disk);
        let was_member = directory::is_member(dir, disk);
        let mut running = start_peer(config.clone(), env.clone(), options).await?;
        if let Some(connections) = connections {
            running.serve_rest(connections);
        }
        let file = AddressesFile::of(&running, &config);
        let published = Removal::delete(dir, disk);
        let published = published.and_then(|()| file.publish(dir, &running.env().disk));
        let published = match published {
            Ok(published) => published,
            Err(e) => {
                Box::pin(running.shutdown()).await;
                return Err(PeerError::of_file(dir.clone())(e));
            }
        };
        let (stop, (exited, exit)) = (CancellationToken::new(), watch::channel(None));
        let members = running.consensus().members().borrow().members.len();
        let supervisor = Self {
            addresses: running.addresses(),
            has_quorum: !was_member || members == 1,
            stop: stop.clone(),
            exit,
        };
        tokio::spawn(async move {
            let reason = stop.run_until_cancelled(run(&mut running, &file)).await;
            drop(published);
            let exit = Box::pin(stop_peer(running, reason, &config, &env)).await;
            drop(lock);
            exited.send_replace(Some(exit));
        });
        Ok(supervisor)
    }

    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Asks the peer to stop.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Waits until the peer has stopped and released its directory. Cancel-safe.
    pub async fn wait(&self) -> Exit {
        let mut exit = self.exit.clone();
        let exit = exit.wait_for(Option::is_some).await.ok();
        let aborted = || {
            Err(ExitReason::Failed(
                "the task of the peer was aborted".to_owned(),
            ))
        };
        exit.and_then(|exit| exit.clone()).unwrap_or_else(aborted)
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts a peer. A failed or canceled start leaves no task behind, so that the process can try again.
async fn start_peer(
    config: Config,
    env: Env,
    options: StartOptions,
) -> Result<RunningPeer, StartError> {
    let mut unfinished = UnfinishedStart(None);
    let started = peer::start_and_report(config, env, options, &mut unfinished.0).await;
    if let Some(consensus) = unfinished.0.take().filter(|_| started.is_err()) {
        consensus.shutdown().await;
    }
    started
}

/// Stops the consensus of a canceled start.
struct UnfinishedStart(Option<Consensus>);

impl Drop for UnfinishedStart {
    fn drop(&mut self) {
        if let (Some(consensus), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(async move { consensus.shutdown().await });
        }
    }
}

/// Logs the warnings and notes about a configuration.
fn log_notices(loaded: LoadedConfig) -> Config {
    for warning in &loaded.warnings {
        tracing::warn!(%warning, "check configuration");
    }
    for note in &loaded.notes {
        tracing::info!(%note, "read configuration");
    }
    loaded.config
}

/// Logs when the peer is ready, and waits until it cannot or must not continue.
async fn run(running: &mut RunningPeer, addresses: &AddressesFile) -> ExitReason {
    let ready = running.wait_until_ready();
    tokio::select! {
        biased;
        exit = running.wait() => return exit,
        () = ready => addresses.log_ready(),
    }
    running.wait().await
}

/// Stops a peer, and moves the state of a former member aside. With `leave_on_shutdown`, a peer
/// that stops on request first leaves its cluster.
async fn stop_peer(
    running: RunningPeer,
    reason: Option<ExitReason>,
    config: &Config,
    env: &Env,
) -> Exit {
    let is_removed = reason == Some(ExitReason::Removed);
    let mut has_left = false;
    if is_removed {
        sleep(REMOVED_STOP_DELAY).await;
    } else if reason.is_none() && config.cluster.leave_on_shutdown {
        let left = running.leave().await;
        let left = left.inspect_err(|e| tracing::warn!(error = %e, "failed to leave the cluster"));
        has_left = left.is_ok();
    }
    running.shutdown().await;
    if is_removed || has_left {
        match has_left {
            true => tracing::info!("left the cluster"),
            false => tracing::info!("removed from the cluster"),
        }
        let backup = directory::retire_state(config, env, has_left).await;
        let backup =
            backup.map_err(|e| ExitReason::Failed(format!("failed to move the state: {e}")))?;
        tracing::info!(path = %backup.display(), "moved state to backup");
    }
    reason.map_or(Ok(()), Err)
}
