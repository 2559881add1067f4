//! API calls for the trash, for edits of pins and for synced lists.

use http::Method;
use ipfs_cluster_protocol::{
    api::{
        edit::{PinChanges, UnpinnedPin},
        pin::Pin,
        query::{Query, escape_component},
        trash::{TrashEntry, TrashInfo, TrashReport},
    },
    id::Cid,
};

use super::{Client, Error, response::ItemStream};

#[doc(hidden)]
impl Client {
    /// Returns the size of the trash, or `None` if the peer is older than all of these calls.
    pub async fn trash_info(&self) -> Result<Option<TrashInfo>, Error> {
        self.trash_info_with("").await
    }

    /// Like [`Self::trash_info`], but never needs a quorum. A peer that is behind may deny the trash.
    pub async fn local_trash_info(&self) -> Result<Option<TrashInfo>, Error> {
        self.trash_info_with("&consistency=local").await
    }

    /// Returns whether the peer is older than all of these calls.
    pub async fn is_older_peer(&self) -> Result<bool, Error> {
        Ok(self.local_trash_info().await?.is_none())
    }

    async fn trash_info_with(&self, parameter: &str) -> Result<Option<TrashInfo>, Error> {
        let path = format!("/trash/info?min-index={}{parameter}", self.last_index());
        match self.get_object(Method::GET, &path).await {
            Err(error) if error.is_unsupported() => Ok(None),
            info => info.map(Some),
        }
    }

    /// Like [`Self::trash_info`], with all acknowledged writes. Needs a quorum.
    pub async fn latest_trash_info(&self) -> Result<Option<TrashInfo>, Error> {
        self.trash_info_with("&consistency=linearizable").await
    }

    pub async fn trash(&self, selection: &Query) -> Result<ItemStream<TrashEntry>, Error> {
        self.get_stream(Method::GET, &format!("/trash?{selection}"))
            .await
    }

    pub async fn restore_trash(&self, selection: &Query) -> Result<ItemStream<TrashReport>, Error> {
        self.get_stream(Method::POST, &format!("/trash/restore?{selection}"))
            .await
    }

    pub async fn empty_trash(&self, selection: &Query) -> Result<ItemStream<TrashReport>, Error> {
        self.get_stream(Method::POST, &format!("/trash/empty?{selection}"))
            .await
    }

    pub async fn edit_pin(
        &self,
        cid: Cid,
        name: Option<&str>,
        changes: &PinChanges,
    ) -> Result<Pin, Error> {
        let query = name.map(|name| format!("?only-name=true&name={}", escape_component(name)));
        self.post_json(
            &format!("/pins/{cid}/options{}", query.unwrap_or_default()),
            changes,
        )
        .await?
        .json()
        .await
    }

    /// Like [`Self::unpin`], for a client with `only-name=true`.
    pub async fn unpin_name(&self, cid: Cid) -> Result<UnpinnedPin, Error> {
        self.get_object(Method::DELETE, &format!("/pins/ipfs/{cid}"))
            .await
    }

    pub async fn synced_pins(&self, list: &str) -> Result<ItemStream<Pin>, Error> {
        self.get_stream(
            Method::GET,
            &format!("/synced?list={}", escape_component(list)),
        )
        .await
    }
}
