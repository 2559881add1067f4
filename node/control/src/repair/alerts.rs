//! Alerts about pins for whose missing copies no peer is available.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::id::PeerId;

use super::progress::Unplaceable;
use crate::{causes::place_stuck_pins, monitor::Monitor};

/// Name of the alerts.
const ALERT_NAME: &str = "repair";

/// Alerts of this leader.
#[derive(Debug, Default)]
pub(super) struct Alerts(BTreeSet<PeerId>);

impl Alerts {
    /// Raises an alert for each peer with such pins, and ends all others.
    pub(super) fn update(&mut self, pins: BTreeMap<PeerId, Unplaceable>, monitor: &Monitor) {
        let pins = pins
            .into_iter()
            .filter(|(_, unplaceable)| unplaceable.pins > 0);
        let pins: BTreeMap<PeerId, Unplaceable> = pins.collect();
        for peer in self.0.iter().filter(|peer| !pins.contains_key(*peer)) {
            monitor.clear_alert(ALERT_NAME, peer);
        }
        self.0 = pins.keys().cloned().collect();
        for (peer, unplaceable) in pins {
            monitor.raise_alert(ALERT_NAME, &peer, text(&unplaceable));
        }
    }

    /// Ends all alerts.
    pub(super) fn clear(&mut self, monitor: &Monitor) {
        self.update(BTreeMap::new(), monitor);
    }
}

fn text(unplaceable: &Unplaceable) -> String {
    let example = unplaceable.example;
    let example = example.map_or(String::new(), |cid| format!(", including {cid}"));
    format!(
        "{} pins lack copies{example}: no peer available; {}",
        unplaceable.pins,
        place_stuck_pins()
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    #[tokio::test]
    async fn alert_ends_with_last_unplaceable_pin() {
        let monitor = Monitor::new(peer(1), Duration::from_secs(30));
        let mut alerts = Alerts::default();
        let mut raised = |pins| {
            let unplaceable = Unplaceable {
                pins,
                example: None,
            };
            alerts.update(BTreeMap::from([(peer(2), unplaceable)]), &monitor);
            let alerts = monitor.alerts().into_iter();
            let values = alerts.map(|alert| alert.metric.metric.value);
            values.collect::<Vec<_>>()
        };
        assert!(raised(3)[0].starts_with("3 pins lack copies: no peer"));
        assert!(raised(2)[0].starts_with("2 pins"));
        assert!(raised(0).is_empty());
    }
}
