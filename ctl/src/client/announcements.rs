//! API calls for the announcements on the public IPFS network.

use http::Method;
use ipfs_cluster_protocol::api::announcements::Announcements;

use super::{error::Error, http::Client};

impl Client {
    /// Returns the progress of the announcements on all peers.
    pub async fn announcements(&self) -> Result<Announcements, Error> {
        self.get_object(Method::GET, "/announcements").await
    }
}
