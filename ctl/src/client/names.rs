//! Manages IPNS names and their keys.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::Method;
use ipfs_cluster_protocol::api::{
    name::{ExportedName, NameInfo, PrivateKey, PublishRequest, RenameKeyRequest, ResolvedName},
    query::escape_component,
};
use ipfs_cluster_runtime::http::empty_body;

use super::{error::Error, http::Client};

impl Client {
    /// Returns all names. Those with keys come first, by their labels.
    pub async fn names(&self) -> Result<Vec<NameInfo>, Error> {
        self.get_object(Method::GET, "/names").await
    }

    /// Keeps the records of a name alive that its owner signs.
    pub async fn keep_name(&self, name: &str) -> Result<NameInfo, Error> {
        let path = format!("/names/{}", escape_component(name));
        self.get_object(Method::POST, &path).await
    }

    /// Stops keeping a name without a key.
    pub async fn remove_name(&self, name: &str) -> Result<(), Error> {
        let path = format!("/names/{}", escape_component(name));
        let response = self.send(Method::DELETE, &path, empty_body()).await?;
        response.discard().await
    }

    /// Signs a new record with a key of the cluster. `key` is a label or a name.
    pub async fn publish_name(
        &self,
        key: &str,
        request: &PublishRequest,
    ) -> Result<NameInfo, Error> {
        let path = format!("/names/{}/publish", escape_component(key));
        self.post_json(&path, request).await?.json().await
    }

    /// Returns the content of a name, a domain or the label of a key.
    pub async fn resolve_name(&self, name: &str) -> Result<ResolvedName, Error> {
        let path = format!("/names/{}/resolve", escape_component(name));
        self.get_object(Method::GET, &path).await
    }

    /// Generates a key, or imports a file of `ipfs key export`.
    pub async fn add_key(&self, label: &str, file: Option<&[u8]>) -> Result<NameInfo, Error> {
        let path = format!("/keys/{}", escape_component(label));
        let private_key = file.map(|file| STANDARD.encode(file));
        let response = self.post_json(&path, &PrivateKey { private_key }).await?;
        response.json().await
    }

    /// Returns a private key in the format of `ipfs key export`.
    pub async fn export_key(&self, key: &str) -> Result<Vec<u8>, Error> {
        let path = format!("/keys/{}/export", escape_component(key));
        let exported: PrivateKey = self.get_object(Method::POST, &path).await?;
        let decoded = exported
            .private_key
            .and_then(|key| STANDARD.decode(key).ok());
        decoded.ok_or_else(|| Error::Decode("the response contains no key".to_owned()))
    }

    /// Changes the label of a key. Its name stays the same.
    pub async fn rename_key(&self, key: &str, label: &str) -> Result<NameInfo, Error> {
        let path = format!("/keys/{}/rename", escape_component(key));
        let label = label.to_owned();
        let response = self.post_json(&path, &RenameKeyRequest { label }).await?;
        response.json().await
    }

    /// Deletes a key with its name.
    pub async fn remove_key(&self, key: &str) -> Result<NameInfo, Error> {
        let path = format!("/keys/{}", escape_component(key));
        self.get_object(Method::DELETE, &path).await
    }

    /// Returns all names with their records and encrypted keys.
    pub async fn backup_names(&self) -> Result<Vec<ExportedName>, Error> {
        self.get_object(Method::GET, "/backup/names").await
    }

    /// Adds a name of a backup. An existing key and a newer record stay.
    pub async fn restore_name(&self, name: &ExportedName) -> Result<(), Error> {
        self.post_json("/backup/names", name).await?.discard().await
    }
}
