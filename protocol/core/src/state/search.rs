//! Content of the search index: the texts of each pin, and the creation times of its requests.
//!
//! The index is not part of the replicated state. Each peer derives it from its own state, so its
//! content can change with any version.
//!
//! Names are divided into terms of three bytes. A pin matches if it has all terms of the wanted text,
//! but not always vice versa, so callers compare the names of the pins that an index returns.

use std::{collections::BTreeMap, ops::RangeInclusive};

use roaring::RoaringBitmap;

use super::{
    query::{Page, requests_of_pin},
    rows::{self, LiveRow, PinRow},
    tx::{StateRead, StoreError, Table},
};
use crate::{
    claim::Owner,
    id::{MemberNo, PinSeq},
    pin::PinType,
    request::PinRequestId,
    stable_hash::StableHasher,
    time_text::Time,
};

/// Follows the last byte of a name in its terms. No text contains this byte.
const END: u8 = 0xff;
/// First term for metadata. Those of names are lower.
const METADATA: u32 = 1 << 24;
/// Number of pins in a segment that are compared without reading further terms.
const FEW_PINS: u64 = 16;

/// Part of a name, or metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term(pub u32);

impl Term {
    fn of_bytes([a, b, c]: [u8; 3]) -> Self {
        Self(u32::from_be_bytes([0, a, b, c]))
    }

    /// Returns the term for a key with its value. Few others share it.
    fn of_metadata(key: &str, value: &str) -> Self {
        let mut hasher = StableHasher::new(0);
        hasher.write(key.as_bytes());
        hasher.write(value.as_bytes());
        let [a, b, c, ..] = hasher.finish().to_be_bytes();
        Self(METADATA | Self::of_bytes([a, b, c]).0)
    }
}

/// Replaces each character by its lowercase form, regardless of its neighbors. A part of a text
/// therefore becomes a part of the result. `str::to_lowercase` instead has two forms of the sigma.
fn fold(text: &str) -> Vec<u8> {
    let folded = text.chars().flat_map(char::to_lowercase);
    let folded = folded.map(|c| if c == 'ς' { 'σ' } else { c });
    folded.collect::<String>().into_bytes()
}

fn terms_of_name(name: &str) -> impl Iterator<Item = Term> {
    let mut bytes = fold(name);
    bytes.extend([END, END]);
    let windows = 0..bytes.len() - 2;
    windows.map(move |at| Term::of_bytes([bytes[at], bytes[at + 1], bytes[at + 2]]))
}

/// Terms that the wanted pins have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WantedTerms(Vec<RangeInclusive<Term>>);

impl WantedTerms {
    /// Returns the terms of all pins whose names contain a text, in upper or lower case, and that have
    /// some metadata.
    #[must_use]
    pub fn new(part_of_name: &str, metadata: &BTreeMap<String, String>) -> Self {
        let mut terms: Vec<_> = match fold(part_of_name).as_slice() {
            [] => Vec::new(),
            [a] => vec![Term::of_bytes([*a, 0, 0])..=Term::of_bytes([*a, END, END])],
            [a, b] => vec![Term::of_bytes([*a, *b, 0])..=Term::of_bytes([*a, *b, END])],
            text => {
                let terms = text.array_windows().copied().map(Term::of_bytes);
                terms.map(|term| term..=term).collect()
            }
        };
        let metadata = metadata.iter();
        let metadata = metadata.map(|(key, value)| Term::of_metadata(key, value));
        terms.extend(metadata.map(|term| term..=term));
        Self(terms)
    }

    /// Returns whether all pins match.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the pins of a segment that may match: all of them without an index.
    pub fn pins(&self, read: &dyn StateRead, segment: u64) -> Result<RoaringBitmap, StoreError> {
        let mut found = RoaringBitmap::new();
        found.insert_range(0..=PinSeq::LAST_OFFSET);
        let Some(index) = read.search_index()? else {
            return Ok(found);
        };
        for terms in &self.0 {
            found &= index.pins(segment, terms.clone())?;
            if found.len() <= FEW_PINS {
                break;
            }
        }
        Ok(found)
    }
}

