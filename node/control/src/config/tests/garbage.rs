//! Tests with random values in the files and in the environment.

use proptest::{prelude::*, sample::select};

use super::*;
use crate::config::{
    document::Document,
    identity::{self, Identity},
    sections::SECTIONS,
};

/// Returns path and variable of each key, and whether its value is secret.
fn keys() -> Vec<(String, String, bool)> {
    let mut found = Vec::new();
    for section in SECTIONS {
        for key in section.keys {
            let path = format!("{}.{}", section.path, key.name);
            found.push((path, section.variable(key), key.is_secret));
        }
    }
    found
}

/// Returns a directory in which the key at this path has this value.
fn files_with(path: &str, value: Value) -> Files {
    let is_embedded = path.starts_with("ipfs_connector.embedded");
    let files = Files::initialized(if is_embedded {
        IpfsKind::Embedded
    } else {
        IpfsKind::Http
    });
    let file = Path::new("service.json");
    let mut document = Document::parse(file, files.text("service.json").as_bytes()).unwrap();
    document.set(path, value);
    files.put("service.json", &document.into_json().to_string());
    files
}

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,12}".prop_map(Value::from),
        "/?[a-z0-9]{0,5}/[a-z0-9.:]{0,9}/tcp/[0-9]{0,6}".prop_map(Value::from),
        "-?[0-9]{0,20}(ns|us|ms|s|m|h)?".prop_map(Value::from),
    ];
    leaf.prop_recursive(2, 8, 4, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::vec((".{0,4}", inner), 0..4)
                .prop_map(|pairs| Value::Object(pairs.into_iter().collect())),
        ]
    })
}

/// Sets the variable of a key. Returns an error that hides its source or shows a secret.
fn bad_error(files: &Files, key: &(String, String, bool), text: &str) -> Option<String> {
    let (_, variable, is_secret) = key;
    let error = files.load(&vars(&[(variable, text)])).err()?;
    // Some keys depend on each other. Their errors may name another key.
    let is_named = error.contains(variable)
        || error.contains("replication_factor")
        || error.contains("TLS requires both")
        || error.contains("tls.acme: orders require")
        || error.contains("a libp2p host requires");
    let shows_secret = *is_secret && text.len() >= 4 && error.contains(text);
    (!is_named || shows_secret).then(|| format!("{variable}={text}: {error}"))
}

/// Random texts are rarely valid, and only valid ones reach the rules between keys.
#[test]
fn plausible_variable_loads_or_error_names_it() {
    let (files, mut errors) = (Files::fresh(), Vec::new());
    for key in keys() {
        for text in ["", "t", "0", "1", "999", "1s", "9h", "a:b"] {
            errors.extend(bad_error(&files, &key, text));
        }
    }
    assert!(errors.is_empty(), "{errors:#?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn arbitrary_value_loads_or_error_names_key(
        (path, _, _) in select(keys()), value in values(),
    ) {
        let files = files_with(&path, value);
        if let Err(error) = files.load(&none()) {
            let name = path.rsplit('.').next().unwrap();
            // The error of either factor names both.
            let named = error.contains(name) || error.contains("replication_factor");
            prop_assert!(named, "{path}: {error}");
        }
    }

    #[test]
    fn arbitrary_variable_loads_or_error_names_it(
        key in select(keys()), text in "[ -~é]{0,20}",
    ) {
        prop_assert_eq!(bad_error(&Files::fresh(), &key, &text), None);
    }

    #[test]
    fn truncated_or_changed_file_never_panics(at in 0usize..6000, byte in any::<u8>(), cut in 0usize..9000) {
        let files = Files::fresh();
        let mut bytes = files.text("service.json").into_bytes();
        let len = bytes.len();
        bytes[at % len] = byte;
        bytes.truncate(cut);
        let path = Path::new(CONFIG_DIR).join("service.json");
        (&files as &dyn Disk).write_atomic(&path, &bytes).unwrap();
        let _ = files.load(&none());
        let _ = crate::config::source::read_source(Path::new(CONFIG_DIR), &files);
    }

    #[test]
    fn invalid_identity_error_names_file(id in ".{0,60}", key in ".{0,80}") {
        let files = Files::fresh();
        let text = json!({"id": id, "private_key": key}).to_string();
        files.put(identity::FILE, &text);
        let error = Identity::load(Path::new(CONFIG_DIR), &files, &none()).unwrap_err();
        prop_assert!(error.to_string().contains("identity.json"), "{error}");
    }

    #[test]
    fn peerstore_warnings_have_valid_line_numbers(text in "[ -~\n]{0,200}") {
        let (found, warnings) = ipfs_cluster_runtime::net::peerstore::parse(&text);
        let lines = text.lines().count();
        prop_assert!(found.len() + warnings.len() <= lines);
        prop_assert!(warnings.iter().all(|w| w.line >= 1 && w.line <= lines));
    }
}
