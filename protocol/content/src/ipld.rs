//! IPLD data model: converts blocks of dag-pb, dag-cbor, dag-json and raw blocks to values and
//! back.
//!
//! The model covers what `dag get` and `dag put` need. Values nest at most `IPLD_DEPTH_MAX` deep.
//!
//! `links` finds the links of a dag-cbor block without building its value. It trusts neither
//! lengths nor depths.

use std::{cmp::Ordering, ops::Range};

use ipfs_cluster_core::id::Cid;

use super::{
    Block, DAG_CBOR, DAG_JSON, DAG_PB, RAW, dag_json,
    dag_pb::{self, LinkFields},
    hash::{HashFunction, build_cid},
    links::BLOCK_LINKS_MAX,
};

/// Maximum nesting depth of maps and lists.
pub(super) const IPLD_DEPTH_MAX: usize = 128;
/// Maximum number of values and keys in a block.
pub(super) const IPLD_VALUES_MAX: usize = 256 * 1024;
/// Number of values that a link counts as, because it takes more memory.
const VALUES_PER_LINK: usize = IPLD_VALUES_MAX / BLOCK_LINKS_MAX;

/// Integers that dag-cbor can encode.
pub(super) const INTEGERS: Range<i128> = -(1 << 64)..1 << 64;

/// Value of the IPLD data model.
#[derive(Debug, Clone, PartialEq)]
pub enum Ipld {
    /// The value `null`.
    Null,
    /// Boolean value.
    Bool(bool),
    /// Integer from -2^64 to 2^64 - 1.
    Integer(i128),
    /// Floating-point number.
    Float(f64),
    /// UTF-8 string.
    Text(String),
    /// Byte string.
    Bytes(Vec<u8>),
    /// List of values.
    List(Vec<Self>),
    /// Keys and values in the order of the block.
    Map(Vec<(String, Self)>),
    /// Link to another block. Boxed, because a CID is five times as large as the other variants.
    Link(Box<Cid>),
}

/// Error of decoding or encoding a block.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IpldError {
    /// The codec is unknown.
    #[error("no decoder registered for multicodec code {0} ({0:#x})")]
    Codec(u64),
    /// The block is invalid.
    #[error("{0}")]
    Malformed(String),
    /// The codec does not support the value.
    #[error("{0}")]
    Shape(&'static str),
}

impl From<CborError> for IpldError {
    fn from(error: CborError) -> Self {
        malformed(error)
    }
}

pub(super) const TOO_DEEP: &str = "values are nested too deep";
pub(super) const TOO_MANY_VALUES: IpldError = IpldError::Shape("the block has too many values");

pub(super) fn malformed(reason: impl ToString) -> IpldError {
    IpldError::Malformed(reason.to_string())
}

/// Decodes a block.
pub fn decode(codec: u64, block: &[u8]) -> Result<Ipld, IpldError> {
    match codec {
        RAW => Ok(Ipld::Bytes(block.to_vec())),
        DAG_PB => from_dag_pb(block),
        DAG_CBOR => {
            let (mut rest, mut values) = (block, IPLD_VALUES_MAX);
            let value = from_dag_cbor(&mut rest, 0, &mut values)?;
            match rest.is_empty() {
                true => Ok(value),
                false => Err(malformed("bytes follow the value")),
            }
        }
        DAG_JSON => dag_json::decode(block),
        other => Err(IpldError::Codec(other)),
    }
}

/// Encodes a value as a block. Fails if the codec cannot keep the value.
pub fn encode(codec: u64, value: &Ipld) -> Result<Vec<u8>, IpldError> {
    match (codec, value) {
        (RAW, Ipld::Bytes(bytes)) => Ok(bytes.clone()),
        (RAW, _) => Err(IpldError::Shape("only bytes can be encoded as raw")),
        (DAG_PB, value) => to_dag_pb(value),
        (DAG_CBOR, value) => {
            let mut out = vec![];
            to_dag_cbor(value, &mut out)?;
            Ok(out)
        }
        (DAG_JSON, value) => dag_json::encode(value),
        (other, _) => Err(IpldError::Codec(other)),
    }
}

