//! Encodes and decodes dag-pb nodes, which contain named links and opaque data.

use ipfs_cluster_core::id::Cid;

use super::{
    links::BLOCK_LINKS_MAX,
    protobuf::{
        ProtobufError, ProtobufReader, Value, put_bytes_field, put_varint, put_varint_field,
        varint_len,
    },
    unixfs::{UnixFs, UnixFsError},
};

/// Link to another block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DagPbLink {
    /// CID of the other block.
    pub cid: Cid,
    /// Name of a directory entry, or empty in a file. Not necessarily UTF-8.
    pub name: Vec<u8>,
    /// Size of the linked DAG in bytes, according to the author of the node.
    pub dag_size: u64,
}

/// Link as a block has it. UnixFS does not distinguish an absent field from an empty one, but the CID does.
pub(super) struct LinkFields<'a> {
    pub(super) cid: Cid,
    pub(super) name: Option<&'a [u8]>,
    pub(super) dag_size: Option<u64>,
}

/// Node of a dag-pb DAG.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DagPbNode {
    /// Links of the node.
    pub links: Vec<DagPbLink>,
    /// Opaque data, usually UnixFS.
    pub data: Option<Vec<u8>>,
}

/// Error of decoding a dag-pb node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DagPbError {
    /// The data is not valid protobuf.
    #[error("dag-pb: {0}")]
    Protobuf(#[from] ProtobufError),
    /// A field is unknown or repeated, or has the wrong wire type.
    #[error("dag-pb: unexpected field {0}")]
    Field(u64),
    /// A link has no valid CID.
    #[error("dag-pb: a link has no valid CID: {0}")]
    Cid(String),
    /// The node has more links than a block with common CIDs can contain.
    #[error("dag-pb: more than {BLOCK_LINKS_MAX} links")]
    TooManyLinks,
}

impl DagPbNode {
    /// Returns the canonical encoding: first the links with all fields, then the data.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let links = self.links.iter().map(|link| LinkFields {
            cid: link.cid,
            name: Some(&link.name),
            dag_size: Some(link.dag_size),
        });
        encode_fields(links, self.data.as_deref())
    }

    /// Decodes a node. Old programs write the data before the links.
    pub fn decode(bytes: &[u8]) -> Result<Self, DagPbError> {
        let (links, data) = Self::decode_parts(bytes)?;
        let data = data.map(<[u8]>::to_vec);
        Ok(Self { links, data })
    }

    /// Returns the links and the data of a node without copying the data.
    pub(super) fn decode_parts(
        bytes: &[u8],
    ) -> Result<(Vec<DagPbLink>, Option<&[u8]>), DagPbError> {
        decode_fields(bytes, |link| DagPbLink {
            cid: link.cid,
            name: link.name.unwrap_or_default().to_vec(),
            dag_size: link.dag_size.unwrap_or_default(),
        })
    }

    /// Decodes the UnixFS data of the node.
    pub fn unixfs(&self) -> Result<UnixFs, UnixFsError> {
        UnixFs::decode(self.data.as_deref().ok_or(UnixFsError::Missing)?)
    }
}

pub(super) fn encode_fields<'a>(
    links: impl ExactSizeIterator<Item = LinkFields<'a>>,
    data: Option<&[u8]>,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(links.len() * 52 + data.map_or(0, <[u8]>::len) + 8);
    let mut inner = Vec::with_capacity(64);
    for link in links {
        inner.clear();
        put_bytes_field(&mut inner, 1, &link.cid.to_bytes());
        if let Some(name) = link.name {
            put_bytes_field(&mut inner, 2, name);
        }
        if let Some(dag_size) = link.dag_size {
            put_varint_field(&mut inner, 3, dag_size);
        }
        put_bytes_field(&mut out, 2, &inner);
    }
    if let Some(data) = data {
        put_bytes_field(&mut out, 1, data);
    }
    out
}

