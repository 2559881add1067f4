//! Replays the recorded logs of the versions whose data must stay readable.
//!
//! A member of another version applies the same entries, and compares the hash of its state with
//! the others.

use std::collections::BTreeSet;

use crate::{
    command::{
        CommandBatch, ENTRY_FORMAT, FEATURE_LEVEL_MAX, LEVEL_CLAIMS, LEVEL_RETENTION,
        LEVEL_REVISIONS, Outcome,
    },
    id::LogIndex,
    limits::ENTRY_BYTES_MAX,
    state::{EntryResult, MemoryState, apply, check_invariants},
};

/// Log with one entry per line: index, state hash after the entry, and encoded commands.
const LOG: &str = include_str!("log-0.2.0.txt");

#[test]
fn recorded_log_leads_to_recorded_hashes() {
    check_log(LOG);
}

/// The first log has no tokens, websites, names and rules.
#[test]
fn recorded_changes_of_records_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-9.txt"));
}

/// The log starts below the level of claims, and mixes all owners afterwards.
#[test]
fn recorded_claims_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-11.txt"));
}

#[test]
fn recorded_tenants_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-14.txt"));
}

#[test]
fn recorded_growth_leads_to_recorded_hashes() {
    check_log(include_str!("log-level-15.txt"));
}

#[test]
fn recorded_trash_leads_to_recorded_hashes() {
    check_log(include_str!("log-level-16.txt"));
}

#[test]
fn recorded_salvage_leads_to_recorded_hashes() {
    check_log(include_str!("log-level-17.txt"));
}

#[test]
fn recorded_folders_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-18.txt"));
}

#[test]
fn recorded_files_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-19.txt"));
}

#[test]
fn recorded_links_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-20.txt"));
}

#[test]
fn recorded_versions_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-21.txt"));
}

#[test]
fn recorded_revisions_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-22.txt"));
}

#[test]
fn recorded_restores_lead_to_recorded_hashes() {
    check_log(include_str!("log-level-23.txt"));
}

#[test]
fn recorded_retention_leads_to_recorded_hashes() {
    check_log(include_str!("log-level-24.txt"));
}

/// A new level needs a further log, whose test takes over the assertion.
#[test]
fn highest_level_has_a_recorded_log() {
    let levels = check_log(include_str!("log-level-25.txt"));
    let has_command = |level: &u32| ![LEVEL_REVISIONS, LEVEL_RETENTION].contains(level);
    for level in (LEVEL_CLAIMS..=FEATURE_LEVEL_MAX).filter(has_command) {
        assert!(
            levels.contains(&level),
            "no recorded command has feature level {level}; see \"Stay compatible\" in CONTRIBUTING.md"
        );
    }
}

/// Returns the feature levels of the commands that the state machine has accepted.
fn check_log(log: &str) -> BTreeSet<u32> {
    let mut levels = BTreeSet::new();
    let mut state = MemoryState::default();
    for line in log.lines() {
        let [index, hash, bytes] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("not an entry: {line}");
        };
        let bytes = hex::decode(bytes).unwrap();
        let entry: CommandBatch = ENTRY_FORMAT.decode(&bytes, ENTRY_BYTES_MAX).unwrap();
        assert_eq!(hex::encode(ENTRY_FORMAT.encode(&entry)), hex::encode(bytes));
        let applied = apply(&mut state, LogIndex(index.parse().unwrap()), &entry).unwrap();
        assert_eq!(format!("{:016x}", applied.hash), hash, "entry {index}");
        for (sent, outcome) in entry.commands.iter().zip(&applied.outcomes) {
            if matches!(outcome, Outcome::Applied { .. }) {
                levels.insert(sent.command.feature_level());
            }
        }
    }
    check_invariants(&state).unwrap();
    levels
}

/// Replays a random log with all commands. With `RECORD_LOG=FILE`, the test also records the log as
/// the fixture of a new version. The logs of released versions never change.
#[test]
fn random_log_replays_to_equal_hashes() {
    replay(super::random::full_log(), "RECORD_LOG");
}

/// Replays a random log in which all owners claim pins, and records it with `RECORD_CLAIMS_LOG=FILE`.
#[test]
fn random_log_of_claims_replays_to_equal_hashes() {
    replay(super::claims::random::long_log(), "RECORD_CLAIMS_LOG");
}

/// Replays a random log at the highest level, and records it with `RECORD_LEVEL_LOG=FILE`.
#[test]
fn log_of_highest_level_replays_to_equal_hashes() {
    replay(super::claims::mixed::log(), "RECORD_LEVEL_LOG");
}

fn replay(entries: Vec<(CommandBatch, EntryResult)>, path_variable: &str) {
    let lines = entries.into_iter().map(|(entry, applied)| {
        let bytes = hex::encode(ENTRY_FORMAT.encode(&entry));
        format!("{} {:016x} {bytes}\n", applied.index, applied.hash)
    });
    let log: String = lines.collect();
    check_log(&log);
    if let Some(path) = std::env::var_os(path_variable) {
        std::fs::write(path, log).unwrap();
    }
}
