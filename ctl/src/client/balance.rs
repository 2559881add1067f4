//! API calls for the balance of the peers.

use http::Method;
use ipfs_cluster_protocol::api::balance::{BalancePlan, BalanceReport};

use super::{error::Error, http::Client};

impl Client {
    /// Returns the progress of the balance.
    pub async fn balance(&self) -> Result<BalanceReport, Error> {
        self.get_object(Method::GET, "/balance").await
    }

    /// Returns the effects of a balance without starting one.
    pub async fn balance_plan(&self) -> Result<BalancePlan, Error> {
        self.get_object(Method::GET, "/balance/plan").await
    }

    /// Starts to move pins from full peers to empty peers.
    pub async fn balance_start(&self) -> Result<BalanceReport, Error> {
        self.get_object(Method::POST, "/balance/start").await
    }

    /// Ends the balance, and undoes its unfinished moves.
    pub async fn balance_cancel(&self) -> Result<BalanceReport, Error> {
        self.get_object(Method::POST, "/balance/cancel").await
    }
}