/// Returns the converted links and the data of a node.
pub(super) fn decode_fields<L>(
    bytes: &[u8],
    convert: impl Fn(LinkFields<'_>) -> L,
) -> Result<(Vec<L>, Option<&[u8]>), DagPbError> {
    let (mut links, mut data) = (Vec::new(), None);
    let mut reader = ProtobufReader(bytes);
    while let Some((field, value)) = reader.field()? {
        match (field, value) {
            (1, Value::Bytes(bytes)) if data.is_none() => data = Some(bytes),
            (2, Value::Bytes(_)) if links.len() >= BLOCK_LINKS_MAX => {
                return Err(DagPbError::TooManyLinks);
            }
            (2, Value::Bytes(link)) => links.push(convert(decode_link(link)?)),
            _ => return Err(DagPbError::Field(field)),
        }
    }
    Ok((links, data))
}

/// Encodes a node without links. Its UnixFS message contains `data`.
///
/// This function copies the data only once. [`UnixFs::encode`] followed by [`DagPbNode::encode`]
/// would copy it twice.
pub(super) fn encode_leaf(message: &UnixFs, data: Option<&[u8]>) -> Vec<u8> {
    let mut without_data = Vec::with_capacity(48);
    message.encode_with_data(data.map(|_| &[][..]), &mut without_data);
    // The length of empty data takes one byte.
    let data_len = data.map_or(0, |data| varint_len(data.len() as u64) - 1 + data.len());
    let message_len = without_data.len() + data_len;
    let mut out = Vec::with_capacity(message_len + 11);
    put_varint(&mut out, 1 << 3 | 2);
    put_varint(&mut out, message_len as u64);
    message.encode_with_data(data, &mut out);
    out
}

fn decode_link(bytes: &[u8]) -> Result<LinkFields<'_>, DagPbError> {
    let (mut cid, mut name, mut dag_size) = (None, None, None);
    let mut reader = ProtobufReader(bytes);
    while let Some((field, value)) = reader.field()? {
        match (field, value) {
            (1, Value::Bytes(bytes)) if cid.is_none() => {
                cid = Some(Cid::from_bytes(bytes).map_err(|e| DagPbError::Cid(e.reason))?);
            }
            (2, Value::Bytes(bytes)) if name.is_none() => name = Some(bytes),
            (3, Value::Number(n)) if dag_size.is_none() => dag_size = Some(n),
            _ => return Err(DagPbError::Field(field)),
        }
    }
    Ok(LinkFields {
        cid: cid.ok_or_else(|| DagPbError::Cid("missing".into()))?,
        name,
        dag_size,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;
    use crate::{hash::build_cid, unixfs::UnixFsType};

    fn cid(n: u64) -> Cid {
        build_cid(1, 0x55, 0x12, 32, &n.to_be_bytes()).unwrap()
    }

    proptest! {
        #[test]
        fn nodes_round_trip(
            links in proptest::collection::vec((any::<u64>(), any::<Vec<u8>>(), any::<u64>()), 0..20),
            data in any::<Option<Vec<u8>>>(),
        ) {
            let links = links.into_iter();
            let links = links.map(|(n, name, dag_size)| DagPbLink { cid: cid(n), name, dag_size });
            let node = DagPbNode { links: links.collect(), data };
            prop_assert_eq!(DagPbNode::decode(&node.encode()), Ok(node));
        }

        #[test]
        fn leaf_encoding_equals_node_encoding(
            data in any::<Option<Vec<u8>>>(), mode in any::<Option<u32>>(), long in 0usize..20_000,
        ) {
            let data = data.map(|mut data| {
                data.resize(data.len() + long, 7);
                data
            });
            let mut message = UnixFs::new(UnixFsType::File);
            message.file_size = data.as_ref().map(|data| data.len() as u64);
            message.attributes.mode = mode;
            let got = encode_leaf(&message, data.as_deref());
            message.data = data;
            let node = DagPbNode { links: vec![], data: Some(message.encode()) };
            prop_assert_eq!(got, node.encode());
        }

        #[test]
        fn garbage_never_panics(bytes in any::<Vec<u8>>()) {
            let _ = DagPbNode::decode(&bytes);
        }

        #[test]
        fn flipped_bit_never_panics(at in 0usize..200, bit in 0u8..8) {
            let link = DagPbLink { cid: cid(1), name: b"name".to_vec(), dag_size: 77 };
            let node = DagPbNode { links: vec![link.clone(), link], data: Some(vec![8, 1]) };
            let mut bytes = node.encode();
            let at = at % bytes.len();
            bytes[at] ^= 1 << bit;
            let _ = DagPbNode::decode(&bytes);
        }
    }

    #[test]
    fn data_before_links_is_decoded() {
        let link = DagPbLink {
            cid: cid(1),
            name: vec![],
            dag_size: 1,
        };
        let mut bytes = DagPbNode {
            links: vec![],
            data: Some(vec![8, 1]),
        }
        .encode();
        bytes.extend(
            DagPbNode {
                links: vec![link.clone()],
                data: None,
            }
            .encode(),
        );
        let node = DagPbNode::decode(&bytes).unwrap();
        assert_eq!((node.links, node.data), (vec![link], Some(vec![8, 1])));
    }

    #[test]
    fn link_without_cid_is_rejected() {
        let error = DagPbNode::decode(&[0x12, 2, 0x18, 1]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "dag-pb: a link has no valid CID: missing"
        );
        assert_eq!(DagPbNode::decode(&[0x18, 1]), Err(DagPbError::Field(3)));
    }
}
