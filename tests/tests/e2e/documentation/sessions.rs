//! Runs the commands of the README and of the main guides as they are printed, on a terminal, and compares their output.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use ipfs_cluster_tests::{
    Peer, binary,
    cluster::loopback_env,
    dev::DevCluster,
    random_bytes,
    util::{repository, wait_until},
};

use super::{Step, steps};
use crate::{operations::line_matches, run_test};

const LIMIT: Duration = Duration::from_secs(120);
/// Address of the first peer in the pages.
const ADDRESS: &str = "/ip4/192.0.2.1/tcp/9096/p2p/PEER_ID";
/// Commands that a person repeats until the cluster has caught up.
const REPEATED: [&str; 3] = [" overview", "ctl status", " pin ls"];

/// Replaces the words that differ between runs: hashes, times, sizes and the leader. Single digits stay.
fn blur(line: &str) -> String {
    let mut words = Vec::from_iter(line.split_whitespace());
    if words.last() == Some(&"ago") || words.last() == Some(&"now") {
        words.truncate(2);
    }
    let blurred = words.iter().enumerate().map(|(at, word)| {
        let is_number = word.len() > 1 && word.starts_with(|c: char| c.is_ascii_digit());
        let is_hash = word.len() > 40 && word.chars().all(char::is_alphanumeric);
        let is_random = at > 0 && matches!(words[at - 1], "Leader:" | "--removal");
        if is_number || is_hash || is_random || word.ends_with("s)") {
            "#"
        } else {
            word
        }
    });
    Vec::from_iter(blurred).join(" ")
}

/// Terminal of a user.
struct Terminal {
    home: tempfile::TempDir,
    variables: Vec<(String, String)>,
    /// Texts of the pages, and their values on this machine.
    values: Vec<(&'static str, String)>,
}

impl Terminal {
    fn new() -> Self {
        let programs = binary::ctl().parent().unwrap().display().to_string();
        let mut terminal = Self {
            home: tempfile::tempdir().unwrap(),
            variables: Vec::new(),
            values: vec![
                (
                    "cargo run --bin ipfs-cluster-ctl --",
                    "ipfs-cluster-ctl".to_owned(),
                ),
                ("cargo sim", "ipfs-cluster-sim".to_owned()),
                // A failed job of cron fails the test.
                (
                    "|| echo \"$out\"",
                    "|| { echo \"$out\"; false; }".to_owned(),
                ),
            ],
        };
        terminal.set("PATH", &format!("{programs}:/usr/bin:/bin"));
        terminal.set("HOME", &terminal.path("").display().to_string());
        terminal
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn set(&mut self, variable: &str, value: &str) {
        self.variables.push((variable.to_owned(), value.to_owned()));
    }

    fn fill(&self, text: &str) -> String {
        let values = self.values.iter();
        values.fold(text.to_owned(), |text, (printed, value)| {
            text.replace(printed, value)
        })
    }

    /// Types a command, and `y` for its confirmation. Returns its output, which is an error unless it exits with 0.
    fn enter(&self, command: &str) -> Result<String, String> {
        let line = format!("stty cols 120 rows 50 -echo; {}", self.fill(command));
        let mut script = Command::new("script");
        script
            .args(["-qec", &line, "/dev/null"])
            .current_dir(self.home.path());
        script
            .env_clear()
            .envs(self.variables.clone())
            .env("NO_COLOR", "1");
        let mut script = script
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut keyboard = script.stdin.take().unwrap();
        if command.contains(" init ") {
            keyboard.write_all(b"y\n").unwrap();
        }
        let output = script.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).replace('\r', "\n");
        output.status.success().then(|| text.clone()).ok_or(text)
    }

