//! Identifiers of peers, clusters and content, and counters of the log and the state.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    str::FromStr,
    sync::{Arc, OnceLock},
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::limits::CID_DIGEST_BYTES_MAX;

/// Error for an invalid identifier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{expected} {text:?} is not valid: {reason}")]
pub struct IdError {
    /// Expected type, for example `peer ID`.
    pub expected: &'static str,
    /// Invalid text, shortened to 128 characters.
    pub text: String,
    /// Description of the error.
    pub reason: String,
}

impl IdError {
    fn new(expected: &'static str, text: &str, why: impl fmt::Display) -> Self {
        Self {
            expected,
            text: text.chars().take(128).collect(),
            reason: why.to_string(),
        }
    }
}

/// libp2p peer ID: the multihash of a public key. Cheap to clone.
///
/// The text form is base58btc. Parsing also accepts a CIDv1 with the codec `libp2p-key`.
#[derive(Clone)]
pub struct PeerId(Arc<PeerIdData>);

struct PeerIdData {
    bytes: Box<[u8]>,
    /// Cached text form, because status lists contain the same peers many times.
    text: OnceLock<String>,
}

impl AsRef<[u8]> for PeerId {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

/// Multicodec `libp2p-key`.
pub const LIBP2P_KEY: u64 = 0x72;

impl PeerId {
    /// Parses an identity or sha2-256 multihash.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, IdError> {
        let hash = multihash::Multihash::<64>::from_bytes(bytes)
            .map_err(|e| IdError::new("peer ID", &hex::encode(bytes), e))?;
        match hash.code() {
            0x00 if hash.size() <= 42 => Ok(Self::new(bytes)),
            0x12 if hash.size() == 32 => Ok(Self::new(bytes)),
            code => Err(IdError::new(
                "peer ID",
                &hex::encode(bytes),
                format!("hash function {code:#x} with {} bytes", hash.size()),
            )),
        }
    }

    fn new(bytes: &[u8]) -> Self {
        Self(Arc::new(PeerIdData {
            bytes: bytes.into(),
            text: OnceLock::new(),
        }))
    }

    /// Returns the name of this peer, or its ID if the name is empty.
    #[doc(hidden)]
    #[must_use]
    pub fn label(&self, name: &str) -> String {
        match name {
            "" => self.to_string(),
            name => name.to_owned(),
        }
    }

    /// Returns the multihash.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// Returns the text form in base58btc.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let print = || bs58::encode(&self.0.bytes).into_string();
        self.0.text.get_or_init(print)
    }
}

impl PartialEq for PeerId {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for PeerId {}

impl PartialOrd for PeerId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for PeerId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for PeerId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for PeerId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        if text.len() > 128 {
            return Err(IdError::new("peer ID", text, "longer than 128 characters"));
        }
        if text.starts_with("12D3") || text.starts_with("Qm") || text.starts_with('1') {
            let bytes = bs58::decode(text)
                .into_vec()
                .map_err(|e| IdError::new("peer ID", text, e))?;
            return Self::from_bytes(&bytes).map_err(|e| IdError::new("peer ID", text, e.reason));
        }
        let cid = cid::Cid::try_from(text).map_err(|e| IdError::new("peer ID", text, e))?;
        if cid.codec() != LIBP2P_KEY {
            return Err(IdError::new("peer ID", text, "codec is not libp2p-key"));
        }
        Self::from_bytes(&cid.hash().to_bytes())
    }
}

/// Implements serde with the text form in human-readable formats, and with bytes in all others.
macro_rules! text_or_bytes {
    ($ty:ty, $to_bytes:expr, $from_bytes:expr) => {
        impl Serialize for $ty {
            fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
                if s.is_human_readable() {
                    s.collect_str(self)
                } else {
                    #[allow(clippy::redundant_closure_call, reason = "one macro, several types")]
                    s.serialize_bytes(($to_bytes)(self).as_ref())
                }
            }
        }

        impl<'de> Deserialize<'de> for $ty {
            fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
                if d.is_human_readable() {
                    let text = String::deserialize(d)?;
                    text.parse().map_err(de::Error::custom)
                } else {
                    struct Bytes;
                    impl de::Visitor<'_> for Bytes {
                        type Value = $ty;

                        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                            f.write_str(concat!("the bytes of a ", stringify!($ty)))
                        }

                        fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<$ty, E> {
                            ($from_bytes)(bytes).map_err(E::custom)
                        }
                    }
                    d.deserialize_bytes(Bytes)
                }
            }
        }
    };
}

