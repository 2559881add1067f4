//! Roots of catalogs. The upload of a catalog claims a new root, and its name claims the published one.

use crate::{
    catalog::{self, Catalog, CatalogChange},
    claim::Owner,
    command::LEVEL_CATALOGS,
    id::PeerId,
    name::{Name, NameChange, NameRecord},
    records::RecordChange,
    state::{
        apply::CommandError,
        pin_commands::CommandContext,
        query, rows,
        tx::{StoreError, Table},
    },
};

impl CommandContext<'_> {
    /// Returns the catalog that a name publishes.
    pub(super) fn catalog_of_key(&self, key: &PeerId) -> Result<Option<Catalog>, StoreError> {
        if self.header.feature_level < LEVEL_CATALOGS {
            return Ok(None);
        }
        let mut catalogs = query::records::<Catalog>(self.tx)?.into_iter();
        Ok(catalogs.find(|catalog| catalog.key == *key))
    }

    /// Rejects a change that would take the key from a catalog.
    pub(super) fn check_catalog_key(
        &self,
        id: &PeerId,
        change: &NameChange,
    ) -> Result<(), CommandError> {
        let takes_key = match change {
            NameChange::Remove => true,
            NameChange::SetKey(key) | NameChange::ReplaceKey(key) => key.label.contains('/'),
            NameChange::Keep | NameChange::SetRecord(_) => false,
        };
        match takes_key.then(|| self.catalog_of_key(id)).transpose()? {
            Some(Some(catalog)) => Err(catalog.key_in_use().into()),
            _ => Ok(()),
        }
    }

    pub(super) fn publish_catalog(
        &mut self,
        built_for: &Catalog,
        record: &NameRecord,
    ) -> Result<(), CommandError> {
        let current = self.catalog_of_key(&built_for.key)?;
        let current = current.filter(|current| current.settings() == *built_for);
        let current = current.ok_or_else(|| catalog::unknown(&built_for.name))?;
        self.publish(&current.key, record)?;
        self.end_owner(&Owner::Upload(current.upload()))?;
        if current.problem.is_some() {
            self.effects
                .records
                .write(self.tx, current.settings(), None)?;
        }
        Ok(())
    }

    /// Removes a catalog with its record and its roots, so that gateways no longer show the list.
    pub(super) fn remove_catalog(&mut self, name: String) -> Result<(), CommandError> {
        let found: Option<Catalog> = rows::load(self.tx, Table::Catalog, name.as_bytes())?;
        let catalog = found.ok_or_else(|| catalog::unknown(&name))?;
        let removal = RecordChange::new::<Catalog>(&CatalogChange::Remove(name));
        removal.apply(&mut self.effects.records, self.tx, self.log_time)?;
        if let Some(key) = self.name(&catalog.key)? {
            let record = None;
            self.effects
                .records
                .write(self.tx, Name { record, ..key }, None)?;
        }
        self.end_owner(&Owner::Upload(catalog.upload()))?;
        Ok(self.end_owner(&Owner::Name(catalog.key))?)
    }
}
