//! Feeds of changed pins for the tracker and for indexes in memory.
//!
//! The feed is a set. A slow reader therefore needs no more memory, and receives repeated changes
//! of a pin once.

use std::sync::{Arc, Weak};

use ipfs_cluster_protocol::{
    id::{PinSeq, Rev},
    state::PinChange,
};
use parking_lot::Mutex;
use roaring::RoaringTreemap;
use tokio::sync::Notify;

/// Collects changes for one reader. Cheap to clone, but the clones share the changes.
#[derive(Debug, Clone)]
pub struct ChangeFeed(Arc<FeedState>);

#[derive(Debug)]
struct FeedState {
    changed: Mutex<ChangeSet>,
    changed_notify: Notify,
    /// Feeds of further readers.
    subscribers: Mutex<Vec<Weak<Self>>>,
}

impl FeedState {
    fn new(up_to: Rev) -> Self {
        Self {
            changed: Mutex::new(ChangeSet {
                seqs: RoaringTreemap::new(),
                moved: RoaringTreemap::new(),
                restored: RoaringTreemap::new(),
                everything: true,
                up_to,
            }),
            changed_notify: Notify::new(),
            subscribers: Mutex::default(),
        }
    }

    fn add(&self, changes: &[PinChange], restored: &RoaringTreemap, up_to: Rev) {
        {
            let mut changed = self.changed.lock();
            for change in changes {
                let is_first = changed.seqs.insert(change.seq.0);
                if !change.is_move {
                    changed.moved.remove(change.seq.0);
                } else if is_first {
                    changed.moved.insert(change.seq.0);
                }
            }
            changed.restored |= restored;
            changed.up_to = changed.up_to.max(up_to);
        }
        self.changed_notify.notify_one();
    }

    fn add_everything(&self, up_to: Rev) {
        {
            let mut changed = self.changed.lock();
            changed.seqs.clear();
            changed.moved.clear();
            changed.restored.clear();
            changed.everything = true;
            changed.up_to = up_to;
        }
        self.changed_notify.notify_one();
    }

    /// Returns the feeds of the other readers that still exist.
    fn subscribers(&self) -> Vec<Arc<Self>> {
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|feed| feed.strong_count() > 0);
        subscribers.iter().filter_map(Weak::upgrade).collect()
    }
}

/// Changes since the last read.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeSet {
    /// Added, changed and removed pins.
    pub seqs: RoaringTreemap,
    /// Changed pins of which only the allocations differ.
    pub moved: RoaringTreemap,
    /// Pins that come from a backup or the trash.
    #[doc(hidden)]
    pub restored: RoaringTreemap,
    /// Whether any pin may have changed, because the state was opened or replaced.
    pub everything: bool,
    /// Last command that the changes include.
    pub up_to: Rev,
}

impl ChangeFeed {
    /// Creates a feed whose first change set covers all pins.
    pub(crate) fn new(up_to: Rev) -> Self {
        Self(Arc::new(FeedState::new(up_to)))
    }

    /// Returns a feed for another reader. Its first change set covers all pins.
    #[must_use]
    pub fn subscribe(&self) -> Self {
        let mut subscribers = self.0.subscribers.lock();
        let up_to = self.0.changed.lock().up_to;
        let feed = Arc::new(FeedState::new(up_to));
        subscribers.push(Arc::downgrade(&feed));
        Self(feed)
    }

    /// Adds the changes up to a command.
    pub fn add(&self, seqs: impl IntoIterator<Item = PinSeq>, up_to: Rev) {
        let change = |seq| PinChange {
            seq,
            rev: up_to,
            is_move: false,
        };
        self.record(&Vec::from_iter(seqs.into_iter().map(change)), up_to);
    }

    /// Like [`Self::add`], and tells moves from other changes.
    pub fn record(&self, changes: &[PinChange], up_to: Rev) {
        self.record_restores(changes, &RoaringTreemap::new(), up_to);
    }

