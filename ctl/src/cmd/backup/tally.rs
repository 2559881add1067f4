//! Counts and hashes a list of pins while it is read, so that a pipe gets the checks of a file.

use std::{
    io::{self, Read},
    sync::Arc,
};

use ipfs_cluster_protocol::api::{export, input::decode_file};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// Facts about the bytes that a [reader](Self::reader) has passed on. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Tally(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    hasher: Sha256,
    line_ends: u64,
    /// Whether a pin follows the last line end.
    has_rest: bool,
    is_array: Option<bool>,
}

struct Reader<R>(R, Tally);

impl Tally {
    pub(super) fn reader<R: Read>(&self, input: R) -> impl Read + use<R> {
        Reader(input, self.clone())
    }

    /// Returns the number of pins, or `None` for a JSON array.
    pub(super) fn pins(&self) -> Option<u64> {
        let counts = self.0.lock();
        (counts.is_array != Some(true)).then_some(counts.line_ends + u64::from(counts.has_rest))
    }

    pub(super) fn sha256(&self) -> String {
        hex::encode(self.0.lock().hasher.clone().finalize())
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        let (bytes, counts) = (&buffer[..length], &mut *self.1.0.lock());
        if let Some(last) = bytes.last() {
            (counts.is_array).get_or_insert_with(|| export::is_array(&decode_file(bytes)));
            counts.hasher.update(bytes);
            counts.line_ends += bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
            counts.has_rest = *last == b'}';
        }
        Ok(length)
    }
}
