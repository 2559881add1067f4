//! Blocks of a catalog: a list of pins for followers.
//!
//! | block | codec | content |
//! |---|---|---|
//! | root | dag-cbor | map of `version`, `title`, `lineage`, `pins`, `bytes`, `unsized`, `gateways`, `addresses` and `groups` |
//! | group | dag-cbor | list of links to pages |
//! | page | raw | CBOR list of entries `[CID as bytes, size, is direct, name, family, total]`, sorted by CID; the last items are optional |
//!
//! All links use SHA-256. Entries are not links, so a pin of the root stores only the list. Readers ignore
//! unknown keys and further items of an entry, and reject another version.

use bytes::Bytes;
use ipfs_cluster_core::{
    catalog::CatalogEntry,
    id::{Cid, CidHash, WideCid},
    limits::{CATALOG_GATEWAYS_MAX, CATALOG_PAGE_PINS, CATALOG_PINS_MAX},
    pin::PinMode,
    records::share::Lineage,
};
use sha2::{Digest, Sha256};

use super::{
    Block, DAG_CBOR, RAW,
    hash::HashFunction,
    ipld::{self, Ipld},
};

const VERSION: u64 = 1;
/// Number of consecutive pages that share a group.
pub const GROUP_PAGES: u64 = 256;
/// Maximum number of groups.
pub const GROUPS_MAX: usize = 4096;
/// Maximum number of addresses of IPFS nodes.
pub const ADDRESSES_MAX: usize = 64;
/// Maximum length of a name in an entry in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Maximum length of a text in the root in bytes.
const TEXT_BYTES_MAX: usize = 1024;
/// Maximum size of a block in bytes. A page of the longest CIDs and names needs 420 KiB.
const CATALOG_BLOCK_BYTES_MAX: usize = 512 * 1024;

/// Error of decoding a block.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogError {
    /// The block is not the root of a catalog.
    #[error("the name does not point to a catalog")]
    NoCatalog,
    /// A newer version has written the catalog.
    #[error("the catalog has format {0}, and this version reads {VERSION}; upgrade this program")]
    Version(u64),
    /// The block violates the format.
    #[error("invalid catalog: {0}")]
    Invalid(String),
}

/// SHA-256 of a block. It needs a fifth of the memory of a CID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct BlockId(pub [u8; 32]);

impl BlockId {
    /// Returns the ID of a block.
    #[must_use]
    pub fn of(data: &[u8]) -> Self {
        Self(Sha256::digest(data).into())
    }

    /// Returns the ID in a CID, if it has this codec and the hash function of catalogs.
    #[must_use]
    pub fn in_cid(cid: &Cid, codec: u64) -> Option<Self> {
        let id = Self(cid.0.hash().digest().try_into().ok()?);
        (id.cid(codec) == *cid).then_some(id)
    }

    /// Returns the CID of the block.
    #[must_use]
    pub fn cid(&self, codec: u64) -> Cid {
        let hash = CidHash::wrap(HashFunction::SHA2_256.code(), &self.0);
        Cid(WideCid::new_v1(codec, hash.unwrap_or_default()))
    }
}

/// Content of the root block.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Root {
    /// Name of the catalog.
    pub title: String,
    /// Changes if the cluster is rebuilt or recovered, which can lose pins without an unpin.
    pub lineage: u64,
    /// Sums of all pages.
    pub totals: Totals,
    /// URLs of gateways that serve the catalog and its content.
    pub gateways: Vec<String>,
    /// Multiaddrs of IPFS nodes that have the content, with `/p2p/`.
    pub addresses: Vec<String>,
    /// Groups, the oldest first.
    pub groups: Vec<BlockId>,
}

/// Sums of some entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// Number of the entries.
    pub pins: u64,
    /// Sum of their known sizes.
    pub bytes: u64,
    /// Number of the entries that wait for their size, see [`needs_size`].
    pub unsized_pins: u64,
}

impl Totals {
    /// Counts entries.
    #[must_use]
    pub fn of(entries: &[CatalogEntry]) -> Self {
        let totals = entries.iter().map(|entry| Self {
            pins: 1,
            bytes: entry.size,
            unsized_pins: needs_size(entry).into(),
        });
        totals.fold(Self::default(), Self::plus)
    }