/// Request of the Pinning Service API in the order of the list. A pin without a request counts as a
/// request at its submission time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestTime {
    /// Creation time in the list.
    pub created: Time,
    /// Number of the pin.
    pub seq: PinSeq,
}

impl RequestTime {
    /// Returns bytes with the same order.
    #[must_use]
    pub fn to_key(self) -> [u8; 20] {
        let (seconds, nanos) = self.created.to_unix();
        let mut key = [0; 20];
        // Times before 1970 come first.
        key[..8].copy_from_slice(&(seconds ^ i64::MIN).to_be_bytes());
        key[8..12].copy_from_slice(&nanos.to_be_bytes());
        key[12..].copy_from_slice(&rows::seq_key(self.seq));
        key
    }

    /// Returns the request of a key, or `None` if the key is invalid.
    #[must_use]
    pub fn from_key(key: &[u8]) -> Option<Self> {
        let (seconds, rest) = key.split_first_chunk()?;
        let (nanos, seq) = rest.split_first_chunk()?;
        let seconds = i64::from_be_bytes(*seconds) ^ i64::MIN;
        Some(Self {
            created: Time::from_unix(seconds, u32::from_be_bytes(*nanos))?,
            seq: PinSeq(u64::from_be_bytes(seq.try_into().ok()?)),
        })
    }
}

/// Index of a state file. It contains all pins that existed when the reader updated it.
pub trait SearchIndex {
    /// Returns the pins of a segment that have one of these terms.
    fn pins(&self, segment: u64, terms: RangeInclusive<Term>) -> Result<RoaringBitmap, StoreError>;

    /// Returns up to `limit` requests between two others, without these, the newest first.
    fn newest_requests(
        &self,
        after: Option<RequestTime>,
        before: Option<RequestTime>,
        limit: usize,
    ) -> Result<Vec<RequestTime>, StoreError>;
}

/// Content of the index for a pin. Empty for a removed pin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SearchEntry {
    /// Terms of the pin and of its requests, in ascending order.
    pub terms: Vec<Term>,
    /// Requests that the Pinning Service API lists, in ascending order.
    pub requests: Vec<RequestTime>,
}

/// Returns the entry of a pin.
pub fn search_entry(read: &dyn StateRead, seq: PinSeq) -> Result<SearchEntry, StoreError> {
    match rows::pin_row(read, seq)? {
        Some(PinRow::Live(row)) => entry_of_row(read, seq, &row, true),
        Some(PinRow::Tombstone(_)) | None => Ok(SearchEntry::default()),
    }
}

/// Returns the entries of the pins with these numbers, in ascending order.
pub fn search_entries(
    read: &dyn StateRead,
    from: PinSeq,
    limit: usize,
) -> Result<Page<(PinSeq, SearchEntry)>, StoreError> {
    let pins = read.range(Table::Pin, &rows::seq_key(from), None, limit)?;
    let last = match pins.last() {
        Some((key, _)) => rows::seq_of_key(Table::Pin, key)?,
        None => from,
    };
    // Most clusters have few requests, so that one read replaces one for each pin.
    let (first, end) = (rows::seq_key(from), rows::seq_key(last.next()));
    let requests = read.range(Table::Requested, &first, Some(&end), 1)?;
    let mut items = Vec::with_capacity(pins.len());
    for (key, value) in &pins {
        let seq = rows::seq_of_key(Table::Pin, key)?;
        let entry = match rows::decode(Table::Pin, key, value)? {
            PinRow::Live(row) => entry_of_row(read, seq, &row, !requests.is_empty())?,
            PinRow::Tombstone(_) => SearchEntry::default(),
        };
        items.push((seq, entry));
    }
    let next = (pins.len() == limit).then(|| last.next());
    Ok(Page { items, next })
}

