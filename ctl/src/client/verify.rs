//! API calls for the verification of copies.

use http::Method;
use ipfs_cluster_protocol::api::verify::{Verification, VerifySelection};

use super::{error::Error, http::Client};

impl Client {
    /// Lets the peers hash and repair their copies of the selected pins. A running verification of
    /// the same selection continues.
    pub async fn verify_start(&self, selection: &VerifySelection) -> Result<Verification, Error> {
        self.get_object(Method::POST, &path(selection)).await
    }

    /// Returns the progress of the latest verification of a selection.
    pub async fn verification(&self, selection: &VerifySelection) -> Result<Verification, Error> {
        self.get_object(Method::GET, &path(selection)).await
    }

    /// Ends the verification of a selection.
    pub async fn verify_cancel(&self, selection: &VerifySelection) -> Result<Verification, Error> {
        self.get_object(Method::DELETE, &path(selection)).await
    }
}

fn path(selection: &VerifySelection) -> String {
    format!("/verify?{}", selection.to_query())
}
