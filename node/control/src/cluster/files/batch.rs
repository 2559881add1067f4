//! Applies a batch of edits on the leader, and commits the new root.

use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    api::hint::Reason,
    claim::ClaimCommand,
    command::{Command, Rejection},
    content::edit::{Edit, EditError},
    id::Cid,
    rpc::WriteError,
    state::query,
    tenant::{self, Refusal},
    tree::{NewRoot, TreeCommand},
};

use super::{
    FilesError, Linked, MADE_WITH_ONE_COPY, Outcome, View, former::Confirmations, queue::Waiting,
};
use crate::cluster::{Cluster, ClusterError, add::Copies};

/// Number of attempts after a holder has failed, or after another command has replaced the root.
const ATTEMPTS_MAX: usize = 4;

/// Results of the edits before the commit.
#[derive(Default)]
struct Applied {
    outcomes: Vec<Outcome>,
    /// Size of the entries whose blocks are not among the new ones.
    linked_bytes: u64,
    /// Content whose temporary claims end.
    claimed: Vec<Cid>,
    by: String,
    starts_version: bool,
    /// Whether an edit does more than to remove or move.
    needs_room: bool,
}

/// Converts an error before the commit. The contacted peer repeats the edit after `Unavailable`.
fn without_effect(error: ClusterError) -> WriteError {
    match error {
        ClusterError::Ipfs(denied @ IpfsError::Denied { .. }) => WriteError::invalid(denied),
        ClusterError::NoLeader => WriteError::NotLeader { leader: None },
        // Clients of the IPFS API show no hints.
        ClusterError::Invalid(Reason {
            message,
            hint: Some(hint),
        }) => WriteError::invalid(format!("{message} ({hint})")),
        ClusterError::Invalid(reason) => WriteError::Invalid(reason),
        ClusterError::Tenant(refusal) => WriteError::Rejected(Rejection::Tenant(refusal)),
        ClusterError::Unknown(text) => WriteError::Unavailable(text),
        error => WriteError::Unavailable(error.to_string()),
    }
}

/// Returns the outcome of a removal or a move that only one holder has stored. The command continues with its other paths.
fn with_one_copy(outcome: Outcome) -> Outcome {
    Ok(outcome?.and(Err(EditError::Other(MADE_WITH_ONE_COPY.to_owned()))))
}

impl Cluster {
    pub(in crate::cluster) async fn propose_for_tree(
        &self,
        key: &str,
        command: TreeCommand,
    ) -> Result<(), WriteError> {
        let command = Command::Claim(ClaimCommand::Tree(key.to_owned(), command));
        self.leader().propose_internal(command).await.map(drop)
    }

    /// Ends the temporary claims on linked content. After an error, they expire.
    pub(super) async fn end_links(&self, key: &str, claimed: Vec<Cid>) {
        for cid in claimed {
            let end = ClaimCommand::RefuseDeployment(key.to_owned(), cid);
            let _ = self.leader().propose_internal(Command::Claim(end)).await;
        }
    }

    /// Returns an outcome for each edit, or one error for all.
    pub(super) async fn apply_batch(
        &self,
        key: &str,
        batch: &[Waiting],
        known: &mut Confirmations,
    ) -> Result<Vec<Outcome>, WriteError> {
        let mut has_copies = true;
        for attempt in 1..=ATTEMPTS_MAX {
            if !self.is_leader() {
                return Err(WriteError::NotLeader { leader: None });
            }
            // A refusal commits nothing that a deposed leader would fail at.
            self.wait_for_latest_writes()
                .await
                .map_err(without_effect)?;
            let mut view = View::open(self, key.to_owned())
                .await
                .map_err(without_effect)?;
            let before = view.editor.root();
            let mut applied = self
                .apply_edits(&mut view, batch, has_copies)
                .await
                .map_err(without_effect)?;
            let outcomes = std::mem::take(&mut applied.outcomes);
            if view.editor.root() == before {
                self.end_links(key, applied.claimed).await;
                return Ok(outcomes);
            }
            let needs_room = applied.needs_room;
            match self
                .commit_root(key, &view, applied, known, attempt == 1)
                .await
            {
                Err(WriteError::Conflict | WriteError::Rejected(Rejection::RecordConflict(_))) => {}
                Ok(false) if needs_room => has_copies = false,
                Ok(false) => return Ok(outcomes.into_iter().map(with_one_copy).collect()),
                committed => return committed.map(|_| outcomes),
            }
        }
        let text = "other commands replace the root of the files continuously";
        Err(WriteError::Unavailable(text.to_owned()))
    }