text_or_bytes!(PeerId, PeerId::as_bytes, PeerId::from_bytes);

/// Multihash in a CID. Identity CIDs contain a whole block, up to 128 bytes as in Kubo.
pub type CidHash = multihash::Multihash<CID_DIGEST_BYTES_MAX>;
/// CID type of the crate `cid` with space for all CIDs of Kubo.
pub type WideCid = cid::CidGeneric<CID_DIGEST_BYTES_MAX>;

/// Content identifier. The text form is base58btc for version 0 and lower-case base32 for version
/// 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cid(pub WideCid);

impl Cid {
    /// Parses the binary form. Rejects trailing bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, IdError> {
        let mut rest = bytes;
        let cid = WideCid::read_bytes(&mut rest)
            .map_err(|e| IdError::new("CID", &hex::encode(bytes), e))?;
        if rest.is_empty() {
            Ok(Self(cid))
        } else {
            Err(IdError::new("CID", &hex::encode(bytes), "trailing bytes"))
        }
    }

    /// Returns the binary form.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.to_bytes()
    }
}

impl fmt::Display for Cid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Cid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl FromStr for Cid {
    type Err = IdError;

    /// Parses a base58 CIDv0 or a multibase CIDv1 of up to 512 characters.
    fn from_str(text: &str) -> Result<Self, IdError> {
        if text.len() > 512 {
            return Err(IdError::new("CID", text, "longer than 512 characters"));
        }
        // The crate `cid` would accept the path "/ipfs/<cid>".
        if text.contains('/') {
            return Err(IdError::new("CID", text, "selected encoding not supported"));
        }
        WideCid::try_from(text)
            .map(Self)
            .map_err(|e| IdError::new("CID", text, e))
    }
}

text_or_bytes!(Cid, Cid::to_bytes, Cid::from_bytes);

/// Random ID of a cluster, generated by its first peer. The text form has 32 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl ClusterId {
    fn from_slice(bytes: &[u8]) -> Result<Self, IdError> {
        <[u8; 16]>::try_from(bytes)
            .map(Self)
            .map_err(|_| IdError::new("cluster ID", &hex::encode(bytes), "not 16 bytes"))
    }
}

impl FromStr for ClusterId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let bytes = hex::decode(text).map_err(|e| IdError::new("cluster ID", text, e))?;
        Self::from_slice(&bytes)
    }
}

text_or_bytes!(ClusterId, |c: &ClusterId| c.0, ClusterId::from_slice);

/// Defines the type of a counter.
macro_rules! counter {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl $name {
            /// Returns the next value.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }
    };
}

counter!(
    /// Index of an entry in the Raft log.
    LogIndex(u64)
);
counter!(
    /// Revision of the state: the number of applied commands. It is the same on every peer.
    Rev(u64)
);
counter!(
    /// Number of a pin, in the order of creation. A CID keeps its number until all holders have
    /// unpinned it.
    PinSeq(u64)
);
counter!(
    /// Epoch of a cluster. A recovery without a quorum raises the epoch, which fences the peers
    /// that were left out.
    Epoch(u64)
);
counter!(
    /// Incarnation of a member: the log index of its admission. A peer that lost its data gets a
    /// new one.
    Incarnation(u64)
);
counter!(
    /// Start counter of a peer within an incarnation.
    Boot(u64)
);
counter!(
    /// Number of a member in the rows of the state. No two peers have the same number.
    MemberNo(u32)
);

impl PinSeq {
    /// Highest offset in a segment.
    pub const LAST_OFFSET: u32 = 0xffff;

    /// Returns the segment of 65 536 pins and the offset in the segment.
    #[must_use]
    pub fn segment_and_offset(self) -> (u64, u32) {
        (self.0 >> 16, self.0 as u32 & Self::LAST_OFFSET)
    }

    /// Returns the pin number at an offset of a segment.
    #[must_use]
    pub fn from_segment(segment: u64, low: u32) -> Self {
        Self((segment << 16) | u64::from(low & Self::LAST_OFFSET))
    }
}
