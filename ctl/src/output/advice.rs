//! Prints to standard error. Suggested commands keep `--tenant`, or they would act on the content of the operator.

use std::sync::OnceLock;

use ipfs_cluster_runtime::stderr;

use super::table::printable;

/// Commands whose content belongs to an owner.
const OWNED: [&str; 13] = [
    "add", "cat", "files", "folder", "get", "import", "key", "ls", "name", "pin", "site", "status",
    "trash",
];

/// Starts of a command without its program. Messages also put the names of users' content in quotation marks.
const OPENINGS: [&str; 6] = ["`", "run \"", "use \"", "with \"", " or \"", " and \""];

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
    TENANT
        .get()
        .map_or_else(|| text.to_owned(), |tenant| insert_tenant(text, tenant))
}

fn insert_tenant(text: &str, tenant: &str) -> String {
    let mut changed = String::new();
    for (at, next) in text.char_indices() {
        let (before, rest) = text.split_at(at);
        if is_owned_command(before, rest) {
            changed.extend(["--tenant ", tenant, " "]);
        }
        changed.push(next);
    }
    changed
}

/// Returns whether a command that depends on the tenant starts between two parts of a text.
fn is_owned_command(before: &str, rest: &str) -> bool {
    // Without the program, a single word is only the name of a command.
    let ends: &[char] = match before {
        _ if before.ends_with("ipfs-cluster-ctl ") => &[' ', '`', '\n'],
        _ if OPENINGS.iter().any(|opening| before.ends_with(opening)) => &[' '],
        _ => return false,
    };
    let is_next = |command: &&str| {
        let after = rest.strip_prefix(command);
        after.is_some_and(|after| after.is_empty() || after.starts_with(ends))
    };
    // Only the operator gets explanations.
    OWNED.iter().any(is_next) && !rest.starts_with("pin explain")
        || rest.starts_with("tenant show`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_of_an_owner_get_the_tenant() {
        for expected in [
            "next: ipfs-cluster-ctl +name publish CID, or `ipfs-cluster-ctl +ls`",
            r#"it has the name "site één"; run "+pin rm CID", or use "+pin add" and "+pin rm""#,
            "`+trash ls` shows those of others; save it with `get`",
            "see `ipfs-cluster-ctl overview`, `ipfs-cluster-ctl pin explain CID` or `ipfs files ls`",
            "ipfs-cluster-ctl --tenant e trash restore",
        ] {
            let changed = insert_tenant(&expected.replace('+', ""), "e");
            assert_eq!(changed, expected.replace('+', "--tenant e "));
        }
    }
}
