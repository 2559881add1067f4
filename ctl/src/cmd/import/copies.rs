//! Checks which of the imported pins have their copies, and retries the others.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        copies::{CopiesGoal, CopiesState, PinCopies},
        overview::{ProblemCode, Severity},
    },
    id::Cid,
};
use serde::Serialize;
use tokio::time::sleep;

use crate::{
    cmd::{CommandContext, status::progress_bar},
    exit::CommandError,
    output::{table::printable, units::counted},
};

/// Maximum length of the CIDs in a request. By default, a peer accepts headers of 4 KiB, including the
/// path and a token.
const CIDS_BYTES_MAX: usize = 2560;
/// Number of concurrent requests.
const CONCURRENT_QUERIES: usize = 16;
/// Number of concurrent requests that let peers hash copies.
pub(super) const CONCURRENT_HASH_QUERIES: usize = 6;
/// Minimum time between two checks of all open pins.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a wait without a progress bar tells that it lasts.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Maximum number of pins in [`Copies::not_found`].
const LISTED_PINS_MAX: usize = 10_000;
/// Problems that can keep a pin from getting its copies without an error of that pin.
const OBSTACLES: [ProblemCode; 8] = [
    ProblemCode::PeerDown,
    ProblemCode::QuorumLost,
    ProblemCode::NoTarget,
    ProblemCode::RepairPaused,
    ProblemCode::IpfsUnreachable,
    ProblemCode::IpfsUnwritable,
    ProblemCode::SharedStore,
    ProblemCode::QueueStalled,
];

/// Numbers of pins by the state of their copies.
#[derive(Debug, Default, Serialize)]
pub(super) struct Copies {
    /// Pins with all copies.
    pub(super) safe: u64,
    /// Pins that peers still have to fetch.
    pub(super) fetching: u64,
    /// Number of pins whose content no peer could fetch.
    pub(super) missing: u64,
    /// Number of the missing pins that the cluster no longer has.
    #[serde(skip)]
    pub(super) removed: u64,
    /// Pins whose copies an older peer cannot count or hash.
    pub(super) unchecked: u64,
    /// Pins whose content no peer could fetch, up to a maximum number.
    pub(super) not_found: Vec<MissingPin>,
    /// Numbers of pins by the number of their copies.
    pub(super) pins_by_copies: BTreeMap<u32, u64>,
}

/// Binary CIDs, which need less memory.
type Cids = Vec<Box<[u8]>>;

/// Result of one check of the open pins.
#[derive(Default)]
struct Round {
    /// State of the pins that are not safe.
    unsafe_pins: Copies,
    open: Cids,
    /// Pins that need another attempt.
    failed: Vec<Cid>,
    /// One of the open pins with the error of a peer.
    error: Option<(Cid, String)>,
}

/// Pin without a copy, with the error of a peer.
#[derive(Debug, Serialize)]
pub(super) struct MissingPin {
    pub(super) cid: Cid,
    pub(super) name: String,
    pub(super) error: String,
}

