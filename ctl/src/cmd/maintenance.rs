//! `peers cordon|uncordon|drain`, `peers rm` with its options, and `repair`.

use std::{io::IsTerminal, time::Duration};

use clap::Subcommand;
use indicatif::ProgressBar;
use ipfs_cluster_protocol::{
    api::steps::{Unplaced, make_room},
    api::{
        health::{RepairPeer, RepairReport},
        overview::{Overview, OverviewPeer, PeerState, Problem, ProblemCode},
    },
    id::PeerId,
    units::format_count,
};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::{
    CommandContext,
    flags::parse_duration,
    peer_names::{members, resolve_peer},
    status::progress_bar,
};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{
        Encoding,
        maintenance::{Cordon, DrainPreview, RepairStatus, drain_progress},
        table::{peer_label, printable},
    },
};

/// Interval between two checks of a drain.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time until the responses of the contacted peer contain a drain.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two lines about a drain, if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(60);
/// Time after which the command no longer waits for pins that no peer can store, or for a response.
pub(super) const STUCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which the command no longer waits for pins that other peers fail to fetch.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between two checks whether the contacted peer is still a member. A removed peer only
/// responds for two more seconds.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Time without a response after which the contacted peer counts as stopped during its removal.
const STOPPED_TIMEOUT: Duration = Duration::from_secs(15);
/// Next step if damage keeps pins from moving.
const REPAIR_DAMAGE: &str = "repair the damaged copies with `ipfs-cluster-ctl verify --wait`";

#[derive(Debug, Subcommand)]
pub(crate) enum RepairArgs {
    /// Show why pins are copied to other peers, and the progress
    Status,
    /// Pause all repair, also of pins with a single copy
    Pause {
        /// Resume the repair after this time, such as 30m; at most 24h
        #[arg(long = "for", value_name = "DURATION")]
        duration: String,
    },
    /// Resume the repair
    Resume {
        /// Continue the repair although too many peers are down, until these peers are up again
        #[arg(short, long)]
        force: bool,
    },
}

/// Flags of commands that move the pins of a peer.
#[derive(Debug, clap::Args)]
pub(crate) struct DrainFlags {
    /// Only show how long this takes, and which pins cannot move
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Wait until the pins have moved
    #[arg(long)]
    pub(super) wait: bool,
    /// Stop waiting after this time, such as 2h
    #[arg(long, requires = "wait", value_name = "DURATION")]
    wait_timeout: Option<String>,
}

impl DrainFlags {
    /// Returns whether the command only shows its effects.
    pub(super) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Returns the time limit of `--wait`.
    pub(super) fn timeout(&self) -> Result<Option<Duration>, CommandError> {
        let parse = |text| parse_duration("parsing wait-timeout", text);
        self.wait_timeout.as_deref().map(parse).transpose()
    }
}

/// Goal of a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DrainGoal {
    /// The peer has no pins.
    Empty,
    /// The peer is not a member.
    Removed,
}

impl CommandContext {
    pub(super) async fn cordon(
        &self,
        peer: &str,
        duration: Option<&str>,
    ) -> Result<ExitReason, CommandError> {
        let parse = |text| parse_duration("parsing the duration", text);
        let duration = duration.map(parse).transpose()?;
        let id = resolve_peer(&self.client, peer).await?;
        let cordoned = self.client.peer_cordon(&id, duration).await?;
        let impact = match self.encoding {
            Encoding::Text if cordoned.is_up() => Some(self.client.peer_impact(&id).await),
            _ => None,
        };
        let known = impact.as_ref().and_then(|impact| impact.as_ref().ok());
        self.encoding.print(&Cordon {
            peer: &cordoned,
            impact: known.map(|impact| &impact.if_stopped),
            duration,
        })?;
        // The peer is cordoned even if the effects of a stop are unknown.
        if let Some(Err(e)) = impact {
            eprintln!("failed to estimate the effects of a stop: {e}");
        }
        Ok(ExitReason::Success)
    }

    pub(super) async fn uncordon(&self, peer: &str) -> Result<ExitReason, CommandError> {
        let id = resolve_peer(&self.client, peer).await?;
        let member = self.client.peer_uncordon(&id).await?;
        self.print_member(&member, "receives new pins again")?;
        Ok(ExitReason::Success)
    }

    pub(super) async fn drain(
        &self,
        peer: &str,
        flags: &DrainFlags,
    ) -> Result<ExitReason, CommandError> {
        let timeout = flags.timeout()?;
        let id = resolve_peer(&self.client, peer).await?;
        if flags.dry_run {
            return self.preview_drain(&id, DrainGoal::Empty).await;
        }
        let member = self.client.peer_drain(&id).await?;
        self.print_member(
            &member,
            "receives no new pins, and its pins move to other peers",
        )?;
        self.wait_for_drain(&id, DrainGoal::Empty, flags, timeout)
            .await
    }

