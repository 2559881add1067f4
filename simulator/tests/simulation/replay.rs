//! Tests that a seed produces the same trace in each process, and tests the command line.

use std::process::Command;

/// Runs a seed in its own process with its own environment, and every other time with logs. Returns the hash of the trace.
fn trace_hash(seed: u64, process: u32) -> String {
    let output = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-sim").unwrap())
        .args(["run", "no-faults", "--for", "1s", "--seed"])
        .arg(seed.to_string())
        .args((process % 2 == 1).then_some("--log=info"))
        .env("IRRELEVANT", "x".repeat(process as usize * 100))
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let last = text.lines().last().unwrap_or_default();
    assert!(output.status.success(), "{text}");
    let fields: Vec<&str> = last.split(" · ").collect();
    assert_eq!(fields.len(), 5, "{last}");
    assert_eq!(fields[0], format!("seed {seed}"));
    assert_eq!(fields[4], "ok");
    fields[3].strip_prefix("trace ").unwrap().to_owned()
}

/// Returns the number of processes that run the same seed. `SIM_PROCESSES` overrides it.
fn processes() -> u32 {
    let configured = std::env::var("SIM_PROCESSES").ok();
    configured.and_then(|n| n.parse().ok()).unwrap_or(10)
}

/// Returns the output of `replay`, which contains the first different event.
fn first_difference(seed: u64) -> String {
    let output = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-sim").unwrap())
        .args(["replay", "no-faults", "--for", "1s", "--seed"])
        .arg(seed.to_string())
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn equal_seeds_give_equal_traces() {
    let first = trace_hash(1, 0);
    assert_eq!(first.len(), 64);
    for process in 1..processes() {
        let hash = trace_hash(1, process);
        assert_eq!(hash, first, "process {process}: {}", first_difference(1));
    }
    assert_ne!(trace_hash(2, 0), first);
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn invalid_arguments_exit_with_2_and_reason() {
    let refused = |arguments: &[&str]| {
        let output = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-sim").unwrap())
            .args(arguments)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(2));
        String::from_utf8(output.stderr).unwrap()
    };
    let run = |scenario, peers| refused(&["run", scenario, "--peers", peers]);
    assert!(run("nonsense", "3").contains("unknown scenario"));
    assert!(run("no-faults", "0").contains("peers must be 1 to 20"));
    assert!(refused(&["explore", "--seeds", "5"]).contains("invalid range"));
}

#[test]
fn closed_stdout_causes_no_error_output() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-sim").unwrap())
        .arg("show")
        .stdout(writer)
        .output()
        .unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(errors, "");
}
