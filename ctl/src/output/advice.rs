//! Prints to standard error. Suggested commands keep `--tenant`, or they would act on the content of the operator.

use std::sync::OnceLock;

use ipfs_cluster_runtime::stderr;

use super::table::printable;

/// Commands whose content belongs to an owner.
const OWNED: [&str; 13] = [
    "add", "cat", "files", "folder", "get", "import", "key", "ls", "name", "pin", "site", "status",
    "trash",
];

static TENANT: OnceLock<String> = OnceLock::new();

pub(crate) fn set_tenant(name: &str) {
    TENANT.get_or_init(|| printable(name));
}

/// Prints the text of `eprint!` and `eprintln!`.
pub(crate) fn print(text: &str) {
    const PROGRAM: &str = "ipfs-cluster-ctl ";
    let mut printed = String::new();
    for part in text.split_inclusive(PROGRAM) {
        let command = part.split([' ', '`', '\n']).next().unwrap_or_default();
        // Only the operator gets explanations.
        let is_owned = OWNED.contains(&command) && !part.starts_with("pin explain")
            || part.starts_with("tenant show`");
        if let Some(tenant) = TENANT.get().filter(|_| is_owned && !printed.is_empty()) {
            printed.extend(["--tenant ", tenant, " "]);
        }
        printed.push_str(part);
    }
    stderr::write(format_args!("{printed}"));
}