impl Ipld {
    /// Returns the value with a key of a map or an index of a list.
    #[must_use]
    pub fn get(&self, segment: &str) -> Option<&Self> {
        match self {
            Self::Map(entries) => entries.iter().find(|(k, _)| k == segment).map(|(_, v)| v),
            // Other spellings of an index would evade a rule for its path.
            Self::List(items) => {
                let index = segment.parse::<usize>().ok();
                items.get(index.filter(|index| index.to_string() == segment)?)
            }
            _ => None,
        }
    }
}

/// Returns the entries of a map in the order of a codec. Fails if a key is repeated.
pub(super) fn sorted_entries(
    entries: &[(String, Ipld)],
    order: fn(&str, &str) -> Ordering,
) -> Result<Vec<&(String, Ipld)>, IpldError> {
    let mut entries = Vec::from_iter(entries);
    entries.sort_by(|(a, _), (b, _)| order(a, b));
    match entries.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        Some(pair) => Err(malformed(format_args!(
            "cannot repeat map key {:?}",
            pair[0].0
        ))),
        None => Ok(entries),
    }
}

fn from_dag_pb(block: &[u8]) -> Result<Ipld, IpldError> {
    let link = |link: LinkFields<'_>| {
        let name = link
            .name
            .map(|name| Ipld::Text(String::from_utf8_lossy(name).into_owned()));
        present([
            ("Hash", Some(Ipld::Link(link.cid.into()))),
            ("Name", name),
            (
                "Tsize",
                link.dag_size.map(|size| Ipld::Integer(size.into())),
            ),
        ])
    };
    let (links, data) = dag_pb::decode_fields(block, link).map_err(malformed)?;
    let data = data.map(|data| Ipld::Bytes(data.to_vec()));
    Ok(present([
        ("Data", data),
        ("Links", Some(Ipld::List(links))),
    ]))
}

/// Returns a map with the fields that have a value.
fn present<const N: usize>(fields: [(&str, Option<Ipld>); N]) -> Ipld {
    let entries = fields
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?)));
    Ipld::Map(entries.collect())
}

const NOT_DAG_PB: IpldError = IpldError::Shape(
    "dag-pb takes {\"Data\": bytes, \"Links\": [{\"Hash\": link, \"Name\": text, \"Tsize\": number}]}",
);

/// Returns the fields of a map that has no others. Kubo prints an absent field as `null`.
fn fields<'a, const N: usize>(
    map: &'a Ipld,
    names: [&str; N],
) -> Result<[Option<&'a Ipld>; N], IpldError> {
    let fields = names.map(|name| map.get(name));
    match map {
        Ipld::Map(entries) if entries.len() == fields.iter().flatten().count() => {
            Ok(fields.map(|field| field.filter(|value| **value != Ipld::Null)))
        }
        _ => Err(NOT_DAG_PB),
    }
}

fn to_dag_pb(value: &Ipld) -> Result<Vec<u8>, IpldError> {
    let (data, links) = match fields(value, ["Data", "Links"])? {
        [None, Some(Ipld::List(links))] => (None, links),
        [Some(Ipld::Bytes(data)), Some(Ipld::List(links))] => (Some(&data[..]), links),
        _ => return Err(NOT_DAG_PB),
    };
    let mut links: Vec<_> = links.iter().map(to_dag_pb_link).collect::<Result<_, _>>()?;
    // The format requires this order. The parts of a file have no names, and keep theirs.
    links.sort_by_key(|link| link.name.unwrap_or_default());
    Ok(dag_pb::encode_fields(links.into_iter(), data))
}