    fn print_member(&self, member: &OverviewPeer, effect: &str) -> Result<(), CommandError> {
        match self.encoding {
            Encoding::Json | Encoding::Lines => {
                let (impact, duration) = (None, None);
                self.encoding.print(&Cordon {
                    peer: member,
                    impact,
                    duration,
                })
            }
            Encoding::Text => self.encoding.print(&format!(
                "{} {effect}.",
                peer_label(&member.id, &member.name)
            )),
        }
    }

    /// Shows the effects of a drain. Exits with 4 if pins cannot move, also because their only holder is down.
    pub(super) async fn preview_drain(
        &self,
        id: &PeerId,
        goal: DrainGoal,
    ) -> Result<ExitReason, CommandError> {
        let impact = self.client.peer_impact(id).await?;
        let name = self.name_of(id).await;
        self.encoding.print(&DrainPreview {
            impact: &impact,
            name: &name,
        })?;
        if self
            .client
            .overview()
            .await
            .is_ok_and(|overview| has_damage(&overview))
        {
            eprintln!("note: damage can keep pins from moving; {REPAIR_DAMAGE}");
        }
        let last_copies = impact
            .if_stopped
            .unavailable
            .map(|pins| pins.max(impact.if_drained.without_copy));
        if last_copies != Some(0) && !self.is_up(id).await? {
            let name = printable(&name);
            match last_copies.map(format_count) {
                Some(pins) => eprintln!(
                    "{name} or its IPFS node does not respond, and no running peer has {pins} of its pins\nnext: start it, or accept the loss with `peers rm --no-drain`"
                ),
                None => eprintln!(
                    "{name} has not responded, and the copies are not counted yet\nnext: try again in a minute"
                ),
            }
            return Ok(ExitReason::ProblemFound);
        }
        if goal == DrainGoal::Removed && impact.if_drained.trash > 0 && !self.is_up(id).await? {
            eprintln!(
                "next: start {}, or accept the loss with `peers rm --no-drain`",
                printable(&name)
            );
            return Ok(ExitReason::ProblemFound);
        }
        Ok(
            match impact.if_drained.no_target + impact.if_drained.denied + impact.if_drained.lost {
                0 => ExitReason::Success,
                _ => ExitReason::ProblemFound,
            },
        )
    }

    /// Waits until the pins of a peer have moved, if the flags require it.
    pub(super) async fn wait_for_drain(
        &self,
        id: &PeerId,
        goal: DrainGoal,
        flags: &DrainFlags,
        limit: Option<Duration>,
    ) -> Result<ExitReason, CommandError> {
        if !flags.wait {
            return Ok(ExitReason::Success);
        }
        let waiting = async {
            tokio::select! {
                biased;
                result = self.follow_own_removal(id), if goal == DrainGoal::Removed => result,
                result = self.follow_drain(id, goal) => result,
            }
        };
        match limit {
            None => waiting.await,
            Some(limit) => timeout(limit, waiting)
                .await
                .unwrap_or(Err(CommandError::WaitTimeout("the pins to move"))),
        }
    }

    /// Waits until the contacted peer reports its own removal. Never returns if another peer
    /// responds.
    async fn follow_own_removal(&self, id: &PeerId) -> Result<ExitReason, CommandError> {
        let mut responded_at = Instant::now();
        loop {
            match self.client.id().await {
                Ok(own) if own.id != *id => return std::future::pending().await,
                // The list is empty while the peer recovers its state.
                Ok(own) => match own.cluster_peers.filter(|peers| !peers.is_empty()) {
                    Some(peers) if !peers.contains(id) => return Ok(ExitReason::Success),
                    _ => responded_at = Instant::now(),
                },
                Err(_) if responded_at.elapsed() < STOPPED_TIMEOUT => {}
                Err(e) => {
                    let text = format!("the peer no longer responds: {e}");
                    let hint = "check the members at another peer: `ipfs-cluster-ctl --host OTHER peers ls`";
                    let error = CommandError::local("waiting for the removal", text);
                    return Err(error.with_hint(hint));
                }
            }
            sleep(MEMBER_CHECK_INTERVAL).await;
        }
    }

