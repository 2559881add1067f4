//! Replaces the crate `salsa20`, with which libp2p encrypts connections by the cluster secret.
//!
//! The original crate computes one block of the key stream at a time. On x86-64 with AVX2, this
//! crate computes eight at once, which is twice as fast.
//!
//! It contains only the items that `libp2p-pnet` uses, under the same names. If a later version
//! needs another item, the build fails. Remove this crate once the original is equally fast.

#[cfg(target_arch = "x86_64")]
mod avx2;

use std::fmt;

use cipher::{KeyIvInit, StreamCipher};

/// Traits under the names of the crate `cipher`.
pub mod cipher {
    /// Creation of a cipher from its key and its initialization vector.
    pub trait KeyIvInit {
        /// Initialization vector, unique for each stream with the same key.
        type Iv;

        /// Creates a cipher at the start of its key stream.
        fn new(key: &[u8; 32], iv: &Self::Iv) -> Self;
    }

    /// Cipher that combines data with a key stream.
    pub trait StreamCipher {
        /// Encrypts or decrypts the next bytes.
        fn apply_keystream(&mut self, data: &mut [u8]);
    }
}

/// Number of blocks of the key stream that are computed together.
const BLOCKS: usize = 8;
/// Words of the state that contain the constant `expand 32-byte k`.
const CONSTANT: [(usize, u32); 4] = [
    (0, u32::from_le_bytes(*b"expa")),
    (5, u32::from_le_bytes(*b"nd 3")),
    (10, u32::from_le_bytes(*b"2-by")),
    (15, u32::from_le_bytes(*b"te k")),
];
/// Words that each round changes together: first the columns, then the rows.
const QUARTERS: [[usize; 4]; 8] = [
    [0, 4, 8, 12],
    [5, 9, 13, 1],
    [10, 14, 2, 6],
    [15, 3, 7, 11],
    [0, 1, 2, 3],
    [5, 6, 7, 4],
    [10, 11, 8, 9],
    [15, 12, 13, 14],
];

type State = [u32; 16];
/// Part of the key stream.
type KeyStream = [[u8; 64]; BLOCKS];

/// Returns the state with a key and the words 6 to 9.
fn state(key: &[u8; 32], middle: &[u8; 16]) -> State {
    let mut state = [0; 16];
    for (at, word) in CONSTANT {
        state[at] = word;
    }
    let words = |bytes: &[u8]| bytes.as_chunks::<4>().0.to_vec();
    let words = [words(&key[..16]), words(middle), words(&key[16..])].concat();
    for (at, word) in (1..5).chain(6..10).chain(11..15).zip(words) {
        state[at] = u32::from_le_bytes(word);
    }
    state
}

/// Changes a state in 20 rounds.
fn rounds(state: &State) -> State {
    let mut x = *state;
    for _ in 0..10 {
        for [a, b, c, d] in QUARTERS {
            x[b] ^= x[a].wrapping_add(x[d]).rotate_left(7);
            x[c] ^= x[b].wrapping_add(x[a]).rotate_left(9);
            x[d] ^= x[c].wrapping_add(x[b]).rotate_left(13);
            x[a] ^= x[d].wrapping_add(x[c]).rotate_left(18);
        }
    }
    x
}

/// Returns the low and the high word of the number of a block.
fn counter(number: u64) -> [u32; 2] {
    let [a, b, c, d, e, f, g, h] = number.to_le_bytes();
    [[a, b, c, d], [e, f, g, h]].map(u32::from_le_bytes)
}

/// Computes the blocks from `first` on.
fn key_stream(state: &State, first: u64, out: &mut KeyStream) {
    for (number, block) in (first..).zip(out) {
        let mut start = *state;
        [start[8], start[9]] = counter(number);
        let words = rounds(&start).into_iter().zip(start);
        for ((word, start), out) in words.zip(block.as_chunks_mut::<4>().0) {
            *out = word.wrapping_add(start).to_le_bytes();
        }
    }
}

/// Combines data with the start of `keys`. A build that optimizes for size would not vectorize a
/// loop over bytes.
fn xor(data: &mut [u8], keys: &[u8]) {
    let (keys, last_keys) = keys[..data.len()].as_chunks::<16>();
    let (words, last) = data.as_chunks_mut::<16>();
    for (word, key) in words.iter_mut().zip(keys) {
        *word = (u128::from_ne_bytes(*word) ^ u128::from_ne_bytes(*key)).to_ne_bytes();
    }
    for (byte, key) in last.iter_mut().zip(last_keys) {
        *byte ^= key;
    }
}

/// Salsa20 with 20 rounds.
pub struct Salsa20 {
    state: State,
    /// Number of the next block to compute.
    next_block: u64,
    computed: KeyStream,
    /// Number of used bytes in `computed`.
    used: usize,
}

