//! Splits a file into chunks.

mod buzhash;
mod rabin;

use bytes::{Buf, Bytes, BytesMut};

use super::options::{ChunkerSpec, OptionsError};
use buzhash::Buzhash;
use rabin::Rabin;

/// Splits a stream of bytes into chunks, and keeps at most one chunk in memory.
///
/// Call [`Chunker::next_chunk`] with each part of the input until it returns `None`. At the end,
/// call [`Chunker::finish`].
#[derive(Debug)]
pub struct Chunker {
    splitter: Splitter,
    /// Start of the current chunk, from earlier input.
    buffered: BytesMut,
}

/// Finds where chunks end.
#[derive(Debug)]
enum Splitter {
    Size { size: usize, chunk_len: usize },
    Rabin(Box<Rabin>),
    Buzhash(Box<Buzhash>),
}

impl Splitter {
    /// Returns the length of the input that completes the current chunk, or `None` if the chunk is
    /// longer.
    fn next_boundary(&mut self, bytes: &[u8]) -> Option<usize> {
        match self {
            Self::Size { size, chunk_len } => {
                let missing = *size - *chunk_len;
                if bytes.len() < missing {
                    *chunk_len += bytes.len();
                    return None;
                }
                *chunk_len = 0;
                Some(missing)
            }
            Self::Rabin(rabin) => rabin.next_boundary(bytes),
            Self::Buzhash(buzhash) => buzhash.next_boundary(bytes),
        }
    }
}

impl Chunker {
    /// Creates a chunker.
    pub fn new(spec: ChunkerSpec) -> Result<Self, OptionsError> {
        spec.check()?;
        let splitter = match spec {
            ChunkerSpec::Size(size) => Splitter::Size { size, chunk_len: 0 },
            ChunkerSpec::Rabin { min, avg, max } => {
                Splitter::Rabin(Box::new(Rabin::new(min, avg, max)))
            }
            ChunkerSpec::Buzhash => Splitter::Buzhash(Box::default()),
        };
        Ok(Self {
            splitter,
            buffered: BytesMut::new(),
        })
    }

    /// Returns the next chunk, or `None` after the whole input was taken.
    pub fn next_chunk(&mut self, input: &mut Bytes) -> Option<Bytes> {
        if input.is_empty() {
            return None;
        }
        let Some(n) = self.splitter.next_boundary(input) else {
            self.buffered.extend_from_slice(input);
            input.clear();
            return None;
        };
        if self.buffered.is_empty() {
            return Some(input.split_to(n));
        }
        self.buffered.extend_from_slice(&input[..n]);
        input.advance(n);
        // The next chunk has a similar size, and a growing buffer would copy its content.
        let next = BytesMut::with_capacity(self.buffered.len());
        Some(std::mem::replace(&mut self.buffered, next).freeze())
    }

    /// Returns the last chunk, unless it is empty.
    #[must_use]
    pub fn finish(self) -> Option<Bytes> {
        (!self.buffered.is_empty()).then(|| self.buffered.freeze())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    /// Splits `data`, which arrives in parts of the given lengths.
    fn cut(spec: ChunkerSpec, data: &[u8], pieces: &[usize]) -> Vec<Bytes> {
        let mut chunker = Chunker::new(spec).unwrap();
        let (mut chunks, mut rest) = (vec![], Bytes::copy_from_slice(data));
        for piece in pieces.iter().cycle() {
            let mut input = rest.split_to((*piece).min(rest.len()));
            while let Some(chunk) = chunker.next_chunk(&mut input) {
                chunks.push(chunk);
            }
            assert!(input.is_empty());
            if rest.is_empty() {
                break;
            }
        }
        chunks.extend(chunker.finish());
        chunks
    }

    /// Returns pseudorandom bytes.
    fn noise(seed: u64, len: usize) -> Vec<u8> {
        let mut state = seed | 1;
        let mut out = Vec::with_capacity(len + 8);
        while out.len() < len {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            out.extend(state.to_le_bytes());
        }
        out.truncate(len);
        out
    }

    proptest! {
        #[test]
        fn input_pieces_do_not_affect_fixed_size_chunks(
            data in proptest::collection::vec(any::<u8>(), 0..2000),
            size in 1usize..100,
            pieces in proptest::collection::vec(1usize..300, 1..50),
        ) {
            let expected: Vec<_> = data.chunks(size).map(Bytes::copy_from_slice).collect();
            prop_assert_eq!(cut(ChunkerSpec::Size(size), &data, &pieces), expected);
        }

        #[test]
        fn input_pieces_do_not_affect_content_defined_chunks(
            seed in any::<u64>(),
            len in 0usize..600_000,
            pieces in proptest::collection::vec(1usize..100_000, 1..50),
            buzhash in any::<bool>(),
        ) {
            let data = noise(seed, len);
            let (spec, max) = match buzhash {
                true => (ChunkerSpec::Buzhash, 512 * 1024),
                false => (ChunkerSpec::Rabin { min: 64, avg: 256, max: 512 }, 512),
            };
            let whole = cut(spec, &data, &[len.max(1)]);
            prop_assert_eq!(&cut(spec, &data, &pieces), &whole);
            prop_assert_eq!(whole.concat(), data);
            prop_assert!(whole.iter().all(|c| !c.is_empty() && c.len() <= max));
        }
    }

    #[test]
    fn rabin_chunks_resynchronize_after_inserted_bytes() {
        let data = noise(7, 200_000);
        let shifted = [b"new".as_slice(), &data].concat();
        let spec = ChunkerSpec::Rabin {
            min: 64,
            avg: 1024,
            max: 8192,
        };
        let (a, b) = (cut(spec, &data, &[4096]), cut(spec, &shifted, &[4096]));
        let same = b.iter().filter(|chunk| a.contains(chunk)).count();
        assert!(same + 10 > a.len(), "{same} of {}", a.len());
    }
}
