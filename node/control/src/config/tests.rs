mod files;
mod garbage;
mod public;
mod reference;

use std::{path::Path, time::Duration};

use files::Files;
use ipfs_cluster_runtime::env::Disk;
use serde_json::{Value, json};

use super::{
    EnvVars, IpfsConnector,
    init::{InitOptions, IpfsKind, init},
    load,
};

const CONFIG_DIR: &str = "/cluster";

fn options(ipfs: IpfsKind) -> InitOptions {
    InitOptions {
        ipfs,
        secret: None,
        peers: Vec::new(),
        listen: None,
        source: None,
    }
}

fn vars(pairs: &[(&str, &str)]) -> EnvVars {
    let own = |&(k, v): &(&str, &str)| (k.to_owned(), v.to_owned());
    pairs.iter().map(own).collect()
}

impl Files {
    /// Returns a directory after `init` with a Kubo node.
    fn fresh() -> Self {
        Self::initialized(IpfsKind::Http)
    }

    fn initialized(ipfs: IpfsKind) -> Self {
        let files = Self::default();
        init(
            Path::new(CONFIG_DIR),
            &files,
            &vars(&[("HOSTNAME", "h")]),
            &options(ipfs),
        )
        .unwrap();
        files
    }

    fn text(&self, name: &str) -> String {
        let bytes = (self as &dyn Disk).read(&Path::new(CONFIG_DIR).join(name), 1 << 20);
        String::from_utf8(bytes.unwrap()).unwrap()
    }

    fn put(&self, name: &str, text: &str) {
        let path = Path::new(CONFIG_DIR).join(name);
        (self as &dyn Disk)
            .write_atomic(&path, text.as_bytes())
            .unwrap();
    }

    /// Sets one value of service.json.
    fn set(&self, pointer: &str, value: Value) {
        let mut json: Value = serde_json::from_str(&self.text("service.json")).unwrap();
        let (parent, name) = pointer.rsplit_once('/').unwrap();
        json.pointer_mut(parent).unwrap()[name] = value;
        self.put("service.json", &json.to_string());
    }

    fn load(&self, vars: &EnvVars) -> Result<super::LoadedConfig, String> {
        load(Path::new(CONFIG_DIR), self, vars).map_err(|e| e.to_string())
    }
}

fn none() -> EnvVars {
    EnvVars::new()
}

#[test]
fn init_output_loads_without_warnings() {
    for kind in [IpfsKind::Http, IpfsKind::Embedded] {
        let files = Files::default();
        let written = init(Path::new(CONFIG_DIR), &files, &none(), &options(kind)).unwrap();
        let loaded = files.load(&none()).unwrap();
        assert_eq!(loaded.warnings, Vec::<String>::new());
        assert_eq!(loaded.notes, Vec::<String>::new());
        let config = loaded.config;
        assert_eq!(config.identity.peer_id, written.identity.peer_id);
        assert_eq!(
            matches!(config.ipfs, IpfsConnector::Embedded(_)),
            kind == IpfsKind::Embedded
        );
        assert_eq!(config.cluster.replication_factor_min, -1);
        assert_eq!(config.cluster.replication_factor_max, -1);
        assert_eq!(config.repair.grace, Duration::from_secs(300));
        assert!(!config.cluster.disable_repinning);
        assert!(config.cluster.secret.is_some());
    }
}

#[test]
fn secret_is_random_and_not_printed() {
    let (a, b) = (Files::fresh(), Files::fresh());
    let secret = |f: &Files| {
        let json: Value = serde_json::from_str(&f.text("service.json")).unwrap();
        json["cluster"]["secret"].as_str().unwrap().to_owned()
    };
    assert_ne!(secret(&a), secret(&b));
    let shown = format!("{:?}", a.load(&none()).unwrap());
    let identity: Value = serde_json::from_str(&a.text("identity.json")).unwrap();
    assert!(!shown.contains(&secret(&a)), "{shown}");
    assert!(!shown.contains(identity["private_key"].as_str().unwrap()));
    assert!(
        identity["private_key"]
            .as_str()
            .unwrap()
            .starts_with("CAES")
    );
}

