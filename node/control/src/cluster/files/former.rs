//! Decides how long the former roots of a tree stay pinned, and corrects what its versions cost.
//!
//! A busy root changes faster than a new holder can copy it. So each holder keeps the newest root that it has, as its
//! base, and the one that it fetches. It skips all others.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::tally::Tally,
    id::{Cid, PeerId},
    pin::Pin,
    records::folder::Folder,
    site::{Site, target_root},
    state::query,
    tree::{NEXT_ROOT, TreeCommand, is_tree},
};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, ClusterError, add::AWAITED_COPIES_MAX};

/// Time after which the status tables show what a holder has confirmed.
const GOSSIP_TIME: Duration = Duration::from_secs(5);
/// Pause between two measurements, and the time without edits before that of a root.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// Holders that have told this leader that they have pinned a root.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    holders: BTreeMap<Cid, Vec<PeerId>>,
    changed_at: Option<Instant>,
    /// Draining holders for which a version has started.
    pub(super) leaving: BTreeSet<PeerId>,
}

impl Confirmations {
    pub(super) fn insert(&mut self, root: Cid, holders: Vec<PeerId>) {
        self.holders.insert(root, holders);
        self.changed_at = Some(Instant::now());
    }

    pub(super) fn retain(&mut self, Roots(roots): &Roots) {
        self.holders
            .retain(|cid, _| roots.iter().any(|root| root.cid == *cid));
    }

    pub(super) fn is_recent(&self) -> bool {
        self.changed_at.is_some_and(|at| at.elapsed() < GOSSIP_TIME)
    }
}

#[derive(Debug)]
struct Root {
    cid: Cid,
    /// Number of its claim as a former root.
    number: Option<u64>,
    /// Whether the root is the present one, or was so a moment ago.
    is_recent: bool,
    holders: BTreeSet<PeerId>,
    pinned: BTreeSet<PeerId>,
    /// Whether its minimum number of holders have pinned it, and are up.
    has_copies: bool,
}

/// Former roots and the present one, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Roots(Vec<Root>);

impl Roots {
    /// Adds a later root.
    pub(super) fn push(&mut self, cluster: &Cluster, pin: &Pin, known: &Confirmations) {
        let members = cluster.member_watch().borrow().members.clone();
        let holders = members.keys().filter(|peer| pin.is_held_by(peer));
        let mut pinned = BTreeSet::from_iter(cluster.leader().reported_copies(pin).1);
        let confirmed = known
            .holders
            .get(&pin.spec.cid)
            .filter(|_| known.is_recent());
        pinned.extend(confirmed.into_iter().flatten().cloned());
        let down = cluster.monitor().uncounted_members();
        let copies = pinned.iter().filter(|peer| !down.contains(peer)).count();
        let minimum = Tally::new(pin.spec.holders(), members.len(), []).minimum();
        self.0.push(Root {
            cid: pin.spec.cid,
            number: None,
            is_recent: true,
            holders: holders.cloned().collect(),
            pinned,
            has_copies: copies >= minimum.max(1) as usize,
        });
    }

    /// Returns whether the latest root has its minimum, and two copies if two holders are up. `None` without a root.
    pub(super) fn is_latest_settled(&self, down: impl Fn(&PeerId) -> bool) -> Option<bool> {
        let root = self.0.last()?;
        let up = |peers: &BTreeSet<PeerId>| peers.iter().filter(|peer| !down(peer)).count();
        Some(root.has_copies && up(&root.pinned) >= up(&root.holders).min(AWAITED_COPIES_MAX))
    }

    /// Returns those of these peers that hold the latest root.
    pub(super) fn holders_among(&self, peers: &BTreeSet<PeerId>) -> BTreeSet<PeerId> {
        self.0
            .last()
            .map(|root| &root.holders & peers)
            .unwrap_or_default()
    }

    /// Returns whether a peer has to copy more than the last few edits before it can pin the next root.
    pub(super) fn lagging_holders(&self) -> impl Fn(&PeerId) -> bool + Sync + use<> {
        let recent = self.0.iter().filter(|root| root.is_recent);
        let current = BTreeSet::from_iter(recent.flat_map(|root| root.pinned.clone()));
        move |peer| !current.is_empty() && !current.contains(peer)
    }

    /// Returns the former roots that no peer needs as its base, as its goal, or as a copy.
    pub(super) fn needless(&self) -> Vec<(Cid, u64)> {
        let (roots, mut needed) = (&self.0, BTreeSet::new());
        let complete = roots.iter().rposition(|root| root.has_copies);
        for peer in BTreeSet::from_iter(roots.iter().flat_map(|root| &root.holders)) {
            let held = (0..roots.len()).filter(|n| roots[*n].holders.contains(peer));
            let base = held.clone().rfind(|n| roots[*n].pinned.contains(peer));
            match held.clone().next_back() {
                Some(last) if last + 1 == roots.len() => {
                    needed.extend([base, held.clone().find(|n| Some(*n) > base)]);
                }
                // The peer has left the tree, and may have pinned more than it has reported.
                last if last >= complete => needed.extend([base, last]),
                _ => {}
            }
        }
        let others = (0..roots.len()).filter(|n| !needed.contains(&Some(*n)));
        others
            .filter_map(|n| Some((roots[n].cid, roots[n].number?)))
            .collect()
    }
}

