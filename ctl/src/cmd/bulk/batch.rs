//! Divides the pins of an input into the lines of requests.

use std::{
    collections::{HashSet, VecDeque},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use ipfs_cluster_protocol::{
    api::{
        bulk::FailedLine,
        error::{parse_cid, truncate_for_error},
        link::ContentLink,
    },
    id::Cid,
    limits::NAME_CHARS_MAX,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Map, Value, json};
use tokio::sync::mpsc;

use super::{BulkAction, CONCURRENT_REQUESTS};
use crate::{
    cmd::list::{
        ColumnSelection, Columns, Ended, Entry, InvalidLine, ListError, UNSPLIT_KEY, Unread,
        name_heading_rank, read_list,
    },
    exit::CommandError,
};

/// Maximum number of lines per request.
pub(super) const BATCH_LINES_MAX: usize = 5000;
/// Size in bytes from which on a request takes no further line.
const BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Pins that a command changes.
pub(in crate::cmd) struct BulkInput {
    /// CIDs and links in the arguments.
    pub(in crate::cmd) targets: Vec<String>,
    pub(in crate::cmd) source: Option<PinSource>,
}

impl From<PinSource> for BulkInput {
    fn from(source: PinSource) -> Self {
        Self {
            targets: Vec::new(),
            source: Some(source),
        }
    }
}

/// Source of further pins.
pub(in crate::cmd) enum PinSource {
    File {
        /// `-` is standard input.
        path: PathBuf,
        /// Columns of a table.
        columns: Option<Columns>,
    },
    /// List that is already open.
    Reader(Box<dyn Read + Send>),
    /// Pins of another service. The channel ends after [`ServicePins::End`].
    Service(mpsc::Receiver<ServicePins>),
    /// Pins in memory.
    Entries(Vec<Entry>),
    /// Names to unpin, with their CIDs.
    Names(Vec<(Cid, String)>),
}

/// Message from the task that lists the pins of another service.
#[derive(Debug)]
pub(in crate::cmd) enum ServicePins {
    Page {
        /// Pins with the numbers of their lines, or 0.
        pins: Vec<(u64, Result<Entry, InvalidLine>)>,
        /// Number of all pins, or 0 if it is unknown.
        expected: u64,
    },
    Failed(CommandError),
    End,
}

/// Line of a request.
#[derive(Debug, PartialEq)]
pub(super) enum Line {
    /// Pin object.
    Json(Vec<u8>),
    /// Path whose CID is not known yet, the other keys of its pin object, and the value of [`UNSPLIT_KEY`].
    Path(String, Map<String, Value>, Option<Value>),
}

/// Line of a request with its origin.
#[derive(Debug)]
pub(super) struct NumberedLine {
    /// Number of the line in the file, or 0.
    pub(super) number: u64,
    /// CID, if it is known.
    pub(super) cid: Option<Cid>,
    pub(super) line: Line,
}

/// Lines of one request.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) lines: Vec<NumberedLine>,
    /// Size of the lines in bytes.
    bytes: usize,
    /// Lines that are invalid and not sent.
    pub(super) failed: Vec<FailedLine>,
    /// Line up to which this batch and the earlier ones contain all lines.
    pub(super) last_line: u64,
    /// Whether one of the previous batches contains a CID of this one.
    pub(super) has_earlier_cid: bool,
    /// Whether the request must be a restore, because clients cannot choose the names of its pins.
    pub(super) is_restore: bool,
    /// Number of all pins, or 0 if it is unknown.
    pub(super) expected: u64,
    /// Unused parts of the file, in the last batch.
    pub(super) unread: Unread,
}

impl Batch {
    pub(super) fn push(&mut self, line: NumberedLine) {
        if let Line::Json(json) = &line.line {
            self.bytes += json.len();
        }
        self.lines.push(line);
    }

    /// Returns whether the batch has reached a multiple of its usual size.
    pub(super) fn is_full(&self, factor: usize) -> bool {
        let lines = self.lines.len() + self.failed.len();
        lines >= factor * BATCH_LINES_MAX || self.bytes >= factor * BATCH_BYTES
    }
}

