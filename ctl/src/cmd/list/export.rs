//! Exports of hosted services in JSON.
//!
//! Each service has other keys and other objects around its pins. The reader finds all objects with a
//! CID, at any depth, and keeps the names, the metadata and the options that it knows.

use std::{
    cell::Cell,
    fmt,
    io::{self, BufReader, Read},
    rc::Rc,
};

use ipfs_cluster_protocol::{
    api::{export::Shape, input, link::ContentLink},
    limits::ORIGINS_MAX,
};
use serde::de::{
    DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::{Map, Value};

use super::{
    ColumnSelection, Columns, Entry, ExportPage, InvalidLine, LINE_BYTES_MAX, ListError, Sink,
    Unread, read_list,
    row::{link_of_object, read_row, row_hash},
    unread::has_cid,
};

/// Maximum number of keys of an object that the reader examines.
const KEYS_MAX: usize = 1024;
/// Keys whose values contain no further pins, whatever CIDs they have.
const OPAQUE_KEYS: [&str; 3] = ["metadata", "meta", "keyvalues"];
/// Keys of a row that describe how the service stores its content.
const STORAGE_KEYS: [&str; 4] = ["pins", "parts", "shards", "deals"];

/// Reads the export of a hosted service, or any other list. Returns the pages of an export in JSON,
/// and the parts that the sink did not get.
pub(in crate::cmd) fn read_export(
    file: impl Read,
    columns: Option<&Columns>,
    sink: Sink<'_>,
) -> Result<(Vec<ExportPage>, Unread), ListError> {
    let (shape, file) = Shape::read(input::file_reader(file))?;
    if shape.starts_with_object() {
        return read_json(file, sink);
    }
    let selection = ColumnSelection {
        columns,
        needs_names: true,
        is_export: true,
    };
    Ok((Vec::new(), read_list(file, selection, sink)?))
}

fn read_json(file: impl Read, sink: Sink<'_>) -> Result<(Vec<ExportPage>, Unread), ListError> {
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
        depth: 0,
        is_wrapped: false,
        rows: Vec::new(),
        pages: Vec::new(),
        has_other_rows: false,
        unreadable: 0,
        unread: Unread::default(),
        has_ended: false,
    };
    while values.end().is_err() {
        match finder.deserialize(&mut values) {
            Ok(_) => {}
            Err(_) if finder.has_ended => return Err(ListError::Ended),
            Err(e) => return Err(io::Error::other(e).into()),
        }
    }
    // The last page of a list can be empty.
    if finder.pins == 0 && (finder.pages.is_empty() || finder.has_other_rows) {
        return Err(io::Error::other("the file contains no object with a CID").into());
    }
    for _ in 0..finder.unreadable {
        let message = "an object is neither a page nor a row with a valid CID";
        (finder.sink)(0, Err(InvalidLine::new("", message)))?;
    }
    Ok((finder.pages, finder.unread))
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
    /// Number of objects around the current value.
    depth: usize,
    /// Whether the next object is the `pin` of a row instead of a row.
    is_wrapped: bool,
    /// Hashes of the rows in the current outermost object.
    rows: Vec<u64>,
    pages: Vec<ExportPage>,
    /// Whether a list contains objects that are neither pins nor pages.
    has_other_rows: bool,
    /// Number of objects without a CID that are in the place of a row or a page.
    unreadable: u64,
    unread: Unread,
    has_ended: bool,
}

