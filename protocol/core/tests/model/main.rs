//! Random and exemplary runs of the pure core: state machine, placement, repair, reconciler and
//! status tables in one closed loop, without async code, network and disk.
//!
//! ```text
//!  users, expiry, members ─▶ placement in the current state ─┐
//!  repair: pause, plan, confirm, release ────────────────────┼─▶ queue: delays, losses, repetitions
//!  tracker: desired, observed, next_action ─▶ IPFS pins ─────┘        │
//!                     │                                               ▼
//!                     └─▶ status tables: deltas, digests, pages    apply ─▶ state ─▶ rules
//! ```
//!
//! `rules` checks each applied command against its own, much simpler account of the pins. After
//! each 4,000 steps, the cluster must converge. `MODEL_STEPS=1000000` runs more steps per seed, and
//! `MODEL_SEED=7` only this seed.

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod balance;
mod cluster;
mod converge;
mod leader;
mod repair;
mod rules;
mod tables;
mod tracker;

use ipfs_cluster_core::mutation::{Mutation, inject};

use self::cluster::ModelCluster;

/// Property that does not hold.
#[derive(Debug, PartialEq, Eq)]
struct Violation {
    property: &'static str,
    message: String,
}

type Checked = Result<(), Violation>;

fn violated(property: &'static str, message: String) -> Violation {
    Violation { property, message }
}

/// Runs random steps until a property is violated. Returns the number of applied commands.
fn run(seed: u64, steps: u64) -> Result<u64, Violation> {
    let mut cluster = ModelCluster::new(seed)?;
    for step in 0..steps {
        cluster.step(step).map_err(|violation| {
            let message = format!("seed {seed}, step {step}: {}", violation.message);
            Violation {
                message,
                ..violation
            }
        })?;
    }
    Ok(cluster.rules.applied_count())
}

#[test]
fn random_steps_cause_no_violation() {
    let configured = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    let steps = configured("MODEL_STEPS").unwrap_or(12_000);
    let seeds = configured("MODEL_SEED").map_or(0..4, |seed| seed..seed + 1);
    for seed in seeds {
        assert!(run(seed, steps).unwrap() > steps / 6, "seed {seed}");
    }
}

#[test]
fn seed_determines_the_run() {
    assert_eq!(run(9, 3_000), run(9, 3_000));
    assert_ne!(run(9, 3_000), run(10, 3_000));
}

#[test]
fn injected_bugs_are_detected() {
    for (bug, property) in [
        (Mutation::LogTimeNotMonotonic, "log-time-monotonic"),
        (Mutation::ApplyWithoutIfRev, "no-stale-decision"),
        (Mutation::RepeatAppliedTwice, "applied-once-per-session"),
        (Mutation::StaleSetEntry, "state-consistent"),
        (Mutation::ExpiryWithoutClockCheck, "no-early-expiry"),
        (Mutation::RepairWithoutGuard, "repair-guard-respected"),
        (Mutation::DeltaDroppedWithoutDigest, "status-tables-equal"),
    ] {
        inject(Some(bug));
        let result = run(1, 30_000);
        inject(None);
        assert_eq!(result.map_err(|v| v.property), Err(property), "{bug:?}");
    }
}
