//! Help texts: presents the commands of `args` by task, with examples and with one spelling for each flag.
//!
//! The parser never uses the result, so hiding a spelling here cannot break a script.

mod examples;

use std::fmt::Write as _;

use clap::{Arg, ArgAction, Command, builder::Resettable};
use ipfs_cluster_runtime::command_line::{self, grouped_help};

use self::examples::EXAMPLES;
use crate::args::NAME;

/// Commands by task, the daily ones first.
const GROUPS: [(&str, &str); 6] = [
    (
        "Store and get content",
        "add folder ls get cat pin trash files",
    ),
    (
        "Check the cluster",
        "overview status events verify health announcements id version",
    ),
    ("Back up and move in", "backup restore import"),
    ("Maintain the peers", "peers repair recover ipfs bench"),
    (
        "Publish and share",
        "site name key catalog deny tenant token",
    ),
    ("Set up this program", "connection completion man"),
];

/// Flags that only `--help` shows, by their long names.
const RARE: &str = "secret https no-check-certificate timeout debug basic-auth force-http \
    replication-min replication-max allocations origin max-size mode columns if-absent no-status wait-limit wait-timeout \
    quieter local no-pin replace format only-hash nocopy cid-profile layout trickle chunker raw-leaves cid-version hash inline \
    inline-limit max-file-links max-directory-links max-hamt-fanout mtime mtime-nsecs ignore-rules-path dereference-args \
    dereference-symlinks empty-dirs stdin-name cursor records sites names deny revoked-tokens archive-size";

/// Flags that a command accepts, although they have no effect there or have a better spelling.
const HIDDEN: [(&str, &str); 7] = [
    ("", "encoding"),
    ("add", "no-stream"),
    ("pin rm", "if-absent"),
    (
        "pin update",
        "replication-min replication-max allocations metadata origin on max-size",
    ),
    ("folder save", "stdin-name"),
    ("tenant create", "remove-domain active"),
    ("catalog create", "name-prefix"),
];

/// Letters that stand for other flags in other commands, with the only flag for which the help shows them.
const SHORT_FLAGS: [(char, &str); 5] = [
    ('r', "recursive"),
    ('w', "wrap-with-directory"),
    ('f', "force"),
    ('s', ""),
    ('t', ""),
];

/// Words of other programs, with the command that they mean here.
const SYNONYMS: [(&str, &str); 11] = [
    ("list", "ls"),
    ("remove delete del", "rm"),
    ("unpin rm remove delete del", "pin rm"),
    ("save", "folder save"),
    ("upload put", "add"),
    ("download", "get"),
    ("gc", "ipfs gc"),
    ("rm remove delete del", "revoke"),
    ("create new add", "gen"),
    ("gen new add", "create"),
    ("log versions snapshots", "history"),
];

fn has_word(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|own| own == word)
}

/// Returns the commands as people see them. The caller has not called [`Command::build`].
pub(crate) fn present(root: Command) -> Command {
    let template = grouped_help(&root, &GROUPS);
    present_command(root, "").help_template(template)
}

fn present_command(mut command: Command, path: &str) -> Command {
    if let Some((_, lines)) = EXAMPLES.iter().find(|(own, _)| *own == path) {
        let mut text = command_line::examples(NAME, lines);
        if let Some(notes) = command.get_after_help() {
            let _ = write!(text, "\n\n{notes}");
        }
        command = command.after_help(text);
    }
    command
        .mut_args(|flag| present_flag(flag, path))
        .mut_subcommands(|below| {
            let path = format!("{path} {}", below.get_name());
            present_command(below, path.trim_start())
        })
}

fn present_flag(mut flag: Arg, path: &str) -> Arg {
    let Some(name) = flag.get_long().map(str::to_owned) else {
        return flag;
    };
    // The names of clap live as long as the program.
    let aliases = flag.get_all_aliases().unwrap_or_default().into_iter();
    let aliases = Vec::from_iter(aliases.map(|alias| &*alias.to_owned().leak()));
    flag = flag.alias(Resettable::Reset).aliases(aliases);
    let is_ambiguous = |short: &char| {
        SHORT_FLAGS
            .iter()
            .any(|(own, long)| own == short && *long != name)
    };
    if let Some(short) = flag.get_short().filter(is_ambiguous) {
        flag = flag.short(Resettable::Reset).short_alias(short);
    }
    let is_hidden = HIDDEN
        .iter()
        .any(|(own, names)| *own == path && has_word(names, &name));
    // The quotas are the purpose of these commands.
    let is_rare = has_word(RARE, &name) && !path.starts_with("tenant");
    if (path, &*name) == ("pin rm", "wait") {
        flag = flag.help("Wait until the peers have unpinned the content");
    }
    if (path, &*name) == ("health ready", "wait") {
        flag = flag
            .num_args(0)
            .value_name(Resettable::Reset)
            .value_parser(Resettable::Reset)
            .action(ArgAction::SetTrue);
    }
    flag.hide(is_hidden).hide_short_help(is_rare)
}

