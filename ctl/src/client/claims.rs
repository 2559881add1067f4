//! Lists the claims that keep a pin.

use futures::TryStreamExt;
use http::Method;
use ipfs_cluster_protocol::{
    api::{claim::ClaimInfo, query::Query, selection::CURSOR_HEADER},
    id::Cid,
};
use ipfs_cluster_runtime::http::empty_body;

use super::{error::Error, http::Client, response::ItemStream};

/// Page of the claims on a CID.
#[derive(Debug)]
#[non_exhaustive]
pub struct ClaimPage {
    /// Claims of the page. If the operator has a claim, it starts the first page.
    pub claims: Vec<ClaimInfo>,
    /// Cursor of the next page, or `None` after the last page.
    pub cursor: Option<String>,
}

impl Client {
    /// Returns 1 to 1000 claims on a CID, including all earlier writes of this client. `cursor` is
    /// that of the previous page.
    pub async fn claims(
        &self,
        cid: Cid,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ClaimPage, Error> {
        let mut query = Query::default();
        query.push("limit", limit);
        query.push("cursor", cursor.unwrap_or_default());
        query.push("min-index", self.last_index());
        let path = format!("/pins/{cid}/claims?{query}");
        let response = self.send(Method::GET, &path, empty_body()).await?;
        let cursor = response.header(CURSOR_HEADER).filter(|c| !c.is_empty());
        let cursor = cursor.map(str::to_owned);
        let claims = ItemStream::<ClaimInfo>::new(response).try_collect().await?;
        Ok(ClaimPage { claims, cursor })
    }
}
