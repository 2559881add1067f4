//! Flags in the syntax of Go programs, the layout of the help, and the version of this build.
//!
//! Go accepts one or two dashes before any flag, values that start with a dash, and
//! `-switch=false`. [`normalize_go_flags`] converts such flags to the syntax of clap, and keeps all
//! other arguments.

use std::{ffi::OsString, fmt::Write as _, sync::LazyLock};

use clap::{Arg, Command};

use ipfs_cluster_protocol::api::peers::API_VERSION;

/// Width of the narrowest terminal on which the examples and the lists of commands keep their lines.
#[doc(hidden)]
pub const HELP_WIDTH_MIN: usize = 80;

/// Version of this build, with the commit if `IPFS_CLUSTER_COMMIT` was set during the build.
pub static RELEASE: LazyLock<String> = LazyLock::new(|| {
    let version = env!("CARGO_PKG_VERSION");
    match option_env!("IPFS_CLUSTER_COMMIT") {
        Some(commit) if !commit.is_empty() => format!("{version}, commit {commit}"),
        _ => version.to_owned(),
    }
});

/// Returns the output of `--version`. Scripts for Go IPFS Cluster read the version of the API,
/// which is the third word.
#[must_use]
pub fn version_line(program: &str) -> String {
    format!(
        "{program} version {API_VERSION} (API), release {}\n",
        *RELEASE
    )
}

/// Removes the command `help` from all levels, for manual pages. The caller has not called
/// [`Command::build`].
#[must_use]
pub fn without_help_commands(command: Command) -> Command {
    let command = command.disable_help_subcommand(true);
    command.mut_subcommands(without_help_commands)
}

/// Returns a template for the help that lists the commands in groups. Each group has a title, and names separated by spaces.
#[doc(hidden)]
#[must_use]
pub fn grouped_help(root: &Command, groups: &[(&str, &str)]) -> String {
    let mut list = String::new();
    for (title, names) in groups {
        let _ = write!(list, "\n  {title}:\n");
        for command in names
            .split(' ')
            .filter_map(|name| root.find_subcommand(name))
        {
            let about = command.get_about().unwrap_or_default();
            let _ = writeln!(list, "    {:<14} {about}", command.get_name());
        }
    }
    format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\nCommands:{list}\nOptions:\n{{options}}{{after-help}}"
    )
}

/// Returns the examples of a help, from lines without the name of the program. Two spaces start a description, which
/// becomes a comment of the shell.
#[doc(hidden)]
#[must_use]
pub fn examples(program: &str, lines: &str) -> String {
    let lines = Vec::from_iter(lines.lines().map(|line| {
        let (command, about) = line.split_once("  ").unwrap_or((line, ""));
        (format!("  {program} {command}"), about.trim_start())
    }));
    let described = lines.iter().filter(|(_, about)| !about.is_empty());
    let column = described
        .map(|(command, _)| command.len())
        .max()
        .unwrap_or(0);
    let beside = Vec::from_iter(lines.iter().map(|(command, about)| match *about {
        "" => command.clone(),
        about => format!("{command:column$}  # {about}"),
    }));
    if column == 0 || beside.iter().all(|line| line.len() <= HELP_WIDTH_MIN) {
        return format!("Examples:\n{}", beside.join("\n"));
    }
    let above = lines.iter().map(|(command, about)| match *about {
        "" => command.clone(),
        about => format!("  # {about}\n{command}"),
    });
    format!("Examples:\n{}", Vec::from_iter(above).join("\n\n"))
}

/// Converts the flags of a command line. The first argument is the name of the program. The caller
/// has called [`Command::build`].
#[must_use]
pub fn normalize_go_flags(
    args: impl IntoIterator<Item = OsString>,
    command: &Command,
) -> Vec<OsString> {
    let mut args = args.into_iter();
    let mut out: Vec<OsString> = args.next().into_iter().collect();
    let mut at = command;
    while let Some(arg) = args.next() {
        let Some(text) = arg.to_str() else {
            out.push(arg);
            continue;
        };
        if text == "--" {
            out.push(arg);
            out.extend(args);
            break;
        }
        let Some((name, value)) = split_flag(text) else {
            at = at.find_subcommand(text).unwrap_or(at);
            out.push(arg);
            continue;
        };
        let Some(flag) = find_flag(at, name) else {
            out.push(arg);
            continue;
        };
        let dashed = dashed(name);
        let values = flag.get_num_args().unwrap_or_default();
        if values.max_values() == 0 {
            match value.map(parse_go_bool) {
                None | Some(Some(true)) => out.push(dashed.into()),
                Some(Some(false)) => {}
                Some(None) => out.push(arg),
            }
            continue;
        }
        let value = match value {
            Some(value) => Some(OsString::from(value)),
            // An optional value follows `=`.
            None if values.min_values() == 0 => None,
            None => args.next(),
        };
        out.push(match value {
            Some(value) => with_value(dashed, &value),
            None => dashed.into(),
        });
    }
    out
}