#[test]
fn second_init_keeps_identity() {
    let files = Files::fresh();
    let identity = files.text("identity.json");
    let written = init(
        Path::new(CONFIG_DIR),
        &files,
        &none(),
        &options(IpfsKind::Http),
    )
    .unwrap();
    assert!(!written.is_new_identity);
    assert_eq!(files.text("identity.json"), identity);
}

#[test]
fn unknown_keys_are_named_by_path() {
    let files = Files::fresh();
    files.set("/cluster/colour", json!("red"));
    files.set("/consensus/raft/speed", json!(1));
    files.set("/extra", json!({}));
    let mut warnings = files.load(&none()).unwrap().warnings;
    warnings.sort();
    assert_eq!(
        warnings,
        [
            "cluster.colour: unknown key, ignored",
            "consensus.raft.speed: unknown key, ignored",
            "extra: unknown key, ignored",
        ]
    );
}

#[test]
fn go_specific_keys_produce_notes() {
    let files = Files::fresh();
    files.set("/cluster/pubsub", json!({"d_factor": 4}));
    files.set("/consensus/raft/heartbeat_timeout", json!("1s"));
    files.set("/datastore", json!({"pebble": {}}));
    files.set("/cluster/disable_repinning", json!(true));
    let loaded = files.load(&none()).unwrap();
    assert_eq!(loaded.notes.len(), 3, "{:?}", loaded.notes);
    assert!(loaded.warnings[0].starts_with("cluster.disable_repinning is true"));
    assert!(loaded.config.cluster.disable_repinning);
}

/// JSON pointer, value in JSON, and expected part of the error.
const REFUSED: &[(&str, &str, &str)] = &[
    (
        "/cluster/secret",
        r#""abc""#,
        "cluster.secret: invalid value; use 64 hex digits",
    ),
    (
        "/cluster/dial_peer_timeout",
        r#""3 s""#,
        r#"cluster.dial_peer_timeout: invalid value "3 s"; use a duration"#,
    ),
    (
        "/cluster/dial_peer_timeout",
        "3",
        "cluster.dial_peer_timeout: invalid value 3; use a duration",
    ),
    (
        "/cluster/replication_factor_min",
        "3",
        "cluster.replication_factor_min: invalid value 3; use -1 for both replication factors",
    ),
    (
        "/cluster/listen_multiaddress",
        r#"["/ip4/0.0.0.0/udp/9096/quic"]"#,
        "; use at least one address /ip4/",
    ),
    (
        "/cluster/peer_addresses",
        r#"["/ip4/1.2.3.4/tcp/1"]"#,
        "use addresses that end in /p2p/PEER",
    ),
    (
        "/api/restapi/max_header_bytes",
        "100",
        "api.restapi.max_header_bytes: invalid value 100; use at least 4096",
    ),
    (
        "/api/restapi/ssl_cert_file",
        r#""c.pem""#,
        "api.restapi.ssl_key_file: missing value; TLS requires both",
    ),
    ("/consensus/crdt", "{}", "more than one consensus section"),
    (
        "/ipfs_connector/embedded",
        "{}",
        "exactly one of `ipfshttp`",
    ),
    (
        "/pin_tracker/stateless/concurrent_pins",
        "0",
        "use a value above 0",
    ),
    ("/repair/pins_per_second", "-1", "use 0 or more"),
    (
        "/api/restapi/libp2p_listen_multiaddress",
        r#""/ip4/127.0.0.1/tcp/1""#,
        "api.restapi.id: missing value; a libp2p host requires",
    ),
    (
        "/api/pinsvcapi/private_key",
        r#""CAES""#,
        "api.pinsvcapi.libp2p_listen_multiaddress: invalid value []; a libp2p host requires",
    ),
    (
        "/observations/tracing/sampling_prob",
        "1.5",
        "use a number from 0 to 1",
    ),
    (
        "/observations/tracing/otlp_endpoint",
        r#""localhost:4317""#,
        "observations.tracing.otlp_endpoint: invalid value \"localhost:4317\"",
    ),
    (
        "/source",
        r#""http://x""#,
        "source: the daemon fetches the configuration",
    ),
];