    /// Checks that the output has the printed lines in their order. `…` stands for any text.
    fn check(&self, step: &Step) -> Result<(), String> {
        let output = self.enter(&step.command)?;
        let mut lines = output.lines().map(blur);
        for wanted in step
            .output
            .iter()
            .filter(|line| !matches!(line.as_str(), "" | "…"))
        {
            let template = blur(&self.fill(wanted)).replace('…', "*");
            if !lines.any(|line| line_matches(&line, &template)) {
                return Err(format!("no line {wanted:?} in:\n{output}"));
            }
        }
        Ok(())
    }

    async fn run(&mut self, steps: &[Step]) {
        assert!(!steps.is_empty());
        for step in steps {
            if let Some(assignment) = self.fill(&step.command).strip_prefix("export ") {
                let (variable, value) = assignment.split_once('=').unwrap();
                self.set(variable, value);
            } else if REPEATED.iter().any(|part| step.command.contains(part)) {
                wait_until(&step.command, LIMIT, || {
                    std::future::ready(self.check(step))
                })
                .await;
            } else if let Err(error) = self.check(step) {
                panic!("{}: {error}", step.command);
            }
        }
    }

    /// Starts the cluster of a printed `dev` command.
    async fn start_dev(&mut self, command: &str) -> DevCluster {
        let mut words = command.split_whitespace().take_while(|word| *word != "#");
        assert!(words.any(|word| word == "dev"), "{command}");
        let cluster = DevCluster::start(&Vec::from_iter(words));
        let host = cluster.peers[0].host();
        self.set("IPFS_CLUSTER_HOST", host);
        // The pages use the default address, which an undo does not repeat.
        let undo = format!("days: ipfs-cluster-ctl --host '{host}'");
        self.values.push(("days: ipfs-cluster-ctl", undo));
        // A person needs longer for the next command than the peers need to become voters.
        let has_voters =
            || std::future::ready(self.enter("ipfs-cluster-ctl overview | grep '3 of 3 voters'"));
        wait_until("three voters", LIMIT, has_voters).await;
        cluster
    }