fn to_dag_pb_link(value: &Ipld) -> Result<LinkFields<'_>, IpldError> {
    let [Some(Ipld::Link(cid)), name, size] = fields(value, ["Hash", "Name", "Tsize"])? else {
        return Err(NOT_DAG_PB);
    };
    let name = match name {
        None => None,
        Some(Ipld::Text(name)) => Some(name.as_bytes()),
        Some(_) => return Err(NOT_DAG_PB),
    };
    let dag_size = match size {
        None => None,
        Some(Ipld::Integer(size)) => Some(u64::try_from(*size).map_err(|_| NOT_DAG_PB)?),
        Some(_) => return Err(NOT_DAG_PB),
    };
    Ok(LinkFields {
        cid: **cid,
        name,
        dag_size,
    })
}

/// Reads a value. `values` is the number of values that are still permitted.
fn from_dag_cbor(rest: &mut &[u8], depth: usize, values: &mut usize) -> Result<Ipld, IpldError> {
    *values = values.checked_sub(1).ok_or(TOO_MANY_VALUES)?;
    if depth > IPLD_DEPTH_MAX {
        return Err(malformed(TOO_DEEP));
    }
    let before = *rest;
    let (major, n) = read_header(rest)?;
    let wide = i128::from(n);
    Ok(match major {
        0 => Ipld::Integer(wide),
        1 => Ipld::Integer(-1 - wide),
        2 => Ipld::Bytes(take(rest, n)?.to_vec()),
        3 => Ipld::Text(utf8(take(rest, n)?)?),
        4 => {
            // Each item takes at least one byte.
            let mut items = vec![];
            for _ in 0..checked_len(rest, n)? {
                items.push(from_dag_cbor(rest, depth + 1, values)?);
            }
            Ipld::List(items)
        }
        5 => {
            let mut entries = vec![];
            for _ in 0..checked_len(rest, n)? {
                let Ipld::Text(key) = from_dag_cbor(rest, depth + 1, values)? else {
                    return Err(malformed("a key is not a text"));
                };
                entries.push((key, from_dag_cbor(rest, depth + 1, values)?));
            }
            Ipld::Map(entries)
        }
        6 => {
            let left = values.checked_sub(VALUES_PER_LINK);
            *values = left.ok_or(TOO_MANY_VALUES)?;
            *rest = before;
            Ipld::Link(link(rest)?.into())
        }
        _ => match (before.first(), n) {
            (Some(0xf4), _) => Ipld::Bool(false),
            (Some(0xf5), _) => Ipld::Bool(true),
            (Some(0xf6), _) => Ipld::Null,
            (Some(0xfa), bits) => Ipld::Float(f32::from_bits(bits as u32).into()),
            (Some(0xfb), bits) => Ipld::Float(f64::from_bits(bits)),
            _ => return Err(malformed("unsupported simple value")),
        },
    })
}

fn utf8(bytes: &[u8]) -> Result<String, IpldError> {
    String::from_utf8(bytes.to_vec()).map_err(malformed)
}

fn to_dag_cbor(value: &Ipld, out: &mut Vec<u8>) -> Result<(), IpldError> {
    match value {
        Ipld::Null => out.push(0xf6),
        Ipld::Bool(set) => out.push(0xf4 + u8::from(*set)),
        Ipld::Integer(n) => {
            let (major, argument) = if *n < 0 { (1, -1 - n) } else { (0, *n) };
            put_header(out, major, u64::try_from(argument).map_err(malformed)?);
        }
        Ipld::Float(number) => {
            out.push(0xfb);
            out.extend(number.to_bits().to_be_bytes());
        }
        Ipld::Text(text) => {
            put_header(out, 3, text.len() as u64);
            out.extend(text.as_bytes());
        }
        Ipld::Bytes(bytes) => {
            put_header(out, 2, bytes.len() as u64);
            out.extend(bytes);
        }
        Ipld::List(items) => {
            put_header(out, 4, items.len() as u64);
            items.iter().try_for_each(|item| to_dag_cbor(item, out))?;
        }
        Ipld::Map(entries) => {
            // The canonical order starts with the shortest keys.
            let entries = sorted_entries(entries, |a, b| (a.len(), a).cmp(&(b.len(), b)))?;
            put_header(out, 5, entries.len() as u64);
            for (key, value) in entries {
                put_header(out, 3, key.len() as u64);
                out.extend(key.as_bytes());
                to_dag_cbor(value, out)?;
            }
        }
        Ipld::Link(cid) => put_link(out, cid),
    }
    Ok(())
}

