//! Creates clients of the REST API.

use std::{sync::Arc, time::Duration};

use ipfs_cluster_ctl::client::{Client, Connector, Credentials, Error, Options, Target};

/// Connections and login of all clients. Cheap to clone.
#[derive(Clone)]
pub(super) struct Clients {
    pub(super) connector: Arc<dyn Connector>,
    /// User of the REST API, if the API requires a login.
    pub(super) credentials: Option<Credentials>,
}

impl Clients {
    /// Returns a client of one peer.
    pub(super) fn of(&self, target: Target, timeout: Duration) -> Result<Client, Error> {
        self.with_token(target, timeout, None)
    }

    /// Returns a client that prefers a token to the password.
    pub(super) fn with_token(
        &self,
        target: Target,
        timeout: Duration,
        token: Option<String>,
    ) -> Result<Client, Error> {
        let options = Options {
            credentials: self.credentials.clone(),
            token,
            timeout: Some(timeout),
            ..Options::default()
        };
        Client::with_connector(self.connector.clone(), vec![target], options)
    }
}