    /// Like [`Self::record`], and marks some of the pins as restored.
    pub(crate) fn record_restores(
        &self,
        changes: &[PinChange],
        restored: &RoaringTreemap,
        up_to: Rev,
    ) {
        self.0.add(changes, restored, up_to);
        for subscriber in self.0.subscribers() {
            subscriber.add(changes, restored, up_to);
        }
    }

    /// Marks all pins as changed after the state was replaced.
    pub fn add_everything(&self, up_to: Rev) {
        self.0.add_everything(up_to);
        for subscriber in self.0.subscribers() {
            subscriber.add_everything(up_to);
        }
    }

    /// Returns changes that the reader failed to process. Its next change set contains them again.
    pub fn put_back(&self, unprocessed: &ChangeSet) {
        {
            let mut changed = self.0.changed.lock();
            changed.seqs |= &unprocessed.seqs;
            changed.moved -= &unprocessed.seqs;
            changed.restored |= &unprocessed.restored;
            changed.everything |= unprocessed.everything;
        }
        self.0.changed_notify.notify_one();
    }

    /// Waits for a command after `seen`, and returns all changes since the last call. Cancel-safe.
    pub async fn next(&self, seen: Rev) -> ChangeSet {
        loop {
            {
                let mut changed = self.0.changed.lock();
                if changed.everything || changed.up_to > seen {
                    let up_to = changed.up_to;
                    let nothing = ChangeSet {
                        seqs: RoaringTreemap::new(),
                        moved: RoaringTreemap::new(),
                        restored: RoaringTreemap::new(),
                        everything: false,
                        up_to,
                    };
                    return std::mem::replace(&mut changed, nothing);
                }
            }
            self.0.changed_notify.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn changes_accumulate_until_read() {
        let changes = ChangeFeed::new(Rev(3));
        let first = changes.next(Rev(0)).await;
        assert!(first.everything && first.up_to == Rev(3));
        changes.add([PinSeq(5)], Rev(4));
        changes.add([PinSeq(5), PinSeq(9)], Rev(6));
        let second = changes.next(first.up_to).await;
        assert_eq!(second.seqs.iter().collect::<Vec<_>>(), [5, 9]);
        assert!(!second.everything && second.up_to == Rev(6));
        changes.add_everything(Rev(9));
        assert!(changes.next(second.up_to).await.everything);
    }

    #[tokio::test]
    async fn pin_with_another_change_does_not_count_as_moved() {
        let changes = ChangeFeed::new(Rev(3));
        changes.next(Rev(0)).await;
        let all = [
            (1, true),
            (1, true),
            (2, true),
            (2, false),
            (3, false),
            (3, true),
        ];
        let all = all.map(|(seq, is_move)| PinChange {
            seq: PinSeq(seq),
            rev: Rev(4),
            is_move,
        });
        changes.record(&all, Rev(4));
        assert_eq!(Vec::from_iter(changes.next(Rev(3)).await.moved), [1]);
    }

    #[tokio::test]
    async fn unprocessed_changes_are_returned_again() {
        let changes = ChangeFeed::new(Rev(3));
        changes.next(Rev(0)).await;
        changes.add([PinSeq(5)], Rev(4));
        let failed = changes.next(Rev(3)).await;
        changes.add([PinSeq(6)], Rev(5));
        changes.put_back(&failed);
        let again = changes.next(Rev(3)).await;
        assert_eq!(again.seqs.iter().collect::<Vec<_>>(), [5, 6]);
    }

    #[tokio::test]
    async fn each_subscriber_receives_all_changes() {
        let changes = ChangeFeed::new(Rev(3));
        let other = changes.subscribe();
        assert!(other.next(Rev(0)).await.everything);
        changes.add([PinSeq(5)], Rev(4));
        for feed in [&changes, &other] {
            let found = feed.next(Rev(3)).await;
            assert!(found.seqs.contains(5) && found.up_to == Rev(4));
        }
        drop(other);
        changes.add([PinSeq(6)], Rev(5));
        assert!(changes.0.subscribers().is_empty());
    }
}
