//! Tests of the keys for the public network, and of their description in
//! `docs/reference/public-network.md`.

use std::fs;

use ipfs_cluster_ipfs::embedded::{PublicNetwork, RoutingType, SwarmSettings};

use super::*;

const SECTION: &str = "/ipfs_connector/embedded";

fn public_network(files: &Files, vars: &EnvVars) -> PublicNetwork {
    match files.load(vars).unwrap().config.ipfs {
        IpfsConnector::Embedded(embedded) => embedded.public_network(),
        IpfsConnector::Http(_) => panic!("not an embedded node"),
    }
}

#[test]
fn file_without_routing_type_stays_private() {
    let files = Files::initialized(IpfsKind::Embedded);
    for section in [json!({}), json!({"Routing.Type": null})] {
        files.set(SECTION, section);
        let public = public_network(&files, &none());
        assert_eq!(public.routing, RoutingType::None);
    }
}

#[test]
fn keys_with_names_of_kubo_are_read() {
    let files = Files::initialized(IpfsKind::Embedded);
    let section = json!({
        "Routing.Type": "dhtclient",
        "Bootstrap": [],
        "Provide.DHT.Interval": "1h",
        "Addresses.Announce": "/dns4/ipfs.example.org/tcp/4001",
        "Swarm.AddrFilters": ["/ip4/10.0.0.0/ipcidr/8"],
        "HTTPRetrieval.Enabled": false,
        "Routing.LoopbackAddressesOnLanDHT": true,
    });
    files.set(SECTION, section);
    assert_eq!(files.load(&none()).unwrap().warnings, Vec::<String>::new());
    let expected = PublicNetwork {
        routing: RoutingType::DhtClient,
        bootstrap: Vec::new(),
        delegated_routers: vec!["https://cid.contact/routing/v1/providers".to_owned()],
        provide: true,
        provide_workers: 16,
        provide_interval: Duration::from_secs(3600),
        announce: vec!["/dns4/ipfs.example.org/tcp/4001".to_owned()],
        address_filters: vec!["/ip4/10.0.0.0/ipcidr/8".to_owned()],
        http_retrieval_workers: 0,
        lan_dht: true,
    };
    assert_eq!(public_network(&files, &none()), expected);
}

#[test]
fn swarm_keys_are_read_and_have_library_defaults() {
    let files = Files::initialized(IpfsKind::Embedded);
    let read = |vars: &EnvVars| match files.load(vars).unwrap().config.ipfs {
        IpfsConnector::Embedded(embedded) => embedded.swarm_settings(),
        IpfsConnector::Http(_) => panic!("not an embedded node"),
    };
    let mut expected = SwarmSettings::default();
    assert_eq!(read(&none()), expected);
    let vars = vars(&[
        ("CLUSTER_EMBEDDED_SWARM_CONNMGR_HIGHWATER", "20"),
        ("CLUSTER_EMBEDDED_SWARM_TRANSPORTS_NETWORK_QUIC", "false"),
        ("CLUSTER_EMBEDDED_SWARM_DISABLENATPORTMAP", "true"),
    ]);
    (expected.high_water, expected.low_water) = (20, 20);
    (expected.quic, expected.upnp) = (false, false);
    assert_eq!(read(&vars), expected);
}

#[test]
fn variables_override_keys_with_dots() {
    let files = Files::initialized(IpfsKind::Embedded);
    let vars = vars(&[
        ("CLUSTER_EMBEDDED_ROUTING_TYPE", "delegated"),
        ("CLUSTER_EMBEDDED_PROVIDE_DHT_INTERVAL", "2h"),
        ("CLUSTER_EMBEDDED_SWARM_ADDRFILTERS", ""),
        ("CLUSTER_EMBEDDED_HTTPRETRIEVAL_NUMWORKERS", "3"),
    ]);
    let public = public_network(&files, &vars);
    assert_eq!(public.routing, RoutingType::Delegated);
    assert_eq!(public.provide_interval, Duration::from_secs(7200));
    assert_eq!(public.address_filters, Vec::<String>::new());
    assert_eq!(public.http_retrieval_workers, 3);
}

