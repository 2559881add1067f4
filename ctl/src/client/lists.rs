//! Lists of selected pins, page by page.

use http::Method;
use ipfs_cluster_protocol::{
    api::{
        pin::Pin,
        query::{Query, escape},
        selection::{CURSOR_HEADER, ListedPin, SizedPin},
        status::GlobalPinInfo,
    },
    id::Cid,
};
use ipfs_cluster_runtime::http::empty_body;
use serde::de::DeserializeOwned;

use super::{
    error::{Error, UPGRADE_HINT},
    http::Client,
    response::ItemStream,
};

/// Page of a list.
#[derive(Debug)]
pub struct ListPage<T> {
    /// Pins of the page. A page can be empty although another page follows.
    pub pins: ItemStream<T>,
    /// Cursor of the next page, or `None` after the last page.
    pub cursor: Option<String>,
}

impl Client {
    /// Returns the selected pins. The query contains
    /// [`PinConditions`](ipfs_cluster_protocol::api::selection::PinConditions), `limit` and
    /// `cursor`.
    pub async fn select_pins(&self, query: &Query) -> Result<ListPage<Pin>, Error> {
        self.select("/allocations", query).await
    }

    /// Returns the status of the selected pins. The query is that of [`Self::select_pins`].
    pub async fn select_statuses(&self, query: &Query) -> Result<ListPage<GlobalPinInfo>, Error> {
        self.select("/pins", query).await
    }

    /// Like [`Self::select_statuses`], with the sizes and without the peers that need no copy.
    #[doc(hidden)]
    pub async fn select_details(&self, query: &Query) -> Result<ListPage<ListedPin>, Error> {
        let mut query = query.clone();
        query.set("details", true);
        self.select("/pins", &query).await
    }

    /// Like [`Self::select_pins`], with the sizes.
    #[doc(hidden)]
    pub async fn select_sized_pins(&self, query: &Query) -> Result<ListPage<SizedPin>, Error> {
        let mut query = query.clone();
        query.set("details", true);
        self.select("/allocations", &query).await
    }

    /// Like [`Self::allocations`], with the sizes on request and if the peer lists them.
    #[doc(hidden)]
    pub async fn sized_pins(
        &self,
        filter: &str,
        wants_sizes: bool,
    ) -> Result<ItemStream<SizedPin>, Error> {
        let details = if wants_sizes { "&details=true" } else { "" };
        let path = format!("/allocations?filter={}{details}", escape(filter));
        self.get_stream(Method::GET, &path).await
    }

    /// Like [`Self::allocation`], with the size if the peer shows it.
    #[doc(hidden)]
    pub async fn sized_pin(&self, cid: Cid) -> Result<SizedPin, Error> {
        let path = format!("/allocations/{cid}?details=true");
        self.get_object(Method::GET, &path).await
    }

    async fn select<T: DeserializeOwned>(
        &self,
        list: &str,
        query: &Query,
    ) -> Result<ListPage<T>, Error> {
        let query = query.to_string();
        let path = format!("{list}?{query}");
        let response = self.send(Method::GET, &path, empty_body()).await?;
        // Older peers and Go IPFS Cluster ignore the conditions and return all pins. No peer has a cursor for an empty query.
        let Some(cursor) = response
            .header(CURSOR_HEADER)
            .or(query.is_empty().then_some(""))
        else {
            return Err(Error::Api {
                code: 404,
                message: "failed to select pins: the peer has an older version".to_owned(),
                hint: Some(UPGRADE_HINT.to_owned()),
            });
        };
        Ok(ListPage {
            cursor: (!cursor.is_empty()).then(|| cursor.to_owned()),
            pins: ItemStream::new(response),
        })
    }
}