#[test]
fn invalid_value_error_names_key_and_remedy() {
    for (pointer, value, expected) in REFUSED {
        let files = Files::fresh();
        files.set(pointer, serde_json::from_str(value).unwrap());
        let error = files.load(&none()).unwrap_err();
        assert!(error.contains(expected), "{pointer}: {error}");
    }
}

#[test]
fn quic_addresses_are_skipped_with_a_warning() {
    let files = Files::fresh();
    files.set(
        "/cluster/listen_multiaddress",
        json!(["/ip4/0.0.0.0/tcp/9096", "/ip4/0.0.0.0/udp/9096/quic-v1"]),
    );
    let loaded = files.load(&none()).unwrap();
    assert_eq!(loaded.config.cluster.listen_multiaddress.len(), 1);
    assert_eq!(
        loaded.warnings,
        [
            "cluster.listen_multiaddress: /ip4/0.0.0.0/udp/9096/quic-v1 is ignored, only TCP is supported"
        ]
    );
}

#[test]
fn environment_overrides_file() {
    let files = Files::fresh();
    let vars = vars(&[
        ("CLUSTER_PEERNAME", "from-env"),
        ("CLUSTER_REPLICATIONFACTORMIN", "1"),
        ("CLUSTER_REPLICATIONFACTORMAX", "2"),
        (
            "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS",
            "/ip4/127.0.0.1/tcp/1,/ip4/127.0.0.1/tcp/2",
        ),
        ("CLUSTER_RESTAPI_BASICAUTHCREDENTIALS", "user:pa:ss"),
        ("CLUSTER_TAGS_TAGS", "region:eu,rack:7"),
        ("CLUSTER_CONNECTIONMANAGER_HIGHWATER", "9"),
        ("CLUSTER_REPAIR_GRACE", "10s"),
        (
            "CLUSTER_EMBEDDED_PINTIMEOUT",
            "nonsense of a section that is off",
        ),
    ]);
    let config = files.load(&vars).unwrap().config;
    assert_eq!(config.cluster.peername, "from-env");
    assert_eq!(config.cluster.replication_factor_min, 1);
    assert_eq!(config.cluster.replication_factor_max, 2);
    let rest = config.rest.unwrap();
    assert_eq!(rest.http_listen_multiaddress.len(), 2);
    assert_eq!(
        rest.basic_auth_credentials.unwrap()["user"].expose(),
        "pa:ss"
    );
    assert_eq!(config.tags_informer.unwrap().tags.len(), 2);
    assert_eq!(config.connection_manager.high_water, 9);
    assert_eq!(config.repair.grace, Duration::from_secs(10));
}

#[test]
fn empty_variables_keep_the_values_of_the_file() {
    let files = Files::fresh();
    let secret = |vars: &EnvVars| files.load(vars).unwrap().config.cluster.secret;
    files.set(
        "/api/restapi/basic_auth_credentials",
        json!({"user": "pass"}),
    );
    files.set("/api/restapi/max_header_bytes", json!("8192"));
    let empty = vars(&[
        ("CLUSTER_SECRET", ""),
        ("CLUSTER_ID", " "),
        ("CLUSTER_RESTAPI_BASICAUTHCREDENTIALS", ""),
        ("CLUSTER_RESTAPI_CORSALLOWEDORIGINS", ""),
    ]);
    let rest = files.load(&empty).unwrap().config.rest.unwrap();
    assert!(rest.basic_auth_credentials.is_some() && rest.cors_allowed_origins.is_empty());
    assert_eq!(rest.max_header_bytes, 8192);
    assert!(secret(&empty).is_some() && secret(&empty) == secret(&none()));
    assert_eq!(
        files.load(&empty).unwrap().warnings,
        [
            "CLUSTER_ID is empty and has no effect",
            "CLUSTER_RESTAPI_BASICAUTHCREDENTIALS is empty and has no effect",
            "CLUSTER_SECRET is empty and has no effect"
        ]
    );
}

