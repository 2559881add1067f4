//! Format of exported pinsets, compatible with Go IPFS Cluster.
//!
//! Each line contains a Pin object of the API. Additional keys contain the requests of the Pinning
//! Service API (`requests`), the size (`size`) and the owners (`claims`). Go IPFS Cluster ignores these keys.
//!
//! The parser accepts any sequence of JSON objects, also with missing keys, over several lines or in an
//! array. An unknown key is an error, because a pin without one of its options is a wrong pin.

mod array;

use std::{collections::BTreeMap, io};

use ipfs_cluster_core::{
    id::PinSeq,
    pin::Pin,
    request::{InvalidRequestId, PinRequest},
};
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, IgnoredAny},
};

pub use self::array::{Shape, is_array, without_array};
use crate::{input, pin::Pin as PinObject};

/// Exported pin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ExportedPin {
    /// Pin object of the API.
    #[serde(flatten)]
    pub pin: PinObject,
    /// Total size of the blocks in bytes, or 0 if unknown.
    #[serde(default, skip_serializing_if = "is_unknown")]
    pub size: u64,
    /// Requests for the pin, in the order of their IDs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<ExportedRequest>,
}

impl<'de> Deserialize<'de> for ExportedPin {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Fields {
            #[serde(flatten)]
            pin: PinObject,
            #[serde(default)]
            size: u64,
            #[serde(default)]
            requests: Vec<ExportedRequest>,
            /// All other keys.
            #[serde(flatten)]
            unknown: BTreeMap<String, IgnoredAny>,
        }
        let fields = Fields::deserialize(d)?;
        if let Some(key) = fields.unknown.keys().next() {
            return Err(de::Error::custom(format_args!("unknown key {key:?}")));
        }
        Ok(Self {
            pin: fields.pin,
            size: fields.size,
            requests: fields.requests,
        })
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde requires this signature"
)]
fn is_unknown(size: &u64) -> bool {
    *size == 0
}

/// Exported request of the Pinning Service API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExportedRequest {
    /// Request ID.
    pub requestid: String,
    /// Name in the request.
    #[serde(default)]
    pub name: String,
    /// Multiaddrs of nodes that provide the content.
    #[serde(default)]
    pub origins: Vec<String>,
    /// Metadata of the client.
    #[serde(default)]
    pub meta: BTreeMap<String, String>,
}

impl ExportedPin {
    /// Converts a pin and its requests.
    #[must_use]
    pub fn new(pin: &Pin, requests: Vec<PinRequest>) -> Self {
        let requests = requests.into_iter().map(|request| ExportedRequest {
            requestid: request.id.to_string(),
            name: request.name,
            origins: request.origins,
            meta: request.metadata,
        });
        Self {
            // The API hides the further names.
            pin: PinObject {
                metadata: Some(pin.spec.metadata.clone()).filter(|all| !all.is_empty()),
                ..PinObject::from(pin)
            },
            size: pin.spec.size,
            requests: requests.collect(),
        }
    }
}

impl ExportedRequest {
    /// Converts the request for the pin with this number.
    pub fn into_request(self, seq: PinSeq) -> Result<PinRequest, InvalidRequestId> {
        Ok(PinRequest {
            id: self.requestid.parse()?,
            seq,
            name: self.name,
            origins: self.origins,
            metadata: self.meta,
        })
    }
}

/// Error of the parser.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    /// An object is not a valid pin.
    #[error("pin {object_number} of the state file: {error}")]
    Malformed {
        /// Position of the object in the file, starting at 1.
        object_number: u64,
        /// Error of the JSON parser.
        error: serde_json::Error,
    },
}

/// Formats a pin and its requests as a line with a line feed.
///
/// # Panics
/// Never panics, because all keys are strings.
#[must_use]
pub fn to_json_line(pin: &Pin, requests: Vec<PinRequest>) -> String {
    let exported = ExportedPin::new(pin, requests);
    let mut line = serde_json::to_string(&exported).expect("a Pin object always encodes");
    line.push('\n');
    line
}

/// Parses an exported pinset. The iterator ends after the first error.
pub fn parse(bytes: &[u8]) -> impl Iterator<Item = Result<ExportedPin, ParseError>> {
    parse_reader(bytes)
}

