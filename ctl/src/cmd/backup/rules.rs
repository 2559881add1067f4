//! Denylist of the cluster in a backup. Kubo and `cluster.denylists` read the same format.

use ipfs_cluster_protocol::api::deny::DenyRuleInfo;

use super::{BackupArgs, RestoreArgs, companion::Companion};
use crate::{
    cmd::{
        CommandContext,
        deny::{Rules, read_rules},
    },
    exit::CommandError,
};

const FILE: Companion = Companion {
    items: "rules",
    name: "deny",
    actions: ["reading the rules", "writing the rules"],
};

pub(super) fn read_backup(args: &RestoreArgs) -> Result<Rules, CommandError> {
    let path = FILE.existing(args.deny.as_deref(), &args.file);
    path.map_or(Ok(Rules::new()), |path| read_rules(&path, ""))
}

pub(super) fn write_backup(rules: &[DenyRuleInfo], args: &BackupArgs) -> Result<(), CommandError> {
    let text: String = rules.iter().map(DenyRuleInfo::to_line).collect();
    FILE.write(args.deny.as_deref(), &args.file, rules.len(), &text)
}

impl CommandContext {
    pub(super) async fn restore_rules(
        &self,
        rules: &Rules,
        dry_run: bool,
    ) -> Result<(), CommandError> {
        match rules.values().map(Vec::len).sum::<usize>() {
            0 => {}
            all if dry_run => eprintln!("{all} rules would be restored."),
            all => {
                let changed = self.set_denied(rules, true).await?.changed;
                eprintln!("{changed} of {all} rules restored.");
            }
        }
        Ok(())
    }
}
