//! Tests with programs of others: clients of the APIs, a browser, and other IPFS implementations.
//!
//! `tests/peers/install` installs the programs. Tests without their program are ignored. If
//! `REQUIRE_FOREIGN_PEERS` is set, they fail, except those with an [`OPTIONAL`] file.

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod acme;
mod acme_proxy;
mod announcements;
mod clients;
mod console;
mod corrupt;
mod export;
mod files;
mod followers;
mod foreign;
mod generators;
mod https;
mod import;
mod js_ipfs;
mod kubo;
mod kubo_cli;
mod kubo_unixfs;
mod late_requests;
mod libkubo;
mod lost_blocks;
mod names;
mod namespaces;
mod nat;
mod nginx;
mod origins;
mod pebble;
mod public_network;
mod replace_kubo;
mod stores;
mod tenants;
mod unixfs_importer;
mod uploads;
mod verify;
mod website;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use bytes::Bytes;
use futures::TryStreamExt;
use ipfs_cluster_ipfs::{
    IpfsNode, NodePinRequest,
    embedded::{self, Embedded, EmbeddedConfig},
};
use ipfs_cluster_protocol::{content::options::ImportOptions, id::Cid, pin::PinMode};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::{
    import_file, run_test,
    util::{cores, repository},
};
use libtest_mimic::{Arguments, Trial};

const BROWSER: &str = "tests/peers/browser/node_modules";
const HTTP_CLIENTS: &str = "tests/peers/http-clients/node_modules";
const PINNING_COMPLIANCE: &str = "tests/peers/pinning-compliance/node_modules";
const JS_IPFS: &str = "tests/peers/js-ipfs/node_modules";
const HELIA: &str = "tests/peers/helia/node_modules";
const UNIXFS_IMPORTER: &str = "tests/peers/unixfs-importer/node_modules";
const VERIFIED_FETCH: &str = "target/peers/verified-fetch/dist/index.min.js";
const PEBBLE: &str = "target/peers/pebble/pebble";
const PYTHON: &str = "target/peers/py/bin/python";
/// Current version of Kubo. Its installation requires micromamba or conda.
const KUBO: &str = "target/peers/kubo/bin/ipfs";
/// Files that some machines cannot have.
const OPTIONAL: [&str; 7] = [
    generators::HUGO,
    tenants::GO_CTL,
    import::GO_CLUSTER,
    KUBO,
    names::FAKETIME,
    namespaces::NAMESPACES,
    namespaces::UPNP,
];

/// Tests that need the address 127.0.0.2, or file names that are not UTF-8.
const LINUX_ONLY: [&str; 3] = [
    "website_survives_deployment_and_failures",
    "ipfs_commands_match_kubo",
    "rare_unixfs_matches_kubo",
];