    /// Takes the secret and the address from the invitation of a peer.
    fn learn_invitation(&mut self, dir: &Path) {
        let text = self.enter(&format!(
            "ipfs-cluster-service --config '{}' invite",
            dir.display()
        ));
        let text = text.unwrap();
        let word_after = |start: &str| {
            let (_, rest) = text.split_once(start).unwrap();
            rest.split_whitespace().next().unwrap().to_owned()
        };
        let secret = word_after("CLUSTER_SECRET=");
        self.values.extend([
            ("=SECRET", format!("={secret}")),
            (" SECRET", format!(" {secret}")),
            (ADDRESS, word_after("--bootstrap ")),
        ]);
    }
}

#[test]
fn commands_of_the_readme_work() {
    run_test(async {
        let (mut terminal, mut steps) = (Terminal::new(), steps("README.md", None));
        let cluster = terminal.start_dev(&steps.remove(0).command).await;
        // This command runs the present test.
        assert!(
            steps
                .remove(0)
                .command
                .starts_with("cargo test --workspace")
        );
        terminal
            .enter(&format!("cp -r '{}/docs' .", repository().display()))
            .unwrap();
        terminal.learn_invitation(&cluster.peers[0].dir);
        terminal.set("IPFS_CLUSTER_PATH", cluster.peers[0].dir.to_str().unwrap());
        let mut simulation = steps.pop().unwrap();
        terminal.run(&steps).await;
        terminal.enter("diff -r docs copy-of-docs").unwrap();
        if cfg!(all(target_arch = "x86_64", target_env = "gnu")) {
            // The events of a seed change with the build.
            simulation
                .output
                .retain(|line| !line.contains(|c: char| c.is_ascii_digit()));
            terminal.run(&[simulation]).await;
        }
    });
}

#[test]
fn first_steps_survive_a_lost_peer() {
    run_test(async {
        let (mut terminal, steps) = (Terminal::new(), steps("docs/start/first-steps.md", None));
        let cluster = terminal.start_dev(&steps[0].command).await;
        terminal
            .values
            .push(("PID", cluster.peers[2].pid.to_string()));
        terminal.run(&steps[1..]).await;
    });
}

/// The test takes the part of the package and of systemd, and keeps the peers off the public network.
#[test]
fn three_machines_form_a_cluster() {
    const START: &str = "systemctl enable --now ipfs-cluster";
    let section = |heading| steps("docs/deploy/three-machines.md", Some(heading));
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let variables = |name: &str| {
            let mut variables = loopback_env(name);
            variables.retain(|(variable, _)| variable != "CLUSTER_SECRET");
            variables
        };
        let mut peers = ["peer1", "peer2", "peer3"]
            .map(|name| Peer::init(name, &temp.path().join(name), variables(name)));
        let [start, invite] = &section("3. Start the first peer")[..] else {
            panic!()
        };
        assert_eq!(
            [&start.command, &invite.command],
            [START, "ipfs-cluster-service invite"]
        );
        let first = peers[0].dir.clone();
        peers[0].spawn(&[]);
        peers[0].wait_ready().await;

        for peer in &mut peers[1..] {
            let mut root = Terminal::new();
            root.learn_invitation(&first);
            root.variables.splice(0..0, variables(&peer.name));
            root.values.extend([
                ("/var/lib/ipfs-cluster", peer.dir.display().to_string()),
                ("/etc/ipfs-cluster", root.path("etc").display().to_string()),
                ("=autoclient", "=none".to_owned()),
                (START, "true".to_owned()),
            ]);
            for command in &invite.output {
                root.enter(command).unwrap();
            }
            let environment = fs::read_to_string(root.path("etc/environment")).unwrap();
            let (variable, value) = environment.trim_end().split_once('=').unwrap();
            peer.set_env(variable, value);
            peer.spawn(&[]);
            peer.wait_ready().await;
        }

        let mut root = Terminal::new();
        root.set(
            "IPFS_CLUSTER_HOST",
            &format!("127.0.0.1:{}", peers[2].rest_port()),
        );
        root.run(&section("5. Check the cluster")).await;
        let mut laptop = Terminal::new();
        laptop.learn_invitation(&first);
        laptop.run(&section("6. Connect your own computer")).await;
    });
}

#[test]
fn guides_for_content_and_backups_work() {
    run_test(async {
        let mut terminal = Terminal::new();
        let _cluster = terminal.start_dev("dev").await;
        for dir in ["photos", "pictures"].map(|name| terminal.path(name)) {
            fs::create_dir_all(dir.join("trips")).unwrap();
            for (name, content) in [
                (".index", b"1\n".to_vec()),
                ("notes.txt", b"Rome, May 2026\n".to_vec()),
                ("cat.jpg", random_bytes(1_800_000)),
                ("trips/rome.jpg", random_bytes(2_400_000)),
            ] {
                fs::write(dir.join(name), content).unwrap();
            }
        }
        terminal.values.extend([
            ("/srv/pictures", "pictures".to_owned()),
            ("/mnt/copy", "saved".to_owned()),
            ("@2026-01-27", "@$(date -u +%F)".to_owned()),
            // This CID contains its content.
            ("survey CID", "survey bafkqabtimvwgy3yk".to_owned()),
        ]);
        terminal.run(&steps("docs/store/add.md", None)).await;
        terminal
            .enter("ipfs-cluster-ctl pin rm survey && ipfs-cluster-ctl trash empty --yes")
            .unwrap();
        terminal
            .run(&steps(
                "docs/store/copies.md",
                Some("Change an existing pin"),
            ))
            .await;
        for page in ["store/delete", "store/folders", "operate/backup"] {
            terminal.run(&steps(&format!("docs/{page}.md"), None)).await;
        }
        terminal
            .enter("cmp rome.jpg pictures/trips/rome.jpg")
            .unwrap();
    });
}