    /// Returns the sums of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            pins: self.pins.saturating_add(other.pins),
            bytes: self.bytes.saturating_add(other.bytes),
            unsized_pins: self.unsized_pins.saturating_add(other.unsized_pins),
        }
    }
}

/// Returns whether an entry has no size, and may have more than one block.
#[must_use]
pub fn needs_size(entry: &CatalogEntry) -> bool {
    entry.size == 0 && entry.mode == PinMode::Recursive && entry.cid.0.codec() != RAW
}

fn encode(codec: u64, value: &Ipld) -> (BlockId, Block) {
    let data = Bytes::from(ipld::encode(DAG_CBOR, value).unwrap_or_default());
    let id = BlockId::of(&data);
    let cid = id.cid(codec);
    (id, Block { cid, data })
}

fn decode(data: &[u8]) -> Result<Ipld, CatalogError> {
    if data.len() > CATALOG_BLOCK_BYTES_MAX {
        let size = data.len();
        return Err(invalid(format_args!(
            "a block has {size} bytes, and the limit is {CATALOG_BLOCK_BYTES_MAX}"
        )));
    }
    ipld::decode(DAG_CBOR, data).map_err(invalid)
}

fn invalid(cause: impl ToString) -> CatalogError {
    CatalogError::Invalid(cause.to_string())
}

fn links(ids: &[BlockId], codec: u64) -> Ipld {
    Ipld::List(
        ids.iter()
            .map(|id| Ipld::Link(id.cid(codec).into()))
            .collect(),
    )
}

