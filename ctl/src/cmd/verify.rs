//! `verify`: lets the peers hash and repair their copies.

use std::time::Duration;

use futures::{Stream, TryStreamExt};
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        overview::ReplicaClass,
        query::Query,
        status::GlobalPinInfo,
        tally::Tally,
        verify::{PeerVerification, Verification, VerifySelection, VerifyState},
    },
    id::Cid,
    pin::PinType,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    CommandContext,
    flags::parse_duration,
    maintenance::{CHECK_INTERVAL, ProgressOutput, STUCK_TIMEOUT},
    selection::ConditionFlags,
};
use crate::{
    exit::{CommandError, ExitReason},
    output::verify::progress,
};

/// First interval between two checks. Most single pins are verified by then.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
/// Time for which the status may lag behind a copy, such as one that an upload has just stored.
const STATUS_DELAY_MAX: Duration = Duration::from_secs(5);

/// Arguments of `verify`.
#[derive(Debug, clap::Args)]
#[command(
    mut_arg("peer", |arg| arg.help("Only hash the copies on the peer with this name or ID")),
    after_help = "Exit code 4: a copy stays damaged or was not read, a pin has none or still waits for its minimum, or a shard of a selected pin has too few. The peers continue after \
        Ctrl-C and after their restart, within repair.pins_per_second or 100 pins per second."
)]
pub(crate) struct VerifyArgs {
    /// Verify these pins, and wait for the result [default: all pins]
    #[arg(value_name = "CID")]
    cids: Vec<String>,
    #[command(flatten)]
    conditions: ConditionFlags,
    /// Wait for the result
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time, such as 2h
    #[arg(long, value_name = "DURATION")]
    wait_timeout: Option<String>,
    /// Show the latest verification of the same pins instead of starting one
    #[arg(long)]
    status: bool,
    /// End the running verification of the same pins
    #[arg(long, conflicts_with_all = ["wait", "wait_timeout", "status"])]
    cancel: bool,
}

impl CommandContext {
    pub(super) async fn verify(&self, args: VerifyArgs) -> Result<ExitReason, CommandError> {
        let parse = |text| parse_duration("parsing wait-timeout", text);
        let limit = args.wait_timeout.as_deref().map(parse).transpose()?;
        let mut cids = Vec::new();
        for text in &args.cids {
            cids.push(self.examined_cid(text).await?);
        }
        let mut selection = VerifySelection::of_cids(cids);
        selection.conditions = args.conditions.conditions(&self.client).await?;
        if args.cancel {
            self.print(self.client.verify_cancel(&selection).await)?;
            return Ok(ExitReason::Success);
        }
        let mut found = match args.status {
            true => self.client.verification(&selection).await?,
            false => self.start_verification(&selection).await?,
        };
        let waits = args.wait || limit.is_some() || !(args.status || args.cids.is_empty());
        if waits {
            let followed = self.follow_verification(&selection, &mut found);
            let waited = match limit {
                None => Ok(followed.await),
                Some(limit) => timeout(limit, followed).await,
            };
            waited.unwrap_or(Err(CommandError::WaitTimeout("the verification")))?;
        }
        self.encoding.print(&found)?;
        let reason = exit_reason(&found, &selection, !waits);
        if reason != ExitReason::Success {
            return Ok(reason);
        }
        let has_ended = !found.peers.iter().any(|peer| peer.state.is_active());
        let mut search = Search {
            context: self,
            needs_minimum: has_ended && found.copies().pending > 0,
            deadline: None,
        };
        let Some(cid) = search.among(&selection).await? else {
            return Ok(reason);
        };
        eprintln!(
            "{cid} has too few copies of its content; see `ipfs-cluster-ctl pin explain {cid}`"
        );
        Ok(ExitReason::ProblemFound)
    }

    /// Starts a verification. Names the first CID that is not pinned.
    async fn start_verification(&self, selection: &VerifySelection) -> Result<Verification, Error> {
        let started = self.client.verify_start(selection).await;
        if selection.cids.len() > 1 && started.as_ref().is_err_and(|e| e.status() == 404) {
            for cid in &selection.cids {
                if self.client.allocation(*cid).await.is_err() {
                    eprintln!("{cid} is not pinned");
                    break;
                }
            }
        }
        started
    }

    /// Updates a verification until its peers have ended, or until the remaining ones are stuck.
    async fn follow_verification(
        &self,
        selection: &VerifySelection,
        last: &mut Verification,
    ) -> Result<(), CommandError> {
        let (mut output, mut shown) = (ProgressOutput::new(), None);
        let (mut interval, mut progressed_at) = (FIRST_INTERVAL, Instant::now());
        // A peer that missed the start has nothing to continue after its return.
        let started = last.peers.iter().filter(|peer| peer.state.is_active());
        let mut awaited: Vec<_> = started.map(|peer| peer.id.clone()).collect();
        while !awaited.is_empty() && progressed_at.elapsed() < STUCK_TIMEOUT {
            sleep(interval).await;
            interval = (interval * 2).min(CHECK_INTERVAL);
            let found = match self.client.verification(selection).await {
                Ok(found) => found,
                // The contacted peer may restart.
                Err(_) if progressed_at.elapsed() + 2 * interval < STUCK_TIMEOUT => continue,
                Err(e) => return Err(e.into()),
            };
            let is_open = |peer: &PeerVerification| {
                peer.state.is_active() || peer.state == VerifyState::Unknown
            };
            awaited.retain(|id| found.peers.iter().any(|p| p.id == *id && is_open(p)));
            update(last, found);
            let mut states = last.peers.iter().map(|peer| peer.state);
            if states.any(|state| matches!(state, VerifyState::Running | VerifyState::Paused)) {
                progressed_at = Instant::now();
            }
            if interval == CHECK_INTERVAL && !awaited.is_empty() {
                let (line, obstacle) = progress(last);
                // A new reason appears at once, also in a log file.
                if shown != obstacle {
                    (output, shown) = (ProgressOutput::new(), obstacle.clone());
                }
                output.update(obstacle.map_or(line.clone(), |why| format!("{line}; {why}")));
            }
        }
        Ok(())
    }
}

