//! Measures the operations of the peers and the gaps between writes. The numbers of a run do not
//! depend on the machine, so a scenario can limit them.

use std::time::Duration;

use super::{Run, violated};
use crate::{history::Response, invariants::Violation, scenario::WorkLimits};

/// Operations of all peers since the start of the run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Work {
    disk_writes: u64,
    disk_syncs: u64,
    packets: u64,
}

impl Run {
    pub(super) fn work(&self) -> Work {
        let peers = self.active_peers.iter();
        let disks = peers.filter_map(|peer| self.sim.host(*peer));
        let (disk_writes, disk_syncs) = disks.fold((0, 0), |(writes, syncs), host| {
            let (more_writes, more_syncs) = host.disk().operations();
            (writes + more_writes, syncs + more_syncs)
        });
        Work {
            disk_writes,
            disk_syncs,
            packets: self.sim.world().lock().network.sent_packets(),
        }
    }

    /// Compares the longest time without an acknowledged write with the limit of the scenario.
    pub(super) fn check_write_gap(&mut self, max: Duration) -> Result<(), Violation> {
        let mut times = vec![self.sim.now()];
        for request in self.workload.history().lock().iter() {
            if let Some((at, Response::Acknowledged { .. })) = request.response {
                times.push(at);
            }
        }
        times.sort_unstable();
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        let gap = Duration::from_micros(gaps.max().unwrap_or(self.sim.now()));
        self.report_event(&format!("longest gap of writes: {gap:?}"));
        if gap > max {
            let message = format!("no write succeeded for {gap:?}, longer than {max:?}");
            return Err(violated("write-gap-limited", message));
        }
        Ok(())
    }

    /// Compares the operations since `before` with the limits of the scenario.
    pub(super) fn check_work(
        &mut self,
        before: Work,
        limits: &WorkLimits,
    ) -> Result<(), Violation> {
        let now = self.work();
        let counts = [
            (
                "disk writes",
                now.disk_writes - before.disk_writes,
                limits.disk_writes,
            ),
            (
                "disk syncs",
                now.disk_syncs - before.disk_syncs,
                limits.disk_syncs,
            ),
            ("packets", now.packets - before.packets, limits.packets),
        ];
        let texts = counts.map(|(name, count, limit)| format!("{count} of at most {limit} {name}"));
        self.report_event(&texts.join(", "));
        match counts.into_iter().find(|(_, count, limit)| count > limit) {
            Some((name, count, limit)) => {
                let message = format!("the peers needed {count} {name}, more than {limit}");
                Err(violated("work-limited", message))
            }
            None => Ok(()),
        }
    }
}