/// Error of decoding dag-cbor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CborError(pub(super) &'static str);

const END: CborError = CborError("unexpected end of data");

/// Checks that at least `n` bytes follow.
fn checked_len(rest: &[u8], n: u64) -> Result<usize, CborError> {
    let n = usize::try_from(n).ok().filter(|n| *n <= rest.len());
    n.ok_or(END)
}

/// Removes `n` bytes from the front.
fn take<'a>(rest: &mut &'a [u8], n: u64) -> Result<&'a [u8], CborError> {
    let (bytes, tail) = rest.split_at(checked_len(rest, n)?);
    *rest = tail;
    Ok(bytes)
}

/// Returns the links of a block in their order. A link is a byte string with tag 42.
///
/// Instead of a stack, the function only counts the remaining items.
pub(super) fn links(block: &[u8]) -> Result<Vec<Cid>, CborError> {
    let mut rest = block;
    let mut out = vec![];
    let mut todo = 1u64;
    while todo > 0 {
        todo -= 1;
        let (major, n) = read_header(&mut rest)?;
        let more = match major {
            2 | 3 => {
                take(&mut rest, n)?;
                0
            }
            4 => n,
            5 => n.checked_mul(2).ok_or(END)?,
            6 if n == 42 => {
                if out.len() >= BLOCK_LINKS_MAX {
                    return Err(CborError("too many links"));
                }
                out.push(tagged_cid(&mut rest)?);
                0
            }
            6 => return Err(CborError("unsupported tag")),
            _ => 0,
        };
        // Each item takes at least one byte.
        todo = todo.checked_add(more).ok_or(END)?;
        if todo > rest.len() as u64 {
            return Err(END);
        }
    }
    if rest.is_empty() {
        Ok(out)
    } else {
        Err(CborError("bytes follow the value"))
    }
}

/// Reads the major type and the argument of the next item.
pub(super) fn read_header(rest: &mut &[u8]) -> Result<(u8, u64), CborError> {
    let (&first, tail) = rest.split_first().ok_or(END)?;
    *rest = tail;
    let argument_len = match first & 31 {
        short @ 0..=23 => return Ok((first >> 5, u64::from(short))),
        24 => 1,
        25 => 2,
        26 => 4,
        27 => 8,
        _ => return Err(CborError("indefinite length")),
    };
    let argument = take(rest, argument_len)?.iter();
    let n = argument.fold(0u64, |n, b| n << 8 | u64::from(*b));
    Ok((first >> 5, n))
}

/// Reads a string of at most `max` bytes.
pub(super) fn take_text<'a>(rest: &mut &'a [u8], max: usize) -> Result<&'a [u8], CborError> {
    match read_header(rest)? {
        (3, len) if len <= max as u64 => take(rest, len),
        _ => Err(CborError("a key is not a short string")),
    }
}

/// Reads a link, which consists of tag 42 and the CID.
pub(super) fn link(rest: &mut &[u8]) -> Result<Cid, CborError> {
    match read_header(rest)? {
        (6, 42) => tagged_cid(rest),
        _ => Err(CborError("a link is not a CID")),
    }
}

/// Reads the byte string after tag 42, which consists of a zero byte and the CID.
fn tagged_cid(rest: &mut &[u8]) -> Result<Cid, CborError> {
    const BAD: CborError = CborError("a link is not a CID");
    let (major, len) = read_header(rest)?;
    match take(rest, len).map_err(|_| BAD)?.split_first() {
        Some((0, cid)) if major == 2 => Cid::from_bytes(cid).map_err(|_| BAD),
        _ => Err(BAD),
    }
}