impl Cluster {
    pub(super) async fn roots(
        &self,
        key: &str,
        known: &Confirmations,
    ) -> Result<Roots, ClusterError> {
        let key = key.to_owned();
        let pins = self.read_state(move |state| {
            let mut former = query::passing_roots(state, &key)?;
            former.retain(|(number, _)| *number != NEXT_ROOT);
            let former = former.into_iter();
            let former =
                former.map(|(number, claim)| (claim.spec.cid, Some((number, claim.since))));
            let present = query::tree_root(state, &key)?.map(|cid| (cid, None));
            let (cids, claims): (Vec<_>, Vec<_>) = former.chain(present).unzip();
            Ok(Vec::from_iter(
                query::pins_by_cid(state, &cids)?.into_iter().zip(claims),
            ))
        });
        let (mut roots, now) = (Roots::default(), self.now());
        for (pin, claim) in pins.await? {
            let Some(pin) = pin else { continue };
            roots.push(self, &pin, known);
            if let Some((root, (number, since))) = roots.0.last_mut().zip(claim) {
                root.number = Some(number);
                root.is_recent = Duration::from_millis(now.ms_since(since)) < GOSSIP_TIME;
            }
        }
        Ok(roots)
    }

    /// Unpins the needless roots of a tree without a batch in flight, and the root of a failed batch.
    /// Returns the number of former roots that stay.
    pub(super) async fn release_roots(
        &self,
        key: &str,
        known: &Confirmations,
    ) -> Result<usize, ClusterError> {
        let (mut released, own) = (self.roots(key, known).await?.needless(), key.to_owned());
        let passing = self.read_state(move |state| query::passing_roots(state, &own));
        let mut passing = passing.await?;
        let count = passing.len();
        let failed = passing.pop().filter(|(n, _)| *n == NEXT_ROOT);
        released.extend(failed.map(|(number, claim)| (claim.spec.cid, number)));
        let staying = count.saturating_sub(released.len());
        if !released.is_empty() {
            self.propose_for_tree(key, TreeCommand::Release(released))
                .await?;
        }
        Ok(staying)
    }

    /// Lets holders compare each version that has stopped to change with its base. Never returns.
    pub(super) async fn measure_roots(&self) {
        let mut measured = BTreeSet::new();
        loop {
            sleep(MEASURE_INTERVAL).await;
            let (folders, mut present) =
                (self.records::<Folder>().borrow().clone(), BTreeSet::new());
            for Folder(tree) in folders
                .values()
                .filter(|f| is_tree(&f.0.host) && self.is_leader())
            {
                for (pin, base) in self.settled_roots(tree).await.unwrap_or_default() {
                    let pair = (tree.host.clone(), pin.spec.cid, base.spec.cid);
                    if measured.contains(&pair) || self.measure_root(&tree.host, &pin, &base).await
                    {
                        present.insert(pair);
                    }
                }
            }
            measured = present;
        }
    }

    /// Returns the pins of the two newest versions with those of their bases, unless edits still change them.
    async fn settled_roots(&self, tree: &Site) -> Result<Vec<(Pin, Pin)>, ClusterError> {
        let (key, payer, now) = (tree.host.clone(), tree.tenant.clone(), self.now());
        self.read_state(move |state| {
            let mut found = Vec::new();
            for version in query::newest_versions(state, &key, u64::MAX, 2)? {
                if Duration::from_millis(now.ms_since(version.deployed_at)) >= MEASURE_INTERVAL
                    && let Some(root) = target_root(&version.target)
                    && let Some(share) = query::share(state, payer.as_deref().unwrap_or(""), &root)?
                    && let Some(base) = share.base
                {
                    found.extend(
                        query::pin_by_cid(state, &root)?.zip(query::pin_by_cid(state, &base)?),
                    );
                }
            }
            Ok(found)
        })
        .await
    }

    /// Returns whether the state has the result.
    async fn measure_root(&self, key: &str, pin: &Pin, base: &Pin) -> bool {
        let holders = self.leader().reported_copies(pin).1;
        let Some(added) = self.measure_added(&pin.spec, base, holders).await else {
            return false;
        };
        let (root, base) = (pin.spec.cid, base.spec.cid);
        let command = TreeCommand::Measure { root, base, added };
        self.propose_for_tree(key, command).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::net::KeyPair;
    use ipfs_cluster_tests::stubs::cid;

    use super::*;

    /// Returns the positions of the roots that stay. A letter is a holder, in upper case if it has pinned the root.
    fn kept(roots: &[&str]) -> Vec<u64> {
        let peers = [(); 3].map(|()| KeyPair::generate().peer_id());
        let peer = |letter: u8| peers[usize::from(letter.to_ascii_lowercase() - b'a')].clone();
        let former = 0..roots.len() as u64 - 1;
        let roots = roots.iter().zip(0_u64..).map(|(letters, n)| {
            let pinned = letters.bytes().filter(u8::is_ascii_uppercase);
            Root {
                cid: cid(n as u32),
                number: former.contains(&n).then_some(n),
                is_recent: true,
                holders: letters.bytes().map(peer).collect(),
                has_copies: pinned.clone().count() >= 2,
                pinned: pinned.map(peer).collect(),
            }
        });
        let needless = Roots(roots.collect()).needless();
        former
            .filter(|n| !needless.contains(&(cid(*n as u32), *n)))
            .collect()
    }

    #[test]
    fn roots_go_when_all_holders_have_a_later_one() {
        assert!(kept(&["AB", "Ab", "AB"]).is_empty());
        assert!(kept(&["AB", "Bc", "BC"]).is_empty());
    }

    #[test]
    fn slow_holder_keeps_its_base_and_its_goal() {
        assert_eq!(kept(&["ABC", "ABC", "ABc", "ABc", "ABc", "ABc"]), [1, 2]);
    }

    #[test]
    fn former_holder_keeps_its_copy_until_the_new_one_has_a_root() {
        assert_eq!(kept(&["AB", "aB", "aB", "Bc", "Bc", "Bc"]), [0, 2, 3]);
        assert_eq!(kept(&["AB", "aB", "BC", "Bc", "Bc", "Bc"]), [2, 3]);
    }
}
