//! Exports of hosted services in JSON.
//!
//! Each service has other keys and other objects around its pins. The reader finds all objects with a
//! CID, at any depth, and keeps the names, the metadata and the options that it knows.

use std::{
    cell::Cell,
    fmt,
    io::{self, BufRead, BufReader, Read},
    rc::Rc,
};

use ipfs_cluster_protocol::{
    api::{error::truncate_for_error, input, link::ContentLink},
    limits::ORIGINS_MAX,
    pin::PinType,
};
use serde::de::{
    DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::{Map, Value};

use super::{
    ColumnSelection, Entry, InvalidLine, LINE_BYTES_MAX, ListError, Sink, read_list,
    table::{self, OPTIONS, name_heading_rank},
};

/// Maximum number of keys of an object that the reader examines.
const KEYS_MAX: usize = 1024;

/// Reads the export of a hosted service, or any other list.
pub(in crate::cmd) fn read_export(
    file: impl Read,
    selection: ColumnSelection<'_>,
    sink: Sink<'_>,
) -> Result<(), ListError> {
    let mut file = BufReader::with_capacity(256 * 1024, input::file_reader(file));
    match is_json_object(file.fill_buf()?) {
        true => read_json(file, sink),
        false => read_list(file, selection, sink),
    }
}

/// Returns whether a text starts with an object or an array of objects.
fn is_json_object(start: &[u8]) -> bool {
    let mut start = start.trim_ascii_start();
    while let Some(inner) = start.strip_prefix(b"[") {
        start = inner.trim_ascii_start();
    }
    start.starts_with(b"{")
}

fn read_json(file: impl Read, sink: Sink<'_>) -> Result<(), ListError> {
    let unused = Rc::new(Cell::new(0));
    let file = BoundedReader {
        file,
        unused: unused.clone(),
    };
    let mut values = serde_json::Deserializer::from_reader(BufReader::new(file));
    let mut finder = PinFinder {
        sink,
        unused,
        pins: 0,
        has_ended: false,
    };
    while values.end().is_err() {
        match finder.deserialize(&mut values) {
            Ok(_) => {}
            Err(_) if finder.has_ended => return Err(ListError::Ended),
            Err(e) => return Err(io::Error::other(e).into()),
        }
    }
    match finder.pins {
        0 => Err(io::Error::other("the file contains no object with a CID").into()),
        _ => Ok(()),
    }
}

/// Reader that fails if a file has too much text without a pin. The parser keeps this text.
struct BoundedReader<R> {
    file: R,
    /// Number of bytes since the last pin.
    unused: Rc<Cell<usize>>,
}

impl<R: Read> Read for BoundedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unused.get() > LINE_BYTES_MAX {
            let text = format!("no CID within {LINE_BYTES_MAX} bytes");
            return Err(io::Error::other(text));
        }
        let read = self.file.read(buffer)?;
        self.unused.set(self.unused.get() + read);
        Ok(read)
    }
}

/// Passes all pins of a value to the sink, and returns the rest of the value.
struct PinFinder<'a> {
    sink: Sink<'a>,
    unused: Rc<Cell<usize>>,
    pins: u64,
    has_ended: bool,
}

impl PinFinder<'_> {
    fn add(&mut self, entry: Result<Entry, InvalidLine>) -> Result<(), &'static str> {
        self.pins += 1;
        self.unused.set(0);
        // The objects of an export often have no lines of their own.
        (self.sink)(0, entry).map_err(|_| {
            self.has_ended = true;
            "the command has ended"
        })
    }
}