#[test]
fn copied_secret_is_accepted_with_quotes_and_spaces() {
    let files = Files::fresh();
    let digits = "0f".repeat(32);
    let quoted = vars(&[
        ("CLUSTER_SECRET", &format!("\"{digits}\"\n")),
        ("CLUSTER_RESTAPI_BASICAUTHCREDENTIALS", "'user:pass'"),
    ]);
    let config = files.load(&quoted).unwrap().config;
    assert_eq!(config.cluster.secret.unwrap().expose(), &[15; 32]);
    let users = config.rest.unwrap().basic_auth_credentials.unwrap();
    assert_eq!(users["user"].expose(), "pass");
    files.set("/cluster/secret", json!(format!(" {digits}")));
    files.set(
        "/api/restapi/basic_auth_credentials",
        json!({"user": "pass\n"}),
    );
    let loaded = files.load(&none()).unwrap();
    assert_eq!(loaded.config.cluster.secret.unwrap().expose(), &[15; 32]);
    assert!(
        loaded.warnings[0].contains("the password of user"),
        "{:?}",
        loaded.warnings
    );
}

#[test]
fn unknown_variables_suggest_the_nearest_known_one() {
    let files = Files::fresh();
    let vars = vars(&[
        ("CLUSTER_RESTAPI_BASIC_AUTH_CREDENTIALS", "user:pass"),
        ("CLUSTER_SECRTE", "x"),
        ("CLUSTER_XYZ", "1"),
        // Variables of Go IPFS Cluster, `ipfs-cluster-ctl` and Kubernetes.
        ("CLUSTER_CRDT_TRUSTEDPEERS", "*"),
        ("CLUSTER_RAFT_NETWORKTIMEOUT", "1s"),
        ("CLUSTER_PEBBLE_FOLDER", "x"),
        ("CLUSTER_CREDENTIALS", "user:pass"),
        ("CLUSTER_SERVICE_HOST", "10.0.0.1"),
        ("CLUSTER_PORT_9094_TCP", "tcp://10.0.0.1:9094"),
    ]);
    assert_eq!(
        files.load(&vars).unwrap().warnings,
        [
            "CLUSTER_RESTAPI_BASIC_AUTH_CREDENTIALS: unknown variable, ignored; did you mean \
             CLUSTER_RESTAPI_BASICAUTHCREDENTIALS?",
            "CLUSTER_SECRTE: unknown variable, ignored; did you mean CLUSTER_SECRET?",
            "CLUSTER_XYZ: unknown variable, ignored",
        ]
    );
}

#[test]
fn files_with_byte_order_marks_are_loaded() {
    let files = Files::fresh();
    for name in ["service.json", "identity.json"] {
        files.put(
            name,
            &format!("\u{feff}{}", files.text(name).replace('\n', "\r\n")),
        );
    }
    assert_eq!(files.load(&none()).unwrap().warnings, Vec::<String>::new());
}

#[test]
fn invalid_variable_is_named_without_exposing_secret() {
    let files = Files::fresh();
    let error = files
        .load(&vars(&[("CLUSTER_LEAVEONSHUTDOWN", "maybe")]))
        .unwrap_err();
    assert!(
        error.starts_with(
            "cluster.leave_on_shutdown (set by CLUSTER_LEAVEONSHUTDOWN): invalid value \"maybe\"; \
             use true or false"
        ),
        "{error}"
    );
    let error = files
        .load(&vars(&[("CLUSTER_SECRET", "swordfish")]))
        .unwrap_err();
    assert!(
        error.starts_with("cluster.secret (set by CLUSTER_SECRET): invalid value; use 64"),
        "{error}"
    );
}

