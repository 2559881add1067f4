//! Compares the root CIDs of random files and trees with `ipfs-unixfs-importer`, and digests with
//! `@noble/hashes`.
//!
//! The importer differs from Kubo in rabin chunks, sharded subdirectories, and permissions and
//! times of files with several leaves or trickle layout. It has no buzhash and no inlined blocks.
//! `protocol/content/src/vectors.rs` has results of Kubo for these cases.

use std::{
    collections::BTreeMap,
    io::Write,
    process::{Command, Stdio},
};

use bytes::Bytes;
use ipfs_cluster_protocol::content::{
    directory::{DirectoryTree, symlink},
    file::FileBuilder,
    hash::HashFunction,
    options::{ChunkerSpec, ImportOptions, Layout},
    unixfs::{Attributes, Mtime},
};
use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::script;

const FILES: usize = 220;
const TREES: usize = 280;
const DIGESTS: usize = 120;
const SEED: u64 = 20_261_127;

/// Returns the output of the importer for each case.
fn run_importer(cases: &[Value]) -> Vec<Value> {
    let mut child = Command::new("node")
        .arg(script("unixfs-importer/import.mjs"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    let lines: Vec<String> = cases.iter().map(Value::to_string).collect();
    // Both pipes are smaller than the data.
    let writer = std::thread::spawn(move || {
        for line in lines {
            writeln!(input, "{line}").unwrap();
        }
    });
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let outputs: Vec<Value> = text
        .lines()
        .map(|l| serde_json::from_str(l).unwrap())
        .collect();
    assert_eq!(outputs.len(), cases.len());
    outputs
}

/// Returns reproducible content for a label.
fn content(label: &str, size: usize) -> Bytes {
    let blocks = (0..size.div_ceil(32)).flat_map(|n| Sha256::digest(format!("{label}:{n}")));
    blocks.take(size).collect::<Vec<u8>>().into()
}

/// Converts a case to import options.
fn options(case: &Value) -> ImportOptions {
    let number = |key: &str| usize::try_from(case[key].as_u64().unwrap()).unwrap();
    let mut options = ImportOptions::default();
    options.cid_options.version = case["cid_version"].as_u64().unwrap();
    // Files with attributes have no raw leaves.
    options.raw_leaves = case["raw_leaves"] == true && case["attributes"] != true;
    let size = case["chunker"]["size"].as_u64().unwrap();
    options.chunker = ChunkerSpec::Size(usize::try_from(size).unwrap());
    if case["layout"] == "trickle" {
        options.layout = Layout::Trickle;
    }
    options.file_links_max = number("links");
    options.directories.sharding_threshold = number("directory_bytes");
    options.directories.fanout = 1 << number("fanout_bits");
    options
}

fn attributes(entry: &Value) -> Attributes {
    let mode = entry["mode"].as_u64().map(|m| u32::try_from(m).unwrap());
    let mtime = entry["mtime"].as_array().map(|t| Mtime {
        seconds: t[0].as_str().unwrap().parse().unwrap(),
        nanos: t[1].as_u64().map(|n| u32::try_from(n).unwrap()),
    });
    Attributes { mode, mtime }
}

/// Returns the root CID of our own import.
fn import(case: &Value) -> String {
    let options = options(case);
    let (mut tree, mut out) = (DirectoryTree::default(), vec![]);
    let mut single_root = None;
    for entry in case["entries"].as_array().unwrap() {
        let path = entry["path"].as_str().unwrap();
        let attributes = attributes(entry);
        let root = match entry["kind"].as_str().unwrap() {
            "dir" => {
                tree.insert_directory(path, attributes).unwrap();
                continue;
            }
            "symlink" => {
                let target = entry["target"].as_str().unwrap().as_bytes();
                symlink(target, &options.cid_options, attributes, &mut out)
            }
            _ => {
                let size = usize::try_from(entry["size"].as_u64().unwrap()).unwrap();
                let mut file = FileBuilder::new(&options)
                    .unwrap()
                    .with_attributes(attributes);
                file.write(content(entry["label"].as_str().unwrap(), size), &mut out);
                file.finish(&mut out)
            }
        };
        tree.insert(path, root).unwrap();
        single_root = Some(root);
    }
    if case["wrap"] == true {
        tree.wrap(Attributes::default());
    }
    let directories = tree.finish(&options, &mut out).unwrap();
    let root = directories.last().map(|f| f.root).or(single_root);
    root.unwrap().cid.to_string()
}

/// Returns options that create trees with several levels for files up to this size.
fn random_options(rng: &mut StdRng, bytes: u64) -> Value {
    let least = (bytes / 3000).max(1);
    let version = rng.random_range(0..2);
    json!({
        "cid_version": version,
        "raw_leaves": rng.random_bool(0.5),
        "chunker": { "size": rng.random_range(least..=(bytes + 2).max(least + 1)) },
        "layout": if rng.random_bool(0.5) { "trickle" } else { "balanced" },
        "links": *[2, 3, 5, 11, 174, 1024].choose(rng).unwrap(),
        "directory_bytes": 256 * 1024,
        "fanout_bits": rng.random_range(3..=10),
        "wrap": false,
    })
}

fn random_attributes(rng: &mut StdRng, entry: &mut Value) {
    // The importer omits the default modes 0644 and 0755. Kubo does not.
    if entry["kind"] != "symlink" && rng.random_bool(0.7) {
        entry["mode"] = json!(*[0o600, 0o640, 0o700, 0o4711, 0o1777].choose(rng).unwrap());
    }
    // The importer encodes seconds above 31 bits incorrectly.
    let seconds: i64 = rng.random_range(0..i64::from(i32::MAX));
    let nanos = rng
        .random_bool(0.5)
        .then(|| rng.random_range(1..1_000_000_000u32));
    entry["mtime"] = json!([seconds.to_string(), nanos]);
}

fn random_file(rng: &mut StdRng, n: usize) -> Value {
    let edge = 1u64 << rng.random_range(0..19);
    let size = match rng.random_range(0..4) {
        0 => edge + rng.random_range(0..3) - 1,
        1 => rng.random_range(0..200),
        _ => rng.random_range(0..400_000),
    };
    let mut case = random_options(rng, size);
    let mut entry =
        json!({ "path": "file.bin", "kind": "file", "label": format!("f{n}"), "size": size });
    // The importer stores attributes of other files in a different place.
    let one_leaf = case["chunker"]["size"].as_u64().unwrap() >= size;
    if size > 0 && one_leaf && case["layout"] == "balanced" && rng.random_bool(0.5) {
        random_attributes(rng, &mut entry);
        case["attributes"] = json!(true);
        case["raw_leaves"] = json!(true);
    }
    case["entries"] = json!([entry]);
    case
}

fn random_name(rng: &mut StdRng) -> String {
    let letters: Vec<char> = "abcXYZ019 .-_äß日本🦀%+'\"\\".chars().collect();
    let len = rng.random_range(1..24);
    let name: String = (0..len).map(|_| *letters.choose(rng).unwrap()).collect();
    // The digits prevent `.`, `..` and names that end with a space.
    format!("{name}{}", rng.random_range(0..100_000))
}

/// Returns a directory tree. Most directories are small, and some have many entries.
fn random_tree(rng: &mut StdRng, n: usize) -> Value {
    let with_attributes = rng.random_bool(0.25);
    let mut case = random_options(rng, 3000);
    if with_attributes {
        // Each file must be one leaf to have the same attributes.
        case["chunker"] = json!({ "size": 4096 });
        case["layout"] = json!("balanced");
        case["raw_leaves"] = json!(true);
        case["attributes"] = json!(true);
    }
    let mut directories = vec!["root".to_string()];
    let mut entries = vec![json!({ "path": "root", "kind": "dir" })];
    for _ in 0..rng.random_range(0..6) {
        let directory = format!("{}/{}", directories.choose(rng).unwrap(), random_name(rng));
        entries.push(json!({ "path": directory, "kind": "dir" }));
        directories.push(directory);
    }
    let most = *[3, 10, 40, 300].choose(rng).unwrap();
    for file in 0..rng.random_range(1..=most) {
        let path = format!("{}/{}", directories.choose(rng).unwrap(), random_name(rng));
        entries.push(if rng.random_bool(0.1) {
            json!({ "path": path, "kind": "symlink", "target": random_name(rng) })
        } else {
            let size = rng.random_range(u64::from(with_attributes)..3000) >> rng.random_range(0..9);
            let size = size.max(u64::from(with_attributes));
            json!({ "path": path, "kind": "file", "label": format!("t{n}-{file}"), "size": size })
        });
    }
    if with_attributes {
        for entry in &mut entries {
            random_attributes(rng, entry);
        }
    }
    case["wrap"] = json!(rng.random_bool(0.3));
    if rng.random_bool(0.7) {
        case["directory_bytes"] = json!(threshold(rng, &entries));
    }
    case["entries"] = json!(entries);
    case
}

/// Returns a sharding threshold that shards the same directories in both implementations.
///
/// The importer ignores subdirectories in the size of a directory. The threshold must not be
/// between both sizes.
fn threshold(rng: &mut StdRng, entries: &[Value]) -> usize {
    let (mut all, mut counted) = (BTreeMap::new(), BTreeMap::new());
    for entry in entries {
        let path = entry["path"].as_str().unwrap();
        let Some((directory, name)) = path.rsplit_once('/') else {
            continue;
        };
        // CIDs have 34 bytes in version 0 and 36 bytes in version 1. The importer counts UTF-16
        // units of names instead of bytes.
        *all.entry(directory).or_insert(0) += name.len() + 36;
        if entry["kind"] != "dir" {
            *counted.entry(directory).or_insert(0) += name.encode_utf16().count() + 34;
        }
    }
    let mut threshold = rng.random_range(50..2000);
    let between = |threshold: usize| {
        all.iter().any(|(directory, most)| {
            let least = counted.get(directory).copied().unwrap_or(0);
            least <= threshold && threshold < *most
        })
    };
    // The implementations differ in sharded subdirectories.
    let nested = |threshold: usize| {
        all.iter()
            .any(|(directory, most)| directory.contains('/') && *most > threshold)
    };
    while between(threshold) || nested(threshold) {
        threshold += 1;
    }
    threshold
}

pub(crate) fn compare_root_cids() {
    let mut rng = StdRng::seed_from_u64(SEED);
    let mut cases: Vec<Value> = (0..FILES).map(|n| random_file(&mut rng, n)).collect();
    cases.extend((0..TREES).map(|n| random_tree(&mut rng, n)));
    let outputs = run_importer(&cases);
    let mut different = vec![];
    for (case, output) in cases.iter().zip(&outputs) {
        let ours = import(case);
        if output["cid"] != ours {
            different.push(format!("{case}\n  ours {ours}, theirs {output}"));
        }
    }
    different.sort_by_key(String::len);
    assert!(
        different.is_empty(),
        "{} of {} differ, the shortest:\n{}",
        different.len(),
        cases.len(),
        different[0]
    );
}

pub(crate) fn compare_digests() {
    let mut rng = StdRng::seed_from_u64(SEED);
    let fixed = [
        "sha1",
        "sha2-256",
        "sha2-512",
        "sha3-224",
        "sha3-256",
        "sha3-384",
        "sha3-512",
        "shake-256",
        "keccak-256",
        "keccak-512",
        "dbl-sha2-256",
        "blake2s-256",
        "blake3",
    ];
    let blake2b = (20..=64).map(|bytes| format!("blake2b-{}", bytes * 8));
    let names: Vec<String> = fixed.map(String::from).into_iter().chain(blake2b).collect();
    let mut cases = vec![];
    for n in 0..DIGESTS {
        let size: usize = rng.random_range(0..5000) >> rng.random_range(0..12);
        cases.push(
            json!({ "digest": names[n % names.len()], "label": format!("d{n}"), "size": size }),
        );
    }
    let outputs = run_importer(&cases);
    for (case, output) in cases.iter().zip(&outputs) {
        let function = HashFunction::by_name(case["digest"].as_str().unwrap()).unwrap();
        let size = usize::try_from(case["size"].as_u64().unwrap()).unwrap();
        let data = content(case["label"].as_str().unwrap(), size);
        let digest = function.digest(&data);
        let hex: String = digest.digest().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(output["digest"], hex, "{case}: {output}");
    }
}