/// Name, required file, and function of each test.
const TESTS: &[(&str, &str, fn())] = &[
    ("javascript_clients", HTTP_CLIENTS, clients::javascript),
    ("python_clients", PYTHON, clients::python),
    (
        "schemathesis_finds_no_api_violations",
        PYTHON,
        clients::schemathesis,
    ),
    (
        "pinning_service_passes_compliance_suite",
        PINNING_COMPLIANCE,
        clients::pinning_compliance,
    ),
    (
        "two_tenants_pass_compliance_suite",
        PINNING_COMPLIANCE,
        tenants::compliance,
    ),
    (
        "tenant_pins_with_ipfs_pin_remote",
        KUBO,
        tenants::pin_remote,
    ),
    (
        "follower_shares_kubo_with_its_user",
        KUBO,
        followers::share_kubo,
    ),
    (
        "catalog_measures_pins_of_kubo",
        KUBO,
        followers::measure_migrated_pins,
    ),
    (
        "tenant_reads_own_pins_from_kubo",
        KUBO,
        tenants::reads_from_kubo,
    ),
    (
        "emptied_trash_warns_of_kubo",
        KUBO,
        tenants::emptied_trash_warns_of_kubo,
    ),
    (
        "files_and_keys_of_kubo_are_reported",
        KUBO,
        tenants::files_and_keys_of_kubo_are_reported,
    ),
    (
        "linked_upload_survives_collection_of_kubo",
        KUBO,
        files::linked_upload_survives_collection,
    ),
    ("tenant_uses_go_ctl", tenants::GO_CTL, tenants::go_ctl),
    (
        "application_uploads_with_link",
        BROWSER,
        tenants::application,
    ),
    (
        "generated_clients_work_for_tenant",
        tenants::GENERATOR,
        tenants::generated_clients,
    ),
    ("tenant_signs_in_to_console", BROWSER, tenants::console),
    ("console_manages_pins", BROWSER, console::pins),
    (
        "console_shows_lost_peer_and_repair",
        BROWSER,
        console::peers,
    ),
    ("console_browses_files", BROWSER, console::files),
    ("console_uploads_only_on_purpose", BROWSER, console::uploads),
    ("console_sorts_and_edits_pins", BROWSER, console::list),
    ("console_manages_names_and_rules", BROWSER, console::names),
    ("console_publishes_catalogs", BROWSER, console::catalogs),
    ("console_restores_removed_pins", BROWSER, console::trash),
    ("console_lists_folders", BROWSER, console::folders),
    ("console_requires_login", BROWSER, console::login),
    ("console_deploys_sites", BROWSER, console::sites),
    (
        "website_survives_deployment_and_failures",
        BROWSER,
        website::survive_deployment_and_failures,
    ),
    ("site_from_vite_works", generators::VITE, generators::vite),
    (
        "site_from_mkdocs_works",
        generators::MKDOCS,
        generators::mkdocs,
    ),
    ("site_from_hugo_works", generators::HUGO, generators::hugo),
    (
        "js_ipfs_exchanges_blocks_with_embedded_node",
        JS_IPFS,
        js_ipfs::exchange_blocks,
    ),
    (
        "user_pins_on_js_ipfs_survive",
        JS_IPFS,
        js_ipfs::keep_user_pins,
    ),
    (
        "file_cids_match_js_ipfs",
        JS_IPFS,
        js_ipfs::compare_file_cids,
    ),
    (
        "root_cids_match_js_importer",
        UNIXFS_IMPORTER,
        unixfs_importer::compare_root_cids,
    ),
    (
        "digests_match_noble_hashes",
        UNIXFS_IMPORTER,
        unixfs_importer::compare_digests,
    ),
    (
        "damaged_copy_on_kubo_is_repaired",
        KUBO,
        verify::repair_kubo,
    ),
    (
        "old_versions_stay_while_the_node_of_the_newest_is_dead",
        KUBO,
        verify::versions_without_node,
    ),
    (
        "verify_fails_while_a_pin_waits_for_its_minimum",
        KUBO,
        verify::pending_minimum,
    ),
    (
        "killed_get_leaves_a_marked_directory",
        KUBO,
        verify::killed_get,
    ),
    (
        "upload_restores_a_block_that_kubo_dropped",
        KUBO,
        verify::restore_dropped_block,
    ),
    (
        "upload_completes_a_waiting_pin_of_kubo",
        KUBO,
        uploads::complete_waiting_pin,
    ),
    (
        "upload_of_another_cid_completes_a_waiting_pin_of_kubo",
        KUBO,
        uploads::complete_pin_of_other_cid,
    ),
    (
        "collection_of_kubo_keeps_the_rest_of_an_incomplete_pin",
        KUBO,
        uploads::collect_around_incomplete_pin,
    ),
    (
        "collection_of_kubo_keeps_the_blocks_below_a_lost_one",
        KUBO,
        lost_blocks::collect_after_lost_link,
    ),
    (
        "backup_reveals_a_root_that_kubo_has_lost",
        KUBO,
        lost_blocks::back_up_without_root,
    ),
    (
        "read_backup_or_collection_reveals_a_leaf_that_kubo_has_lost",
        KUBO,
        lost_blocks::read_without_leaf,
    ),
    (
        "status_tells_that_a_pin_may_share_a_lost_leaf",
        KUBO,
        lost_blocks::status_after_shared_damage,
    ),
    (
        "late_unpin_has_no_effect_on_kubo",
        KUBO,
        late_requests::late_unpin_has_no_effect,
    ),
    (
        "failed_unpin_on_kubo_is_reported",
        KUBO,
        late_requests::failed_unpin_is_reported,
    ),
    (
        "copy_on_silent_kubo_is_not_pinned",
        KUBO,
        late_requests::copy_on_silent_node_is_not_pinned,
    ),
    (
        "late_pin_on_kubo_removes_no_pin",
        KUBO,
        late_requests::late_pin_removes_no_pin,
    ),
    (
        "late_direct_pin_on_kubo_replaces_no_pin",
        KUBO,
        late_requests::late_direct_pin_replaces_no_pin,
    ),
    (
        "failed_request_reveals_a_dead_kubo",
        KUBO,
        late_requests::failed_request_reveals_a_dead_node,
    ),
    (
        "leftover_guard_in_kubo_is_no_content",
        KUBO,
        late_requests::leftover_guard_is_no_content,
    ),
    (
        "direct_pin_on_kubo_becomes_recursive",
        KUBO,
        late_requests::direct_pin_becomes_recursive,
    ),
    (
        "status_of_a_sharded_root_names_a_lost_shard",
        KUBO,
        lost_blocks::status_of_lost_shard,
    ),
    (
        "failed_fetch_reveals_a_leaf_that_kubo_has_lost",
        KUBO,
        lost_blocks::fetch_without_leaf,
    ),
    (
        "failed_fetch_lets_kubo_read_a_whole_copy_once",
        KUBO,
        lost_blocks::fetch_without_connection,
    ),
    (
        "failed_fetch_repeats_a_broken_read_of_kubo",
        KUBO,
        lost_blocks::fetch_with_broken_reads,
    ),
    (
        "release_needs_a_new_hash_after_shared_damage_in_kubo",
        KUBO,
        lost_blocks::release_after_shared_damage,
    ),
    (
        "removal_needs_a_new_hash_after_damage_in_kubo",
        KUBO,
        lost_blocks::removal_after_damage,
    ),
    (
        "corrupt_block_of_kubo_is_hashed_on_other_peers",
        KUBO,
        lost_blocks::corrupt_on_both_holders,
    ),
    (
        "verify_repairs_kubo_from_another_pin",
        KUBO,
        lost_blocks::verify_with_leaf_in_other_pin,
    ),
    (
        "dry_run_and_overview_tell_a_lost_pin_of_kubo_from_others",
        KUBO,
        lost_blocks::reports_next_to_lost_pin,
    ),
    (
        "collection_of_kubo_keeps_a_lost_copy_next_to_a_damaged_one",
        KUBO,
        lost_blocks::collect_next_to_damaged_copy,
    ),
    (
        "collection_of_kubo_keeps_a_released_copy_while_its_holder_is_lost",
        KUBO,
        lost_blocks::collect_on_former_holder,
    ),
    (
        "collection_of_kubo_keeps_an_interrupted_pin_whose_root_is_lost",
        KUBO,
        lost_blocks::collect_with_interrupted_pin,
    ),
    (
        "huge_block_of_kubo_is_hashed_by_the_peer",
        KUBO,
        corrupt::follow_huge_block,
    ),
    (
        "pin_of_kubo_waits_for_an_abandoned_request",
        KUBO,
        uploads::wait_for_abandoned_request,
    ),
    (
        "read_of_a_corrupt_block_of_kubo_starts_a_verification",
        KUBO,
        corrupt::verify_after_corrupt_read,
    ),
    (
        "new_pin_with_a_corrupt_block_of_kubo_is_damaged",
        KUBO,
        corrupt::hash_new_pin,
    ),
    (
        "running_pin_with_a_dropped_block_of_kubo_is_damaged",
        KUBO,
        corrupt::hash_running_pin,
    ),
    (
        "pin_that_only_kubo_can_read_succeeds_after_the_drop",
        KUBO,
        corrupt::pin_huge_block,
    ),
    (
        "read_through_another_peer_finds_a_corrupt_block_of_kubo",
        KUBO,
        corrupt::read_through_other_peer,
    ),
    (
        "collection_keeps_the_only_copy_whose_pin_kubo_has_lost",
        KUBO,
        lost_blocks::collect_after_lost_pin,
    ),
    (
        "collection_of_kubo_keeps_whole_content_of_a_failed_pin",
        KUBO,
        uploads::collect_before_whole_pin,
    ),
    (
        "update_of_a_pin_with_a_dropped_block_of_kubo_is_not_pinned",
        KUBO,
        corrupt::update_damaged_pin,
    ),
    (
        "proxy_hashes_the_reads_of_kubo",
        KUBO,
        verify::hash_reads_of_proxy,
    ),
    (
        "waiting_pin_of_kubo_gives_way_to_a_collection",
        KUBO,
        uploads::collect_despite_waiting_pin,
    ),
    (
        "proxy_names_a_corrupt_link_of_kubo",
        KUBO,
        verify::name_corrupt_links,
    ),
    ("paths_through_kubo_are_hashed", KUBO, verify::hash_paths),
    (
        "kubo_that_hashes_no_reads_is_reported",
        KUBO,
        verify::report_unhashed_reads,
    ),
    (
        "pins_of_dead_kubo_get_other_holders",
        KUBO,
        stores::one_of_three_dies,
    ),
    ("empty_kubo_counts_as_no_copy", KUBO, stores::returns_empty),
    (
        "upload_replaces_damaged_block_of_kubo",
        KUBO,
        stores::upload_over_damaged_block,
    ),
    ("file_cids_match_kubo", PYTHON, libkubo::compare_file_cids),
    (
        "kubo_exchanges_blocks_with_embedded_node",
        PYTHON,
        libkubo::exchange_blocks,
    ),
    (
        "kubo_and_cluster_exchange_files_through_dht",
        PYTHON,
        public_network::kubo_in_dht,
    ),
    (
        "helia_and_cluster_exchange_files_through_dht",
        HELIA,
        public_network::helia_in_dht,
    ),
    (
        "helia_finds_pins_through_routing_api",
        HELIA,
        public_network::helia_uses_routing_api,
    ),
    ("ipfs_commands_match_kubo", KUBO, kubo_cli::compare_output),
    (
        "rare_unixfs_matches_kubo",
        KUBO,
        kubo_unixfs::compare_responses,
    ),
    (
        "cid_profile_matches_kubo",
        KUBO,
        kubo_unixfs::compare_profile,
    ),
    ("export_is_read_by_kubo", KUBO, export::kubo_reads_export),
    ("pins_of_kubo_are_imported", KUBO, import::kubo_pins),
    (
        "pins_of_go_cluster_are_imported",
        import::GO_CLUSTER,
        import::go_cluster_pins,
    ),
    (
        "kubo_finds_pins_through_routing_api",
        KUBO,
        public_network::kubo_uses_routing_api,
    ),
    (
        "cluster_finds_files_through_kubo_router",
        KUBO,
        public_network::search_through_kubo,
    ),
    (
        "https_serves_verified_fetch_despite_dead_provider",
        VERIFIED_FETCH,
        https::verified_fetch,
    ),
    (
        "name_outlives_peer_and_record",
        names::FAKETIME,
        names::name_outlives_peer_and_record,
    ),
    (
        "name_of_kubo_is_kept_and_taken_over",
        KUBO,
        names::keep_and_take_over_name_of_kubo,
    ),
    (
        "name_commands_work_through_proxy",
        KUBO,
        names::commands_work_through_proxy,
    ),
    (
        "peer_with_kubo_has_names_and_rules",
        KUBO,
        names::peer_with_kubo_has_names_and_rules,
    ),
    (
        "bitswap_refuses_denied_blocks",
        KUBO,
        names::bitswap_refuses_denied_blocks,
    ),
    (
        "kubo_finds_two_announcing_peers",
        KUBO,
        announcements::two_providers,
    ),
    (
        "others_announce_pins_of_lost_peer",
        KUBO,
        announcements::takeover,
    ),
    (
        "remaining_holder_announces_pins",
        KUBO,
        announcements::remaining_holder_announces,
    ),
    (
        "peers_announce_without_entry_point",
        KUBO,
        announcements::lost_entry_point,
    ),
    (
        "pin_arrives_over_secure_websocket",
        KUBO,
        public_network::secure_websocket,
    ),
    (
        "peer_fetches_whatever_kubo_fetches",
        namespaces::NAMESPACES,
        nat::fetch_like_kubo,
    ),
    (
        "kubo_fetches_from_peer_behind_nat",
        namespaces::NAMESPACES,
        nat::kubo_fetches_through_nat,
    ),
    (
        "followers_work_behind_nat",
        namespaces::NAMESPACES,
        nat::follow,
    ),
    (
        "kubo_fetches_over_quic_and_upnp",
        namespaces::UPNP,
        nat::kubo_fetches_directly,
    ),
    (
        "origin_gateway_serves_both_nodes",
        KUBO,
        origins::both_nodes_fetch_from_gateway,
    ),
    (
        "origin_reaches_running_fetch_of_both_nodes",
        KUBO,
        origins::fetch_with_some_blocks_takes_a_new_origin,
    ),
    (
        "origin_of_second_import_replaces_wrong_bytes",
        KUBO,
        origins::new_origin_replaces_wrong_bytes,
    ),
    (
        "replaced_kubo_can_be_deleted",
        KUBO,
        replace_kubo::content_outlives_kubo,
    ),
    (
        "replaced_kubo_with_incomplete_pin_needs_force",
        KUBO,
        replace_kubo::incomplete_pin_needs_force,
    ),
    (
        "replaced_kubo_by_edit_is_refused",
        KUBO,
        replace_kubo::edited_config_is_refused,
    ),
    (
        "replaced_kubo_without_pins_needs_no_command",
        KUBO,
        replace_kubo::peer_without_pins_switches_freely,
    ),
    (
        "replaced_kubo_needs_import_of_go_state",
        KUBO,
        replace_kubo::go_state_needs_import,
    ),
    (
        "replaced_kubo_of_earlier_version_is_checked",
        KUBO,
        replace_kubo::state_of_earlier_version_is_read,
    ),
    ("https_serves_kubo_with_http2", KUBO, https::kubo),
    (
        "acme_renews_after_ordering_peer_dies",
        PEBBLE,
        acme::renewal,
    ),
    (
        "large_upload_passes_nginx",
        nginx::NGINX,
        nginx::large_upload,
    ),
    ("errors_pass_nginx", nginx::NGINX, nginx::errors),
    ("refusal_passes_nginx", nginx::NGINX, nginx::refusal),
    (
        "collection_of_kubo_fails_running_upload",
        KUBO,
        uploads::collection_during_upload,
    ),
    (
        "upload_repeats_blocks_that_kubo_has_collected",
        KUBO,
        uploads::collected_blocks_are_sent_again,
    ),
    (
        "failed_upload_of_version_ends_with_an_unpin",
        KUBO,
        uploads::failed_version_ends_with_an_unpin,
    ),
    ("acme_secures_new_sites", PEBBLE, acme::sites),
    ("acme_reports_failures_and_recovers", PEBBLE, acme::failures),
    (
        "acme_replaces_revoked_certificate",
        PEBBLE,
        acme::revocation,
    ),
    (
        "acme_errors_cost_no_certificate",
        PEBBLE,
        acme::passing_errors,
    ),
    ("acme_waits_for_rate_limit", PEBBLE, acme::rate_limit),
    (
        "acme_renews_without_renewal_information",
        PEBBLE,
        acme::without_renewal_information,
    ),
    ("acme_crash_costs_no_certificate", PEBBLE, acme::crash),
    (
        "acme_disk_errors_cost_no_certificate",
        PEBBLE,
        acme::disk_errors,
    ),
];