    async fn follow_drain(&self, id: &PeerId, goal: DrainGoal) -> Result<ExitReason, CommandError> {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut progress = ProgressOutput::new();
        let mut responded_at = Instant::now();
        let mut moved_at = Instant::now();
        let mut has_started = false;
        loop {
            ticks.tick().await;
            let overview = match self.client.overview().await {
                Ok(overview) => overview,
                // The contacted peer may restart.
                Err(_) if responded_at.elapsed() < STUCK_TIMEOUT => continue,
                Err(e) => return Err(e.into()),
            };
            responded_at = Instant::now();
            let is_recovering = |problem: &Problem| problem.code == ProblemCode::Recovering;
            if overview.problems.iter().any(is_recovering) {
                // The list of members may be outdated.
                continue;
            }
            let left = match drain_state(&overview, id, goal) {
                DrainState::Done => {
                    if progress.last_line.is_some() {
                        eprintln!("0 pins left");
                    }
                    return Ok(ExitReason::Success);
                }
                // The first response can be older than the request.
                DrainState::Canceled if !has_started && moved_at.elapsed() < START_TIMEOUT => {
                    continue;
                }
                DrainState::Canceled => {
                    let text = "another client ended the maintenance of the peer";
                    return Err(CommandError::local("waiting for the drain", text));
                }
                DrainState::Unknown => continue,
                DrainState::Left(peer) => peer,
            };
            has_started = true;
            let cause = cause_of_delay(&overview, id, goal, left);
            progress.update(format!("{}{cause}", drain_progress(left)));
            if left.pins == 0 || left.no_target < left.pins {
                moved_at = Instant::now();
            } else if !left.obstacle.is_empty() && moved_at.elapsed() >= OBSTACLE_TIMEOUT {
                progress.finish();
                eprintln!("{}\n{}", drain_progress(left), left.obstacle);
                return Ok(ExitReason::ProblemFound);
            } else if moved_at.elapsed() >= STUCK_TIMEOUT {
                progress.finish();
                let repair = match has_damage(&overview) {
                    true => format!("{REPAIR_DAMAGE}, "),
                    false => String::new(),
                };
                eprintln!(
                    "{}\nnext: {repair}{}",
                    drain_progress(left),
                    make_room(Unplaced::Any)
                );
                return Ok(ExitReason::ProblemFound);
            }
        }
    }

    /// Returns whether a peer and its IPFS node respond.
    pub(super) async fn is_up(&self, id: &PeerId) -> Result<bool, CommandError> {
        let overview = self.client.overview().await?;
        let lacks_node =
            |p: &Problem| p.code == ProblemCode::IpfsUnreachable && p.peer.as_ref() == Some(id);
        Ok(!overview.problems.iter().any(lacks_node)
            && overview
                .peers
                .iter()
                .any(|peer| peer.id == *id && peer.state.contains(&PeerState::Up)))
    }

    /// Returns the name of a peer, or its ID if it has no name.
    async fn name_of(&self, id: &PeerId) -> String {
        let members = members(&self.client).await.unwrap_or_default();
        let member = members.into_iter().find(|member| member.id == *id);
        id.label(&member.map(|member| member.name).unwrap_or_default())
    }

    pub(super) async fn repair(
        &self,
        command: Option<RepairArgs>,
    ) -> Result<ExitReason, CommandError> {
        let report = match command {
            None => return Ok(help(&["repair"])),
            Some(RepairArgs::Status) => self.client.repair().await?,
            Some(RepairArgs::Pause { duration }) => {
                let duration = parse_duration("parsing the duration", &duration)?;
                self.client.repair_pause(duration).await?
            }
            Some(RepairArgs::Resume { force }) => self.client.repair_resume(force).await?,
        };
        self.print_repair(&report).await?;
        // Older peers have no balance.
        if self.encoding == Encoding::Text
            && let Ok(balance) = self.client.balance().await
            && balance.since.is_some()
        {
            self.encoding.print(&balance)?;
        }
        Ok(ExitReason::Success)
    }

    async fn print_repair(&self, report: &RepairReport) -> Result<(), CommandError> {
        let leader = match &report.leader {
            Some(leader) if self.encoding == Encoding::Text => self.name_of(leader).await,
            _ => String::new(),
        };
        let leader = leader.as_str();
        self.encoding.print(&RepairStatus { report, leader })
    }
}

/// State of a drain.
#[derive(Debug, PartialEq, Eq)]
enum DrainState<'a> {
    Done,
    /// The peer keeps its pins.
    Canceled,
    /// The leader has not reported the peer yet.
    Unknown,
    /// Numbers of the pins that still have to move.
    Left(&'a RepairPeer),
}

