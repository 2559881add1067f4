//! UnixFS version 1: the data of dag-pb nodes that represent files, directories and symbolic links.

use super::protobuf::{
    ProtobufError, ProtobufReader, Value, put_bytes_field, put_varint, put_varint_field, varint_len,
};

/// Type of a node, with its number in the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnixFsType {
    /// Leaf of a file in the trickle layout, or from an old program.
    Raw = 0,
    /// Directory whose links are its entries.
    Directory = 1,
    /// File, or a part of a file.
    File = 2,
    /// Deprecated type.
    Metadata = 3,
    /// Symbolic link with its target as data.
    Symlink = 4,
    /// Node of a sharded directory.
    HamtShard = 5,
}

/// Modification time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mtime {
    /// Seconds since the Unix epoch.
    pub seconds: i64,
    /// Additional nanoseconds, if known.
    pub nanos: Option<u32>,
}

/// Attributes of a file, directory or symbolic link in a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Attributes {
    /// Unix permissions.
    pub mode: Option<u32>,
    /// Modification time.
    pub mtime: Option<Mtime>,
}

/// UnixFS data of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnixFs {
    /// Type of the node.
    pub kind: UnixFsType,
    /// Content of a file in this node, target of a symbolic link, or bitmap of a sharded directory.
    pub data: Option<Vec<u8>>,
    /// Size of this part of the file in bytes, including the nodes below.
    pub file_size: Option<u64>,
    /// Size of the part behind each link in bytes.
    pub block_sizes: Vec<u64>,
    /// Multihash code of the hash function in a sharded directory.
    pub hash_type: Option<u64>,
    /// Number of places in a node of a sharded directory.
    pub fanout: Option<u64>,
    /// Permissions and modification time, if stored.
    pub attributes: Attributes,
}

/// Error of decoding UnixFS data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnixFsError {
    /// The data is not valid protobuf.
    #[error("UnixFS: {0}")]
    Protobuf(#[from] ProtobufError),
    /// The type is missing or unknown.
    #[error("UnixFS: unknown type {0:?}")]
    Kind(Option<u64>),
    /// A field has the wrong wire type.
    #[error("UnixFS: field {0} is malformed")]
    Field(u64),
    /// The dag-pb node has no data.
    #[error("UnixFS: the node has no data")]
    Missing,
}

impl UnixFs {
    /// Creates an empty node.
    #[must_use]
    pub fn new(kind: UnixFsType) -> Self {
        Self {
            kind,
            data: None,
            file_size: None,
            block_sizes: vec![],
            hash_type: None,
            fanout: None,
            attributes: Attributes::default(),
        }
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let data_len = self.data.as_ref().map_or(0, Vec::len);
        let mut out = Vec::with_capacity(data_len + self.block_sizes.len() * 5 + 24);
        self.encode_with_data(self.data.as_deref(), &mut out);
        out
    }

    /// Appends the canonical encoding with other data than [`Self::data`].
    pub(super) fn encode_with_data(&self, data: Option<&[u8]>, out: &mut Vec<u8>) {
        put_varint_field(out, 1, self.kind as u64);
        if let Some(data) = data {
            put_bytes_field(out, 2, data);
        }
        if let Some(size) = self.file_size {
            put_varint_field(out, 3, size);
        }
        for size in &self.block_sizes {
            put_varint_field(out, 4, *size);
        }
        let optional = [
            (5, self.hash_type),
            (6, self.fanout),
            (7, self.attributes.mode.map(u64::from)),
        ];
        for (field, value) in optional {
            if let Some(value) = value {
                put_varint_field(out, field, value);
            }
        }
        if let Some(mtime) = self.attributes.mtime {
            let mut inner = Vec::with_capacity(16);
            // An `int64` in protobuf is a varint of the two's complement.
            put_varint_field(&mut inner, 1, mtime.seconds.cast_unsigned());
            if let Some(nanos) = mtime.nanos {
                put_varint(&mut inner, 2 << 3 | 5);
                inner.extend_from_slice(&nanos.to_le_bytes());
            }
            put_bytes_field(out, 8, &inner);
        }
    }

    /// Decodes UnixFS data. Skips unknown fields.
    pub fn decode(bytes: &[u8]) -> Result<Self, UnixFsError> {
        let (node, data) = Self::decode_parts(bytes)?;
        let data = data.map(<[u8]>::to_vec);
        Ok(Self { data, ..node })
    }

