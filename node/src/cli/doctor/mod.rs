//! `doctor`: checks a peer, its machine and its connections to the cluster.
//!
//! The command works while the peer runs and while it is stopped. It has a temporary peer ID and
//! changes nothing. `machine` and `files` contain the checks of this machine, and `cluster` those that
//! contact other peers. `https` checks the certificates and the gateway, and `entry_points` the access to
//! the public network.

mod cluster;
mod entry_points;
mod files;
mod https;
mod machine;

use std::{fmt, process::ExitCode};

use ipfs_cluster_control::config::Identity;
use ipfs_cluster_protocol::api::hint::split_hint;
use serde::Serialize;

use super::{CommandContext, LOCK_FILE, addresses::Addresses};

/// Exit code if a check failed.
const CHECK_FAILED: u8 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Ok,
    /// The command cannot check this.
    Note,
    /// The peer works, but its operator should know.
    Warning,
    /// The peer does not work, or will soon stop working.
    Failure,
}

/// Result of a check, printed as one line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Finding {
    check: &'static str,
    outcome: Outcome,
    text: String,
    /// Next step. Empty if there is none.
    next: String,
}

impl Finding {
    fn ok(check: &'static str, text: impl Into<String>) -> Self {
        Self::new(check, Outcome::Ok, text, "")
    }

    fn note(check: &'static str, text: impl Into<String>) -> Self {
        Self::new(check, Outcome::Note, text, "")
    }

    fn warning(check: &'static str, text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(check, Outcome::Warning, text, next)
    }

    fn failure(check: &'static str, text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(check, Outcome::Failure, text, next)
    }

    fn new(
        check: &'static str,
        outcome: Outcome,
        text: impl Into<String>,
        next: impl Into<String>,
    ) -> Self {
        Self {
            check,
            outcome,
            text: text.into(),
            next: next.into(),
        }
    }

    /// Splits an error into its text and the next step.
    fn from_error(check: &'static str, error: &impl ToString) -> Self {
        let text = error.to_string();
        let (text, next) = match split_hint(&text) {
            (text, Some(next)) => (text, next),
            (text, None) => text.rsplit_once("; ").unwrap_or((text, "")),
        };
        Self::failure(check, text, next)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match self.outcome {
            Outcome::Ok => "ok",
            Outcome::Note => "note",
            Outcome::Warning => "warn",
            Outcome::Failure => "FAIL",
        };
        write!(f, "{outcome:<6}{:<10}{}", self.check, self.text)?;
        if !self.next.is_empty() {
            write!(f, ". next: {}", self.next)?;
        }
        Ok(())
    }
}

/// Prints the findings and remembers whether a check failed.
#[derive(Debug, Default)]
struct Report {
    failed: bool,
    is_json: bool,
}

impl Report {
    fn add(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.failed |= finding.outcome == Outcome::Failure;
            match self.is_json {
                true => println!("{}", serde_json::json!(finding)),
                false => println!("{finding}"),
            }
        }
    }

    fn exit_code(&self) -> ExitCode {
        match self.failed {
            true => ExitCode::from(CHECK_FAILED),
            false => ExitCode::SUCCESS,
        }
    }
}

/// Process of the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
enum PeerProcess {
    Stopped,
    /// The process runs, but its APIs do not listen yet.
    Starting,
    Running(Box<Addresses>),
}

impl PeerProcess {
    fn find(context: &CommandContext) -> Self {
        let disk = &*context.env.disk;
        // A missing file would be created.
        let has_lock_file = disk.exists(&context.config_dir.join(LOCK_FILE));
        if !has_lock_file || context.lock().is_ok() {
            return Self::Stopped;
        }
        match Addresses::read(&context.config_dir, disk) {
            Ok(addresses) => Self::Running(Box::new(addresses)),
            Err(_) => Self::Starting,
        }
    }

    fn addresses(&self) -> Option<&Addresses> {
        match self {
            Self::Running(addresses) => Some(addresses),
            Self::Stopped | Self::Starting => None,
        }
    }
}

impl CommandContext {
    pub(super) async fn doctor(&self, is_json: bool) -> ExitCode {
        let mut report = Report {
            failed: false,
            is_json,
        };
        let process = PeerProcess::find(self);
        let (config, findings) = machine::check_config(self, &Identity::generate()).await;
        report.add(findings);
        let own_id = match Identity::load(&self.config_dir, &*self.env.disk, &self.env_vars) {
            Ok(identity) => {
                let text = format!("this is peer {}", identity.peer_id);
                report.add([Finding::ok("identity", text)]);
                Some(identity.peer_id)
            }
            Err(e) => {
                report.add([Finding::from_error("identity", &e)]);
                None
            }
        };
        report.add(machine::check_disk(&self.config_dir, config.as_ref()));
        report.add([machine::check_open_files(&process)]);
        let Some(config) = config else {
            return report.exit_code();
        };
        report.add(machine::check_store(&config, &self.env));
        report.add(files::check_owners(&self.config_dir, &config));
        report.add(https::check(&config, &self.env, &process).await);
        report.add([machine::check_ipfs(&config, &self.env, &process).await]);
        report.add(entry_points::check(&config, &self.env, &process).await);
        report.add(machine::check_ports(&config, &self.env, &process).await);
        report.add(machine::check_exposure(&config));
        report.add([machine::check_repair(&config)]);
        report.add(cluster::check(self, &config, own_id.as_ref(), &process).await);
        report.add((process == PeerProcess::Stopped).then(|| {
            Finding::new(
                "process",
                Outcome::Note,
                "the peer is not running",
                "start it",
            )
        }));
        report.exit_code()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_aligned_and_end_with_next_step() {
        let found = [
            Finding::ok("ipfs", "/ip4/127.0.0.1/tcp/5001 responds"),
            Finding::failure("secret", "peer2 has another secret", "copy it"),
            Finding::warning("exposure", "the REST API has no password", ""),
        ];
        let lines: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(
            lines,
            [
                "ok    ipfs      /ip4/127.0.0.1/tcp/5001 responds",
                "FAIL  secret    peer2 has another secret. next: copy it",
                "warn  exposure  the REST API has no password",
            ]
        );
    }

    #[test]
    fn error_is_split_into_text_and_next_step() {
        let found = Finding::from_error("config", &"cluster.secret: invalid value; use 64 digits");
        assert_eq!(found.text, "cluster.secret: invalid value");
        assert_eq!(found.next, "use 64 digits");
        assert_eq!(Finding::from_error("config", &"not found").next, "");
    }

    #[test]
    fn only_failures_change_the_exit_code() {
        let mut report = Report::default();
        report.add([
            Finding::ok("files", ""),
            Finding::warning("files", "few", "more"),
        ]);
        assert!(!report.failed);
        report.add([Finding::failure("disk", "full", "free space")]);
        report.add([Finding::ok("files", "")]);
        assert!(report.failed);
    }
}
