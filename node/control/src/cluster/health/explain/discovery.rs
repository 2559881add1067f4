//! Explains whether IPFS nodes outside the cluster can find a pin.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::{
        explain::{DiscoveryStatus, PinDiscovery},
        network::Reachability,
    },
    id::Cid,
    rpc::PinAnnouncement,
    units::format_span,
};

use crate::causes::list;

/// Returns whether other nodes may find the pin, although this peer does not know it.
fn is_uncertain(status: DiscoveryStatus) -> bool {
    matches!(status, DiscoveryStatus::Kubo | DiscoveryStatus::Unknown)
}

/// Combines the announcements of the peers with the content. One announcement is sufficient, so the
/// best status counts.
pub(super) fn explain(cid: Cid, peers: &[(String, PinAnnouncement)]) -> PinDiscovery {
    let statuses = peers.iter().map(|(_, known)| known.status);
    let best = statuses.min_by_key(|status| {
        let is_excluded = *status != DiscoveryStatus::Announced && !is_uncertain(*status);
        (is_excluded, *status)
    });
    let status = best.unwrap_or(DiscoveryStatus::NoReplica);
    let peers = peers.iter().filter(|(_, known)| known.status == status);
    let (names, known): (Vec<&str>, Vec<&PinAnnouncement>) =
        peers.map(|(name, known)| (name.as_str(), known)).unzip();
    let have = if names.len() == 1 { "has" } else { "have" };
    let names = list(&names, "and");
    let can = match status {
        DiscoveryStatus::Announced => "can",
        status if is_uncertain(status) => "may",
        _ => "cannot",
    };
    let reason = match status {
        DiscoveryStatus::Announced => {
            let age = known.iter().filter_map(|known| known.age_ms).min();
            let age = format_span(Duration::from_millis(age.unwrap_or(0)));
            format!("{names} announced it {age} ago")
        }
        DiscoveryStatus::Kubo => format!("the Kubo node of {names} announces pins itself"),
        DiscoveryStatus::Pending => {
            let error = known.iter().find(|known| !known.error.is_empty());
            let error = error.map_or_else(String::new, |known| format!(": {}", known.error));
            format!("{names} {have} not announced it yet{error}")
        }
        DiscoveryStatus::NoPublicAddress => format!("{names} {have} no public address"),
        DiscoveryStatus::OverLimit => {
            format!("{names} {have} more pins than earlier versions announce")
        }
        DiscoveryStatus::Disabled => {
            format!("the configuration of {names} disables announcements")
        }
        DiscoveryStatus::Sharded => "sharded content is not announced".to_owned(),
        DiscoveryStatus::NoReplica => "no live peer has the content".to_owned(),
        DiscoveryStatus::Unknown => format!("{names} did not report the announcement"),
    };
    PinDiscovery {
        status,
        message: format!("other IPFS nodes {can} find the pin: {reason}"),
        hint: next_step(status, cid),
    }
}

fn next_step(status: DiscoveryStatus, cid: Cid) -> String {
    let hint = match status {
        DiscoveryStatus::Kubo => return format!("search for it: ipfs routing findprovs {cid}"),
        DiscoveryStatus::Pending => "wait for the next attempt",
        DiscoveryStatus::NoPublicAddress => Reachability::Unreachable.hint(),
        DiscoveryStatus::OverLimit => "upgrade these peers",
        DiscoveryStatus::Disabled => {
            "to announce pins, set Routing.Type to autoclient in ipfs_connector.embedded"
        }
        // Sharded content would need an unpin, which no hint may suggest for what can be the only copy.
        DiscoveryStatus::Sharded
        | DiscoveryStatus::Announced
        | DiscoveryStatus::NoReplica
        | DiscoveryStatus::Unknown => "",
    };
    hint.to_owned()
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::cid;

    use super::*;

    /// Returns the message without its constant start, and the hint.
    fn text(peers: &[(&str, PinAnnouncement)]) -> String {
        let peers = peers.iter();
        let peers = peers.map(|(name, known)| ((*name).to_owned(), known.clone()));
        let explained = explain(cid(1), &peers.collect::<Vec<_>>());
        let message = explained.message.strip_prefix("other IPFS nodes ").unwrap();
        format!("{message} ({})", explained.hint)
    }

    #[test]
    fn one_announcement_is_sufficient() {
        let announced = |hours: u64| PinAnnouncement {
            age_ms: Some(hours * 3_600_000),
            ..DiscoveryStatus::Announced.into()
        };
        let peers = [
            ("peer1", DiscoveryStatus::NoPublicAddress.into()),
            ("peer2", announced(3)),
            ("peer3", announced(2)),
        ];
        assert_eq!(
            text(&peers),
            "can find the pin: peer2 and peer3 announced it 2h ago ()"
        );
    }

    #[test]
    fn missing_announcement_has_reason_and_next_step() {
        let failed = PinAnnouncement {
            error: "not connected to the DHT".to_owned(),
            ..DiscoveryStatus::Pending.into()
        };
        assert_eq!(
            text(&[("peer1", failed)]),
            "cannot find the pin: peer1 has not announced it yet: not connected to the DHT (wait \
             for the next attempt)"
        );
        for (status, expected) in [
            (
                DiscoveryStatus::Pending,
                "peer1 and peer2 have not announced it yet (wait",
            ),
            (
                DiscoveryStatus::NoPublicAddress,
                "peer1 and peer2 have no public address (open",
            ),
            (
                DiscoveryStatus::OverLimit,
                "peer1 and peer2 have more pins than earlier versions announce (",
            ),
            (
                DiscoveryStatus::Disabled,
                "the configuration of peer1 and peer2 disables",
            ),
            (
                DiscoveryStatus::Sharded,
                "sharded content is not announced ()",
            ),
        ] {
            let text = text(&[("peer1", status.into()), ("peer2", status.into())]);
            let start = format!("cannot find the pin: {expected}");
            assert!(text.starts_with(&start), "{text}");
        }
        assert_eq!(
            text(&[]),
            "cannot find the pin: no live peer has the content ()"
        );
    }

    #[test]
    fn kubo_node_may_announce_the_pin() {
        let peers = [
            ("peer1", DiscoveryStatus::Kubo.into()),
            ("peer2", DiscoveryStatus::Unknown.into()),
        ];
        assert_eq!(
            text(&peers),
            format!(
                "may find the pin: the Kubo node of peer1 announces pins itself (search for it: \
                 ipfs routing findprovs {})",
                cid(1)
            )
        );
        let peers = [
            ("peer1", DiscoveryStatus::NoPublicAddress.into()),
            ("peer2", DiscoveryStatus::Unknown.into()),
        ];
        assert_eq!(
            text(&peers),
            "may find the pin: peer2 did not report the announcement ()"
        );
    }
}
