//! Hashes a pipe while another thread reads it.

use std::{
    io::{self, Read},
    sync::Arc,
};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// Hash of the bytes that a [reader](Self::reader) has passed on.
#[derive(Default)]
pub(super) struct StreamHash(Arc<Mutex<Sha256>>);

struct Reader<R>(R, Arc<Mutex<Sha256>>);

impl StreamHash {
    pub(super) fn reader<R: Read>(&self, input: R) -> impl Read + use<R> {
        Reader(input, self.0.clone())
    }

    pub(super) fn sha256(&self) -> String {
        hex::encode(self.0.lock().clone().finalize())
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.lock().update(&buffer[..length]);
        Ok(length)
    }
}
