//! Creates, exports and removes the keys of names.

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        name::{NameInfo, parse_name},
    },
    command::{LEVEL_RECORDS, Rejection},
    id::PeerId,
    limits::KEY_LABEL_BYTES_MAX,
    name::{Name, NameChange, NameKey, SealingSecret},
    rpc::{RpcRequest, RpcResponse},
};
use ipfs_cluster_runtime::net::{KeyPair, private_key_from_file};

use super::{Names, keyring::restore_file};
use crate::cluster::{ClusterError, RequestError};

pub(super) fn check_label(label: &str) -> Result<(), RequestError> {
    let is_valid = (1..=KEY_LABEL_BYTES_MAX).contains(&label.len())
        && !label.starts_with('.')
        && !label.contains(|c: char| c.is_control() || c == '/')
        && parse_name(label).is_err();
    is_valid.then_some(()).ok_or_else(|| {
        RequestError::invalid(format!(
            "invalid label of a key: use a word such as blog, with at most \
             {KEY_LABEL_BYTES_MAX} bytes"
        ))
    })
}

/// Returns a label as the state contains it.
fn with_tenant(tenant: Option<&str>, label: &str) -> String {
    tenant.map_or_else(|| label.to_owned(), |tenant| format!("{tenant}/{label}"))
}

impl Names {
    /// Generates a key, or imports a file of `ipfs key export`. A repeated import encrypts the key
    /// again. A key has one label, so an import under another one fails.
    pub async fn add_key(
        &self,
        label: &str,
        file: Option<&[u8]>,
    ) -> Result<NameInfo, RequestError> {
        check_label(label)?;
        let private_key = match file {
            Some(file) => private_key_from_file(file).map_err(RequestError::invalid)?,
            None => KeyPair::generate().to_protobuf().unwrap_or_default(),
        };
        let pair = KeyPair::from_protobuf(&private_key).map_err(RequestError::invalid)?;
        self.store_key(&pair.peer_id(), label, &private_key, file.is_some())
            .await
    }

    /// Generates a key unless one has the label.
    pub async fn ensure_key(&self, label: &str) -> Result<(), RequestError> {
        if self.find(label).is_none()
            && let Err(error) = self.add_key(label, None).await
        {
            // Another client may have been faster.
            return self.require_key(label).await.map(drop).map_err(|_| error);
        }
        Ok(())
    }

    async fn store_key(
        &self,
        id: &PeerId,
        label: &str,
        private_key: &[u8],
        is_imported: bool,
    ) -> Result<NameInfo, RequestError> {
        self.0.wait_for_latest_writes().await?;
        self.check_unused(label, id)?;
        // The state machine refuses the key of another owner.
        if let Some(other) = self
            .table()
            .get(id)
            .filter(|name| self.may_see(name))
            .and_then(|name| self.label(name))
            && other != label
        {
            let message = format!("the cluster already has this key under the name {other:?}");
            let hint = "a key has one name; use the existing name, or change it with `key rename`";
            return Err(RequestError::Conflict(Reason::new(message, hint)));
        }
        let key = NameKey {
            label: with_tenant(self.0.tenant(), label),
            sealed: self.seal(id, private_key).await?,
            is_imported,
        };
        self.write(id, NameChange::SetKey(key.clone())).await?;
        Ok(self.describe_key(id, key))
    }

    /// Encrypts a key with a secret that a quorum has on disk.
    pub(super) async fn seal(
        &self,
        id: &PeerId,
        private_key: &[u8],
    ) -> Result<Vec<u8>, RequestError> {
        let sealed = super::keyring::seal(&self.durable_secret().await?, id, private_key);
        sealed.ok_or_else(|| RequestError::invalid("failed to encrypt key"))
    }

    /// Changes the key of an existing name. With older members, this can undo a concurrent removal.
    pub(super) async fn replace_key(&self, id: &PeerId, key: NameKey) -> Result<(), RequestError> {
        let change = match self.0.has_level(LEVEL_RECORDS).await? {
            true => NameChange::ReplaceKey(key),
            false => NameChange::SetKey(key),
        };
        self.write(id, change).await
    }

    fn describe_key(&self, id: &PeerId, key: NameKey) -> NameInfo {
        let (id, key, record) = (id.clone(), Some(key), self.record(id));
        self.describe(&Name { id, key, record })
    }

    fn check_unused(&self, label: &str, id: &PeerId) -> Result<(), RequestError> {
        if self.find(label).is_some_and(|other| other.id != *id) {
            return Err(Rejection::KeyExists(label.to_owned()).into());
        }
        Ok(())
    }