/// Returns the command that a person may have meant with an unknown name below `parent`. `similar` has the guesses of clap.
pub(crate) fn suggestion(parent: &Command, name: &str, similar: &[String]) -> Option<String> {
    let exists = |path: &&str| {
        let mut names = path.split(' ');
        names
            .try_fold(parent, |command, name| command.find_subcommand(name))
            .is_some()
    };
    let synonyms = SYNONYMS.iter().filter(|(words, _)| has_word(words, name));
    // Clap misses typos in short names, and its best guess is last.
    let visible = parent
        .get_subcommands()
        .filter(|below| !below.is_hide_set());
    let lower = name.to_lowercase();
    let mistyped = visible
        .map(Command::get_name)
        .filter(|own| strsim::osa_distance(own, &lower) <= 1);
    let mut guesses = synonyms
        .map(|(_, path)| *path)
        .chain(mistyped)
        .chain(similar.iter().rev().map(String::as_str));
    guesses.find(exists).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use ipfs_cluster_runtime::command_line::HELP_WIDTH_MIN;

    use super::*;
    use crate::args::{self, commands_without_help};

    /// Returns the visible commands with their paths.
    fn all_commands() -> Vec<(String, Command)> {
        let (mut open, mut all) = (vec![(String::new(), commands_without_help())], Vec::new());
        while let Some((path, command)) = open.pop() {
            for below in command
                .get_subcommands()
                .filter(|below| !below.is_hide_set())
            {
                let path = format!("{path} {}", below.get_name());
                open.push((path.trim_start().to_owned(), below.clone()));
            }
            all.push((path, command));
        }
        all
    }

    #[test]
    fn each_command_has_one_group_and_valid_examples() {
        for (path, command) in all_commands() {
            if !path.is_empty() && !path.contains(' ') {
                let groups = GROUPS.iter().filter(|(_, names)| has_word(names, &path));
                assert_eq!(groups.count(), 1, "{path}");
            }
            let text = command.get_after_help().unwrap_or_default().to_string();
            let lines = Vec::from_iter(
                text.lines()
                    .filter_map(|line| line.strip_prefix("  ipfs-cluster-ctl ")),
            );
            assert!(lines.iter().any(|line| line.contains(&path)), "{path}");
            for line in lines {
                assert!(
                    NAME.len() + line.len() + 3 <= HELP_WIDTH_MIN,
                    "the help would wrap {line}"
                );
                // A description follows two spaces.
                let words = line
                    .split("  ")
                    .next()
                    .unwrap()
                    .split(" | ")
                    .next()
                    .unwrap()
                    .split(" > ")
                    .next()
                    .unwrap()
                    .split(' ');
                let words = [NAME]
                    .into_iter()
                    .chain(words.map(|word| word.trim_matches('\'')));
                let parsed = args::parse(words.map(OsString::from));
                assert!(parsed.is_ok() || line.starts_with("help "), "{line}");
            }
        }
    }

    #[test]
    fn list_of_commands_fits_a_narrow_terminal() {
        for line in grouped_help(&commands_without_help(), &GROUPS).lines() {
            assert!(line.len() <= HELP_WIDTH_MIN, "{line}");
        }
    }

    #[test]
    fn typos_in_short_names_get_suggestions() {
        let root = args::command_tree();
        let pin = root.find_subcommand("pin").unwrap();
        for (parent, typo, meant) in [
            (&root, "sl", Some("ls")),
            (&root, "pni", Some("pin")),
            (&root, "GET", Some("get")),
            (&root, "rm", Some("pin rm")),
            (pin, "mr", Some("rm")),
            (pin, "xy", None),
            (root.find_subcommand("token").unwrap(), "rm", Some("revoke")),
            (root.find_subcommand("key").unwrap(), "create", Some("gen")),
        ] {
            assert_eq!(suggestion(parent, typo, &[]).as_deref(), meant, "{typo}");
        }
    }

    #[test]
    fn tables_name_existing_flags() {
        let all = all_commands();
        let has = |command: &Command, name| {
            command
                .get_arguments()
                .any(|flag| flag.get_long() == Some(name))
        };
        for name in RARE.split_whitespace() {
            assert!(all.iter().any(|(_, command)| has(command, name)), "{name}");
        }
        for (path, names) in HIDDEN {
            let (_, command) = all.iter().find(|(own, _)| own == path).unwrap();
            assert!(names.split(' ').all(|name| has(command, name)), "{path}");
        }
    }

    #[test]
    fn each_visible_letter_has_one_meaning() {
        let mut meanings = std::collections::BTreeMap::new();
        for (path, command) in all_commands() {
            for flag in command.get_arguments().filter(|flag| !flag.is_hide_set()) {
                let long = flag.get_long().map(str::to_owned);
                if let Some(short) = flag.get_short() {
                    assert_eq!(
                        *meanings.entry(short).or_insert_with(|| long.clone()),
                        long,
                        "{path}"
                    );
                }
            }
        }
    }
}
