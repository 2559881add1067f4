//! Orders the edits of each tree on the leader. A tree has one batch in flight, and no batch waits for a timer to start.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    content::edit::Edit, id::Cid, records::folder::split_key, rpc::WriteError, state::query,
    tree::tree_key,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep, timeout},
};

use super::{Outcome, Submission, former::Confirmations};
use crate::cluster::{Cluster, Limits};

/// Maximum number of edits in a batch.
const BATCH_EDITS_MAX: usize = 256;
/// Maximum number of waiting edits of a tree.
const WAITING_EDITS_MAX: usize = 4 * BATCH_EDITS_MAX;
/// Maximum number of links of a tree that wait for the end of their claims. Further claims expire.
const KEPT_LINKS_MAX: usize = 64 * BATCH_EDITS_MAX;
/// Maximum time for an edit. Its batch may wait for the copy of a whole tree.
const EDIT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Interval between two searches for roots that no holder needs.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) submission: Submission,
    /// Token or user.
    pub(super) by: String,
    reply: oneshot::Sender<Outcome>,
}

/// Edits by the keys of their trees. An empty queue asks for the release of former roots.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Queues {
    waiting: Mutex<BTreeMap<String, VecDeque<Waiting>>>,
    changed: Notify,
    /// Linked content that still has its temporary claim, because the root lacked a copy.
    links: Mutex<BTreeMap<String, Vec<Cid>>>,
}

/// Returns the number of edits in the next batch. A restore starts a batch, because only a committed root can stay a version.
fn batch_len<'a>(edits: impl Iterator<Item = &'a Edit>) -> usize {
    let edits = edits.take(BATCH_EDITS_MAX).enumerate();
    edits
        .take_while(|(n, edit)| *n == 0 || !matches!(edit, Edit::Restore(_)))
        .count()
}

impl Queues {
    pub(super) fn keep_links(&self, key: &str, mut kept: Vec<Cid>) {
        if !kept.is_empty() {
            let mut links = self.links.lock();
            let links = links.entry(key.to_owned()).or_default();
            kept.truncate(KEPT_LINKS_MAX.saturating_sub(links.len()));
            links.append(&mut kept);
        }
    }

    /// Takes as many kept links as one command may end.
    pub(super) fn take_links(&self, key: &str) -> Vec<Cid> {
        let mut taken = self.links.lock().remove(key).unwrap_or_default();
        self.keep_links(key, taken.split_off(taken.len().min(BATCH_EDITS_MAX)));
        taken
    }

    /// Takes the next batch of each tree that has none in flight.
    fn take_batches(&self, busy: &BTreeSet<String>) -> Vec<(String, Vec<Waiting>)> {
        let mut batches = Vec::new();
        self.waiting.lock().retain(|key, queue| {
            if !busy.contains(key) {
                queue.retain(|edit| !edit.reply.is_closed());
                let len = batch_len(queue.iter().map(|waiting| &waiting.submission.edit));
                let batch = queue.drain(..len);
                batches.push((key.clone(), batch.collect()));
            }
            !queue.is_empty()
        });
        batches
    }
}

impl Cluster {
    /// Lets this peer apply an edit, if it leads.
    pub(in crate::cluster) async fn queue_edit(&self, submission: Submission) -> Outcome {
        let (queues, (reply, outcome)) = (&self.0.edits, oneshot::channel());
        {
            let mut waiting = queues.waiting.lock();
            let queue = waiting.entry(tree_key(self.tenant())).or_default();
            if queue.len() >= WAITING_EDITS_MAX {
                let text = "too many changes of the files are waiting; send fewer at a time";
                return Err(WriteError::Unavailable(text.to_owned()));
            }
            queue.push_back(Waiting {
                submission,
                by: self.2.user.as_deref().unwrap_or_default().to_owned(),
                reply,
            });
        }
        queues.changed.notify_one();
        let outcome = timeout(EDIT_TIMEOUT, outcome).await.ok();
        let unknown = || WriteError::Unknown("the leader has not finished the edit".to_owned());
        outcome.and_then(Result::ok).ok_or_else(unknown)?
    }

