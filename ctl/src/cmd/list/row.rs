//! Converts a row of an export to a pin, with the names, metadata and options that services use.

use std::hash::{DefaultHasher, Hash, Hasher};

use ipfs_cluster_protocol::{
    api::{error::truncate_for_error, link::ContentLink},
    pin::PinType,
};
use serde_json::{Map, Value};

use super::{
    Entry, InvalidLine, Unread,
    options::read_key,
    table::{cid_heading_rank, name_heading_rank, normalize},
};

/// Key of an entry that the user has deleted from the service. Pin objects have no such key.
pub(in crate::cmd) const DELETED_KEY: &str = "deleted";
/// Normalized keys and headings with the time or the fact of a deletion.
const DELETION_KEYS: [&str; 6] = [
    "dateunpinned",
    "unpinnedat",
    "deleted",
    "deletedat",
    "datedeleted",
    "isdeleted",
];
/// Normalized keys that can also contain something other than a CID.
pub(super) const AMBIGUOUS_KEYS: [&str; 2] = ["hash", "root"];

type Object = Map<String, Value>;

/// Returns whether a key or heading is one for deletions.
pub(super) fn is_deletion(key: &str) -> bool {
    DELETION_KEYS.contains(&normalize(key).as_str())
}

/// Returns whether the value of such a key is a time or true. An unknown value keeps the content.
pub(super) fn marks_deletion(text: &str) -> bool {
    let is_unset = ["0001-01-01", "1970-01-01", "-"].map(|start| text.starts_with(start));
    let is_time = text.contains(|c| ('1'..='9').contains(&c)) && !is_unset.contains(&true);
    is_time || text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("yes")
}

/// Returns the content of an object, or `None` if the object has no key for a CID.
pub(super) fn link_of_object(object: &Object) -> Option<Result<ContentLink, InvalidLine>> {
    let links = object.iter().filter_map(|(key, value)| {
        let rank = cid_heading_rank(key)?;
        // A CID can be an IPLD link.
        let text = value.as_str().or_else(|| value["/"].as_str());
        let text = text.or(value.is_null().then_some(""))?;
        match text.parse::<ContentLink>() {
            Ok(link) => Some((rank, Ok(link))),
            Err(_) if AMBIGUOUS_KEYS.contains(&normalize(key).as_str()) => None,
            Err(e) => Some((rank, Err(InvalidLine::new(&truncate_for_error(text), e)))),
        }
    });
    let best = links.min_by_key(|(rank, link)| (link.is_err(), *rank));
    best.map(|(_, link)| link)
}

/// Returns the pin that an object describes, if any. The object can wrap it in the key `pin`.
pub(in crate::cmd) fn pin_of_object(object: &Object) -> Option<Result<Entry, InvalidLine>> {
    let inner = object.get("pin").and_then(Value::as_object);
    let link = link_of_object(object).or_else(|| link_of_object(inner?))?;
    Some(link.and_then(|link| {
        let mut keys = Map::new();
        for object in inner.into_iter().chain([object]) {
            keys.extend(known_keys(object).map_err(|e| InvalidLine::new(&link.to_string(), e))?);
        }
        Ok(Entry::Link(link, keys))
    }))
}

/// Returns the pin of an object like [`pin_of_object`], and records its other CIDs.
pub(super) fn read_row(object: &Object, unread: &mut Unread) -> Option<Result<Entry, InvalidLine>> {
    let entry = pin_of_object(object)?;
    unread.add_entry(&entry);
    if let Ok(Entry::Link(link, keys)) = &entry
        && !keys.contains_key(DELETED_KEY)
    {
        for (key, value) in object {
            let is_own = value
                .as_str()
                .is_some_and(|text| text.parse().is_ok_and(|other: ContentLink| other == *link));
            if !is_own && keys.get("name") != Some(value) {
                unread.add_value(key, value);
            }
        }
    }
    Some(entry)
}

/// Returns a hash that differs between the rows of a list, also if they have the same CID.
pub(super) fn row_hash(object: &Object) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut ids = ["requestid", "id", "_id"]
        .iter()
        .filter_map(|key| object.get(*key));
    // Other keys, such as a status, can change between two pages.
    match ids.find(|id| !id.is_null() && *id != "") {
        Some(id) => (
            id,
            link_of_object(object)
                .and_then(Result::ok)
                .map(|l| l.to_string()),
        )
            .hash(&mut hasher),
        None => object.hash(&mut hasher),
    }
    hasher.finish()
}

/// Returns the keys of a pin object.
fn known_keys(object: &Object) -> Result<Object, String> {
    let mut keys = Map::new();
    let metadata = ["metadata", "meta"].map(|key| object.get(key).and_then(Value::as_object));
    let metadata = metadata.into_iter().flatten().next();
    // Some services have the name and the metadata of the user in one object.
    let inner = metadata.and_then(|metadata| metadata.get("keyvalues"));
    let inner = inner.filter(|inner| !inner.is_string());
    let named = object.iter().filter_map(|(key, value)| {
        let name = value.as_str().filter(|name| !name.is_empty())?;
        Some((name_heading_rank(key)?, name))
    });
    let name = named.min().map(|(_, name)| name);
    let name = name.or_else(|| inner.and(metadata)?.get("name")?.as_str());
    if let Some(name) = name {
        keys.insert("name".to_owned(), name.into());
    }
    let metadata = inner.map_or(metadata, Value::as_object);
    let outer = object.get("keyvalues").and_then(Value::as_object);
    let metadata = text_values(metadata.into_iter().chain(outer).flatten());
    if !metadata.is_empty() {
        keys.insert("metadata".to_owned(), metadata.into());
    }
    if let Some(origins) = object.get("origins").filter(|value| !value.is_null()) {
        keys.insert("origins".to_owned(), origins.clone());
    }
    for (key, value) in object {
        if !(value.is_object() && ["metadata", "meta", "keyvalues"].contains(&key.as_str())) {
            read_key(key, value, &mut keys)?;
        }
    }
    let pin_type = object.get("type").and_then(Value::as_str);
    if let Some(name) = pin_type.filter(|name| PinType::from_name(name).is_some()) {
        keys.insert("type".to_owned(), name.into());
    }
    let is_deleted = object.iter().any(|(key, value)| match value {
        Value::String(text) => is_deletion(key) && marks_deletion(text),
        Value::Bool(_) | Value::Number(_) => is_deletion(key) && marks_deletion(&value.to_string()),
        _ => false,
    });
    if is_deleted {
        keys.insert(DELETED_KEY.to_owned(), true.into());
    }
    Ok(keys)
}

/// Converts the values of metadata to texts.
pub(in crate::cmd) fn text_values<'a>(
    pairs: impl Iterator<Item = (&'a String, &'a Value)>,
) -> Map<String, Value> {
    let texts = pairs.filter_map(|(key, value)| match value {
        Value::Null => None,
        Value::String(_) => Some((key.clone(), value.clone())),
        other => Some((key.clone(), other.to_string().into())),
    });
    texts.collect()
}