fn drain_state<'a>(overview: &'a Overview, id: &PeerId, goal: DrainGoal) -> DrainState<'a> {
    let Some(member) = overview.peers.iter().find(|peer| peer.id == *id) else {
        return DrainState::Done;
    };
    let is_moving = |state: &PeerState| matches!(state, PeerState::Draining | PeerState::Removing);
    if !member.state.iter().any(is_moving) {
        return DrainState::Canceled;
    }
    let report = overview.repair.iter().flat_map(|report| &report.peers);
    match { report }.find(|peer| peer.peer == *id) {
        None => DrainState::Unknown,
        Some(peer) if peer.pins == 0 && goal == DrainGoal::Empty => DrainState::Done,
        Some(peer) => DrainState::Left(peer),
    }
}

/// Progress on stderr.
pub(super) struct ProgressOutput {
    bar: ProgressBar,
    last_line: Option<Instant>,
}

impl ProgressOutput {
    pub(super) fn new() -> Self {
        Self {
            bar: progress_bar("{spinner} {msg}"),
            last_line: None,
        }
    }

    pub(super) fn update(&mut self, line: String) {
        if std::io::stderr().is_terminal() {
            self.bar.set_message(line);
            self.bar.tick();
        } else if self
            .last_line
            .is_none_or(|at| at.elapsed() >= LINE_INTERVAL)
        {
            self.last_line = Some(Instant::now());
            eprintln!("{line}");
        }
    }

    fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

impl Drop for ProgressOutput {
    fn drop(&mut self) {
        self.finish();
    }
}

fn has_damage(overview: &Overview) -> bool {
    (overview.problems.iter()).any(|p| p.code == ProblemCode::ContentLost)
}

/// Returns the end of the progress line of a drain.
fn cause_of_delay(
    overview: &Overview,
    id: &PeerId,
    goal: DrainGoal,
    left: &RepairPeer,
) -> &'static str {
    let is_down =
        (overview.peers.iter()).any(|peer| peer.id == *id && peer.state.contains(&PeerState::Down));
    match (is_down, left.pins) {
        (true, _) if matches!(goal, DrainGoal::Removed) => {
            "; the peer is down, and may have last copies of pins or of the trash; start it, or use --no-drain if its disk is lost"
        }
        (true, _) => {
            "; the peer is down, and may have last copies of pins or of the trash; start it to end sooner"
        }
        _ if has_damage(overview) && left.seconds.is_none() => {
            "; a damaged copy can delay this; repair it with `ipfs-cluster-ctl verify --wait`"
        }
        (false, 0) => "; the leader checks the copies on the other peers",
        (false, _) => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const P1: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    fn overview(state: &str, pins: Option<u64>) -> Overview {
        let report = pins.map_or(String::new(), |pins| {
            format!(
                r#"{{"peer":"{P1}","state":"draining","since":"0001-01-01T00:00:00Z","repair_at":"0001-01-01T00:00:00Z","pins":{pins}}}"#
            )
        });
        let json = format!(
            r#"{{"status":"ok","peer":"{P1}","scope":"admin","gateway":null,"leader":"{P1}","quorum":true,"voters":3,"voters_up":3,"failures_tolerated":1,"epoch":1,
            "peers":[{{"id":"{P1}","name":"peer1","state":["up"{state}],"role":"voter","version":null,"free_bytes":null,"total_bytes":null,"pins":null,"queued":null,"failing":null,"down_since":null,"cordoned_until":null}}],
            "pins":null,"problems":[],
            "repair":{{"leader":"{P1}","enabled":true,"paused":"","urgent":0,"lacking":0,"moved":0,"peers":[{report}]}}}}"#
        );
        serde_json::from_str(&json).unwrap()
    }

    #[test]
    fn drain_ends_without_pins_or_without_member() {
        let id: PeerId = P1.parse().unwrap();
        let draining = r#","draining""#;
        let empty = overview(draining, Some(0));
        let state = drain_state(&empty, &id, DrainGoal::Empty);
        assert_eq!(state, DrainState::Done);
        let state = drain_state(&empty, &id, DrainGoal::Removed);
        assert!(matches!(state, DrainState::Left(_)));
        let pending = overview(draining, None);
        let state = drain_state(&pending, &id, DrainGoal::Empty);
        assert_eq!(state, DrainState::Unknown);
        let canceled = overview("", Some(3));
        let state = drain_state(&canceled, &id, DrainGoal::Empty);
        assert_eq!(state, DrainState::Canceled);
        let mut removed = overview(draining, None);
        removed.peers.clear();
        let state = drain_state(&removed, &id, DrainGoal::Removed);
        assert_eq!(state, DrainState::Done);
    }
}