#[test]
fn init_writes_environment_values() {
    let files = Files::default();
    let secret = "ab".repeat(32);
    let vars = vars(&[
        ("CLUSTER_SECRET", &secret),
        ("CLUSTER_DISK_METRICTYPE", "reposize"),
    ]);
    init(
        Path::new(CONFIG_DIR),
        &files,
        &vars,
        &options(IpfsKind::Http),
    )
    .unwrap();
    let json: Value = serde_json::from_str(&files.text("service.json")).unwrap();
    assert_eq!(json["cluster"]["secret"], secret.as_str());
    assert_eq!(json["informer"]["disk"]["metric_type"], "reposize");
}

#[test]
fn mismatched_identity_and_key_are_rejected() {
    let (a, b) = (Files::fresh(), Files::fresh());
    let key = |f: &Files| -> Value { serde_json::from_str(&f.text("identity.json")).unwrap() };
    let mixed = json!({"id": key(&a)["id"], "private_key": key(&b)["private_key"]});
    a.put("identity.json", &mixed.to_string());
    let error = a.load(&none()).unwrap_err();
    assert!(
        error.contains("does not belong to the private key"),
        "{error}"
    );
    a.put("identity.json", r#"{"id":"x","private_key":7}"#);
    assert!(
        a.load(&none())
            .unwrap_err()
            .contains("restore the file from a backup")
    );
    let vars = vars(&[
        ("CLUSTER_ID", key(&b)["id"].as_str().unwrap()),
        (
            "CLUSTER_PRIVATEKEY",
            key(&b)["private_key"].as_str().unwrap(),
        ),
    ]);
    assert_eq!(
        a.load(&vars).unwrap().config.identity.peer_id.to_string(),
        key(&b)["id"].as_str().unwrap()
    );
}

#[test]
fn api_libp2p_host_has_separate_key() {
    let (files, other) = (Files::fresh(), Files::fresh());
    let identity: Value = serde_json::from_str(&other.text("identity.json")).unwrap();
    for section in ["restapi", "pinsvcapi"] {
        files.set(&format!("/api/{section}/id"), identity["id"].clone());
        let key = identity["private_key"].clone();
        files.set(&format!("/api/{section}/private_key"), key);
        let listen = json!(["/ip4/127.0.0.1/tcp/0"]);
        files.set(
            &format!("/api/{section}/libp2p_listen_multiaddress"),
            listen,
        );
    }
    let loaded = files.load(&none()).unwrap();
    assert_eq!(loaded.notes, Vec::<String>::new());
    for server in [loaded.config.rest, loaded.config.pinning] {
        let server = server.unwrap();
        let id = identity["id"].as_str().unwrap();
        let host = server.libp2p_identity().unwrap();
        assert_eq!(host.peer_id.to_string(), id);
        assert_eq!(server.libp2p_listen_multiaddress.len(), 1);
    }
    let own: Value = serde_json::from_str(&files.text("identity.json")).unwrap();
    files.set("/api/restapi/id", own["id"].clone());
    let error = files.load(&none()).unwrap_err();
    assert!(
        error.contains("does not belong to the private key"),
        "{error}"
    );
}

#[test]
fn missing_or_invalid_config_error_names_file() {
    let files = Files::default();
    assert_eq!(
        files.load(&none()).unwrap_err(),
        "open /cluster/service.json: no such file or directory"
    );
    let files = Files::fresh();
    for text in ["", "[]", "{\"cluster\":", "\u{0}"] {
        files.put("service.json", text);
        assert!(
            files
                .load(&none())
                .unwrap_err()
                .starts_with("/cluster/service.json: ")
        );
    }
}

#[test]
fn go_raft_config_is_loaded() {
    let files = Files::fresh();
    let key: Value = serde_json::from_str(&files.text("service.json")).unwrap();
    let go = include_str!("testdata/go-1.1.6-raft.json")
        .replace("SECRET", key["cluster"]["secret"].as_str().unwrap());
    files.put("service.json", &go);
    let loaded = files.load(&none()).unwrap();
    assert_eq!(
        loaded.config.raft.wait_for_leader_timeout,
        Duration::from_secs(15)
    );
    assert!(
        loaded.warnings.iter().all(|w| !w.contains("unknown key")),
        "{:?}",
        loaded.warnings
    );
}

#[test]
fn former_raft_profile_is_accepted_without_effect() {
    let files = Files::fresh();
    files.set("/consensus/raft/profile", json!("wan"));
    let loaded = files.load(&none()).unwrap();
    assert_eq!(loaded.warnings, Vec::<String>::new());
    let noted = loaded
        .notes
        .iter()
        .any(|n| n.ends_with(": consensus.raft.profile"));
    assert!(noted, "{:?}", loaded.notes);
}

/// A peer of Go IPFS Cluster with CRDT continues with Raft.
#[test]
fn go_crdt_config_is_loaded_as_raft() {
    let files = Files::fresh();
    let mut json: Value = serde_json::from_str(&files.text("service.json")).unwrap();
    json["consensus"] = json!({"crdt": {
        "cluster_name": "ipfs-cluster", "trusted_peers": ["*"],
        "batching": {"max_batch_size": 0, "max_batch_age": "0s"}, "repair_interval": "1h0m0s",
    }});
    json["datastore"] = json!({"pebble": {"pebble_options": {}}});
    files.put("service.json", &json.to_string());
    let loaded = files.load(&none()).unwrap();
    let noted = loaded.notes.iter().any(|n| n.ends_with(": consensus.crdt"));
    assert!(noted, "{:?}", loaded.notes);
}

#[test]
fn init_with_url_writes_only_source() {
    let files = Files::default();
    let elsewhere = |url: &str| InitOptions {
        source: Some(url.to_owned()),
        ..options(IpfsKind::Http)
    };
    let dir = Path::new(CONFIG_DIR);
    let bad = init(dir, &files, &none(), &elsewhere("a.example/x")).unwrap_err();
    assert!(bad.to_string().contains("http:// or https://"), "{bad}");
    let url = "https://a.example/service.json";
    init(dir, &files, &none(), &elsewhere(url)).unwrap();
    let written: Value = serde_json::from_str(&files.text("service.json")).unwrap();
    assert_eq!(written, json!({"source": url}));
    let found = super::source::read_source(dir, &files).unwrap();
    assert_eq!(found.as_deref(), Some(url));
    assert!(files.load(&none()).is_err());
}

#[test]
fn fetched_config_is_validated_and_cannot_chain() {
    let files = Files::fresh();
    let text = files.text("service.json");
    let fetched = |bytes: &[u8]| {
        let dir = Path::new(CONFIG_DIR);
        let url = "https://a.example/service.json";
        super::load_fetched(dir, &files, &none(), (url, bytes)).map_err(|e| e.to_string())
    };
    assert!(fetched(text.as_bytes()).is_ok());
    let chained = fetched(br#"{"source": "https://b.example"}"#).unwrap_err();
    assert!(
        chained.contains("cannot point to another source"),
        "{chained}"
    );
    assert!(
        fetched(b"<html>")
            .unwrap_err()
            .starts_with("https://a.example/service.json: ")
    );
}

impl Files {
    /// Loads the directory once for each possible length, and with one flipped bit in each byte.
    fn each_damage(
        &self,
        name: &str,
        mut see: impl FnMut(usize, Result<super::LoadedConfig, String>),
    ) {
        let good = self.text(name).into_bytes();
        let path = Path::new(CONFIG_DIR).join(name);
        let cut = (0..good.len()).map(|len| good[..len].to_vec());
        let flipped = (0..good.len()).map(|at| {
            let mut bad = good.clone();
            bad[at] ^= 1 << (at % 8);
            bad
        });
        for (n, bad) in cut.chain(flipped).enumerate() {
            (self as &dyn Disk).write_atomic(&path, &bad).unwrap();
            see(n, self.load(&none()));
        }
    }
}

#[test]
fn damaged_identity_is_rejected_or_unchanged() {
    let files = Files::fresh();
    let good = files.load(&none()).unwrap().config.identity;
    let mut refused = 0;
    files.each_damage("identity.json", |n, loaded| match loaded {
        Ok(loaded) => {
            let found = loaded.config.identity;
            assert_eq!(found.peer_id, good.peer_id, "{n}");
            let key = found.private_key.expose();
            assert_eq!(key, good.private_key.expose(), "{n}");
        }
        Err(e) => {
            assert!(e.starts_with("/cluster/identity.json: "), "{n}: {e}");
            let remedies = ["restore", "correct"];
            assert!(remedies.iter().any(|r| e.contains(r)), "{n}: {e}");
            refused += 1;
        }
    });
    assert!(refused > 100, "{refused}");
}

#[test]
fn damaged_config_is_rejected_warned_or_keeps_secret() {
    let files = Files::fresh();
    let mut refused = 0;
    files.each_damage("service.json", |n, loaded| match loaded {
        Ok(loaded) => {
            // Without a warning, a damaged key name would silently disable the secret.
            let warned = loaded.warnings.iter().any(|w| w.contains("unknown key"));
            assert!(loaded.config.cluster.secret.is_some() || warned, "{n}");
        }
        Err(e) => {
            let (named, _) = e.split_once(": ").unwrap_or_default();
            let key = !named.is_empty() && !named.contains(' ');
            let file = named == "/cluster/service.json";
            assert!(file || key || named.ends_with(')'), "{n}: {e}");
            refused += 1;
        }
    });
    assert!(refused > 1000, "{refused}");
}

#[test]
fn https_node_requires_tcp_address() {
    let files = Files::fresh();
    let set = |node: &str| {
        vars(&[
            ("CLUSTER_IPFSPROXY_NODEHTTPS", "true"),
            ("CLUSTER_IPFSPROXY_NODEMULTIADDRESS", node),
        ])
    };
    let config = files.load(&set("/dns4/a.example/tcp/443")).unwrap().config;
    assert!(config.proxy.unwrap().node_https);
    let error = files.load(&set("/unix/run/kubo.sock")).unwrap_err();
    assert!(
        error.contains("node_https") && error.contains("unix socket"),
        "{error}"
    );
}

#[test]
fn variables_accept_json_and_refuse_its_fragments() {
    let files = Files::fresh();
    let load = |name, text| files.load(&vars(&[(name, text)])).map(|l| l.config);
    for text in [r#"{"group": "a:b,c"}"#, r#"'{"group":"a:b,c"}'"#] {
        let tags = load("CLUSTER_TAGS_TAGS", text).unwrap().tags_informer;
        let expected = [("group".to_owned(), "a:b,c".to_owned())];
        assert_eq!(tags.unwrap().tags, expected.into());
    }
    for text in ["{group:eu}", r#"{"group":"eu""#, r#""group":"eu""#] {
        assert!(load("CLUSTER_TAGS_TAGS", text).is_err(), "{text}");
    }
    let config = load("CLUSTER_RESTAPI_CORSALLOWEDMETHODS", r#"["GET", "POST"]"#);
    assert_eq!(
        config.unwrap().rest.unwrap().cors_allowed_methods,
        ["GET", "POST"]
    );
}
