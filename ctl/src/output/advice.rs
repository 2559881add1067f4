//! Commands that messages suggest. These repeat `--tenant`, or they would act on the content of the operator.
//! On a terminal, they also repeat the flags of the connection. Scripts get the same text with any connection.

use std::{
    io::{self, IsTerminal},
    sync::{LazyLock, OnceLock},
};

pub(crate) use ipfs_cluster_protocol::api::input::{shell_quoted, shell_word};
use ipfs_cluster_protocol::tenant::command_of;
use ipfs_cluster_runtime::stderr;

use super::table::printable;

/// Commands whose content belongs to an owner.
const OWNED: [&str; 17] = [
    "add", "backup", "cat", "export", "files", "folder", "get", "import", "key", "ls", "name",
    "pin", "restore", "site", "status", "token", "trash",
];
/// Words before a command in quotation marks. After other words, these enclose the name of content.
const LEAD_INS: [&str; 7] = ["and", "only", "or", "run", "then", "use", "with"];
const PROGRAM: &str = "ipfs-cluster-ctl ";

static CALLER: OnceLock<Caller> = OnceLock::new();

/// Flags that select the peer and the owner.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// Each flag ends with a space.
    pub(crate) connection: String,
    pub(crate) tenant: Option<String>,
}

impl Caller {
    /// Returns the line that runs a command for the same peer and owner.
    pub(crate) fn command(&self, command: &str) -> String {
        let command = command_of(self.tenant.as_deref().map(printable).as_deref(), command);
        format!("{PROGRAM}{}{command}", self.connection)
    }

    /// Makes all messages of this run repeat the flags.
    pub(crate) fn install(mut self) {
        if !(io::stderr().is_terminal() && io::stdout().is_terminal()) {
            self.connection.clear();
        }
        if !self.connection.is_empty() || self.tenant.is_some() {
            CALLER.get_or_init(|| self);
        }
    }

    /// Adds the flags to the commands in a message, and leaves quotations as they are.
    fn complete(&self, text: &str) -> String {
        let mut changed = String::new();
        let mut quotation_end = 0;
        for (at, next) in text.char_indices() {
            let (before, rest) = text.split_at(at);
            if at >= quotation_end {
                changed.extend(self.start_of_command(before, rest));
                quotation_end = at + quotation_len(before, rest);
            }
            changed.push(next);
        }
        changed
    }

    /// Returns what a command lacks that starts between two parts of a text.
    fn start_of_command(&self, before: &str, rest: &str) -> Option<String> {
        let command = command_at(before, rest)?;
        let start = Self {
            connection: self.connection.clone(),
            tenant: self.tenant.clone().filter(|_| is_owned(command)),
        }
        .command("");
        let skipped = if before.ends_with(PROGRAM) {
            PROGRAM.len()
        } else {
            0
        };
        (start != PROGRAM || command.starts_with('-')).then(|| start[skipped..].to_owned())
    }
}

/// Prints the text of `eprint!` and `eprintln!`.
pub(crate) fn print(text: &str) {
    stderr::write(format_args!("{}", with_flags(text)));
}

/// Adds the flags of this run to the commands in a message.
pub(super) fn with_flags(text: &str) -> String {
    CALLER
        .get()
        .map_or_else(|| text.to_owned(), |caller| caller.complete(text))
}

/// Returns the command for a peer that starts between two parts of a text.
fn command_at<'a>(before: &str, rest: &'a str) -> Option<&'a str> {
    static COMMANDS: LazyLock<clap::Command> = LazyLock::new(crate::args::command_tree);
    let is_marked = match before.strip_suffix(" \"") {
        Some(words) => LEAD_INS.contains(&words.rsplit(' ').next()?),
        None => before.ends_with('`') || before.ends_with(PROGRAM),
    };
    let command = is_marked.then(|| rest.split(['`', '"', '\n']).next())??;
    let skipped = 2 * usize::from(command.starts_with("--tenant "));
    let mut words = command.split(' ').skip(skipped);
    let group = COMMANDS.find_subcommand(words.next()?)?;
    let is_known = !group.has_subcommands() || group.find_subcommand(words.next()?).is_some();
    (is_known && group.get_name() != "connection").then_some(command)
}

/// Returns whether a command needs the tenant of this run.
fn is_owned(command: &str) -> bool {
    let mut words = command.split(' ');
    match (words.next().unwrap_or_default(), words.next()) {
        // Only the operator gets explanations, and the token of a tenant may not suffice.
        ("pin", Some("explain")) | ("token", Some("create")) => false,
        ("restore", Some("--abandon")) => false,
        ("tenant", _) => command == "tenant show",
        (first, _) => OWNED.contains(&first) && !command.contains(" --tenant "),
    }
}

/// Returns the length of the quotation that starts between two parts of a text, or 0.
fn quotation_len(before: &str, rest: &str) -> usize {
    let is_word_start = before.is_empty() || before.ends_with([' ', '(', '\n']);
    let Some(mark @ ('"' | '\'')) = rest.chars().next().filter(|_| is_word_start) else {
        return 0;
    };
    if command_at(&format!("{before}{mark}"), &rest[1..]).is_some() {
        return 0;
    }
    let mut is_escaped = false;
    let end = rest[1..].find(|next| {
        let is_end = next == '\n' || next == mark && !is_escaped;
        is_escaped = next == '\\' && !is_escaped;
        is_end
    });
    end.map_or(0, |end| end + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `marked`, `+` stands for both flags and `=` for the host. `*` and `^` also stand for the program,
    /// and `~` for the program with the host or for nothing.
    fn assert_completes(marked: &str) {
        let text = marked.replace(['+', '=', '*', '~', '^'], "");
        let marked = marked
            .replace('*', "ipfs-cluster-ctl +")
            .replace('^', "ipfs-cluster-ctl =");
        let mut caller = Caller {
            connection: "--host h ".to_owned(),
            tenant: Some("e".to_owned()),
        };
        let expected = marked.replace('~', "ipfs-cluster-ctl =");
        let expected = expected.replace('+', "=--tenant e ");
        assert_eq!(caller.complete(&text), expected.replace('=', "--host h "));
        caller.connection.clear();
        let expected = marked.replace(['=', '~'], "").replace('+', "--tenant e ");
        assert_eq!(caller.complete(&text), expected);
    }

    #[test]
    fn commands_get_the_flags_that_they_need() {
        for marked in [
            "next: ipfs-cluster-ctl +name publish CID, or `ipfs-cluster-ctl +ls`",
            "`*trash ls` shows the operator's; save it with `*get`",
            r#"run "*trash empty CID" and then "*pin rm CID", or run "^--tenant a pin rm CID""#,
            "see `ipfs-cluster-ctl =overview`, `ipfs-cluster-ctl =pin explain CID`, `ipfs-cluster-ctl =restore --abandon` or `ipfs files ls`",
            "ipfs-cluster-ctl --host h --tenant e trash restore; `connection save` keeps it",
            "`ipfs-cluster-ctl +restore --overwrite FILE`, `*token revoke NAME` or `~token create a --tenant e`",
        ] {
            assert_completes(marked);
        }
    }

    #[test]
    fn names_stay_as_they_are() {
        for marked in [
            r#"it has the name "site rm één"; run "*pin rm CID""#,
            r#"it is a pin under "pin rm a", "b\" or \"pin rm `ls`" and 2 more names; run "*pin rm CID""#,
            r#"several pins have the name "pin rm `ls`"; see `*pin ls --name 'pin rm `ls`'`"#,
            "a lone \" or ' hides nothing in the next line\n`*ls` \"",
        ] {
            assert_completes(marked);
        }
    }
}