impl fmt::Debug for Salsa20 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Salsa20")
    }
}

impl Salsa20 {
    fn compute_next(&mut self) {
        let (state, first, out) = (&self.state, self.next_block, &mut self.computed);
        #[cfg(target_arch = "x86_64")]
        let is_done = avx2::key_stream_if_available(state, first, out);
        #[cfg(not(target_arch = "x86_64"))]
        let is_done = false;
        if !is_done {
            key_stream(state, first, out);
        }
        self.next_block += BLOCKS as u64;
        self.used = 0;
    }
}

impl KeyIvInit for Salsa20 {
    type Iv = [u8; 8];

    fn new(key: &[u8; 32], iv: &[u8; 8]) -> Self {
        let mut middle = [0; 16];
        middle[..8].copy_from_slice(iv);
        let computed = [[0; 64]; BLOCKS];
        Self {
            state: state(key, &middle),
            next_block: 0,
            used: computed.as_flattened().len(),
            computed,
        }
    }
}

impl StreamCipher for Salsa20 {
    fn apply_keystream(&mut self, mut data: &mut [u8]) {
        while !data.is_empty() {
            if self.used == self.computed.as_flattened().len() {
                self.compute_next();
            }
            let keys = &self.computed.as_flattened()[self.used..];
            let (now, later) = data.split_at_mut(data.len().min(keys.len()));
            xor(now, keys);
            self.used += now.len();
            data = later;
        }
    }
}

/// Salsa20 with an initialization vector of 24 bytes.
#[derive(Debug)]
pub struct XSalsa20(Salsa20);

impl KeyIvInit for XSalsa20 {
    type Iv = [u8; 24];

    fn new(key: &[u8; 32], iv: &[u8; 24]) -> Self {
        let (mut first, mut last) = ([0; 16], [0; 8]);
        first.copy_from_slice(&iv[..16]);
        last.copy_from_slice(&iv[16..]);
        let x = rounds(&state(key, &first));
        let mut derived = [0; 32];
        let words = [0, 5, 10, 15, 6, 7, 8, 9].map(|at| x[at].to_le_bytes());
        derived.copy_from_slice(words.as_flattened());
        Self(Salsa20::new(&derived, &last))
    }
}

impl StreamCipher for XSalsa20 {
    fn apply_keystream(&mut self, data: &mut [u8]) {
        self.0.apply_keystream(data);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        let digits = text.as_bytes().chunks(2);
        let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        digits.map(byte).collect()
    }

    #[test]
    fn salsa20_matches_vector_of_estream() {
        let mut key = [0; 32];
        key[0] = 0x80;
        let mut data = [0; 64];
        Salsa20::new(&key, &[0; 8]).apply_keystream(&mut data);
        let expected = "e3be8fdd8beca2e3ea8ef9475b29a6e7003951e1097a5c38d23b7a5fad9f6844\
                        b22c97559e2723c7cbbd3fe4fc8d9a0744652a83e72a9c461876af4d7ef1a117";
        assert_eq!(data.as_slice(), hex(expected));
    }

    #[test]
    fn xsalsa20_matches_vector_of_go() {
        let (key, iv) = (
            b"this is 32-byte key for xsalsa20",
            b"24-byte nonce for xsalsa",
        );
        let mut data = *b"Hello world!";
        XSalsa20::new(key, iv).apply_keystream(&mut data);
        assert_eq!(data.as_slice(), hex("002d4513843fc240c401e541"));
    }

    #[test]
    fn stream_does_not_depend_on_lengths() {
        let cipher = || XSalsa20::new(&[7; 32], &[3; 24]);
        let mut whole = vec![0; 5000];
        cipher().apply_keystream(&mut whole);
        let (mut parts, mut cipher) = (vec![0; 5000], cipher());
        let mut rest = parts.as_mut_slice();
        for len in (1..).take_while(|len| len * (len + 1) / 2 <= 5000) {
            let (part, later) = rest.split_at_mut(len);
            cipher.apply_keystream(part);
            rest = later;
        }
        cipher.apply_keystream(rest);
        assert_eq!(parts, whole);
    }

    #[cfg(target_arch = "x86_64")]
    #[test]
    fn vector_and_portable_code_agree() {
        let state = state(&[9; 32], &[5; 16]);
        for first in [0, 1, u64::from(u32::MAX) - 3, 1 << 60] {
            let (mut vector, mut portable) = ([[0; 64]; BLOCKS], [[0; 64]; BLOCKS]);
            key_stream(&state, first, &mut portable);
            if avx2::key_stream_if_available(&state, first, &mut vector) {
                assert_eq!(vector, portable, "{first}");
            }
        }
    }
}
