//! Changes of records of any kind.

use ipfs_cluster_protocol::{
    api::hint::Reason,
    claim::ClaimCommand,
    command::Rejection,
    id::PeerId,
    name::{Name, NameChange},
    records::{Kind, Record, RecordChange},
    rpc::{ClaimRequest, WriteRequest},
};
use tokio::{sync::watch, time::Instant};

use super::{Cluster, ClusterError, RequestError};

impl From<Rejection> for RequestError {
    fn from(rejection: Rejection) -> Self {
        let hint = match &rejection {
            Rejection::TokenExists(_) => {
                "use another name, or revoke the token first: `ipfs-cluster-ctl token revoke NAME`"
            }
            Rejection::UnknownToken(_) => {
                "list the tokens: `ipfs-cluster-ctl token ls`; those of a tenant need --tenant"
            }
            Rejection::UnknownName => "list the names: `ipfs-cluster-ctl name ls`",
            Rejection::KeyExists(_) => {
                "use another label, or rename the key: `ipfs-cluster-ctl key rename`"
            }
            _ => "",
        };
        let reason = Reason {
            message: rejection.to_string(),
            hint: (!hint.is_empty()).then(|| hint.to_owned()),
        };
        match rejection {
            Rejection::Tenant(refusal) => refusal.into(),
            Rejection::UnknownToken(_) | Rejection::UnknownName | Rejection::UnknownRecord(_) => {
                Self::NotFound(reason)
            }
            _ => Self::Conflict(reason),
        }
    }
}

impl Cluster {
    /// Returns the records of a kind and their later changes, also without a quorum.
    #[must_use]
    pub fn records<R: Record>(&self) -> watch::Receiver<R::Mirror> {
        self.0.consensus.records::<R>()
    }

    /// Commits a change of records. The next request of the client to this peer finds the change.
    ///
    /// # Errors
    /// Returns a conflict, or that a record does not exist, if the cluster rejects the change.
    pub(crate) async fn change<R: Record>(&self, change: R::Change) -> Result<(), RequestError> {
        let encoded = RecordChange::new::<R>(&change);
        drop(change);
        self.change_any(WriteRequest::ChangeRecord(encoded)).await
    }

    /// Commits a command for a website or a name, with the results of [`Cluster::change`].
    pub(crate) async fn change_owner(&self, command: ClaimCommand) -> Result<(), RequestError> {
        let request = Box::new(ClaimRequest::Command(command));
        self.change_any(WriteRequest::Claim(request)).await
    }

    /// Commits a change of a name, with the results of [`Cluster::change`].
    pub(crate) async fn change_name(
        &self,
        id: PeerId,
        change: NameChange,
    ) -> Result<(), RequestError> {
        match self.is_limited() {
            true => {
                self.change_any(WriteRequest::ChangeName {
                    id,
                    change: change.into(),
                })
                .await
            }
            false => self.change::<Name>((id, change)).await,
        }
    }

    pub(super) async fn change_any(&self, request: WriteRequest) -> Result<(), RequestError> {
        self.check_writes_enabled()?;
        let request = Box::pin(self.within_limits(request)).await?;
        let deadline = Instant::now() + self.0.settings.write_timeout;
        let written = match self.commit(request, deadline).await {
            Ok(outcome) => outcome?,
            // A member lacks the feature level, or an older leader sends its rejection as text.
            Err(ClusterError::Invalid(reason)) => return Err(RequestError::Conflict(reason)),
            Err(error) => return Err(error.into()),
        };
        self.wait_for_events(written.index).await;
        Ok(())
    }

    /// Brings back an encoded record of a backup. Returns whether this requires a change.
    pub(crate) async fn restore_record(
        &self,
        kind: &'static Kind,
        record: Vec<u8>,
        overwrite: bool,
        dry_run: bool,
    ) -> Result<bool, RequestError> {
        kind.describe(&record).map_err(RequestError::invalid)?;
        let changes = self.read_state(move |state| kind.restore(state, &record, overwrite));
        let changes = changes.await?;
        let is_changed = !changes.is_empty();
        for change in changes.into_iter().filter(|_| !dry_run) {
            self.change_any(WriteRequest::ChangeRecord(change)).await?;
        }
        Ok(is_changed)
    }
}