/// Starts a thread that reads the input. Unlike a task, the thread does not delay the exit of the
/// program while it waits for standard input.
pub(super) fn start_reader(
    action: BulkAction,
    input: BulkInput,
) -> Result<mpsc::Receiver<Result<Batch, CommandError>>, CommandError> {
    let source = match input.source {
        None => OpenSource::Arguments,
        Some(PinSource::File { path, columns }) => OpenSource::File(open(&path)?, columns),
        Some(PinSource::Reader(reader)) => OpenSource::File(reader, None),
        Some(PinSource::Service(pages)) => OpenSource::Service(pages),
        Some(PinSource::Entries(pins)) => OpenSource::Entries(pins),
        Some(PinSource::Names(names)) => OpenSource::Names(names),
    };
    let (sender, batches) = mpsc::channel(CONCURRENT_REQUESTS);
    std::thread::spawn(move || {
        // Fails if the command has ended.
        let _ = BatchReader::new(action, sender).read_all(&input.targets, source);
    });
    Ok(batches)
}

/// Source of the pins in addition to the arguments.
enum OpenSource {
    Arguments,
    File(Box<dyn Read + Send>, Option<Columns>),
    Service(mpsc::Receiver<ServicePins>),
    Entries(Vec<Entry>),
    Names(Vec<(Cid, String)>),
}

/// Opens a file, or standard input for `-`.
pub(in crate::cmd) fn open(path: &Path) -> Result<Box<dyn Read + Send>, CommandError> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin()));
    }
    let file = File::open(path);
    let file = file
        .map_err(|e| CommandError::local("reading the file", format!("{}: {e}", path.display())))?;
    Ok(Box::new(file))
}

struct BatchReader {
    action: BulkAction,
    sender: mpsc::Sender<Result<Batch, CommandError>>,
    batch: Batch,
    /// CIDs in `batch`.
    cids: HashSet<Cid>,
    /// CIDs in the previous batches whose requests may be in flight.
    earlier: VecDeque<HashSet<Cid>>,
    /// Number of all pins, or 0 if it is unknown.
    expected: u64,
}

/// Error of an input that cannot be read to its end.
enum ReadError {
    Ended,
    Failed(CommandError),
}

impl From<Ended> for ReadError {
    fn from(_: Ended) -> Self {
        Self::Ended
    }
}

impl BatchReader {
    fn new(action: BulkAction, sender: mpsc::Sender<Result<Batch, CommandError>>) -> Self {
        Self {
            action,
            sender,
            batch: Batch::default(),
            cids: HashSet::new(),
            earlier: VecDeque::new(),
            expected: 0,
        }
    }

    fn read_all(&mut self, targets: &[String], source: OpenSource) -> Result<(), Ended> {
        for target in targets {
            let link = target.parse().map(|link| Entry::Link(link, Map::new()));
            let is_name =
                self.action == BulkAction::Unpin && crate::cmd::pin_names::is_name(target);
            let link = link.map_err(|e| match is_name {
                true => InvalidLine::new(target, "no pin has this name, and this is not a CID"),
                false => InvalidLine::new(target, e),
            });
            self.add(0, link)?;
        }
        let read = match source {
            OpenSource::Arguments => Ok(()),
            OpenSource::File(file, columns) => self.read_file(file, columns.as_ref()),
            OpenSource::Service(pages) => self.read_pages(pages),
            OpenSource::Entries(pins) => {
                let mut pins = pins.into_iter();
                pins.try_for_each(|pin| self.add(0, Ok(pin)))
                    .map_err(Into::into)
            }
            OpenSource::Names(names) => names.into_iter().try_for_each(|(cid, name)| {
                let line = json!({ "cid": cid.to_string(), "unpin": true, "name": name });
                Ok(self.add_line(
                    0,
                    Ok((Some(cid), Line::Json(line.to_string().into_bytes()))),
                )?)
            }),
        };
        self.send()?;
        match read {
            Ok(()) => Ok(()),
            Err(ReadError::Ended) => Err(Ended),
            Err(ReadError::Failed(e)) => self.sender.blocking_send(Err(e)).map_err(|_| Ended),
        }
    }

