//! Reads of the pins: combines the recent changes with the file.
//!
//! **Invariant:** a change moves from the table in memory to the file. Reads therefore access the
//! table first.

use ipfs_cluster_protocol::id::Cid;

use super::{Changes, PinRecord, PinStoreState, StoreError, WRITTEN_KEY};

/// Page of a list of pins.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in super::super) struct PinPage {
    /// Pins in the order of their encoded CIDs.
    pub(in super::super) pins: Vec<(Cid, PinRecord)>,
    /// Position of the next page, or `None` after the last page.
    pub(in super::super) next: Option<Cid>,
}

impl PinStoreState {
    fn decode_pin(&self, row: &[u8]) -> Result<PinRecord, StoreError> {
        PinRecord::decode(row).map_err(|e| self.damaged(e))
    }

    pub(super) fn get_all(&self, cids: &[Cid]) -> Result<Vec<Option<PinRecord>>, StoreError> {
        let keys: Vec<Vec<u8>> = cids.iter().map(Cid::to_bytes).collect();
        // A change moves from this table to the file, so the table must be read first.
        let recent: Vec<Option<Option<PinRecord>>> = {
            let recent = self.recent.lock();
            keys.iter().map(|key| recent.get(key).cloned()).collect()
        };
        let missing = keys.iter().zip(&recent).filter(|(_, pin)| pin.is_none());
        let missing: Vec<&Vec<u8>> = missing.map(|(key, _)| key).collect();
        let rows = match missing.is_empty() {
            true => vec![],
            false => {
                let rows = self.files()?.pins.get(&missing);
                rows.map_err(|e| self.file_error(&e))?
            }
        };
        let mut rows = rows.into_iter();
        let mut pins = Vec::with_capacity(cids.len());
        for recent in recent {
            pins.push(match recent {
                Some(pin) => pin,
                None => {
                    let row = rows.next().flatten();
                    row.map(|row| self.decode_pin(&row)).transpose()?
                }
            });
        }
        Ok(pins)
    }

    pub(super) fn page(&self, after: Option<Cid>, n: usize) -> Result<PinPage, StoreError> {
        let after = after.map(|cid| cid.to_bytes());
        // A change moves from this table to the file, so the table must be read first.
        let recent = self.recent.lock().after(after.as_deref(), n);
        let rows = self
            .files()?
            .pins
            .page(after.as_deref().or(Some(WRITTEN_KEY)), n);
        let rows = rows.map_err(|e| self.file_error(&e))?;
        // A list with `n` rows may be incomplete after its last one.
        let mut end = rows
            .last()
            .filter(|_| rows.len() == n)
            .map(|(key, _)| key.clone());
        let mut merged = Changes::new();
        for (key, row) in rows {
            merged.insert(key, Some(self.decode_pin(&row)?));
        }
        for changes in recent {
            if let Some((last, _)) = changes.last().filter(|_| changes.len() == n) {
                end = Some(end.map_or_else(|| last.clone(), |end| end.min(last.clone())));
            }
            merged.extend(changes);
        }
        let decode = |key: &[u8]| Cid::from_bytes(key).map_err(|e| self.damaged(e));
        let mut page = PinPage::default();
        for (key, pin) in merged {
            if end.as_ref().is_some_and(|end| key > *end) {
                break;
            }
            if let Some(pin) = pin {
                page.pins.push((decode(&key)?, pin));
            }
        }
        page.next = end.map(|end| decode(&end)).transpose()?;
        Ok(page)
    }
}
