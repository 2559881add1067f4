//! Checks which parts of the source code use which crates and system resources, and which metrics
//! exist.

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

use std::{collections::BTreeSet, fs, path::Path};

/// `.ci/run quick` compiles this file without Cargo, so it uses only the standard library.
fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Paths, and the directories and files whose code may use them. Tests may use everything.
const ALLOWED: &[(&[&str], &[&str])] = &[
    (
        &["libp2p::"],
        &[
            "ctl/src/client/",
            "node/ipfs/src/embedded/swarm/",
            "node/runtime/src/env/",
            "node/runtime/src/net/",
            "simulator/src/network/",
        ],
    ),
    (
        &["clap::"],
        &[
            "ctl/",
            "node/runtime/src/command_line.rs",
            "node/src/cli/",
            "simulator/src/commands/",
            "simulator/src/main.rs",
        ],
    ),
    (&["openraft::", "openraft_rt::"], &["node/consensus/"]),
    (
        &["opentelemetry"],
        &["node/runtime/src/spans.rs", "node/src/traces/"],
    ),
    (
        &["redb::"],
        &["node/consensus/src/storage/", "node/runtime/src/database/"],
    ),
    (&["hyper::"], &["node/runtime/src/http/"]),
    (
        &["warp::"],
        &["node/runtime/src/http/filter.rs", "node/servers/"],
    ),
    // The core is deterministic: callers pass the time and random numbers.
    (
        &["Instant::now", "SystemTime::now", "now_utc"],
        &["ctl/", "node/", "simulator/"],
    ),
    (
        &["futures::", "rand::", "tokio::", "tracing::"],
        &["ctl/", "node/", "simulator/"],
    ),
    // The simulator replaces `Env`. Commands without a running peer are not simulated, and neither are
    // the certificates of the machine.
    (
        &["fs::"],
        &[
            "ctl/",
            "node/runtime/src/env/",
            "node/runtime/src/http/tls.rs",
            "node/src/cli/",
            "simulator/",
        ],
    ),
    (
        &["TcpListener", "TcpStream", "UdpSocket", "UnixStream"],
        &["ctl/src/client/connect.rs", "node/runtime/src/env/"],
    ),
    (
        &["thread::", "spawn_blocking", "block_in_place"],
        &["ctl/", "node/runtime/src/env/", "simulator/"],
    ),
    // The number of callers bounds the queue of an executor, because each caller waits for its job.
    (&["unbounded"], &["node/runtime/src/env/real/executor.rs"]),
];

/// Directories with a crate of the product.
const CRATES: [&str; 12] = [
    "ctl",
    "node",
    "node/consensus",
    "node/control",
    "node/ipfs",
    "node/runtime",
    "node/servers",
    "protocol",
    "protocol/api",
    "protocol/content",
    "protocol/core",
    "simulator",
];

/// Returns all Rust files below a directory, with paths relative to the repository.
fn rust_files(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let relative = path.strip_prefix(repository()).unwrap();
            found.push(relative.to_str().unwrap().to_owned());
        }
    }
    found
}

/// Returns the lines of a file without comments and without the test module at its end.
fn product_code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let tests = text.find("#[cfg(test)]\nmod tests {");
    let code = text[..tests.unwrap_or(text.len())].lines();
    code.map(|line| line.split("//").next().unwrap_or_default())
        .enumerate()
}

/// Returns whether a line uses a path. `client::libp2p::` does not use the crate libp2p.
fn uses(line: &str, path: &str) -> bool {
    line.match_indices(path).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let continues = before.is_some_and(|c| c.is_alphanumeric() || c == '_');
        let is_crate = path.ends_with("::") && !["fs::", "thread::"].contains(&path);
        !(continues || is_crate && before == Some(':'))
    })
}