    /// Applies the edits of all trees while this peer leads. Never returns.
    #[doc(hidden)]
    pub fn run_trees(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(biased; self.run_batches(), self.request_releases(), self.end_kept_links(), self.measure_roots());
        })
    }

    async fn run_batches(&self) {
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let mut confirmed = BTreeMap::<String, Confirmations>::new();
        loop {
            for (key, batch) in self.0.edits.take_batches(&busy) {
                let known = confirmed.remove(&key).unwrap_or_default();
                busy.insert(key.clone());
                running.push(Box::pin(self.run_batch(key, batch, known)));
            }
            tokio::select! {
                biased;
                Some((key, known)) = running.next() => {
                    busy.remove(&key);
                    confirmed.insert(key, known);
                    confirmed.retain(|_, known| known.is_recent() || !known.leaving.is_empty());
                }
                () = self.0.edits.changed.notified() => {}
            }
        }
    }

    async fn run_batch(
        &self,
        key: String,
        batch: Vec<Waiting>,
        mut known: Confirmations,
    ) -> (String, Confirmations) {
        let cluster = self.limited(&Limits {
            tenant: split_key(&key).and_then(|(tenant, _)| Some(tenant?.to_owned())),
            site: None,
        });
        if batch.is_empty() {
            if let Err(error) = cluster.release_roots(&key, &known).await {
                tracing::debug!(%error, "failed to release former roots");
            }
            return (key, known);
        }
        let outcomes = match cluster.apply_batch(&key, &batch, &mut known).await {
            Ok(outcomes) => outcomes,
            Err(error) => vec![Err(error); batch.len()],
        };
        let has_removed = batch.iter().zip(&outcomes).any(|(edit, outcome)| {
            matches!(
                (&edit.submission.edit, outcome),
                (Edit::Remove { .. }, Ok(Ok(())))
            )
        });
        let tenant = cluster.tenant().and_then(|name| cluster.find_tenant(name));
        if tenant.is_some_and(|tenant| tenant.max_size.is_some()) && has_removed {
            // The former root counts for the quota, and the next write may need its space. More former roots
            // mean that a holder lags, which takes longer.
            let until = Instant::now() + RELEASE_INTERVAL;
            while matches!(cluster.release_roots(&key, &known).await, Ok(1))
                && Instant::now() < until
            {
                sleep(RELEASE_INTERVAL / 20).await;
            }
        }
        for (edit, outcome) in batch.into_iter().zip(outcomes) {
            let _ = edit.reply.send(outcome);
        }
        (key, known)
    }

    /// Ends the claims of kept links when the root of their tree has its copies. Under another leader, they expire.
    async fn end_kept_links(&self) {
        let edits = &self.0.edits;
        loop {
            sleep(RELEASE_INTERVAL).await;
            let keys = Vec::from_iter(edits.links.lock().keys().cloned());
            for key in keys {
                let down = self.monitor().uncounted_members();
                // Later links may not be in the examined root.
                let links = edits.take_links(&key);
                let roots = self.roots(&key, &Confirmations::default()).await;
                match roots
                    .ok()
                    .filter(|_| self.is_leader())
                    .and_then(|roots| roots.is_latest_settled(|peer| down.contains(peer)))
                {
                    Some(true) => self.end_links(&key, links).await,
                    Some(false) => edits.keep_links(&key, links),
                    None => {}
                }
            }
        }
    }

    async fn request_releases(&self) {
        loop {
            sleep(RELEASE_INTERVAL).await;
            if self.is_leader() {
                for key in self
                    .read_state(query::changing_trees)
                    .await
                    .unwrap_or_default()
                {
                    self.0.edits.waiting.lock().entry(key).or_default();
                    self.0.edits.changed.notify_one();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::content::edit::{Editor, TreePath};

    use super::*;

    #[test]
    fn restore_starts_batch() {
        let restore = Edit::Restore(Editor::empty().root());
        let other = Edit::Move(TreePath::default(), TreePath::default());
        let edits = [&other, &restore, &other, &restore];
        assert_eq!(batch_len(edits.into_iter()), 1);
        assert_eq!(batch_len(edits.into_iter().skip(1)), 2);
        assert_eq!(batch_len(std::iter::repeat(&other)), BATCH_EDITS_MAX);
    }
}
