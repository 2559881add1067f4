//! Runs each scenario of `simulator/scenarios/`, and tests that it detects the injected bugs in
//! `finds`.

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

use std::process::Command;

use ipfs_cluster_sim::{
    interpose::SUPPORTED,
    scenario::{Detection, Scenario, WorkLimits},
};
use libtest_mimic::{Arguments, Failed, Trial};

/// Number of seeds whose median must be within the `work_limits` of a scenario.
const COST_SEEDS: usize = 5;

/// Runs a scenario. Returns the output, as an error if a property is violated.
fn run(scenario: &str, seed: u64, bug: Option<&str>) -> Result<String, String> {
    let output = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-sim").unwrap())
        .args(["run", scenario, "--seed", &seed.to_string()])
        .args(bug.iter().flat_map(|name| ["--bug", name]))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    if output.status.success() && text.trim_end().ends_with("ok") {
        return Ok(text.into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(format!("{errors}{}", text.trim_end()))
}

fn passes(scenario: &str, seed: u64) -> Result<(), Failed> {
    run(scenario, seed, None)?;
    Ok(())
}

/// Tests the median of each count. Any change of the peers draws other random numbers, so the counts of
/// one seed also change without a cause.
fn median_is_within(scenario: &str, first_seed: u64, limits: &WorkLimits) -> Result<(), Failed> {
    let mut outputs = Vec::new();
    for seed in (first_seed..).take(COST_SEEDS) {
        outputs.push(match run(scenario, seed, None) {
            Err(output) if output.ends_with("VIOLATED work-limited") => output,
            result => result?,
        });
    }
    for (name, limit) in [
        ("disk writes", limits.disk_writes),
        ("disk syncs", limits.disk_syncs),
        ("packets", limits.packets),
    ] {
        let mut counts = Vec::from_iter(outputs.iter().map(|output| {
            let (before, _) = output
                .split_once(&format!(" of at most {limit} {name}"))
                .unwrap();
            before.rsplit(' ').next().unwrap().parse::<u64>().unwrap()
        }));
        counts.sort_unstable();
        if counts[COST_SEEDS / 2] > limit {
            return Err(format!("the median of {counts:?} {name} is above {limit}").into());
        }
    }
    Ok(())
}

/// Tests that a seed detects the bug by its property, and that the same run succeeds without the
/// bug.
fn detects(
    scenario: &str,
    tested_seed: u64,
    bug: &str,
    Detection { by, seeds, .. }: &Detection,
) -> Result<(), Failed> {
    let mut output = String::new();
    for seed in 1..=*seeds {
        output = run(scenario, seed, Some(bug)).err().unwrap_or_default();
        if output.ends_with(&format!("VIOLATED {by}")) {
            // The test of the scenario itself covers this seed.
            return if seed == tested_seed {
                Ok(())
            } else {
                passes(scenario, seed)
            };
        }
    }
    Err(format!("{bug} is not detected by {by} with {seeds} seeds:\n{output}").into())
}

fn main() {
    let mut trials = Vec::new();
    for name in Scenario::names().unwrap() {
        let scenario = Scenario::load(&name).unwrap();
        let seed = scenario.seed;
        for detection in scenario.finds {
            let bug = toml::Value::try_from(detection.bug).unwrap();
            let (name, bug) = (name.clone(), bug.as_str().unwrap().to_owned());
            trials.push(Trial::test(format!("{name} finds {bug}"), move || {
                detects(&name, seed, &bug, &detection)
            }));
        }
        if scenario.random_fault_every.is_zero() {
            trials.push(Trial::test(name.clone(), move || {
                match &scenario.work_limits {
                    Some(limits) => median_is_within(&name, seed, limits),
                    None => passes(&name, seed),
                }
            }));
        }
    }
    if !SUPPORTED {
        let reason = "requires Linux x86-64 with glibc";
        let ignore = |trial: Trial| trial.with_kind(reason).with_ignored_flag(true);
        trials = trials.into_iter().map(ignore).collect();
    }
    libtest_mimic::run(&Arguments::from_args(), trials).exit();
}