/// Search for a pin without a copy, or a root whose shards lack copies.
struct Search<'a> {
    context: &'a CommandContext,
    /// Whether peers have skipped copies that they have yet to fetch. One copy of a pin is not enough then.
    needs_minimum: bool,
    /// End of the wait that all pins share.
    deadline: Option<Instant>,
}

impl Search<'_> {
    async fn among(&mut self, selection: &VerifySelection) -> Result<Option<Cid>, Error> {
        let client = &self.context.client;
        let select = async |replicas| {
            let (mut conditions, mut query) = (selection.pin_conditions(), Query::default());
            conditions.replicas = replicas;
            conditions.add_to(&mut query);
            Ok::<_, Error>(client.select_statuses(&query).await?.pins)
        };
        if !selection.cids.is_empty() {
            let pins = client.status_of_cids(&selection.cids, false).await?;
            return self.first_of(pins).await;
        }
        let wanted = selection.conditions.replicas;
        // The class of a root can hide a shard without a copy, and only a list of all pins surely has that shard.
        let readable = (self.needs_minimum || !selection.is_everything())
            .then_some(ReplicaClass::UnderReplicated);
        for class in [ReplicaClass::Unavailable, ReplicaClass::Pending]
            .into_iter()
            .chain(readable)
        {
            if wanted.is_some_and(|wanted| wanted != class) {
                continue;
            }
            let pins = match select(Some(class)).await {
                // A peer that has just started cannot select by class.
                Err(_) if wanted.is_none() => return self.first_of(select(None).await?).await,
                pins => pins?,
            };
            if let Some(cid) = self.first_of(pins).await? {
                return Ok(Some(cid));
            }
        }
        Ok(None)
    }

    async fn first_of(
        &mut self,
        pins: impl Stream<Item = Result<GlobalPinInfo, Error>>,
    ) -> Result<Option<Cid>, Error> {
        let mut pins = Box::pin(pins);
        while let Some(pin) = pins.try_next().await? {
            let tally = Tally::of_statuses(None, pin.peer_map.values().map(|peer| peer.status));
            let may_lack =
                tally.copies() == 0 || self.needs_minimum && tally.copies() < tally.maximum();
            if may_lack && self.keeps_lacking(pin.cid).await? {
                return Ok(Some(pin.cid));
            }
        }
        Ok(None)
    }

    async fn keeps_lacking(&mut self, cid: Cid) -> Result<bool, Error> {
        let deadline = &mut self.deadline;
        let mut may_wait =
            || Instant::now() < *deadline.get_or_insert(Instant::now() + STATUS_DELAY_MAX);
        loop {
            let found = match self.context.client.explain(cid).await {
                // It was unpinned in the meantime.
                Err(error) if error.status() == 404 => return Ok(false),
                found => found?,
            };
            let is_plain = found.pin.is_some_and(|pin| pin.pin_type == PinType::Data);
            match found.class {
                Some(ReplicaClass::Replicated) => return Ok(false),
                _ if is_plain && found.replicas > 0 && !self.needs_minimum => return Ok(false),
                None | Some(ReplicaClass::Pending) if may_wait() => {
                    sleep(4 * FIRST_INTERVAL).await;
                }
                _ => return Ok(true),
            }
        }
    }
}

/// Replaces a verification with its later progress. The result of a peer stays if the peer stops after
/// its end.
fn update(last: &mut Verification, mut found: Verification) {
    for peer in &mut found.peers {
        let is_done = |old: &&PeerVerification| old.id == peer.id && old.state == VerifyState::Done;
        if let Some(old) = last.peers.iter().find(is_done) {
            *peer = old.clone();
        }
    }
    *last = found;
}

/// Returns success if nothing is damaged, and all peers have read their copies or still may.
fn exit_reason(found: &Verification, selection: &VerifySelection, may_run: bool) -> ExitReason {
    let copies = found.copies();
    let is_running = |peer: &PeerVerification| may_run && peer.state.is_active();
    let is_fine = |peer: &PeerVerification| peer.state == VerifyState::Done || is_running(peer);
    let has_read = copies.whole > 0
        || copies.repaired > 0
        || found.peers.iter().any(is_running)
        || (selection.is_everything() && copies.pending == 0);
    match copies.damaged == 0 && copies.unread == 0 && has_read && found.peers.iter().all(is_fine) {
        true => ExitReason::Success,
        false => ExitReason::ProblemFound,
    }
}
