//! Records the lines, columns and CIDs of a list that become neither a pin nor an error.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
};

use ipfs_cluster_protocol::{api::link::ContentLink, id::Cid};
use serde_json::Value;

use super::{DELETED_KEY, Entry, InvalidLine, is_link, is_separator, table::normalize};
use crate::output::{table::printable, units::counted};

/// Maximum number of columns or keys that the messages name.
const PLACES_MAX: usize = 32;
/// Normalized keys and headings whose CIDs are labels, peers, or storage units of a service.
const NO_CONTENT_KEYS: &str = "name metadata meta keyvalues pins parts shard shards deals origins \
    delegates allocations userallocations pinupdate reference requests requestid info cursor peer \
    peers peerid peermap nodeid hostnodes";
/// Prefixes of the CIDs of CAR files, Filecoin pieces and public keys.
const NO_CONTENT_PREFIXES: [&str; 4] = ["bagb", "baga6", "bafkzcib", "bafz"];

/// Parts of a list that the reader did not use.
#[derive(Debug, Default)]
pub(in crate::cmd) struct Unread {
    /// Numbers of the lines with titles or units.
    pub(super) lines: Vec<u64>,
    /// Hashes of the fields of these lines.
    titles: HashSet<u64>,
    /// Labels of the columns with unused values, by position.
    pub(super) columns: BTreeMap<usize, String>,
    /// Hashes of the CIDs that have an entry.
    listed: HashSet<u64>,
    /// Hashes of the other CIDs, by column or key.
    others: BTreeMap<String, HashSet<u64>>,
}

impl Unread {
    /// Records an entry, whose CID can then occur anywhere else.
    pub(super) fn add_entry(&mut self, entry: &Result<Entry, InvalidLine>) {
        if let Ok(Entry::Link(ContentLink::Cid(cid), keys)) = entry
            && !keys.contains_key(DELETED_KEY)
        {
            self.listed.insert(cid_hash(cid));
        }
    }

    /// Records the CIDs in a text that is a name only by its position.
    pub(super) fn add_name(&mut self, entry: &Result<Entry, InvalidLine>) {
        if let Ok(Entry::Link(_, keys)) = entry
            && let Some(Value::String(name)) = keys.get("name")
        {
            // A file can be named after a CID, such as `CID.png`.
            for word in name.split(is_separator).filter(|word| word.len() >= 8) {
                if is_link(word) || has_cid_shape(word) {
                    self.add_text("the names", word);
                }
            }
        }
    }

    /// Records a line with titles or units.
    pub(super) fn add_title(&mut self, number: u64, fields: &[Vec<u8>]) {
        self.lines.push(number);
        self.titles.extend(
            fields
                .iter()
                .map(|field| hash_of(String::from_utf8_lossy(field).trim())),
        );
    }

    /// Returns whether an unused part of the list may be the damaged entry of a pin.
    pub(in crate::cmd) fn mentions(&self, cid: &Cid, name: &str) -> bool {
        let cid = cid_hash(cid);
        !self.listed.contains(&cid) && self.others.values().any(|cids| cids.contains(&cid))
            || !name.is_empty() && self.titles.contains(&hash_of(name))
    }

    /// Records an unused value of a table.
    pub(super) fn add_field(&mut self, at: usize, title: &str, text: &str) {
        let label = || match title {
            "" => (at + 1).to_string(),
            _ => format!("{} {title:?}", at + 1),
        };
        if self.columns.len() < PLACES_MAX {
            self.columns.entry(at).or_insert_with(label);
        }
        // The metadata of a token is content. The metadata of a pin does not get here.
        if has_cid(text) && (is_content_key(title) || normalize(title).starts_with("meta")) {
            self.add_text(&format!("column {}", label()), text);
        }
    }

    /// Records the CIDs in the value of a key. The JSON parser limits the depth.
    pub(super) fn add_value(&mut self, key: &str, value: &Value) {
        match value {
            Value::String(text) if has_cid(text) && (is_content_key(key) || key == "metadata") => {
                self.add_text(&format!("key {key:?}"), text);
            }
            Value::Array(values) => values.iter().for_each(|value| self.add_value(key, value)),
            Value::Object(object) if is_content_key(key) => {
                for (inner, value) in object {
                    self.add_value(if inner == "/" { key } else { inner }, value);
                }
            }
            _ => {}
        }
    }

    /// Records the CIDs in a text.
    pub(super) fn add_text(&mut self, place: &str, text: &str) {
        for hash in cid_hashes(text).filter(|hash| !self.listed.contains(hash)) {
            let has_room = self.others.len() < PLACES_MAX || self.others.contains_key(place);
            let place = if has_room { place } else { "other places" };
            self.others.entry(place.into()).or_default().insert(hash);
        }
    }

    /// Adds the CIDs of another file.
    pub(in crate::cmd) fn merge(&mut self, other: Self) {
        self.listed.extend(other.listed);
        for (place, cids) in other.others {
            self.others.entry(place).or_default().extend(cids);
        }
    }

    /// Returns the number and a description of the CIDs without an entry, for each column or key.
    pub(in crate::cmd) fn other_cids(&self) -> Vec<(u64, String)> {
        let mut seen = HashSet::new();
        let places = self.others.iter().filter_map(|(place, cids)| {
            let cids = cids.difference(&self.listed);
            let count = cids.filter(|cid| seen.insert(**cid)).count() as u64;
            (count > 0).then(|| (count, format!("{} in {place}", counted(count, "CID"))))
        });
        places.collect()
    }

