//! Checks the command lines in the documentation.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use ipfs_cluster_tests::{binary, util::repository};

const PEER_ID: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";
/// Placeholders whose values the programs parse.
const PLACEHOLDERS: [(&str, &str); 5] = [
    ("OTHER_REMAINING_PEER_ID", PEER_ID),
    ("PEER_ID", PEER_ID),
    ("FIRST_PEER", "192.0.2.1"),
    ("RECOVERED_PEER", "192.0.2.1"),
    ("MEMBER", "192.0.2.1"),
];

/// Returns the arguments of all commands of a program in a line.
fn commands<'a>(line: &'a str, program: &str) -> Vec<&'a str> {
    let found = line.match_indices(program).filter_map(|(at, _)| {
        let (before, after) = (&line[..at], &line[at + program.len()..]);
        // Migration also uses the program of Go IPFS Cluster.
        if before.ends_with("GO/") {
            return None;
        }
        let separator = if before.contains("cargo ") {
            " -- "
        } else {
            " "
        };
        after.strip_prefix(separator)?.split(['`', '#', '>']).next()
    });
    found.collect()
}

#[test]
fn documented_commands_have_valid_arguments() {
    let pages = fs::read_dir(repository().join("docs")).unwrap();
    let pages = pages.map(|entry| entry.unwrap().path());
    let pages = pages.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let pages: Vec<PathBuf> = pages.chain([repository().join("README.md")]).collect();
    let mut checked = 0;
    for program in [binary::service(), binary::ctl(), binary::simulator()] {
        let name = program.file_name().unwrap().to_str().unwrap();
        for page in &pages {
            let text = fs::read_to_string(page).unwrap();
            // Alias in `.cargo/config.toml`.
            let text = text.replace("cargo sim ", "ipfs-cluster-sim ");
            for args in text.lines().flat_map(|line| commands(line, name)) {
                let replace =
                    |args: String, (name, value): &(&str, &str)| args.replace(name, value);
                let valid = PLACEHOLDERS.iter().fold(args.to_owned(), replace);
                // The program parses all arguments before `--help`, and does not run the command.
                let output = Command::new(&program)
                    .env_clear()
                    .args(valid.split_whitespace())
                    .arg("--help")
                    .stdin(Stdio::null())
                    .output()
                    .unwrap();
                let help = String::from_utf8_lossy(&output.stdout);
                let is_valid = output.status.success() && help.contains("Usage:");
                assert!(is_valid, "{}: {name} {args}: {output:?}", page.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 30, "{checked}");
}
