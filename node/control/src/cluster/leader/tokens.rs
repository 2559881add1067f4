//! Decides about new tokens, which take the names and places of expired ones.
//!
//! An expired token stays until then, so that its clients learn the cause of their errors.
//!
//! **Invariant:** the log revokes tokens by name, so no token is created between the choice of an expired
//! token and its revocation.

use ipfs_cluster_protocol::{
    command::{Command, Rejection, Session},
    limited_token::LimitedToken,
    rpc::{WriteError, Written},
};
use tokio::time::Instant;

use super::Leader;

impl Leader {
    /// Commits the `command` that creates `token`.
    pub(super) async fn create_token(
        &self,
        session: Session,
        command: Command,
        token: LimitedToken,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let create = self.0.consensus.propose(session, command, deadline);
        {
            // The many tokens of a restore share entries of the log.
            let _shared = self.0.token_creation.read().await;
            if self.revocations_for(&token, deadline).await?.is_empty() {
                return Ok(create.await?.into());
            }
        }
        let _exclusive = self.0.token_creation.write().await;
        for revocation in self.revocations_for(&token, deadline).await? {
            match self.propose_internal(revocation).await {
                Ok(_) | Err(WriteError::Rejected(Rejection::UnknownToken(_))) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(create.await?.into())
    }

    async fn revocations_for(
        &self,
        token: &LimitedToken,
        deadline: Instant,
    ) -> Result<Vec<Command>, WriteError> {
        self.read_barrier(deadline).await?;
        let (token, now) = (token.clone(), self.0.monitor.expiry_time());
        self.read_state(move |state| token.make_room(state, now))
            .await
    }
}
