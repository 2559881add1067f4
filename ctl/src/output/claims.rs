//! Text format of the claims on a pin.

use ipfs_cluster_protocol::api::edit::format_factors;
use ipfs_cluster_protocol::{api::claim::ClaimInfo, pin::PinMode};

use super::{
    advice::with_flags,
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
        let (role, ending) = (printable(&self.role), with_flags(&printable(&self.ending)));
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
