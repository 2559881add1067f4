//! Checks the command lines, the links and the structure of the documentation.

mod reference;
#[cfg(target_os = "linux")]
mod sessions;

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
        let after = after.split(" 2>").next()?;
        after
            .strip_prefix(separator)?
            .split(['`', '#', '>', '|'])
            .next()
    });
    found.collect()
}

/// Returns the files with an extension in a directory and below it.
fn files_below(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| match path.is_dir() {
        true => files_below(&path, extension),
        false => Vec::from_iter(
            path.extension()
                .is_some_and(|own| own == extension)
                .then_some(path),
        ),
    });
    files.collect()
}

fn manual() -> Vec<PathBuf> {
    files_below(&repository().join("docs"), "md")
}

/// Returns the targets of the links within the repository.
fn links(page: &Path) -> Vec<String> {
    let text = fs::read_to_string(page).unwrap();
    let links = text
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next());
    links
        .filter(|link| !link.contains("://"))
        .map(str::to_owned)
        .collect()
}

/// Returns the language and the text of the code blocks in a page, or in one of its sections.
pub(crate) fn code_blocks(page: &str, heading: Option<&str>) -> Vec<(String, String)> {
    let text = fs::read_to_string(repository().join(page)).unwrap();
    let section = heading.map_or(&*text, |heading| {
        let found = text.split_once(&format!("\n## {heading}\n"));
        let (_, rest) = found.unwrap_or_else(|| panic!("{page} lacks {heading}"));
        rest.split("\n## ").next().unwrap()
    });
    let blocks = section.split("```").skip(1).step_by(2).map(|block| {
        let (language, body) = block.split_once('\n').unwrap();
        // A block within a list has the indentation of its closing fence.
        let (body, indentation) = body.rsplit_once('\n').unwrap();
        let lines = body
            .lines()
            .map(|line| line.strip_prefix(indentation).unwrap_or(line));
        (language.to_owned(), Vec::from_iter(lines).join("\n") + "\n")
    });
    blocks.collect()
}

/// Command of a page, with the printed output.
pub(crate) struct Step {
    pub(crate) command: String,
    output: Vec<String>,
}

/// Returns the commands of a code block, also those of a crontab.
pub(crate) fn steps_of((language, text): &(String, String)) -> Vec<Step> {
    let mut steps = Vec::<Step>::new();
    for line in text.lines() {
        let command = match language.as_str() {
            "console" => line.strip_prefix("$ "),
            "sh" => Some(line),
            "text" if line.contains(" * * ") => line.splitn(6, ' ').last(),
            _ => continue,
        };
        match command {
            Some(command) => steps.push(Step {
                command: command.to_owned(),
                output: Vec::new(),
            }),
            None => steps.last_mut().unwrap().output.push(line.to_owned()),
        }
    }
    steps
}

#[cfg(target_os = "linux")]
fn steps(page: &str, heading: Option<&str>) -> Vec<Step> {
    code_blocks(page, heading)
        .iter()
        .flat_map(steps_of)
        .collect()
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
    let docs = repository().join("docs").canonicalize().unwrap();
    let others = [
        "README",
        "ARCHITECTURE",
        "CHANGELOG",
        "CONTRIBUTING",
        "SECURITY",
    ];
    let others = others.map(|name| repository().join(format!("{name}.md")));
    for page in manual().iter().chain(&others) {
        for link in &links(page) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                _ => page.with_file_name(file),
            };
            let exists = target.exists() && (anchor.is_empty() || has_anchor(&target, anchor));
            assert!(exists, "{}: {link}", page.display());
            let is_in_book =
                others.contains(page) || target.canonicalize().unwrap().starts_with(&docs);
            assert!(is_in_book, "{}: {link} leaves the book", page.display());
            checked += 1;
        }
    }
    assert!(checked > 100, "{checked}");
}

#[test]
fn each_page_is_two_links_from_the_readme() {
    let targets = |page: &Path| {
        let files = links(page)
            .into_iter()
            .map(|link| link.split('#').next().unwrap().to_owned());
        Vec::from_iter(files.map(|file| page.with_file_name(file).canonicalize().unwrap()))
    };
    let (readme, summary) = (
        repository().join("README.md"),
        repository().join("docs/SUMMARY.md"),
    );
    let mut near = targets(&readme);
    let parts = near.iter().filter(|path| path.ends_with("README.md"));
    near.extend(Vec::from_iter(parts.flat_map(|part| targets(part))));
    let chapters = targets(&summary);
    for page in manual().iter().filter(|page| **page != summary) {
        let is_preface = *page == summary.with_file_name("README.md");
        let page = page.canonicalize().unwrap();
        assert!(
            chapters.contains(&page),
            "SUMMARY.md lacks {}",
            page.display()
        );
        assert!(
            is_preface || near.contains(&page),
            "no part lists {}",
            page.display()
        );
    }
}

#[test]
fn guides_have_at_most_15000_words() {
    let others = ["docs/reference", "docs/develop"].map(|dir| repository().join(dir));
    let guides = manual()
        .into_iter()
        .filter(|page| !others.iter().any(|dir| page.starts_with(dir)));
    let words = guides.map(|page| fs::read_to_string(page).unwrap().split_whitespace().count());
    assert!(
        words.sum::<usize>() <= 15_000,
        "move exceptions to the reference"
    );
}

#[test]
fn documented_commands_have_valid_arguments() {
    let mut pages = manual();
    // The tests of the help check its examples.
    pages.retain(|page| !page.to_string_lossy().ends_with("commands.md"));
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
