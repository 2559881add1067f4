//! Recently used values, up to a size in bytes.

use hashlink::LruCache;
use parking_lot::Mutex;

/// Estimated memory of an entry in bytes, without its key and its value.
const ENTRY_BYTES: usize = 256;

pub(super) struct Cache<V> {
    entries: Mutex<Entries<V>>,
    bytes_max: usize,
}

struct Entries<V> {
    /// Values with their sizes.
    by_key: LruCache<Vec<u8>, (V, usize)>,
    bytes: usize,
}

impl<V: Clone> Cache<V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        let by_key = LruCache::new(usize::MAX);
        Self {
            entries: Mutex::new(Entries { by_key, bytes: 0 }),
            bytes_max,
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<V> {
        Some(self.entries.lock().by_key.get(key)?.0.clone())
    }

    /// Stores a value of about this size, and removes the values that were unused for the longest time.
    pub(super) fn insert(&self, key: Vec<u8>, value: V, bytes: usize) {
        let (entries, bytes) = (&mut *self.entries.lock(), ENTRY_BYTES + key.len() + bytes);
        entries.bytes += bytes;
        entries.bytes -= entries
            .by_key
            .insert(key, (value, bytes))
            .map_or(0, |(_, old)| old);
        while entries.bytes > self.bytes_max
            && let Some((_, (_, oldest))) = entries.by_key.remove_lru()
        {
            entries.bytes -= oldest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_values_leave() {
        let cache = Cache::new(3 * (ENTRY_BYTES + 101));
        for key in [1, 2, 3, 3, 1, 4] {
            cache.insert(vec![key], key, 100);
        }
        assert_eq!(
            [1, 2, 3, 4].map(|key| cache.get(&[key])),
            [Some(1), None, Some(3), Some(4)]
        );
    }
}