impl CommandContext {
    /// Returns the copies of pins as soon as their peers have hashed them.
    pub(super) async fn wait_for_hashes(
        &self,
        mut cids: Vec<Cid>,
    ) -> Result<Vec<PinCopies>, Error> {
        let mut done = Vec::new();
        loop {
            let mut pins = self
                .client
                .hashed_copies(&cids, CopiesGoal::Minimum, self.started_at.elapsed())
                .await?;
            let is_open =
                |pin: &mut PinCopies| pin.state != CopiesState::Enough && pin.hashing > Some(0);
            cids = pins.extract_if(.., is_open).map(|pin| pin.cid).collect();
            done.append(&mut pins);
            if cids.is_empty() {
                return Ok(done);
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Checks the copies of different pins until no pin is being fetched, or until a time. For a verdict,
    /// the peers hash their copies, and a failed pin gets another attempt before it counts as not found.
    pub(super) async fn check_copies(
        &self,
        all: &[Box<[u8]>],
        until: Option<Instant>,
        for_verdict: bool,
    ) -> Result<Copies, CommandError> {
        let bar =
            progress_bar("{spinner} {human_pos} of {human_len} pins have their copies {elapsed}");
        bar.set_length(all.len() as u64);
        let (mut safe, mut open) = (Copies::default(), all.to_vec());
        // Peers forget their hashes after an hour, so a second request would read a large import again.
        let mut unhashed = HashSet::from_iter(all.iter().filter(|_| for_verdict).map(|cid| &**cid));

        let (mut retried, mut named) = (for_verdict.then(HashSet::new), BTreeSet::new());
        let (mut has_named_error, mut silent_since) = (false, bar.is_hidden().then(Instant::now));
        loop {
            let started_at = Instant::now();
            let is_whole = open.len() == all.len();
            let round = self
                .check_round(&open, &mut safe, &mut retried, &mut unhashed)
                .await?;
            let mut copies = round.unsafe_pins;
            open = round.open;
            bar.set_position(safe.safe);
            self.retry_pins(&round.failed).await?;
            // A safe pin may have been removed since, or have lost its peer.
            if copies.fetching == 0 && !is_whole {
                (safe, open) = (Copies::default(), all.to_vec());

                continue;
            }

            if copies.fetching == 0 || until.is_some_and(|until| Instant::now() >= until) {
                bar.finish_and_clear();
                copies.safe = safe.safe;
                for (count, pins) in safe.pins_by_copies {
                    *copies.pins_by_copies.entry(count).or_default() += pins;
                }
                return Ok(copies);
            }
            if silent_since
                .take_if(|at| at.elapsed() >= SILENCE_MAX)
                .is_some()
            {
                let pins = counted(copies.fetching, "pin");
                eprintln!("waiting until the peers have the content of {pins}");
            }
            self.name_obstacles(&bar, &mut named).await;
            if let Some((cid, error)) = round.error.filter(|_| !has_named_error) {
                has_named_error = true;
                let error = printable(&error);
                bar.suspend(|| eprintln!("note: still waiting, and {cid} has an error: {error}"));
            }
            // A check of many pins takes longer, and should not keep the cluster busy.
            sleep(CHECK_INTERVAL.max(started_at.elapsed())).await;
        }
    }

    /// Tells that the wait may last until the operator acts, once for each kind of problem.
    async fn name_obstacles(&self, bar: &ProgressBar, named: &mut BTreeSet<ProblemCode>) {
        // Tenants get no overview.
        let overview = self.client.overview().await;
        for problem in overview.into_iter().flat_map(|overview| overview.problems) {
            if problem.severity != Severity::Info
                && OBSTACLES.contains(&problem.code)
                && named.insert(problem.code)
            {
                let [cause, next] = [&problem.message, &problem.hint].map(|text| printable(text));
                bar.suspend(|| {
                    eprintln!("note: this command waits for all copies, and {cause}\nnext: {next}")
                });
            }
        }
    }

    /// Adds the safe pins to `safe`, and returns the others. `retried` contains the pins that have had
    /// their second attempt, and is `None` if no pin gets one.
    async fn check_round(
        &self,
        cids: &[Box<[u8]>],
        safe: &mut Copies,
        retried: &mut Option<HashSet<Box<[u8]>>>,
        unhashed: &mut HashSet<&[u8]>,
    ) -> Result<Round, CommandError> {
        let (new, hashed): (Cids, Cids) = cids
            .iter()
            .cloned()
            .partition(|cid| unhashed.contains(&**cid));
        let chunks = chunks_of_cids(&new).map(|cids| (cids, true));
        let chunks = chunks.chain(chunks_of_cids(&hashed).map(|cids| (cids, false)));
        let queries = stream::iter(chunks).map(async |(cids, hashes)| match hashes {
            true => {
                self.client
                    .hashed_copies(&cids, CopiesGoal::All, self.started_at.elapsed())
                    .await
            }
            false => self.client.copies(&cids, CopiesGoal::All).await,
        });
        let concurrency = if new.is_empty() {
            CONCURRENT_QUERIES
        } else {
            CONCURRENT_HASH_QUERIES
        };
        let mut queries = std::pin::pin!(queries.buffer_unordered(concurrency));
        let mut round = Round::default();
        while let Some(pins) = queries.try_next().await? {
            for mut pin in pins {
                let cid = pin.cid.0.to_bytes().into_boxed_slice();
                if pin.state == CopiesState::Enough {
                    unhashed.remove(&*cid);
                    safe.add(pin);
                    continue;
                }

                if pin.state != CopiesState::NotPinned && !pin.error.is_empty() {
                    round
                        .error
                        .get_or_insert_with(|| (pin.cid, pin.error.clone()));
                }
                if matches!(pin.state, CopiesState::Missing | CopiesState::Failing)
                    && retried.as_mut().is_some_and(|all| all.insert(cid.clone()))
                {
                    round.failed.push(pin.cid);
                    pin.state = CopiesState::Fetching;
                }
                round.open.push(cid);
                round.unsafe_pins.add(pin);
            }
        }
        Ok(round)
    }

    /// Lets the peers try failed pins again. The next check shows the effect of a rejected request.
    async fn retry_pins(&self, cids: &[Cid]) -> Result<(), Error> {
        let retry = async |cid: &Cid| match self.client.recover(*cid, false).await {
            Ok(_) | Err(Error::Api { .. }) => Ok(()),
            Err(e) => Err(e),
        };
        let requests = stream::iter(cids).map(retry);
        requests
            .buffer_unordered(CONCURRENT_QUERIES)
            .try_collect()
            .await
    }
}

impl Copies {
    fn add(&mut self, mut pin: PinCopies) {
        if pin.state != CopiesState::Unknown {
            *self.pins_by_copies.entry(pin.copies).or_default() += 1;
        }
        match pin.state {
            CopiesState::Enough => self.safe += 1,
            CopiesState::Fetching | CopiesState::Failing => self.fetching += 1,
            CopiesState::Unknown => self.unchecked += 1,
            CopiesState::NotPinned => {
                self.removed += 1;
                pin.error = "the pin was removed during this command".to_owned();
                self.add_missing(pin);
            }
            _ => self.add_missing(pin),
        }
    }

    fn add_missing(
        &mut self,
        PinCopies {
            cid, name, error, ..
        }: PinCopies,
    ) {
        self.missing += 1;
        if self.not_found.len() < LISTED_PINS_MAX {
            self.not_found.push(MissingPin { cid, name, error });
        }
    }
}

/// Divides binary CIDs into the lists of requests.
pub(super) fn chunks_of_cids(cids: &[Box<[u8]>]) -> impl Iterator<Item = Vec<Cid>> {
    // In base 32, a byte needs 1.6 characters. Older CIDs are in base 58 and shorter.
    let text_len = |cid: &[u8]| cid.len() * 8 / 5 + 3;
    let mut cids = cids.iter().peekable();
    std::iter::from_fn(move || {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while let Some(cid) = cids.next_if(|cid| bytes + text_len(cid) <= CIDS_BYTES_MAX) {
            bytes += text_len(cid);
            chunk.extend(Cid::from_bytes(cid).ok());
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";

    #[test]
    fn chunks_contain_all_cids() {
        let cid: Cid = CID.parse().unwrap();
        let cids = vec![cid.0.to_bytes().into_boxed_slice(); 1000];
        let chunks: Vec<usize> = chunks_of_cids(&cids).map(|chunk| chunk.len()).collect();
        assert_eq!(chunks.iter().sum::<usize>(), 1000);
        assert!(chunks.iter().all(|len| len * CID.len() < CIDS_BYTES_MAX));
    }
}