/// Parses an exported pinset from a reader. The iterator ends after the first error.
pub fn parse_reader(file: impl io::Read) -> impl Iterator<Item = Result<ExportedPin, ParseError>> {
    let file = io::BufReader::new(without_array(input::file_reader(file)));
    let mut objects = serde_json::Deserializer::from_reader(file).into_iter();
    let mut number = 0;
    let mut failed = false;
    std::iter::from_fn(move || {
        if failed {
            return None;
        }
        number += 1;
        Some(objects.next()?.map_err(|error| {
            failed = true;
            ParseError::Malformed {
                object_number: number,
                error,
            }
        }))
    })
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_core::{
        id::{PinSeq, Rev},
        pin::{PinSpec, Replication},
        request::PinRequestId,
        time::Timestamp,
    };

    use super::*;

    const CID: &str = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi";
    const PEER: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    fn pin() -> Pin {
        let mut spec = PinSpec::new(CID.parse().unwrap(), Replication::new(2, 3).unwrap());
        spec.name = "n".into();
        spec.metadata.insert("k".into(), "v".into());
        Pin {
            seq: PinSeq(1),
            rev: Rev(2),
            spec,
            allocations: vec![PEER.parse().unwrap()],
            target_copies: 2,
            submitted_at: Timestamp(1_700_000_000_999),
            claims: None,
        }
    }

    #[test]
    fn exported_line_uses_api_field_order() {
        assert_eq!(
            to_json_line(&pin(), vec![]),
            format!(
                "{{\"replication_factor_min\":2,\"replication_factor_max\":3,\"name\":\"n\",\
                 \"mode\":\"recursive\",\"shard_size\":0,\"user_allocations\":null,\
                 \"expire_at\":\"0001-01-01T00:00:00Z\",\"metadata\":{{\"k\":\"v\"}},\
                 \"pin_update\":null,\"origins\":[],\"cid\":\"{CID}\",\"type\":\"pin\",\
                 \"allocations\":[\"{PEER}\"],\"max_depth\":-1,\"reference\":null,\
                 \"timestamp\":\"2023-11-14T22:13:20Z\"}}\n"
            )
        );
    }

    #[test]
    fn exported_sparse_and_pretty_pins_are_parsed() {
        let sparse = format!("{{\"cid\": \"{CID}\",\n  \"name\": \"x\"}}");
        let file = format!(
            "{}{sparse}\n\n{}",
            to_json_line(&pin(), vec![]),
            to_json_line(&pin(), vec![])
        );
        let read: Vec<_> = parse(file.as_bytes()).map(Result::unwrap).collect();
        assert_eq!(read.len(), 3);
        assert_eq!(read[0], ExportedPin::new(&pin(), vec![]));
        assert_eq!(
            (read[1].pin.name.as_str(), read[1].pin.max_depth),
            ("x", -1)
        );
        assert_eq!(read[0].pin.to_spec((-1, -1)).unwrap(), pin().spec);
    }

    #[test]
    fn requests_follow_pin_fields_and_round_trip() {
        let request = PinRequest {
            id: PinRequestId(0x0001_0203_0405_0607),
            seq: PinSeq(1),
            name: "r".into(),
            origins: vec!["/dns4/a".into()],
            metadata: BTreeMap::from([("m".into(), "v".into())]),
        };
        let line = to_json_line(&pin(), vec![request.clone()]);
        let end = ",\"requests\":[{\"requestid\":\"0001020304050607\",\"name\":\"r\",\
                   \"origins\":[\"/dns4/a\"],\"meta\":{\"m\":\"v\"}}]}\n";
        assert!(line.ends_with(end), "{line}");
        let pin_object: PinObject = serde_json::from_str(&line).unwrap();
        let mut read: Vec<_> = parse(line.as_bytes()).map(Result::unwrap).collect();
        assert_eq!(read[0].pin, pin_object);
        let again = read.remove(0).requests.remove(0).into_request(PinSeq(1));
        assert_eq!(again, Ok(request));
    }

    #[test]
    fn known_size_follows_pin_fields_and_round_trips() {
        let mut sized = pin();
        sized.spec.size = 4096;
        let line = to_json_line(&sized, vec![]);
        assert!(
            line.ends_with("\"timestamp\":\"2023-11-14T22:13:20Z\",\"size\":4096}\n"),
            "{line}"
        );
        let back = parse(line.as_bytes()).next().unwrap().unwrap();
        assert_eq!((back.size, back.pin), (4096, PinObject::from(&pin())));
    }

    #[test]
    fn file_with_byte_order_mark_is_parsed() {
        let file = format!("\u{feff}{}", to_json_line(&pin(), vec![]));
        let read: Vec<_> = parse(file.as_bytes()).map(Result::unwrap).collect();
        assert_eq!(read, [ExportedPin::new(&pin(), vec![])]);
    }

    #[test]
    fn unknown_keys_are_named() {
        let file = format!("{{\"cid\":\"{CID}\",\"expires\":\"2030-01-01\"}}");
        let error = parse(file.as_bytes()).next().unwrap().unwrap_err();
        let text = "pin 1 of the state file: unknown key \"expires\"";
        assert!(error.to_string().starts_with(text), "{error}");
    }

    #[test]
    fn parse_error_has_pin_number_and_stops_reading() {
        let file = format!(
            "{}{{\"cid\":\"nonsense\"}}\n{}",
            to_json_line(&pin(), vec![]),
            to_json_line(&pin(), vec![])
        );
        let read: Vec<_> = parse(file.as_bytes()).collect();
        assert_eq!(read.len(), 2);
        let error = read[1].as_ref().unwrap_err().to_string();
        assert!(error.starts_with("pin 2 of the state file:"), "{error}");
        let same: Vec<_> = parse_reader(io::Cursor::new(&file)).collect();
        assert_eq!(same[1].as_ref().unwrap_err().to_string(), error);
        let cut = &to_json_line(&pin(), vec![])[..100];
        assert!(parse(cut.as_bytes()).next().unwrap().is_err());
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..300)) {
            let _ = parse(&bytes).count();
        }

        #[test]
        fn truncated_or_changed_file_never_panics(cut in 0usize..2000, at in 0usize..2000, byte in proptest::prelude::any::<u8>()) {
            let mut file = format!("{}{}", to_json_line(&pin(), vec![]), to_json_line(&pin(), vec![])).into_bytes();
            let len = file.len();
            file[at % len] = byte;
            file.truncate(cut % (len + 1));
            for pin in parse(&file).flatten() {
                let _ = pin.pin.to_spec((-1, -1));
            }
        }
    }
}
