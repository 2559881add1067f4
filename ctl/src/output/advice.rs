//! Prints lines that suggest commands. These keep `--tenant`, or they would act on the content of the operator.

use std::sync::OnceLock;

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

/// Prints a line to standard error.
pub(crate) fn print(line: &str) {
    const PROGRAM: &str = "ipfs-cluster-ctl ";
    let mut printed = String::new();
    for part in line.split_inclusive(PROGRAM) {
        let command = part.split([' ', '`']).next().unwrap_or_default();
        // Only the operator gets explanations.
        let is_owned = OWNED.contains(&command) && !part.starts_with("pin explain")
            || part.starts_with("tenant show`");
        if let Some(tenant) = TENANT.get().filter(|_| is_owned && !printed.is_empty()) {
            printed.extend(["--tenant ", tenant, " "]);
        }
        printed.push_str(part);
    }
    eprintln!("{printed}");
}
