//! Checks the command lines and the links in the documentation.

use std::{
    fs,
    path::{Path, PathBuf},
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

/// Returns the Markdown files in a directory of the repository.
fn pages_in(dir: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(repository().join(dir)).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let pages = paths.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.collect()
}

/// Returns whether a page has a heading with this anchor, by the rules of GitHub.
fn has_anchor(page: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(page).unwrap();
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| {
        let mut title = heading.trim_start_matches(['#', ' ']).to_lowercase();
        title.retain(|c| c.is_alphanumeric() || " -_".contains(c));
        title.replace(' ', "-") == anchor
    })
}

#[test]
fn links_lead_to_existing_files_and_headings() {
    let mut checked = 0;
    for page in [".", "docs", "docs/internals"].map(pages_in).concat() {
        let text = fs::read_to_string(&page).unwrap();
        let links = text.split("](").skip(1);
        let links = links.filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                _ => page.with_file_name(file),
            };
            let exists = target.exists() && (anchor.is_empty() || has_anchor(&target, anchor));
            assert!(exists, "{}: {link}", page.display());
            checked += 1;
        }
    }
    assert!(checked > 100, "{checked}");
}

#[test]
fn documented_commands_have_valid_arguments() {
    let mut pages = pages_in("docs");
    pages.push(repository().join("README.md"));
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
