//! Compares `docs/reference/configuration.md` with the definitions of the keys.

use std::{fs, path::Path};

use crate::config::sections::{SECTIONS, SectionInfo};

const INTRODUCTION: &str = "\
# Configuration

`ipfs-cluster-service init` creates the configuration directory, by default `~/.ipfs-cluster`. The peer reads
`service.json` in this directory when it starts. Missing keys, `\"\"` and `null` stand for the default.

Environment variables override the file. The variable of a key consists of the prefix of its section and the name of the
key without underscores. For example, `CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS` overrides `http_listen_multiaddress` in
the section `api.restapi`. Dots become underscores, as in `CLUSTER_EMBEDDED_ROUTING_TYPE` for `Routing.Type`. Separate the
items of a list by commas, and write objects as `KEY:VALUE,KEY:VALUE`. Both can also be JSON.

An empty variable empties a list, and has no effect on other keys. The log warns about unknown variables that start with `CLUSTER_`.
`HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` select a [proxy](proxies.md).

- **Durations** have the units `ms`, `s`, `m`, `h`, `d` and `w`, as in `\"1h30m\"`.
- **Addresses** are multiaddrs, such as `/ip4/127.0.0.1/tcp/9094`, `/dns4/example.org/tcp/9094` or `/unix/run/api.sock`.
  An HTTP server uses [HTTPS](https.md) on addresses that end in `/tls`.
- **Paths** are relative to the configuration directory.

A missing section marked as optional turns its component off. Use exactly one of the sections `ipfs_connector.ipfshttp` and
`ipfs_connector.embedded`. The peer accepts all keys of Go IPFS Cluster, and logs those without effect.
";

/// Maximum length of a default in the tables. `docs/reference/public-network.md` contains longer lists.
const DEFAULT_LENGTH_MAX: usize = 100;

fn reference() -> String {
    let mut text = INTRODUCTION.to_owned();
    // Both HTTP APIs have the same keys, and share a table.
    for sections in SECTIONS.chunk_by(|a, b| a.help == b.help) {
        let list = |item: &dyn Fn(&SectionInfo) -> String| {
            let mut items: Vec<String> = sections.iter().map(item).collect();
            items.dedup();
            items.join(", ")
        };
        let section = &sections[0];
        text += &format!(
            "\n## {}\n\n{}{} Variables: {}\n\n| key | default | description |\n|---|---|---|\n",
            list(&|section| format!("`{}`", section.path)),
            section.help.trim(),
            if section.optional { " Optional." } else { "" },
            list(&|section| format!("`{}_…`", section.variables)),
        );
        for key in section.keys {
            let default = list(&|section| {
                let value = section.default_value(key).to_string();
                if value.len() > DEFAULT_LENGTH_MAX {
                    "[list](public-network.md#default-lists)".to_owned()
                } else {
                    format!("`{value}`")
                }
            });
            text += &format!("| `{}` | {default} | {} |\n", key.name, key.help.trim());
        }
    }
    text
}

/// `UPDATE_DOCS=1` writes the file.
#[test]
fn configuration_reference_lists_all_keys() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, reference()).unwrap();
    }
    let current = fs::read_to_string(&path).unwrap();
    assert!(current == reference(), "run this test with UPDATE_DOCS=1");
}