    fn read_file(
        &mut self,
        file: Box<dyn Read + Send>,
        columns: Option<&Columns>,
    ) -> Result<(), ReadError> {
        let selection = ColumnSelection {
            columns,
            needs_names: matches!(self.action, BulkAction::Pin | BulkAction::Import),
            is_export: false,
        };
        let read = read_list(file, selection, &mut |number, entry| {
            self.add(number, entry)
        });
        read.inspect(Unread::print)
            .map(|unread| self.batch.unread = unread)
            .map_err(|e| match e {
                ListError::Ended => ReadError::Ended,
                e => ReadError::Failed(e.into_error("")),
            })
    }

    fn read_pages(&mut self, mut pages: mpsc::Receiver<ServicePins>) -> Result<(), ReadError> {
        loop {
            match pages.blocking_recv() {
                Some(ServicePins::Page { pins, expected }) => {
                    self.expected = expected;
                    for (number, pin) in pins {
                        self.add(number, pin)?;
                    }
                }
                Some(ServicePins::Failed(e)) => return Err(ReadError::Failed(e)),
                Some(ServicePins::End) => return Ok(()),
                // The program ends.
                None => return Err(ReadError::Ended),
            }
        }
    }

    fn add(&mut self, number: u64, entry: Result<Entry, InvalidLine>) -> Result<(), Ended> {
        let is_restore =
            self.action == BulkAction::Import && entry.as_ref().is_ok_and(has_long_name);
        if is_restore != self.batch.is_restore {
            self.send()?;
            self.batch.is_restore = is_restore;
        }
        self.add_line(number, entry.and_then(|entry| encode(self.action, entry)))
    }

    fn add_line(
        &mut self,
        number: u64,
        line: Result<(Option<Cid>, Line), InvalidLine>,
    ) -> Result<(), Ended> {
        match line {
            Ok((cid, line)) => {
                if let Some(cid) = cid {
                    let earlier = &self.earlier;
                    self.batch.has_earlier_cid |= earlier.iter().any(|cids| cids.contains(&cid));
                    self.cids.insert(cid);
                }
                self.batch.push(NumberedLine { number, cid, line });
            }
            Err(InvalidLine { cid, message }) => self.batch.failed.push(FailedLine {
                line: number,
                cid: truncate_for_error(&cid),
                code: 400,
                message,
                hint: String::new(),
            }),
        }
        self.batch.last_line = number;
        match self.batch.is_full(1) {
            true => self.send(),
            false => Ok(()),
        }
    }

    fn send(&mut self) -> Result<(), Ended> {
        let batch = Batch {
            expected: self.expected,
            ..std::mem::take(&mut self.batch)
        };
        self.earlier.push_back(std::mem::take(&mut self.cids));
        if self.earlier.len() >= CONCURRENT_REQUESTS {
            self.earlier.pop_front();
        }
        self.sender.blocking_send(Ok(batch)).map_err(|_| Ended)
    }
}

/// Returns whether clients cannot choose the name of a pin. Go IPFS Cluster has such pins.
fn has_long_name(entry: &Entry) -> bool {
    let Entry::Link(_, keys) = entry else {
        return false;
    };
    let name = keys.get("name").and_then(Value::as_str);
    name.is_some_and(|name| name.chars().count() > NAME_CHARS_MAX)
}

/// Converts a pin of the input to a line of the request. Also returns its CID, if known.
fn encode(action: BulkAction, entry: Entry) -> Result<(Option<Cid>, Line), InvalidLine> {
    let (link, mut keys) = match entry {
        Entry::Object(json) => return encode_object(action, json),
        Entry::Link(link, keys) => (link, keys),
    };
    let unsplit = keys.remove(UNSPLIT_KEY);
    match action {
        BulkAction::Pin | BulkAction::Import => {}
        BulkAction::Unpin => {
            keys = unpin_keys(keys.remove("name").unwrap_or_default());
        }
        BulkAction::Restore => {
            let path = link.to_string();
            return Err(InvalidLine::new(
                &path,
                "the line is not a pin of a backup; `import` takes lists of CIDs",
            ));
        }
    }
    Ok(match link {
        ContentLink::Cid(cid) => (Some(cid), Line::Json(encode_cid(cid, keys))),
        ContentLink::Path(path) => (None, Line::Path(path, keys, unsplit)),
    })
}