fn number(value: &Ipld) -> Option<u64> {
    match value {
        Ipld::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn text(value: &Ipld, bytes_max: usize) -> Option<String> {
    match value {
        Ipld::Text(text) if text.len() <= bytes_max => Some(text.clone()),
        _ => None,
    }
}

fn link(value: &Ipld, codec: u64) -> Option<BlockId> {
    match value {
        Ipld::Link(cid) => BlockId::in_cid(cid, codec),
        _ => None,
    }
}

/// Converts the items of a list. `noun` names them in errors.
fn list<T>(
    value: Option<&Ipld>,
    (noun, max): (&str, usize),
    item: impl Fn(&Ipld) -> Option<T>,
) -> Result<Vec<T>, CatalogError> {
    let malformed = || invalid(format_args!("malformed list of {noun}"));
    match value {
        Some(Ipld::List(items)) if items.len() > max => Err(invalid(format_args!(
            "a block has {} {noun}, and the limit is {max}",
            items.len()
        ))),
        Some(Ipld::List(items)) => items
            .iter()
            .map(|v| item(v).ok_or_else(malformed))
            .collect(),
        _ => Err(malformed()),
    }
}

impl Root {
    /// Returns the block.
    #[must_use]
    pub fn encode(&self) -> Block {
        let texts = |texts: &[String]| Ipld::List(texts.iter().cloned().map(Ipld::Text).collect());
        let fields = [
            ("version", Ipld::Integer(VERSION.into())),
            ("title", Ipld::Text(self.title.clone())),
            ("lineage", Ipld::Integer(self.lineage.into())),
            ("pins", Ipld::Integer(self.totals.pins.into())),
            ("bytes", Ipld::Integer(self.totals.bytes.into())),
            ("unsized", Ipld::Integer(self.totals.unsized_pins.into())),
            ("gateways", texts(&self.gateways)),
            ("addresses", texts(&self.addresses)),
            ("groups", links(&self.groups, DAG_CBOR)),
        ];
        let fields = fields.map(|(key, value)| (key.to_owned(), value));
        encode(DAG_CBOR, &Ipld::Map(fields.into())).1
    }

    /// Reads a block.
    pub fn decode(data: &[u8]) -> Result<Self, CatalogError> {
        let root = decode(data).map_err(|_| CatalogError::NoCatalog)?;
        let count = |key| root.get(key).and_then(number);
        let title = root.get("title").and_then(|v| text(v, TEXT_BYTES_MAX));
        let (Some(version), Some(title), Some(pins)) = (count("version"), title, count("pins"))
        else {
            return Err(CatalogError::NoCatalog);
        };
        if version != VERSION {
            return Err(CatalogError::Version(version));
        }
        if pins > CATALOG_PINS_MAX {
            return Err(too_many_pins());
        }
        let texts = |key, max| list(root.get(key), (key, max), |v| text(v, TEXT_BYTES_MAX));
        Ok(Self {
            title,
            lineage: count("lineage").unwrap_or(0),
            totals: Totals {
                pins,
                bytes: count("bytes").unwrap_or(0),
                unsized_pins: count("unsized").unwrap_or(0),
            },
            gateways: texts("gateways", CATALOG_GATEWAYS_MAX)?,
            addresses: texts("addresses", ADDRESSES_MAX)?,
            groups: list(root.get("groups"), ("groups", GROUPS_MAX), |v| {
                link(v, DAG_CBOR)
            })?,
        })
    }
}

/// Returns the error of a catalog above [`CATALOG_PINS_MAX`].
#[must_use]
pub fn too_many_pins() -> CatalogError {
    invalid(format_args!("it has more than {CATALOG_PINS_MAX} pins"))
}

/// Returns the block of a group.
#[must_use]
pub fn encode_group(pages: &[BlockId]) -> (BlockId, Block) {
    encode(DAG_CBOR, &links(pages, RAW))
}

/// Returns the pages of a group.
pub fn decode_group(data: &[u8]) -> Result<Vec<BlockId>, CatalogError> {
    let limit = ("pages", GROUP_PAGES as usize);
    list(Some(&decode(data)?), limit, |value| link(value, RAW))
}

/// Returns the block of a page. Cuts long names.
#[must_use]
pub fn encode_page(entries: &[CatalogEntry]) -> (BlockId, Block) {
    let mut sorted = Vec::from_iter(entries.iter().map(|entry| (entry.cid.to_bytes(), entry)));
    sorted.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    let items = sorted.into_iter().map(|(cid, entry)| {
        let is_direct = Ipld::Bool(entry.mode == PinMode::Direct);
        let mut fields = vec![
            Ipld::Bytes(cid),
            Ipld::Integer(entry.size.into()),
            is_direct,
        ];
        let name = &entry.name[..entry.name.floor_char_boundary(NAME_BYTES_MAX)];
        fields.extend(
            (!name.is_empty() || entry.lineage.is_some()).then(|| Ipld::Text(name.to_owned())),
        );
        if let Some(Lineage { family, total }) = entry.lineage {
            fields.extend([family, total].map(|number| Ipld::Integer(number.into())));
        }
        Ipld::List(fields)
    });
    encode(RAW, &Ipld::List(items.collect()))
}

/// Returns the entries of a page. There is at least one.
pub fn decode_page(data: &[u8]) -> Result<Vec<CatalogEntry>, CatalogError> {
    let limit = ("entries", CATALOG_PAGE_PINS as usize);
    let entries = list(Some(&decode(data)?), limit, |value| {
        let Ipld::List(fields) = value else {
            return None;
        };
        let [Ipld::Bytes(cid), size, Ipld::Bool(is_direct), rest @ ..] = &fields[..] else {
            return None;
        };
        let mode = if *is_direct {
            PinMode::Direct
        } else {
            PinMode::Recursive
        };
        let mut entry = CatalogEntry::new(Cid::from_bytes(cid).ok()?, number(size)?, mode);
        if let Some(name) = rest.first() {
            entry.name = text(name, NAME_BYTES_MAX)?;
        }
        if let [_, family, total, ..] = rest {
            entry.lineage = number(family)
                .zip(number(total))
                .map(|(family, total)| Lineage { family, total });
        }
        Some(entry)
    })?;
    match entries.is_empty() {
        true => Err(invalid("a page is empty")),
        false => Ok(entries),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;
    use crate::links::links as links_of;

    fn entry(number: u64) -> CatalogEntry {
        let cid = BlockId::of(&number.to_be_bytes()).cid(DAG_CBOR);
        CatalogEntry::new(cid, number << 20, PinMode::Recursive)
    }

    fn root() -> Root {
        Root {
            title: "archive".to_owned(),
            lineage: 7,
            totals: Totals::of(&[entry(0), entry(1)]),
            gateways: vec!["https://a.test".to_owned()],
            addresses: Vec::new(),
            groups: vec![BlockId::of(b"group")],
        }
    }

    fn edited_root(key: &str, value: Ipld) -> Result<Root, CatalogError> {
        let Ok(Ipld::Map(mut fields)) = decode(&root().encode().data) else {
            panic!("the root is no map");
        };
        fields.retain(|(other, _)| other != key);
        fields.push((key.to_owned(), value));
        Root::decode(&encode(DAG_CBOR, &Ipld::Map(fields)).1.data)
    }

    #[test]
    fn format_is_stable() {
        let cid = "bafkqaaa".parse().unwrap();
        let mut direct = CatalogEntry::new(cid, 300, PinMode::Direct);
        direct.name = "a".to_owned();
        let page = encode_page(&[direct]).1;
        assert_eq!(hex::encode(&page.data), "8184440155000019012cf56161");
        assert_eq!(links_of(&page.cid, &page.data), Ok(Vec::new()));
    }

    #[test]
    fn page_hides_the_order_of_its_pins_and_cuts_names() {
        let mut entries = Vec::from_iter((0..CATALOG_PAGE_PINS).map(entry));
        entries[7].name = "ä".repeat(200);
        let (id, block) = encode_page(&entries);
        entries[7].name = "ä".repeat(127);
        entries.sort_by_key(|entry| entry.cid.to_bytes());
        assert_eq!(encode_page(&entries).0, id);
        assert_eq!(decode_page(&block.data), Ok(entries));
    }

    #[test]
    fn one_change_among_a_million_pins_has_less_than_200_kb() {
        let page = encode_page(&Vec::from_iter((0..CATALOG_PAGE_PINS).map(entry)));
        let group = encode_group(&[page.0; GROUP_PAGES as usize]);
        assert_eq!(decode_group(&group.1.data).unwrap().len(), 256);
        let mut root = root();
        root.groups = vec![group.0; 4];
        root.addresses = vec!["a".repeat(200); ADDRESSES_MAX];
        let bytes = [page.1, group.1, root.encode()].map(|block| block.data.len());
        assert!(bytes.iter().sum::<usize>() < 80_000, "{bytes:?}");
    }

    #[test]
    fn reader_ignores_unknown_fields_and_enforces_limits() {
        assert_eq!(edited_root("future", Ipld::Null), Ok(root()));
        let edited = |key, number: u64| edited_root(key, Ipld::Integer(number.into()));
        assert_eq!(edited("version", 2), Err(CatalogError::Version(2)));
        assert_eq!(edited("pins", CATALOG_PINS_MAX + 1), Err(too_many_pins()));
        assert_eq!(edited("title", 1), Err(CatalogError::NoCatalog));
        let long = encode_page(&Vec::from_iter((0..=CATALOG_PAGE_PINS).map(entry))).1;
        for (page, cause) in [
            (&long.data[..], "1025 entries"),
            (&[0x80], "empty"),
            (&vec![0; CATALOG_BLOCK_BYTES_MAX + 1], "524289 bytes"),
        ] {
            let error = decode_page(page).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
        let longer = hex::decode("8185440155000019012cf56161f6").unwrap();
        assert_eq!(decode_page(&longer).unwrap()[0].name, "a");
    }

    proptest! {
        #[test]
        fn damaged_blocks_cause_no_panic(at in any::<usize>(), byte in any::<u8>()) {
            let page = encode_page(&[entry(1), entry(2)]);
            for block in [root().encode(), encode_group(&[page.0]).1, page.1] {
                let mut data = block.data.to_vec();
                data[at % block.data.len()] = byte;
                let accepted = [Root::decode(&data).is_ok(), decode_group(&data).is_ok(), decode_page(&data).is_ok()];
                assert!(accepted.iter().filter(|is_ok| **is_ok).count() <= 1);
            }
        }
    }
}
