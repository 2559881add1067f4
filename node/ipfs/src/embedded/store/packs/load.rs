//! Builds the index at the start, from the packs on disk.

use std::sync::atomic::Ordering;

use super::{
    OpenMode, OpenPack, PackContents, PackStats, Packs, Part, StoreError, block_key, file_name,
    read_pack,
};

impl Packs {
    /// Returns the numbers of the existing packs, and makes their file names durable. The caller
    /// passes each of them to [`Self::index_pack`] before it uses other methods.
    pub(in super::super) fn list(&self) -> Result<Vec<u32>, StoreError> {
        // An earlier attempt may have indexed some packs.
        *self.index.write() = super::PackIndex::default();
        let failed = |e| StoreError::io(&self.dir, &e);
        // An earlier process may have died before it synced a new file name.
        self.disk.sync_dir(&self.dir).map_err(failed)?;
        let list = self.disk.list(&self.dir).map_err(failed)?;
        let numbers = list.iter().filter_map(|entry| {
            let number = entry.name.parse().ok()?;
            // Ignore unknown files.
            (file_name(number) == entry.name).then_some(number)
        });
        let numbers: Vec<u32> = numbers.collect();
        let last = numbers.last().copied().unwrap_or_default();
        self.last_number.store(last, Ordering::Relaxed);
        Ok(numbers)
    }

    /// Adds the blocks of a pack to the index, and makes them durable. An unreadable pack keeps its
    /// file.
    pub(in super::super) fn index_pack(&self, number: u32) -> Result<(), StoreError> {
        match self.try_index_pack(number) {
            Err(error) if !error.is_machine_limit() => {
                let hint = "check the disk; the next start reads the pack again";
                tracing::error!(%error, hint, "failed to read pack");
                self.manifest.report_damage();
                Ok(())
            }
            result => result,
        }
    }

    fn try_index_pack(&self, number: u32) -> Result<(), StoreError> {
        let path = self.path(number);
        let failed = |e| StoreError::io(&path, &e);
        let file = self.disk.open(&path, OpenMode::ReadWrite).map_err(failed)?;
        let found = read_pack(&*file).map_err(failed)?;
        if !found.sealed {
            // An earlier process may have died before it synced the last records.
            file.sync().map_err(failed)?;
        }
        // A torn write after the length in the manifest was never acknowledged.
        let valid_len = found.valid_len();
        if self
            .manifest
            .compare(Part::pack(number), valid_len.unwrap_or(found.end.into()))
            || valid_len.is_none()
        {
            let valid_blocks = found.entries.len();
            tracing::warn!(path = %path.display(), valid_blocks, "ignored damaged part of pack");
            self.manifest.report_damage();
        }
        let mut index = self.index.write();
        index.packs.insert(
            number,
            PackStats {
                end: found.end,
                ..PackStats::default()
            },
        );
        for entry in &found.entries {
            if let Some(key) = block_key(&entry.multihash.to_bytes()) {
                index.insert(number, key, entry);
            }
        }
        drop(index);
        if found.sealed {
            return Ok(());
        }
        let is_last = number == self.last_number.load(Ordering::Relaxed);
        if is_last && found.damaged == 0 {
            let entries = found.entries;
            *self.open.lock() = Some(OpenPack {
                number,
                file,
                entries,
            });
        } else if let Err(error) = self.seal(number, &*file, &found) {
            tracing::warn!(%error, "failed to write footer of pack");
        }
        Ok(())
    }

    /// Returns the size of all blocks in bytes.
    pub(in super::super) fn block_bytes(&self) -> u64 {
        let index = self.index.read();
        let lens = index.locations.values().map(|location| location.len);
        lens.map(u64::from).sum()
    }

    /// Ends the open pack if blocks were removed from it, so that the next start does not restore
    /// them.
    pub(in super::super) fn close(&self) -> Result<(), StoreError> {
        let Some(open) = self.open.lock().take() else {
            return Ok(());
        };
        let pack = self.index.read().packs.get(&open.number).copied();
        if pack.is_none_or(|pack| pack.blocks == open.entries.len()) {
            *self.open.lock() = Some(open);
            return Ok(());
        }
        let found = PackContents {
            entries: open.entries,
            ..PackContents::default()
        };
        self.seal(open.number, &*open.file, &found)
    }
}