    /// Returns the data separately, without copying it.
    pub(super) fn decode_parts(bytes: &[u8]) -> Result<(Self, Option<&[u8]>), UnixFsError> {
        let (mut kind, mut data) = (None, None);
        let mut out = Self::new(UnixFsType::Raw);
        let mut reader = ProtobufReader(bytes);
        while let Some((field, value)) = reader.field()? {
            match (field, value) {
                (1, Value::Number(n)) => kind = Some(n),
                (2, Value::Bytes(bytes)) => data = Some(bytes),
                (3, Value::Number(n)) => out.file_size = Some(n),
                (4, Value::Number(n)) => out.block_sizes.push(n),
                (4, Value::Bytes(packed)) => {
                    let mut packed = ProtobufReader(packed);
                    while !packed.0.is_empty() {
                        out.block_sizes.push(packed.varint()?);
                    }
                }
                (5, Value::Number(n)) => out.hash_type = Some(n),
                (6, Value::Number(n)) => out.fanout = Some(n),
                // The specification requires readers to ignore higher bits.
                (7, Value::Number(n)) => {
                    out.attributes.mode = Some((n & u64::from(u32::MAX)) as u32)
                }
                (8, Value::Bytes(inner)) => out.attributes.mtime = decode_mtime(inner)?,
                (1..=8, _) => return Err(UnixFsError::Field(field)),
                _ => {}
            }
        }
        out.kind = match kind {
            Some(0) => UnixFsType::Raw,
            Some(1) => UnixFsType::Directory,
            Some(2) => UnixFsType::File,
            Some(3) => UnixFsType::Metadata,
            Some(4) => UnixFsType::Symlink,
            Some(5) => UnixFsType::HamtShard,
            other => return Err(UnixFsError::Kind(other)),
        };
        Ok((out, data))
    }
}

/// Returns the length in bytes of the dag-pb block for a part of a file that has no links. `size` is
/// the size of the part.
#[must_use]
pub fn leaf_len(size: u64) -> u64 {
    let size_len = varint_len(size) as u64;
    // Type, content and size of the file, each with a tag.
    let message = size.saturating_add(2 + 2 * (1 + size_len));
    message.saturating_add(1 + varint_len(message) as u64)
}

fn decode_mtime(bytes: &[u8]) -> Result<Option<Mtime>, UnixFsError> {
    let (mut seconds, mut nanos) = (None, None);
    let mut reader = ProtobufReader(bytes);
    while let Some((field, value)) = reader.field()? {
        match (field, value) {
            (1, Value::Number(n)) => seconds = Some(n.cast_signed()),
            (2, Value::Fixed32(n)) => nanos = Some(n),
            (1 | 2, _) => return Err(UnixFsError::Field(8)),
            _ => {}
        }
    }
    Ok(seconds.map(|seconds| Mtime { seconds, nanos }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    proptest! {
        #[test]
        fn messages_round_trip(
            data in any::<Option<Vec<u8>>>(),
            sizes in any::<Vec<u64>>(),
            file_size in any::<Option<u64>>(),
            mode in any::<Option<u32>>(),
            mtime in any::<Option<(i64, Option<u32>)>>(),
        ) {
            let mut fs = UnixFs::new(UnixFsType::File);
            fs.data = data;
            fs.block_sizes = sizes;
            fs.file_size = file_size;
            fs.attributes.mode = mode;
            fs.attributes.mtime = mtime.map(|(seconds, nanos)| Mtime { seconds, nanos });
            prop_assert_eq!(UnixFs::decode(&fs.encode()), Ok(fs));
        }

        #[test]
        fn garbage_never_panics(bytes in any::<Vec<u8>>()) {
            let _ = UnixFs::decode(&bytes);
        }
    }

    #[test]
    fn leaf_length_matches_encoding() {
        for size in [1, 100, 127, 128, 16_370, 16_384, 262_144, 1 << 21] {
            let mut fs = UnixFs::new(UnixFsType::File);
            fs.file_size = Some(size);
            let data = vec![0; usize::try_from(size).unwrap()];
            let leaf = super::super::dag_pb::encode_leaf(&fs, Some(&data));
            assert_eq!(leaf_len(size), leaf.len() as u64, "{size}");
        }
        assert_eq!(leaf_len(u64::MAX), u64::MAX);
    }

    #[test]
    fn packed_block_sizes_are_decoded() {
        let fs = UnixFs::decode(&[8, 2, 0x22, 3, 1, 0xac, 2]).unwrap();
        assert_eq!(fs.block_sizes, [1, 300]);
    }

    #[test]
    fn missing_or_unknown_type_is_rejected() {
        assert_eq!(UnixFs::decode(&[]), Err(UnixFsError::Kind(None)));
        assert_eq!(UnixFs::decode(&[8, 9]), Err(UnixFsError::Kind(Some(9))));
        assert_eq!(UnixFs::decode(&[10, 0]), Err(UnixFsError::Field(1)));
    }
}
