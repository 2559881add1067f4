//! End-to-end tests with real processes.

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod archives;
mod bulk;
mod capacity;
mod catalogs;
mod claims;
mod client;
mod command_line;
mod conformance;
mod content;
mod copied_machines;
mod crash_content;
mod dag_import;
mod damage;
mod deny;
mod dev;
mod divergence;
mod dnslink;
mod doctor;
mod documentation;
mod edits;
mod events;
mod explain;
mod export;
mod files;
mod folders;
mod followers;
mod formation;
mod full_disk;
mod handwritten;
mod hints;
mod hostile_clients;
mod hostile_ipfs_peers;
mod hostile_memory;
mod hostile_peers;
mod hostile_providers;
mod https;
mod import;
mod ipfs_api;
mod kept_content;
mod lagging_peers;
mod leader_crash;
mod links;
mod lists;
mod loss;
mod maintenance;
mod membership;
mod names;
mod notifications;
mod older_runs;
mod operations;
mod origins;
mod other_cluster;
mod overview;
mod owners;
mod partition;
mod paths;
mod pin_files;
mod pins;
mod placement;
mod previews;
mod public_network;
mod records;
mod recover;
mod repair;
mod restart;
mod service;
mod several_names;
mod sharded;
mod site_rules;
mod sites;
mod sizes;
mod slow_links;
mod startup_errors;
mod stored_data;
mod stores;
mod tenants;
mod terminal;
mod timing;
mod traces;
mod trash;
mod unfinished_restores;
mod uploads;
mod user_pins;
mod verify;
mod versions;

use ipfs_cluster_tests::{Cluster, Peer, cluster::loopback_env, run_test};

/// Adds a file. Returns its root CID.
async fn add(peer: &Peer, query: &str, bytes: &[u8]) -> String {
    ipfs_cluster_tests::http::add(peer.rest_port(), query, bytes).await
}

/// Returns the content of a CID, read through the IPFS node of a peer.
async fn cat(peer: &Peer, cid: &str) -> Vec<u8> {
    let path = format!("/api/v0/cat?arg={cid}");
    let response = ipfs_cluster_tests::http::request(peer.proxy_port(), "POST", &path);
    let response = response.await.unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    response.body
}

fn id(cluster: &Cluster, peer: usize) -> String {
    cluster.peers[peer].addresses().id.clone()
}

/// Creates a peer without starting it.
fn single_peer(dir: &std::path::Path) -> Peer {
    Peer::init("single", dir, loopback_env("single"))
}

/// Returns the JSON response of a GET request.
async fn get(peer: &Peer, path: &str) -> serde_json::Value {
    let response = peer.request("GET", path).await.unwrap();
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json().unwrap()
}

/// Waits until a peer reports a problem.
async fn until_problem(peer: &Peer, code: &str) {
    peer.wait_for_ctl(&["--enc", "json", "overview"], &format!("\"{code}\""))
        .await;
}
