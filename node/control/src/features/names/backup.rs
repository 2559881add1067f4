//! Names in a backup. Their keys stay encrypted.

use base64::{Engine, engine::general_purpose::STANDARD};
use ipfs_cluster_ipfs::ipns;
use ipfs_cluster_protocol::{
    api::name::{ExportedName, parse_name},
    claim::Owner,
    id::PeerId,
    name::{Name, NameChange, NameKey, NameRecord, split_label},
    records::Kind,
    state::ROW_FORMAT,
    tenant,
};
use ipfs_cluster_runtime::env::wall_clock;

use super::{Names, keys::check_label};
use crate::{
    cluster::{ClusterError, RequestError},
    features::restore::needs_claim,
};

fn decode(field: &str, text: &str) -> Result<Vec<u8>, RequestError> {
    let decoded = STANDARD.decode(text);
    decoded.map_err(|e| RequestError::invalid(format!("invalid {field}: {e}")))
}

impl Names {
    /// Returns all names for a backup.
    pub fn export(&self) -> Result<Vec<ExportedName>, ClusterError> {
        self.0.check_recovered()?;
        Ok(self.table().values().map(ExportedName::from).collect())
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
        let key = exported.key.as_ref().map(|key| {
            decode("key", &key.sealed).map(|sealed| NameKey {
                label: key.label.clone(),
                sealed,
                is_imported: true,
            })
        });
        let (key, record) = (key.transpose()?, record.transpose()?);
        self.0.wait_for_latest_writes().await?;
        self.restore_name(Name { id, key, record }, false)
            .await
            .map(drop)
    }

    /// Like [`Names::restore`]. Returns whether the name changes.
    pub(crate) async fn restore_name(
        &self,
        mut name: Name,
        dry_run: bool,
    ) -> Result<bool, RequestError> {
        if let Some(NameRecord {
            bytes, valid_from, ..
        }) = name.record.take()
        {
            let verified =
                ipns::verify(&name.id, bytes, wall_clock()).map_err(RequestError::invalid)?;
            // Renewals repeat the whole validity, not its rest.
            let valid_from = valid_from.min(verified.valid_from);
            name.record = Some(NameRecord {
                valid_from,
                ..verified
            });
        }
        let has_key = self
            .table()
            .get(&name.id)
            .is_some_and(|name| name.key.is_some());
        let saved_key = name.key.take().filter(|_| !has_key);
        let key_result = async {
            if let Some(mut key) = saved_key {
                let (tenant, label) = split_label(&key.label);
                check_label(label)?;
                if let Some(tenant) =
                    tenant.filter(|tenant| !dry_run && self.0.find_tenant(tenant).is_none())
                {
                    return Err(tenant::unknown(tenant).into());
                }
                let private_key = self.open_key(&name.id, &key).await?.1;
                if !dry_run {
                    key.sealed = self.seal(&name.id, &private_key).await?;
                }
                name.key = Some(key);
            }
            Ok(())
        };
        let key_result: Result<(), RequestError> = key_result.await;
        let changed = self.0.restore_record(
            const { &Kind::of::<Name>() },
            ROW_FORMAT.encode(&name),
            false,
            dry_run,
        );
        let changed = changed.await?;
        if !dry_run {
            Box::pin(self.renew_claim(name.id)).await?;
        }
        key_result.map(|()| changed).map_err(|mut error| {
            if let RequestError::Conflict(reason) = &mut error {
                reason.message += ", so the cluster keeps the name without its key";
            }
            error
        })
    }

    /// Lets a name claim the pin of its target, which it would otherwise do only at its next renewal.
    async fn renew_claim(&self, id: PeerId) -> Result<(), RequestError> {
        let Some(name) = self.table().get(&id).cloned() else {
            return Ok(());
        };
        let is_due = self.0.read_state(move |state| match name.claimed_root() {
            Some(root) => needs_claim(state, root, &Owner::Name(name.id.clone()), name.tenant()),
            None => Ok(false),
        });
        match is_due.await? && self.0.has_claims().await? {
            true => self.0.change::<Name>((id, NameChange::Keep)).await,
            false => Ok(()),
        }
    }
}