#[test]
fn crates_are_used_only_in_their_layer() {
    let mut violations = Vec::new();
    let mut used = vec![false; ALLOWED.len()];
    for package in CRATES {
        for file in rust_files(&repository().join(package).join("src")) {
            if file.ends_with("tests.rs") || file.contains("/tests/") {
                continue;
            }
            let text = fs::read_to_string(repository().join(&file)).unwrap();
            for (number, line) in product_code(&text) {
                for (rule, (paths, allowed)) in ALLOWED.iter().enumerate() {
                    let Some(path) = paths.iter().find(|path| uses(line, path)) else {
                        continue;
                    };
                    if allowed.iter().any(|start| file.starts_with(start)) {
                        used[rule] = true;
                    } else {
                        let allowed = allowed.join(", ");
                        violations.push(format!(
                            "{file}:{}: {path} belongs to {allowed}",
                            number + 1
                        ));
                    }
                }
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    assert!(!used.contains(&false), "rules without a use: {used:?}");
}

/// Paths that lead to a feature, and methods of `Cluster` that forward to one.
const FEATURE_USES: &[&str] = &[
    "compat::",
    "features::",
    "denylists::",
    "https::",
    "names::",
    "sites::",
    "self.https(",
    "cluster.https(",
    "self.names(",
    "cluster.names(",
    "self.sites(",
    "cluster.sites(",
    "resolver(",
    "watch_sites(",
    "list_sites(",
    "check_site(",
    "set_site(",
    "remove_site(",
    "set_gateway_ports(",
];
/// Line that keeps two public paths of version 0.3.0 in `cluster`.
const FORMER_PATHS: &str = "pub use crate::compat::{ClusterParts, sites};";

#[test]
fn cluster_does_not_use_features() {
    let mut violations = Vec::new();
    for file in rust_files(&repository().join("node/control/src")) {
        let name = file.trim_start_matches("node/control/src/");
        if ["lib.rs", "compat.rs"].contains(&name)
            || name.ends_with("tests.rs")
            || name.contains("/tests/")
        {
            continue;
        }
        let text = fs::read_to_string(repository().join(&file)).unwrap();
        for (number, line) in product_code(&text) {
            let is_wrong = match name.starts_with("features/") {
                true => line.starts_with("impl Cluster "),
                false => {
                    line != FORMER_PATHS && FEATURE_USES.iter().any(|path| starts_word(line, path))
                }
            };
            if is_wrong {
                violations.push(format!("{file}:{}: {line}", number + 1));
            }
        }
    }
    let rule =
        "features attach through cluster/extension.rs, and their forwarders are in compat.rs";
    assert!(violations.is_empty(), "{rule}:\n{}", violations.join("\n"));
}

/// Returns whether a word of a line starts with a text.
fn starts_word(line: &str, text: &str) -> bool {
    let is_in_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(text)
        .any(|(at, _)| !line[..at].ends_with(is_in_word))
}

/// Packages that this project is built on, and a crate that uses the given path of each package.
const FOUNDATIONS: &[(&str, &str, &str)] = &[
    ("libp2p", "node/runtime", "gossipsub::"),
    ("libp2p", "node/runtime", "kad::"),
    ("openraft", "node/consensus", "openraft::"),
    ("tokio", "node", "tokio::"),
    ("serde", "protocol/core", "serde::"),
    ("cbor4ii", "protocol/core", "cbor4ii::"),
    ("warp", "node/servers", "warp::"),
    ("clap", "node", "clap::"),
];

#[test]
fn foundations_are_direct_dependencies_in_use() {
    for (package, dir, path) in FOUNDATIONS {
        let dir = repository().join(dir);
        let manifest = fs::read_to_string(dir.join("Cargo.toml")).unwrap();
        let dependencies = manifest
            .split("\n[")
            .find(|s| s.starts_with("dependencies]"));
        let mut dependencies = dependencies.unwrap().lines();
        let is_direct = dependencies.any(|line| line.starts_with(&format!("{package} = ")));
        assert!(is_direct, "{package} is not a dependency of {dir:?}");
        let is_used = rust_files(&dir.join("src")).iter().any(|file| {
            let text = fs::read_to_string(repository().join(file)).unwrap();
            let uses_package = text.contains(package);
            uses_package && product_code(&text).any(|(_, line)| line.contains(path))
        });
        assert!(is_used, "{dir:?} does not use {path} of {package}");
    }
}

/// Crates without examples turn their doctests off, which saves a run of rustdoc each.
#[test]
fn examples_in_documentation_are_tested() {
    for dir in CRATES.iter().chain(&["tests"]) {
        let manifest = fs::read_to_string(repository().join(dir).join("Cargo.toml")).unwrap();
        if !manifest.contains("doctest = false") {
            continue;
        }
        for file in rust_files(&repository().join(dir).join("src")) {
            let text = fs::read_to_string(repository().join(&file)).unwrap();
            let fences = text.lines().filter_map(|line| {
                let line = line.trim_start();
                let comment = line.strip_prefix("///").or(line.strip_prefix("//!"))?;
                comment.trim_start().strip_prefix("```")
            });
            for language in fences.step_by(2) {
                assert!(
                    ["text", "sh", "json", "toml"].contains(&language),
                    "{file} has an example; remove `doctest = false` from {dir}/Cargo.toml"
                );
            }
        }
    }
}

/// Crates of this workspace that replace crates of the registry.
#[test]
fn patched_crates_are_the_only_versions() {
    let lock = fs::read_to_string(repository().join("Cargo.lock")).unwrap();
    for name in ["base2histogram", "futures-timer", "salsa20"] {
        let header = format!("name = \"{name}\"\n");
        let packages: Vec<&str> = lock
            .split("[[package]]\n")
            .filter(|package| package.starts_with(&header))
            .collect();
        assert_eq!(packages.len(), 1, "{packages:?}");
        assert!(
            !packages[0].contains("source = "),
            "{name} comes from the registry"
        );
    }
}

/// Returns the names of the metrics in a text, without the suffixes that Prometheus adds.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let is_metric = |word: &&str| word.starts_with("ipfscluster_") || word.starts_with("process_");
    let suffixes = ["_total", "_bucket", "_count", "_sum"];
    let without_suffix = |name| {
        let found = suffixes.iter().find_map(|end| str::strip_suffix(name, end));
        found.unwrap_or(name)
    };
    words.filter(is_metric).map(without_suffix).collect()
}

#[test]
fn dashboard_and_alerts_use_existing_metrics() {
    let files = CRATES.iter().flat_map(|dir| {
        let source = repository().join(dir).join("src");
        rust_files(&source)
    });
    let code: String = files
        .map(|file| fs::read_to_string(repository().join(file)).unwrap())
        .collect();
    for file in ["grafana.json", "alerts.yaml"] {
        let text = fs::read_to_string(repository().join("docs/deploy").join(file)).unwrap();
        let names = metric_names(&text);
        assert!(names.len() > 10, "{file}: {names:?}");
        for name in names {
            let is_defined = code.contains(&format!("\"{name}\""));
            assert!(is_defined, "{file} uses the unknown metric {name}");
        }
    }
}
