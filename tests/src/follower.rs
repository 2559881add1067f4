//! Runs `ipfs-cluster-service follow` as a process that contacts only loopback.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use serde_json::Value;
use tempfile::TempDir;

use crate::{binary, wait_until};

/// Time in which a new pin reaches a follower, with a margin for a busy machine.
const LIMIT: Duration = Duration::from_secs(150);

/// Follower with its own home directory.
#[derive(Debug)]
pub struct Follower {
    home: TempDir,
    vars: Vec<(String, String)>,
    child: Option<Child>,
}

impl Default for Follower {
    fn default() -> Self {
        let (home, vars, child) = (tempfile::tempdir().unwrap(), Vec::new(), None);
        let mut follower = Self { home, vars, child };
        follower.set_env("CLUSTER_EMBEDDED_ROUTING_TYPE", "none");
        follower.set_env(
            "CLUSTER_EMBEDDED_SWARMLISTENMULTIADDRESS",
            "/ip4/127.0.0.1/tcp/0",
        );
        follower
    }
}

impl Follower {
    pub fn set_env(&mut self, variable: &str, value: &str) {
        self.vars.push((variable.to_owned(), value.to_owned()));
    }

    pub fn dir(&self) -> PathBuf {
        self.home.path().join(".ipfs-cluster-follow")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary::service());
        command
            .env_clear()
            .envs(self.vars.iter().cloned())
            .env("HOME", self.home.path());
        command.arg("follow").args(args).stdin(Stdio::null());
        command
    }

    /// Runs a command that ends by itself. Returns its exit code and all of its output.
    pub fn run(&self, args: &[&str]) -> (i32, String) {
        let output = self.command(args).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code().unwrap(), text)
    }

    /// Kills the process, and starts it with these arguments. It asks for the record at once.
    pub fn start(&mut self, args: &[&str]) {
        self.kill();
        let _ = fs::remove_file(self.dir().join("status.json"));
        let log = File::create(self.home.path().join("log")).unwrap();
        self.child = Some(self.command(args).stderr(log).spawn().unwrap());
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().unwrap().id()
    }

    /// Returns the output of the process since its start.
    pub fn log(&self) -> String {
        fs::read_to_string(self.home.path().join("log")).unwrap_or_default()
    }

    /// Waits until the output of `--status` contains a text, and returns the output.
    pub async fn until_status(&self, text: &str) -> String {
        wait_until(text, LIMIT, || async {
            let status = self.run(&["--status"]).1;
            match status.contains(text) {
                true => Ok(status),
                false => Err(format!("{status}\n{}", self.log())),
            }
        })
        .await
    }

    /// Waits until the follower has exactly these pins, and wants no others.
    pub async fn until_pinned(&self, cids: &[&str]) {
        let mut expected = cids.to_vec();
        expected.sort_unstable();
        wait_until("pins of the follower", LIMIT, || async {
            let status: Value =
                serde_json::from_str(&self.run(&["--status", "--json"]).1).unwrap_or_default();
            let counts = ["selected", "pinned", "kept"].map(|key| status["pins"][key].as_u64());
            let count = Some(cids.len() as u64);
            // Without a running process, the list would take the lock of the directory.
            let is_done = status["running"] == true && counts == [count, count, Some(0)];
            match is_done && self.pins("pinned") == expected {
                true => Ok(()),
                false => Err(format!("{status}\n{}", self.log())),
            }
        })
        .await;
    }

    /// Returns the sorted CIDs that have a state in `--status --list`.
    pub fn pins(&self, state: &str) -> Vec<String> {
        let list = self.run(&["--status", "--list"]).1;
        let lines = list
            .lines()
            .map(|line| Vec::from_iter(line.split_whitespace()));
        let lines = lines.filter(|words| words.get(1) == Some(&state));
        let mut cids = Vec::from_iter(lines.map(|words| words[0].to_owned()));
        cids.sort();
        cids
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.kill();
    }
}