    /// Changes the label of a key. With `overwrite`, deletes another key that has the label, and
    /// returns whether there was one.
    pub async fn rename_key(
        &self,
        key: &str,
        label: &str,
        overwrite: bool,
    ) -> Result<(NameInfo, bool), RequestError> {
        check_label(label)?;
        let (name, key) = self.require_key(key).await?;
        // A key stays with its tenant, also if the operator renames it.
        let label = &with_tenant(name.tenant().filter(|_| self.0.tenant().is_none()), label);
        let other = self.find(label).filter(|other| other.id != name.id);
        match &other {
            Some(other) if overwrite => self.write(&other.id, NameChange::Remove).await?,
            _ => self.check_unused(label, &name.id)?,
        }
        let label = with_tenant(self.0.tenant(), label);
        let key = NameKey { label, ..key };
        self.replace_key(&name.id, key.clone()).await?;
        Ok((self.describe_key(&name.id, key), other.is_some()))
    }

    /// Deletes a key with its name.
    pub async fn remove_key(&self, key: &str) -> Result<NameInfo, RequestError> {
        let (name, _) = self.require_key(key).await?;
        self.write(&name.id, NameChange::Remove).await?;
        Ok(self.describe(&name))
    }

    /// Returns a private key in the format of `ipfs key export`.
    pub async fn export_key(&self, key: &str) -> Result<Vec<u8>, RequestError> {
        let (name, key) = self.require_key(key).await?;
        Ok(self.open_key(&name.id, &key).await?.1)
    }

    /// Decrypts a key, and also returns its encoded form. Requests a missing secret from the members.
    pub(super) async fn open_key(
        &self,
        id: &PeerId,
        key: &NameKey,
    ) -> Result<(KeyPair, Vec<u8>), RequestError> {
        let open = || self.parts().keyring.open(id, &key.sealed);
        self.exchange_secrets(|_| open().is_some()).await?;
        let encoded = open().ok_or_else(|| {
            let label = &key.label;
            let message = format!("cannot decrypt key {label:?}: no peer has its names.key");
            RequestError::Conflict(Reason::new(message, restore_file().to_string()))
        })?;
        let pair = KeyPair::from_protobuf(&encoded).map_err(RequestError::invalid)?;
        Ok((pair, encoded))
    }

    /// Returns a secret that a quorum has on disk. Creates the first one.
    async fn durable_secret(&self) -> Result<SealingSecret, ClusterError> {
        let keyring = &self.parts().keyring;
        let voters = self.0.consensus().status().borrow().voters.clone();
        let is_quorum = |peers: &[PeerId]| {
            2 * peers.iter().filter(|peer| voters.contains(peer)).count() > voters.len()
        };
        // Concurrent first keys create several secrets. The file then contains all of them.
        self.exchange_secrets(|peers| keyring.first().is_some() || is_quorum(peers))
            .await?;
        let secret = keyring.first();
        let secret = secret.unwrap_or_else(|| SealingSecret(rand::random()));
        let stored = keyring.merge(vec![secret.clone()]).await;
        stored.map_err(ClusterError::unavailable)?;
        match self.exchange_secrets(is_quorum).await? {
            true => Ok(secret),
            false => Err(ClusterError::Unavailable(Reason::new(
                "failed to copy names.key to a majority of the peers",
                "start or upgrade the other peers: `ipfs-cluster-ctl overview`",
            ))),
        }
    }

    /// Exchanges the secrets with the members until a condition holds, and returns whether it does.
    /// The condition receives the peers that have stored the secrets of this peer.
    pub(super) async fn exchange_secrets(
        &self,
        is_done: impl Fn(&[PeerId]) -> bool,
    ) -> Result<bool, ClusterError> {
        let (keyring, local) = (&self.parts().keyring, self.0.net().local_peer());
        let merge = async |new| keyring.merge(new).await.map_err(ClusterError::unavailable);
        let own = merge(Vec::new()).await?;
        let members = self.0.member_watch().borrow().clone();
        let others = members.members.keys().filter(|peer| *peer != local);
        let mut calls = FuturesUnordered::new();
        for peer in others {
            let request = RpcRequest::NameSecrets(own.clone());
            calls.push(async move { (peer.clone(), self.0.call(peer, request).await) });
        }
        let mut stored = vec![local.clone()];
        while !is_done(&stored) {
            match calls.next().await {
                Some((peer, Ok(RpcResponse::NameSecrets(theirs)))) => {
                    merge(theirs).await?;
                    stored.push(peer);
                }
                Some(_) => {}
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}