impl<'de> DeserializeSeed<'de> for &mut PinFinder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<Value, D::Error> {
        value.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut PinFinder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut texts = Vec::new();
        while let Some(value) = list.next_element_seed(&mut *self)? {
            // Only the origins of a pin are a list.
            if value.is_string() && texts.len() < ORIGINS_MAX {
                texts.push(value);
            }
        }
        Ok(Value::Array(texts))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(key) = map.next_key::<String>()? {
            // The claims in a backup belong to one pin, whatever their metadata contains.
            if key == "claims" {
                map.next_value::<IgnoredAny>()?;
                continue;
            }
            let value = map.next_value_seed(&mut *self)?;
            // Kubo lists pins as `{"Keys": {CID: {"Type": "recursive"}}}`.
            let entry = match (&value, key.parse()) {
                (Value::Object(pin), Ok(link @ ContentLink::Cid(_))) => Some(kubo_pin(link, pin)),
                _ => None,
            };
            match entry {
                Some(entry) => self.add(entry).map_err(A::Error::custom)?,
                None if object.len() < KEYS_MAX => {
                    object.insert(key, value);
                }
                None => {}
            }
        }
        match pin_of_object(&object) {
            Some(entry) => {
                self.add(entry).map_err(A::Error::custom)?;
                Ok(Value::Null)
            }
            None => Ok(Value::Object(object)),
        }
    }
}

fn kubo_pin(link: ContentLink, pin: &Map<String, Value>) -> Result<Entry, InvalidLine> {
    let text = |key| pin.get(key).and_then(Value::as_str).unwrap_or_default();
    let mut keys = Map::new();
    if !text("Name").is_empty() {
        keys.insert("name".to_owned(), text("Name").into());
    }
    match text("Type") {
        "direct" => {
            keys.insert("mode".to_owned(), "direct".into());
        }
        text if text.starts_with("indirect") => {
            let message = "the CID belongs to another pin; list only recursive pins";
            return Err(InvalidLine::new(&link.to_string(), message));
        }
        _ => {}
    }
    Ok(Entry::Link(link, keys))
}

/// Returns the pin that an object describes, if any.
fn pin_of_object(object: &Map<String, Value>) -> Option<Result<Entry, InvalidLine>> {
    let cids = object.iter().filter(|(key, _)| table::is_cid_heading(key));
    let texts = cids.filter_map(|(key, value)| {
        // A CID can be an IPLD link.
        let text = value.as_str().or_else(|| value["/"].as_str())?;
        Some((key, text, text.parse::<ContentLink>()))
    });
    let mut invalid = None;
    for (key, text, link) in texts {
        match link {
            Ok(link) => return Some(Ok(Entry::Link(link, known_keys(object)))),
            Err(e) if key.eq_ignore_ascii_case("cid") => {
                invalid = Some(Err(InvalidLine::new(&truncate_for_error(text), e)));
            }
            // A hash of something else.
            Err(_) => {}
        }
    }
    invalid
}