    /// Returns the messages about lines and columns.
    pub(in crate::cmd) fn notes(&self) -> Vec<String> {
        let lines = Vec::from_iter(self.lines.iter().map(u64::to_string));
        let columns = Vec::from_iter(self.columns.values().cloned());
        let kinds = [
            ("lines skipped as headings", lines),
            ("columns not used", columns),
        ];
        let kinds = kinds.into_iter().filter(|(_, items)| !items.is_empty());
        kinds
            .map(|(kind, items)| printable(&format!("{kind}: {}", items.join(", "))))
            .collect()
    }

    /// Prints all messages to standard error.
    pub(in crate::cmd) fn print(&self) {
        for note in self.notes() {
            eprintln!("note: {note}");
        }
        for (_, cids) in self.other_cids() {
            eprintln!("warning: left out {cids}; give each CID its own row, or use --columns");
        }
    }
}

fn is_content_key(key: &str) -> bool {
    let key = normalize(key);
    !NO_CONTENT_KEYS.split(' ').any(|known| known == key)
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns the same hash for both versions of a CID.
fn cid_hash(cid: &Cid) -> u64 {
    let bytes = cid.to_bytes();
    hash_of(bytes.strip_prefix(&[1, 0x70]).unwrap_or(&bytes))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric())
}

/// Returns the hashes of the valid and the damaged CIDs of content in a text.
fn cid_hashes(text: &str) -> impl Iterator<Item = u64> {
    let words = words(text).filter(|word| word.len() >= 8 && word.starts_with(char::is_alphabetic));
    words.filter_map(|word| match word.parse::<Cid>() {
        _ if NO_CONTENT_PREFIXES.iter().any(|p| word.starts_with(p)) => None,
        // The parser ignores bytes after a CID, so it accepts some checksums. 0x72 is a public key.
        Ok(cid) if word.starts_with(['f', 'F']) || cid.to_bytes().starts_with(&[1, 0x72]) => None,
        Ok(cid) => Some(cid_hash(&cid)),
        Err(_) => has_cid_shape(word).then(|| hash_of(word)),
    })
}

/// Returns whether a text contains a valid or damaged CID.
pub(super) fn has_cid(text: &str) -> bool {
    cid_hashes(text).next().is_some()
}

/// Returns whether a word has the prefix and roughly the length of a CID.
pub(super) fn has_cid_shape(word: &str) -> bool {
    let has_prefix = ["Qm", "bafy", "bafk"].iter().any(|p| word.starts_with(p));
    has_prefix && word.len() >= 40 && word.chars().all(char::is_alphanumeric)
}

/// Returns whether a text is more probably the rest of a CID than a title.
pub(super) fn resembles_cid(text: &str) -> bool {
    let has_prefix = |word: &str| ["Qm", "bafy", "bafk"].iter().any(|p| word.starts_with(p));
    words(text).any(|word| word.len() >= 32 || has_prefix(word))
}

#[cfg(test)]
mod tests {
    use super::super::{
        read_export,
        tests::{A, B},
    };
    use super::*;

    fn unread(text: &str) -> Unread {
        let text = text.replace("$A", A).replace("$B", B);
        read_export(text.as_bytes(), None, &mut |_, _| Ok(()))
            .unwrap()
            .1
    }

    #[test]
    fn cids_without_an_entry_are_counted() {
        for (text, place) in [
            ("name,cid,metadata\na,$A,$B", "column 3 \"metadata\""),
            (
                "name,image,film\na,$A,\nb,$A,ipfs://$B/x",
                "column 3 \"film\"",
            ),
            ("cid,name\n$A,a\n$A,b,see $B", "column 3"),
            ("$A,a\n$A,$B", "the names"),
            ("$A a $B", "the names"),
            (r#"[{"cid":"$A","image":{"/":"$B"}}]"#, "key \"image\""),
            (
                r#"{"cid":"$A","files":[{"uri":"ipfs://$B"}]}"#,
                "key \"uri\"",
            ),
            (r#"{"rows":[{"cid":"$A"},"$B"]}"#, "key \"rows\""),
            (r#"[{"cid":"$A"},"$B"]"#, "the array"),
        ] {
            assert_eq!(
                unread(text).other_cids(),
                [(1, format!("1 CID in {place}"))],
                "{text}"
            );
        }
    }

    #[test]
    fn listed_cids_and_peers_are_not_counted() {
        for text in [
            "name,cid,url\na,$A,https://a.example/ipfs/$A/x",
            "name,cid,parent\na,$A,$B\nb,$B,",
            "name,cid,old,deleted\na,$A,$B,true",
            r#"{"cid":"$A/file"}"#,
            r#"{"cid":"$B","allocations":["$A"],"pin_update":"$A","metadata":{"a":"$A"}}"#,
        ] {
            assert_eq!(unread(text).other_cids(), [], "{text}");
        }
        let mut first = unread("name,cid,other\na,$A,$B");
        first.merge(unread("$B"));
        assert_eq!(first.other_cids(), []);
    }

    #[test]
    fn skipped_lines_and_unused_columns_are_named() {
        assert_eq!(
            unread("Pins\ncid,name,size,empty\n,,MB\n$A,a,1,").notes(),
            [
                "lines skipped as headings: 1, 3",
                "columns not used: 3 \"size\""
            ]
        );
    }
}
