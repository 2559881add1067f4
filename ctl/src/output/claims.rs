//! Text format of the claims on a pin.

use ipfs_cluster_protocol::api::edit::format_factors;
use ipfs_cluster_protocol::{api::claim::ClaimInfo, pin::PinMode};

use super::{
    table::printable,
    text::{Text, format_time},
};

impl Text for ClaimInfo {
    fn text(&self) -> String {
        let factors = format_factors(self.replication_factor_min, self.replication_factor_max);
        let mode = match self.mode {
            PinMode::Direct => "Direct",
            PinMode::Recursive => "Recursive",
        };
        let expires = self.expire_at.map_or_else(|| "∞".to_owned(), format_time);
        let (role, ending) = (printable(&self.role), printable(&self.ending));
        format!(
            "  > Kept as {role} | Repl. Factor: {factors} | {mode} | Exp: {expires}\n    \
             To end: {ending}\n"
        )
    }
}

/// Returns the line for a pin that a claim keeps after an unpin.
pub(crate) fn describe_kept(cid: &str, claim: &ClaimInfo) -> String {
    let (role, ending) = (&claim.role, &claim.ending);
    printable(&format!(
        "{cid} stays pinned: it is {role}; to end that, {ending}"
    ))
}

/// Tells that an unpin has an effect on versions although these claims keep the content.
pub(crate) fn note_deleted_versions<'a>(keepers: impl Iterator<Item = &'a ClaimInfo>) {
    if let Some(kind) = keepers
        .map(|claim| claim.owner.kind.as_str())
        .find(|kind| ["site", "folder"].contains(kind))
    {
        eprintln!(
            "note: `pin rm` also deletes replaced versions with this content; check `ipfs-cluster-ctl {kind} history`"
        );
    }
}