/// Returns the flag of a command with this name, which has no dashes.
fn find_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| {
        let mut long = arg.get_all_aliases().unwrap_or_default();
        long.extend(arg.get_long());
        let mut short = arg.get_all_short_aliases().unwrap_or_default();
        short.extend(arg.get_short());
        long.contains(&name) || short.iter().any(|short| name.chars().eq([*short]))
    })
}

/// Splits `-name`, `--name`, `-name=value` or `--name=value` into name and value.
fn split_flag(text: &str) -> Option<(&str, Option<&str>)> {
    let rest = text.strip_prefix('-')?;
    let rest = rest.strip_prefix('-').unwrap_or(rest);
    // Numbers are values, and a single dash means standard input.
    if !rest.starts_with(|c: char| c.is_ascii_alphabetic()) {
        return None;
    }
    Some(match rest.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (rest, None),
    })
}

fn dashed(name: &str) -> String {
    if name.len() == 1 {
        format!("-{name}")
    } else {
        format!("--{name}")
    }
}

fn with_value(dashed: String, value: &OsString) -> OsString {
    let mut arg = OsString::from(dashed);
    arg.push("=");
    arg.push(value);
    arg
}

/// Parses a boolean like Go.
#[must_use]
pub fn parse_go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::ArgAction;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn long_descriptions_move_above_their_examples() {
        assert_eq!(
            examples("x", "ls   List\nrm a  Remove\nadd file"),
            "Examples:\n  x ls    # List\n  x rm a  # Remove\n  x add file"
        );
        let long = "y".repeat(72);
        assert_eq!(
            examples("x", &format!("ls  {long}\nrm a")),
            format!("Examples:\n  # {long}\n  x ls\n\n  x rm a")
        );
    }

    fn command() -> Command {
        let switch = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
        let add = Command::new("add").args([
            switch("wait").short('w'),
            Arg::new("rmin").long("rmin"),
            Arg::new("name").long("name").short('n'),
            Arg::new("raw-leaves").long("raw-leaves").num_args(0..=1),
        ]);
        let mut root = Command::new("x").subcommand(add).args([
            switch("debug").short('d'),
            Arg::new("host").long("host").short('l'),
        ]);
        root.build();
        root
    }

    fn rewritten(line: &str) -> String {
        let args = std::iter::once("x").chain(line.split(' ').filter(|w| !w.is_empty()));
        let out = normalize_go_flags(args.map(OsString::from), &command());
        let texts = out[1..].iter().map(|w| w.to_str().unwrap());
        texts.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn go_style_flags_are_normalized() {
        for (line, expected) in [
            ("-debug --l /unix/x add", "--debug -l=/unix/x add"),
            ("add -rmin -1 -name=a f", "add --rmin=-1 --name=a f"),
            ("add --wait=true -w=0 f", "add --wait f"),
            ("add -n -odd f", "add -n=-odd f"),
            ("add -raw-leaves=false", "add --raw-leaves=false"),
            ("add --raw-leaves f", "add --raw-leaves f"),
            ("add -- -rmin -1", "add -- -rmin -1"),
            ("add --rmin", "add --rmin"),
            ("add - -5", "add - -5"),
        ] {
            assert_eq!(rewritten(line), expected, "{line}");
        }
    }

    #[test]
    fn unknown_or_misplaced_flags_are_unchanged() {
        for line in ["-rmin 2", "add -wait=maybe", "add --host x", "add -wn"] {
            assert_eq!(rewritten(line), line);
        }
    }

    proptest! {
        #[test]
        fn normalization_never_adds_arguments(args in proptest::collection::vec("[-=a-z0-9é ]{0,12}", 0..8)) {
            let count = args.len();
            let out = normalize_go_flags(args.into_iter().map(OsString::from), &command());
            prop_assert!(out.len() <= count);
        }
    }
}