/// Returns the keys of an unpin. With a name, it only removes that. With an empty one, it removes no pin with several names.
fn unpin_keys(name: Value) -> Map<String, Value> {
    let mut keys = Map::from_iter([("unpin".to_owned(), true.into())]);
    // The peer refuses a name that is not a text.
    if !name.is_null() {
        keys.insert("name".to_owned(), name);
    }
    keys
}

/// Returns the name in an object. It is empty if another key may have it, and `null` for a mere CID.
fn name_to_unpin(mut object: Map<String, Value>) -> Value {
    object.retain(|key, _| !["cid", "unpin"].contains(&key.as_str()));
    let names = object.iter().filter(|(_, value)| !value.is_null());
    let names = names.filter_map(|(key, value)| Some((name_heading_rank(key)?, value)));
    match names.min_by_key(|(rank, _)| *rank) {
        Some((_, name)) => name.clone(),
        None if object.is_empty() => Value::Null,
        None => "".into(),
    }
}

pub(super) fn encode_cid(cid: Cid, keys: Map<String, Value>) -> Vec<u8> {
    let mut object = Map::from_iter([("cid".to_owned(), cid.to_string().into())]);
    object.extend(keys);
    Value::Object(object).to_string().into_bytes()
}

fn encode_object(action: BulkAction, json: Vec<u8>) -> Result<(Option<Cid>, Line), InvalidLine> {
    #[derive(Deserialize)]
    struct PinObject {
        #[serde(default)]
        cid: Value,
        #[serde(default)]
        unpin: Value,
        /// Only present in the output of `status`.
        peer_map: Option<IgnoredAny>,
        claims: Option<IgnoredAny>,
    }
    let invalid = |e: serde_json::Error| InvalidLine::new("", format!("invalid pin: {e}"));
    let pin: PinObject = serde_json::from_slice(&json).map_err(invalid)?;
    let cid = match &pin.cid {
        Value::String(text) => text.as_str(),
        // CID as an IPLD link.
        other => other["/"].as_str().unwrap_or_default(),
    };
    let json = match action {
        BulkAction::Unpin => {
            let mut keys = unpin_keys(name_to_unpin(
                serde_json::from_slice(&json).map_err(invalid)?,
            ));
            keys.insert("cid".to_owned(), cid.into());
            Value::Object(keys).to_string().into_bytes()
        }
        _ if pin.unpin == Value::Bool(true) => {
            let message = "the line removes a pin; use `pin rm`";
            return Err(InvalidLine::new(cid, message));
        }
        BulkAction::Pin | BulkAction::Import if pin.peer_map.is_some() => {
            let mut status: Map<String, Value> = serde_json::from_slice(&json).map_err(invalid)?;
            status.retain(|key, _| ["cid", "name", "metadata", "origins"].contains(&key.as_str()));
            Value::Object(status).to_string().into_bytes()
        }
        // Only a restore uses the claims, and older peers reject the key.
        BulkAction::Pin | BulkAction::Import if pin.claims.is_some() => {
            let mut keys: Map<String, Value> = serde_json::from_slice(&json).map_err(invalid)?;
            keys.remove("claims");
            Value::Object(keys).to_string().into_bytes()
        }
        // The lines of a request contain no line ends.
        BulkAction::Pin | BulkAction::Import | BulkAction::Restore => json,
    };
    Ok((parse_cid(cid).ok(), Line::Json(json)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";

    fn batches(action: BulkAction, text: &str) -> Vec<Batch> {
        let (sender, mut received) = mpsc::channel(1000);
        let mut reader = BatchReader::new(action, sender);
        let file: Box<dyn Read + Send> = Box::new(io::Cursor::new(text.to_owned()));
        reader.read_all(&[], OpenSource::File(file, None)).unwrap();
        drop(reader);
        let mut batches = Vec::new();
        while let Some(batch) = received.blocking_recv() {
            batches.push(batch.unwrap());
        }
        batches
    }

    /// Returns the lines of the request, and the errors.
    fn encoded(action: BulkAction, text: &str) -> (Vec<String>, Vec<String>) {
        let batch = batches(action, text).remove(0);
        let lines = batch.lines.into_iter().map(|line| match line.line {
            Line::Json(json) => String::from_utf8(json).unwrap(),
            Line::Path(path, keys, _) => format!("{path} {}", Value::Object(keys)),
        });
        let errors = batch.failed.into_iter().map(|failed| failed.message);
        (lines.collect(), errors.collect())
    }

    #[test]
    fn lines_become_pin_objects() {
        use BulkAction::{Pin, Restore, Unpin};
        let object = format!("{{\"cid\":\"{CID}\",\"name\":\"x\"}}");
        let removal = format!("{{\"cid\":\"{CID}\",\"unpin\":true}}");
        let lines = |action, text: &str| encoded(action, text).0;
        assert_eq!(
            lines(Pin, &format!("{CID} x")),
            std::slice::from_ref(&object)
        );
        assert_eq!(lines(Pin, CID), [format!("{{\"cid\":\"{CID}\"}}")]);
        assert_eq!(lines(Pin, &object), std::slice::from_ref(&object));
        assert_eq!(lines(Restore, &object), std::slice::from_ref(&object));
        assert_eq!(lines(Unpin, CID), std::slice::from_ref(&removal));
        let unnamed = removal.replace('}', r#","name":""}"#);
        assert_eq!(lines(Unpin, &format!("x,1,{CID}")), [unnamed]);
        for line in [&format!("{CID} x"), &object, &format!("cid,name\n{CID},x")] {
            let found: Value = serde_json::from_str(&lines(Unpin, line)[0]).unwrap();
            assert_eq!(found, json!({ "cid": CID, "name": "x", "unpin": true }));
        }
        let path = format!("/ipfs/{CID}/a");
        assert_eq!(
            lines(Pin, &format!("{path} x")),
            [format!("{path} {{\"name\":\"x\"}}")]
        );
        let status =
            format!("{{\"cid\":\"{CID}\",\"name\":\"x\",\"created\":\"\",\"peer_map\":{{}}}}");
        assert_eq!(lines(Pin, &status), std::slice::from_ref(&object));
        let shared = object.replace(
            '}',
            r#","claims":{"count":1,"owners":[{"kind":"backup"}]}}"#,
        );
        for action in [Pin, BulkAction::Import] {
            assert_eq!(lines(action, &shared), std::slice::from_ref(&object));
        }
        assert_eq!(lines(Restore, &shared), std::slice::from_ref(&shared));
        for (action, text) in [(Restore, CID), (Pin, &removal), (Pin, "{")] {
            assert_eq!(encoded(action, text).1.len(), 1, "{text}");
        }
    }

    #[test]
    fn failed_lines_have_numbers_of_the_file() {
        let text = format!("# comment\n\n{CID}\n{{\n{CID} name");
        let batch = batches(BulkAction::Pin, &text).remove(0);
        let numbers: Vec<u64> = batch.lines.iter().map(|line| line.number).collect();
        assert_eq!((numbers, batch.last_line), (vec![3, 5], 5));
        assert_eq!(batch.failed[0].line, 4);
    }

    #[test]
    fn batch_with_cid_of_previous_batch_waits() {
        let other = "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n\n".repeat(BATCH_LINES_MAX);
        let all = batches(BulkAction::Unpin, &format!("{CID}\n{other}{CID}\n"));
        let waits: Vec<bool> = all.iter().map(|batch| batch.has_earlier_cid).collect();
        assert_eq!(waits, [false, true]);
    }
}
