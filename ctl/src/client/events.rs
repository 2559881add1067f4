//! Events and tokens.

use http::Method;
use ipfs_cluster_protocol::api::{
    event::{EVENTS_FROM_HEADER, Event},
    query::{Query, escape_component},
    time::Time,
    token::{CreateTokenRequest, CreatedToken, TokenInfo},
};
use ipfs_cluster_runtime::http::empty_body;

use super::{error::Error, http::Client, response::ItemStream};

/// Events in the order of their indexes.
#[derive(Debug)]
pub struct EventStream {
    /// Events. With `follow`, the stream ends when the peer stops.
    pub events: ItemStream<Event>,
    /// Time from which on the peer has all events.
    pub complete_from: Time,
}

impl Client {
    /// Returns events. The query has the parameters of `GET /events`.
    pub async fn events(&self, query: &Query) -> Result<EventStream, Error> {
        let path = format!("/events?{query}");
        let response = self.send(Method::GET, &path, empty_body()).await?;
        let from = response.header(EVENTS_FROM_HEADER);
        Ok(EventStream {
            complete_from: from.and_then(|t| t.parse().ok()).unwrap_or_default(),
            events: ItemStream::new(response),
        })
    }

    /// Returns the tokens of the cluster, without their secrets.
    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, Error> {
        self.get_object(Method::GET, "/tokens").await
    }

    /// Creates a token. Only the response contains its secret.
    pub async fn create_token(&self, request: &CreateTokenRequest) -> Result<CreatedToken, Error> {
        self.post_json("/tokens", request).await?.json().await
    }

    /// Deletes a token.
    pub async fn revoke_token(&self, name: &str) -> Result<(), Error> {
        let path = format!("/tokens/{}", escape_component(name));
        let response = self.send(Method::DELETE, &path, empty_body()).await?;
        response.discard().await
    }
}