/// Returns the keys of a pin object.
fn known_keys(object: &Map<String, Value>) -> Map<String, Value> {
    let mut keys = Map::new();
    let metadata = ["metadata", "meta"].map(|key| object.get(key).and_then(Value::as_object));
    let metadata = metadata.into_iter().flatten().next();
    // Some services have the name and the metadata of the user in one object.
    let inner = metadata.and_then(|metadata| metadata.get("keyvalues"));
    let named = object.iter().filter_map(|(key, value)| {
        let name = value.as_str().filter(|name| !name.is_empty())?;
        Some((name_heading_rank(key)?, name))
    });
    let name = named.min().map(|(_, name)| name);
    let name = name.or_else(|| inner.and(metadata)?.get("name")?.as_str());
    if let Some(name) = name {
        keys.insert("name".to_owned(), name.into());
    }
    let metadata = match inner {
        Some(inner) => inner.as_object(),
        None => metadata,
    };
    let metadata = text_values(metadata.into_iter().flatten());
    if !metadata.is_empty() {
        keys.insert("metadata".to_owned(), metadata.into());
    }
    let options = OPTIONS.into_iter().chain(["origins"]);
    for key in options {
        if let Some(value) = object.get(key).filter(|value| !value.is_null()) {
            keys.insert(key.to_owned(), value.clone());
        }
    }
    let pin_type = object.get("type").and_then(Value::as_str);
    if let Some(name) = pin_type.filter(|name| PinType::from_name(name).is_some()) {
        keys.insert("type".to_owned(), name.into());
    }
    keys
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

#[cfg(test)]
mod tests {
    use super::{
        super::tests::{A, B},
        *,
    };

    /// Returns the CID and the other keys of each pin, or its error.
    fn read(text: &str) -> Result<Vec<String>, String> {
        let mut found = Vec::new();
        let selection = ColumnSelection {
            columns: None,
            needs_names: true,
        };
        let read = read_export(text.as_bytes(), selection, &mut |_, entry| {
            found.push(match entry {
                Ok(Entry::Link(link, keys)) => format!("{link} {}", Value::Object(keys)),
                Ok(Entry::Object(_)) => "object".to_owned(),
                Err(e) => format!("error {}", e.cid),
            });
            Ok(())
        });
        read.map(|()| found).map_err(|e| format!("{e:?}"))
    }

    #[test]
    fn pins_of_hosted_services_are_found() {
        let named = format!(r#"/ipfs/{A} {{"name":"a"}}"#);
        let bare = format!("/ipfs/{B} {{}}");
        for text in [
            format!(r#"[{{"cid":"{A}","name":"a","size":7}},{{"cid":"{B}","name":null}}]"#),
            format!("{{\"cid\":\"{A}\",\"name\":\"a\"}}\n{{\"cid\":{{\"/\":\"{B}\"}}}}\n"),
            format!(
                r#"{{"count":2,"rows":[{{"id":"1","ipfs_pin_hash":"{A}","metadata":{{"name":"a","keyvalues":null}}}},{{"ipfs_pin_hash":"{B}","metadata":{{"name":null,"keyvalues":{{}}}}}}]}}"#
            ),
            format!(
                r#"{{"results":[{{"requestid":"x","pin":{{"cid":"{A}","name":"a"}},"delegates":["/ip4/192.0.2.1/tcp/1"]}},{{"pin":{{"cid":"{B}"}}}}]}}"#
            ),
            format!(
                r#"{{"Keys":{{"{A}":{{"Type":"recursive","Name":"a"}},"{B}":{{"Type":"recursive"}}}}}}"#
            ),
        ] {
            assert_eq!(
                read(&text).unwrap(),
                [named.clone(), bare.clone()],
                "{text}"
            );
        }
        let lines = read(&format!("{A} a\n{B}\n")).unwrap();
        assert_eq!(lines, [named, bare]);
    }

    #[test]
    fn metadata_origins_and_options_are_kept() {
        let text = format!(
            r#"{{"cid":"{A}","metadata":{{"a":"b","n":1,"none":null}},"origins":["/ip4/192.0.2.1/tcp/1"],"replication_factor_min":2,"type":"meta-pin"}}"#
        );
        let found = read(&text).unwrap();
        let keys: Value = serde_json::from_str(found[0].split_once(' ').unwrap().1).unwrap();
        let expected = serde_json::json!({
            "metadata": {"a": "b", "n": "1"},
            "origins": ["/ip4/192.0.2.1/tcp/1"],
            "replication_factor_min": 2,
            "type": "meta-pin",
        });
        assert_eq!(keys, expected);
    }

    #[test]
    fn incomplete_and_foreign_json_is_an_error() {
        for text in [
            "{\"a\":1}".to_owned(),
            format!("[{{\"cid\":\"{A}\"}},{{\"cid\":"),
            format!("[{{\"cid\":\"{A}\"}}"),
            format!("{{\"a\":\"{}\"}}", "x".repeat(2 * LINE_BYTES_MAX)),
        ] {
            assert!(read(&text).is_err(), "{}", truncate_for_error(&text));
        }
        assert_eq!(read("[{\"cid\":\"abc\"}]").unwrap(), ["error abc"]);
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "[\\[{]([{}\\[\\],:\" 1a]|\"cid\":|\"QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi\"){0,20}") {
            let _ = read(&text);
        }
    }
}