#[test]
fn invalid_public_network_keys_are_rejected() {
    for (key, value, expected) in [
        ("Routing.Type", json!("dhtserver"), "\"autoclient\""),
        ("Routing.Type", json!("custom"), "use \"none\""),
        ("Bootstrap", json!(["/ip4/192.0.2.1/tcp/1"]), "/p2p/PEER"),
        (
            "Routing.DelegatedRouters",
            json!(["https://a.example"]),
            "/routing/v1/providers",
        ),
        (
            "Routing.DelegatedRouters",
            json!(vec!["http://a.example/routing/v1/providers"; 9]),
            "at most 8",
        ),
        ("Provide.DHT.Interval", json!("49h"), "up to 48 hours"),
        ("Provide.DHT.Interval", json!("0s"), "up to 48 hours"),
        (
            "Addresses.Announce",
            json!(["/ip4/192.0.2.1/udp/1/quic-v1/webtransport"]),
            "/tcp/4001",
        ),
        (
            "Swarm.AddrFilters",
            json!(["/ip4/10.0.0.0/ipcidr/33"]),
            "/ipcidr/8",
        ),
        ("Swarm.AddrFilters", json!(["/ip4/10.0.0.0"]), "/ipcidr/8"),
        ("HTTPRetrieval.NumWorkers", json!(0), "above 0"),
        ("Swarm.ConnMgr.Type", json!("auto"), "\"basic\""),
        ("Swarm.ConnMgr.HighWater", json!(0), "from 1"),
        (
            "Swarm.RelayClient.StaticRelays",
            json!(["/ip4/192.0.2.1/tcp/1"]),
            "/p2p/PEER",
        ),
    ] {
        let files = Files::initialized(IpfsKind::Embedded);
        files.set(&format!("{SECTION}/{key}"), value);
        let error = files.load(&none()).unwrap_err();
        let start = format!("ipfs_connector.embedded.{key}: invalid value");
        assert!(error.starts_with(&start), "{error}");
        assert!(error.contains(expected), "{error}");
    }
}

/// Returns the code blocks of `docs/reference/public-network.md` in a language.
fn documented_blocks(language: &str) -> Vec<String> {
    let page = documentation();
    let start = format!("```{language}\n");
    let blocks = page.split(&start).skip(1);
    let blocks = blocks.map(|rest| rest.split("```").next().unwrap().to_owned());
    blocks.collect()
}

fn documentation() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/public-network.md");
    fs::read_to_string(path).unwrap()
}

#[test]
fn documented_sections_are_valid() {
    let blocks = documented_blocks("json");
    assert_eq!(blocks.len(), 2);
    for (block, announces) in blocks.iter().zip([false, true]) {
        let files = Files::initialized(IpfsKind::Embedded);
        files.set(SECTION, serde_json::from_str(block).unwrap());
        assert_eq!(files.load(&none()).unwrap().warnings, Vec::<String>::new());
        assert_eq!(public_network(&files, &none()).announces(), announces);
    }
}

#[test]
fn documented_routing_types_announce_as_described() {
    let page = documentation();
    let (_, table) = page.split_once("| announces pins |\n").unwrap();
    let rows = table.lines().skip(1).take_while(|line| !line.is_empty());
    let mut types = 0;
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let vars = vars(&[("CLUSTER_EMBEDDED_ROUTING_TYPE", cells[1].trim_matches('`'))]);
        let public = public_network(&Files::initialized(IpfsKind::Embedded), &vars);
        let expected = if public.announces() { "yes" } else { "no" };
        assert_eq!(cells[3], expected, "{row}");
        types += 1;
    }
    assert_eq!(types, 4);
}

#[test]
fn documented_defaults_are_correct() {
    let public = public_network(&Files::initialized(IpfsKind::Embedded), &none());
    let lists = documented_blocks("text");
    for (list, expected) in lists.iter().zip([public.bootstrap, public.address_filters]) {
        assert_eq!(list.lines().collect::<Vec<_>>(), expected);
    }
    assert_eq!(lists.len(), 2);
    let hours = public.provide_interval.as_secs() / 3600;
    assert!(documentation().contains(&format!("announces each pin every {hours} hours")));
}
