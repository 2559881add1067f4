//! `replay`: runs a seed twice, and prints the first difference between the traces.

use std::{
    fs::OpenOptions,
    io::{BufRead as _, BufReader, Lines},
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context as _, bail};
use serde_json::json;

use super::{Format, run::RunArgs};

pub(super) fn execute(args: &RunArgs, format: Format) -> anyhow::Result<ExitCode> {
    // Deleted when dropped.
    let temp_dir = tempfile::tempdir().context("failed to create directory for traces")?;
    let base = args.outputs.trace.clone();
    let base = base.unwrap_or_else(|| temp_dir.path().join("trace"));
    let (one, two) = (numbered(&base, 1), numbered(&base, 2));
    let first = run(args, &one)?;
    let second = run(args, &two)?;
    format.text(first.trim_end());
    // Exported pins have no trace.
    let difference = match args.impact.state {
        Some(_) => None,
        None => first_difference(&one, &two)?,
    };
    let difference = match difference {
        None if first == second => None,
        None => Some(format!(
            "the traces are equal, but not the output:\n{second}"
        )),
        Some((line, a, b)) => Some(format!(
            "the traces differ from event {line}:\n  first  {a}\n  second {b}"
        )),
    };
    let json = json!({"equal": difference.is_none(), "difference": difference});
    format.result(
        difference.as_deref().unwrap_or("both runs are equal"),
        &json,
    );
    Ok(ExitCode::from(u8::from(difference.is_some())))
}

fn numbered(base: &Path, n: u32) -> PathBuf {
    let mut name = base.as_os_str().to_owned();
    name.push(format!(".{n}"));
    PathBuf::from(name)
}

/// Runs the scenario in its own process. Returns the output.
fn run(args: &RunArgs, trace: &Path) -> anyhow::Result<String> {
    let output = Command::new(std::env::current_exe()?)
        .arg("run")
        .args(args.seeded.arguments())
        .args(args.impact.arguments())
        .arg("--trace")
        .arg(trace)
        .output()
        .context("failed to start simulation")?;
    if output.status.code() == Some(2) {
        let error = String::from_utf8_lossy(&output.stderr);
        let error = error.trim();
        bail!("{}", error.strip_prefix("error: ").unwrap_or(error));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn lines(path: &Path) -> anyhow::Result<Lines<BufReader<std::fs::File>>> {
    let file = OpenOptions::new().read(true).open(path);
    let file = file.with_context(|| format!("failed to open trace {}", path.display()))?;
    Ok(BufReader::new(file).lines())
}

fn first_difference(one: &Path, two: &Path) -> anyhow::Result<Option<(usize, String, String)>> {
    let (mut one, mut two) = (lines(one)?, lines(two)?);
    let end = || "(end)".to_owned();
    let mut number = 0;
    loop {
        number += 1;
        match (one.next().transpose()?, two.next().transpose()?) {
            (None, None) => return Ok(None),
            (a, b) if a == b => {}
            (a, b) => {
                return Ok(Some((number, a.unwrap_or_else(end), b.unwrap_or_else(end))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_different_line_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            let mut file = OpenOptions::new();
            let mut file = file.write(true).create_new(true).open(&path).unwrap();
            std::io::Write::write_all(&mut file, text.as_bytes()).unwrap();
            path
        };
        let one = write("1", "a\nb\nc\n");
        let two = write("2", "a\nx\nc\n");
        let short = write("3", "a\n");
        let found = first_difference(&one, &two).unwrap();
        assert_eq!(found, Some((2, "b".to_owned(), "x".to_owned())));
        let found = first_difference(&one, &short).unwrap();
        assert_eq!(found, Some((2, "b".to_owned(), "(end)".to_owned())));
        assert_eq!(first_difference(&one, &one).unwrap(), None);
    }
}
