//! `follow`: keeps a copy of the pins in a catalog.
//!
//! The running process holds the lock of the directory. It tells `--status` its state through the files of
//! [`status`].

mod export;
mod progress;
mod status;

use std::{io, process::ExitCode, time::Duration};

use ipfs_cluster_control::{
    config::follower::FollowerConfig, features::catalogs::follower::CatalogFollower,
};
use ipfs_cluster_protocol::{
    api::input::{clean_value, printable},
    units::format_size,
};
use ipfs_cluster_runtime::env::{Env, real};
use sd_notify::NotifyState;
use tokio::time::{MissedTickBehavior, interval};

use self::{progress::Progress, status::StatusFiles};
use super::{
    CommandContext, CommandError,
    args::Follow,
    daemon::{Signals, extend_start_timeout, notify_systemd},
    recover::OwnerGuard,
};

const LOCK_FILE: &str = "follow.lock";
/// Interval of the progress and of the files for `--status`.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Exit code of a command that has worked and found a problem.
const PROBLEM_FOUND: u8 = 4;

fn failed(error: impl ToString) -> CommandError {
    CommandError::new("following", printable(&error.to_string()))
}

/// Returns the advice for an embedded node whose disk ends before `max_size`.
async fn disk_warning(follower: &CatalogFollower, config: &FollowerConfig) -> Option<String> {
    let node = config.kubo.is_none().then(|| follower.ipfs())?;
    let used = node.repo_stat().await.ok()?.repo_size;
    let fitting = used.saturating_add(node.free_space().await.ok()?);
    (fitting < config.max_size).then(|| {
        format!(
            "the disk can store only {}, and the follower may fill it; lower --max-size",
            format_size(fitting)
        )
    })
}

/// Follower with the lock of its directory.
struct Opened {
    follower: CatalogFollower,
    /// Has reserves, with which the follower can store a lower size and unpin on a full disk.
    env: Env,
    _lock: Box<dyn Send + Sync>,
}

impl CommandContext {
    pub(super) async fn follow(&self, args: &Follow) -> Result<ExitCode, CommandError> {
        let _owner = OwnerGuard::new(&self.config_dir);
        if args.status {
            return self.follow_status(args).await;
        }
        let Some(dir) = &args.export else {
            return self.run_follower(args).await;
        };
        let config = self.follower_config(&[])?;
        let opened = self.open_follower(config.clone()).await?;
        let exported = export::write(&opened.follower, &config, dir).await;
        opened.follower.shutdown().await;
        exported
    }

    fn follower_config(&self, flags: &[(&str, &str)]) -> Result<FollowerConfig, CommandError> {
        FollowerConfig::load(&self.config_dir, &*self.env.disk, &self.env_vars, flags)
            .map_err(failed)
    }

    async fn open_follower(&self, config: FollowerConfig) -> Result<Opened, CommandError> {
        let (dir, disk) = (&self.config_dir, &self.env.disk);
        let path = dir.join(LOCK_FILE);
        let lock = disk.create_dir_all(dir).and_then(|()| disk.lock(&path));
        let _lock = lock.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => failed(format_args!(
                "a follower already runs in {}; stop it first, or see it with --status",
                dir.display()
            )),
            _ => failed(format_args!(
                "{}: {error}; name another directory with --config",
                dir.display()
            )),
        })?;
        let env = self
            .env
            .with_reserves([dir.clone(), config.embedded.repo_folder.clone()]);
        let follower = Box::pin(CatalogFollower::open(config, &env))
            .await
            .map_err(failed)?;
        Ok(Opened {
            follower,
            env,
            _lock,
        })
    }

    async fn run_follower(&self, args: &Follow) -> Result<ExitCode, CommandError> {
        let flags = [
            ("address", &args.address),
            ("ipfs", &args.ipfs),
            ("max_size", &args.max_size),
            ("share", &args.share),
            ("keep_removed", &args.keep_removed),
        ];
        // Units and containers pass the variables of unused flags as empty ones.
        let flags = flags
            .iter()
            .filter_map(|(key, text)| Some((*key, clean_value(text.as_ref()?))));
        let mut config =
            self.follower_config(&Vec::from_iter(flags.filter(|(_, text)| !text.is_empty())))?;
        config.adopts = args.adopt;
        let mut signals = Signals::listen().map_err(failed)?;
        if let Err(error) = real::raise_open_file_limit() {
            tracing::debug!(%error, "failed to raise limit of open files");
        }
        let opened = tokio::select! {
            biased;
            () = signals.next() => return Ok(ExitCode::SUCCESS),
            opened = self.open_follower(config.clone()) => opened?,
            never = extend_start_timeout() => match never {},
        };
        let follower = &opened.follower;
        let result = async {
            config.save(&*opened.env.disk).map_err(failed)?;
            config
                .warnings
                .extend(disk_warning(follower, &config).await);
            notify_systemd(NotifyState::Ready);
            let (mut progress, mut files) =
                (Progress::start(&config), StatusFiles::new(&self.config_dir));
            let reports = async {
                let (status, mut ticks) = (follower.status(), interval(REPORT_INTERVAL));
                ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
                loop {
                    ticks.tick().await;
                    let status = status.borrow().clone();
                    progress.show(&status);
                    files.update(follower, &status).await;
                }
            };
            let result = tokio::select! {
                biased;
                () = signals.next() => Ok(ExitCode::SUCCESS),
                error = follower.run() => Err(failed(error)),
                never = reports => never,
            };
            files.write_status(&follower.status().borrow());
            result
        };
        let result = Box::pin(result).await;
        notify_systemd(NotifyState::Stopping);
        opened.follower.shutdown().await;
        result
    }
}