    /// Passes only removals and moves unless `has_copies` is set. They add no content, and free a full holder.
    async fn apply_edits(
        &self,
        view: &mut View,
        batch: &[Waiting],
        has_copies: bool,
    ) -> Result<Applied, ClusterError> {
        let (mut applied, mut quota) = (Applied::default(), self.remaining_quota().await?);
        for waiting in batch {
            let (edit, linked) = (&waiting.submission.edit, &waiting.submission.linked);
            view.editor.tidy();
            if let Linked::Attached(blocks) = linked {
                view.editor.push_new(blocks.iter().cloned());
            }
            let needs_room = !matches!(edit, Edit::Remove { .. } | Edit::Move(..));
            let drafted = async {
                let draft = view.run(|editor| editor.draft(edit)).await?;
                if needs_room && !has_copies {
                    // The response has no place for the warning of an upload.
                    let text = "only one holder of the files can store the change; run `ipfs-cluster-ctl overview`";
                    return Err(ClusterError::unavailable(text).into());
                }
                if needs_room {
                    self.leader().check_disk().map_err(ClusterError::from)?;
                    let growth = draft.root.size.saturating_sub(view.editor.root().size);
                    let claimed = match linked {
                        Linked::Claimed(cid) if !applied.claimed.contains(cid) => Some(*cid),
                        _ => None,
                    };
                    self.charge(&mut quota, draft.linked_bytes.max(growth), claimed)
                        .await?;
                }
                Ok(draft)
            };
            applied.outcomes.push(match drafted.await {
                Err(FilesError::Edit(refusal)) => Ok(Err(refusal)),
                Err(FilesError::Cluster(error)) => Err(without_effect(error)),
                Ok(draft) => {
                    view.editor.accept(draft);
                    let mut bytes = draft.linked_bytes;
                    match linked {
                        Linked::Claimed(cid) => applied.claimed.push(*cid),
                        Linked::Attached(blocks) if !blocks.is_empty() => bytes = 0,
                        Linked::Attached(_) => {}
                    }
                    applied.linked_bytes = applied.linked_bytes.saturating_add(bytes);
                    applied.starts_version |= matches!(edit, Edit::Restore(_) | Edit::Import(_));
                    applied.needs_room |= needs_room;
                    applied.by.clone_from(&waiting.by);
                    Ok(Ok(()))
                }
            });
        }
        Ok(applied)
    }

    /// Returns the bytes that a tenant with a limit can still add, and the refusal beyond them.
    async fn remaining_quota(&self) -> Result<Option<(u64, Refusal)>, ClusterError> {
        let Some(name) = self.tenant().map(str::to_owned) else {
            return Ok(None);
        };
        let unknown = || ClusterError::invalid(tenant::unknown(&name));
        let tenant = self.find_tenant(&name).ok_or_else(unknown)?;
        let usage = self.read_state(move |state| query::tenant_usage(state, &name));
        let usage = usage.await?;
        let remaining = tenant.remaining_bytes(usage);
        Ok(remaining.map(|bytes| (bytes, tenant.too_large(usage))))
    }

    /// Takes the bytes of an edit from the quota. Content with only a temporary claim already counts.
    async fn charge(
        &self,
        quota: &mut Option<(u64, Refusal)>,
        bytes: u64,
        claimed: Option<Cid>,
    ) -> Result<(), ClusterError> {
        let Some(((remaining, refusal), tenant)) = quota.as_mut().zip(self.tenant()) else {
            return Ok(());
        };
        let mut cost = bytes.max(1);
        if let Some(cid) = claimed {
            let tenant = tenant.to_owned();
            let paid = self.read_state(move |state| query::paid_for_link(state, &tenant, &cid));
            cost = cost.saturating_sub(paid.await?);
        }
        *remaining = remaining.checked_sub(cost).ok_or_else(|| refusal.clone())?;
        Ok(())
    }

    /// Returns whether the root has its copies. Without them, commits only removals and moves. Fails with a conflict if another attempt can do better.
    async fn commit_root(
        &self,
        key: &str,
        view: &View,
        applied: Applied,
        known: &mut Confirmations,
        is_first_attempt: bool,
    ) -> Result<bool, WriteError> {
        let (root, blocks) = (view.editor.root(), view.editor.new_blocks());
        let sizes = blocks.iter().map(|block| block.data.len() as u64);
        let added = sizes.fold(applied.linked_bytes, u64::saturating_add);
        let base = view.root.map(|cid| (cid, added.min(root.size)));
        let mut roots = self.roots(key, known).await.map_err(without_effect)?;
        let lagging = roots.lagging_holders();
        // The drain needs a root that lasts until the other holders have hashed it.
        let leaving = roots.holders_among(&self.draining_members().await.map_err(without_effect)?);
        let next = self.pin_next_root(key, (root, base), (blocks, applied.needs_room), &lagging);
        let next = Box::pin(next).await.map_err(without_effect)?;
        if is_first_attempt && next.copies <= Copies::Single {
            return Err(WriteError::Conflict);
        }
        if next.copies == Copies::Missing && applied.needs_room {
            return Ok(false);
        }
        if next.copies < Copies::Protected {
            tracing::warn!(key, "acknowledged change of files with one copy");
        }
        known.insert(root.cid, next.pinned.clone());
        roots.push(self, &next.pin, known);
        known.retain(&roots);
        // The content keeps its own copies until a root with it has them.
        let (linked, kept) = match next.copies {
            Copies::Pinned => (
                [applied.claimed, self.0.edits.take_links(key)].concat(),
                Vec::new(),
            ),
            _ => (Vec::new(), applied.claimed),
        };
        let new = NewRoot {
            root: root.cid,
            if_root: view.root,
            by: applied.by,
            starts_version: applied.starts_version || !leaving.is_subset(&known.leaving),
            linked,
            released: roots.needless(),
            now: self.monitor().earliest_time().unwrap_or_default(),
        };
        self.propose_for_tree(key, TreeCommand::SetRoot(new.into()))
            .await?;
        known.leaving = leaving;
        self.0.edits.keep_links(key, kept);
        Ok(next.copies != Copies::Missing)
    }
}
