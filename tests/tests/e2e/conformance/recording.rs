//! Reads the recorded exchanges.

use std::{collections::BTreeMap, path::Path};

use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Record {
    /// Unique name in the group.
    pub(crate) name: String,
    pub(crate) method: String,
    /// Path with query.
    pub(crate) path: String,
    /// Additional headers of the request.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Body,
    /// Response of Go IPFS Cluster.
    #[serde(rename = "answer")]
    pub(crate) response: Recorded,
}

/// Body of a request.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
pub(crate) enum Body {
    Text(String),
    /// One file in which byte i has the value i modulo `modulo`.
    Pattern {
        bytes: usize,
        modulo: usize,
        filename: String,
    },
    /// CAR file with one UnixFS node that contains this text.
    Car {
        car: String,
        filename: String,
    },
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Recorded {
    /// `None` if the server closed the connection without a response.
    pub(crate) status: Option<u16>,
    /// Headers with lower-case names.
    pub(crate) headers: BTreeMap<String, Vec<String>>,
    /// Trailers with lower-case names.
    pub(crate) trailers: BTreeMap<String, Vec<String>>,
    /// Body without chunk headers.
    pub(crate) body: String,
}

/// Returns the exchanges of a group in the recorded order.
pub(crate) fn group(name: &str) -> Vec<Record> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/recorded");
    let path = dir.join(format!("{name}.jsonl"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let records = text.lines().map(|line| {
        serde_json::from_str(line).unwrap_or_else(|e| panic!("{name}: {e}: {:.80}", line))
    });
    records.collect()
}

#[test]
fn recorded_names_are_unique_and_groups_listed() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/recorded");
    let mut found: Vec<String> = std::fs::read_dir(dir)
        .unwrap()
        .filter_map(|entry| {
            let name = entry.unwrap().file_name().into_string().unwrap();
            Some(name.strip_suffix(".jsonl")?.to_owned())
        })
        .collect();
    found.sort();
    assert_eq!(found, super::setups::GROUPS);
    for name in found {
        let mut names: Vec<String> = group(&name).into_iter().map(|r| r.name).collect();
        let all = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), all, "{name}");
    }
}