fn main() -> ExitCode {
    let required = std::env::var_os("REQUIRE_FOREIGN_PEERS").is_some();
    let trial = |(name, file, test): (&str, &'static str, fn())| {
        let installed = repository().join(file).exists();
        let run = move || {
            assert!(installed, "{file} is missing; run tests/peers/install");
            test();
            Ok(())
        };
        if cfg!(not(target_os = "linux")) && LINUX_ONLY.contains(&name) {
            return Trial::test(name, run)
                .with_kind("requires Linux")
                .with_ignored_flag(true);
        }
        Trial::test(name, run)
            .with_ignored_flag(!installed && (!required || OPTIONAL.contains(&file)))
    };
    let trials = TESTS.iter().copied().map(trial).collect();
    let mut arguments = Arguments::from_args();
    // Most tests wait for timers, but browsers and Node.js need much of a core to start.
    arguments.test_threads.get_or_insert(2 * cores());
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Returns a file in `tests/peers`.
fn script(path: &str) -> PathBuf {
    repository().join("tests/peers").join(path)
}

async fn embedded_node(dir: &Path) -> Arc<Embedded> {
    let config = EmbeddedConfig::on_loopback(dir);
    embedded::start(config, &real::env()).await.unwrap()
}

/// Adds a file to the embedded node.
async fn add(node: &Embedded, data: &Bytes) -> Cid {
    let (root, blocks) = import_file(data, &ImportOptions::default());
    node.block_put(blocks).await.unwrap();
    root.cid
}

async fn pin(node: &dyn IpfsNode, cid: Cid) {
    let request = NodePinRequest::new(cid, PinMode::Recursive, "name");
    node.pin(request, Box::new(|_| {})).await.unwrap();
}

async fn read(node: &dyn IpfsNode, cid: Cid) -> Vec<u8> {
    let pieces = node.cat(format!("/ipfs/{cid}")).await.unwrap();
    let pieces: Vec<Bytes> = pieces.try_collect().await.unwrap();
    pieces.concat()
}