/// Appends the header of an item.
pub(super) fn put_header(out: &mut Vec<u8>, major: u8, n: u64) {
    let major = major << 5;
    match n {
        0..=23 => out.push(major | n as u8),
        24..=0xff => out.extend([major | 24, n as u8]),
        0x100..=0xffff => {
            out.push(major | 25);
            out.extend((n as u16).to_be_bytes());
        }
        0x1_0000..=0xffff_ffff => {
            out.push(major | 26);
            out.extend((n as u32).to_be_bytes());
        }
        _ => {
            out.push(major | 27);
            out.extend(n.to_be_bytes());
        }
    }
}

/// Appends a link.
pub(super) fn put_link(out: &mut Vec<u8>, cid: &Cid) {
    let bytes = cid.to_bytes();
    out.extend([0xd8, 42]);
    put_header(out, 2, bytes.len() as u64 + 1);
    out.push(0);
    out.extend(bytes);
}

/// Returns the node that lists these links in their order, or `None` if the node has no valid CID.
///
/// Content that is too large for one peer is listed by such nodes: a shard lists blocks, and the
/// cluster DAG lists shards. A node is a dag-cbor map from numbers, written as text, to links. Go
/// IPFS Cluster uses the same format (`adder/sharding/dag.go`).
#[must_use]
pub fn cluster_dag_node(links: &[Cid]) -> Option<Block> {
    let entries = links.iter().enumerate();
    let entries = entries.map(|(n, cid)| (n.to_string(), Ipld::Link((*cid).into())));
    let data = encode(DAG_CBOR, &Ipld::Map(entries.collect())).ok()?;
    let code = HashFunction::SHA2_256.code();
    let cid = build_cid(1, DAG_CBOR, code, 32, &data)?;
    let data = data.into();
    Some(Block { cid, data })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest, *};

    use super::*;
    use crate::{RAW, hash::build_cid, links::links};

    fn cid() -> Cid {
        build_cid(1, RAW, 0x12, 32, b"x").unwrap()
    }

    fn values() -> impl Strategy<Value = Ipld> {
        let leaf = prop_oneof![
            Just(Ipld::Null),
            any::<bool>().prop_map(Ipld::Bool),
            any::<i64>().prop_map(|n| Ipld::Integer(n.into())),
            any::<u64>().prop_map(|n| Ipld::Integer(n.into())),
            (-1e9..1e9).prop_map(|n: f64| Ipld::Float(n.trunc() + 0.5)),
            ".{0,9}".prop_map(Ipld::Text),
            any::<Vec<u8>>().prop_map(Ipld::Bytes),
            Just(Ipld::Link(cid().into())),
        ];
        leaf.prop_recursive(4, 32, 6, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..6).prop_map(Ipld::List),
                prop::collection::btree_map("[a-z]{1,4}", inner, 0..6)
                    .prop_map(|map| Ipld::Map(map.into_iter().collect())),
            ]
        })
    }

    /// Sorts the keys, because canonical encodings have their own order.
    fn sorted(value: Ipld) -> Ipld {
        match value {
            Ipld::List(items) => Ipld::List(items.into_iter().map(sorted).collect()),
            Ipld::Map(entries) => {
                let entries = entries.into_iter().map(|(k, v)| (k, sorted(v)));
                let mut entries: Vec<_> = entries.collect();
                entries.sort_by(|a, b| a.0.cmp(&b.0));
                Ipld::Map(entries)
            }
            other => other,
        }
    }

    proptest! {
        #[test]
        fn values_round_trip_in_cbor_and_json(value in values()) {
            for codec in [DAG_CBOR, DAG_JSON] {
                let block = encode(codec, &value).unwrap();
                let back = decode(codec, &block).unwrap();
                prop_assert_eq!(sorted(back), sorted(value.clone()), "{}", codec);
            }
        }

        #[test]
        fn garbage_never_panics(bytes in any::<Vec<u8>>()) {
            for codec in [RAW, DAG_PB, DAG_CBOR, DAG_JSON] {
                let _ = decode(codec, &bytes);
            }
        }
    }

    #[test]
    fn encoded_block_cids_match_kubo() {
        // The CIDs are those of `ipfs dag put --store-codec`.
        let json = r#"{"b":[1,-2,null,true,"ä"],"aaa":{"/":{"bytes":"AAEC"}},"c":1.5}"#;
        let value = decode(DAG_JSON, json.as_bytes()).unwrap();
        for (codec, cid) in [
            (
                DAG_CBOR,
                "bafyreifgm32nqv4ioo5q6dytzzz2u6otbxorrcpkhn5gsp2rubybqtojaq",
            ),
            (
                DAG_JSON,
                "baguqeeracohnvhzux2lmklnledashjasn33dzth34fvzvprrjeyjql7cbnnq",
            ),
        ] {
            let block = encode(codec, &value).unwrap();
            let named = build_cid(1, codec, 0x12, 32, &block).unwrap();
            assert_eq!(named.to_string(), cid);
        }
        let node = r#"{"Data":{"/":{"bytes":"CAE"}},"Links":[{"Hash":{"/":"bafkreifzjut3te7nhyekklss27nh3k72ysco7y32koao5eei66wof36n5e"},"Name":"a","Tsize":11}]}"#;
        let value = decode(DAG_JSON, node.as_bytes()).unwrap();
        let block = encode(DAG_PB, &value).unwrap();
        let named = build_cid(1, DAG_PB, 0x12, 32, &block).unwrap();
        assert_eq!(
            named.to_string(),
            "bafybeianui3wnpwp6ojhm5y5jdea333jqv3s4ukf7kubqobpkfsdbagbgq"
        );
        assert_eq!(decode(DAG_PB, &block).unwrap(), value);
    }

    #[test]
    fn dag_pb_keeps_absent_fields_and_sorts_links() {
        let pb = |json: &str| encode(DAG_PB, &decode(DAG_JSON, json.as_bytes()).unwrap());
        let (named, bare) = (
            r#"{"Hash":{"/":"bafkqaaa"},"Name":"b"}"#,
            r#"{"Hash":{"/":"bafkqaaa"}}"#,
        );
        let block = pb(&format!(r#"{{"Data":null,"Links":[{named},{bare}]}}"#)).unwrap();
        // The bytes are those of `ipfs dag put --store-codec dag-pb`.
        assert_eq!(
            hex::encode(&block),
            "12060a040155000012090a0401550000120162"
        );
        let json = encode(DAG_JSON, &decode(DAG_PB, &block).unwrap()).unwrap();
        assert_eq!(
            json,
            format!(r#"{{"Links":[{bare},{named}]}}"#).into_bytes()
        );
        for unknown in [
            r#"{"Links":[],"X":1}"#,
            r#"{"Links":[{"Hash":{"/":"bafkqaaa"},"X":1}]}"#,
        ] {
            assert_eq!(pb(unknown), Err(NOT_DAG_PB));
        }
    }

    #[test]
    fn deeply_nested_cbor_is_rejected() {
        let mut deep = vec![0x81; 100_000];
        deep.push(0xf6);
        assert!(decode(DAG_CBOR, &deep).is_err());
    }

    proptest! {
        #[test]
        fn headers_round_trip(major in 0u8..8, n in any::<u64>(), shift in 0u32..64) {
            let n = n >> shift;
            let mut out = vec![];
            put_header(&mut out, major, n);
            let mut rest = out.as_slice();
            prop_assert_eq!(read_header(&mut rest), Ok((major, n)));
            prop_assert_eq!(rest.len(), 0);
        }
    }

    #[test]
    fn cluster_dag_cid_matches_kubo() {
        let number = |n: u32| build_cid(1, RAW, 0x12, 32, n.to_string().as_bytes()).unwrap();
        let numbers: Vec<Cid> = (0..12).map(number).collect();
        let node = cluster_dag_node(&numbers).unwrap();
        // The CID is that of `ipfs dag put` for {"0": …, "1": …, …, "11": …}.
        assert_eq!(
            node.cid.to_string(),
            "bafyreifwesv4je5cl2jjgbqajlsz6leojohxy4szhrn4g2jnjj56hionzy"
        );
        assert_eq!(links(&node.cid, &node.data).unwrap(), numbers);
    }
}
