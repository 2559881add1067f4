//! Tests that the clients of the IPFS proxy get acknowledgements, which the run can then check.

use crate::operators::run;

const SCENARIO: &str = r#"
about = "Blocks that the IPFS proxy has acknowledged survive a power loss and a collection."
peers = 3
for = "12s"
converge_within = "120s"
fault = [
  { at = "9s", do = "crash", peer = "all", kind = "power-loss" },
  { at = "10s", do = "restart" },
  { at = "11s", do = "collect-garbage", peer = "any" },
]

[peer]
file_clients = 6

[workload]
writes_per_second = 0
reads_per_second = 0
cids = 1
"#;

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn proxy_acknowledges_and_keeps_puts_and_pins() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("puts.toml"), SCENARIO).unwrap();
    let output = run(dir.path(), &["run", "puts.toml", "--seed", "1"]);
    let counts = output.lines().find(|line| line.contains("proxy: "));
    for command in ["add", "block/put", "dag/put", "pin/add", "pin/update"] {
        let is_counted = counts.is_some_and(|line| line.contains(&format!("{command:?}: ")));
        assert!(is_counted, "{command}: {output}");
    }
}
