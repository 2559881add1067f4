//! Loads the index, and adds the packs that its checkpoint lacks.

use std::{collections::BTreeSet, io, path::Path, sync::atomic::Ordering};

use super::{
    Index, OpenMode, OpenPack, PACK_BYTES, Packs, Part, SMALL_PACK_BYTES, StoreError, file_name,
    read_pack,
};

impl Packs {
    pub(super) fn numbered_files(&self, dir: &Path) -> io::Result<BTreeSet<u32>> {
        let number = |name: String| {
            name.parse()
                .ok()
                .filter(|number| file_name(*number) == name)
        };
        Ok(self
            .disk
            .names(dir)?
            .into_iter()
            .filter_map(number)
            .collect())
    }

    /// Returns the packs that the checkpoint lacks or that have lost blocks since, and makes all file names durable.
    /// The caller passes each of them to [`Self::index_pack`], and then sets [`Self::loaded`].
    pub(in super::super) fn list(&self) -> Result<Vec<u32>, StoreError> {
        let failed = |e| StoreError::io(&self.dir, &e);
        // An earlier process may have died before it synced a new file name.
        self.disk.sync_dir(&self.dir).map_err(failed)?;
        let mut numbers = self.numbered_files(&self.dir).map_err(failed)?;
        let last = numbers.last().copied().unwrap_or(0);
        self.last_number
            .fetch_max(last.max(self.manifest.last_removed()), Ordering::Relaxed);
        let mut index = self.first_index()?;
        for number in self
            .numbers()
            .into_iter()
            .filter(|number| !numbers.contains(number))
        {
            self.manifest.compare(Part::pack(number), 0);
        }
        for number in Vec::from_iter(index.packs.keys().copied()) {
            match index.packs.get(&number).filter(|_| numbers.remove(&number)) {
                Some(pack) => _ = self.manifest.compare(Part::pack(number), pack.end.into()),
                None => index.drop_pack(number),
            }
        }
        *self.open.lock() = Default::default();
        *self.index.write() = index;
        if self.has_outdated_checkpoint() {
            // The next checkpoint may come before the caller has read them.
            for number in self.changed()? {
                self.index.write().drop_pack(number);
                numbers.insert(number);
            }
        }
        Ok(numbers.into_iter().collect())
    }

    fn first_index(&self) -> Result<Index, StoreError> {
        let files = &mut *self.files.lock();
        let is_damaged = self.has_damaged_index.swap(false, Ordering::Relaxed);
        files.merge = None;
        let saved = match (!is_damaged).then(|| self.read_checkpoint(files)) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                let error = StoreError::io(&self.index_dir, &error);
                if error.is_transient() {
                    return Err(error);
                }
                tracing::warn!(%error, "ignored damaged index");
                None
            }
            saved => saved.and_then(Result::ok),
        };
        files.rebuilds += u32::from(is_damaged);
        Ok(saved.unwrap_or_else(|| {
            self.discard_checkpoint();
            // A running lookup may have entries of the earlier index.
            let Index {
                last_id, version, ..
            } = *self.index.read();
            Index {
                last_id,
                version: version + 1,
                ..Index::default()
            }
        }))
    }

    /// Returns the sealed packs whose lengths differ from those in the index.
    pub(in super::super) fn changed(&self) -> Result<Vec<u32>, StoreError> {
        let files = self
            .disk
            .list(&self.dir)
            .map_err(|e| StoreError::io(&self.dir, &e))?;
        let differs = |number: &u32, len: u64| {
            self.pack(*number)
                .is_some_and(|pack| ![0, len].contains(&pack.sealed_len.into()))
        };
        Ok(files
            .iter()
            .filter_map(|file| {
                file.name
                    .parse()
                    .ok()
                    .filter(|number| differs(number, file.len))
            })
            .collect())
    }

    /// Reads a pack again if its length differs from that in the index. Returns whether it was the same.
    pub(in super::super) fn check_file(&self, number: u32) -> Result<bool, StoreError> {
        if self.is_complete(number)? {
            return Ok(true);
        }
        self.reload(number).map(|()| false)
    }

    /// The manifest tells damage from a footer that is newer than the checkpoint.
    pub(super) fn reload(&self, number: u32) -> Result<(), StoreError> {
        self.take_open(number);
        self.index_pack(number)
    }

    /// Adds the blocks of a pack to the index, and makes them durable. An unreadable pack keeps its
    /// file.
    pub(in super::super) fn index_pack(&self, number: u32) -> Result<(), StoreError> {
        match self.try_index_pack(number) {
            Err(error) if !error.is_transient() => {
                let hint = "check the disk; the next start reads the pack again";
                tracing::error!(%error, hint, "failed to read pack");
                self.manifest.report_damage();
                self.manifest.set(Part::pack(number), 0);
                self.index.write().drop_pack(number);
                if self.disk.exists(&self.path(number)) {
                    self.index.write().unread.insert(number);
                }
                Ok(())
            }
            result => result,
        }
    }

    /// Tries the unread packs again. Without their links, other blocks may look like garbage.
    pub(in super::super) fn read_all_packs(&self) -> Result<(), StoreError> {
        self.check_loaded()?;
        let unread = self.index.read().unread.clone();
        for number in unread {
            if self.disk.exists(&self.path(number)) {
                self.try_index_pack(number)?;
            }
            self.index.write().unread.remove(&number);
        }
        Ok(())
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
        let sealed_len = if found.sealed {
            file.len().map_err(failed)? as u32
        } else {
            0
        };
        self.index
            .write()
            .set_pack(number, &found.entries, found.end, sealed_len);
        if found.sealed {
            return Ok(());
        }
        if found.damaged == 0
            && u64::from(found.end) < PACK_BYTES
            && found.entries.len() < self.limits.pack_records
        {
            let open = OpenPack {
                number,
                file,
                entries: found.entries,
            };
            let earlier = self.open.lock()[usize::from(found.has_inner_nodes)].replace(open);
            if let Some(earlier) = earlier {
                self.seal_open(earlier);
            }
        } else if let Err(error) = self.seal(number, &*file, &found) {
            tracing::warn!(%error, "failed to write footer of pack");
        }
        Ok(())
    }

    /// Saves the index. Ends the open packs that are large or have lost blocks, because the next start
    /// would read them, and restore these blocks.
    pub(in super::super) fn close(&self) -> io::Result<()> {
        self.seal_if(|number| {
            let is_large = self
                .pack(number)
                .is_some_and(|pack| pack.end > SMALL_PACK_BYTES);
            is_large || self.index.read().removed.contains_key(&number)
        });
        if self.index.read().unsaved == 0 {
            return Ok(());
        }
        self.save_checkpoint(&mut self.files.lock())
    }
}