fn entry_of_row(
    read: &dyn StateRead,
    seq: PinSeq,
    row: &LiveRow,
    may_have_requests: bool,
) -> Result<SearchEntry, StoreError> {
    let mut entry = SearchEntry::default();
    let mut add_texts = |name: &str, metadata: &BTreeMap<String, String>| {
        entry.terms.extend(terms_of_name(name));
        let metadata = metadata.iter();
        let metadata = metadata.map(|(key, value)| Term::of_metadata(key, value));
        entry.terms.extend(metadata);
    };
    add_texts(&row.spec.name, &row.spec.metadata);
    for owner in row.claims.iter().flat_map(|claims| &claims.owners) {
        if let Owner::Version(host, _) = owner {
            add_texts(host, &BTreeMap::new());
        }
    }
    let requests = match may_have_requests {
        true => requests_of_pin(read, seq)?,
        false => Vec::new(),
    };
    for request in &requests {
        add_texts(&request.name, &request.metadata);
    }
    entry.terms.sort_unstable();
    entry.terms.dedup();
    if row.spec.pin_type == PinType::Data {
        let mut created: Vec<Time> = requests.iter().map(|r| r.id.created_at()).collect();
        if created.is_empty() && row.operator_spec().is_some() {
            let id = PinRequestId::new(row.timestamp, MemberNo(0));
            created.push(id.created_at_for(seq));
        }
        let created = created.into_iter();
        entry.requests = created
            .map(|created| RequestTime { created, seq })
            .collect();
    }
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Texts of characters with special rules: two forms of the sigma, lowercase forms with two
    /// characters or another length, and all lengths in UTF-8.
    fn text(chars: RangeInclusive<usize>) -> impl Strategy<Value = String> {
        let special = prop::sample::select(
            "aAbB1-\0 σςΣİiı\u{307}ẞßK éÉ日本🦀"
                .chars()
                .collect::<Vec<_>>(),
        );
        let char = prop_oneof![8 => special, 1 => any::<char>()];
        prop::collection::vec(char, chars).prop_map(String::from_iter)
    }

    fn has_terms(name: &str, wanted: &str) -> bool {
        let terms: Vec<Term> = terms_of_name(name).collect();
        let wanted = WantedTerms::new(wanted, &BTreeMap::new()).0;
        let mut wanted = wanted.iter();
        wanted.all(|range| terms.iter().any(|term| range.contains(term)))
    }

    proptest! {
        #[test]
        fn names_that_contain_a_text_have_its_terms(
            before in text(0..=4), part in text(0..=5), after in text(0..=4), other in text(0..=3)
        ) {
            let name = format!("{before}{part}{after}");
            prop_assert!(has_terms(&name, &part));
            prop_assert!(has_terms(&name.to_lowercase(), &part));
            prop_assert!(has_terms(&name, &part.to_lowercase()));
            let is_inside = name.to_lowercase().contains(&other.to_lowercase());
            prop_assert!(!is_inside || has_terms(&name, &other), "{:?} {:?}", name, other);
        }

        #[test]
        fn keys_have_the_order_of_the_requests(
            a in (-70_000_000_000i64..250_000_000_000, 0u32..1_000_000_000, any::<u64>()),
            b in (-70_000_000_000i64..250_000_000_000, 0u32..1_000_000_000, any::<u64>()),
        ) {
            let request = |(seconds, nanos, seq): (i64, u32, u64)| {
                let created = Time::from_unix(seconds, nanos);
                created.map(|created| RequestTime { created, seq: PinSeq(seq) })
            };
            if let (Some(a), Some(b)) = (request(a), request(b)) {
                prop_assert_eq!(a.cmp(&b), a.to_key().cmp(&b.to_key()));
                prop_assert_eq!(RequestTime::from_key(&a.to_key()), Some(a));
            }
        }
    }

    #[test]
    fn lowercase_texts_keep_their_terms() {
        for c in (0..=u32::from(char::MAX)).filter_map(char::from_u32) {
            let text = c.to_string();
            assert_eq!(fold(&text.to_lowercase()), fold(&text), "{c:?}");
        }
    }
}
