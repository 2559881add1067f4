//! Names in a backup. Their keys stay encrypted.

use base64::{Engine, engine::general_purpose::STANDARD};
use ipfs_cluster_ipfs::ipns;
use ipfs_cluster_protocol::{
    api::name::{ExportedKey, ExportedName, parse_name},
    content::ipns::format_name,
    name::{Name, NameChange, NameKey},
};
use ipfs_cluster_runtime::env::wall_clock;

use super::Names;
use crate::cluster::{ClusterError, RequestError};

fn export(name: &Name) -> ExportedName {
    ExportedName {
        name: format_name(&name.id),
        key: name.key.as_ref().map(|key| ExportedKey {
            label: key.label.clone(),
            sealed: STANDARD.encode(&key.sealed),
        }),
        record: name.record.as_ref().map(|r| STANDARD.encode(&r.bytes)),
    }
}

fn decode(field: &str, text: &str) -> Result<Vec<u8>, RequestError> {
    let decoded = STANDARD.decode(text);
    decoded.map_err(|e| RequestError::invalid(format!("invalid {field}: {e}")))
}

impl Names {
    /// Returns all names for a backup.
    pub fn export(&self) -> Result<Vec<ExportedName>, ClusterError> {
        self.0.check_recovered()?;
        Ok(self.table().values().map(export).collect())
    }

    /// Adds a name of a backup. An existing key and a newer record stay.
    ///
    /// # Errors
    /// Returns a conflict if no peer can decrypt the key. The cluster then keeps only the record.
    pub async fn restore(&self, exported: &ExportedName) -> Result<(), RequestError> {
        let id = parse_name(&exported.name).map_err(RequestError::invalid)?;
        let record = exported.record.as_ref().map(|text| {
            ipns::verify(&id, decode("record", text)?, wall_clock()).map_err(RequestError::invalid)
        });
        let record = record.transpose()?;
        self.write(&id, NameChange::Keep).await?;
        let has_key = self.table().get(&id).is_some_and(|name| name.key.is_some());
        let key_result = async {
            let Some(ExportedKey { label, sealed }) = exported.key.as_ref().filter(|_| !has_key)
            else {
                return Ok(());
            };
            let key = NameKey {
                label: label.clone(),
                sealed: decode("key", sealed)?,
                is_imported: true,
            };
            let private_key = self.open_key(&id, &key).await?.1;
            let stored = self.store_key(&id, label, &private_key, true).await;
            stored.map(drop)
        };
        let key_result = key_result.await;
        let current = self.record(&id);
        if let Some(record) = record.filter(|new| current.is_none_or(|old| new.replaces(&old))) {
            self.store_record(&id, record).await?;
        }
        key_result
    }
}