impl PinFinder<'_> {
    fn add(&mut self, entry: Result<Entry, InvalidLine>) -> Result<(), &'static str> {
        self.pins += 1;
        self.unread.add_entry(&entry);
        self.unused.set(0);
        // The objects of an export often have no lines of their own.
        (self.sink)(0, entry).map_err(|_| {
            self.has_ended = true;
            "the command has ended"
        })
    }

    /// Returns the keys of an object, without the pins in its values.
    fn read_keys<'de, A: MapAccess<'de>>(
        &mut self,
        mut map: A,
    ) -> Result<Map<String, Value>, A::Error> {
        let mut object = Map::new();
        while let Some(key) = map.next_key::<String>()? {
            // The claims in a backup belong to one pin, whatever their metadata contains.
            if key == "claims"
                || STORAGE_KEYS.contains(&key.as_str()) && link_of_object(&object).is_some()
            {
                map.next_value::<IgnoredAny>()?;
                continue;
            }
            self.is_wrapped = key == "pin";
            let value = match OPAQUE_KEYS.contains(&key.as_str()) {
                true => map.next_value()?,
                false => map.next_value_seed(&mut *self)?,
            };
            self.is_wrapped = false;
            // Kubo lists pins as `{"Keys": {CID: {"Type": "recursive"}}}`.
            let entry = value.as_object().and_then(|pin| match key.parse() {
                Ok(link @ ContentLink::Cid(_)) => Some(kubo_pin(link, pin)),
                _ => None,
            });
            match entry {
                Some(entry) => self.add(entry).map_err(A::Error::custom)?,
                None if object.len() < KEYS_MAX => {
                    object.insert(key, value);
                }
                None => {}
            }
        }
        Ok(object)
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
        self.is_wrapped = false;
        let (mut before, mut has_rows, mut others) = (self.pins, false, 0);
        while let Some(value) = list.next_element_seed(&mut *self)? {
            let has_pins = std::mem::replace(&mut before, self.pins) < self.pins;
            has_rows |= has_pins && value.is_null();
            others += u64::from(!has_pins && value.is_object());
            self.has_other_rows |= self.depth > 0 && !value.is_null();
            // The object around the list needs its origins, and accounts for its other CIDs.
            if self.depth == 0 {
                self.unread
                    .add_text("the array", value.as_str().unwrap_or_default());
            } else if value.is_string() && texts.len() < ORIGINS_MAX
                || !value.is_null() && has_cid(&value.to_string())
            {
                texts.push(value);
            }
        }
        if has_rows && self.depth > 0 {
            self.unreadable += others;
        }
        Ok(Value::Array(texts))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Value, A::Error> {
        let is_wrapped = std::mem::take(&mut self.is_wrapped);
        let before = self.pins;
        self.depth += 1;
        let object = self.read_keys(map)?;
        self.depth -= 1;
        let entry = (!is_wrapped)
            .then(|| read_row(&object, &mut self.unread))
            .flatten();
        if self.depth == 0 {
            for (key, value) in object.iter().filter(|_| entry.is_none()) {
                self.unread.add_value(key, value);
            }
            let rows = std::mem::take(&mut self.rows);
            let page = entry.is_none().then(|| ExportPage::new(&object, rows));
            self.unreadable += u64::from(matches!(page, Some(None)) && self.pins == before);
            self.pages.extend(page.flatten());
        } else if entry.is_some() {
            self.rows.push(row_hash(&object));
        }
        match entry {
            Some(entry) => self.add(entry).map_err(A::Error::custom)?,
            None => return Ok(Value::Object(object)),
        }
        Ok(Value::Null)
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

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::api::error::truncate_for_error;

    use super::{
        super::tests::{A, B},
        *,
    };

    /// Returns the CID and the other keys of each pin, or its error.
    fn read(text: &str) -> Result<Vec<String>, String> {
        let mut found = Vec::new();
        let read = read_export(text.as_bytes(), None, &mut |_, entry| {
            found.push(match entry {
                Ok(Entry::Link(link, keys)) => format!("{link} {}", Value::Object(keys)),
                Ok(Entry::Object(_)) => "object".to_owned(),
                Err(e) => format!("error {}", e.cid),
            });
            Ok(())
        });
        read.map(|_| found).map_err(|e| format!("{e:?}"))
    }

    #[test]
    fn rows_without_cid_are_errors() {
        let expected = Ok(vec![format!("/ipfs/{A} {{}}"), "error ".to_owned()]);
        for text in [
            format!(r#"{{"root":{{"/":"{A}"}}}} {{"root":{{"/":"bafy"}}}}"#),
            format!(r#"{{"rows":[{{"cid":"{A}"}}]}} {{"error":"rate limit"}}"#),
            format!(r#"{{"rows":[{{"other":1}},{{"cid":"{A}"}}],"links":[{{"a":1}}]}}"#),
            format!("cid,name\n{A},\n{A},\"5 inch\n{B},b\n"),
        ] {
            assert_eq!(read(&text), expected, "{text}");
        }
    }

    #[test]
    fn layout_of_an_array_does_not_matter() {
        for blank in ["", "\n  "] {
            let text = format!(r#"[{blank}{{"rows":[{{"cid":"{A}"}}]}}{blank}]"#);
            assert_eq!(read(&text), Ok(vec![format!("/ipfs/{A} {{}}")]), "{text}");
        }
    }

    #[test]
    fn archive_is_not_a_list() {
        let error = read_export(&b"\x11\xa2eroots\x80gversion\x01"[..], None, &mut |_, _| {
            Ok(())
        });
        assert!(format!("{error:?}").contains("CAR archive"));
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
                r#"{{"ok":true,"value":[{{"cid":"{A}","parts":["{B}"],"pin":{{"cid":"{A}","name":"a"}},"deals":[{{"cid":"{B}"}}]}},{{"pin":{{"cid":"{B}"}},"cid":"{B}"}}]}}"#
            ),
            format!(
                r#"{{"pins":[{{"cid":"{A}","name":"a","pins":[{{"cid":"{A}","peerId":"{B}"}}]}},{{"cid":"{B}"}}]}}"#
            ),
            format!(
                "{{\"root\":{{\"/\":\"{A}\"}},\"name\":\"a\",\"shards\":[{{\"/\":\"{B}\"}}]}}\n{{\"root\":\"{B}\"}}"
            ),
            format!("name,root,shard\na,{A},{B}\n,{B},{A}\n"),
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
    fn deletions_and_keyvalues_are_read() {
        let expected = [
            format!(r#"/ipfs/{A} {{"metadata":{{"cid":"{B}"}}}}"#),
            format!(r#"/ipfs/{B} {{"deleted":true}}"#),
        ];
        let (pairs, time) = (format!(r#"{{"cid":"{B}"}}"#), "2025-02-01T00:00:00.000Z");
        let quoted = pairs.replace('"', "\"\"");
        for text in [
            format!(
                r#"[{{"cid":"{A}","keyvalues":{pairs},"deleted":false}},{{"cid":"{B}","deleted":true}}]"#
            ),
            format!(
                r#"[{{"date_unpinned":null,"metadata":{{"keyvalues":{pairs}}},"ipfs_pin_hash":"{A}"}},{{"ipfs_pin_hash":"{B}","date_unpinned":"{time}"}}]"#
            ),
            format!("CID,Name,Date Unpinned,keyvalues\n{A},,null,\"{quoted}\"\n{B},,{time},\n"),
        ] {
            assert_eq!(read(&text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn incomplete_and_foreign_json_is_an_error() {
        for text in [
            "{\"a\":1}".to_owned(),
            "{\"rows\":[{\"a\":1}]}".to_owned(),
            format!("[{{\"cid\":\"{A}\"}},{{\"cid\":"),
            format!("[{{\"cid\":\"{A}\"}}"),
            format!("{{\"a\":\"{}\"}}", "x".repeat(2 * LINE_BYTES_MAX)),
        ] {
            assert!(read(&text).is_err(), "{}", truncate_for_error(&text));
        }
        assert_eq!(read("[{\"cid\":\"abc\"}]").unwrap(), ["error abc"]);
        let table = read(&format!("Files\nname,cid\ntext,\na,pending\n,{A}\n")).unwrap();
        assert_eq!(table, ["error pending".into(), format!("/ipfs/{A} {{}}")]);
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "[\\[{]([{}\\[\\],:\" 1a]|\"cid\":|\"QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi\"){0,20}") {
            let _ = read(&text);
        }
    }
}
