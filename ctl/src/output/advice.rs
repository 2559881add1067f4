//! Commands that messages suggest. These keep `--tenant`, or they would act on the content of the operator.

use std::sync::{LazyLock, OnceLock};

pub(crate) use ipfs_cluster_protocol::api::input::{shell_quoted, shell_word};
use ipfs_cluster_runtime::stderr;

use super::table::printable;

/// Commands whose content belongs to an owner.
const OWNED: [&str; 17] = [
    "add", "backup", "cat", "export", "files", "folder", "get", "import", "key", "ls", "name",
    "pin", "restore", "site", "status", "token", "trash",
];

const PROGRAM: &str = "ipfs-cluster-ctl ";

static TENANT: OnceLock<String> = OnceLock::new();

pub(crate) fn set_tenant(name: &str) {
    TENANT.get_or_init(|| printable(name));
}

/// Prints the text of `eprint!` and `eprintln!`.
pub(crate) fn print(text: &str) {
    stderr::write(format_args!("{}", with_tenant(text)));
}

/// Adds the tenant of this run to the commands in a message.
pub(super) fn with_tenant(text: &str) -> String {
    let Some(tenant) = TENANT.get() else {
        return text.to_owned();
    };
    let typed = std::env::args_os().filter_map(|argument| argument.into_string().ok());
    insert_tenant(text, tenant, typed)
}

/// Leaves quotations of the `typed` arguments as they are.
fn insert_tenant(text: &str, tenant: &str, typed: impl Iterator<Item = String>) -> String {
    let mut quotations = Vec::new();
    for argument in typed.filter(|argument| argument.contains([' ', '`'])) {
        for form in [
            format!("\"{argument}\""),
            format!("{argument:?}"),
            shell_quoted(&argument),
        ] {
            quotations.extend(text.match_indices(&form).map(|(at, _)| at..at + form.len()));
        }
    }
    let mut changed = String::new();
    for (at, next) in text.char_indices() {
        let (before, rest) = text.split_at(at);
        if is_owned_command(before, rest) && !quotations.iter().any(|range| range.contains(&at)) {
            let program = if before.ends_with(PROGRAM) {
                ""
            } else {
                PROGRAM
            };
            changed.extend([program, "--tenant ", tenant, " "]);
        }
        changed.push(next);
    }
    changed
}

/// Returns whether a command that depends on the tenant starts between two parts of a text.
fn is_owned_command(before: &str, rest: &str) -> bool {
    static COMMANDS: LazyLock<clap::Command> = LazyLock::new(crate::args::command_tree);
    let is_code = before.ends_with('`') || before.ends_with(PROGRAM);
    if !is_code && !before.ends_with('"') {
        return false;
    }
    let command = rest.split(['`', '"', '\n']).next().unwrap_or_default();
    let mut words = command.split(' ');
    match (
        words.next().unwrap_or_default(),
        words.next().unwrap_or_default(),
    ) {
        // Only the operator gets explanations, and the token of a tenant may not suffice.
        ("pin", "explain") | ("token", "create") => false,
        ("tenant", _) => command == "tenant show",
        (first, _) if !OWNED.contains(&first) || command.contains(" --tenant ") => false,
        _ if is_code => true,
        // Quotation marks also enclose the names of content.
        _ if before.ends_with("name \"") || before.ends_with("named \"") => false,
        (first, second) => COMMANDS
            .find_subcommand(first)
            .is_some_and(|group| group.find_subcommand(second).is_some()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_of_an_owner_get_the_tenant() {
        for expected in [
            "next: ipfs-cluster-ctl +name publish CID, or `ipfs-cluster-ctl +ls`",
            r#"it has the name "site rm één"; run "*trash empty CID" and then "*pin rm CID""#,
            "`*trash ls` shows those of \"site x\"; save it with `*get`",
            r#"several pins have the name "pin rm `ls`"; see `*pin ls --name 'pin rm `ls`'`"#,
            "see `ipfs-cluster-ctl overview`, `ipfs-cluster-ctl pin explain CID` or `ipfs files ls`",
            "ipfs-cluster-ctl --tenant e trash restore",
            "`ipfs-cluster-ctl +restore --overwrite FILE`, `*token revoke NAME` or `token create a --tenant e`",
        ] {
            let typed = ["pin rm `ls`".to_owned()].into_iter();
            let changed = insert_tenant(&expected.replace(['+', '*'], ""), "e", typed);
            let expected = expected.replace('*', "ipfs-cluster-ctl +");
            assert_eq!(changed, expected.replace('+', "--tenant e "));
        }
    }
}
