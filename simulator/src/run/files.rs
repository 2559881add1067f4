//! Collects the results of the clients of mutable files.

use std::{collections::BTreeMap, slice};

use ipfs_cluster_protocol::{claim::Owner, pin::Pin};

use super::{Run, copies::SYNCED_COPIES, violated};
use crate::{
    invariants::Violation,
    workload::{FILES_TENANT, Put},
    world::HostId,
};

impl Run {
    pub(super) fn check_file_clients(&self) -> Result<(), Violation> {
        let mut files = self.workload.files();
        files.may_be_lost |= self.data_lost_at > 0 || !self.undrained.is_empty();
        let (first, all) = (files.counted_puts, files.puts.len());
        files.counted_puts = all;
        if !files.may_be_lost {
            let mut new = files.puts.iter().skip(first);
            new.try_for_each(|put| self.check_put_stored(put))?;
        }
        files.violation.take().map_or(Ok(()), Err)
    }

    /// Checks that two peers have synced a block at its acknowledgement, or one after a warning.
    fn check_put_stored(&self, put: &Put) -> Result<(), Violation> {
        let members = self.newest_snapshot().map_or(0, |view| view.members.len());
        let required = match put.has_warning {
            true => 1,
            false => (members - self.leaving_members().len()).clamp(1, SYNCED_COPIES),
        };
        let mut holders = Vec::from_iter(self.cluster.hosts_by_peer().into_values());
        holders.retain(|peer| self.has_blocks(*peer, slice::from_ref(&put.block)));
        if holders.len() >= required {
            return Ok(());
        }
        let message = format!(
            "{} of {} is acknowledged with {required} copies, but only peers {holders:?} have synced the block",
            put.command, put.block.cid
        );
        Err(violated("acknowledged-copies-stored", message))
    }

    /// Checks that each acknowledged block still has its pin and a copy, and reports the number for each command.
    pub(super) fn verify_puts(&mut self) -> Result<(), Violation> {
        let files = self.workload.files();
        let mut counts = BTreeMap::<&str, u64>::new();
        for put in &files.puts {
            *counts.entry(put.command).or_default() += 1;
            if put.kept_until <= self.sim.now() {
                continue;
            }
            let (command, cid) = (put.command, put.block.cid);
            let is_pinned = self
                .newest_snapshot()
                .is_some_and(|view| view.pins.iter().any(|pin| pin.spec.cid == cid));
            if !is_pinned {
                let message = format!("{command} of {cid} is acknowledged, but has no pin");
                return Err(violated("acknowledged-writes-kept", message));
            }
            let has_block = |peer: &HostId| self.has_blocks(*peer, slice::from_ref(&put.block));
            if !files.may_be_lost && !self.active_peers.iter().any(has_block) {
                let message = format!("no member has block {cid} of an acknowledged {command}");
                return Err(violated("acknowledged-content-kept", message));
            }
        }
        drop(files);
        if !counts.is_empty() {
            self.report_event(&format!("proxy: peers acknowledged {counts:?}"));
        }
        Ok(())
    }

    pub(super) fn check_files_finished(&self) -> Result<(), Violation> {
        let files = self.workload.files();
        let open = files.busy.keys().next().map(|number| {
            let message = format!("client {number} of the files has not finished");
            violated("requests-completed", message)
        });
        let obstacle = files.busy.values().find_map(Clone::clone);
        obstacle.or(open).map_or(Ok(()), Err)
    }

    /// Returns whether a pin of a tree may lack its content. That of a failed upload expires. That of a link or of a failed put may stay.
    /// An acknowledged block lacks only after a loss of data.
    pub(super) fn may_lack_files(&self, pin: &Pin) -> bool {
        let files = self.workload.files();
        if !files.may_be_lost && files.puts.iter().any(|put| put.block.cid == pin.spec.cid) {
            return false;
        }
        let is_of_tenant = pin.claims.as_ref().is_some_and(|claims| {
            claims
                .owners
                .iter()
                .any(|owner| matches!(owner, Owner::Tenant(tenant, _) if tenant == FILES_TENANT))
        });
        is_of_tenant
            || pin.is_only_in_trees() && (pin.spec.expire_at.is_some() || files.may_be_lost)
    }

    pub(super) fn report_files(&mut self) {
        let files = self.workload.files();
        let (sent, acknowledged) = (files.sent, files.acknowledged);
        drop(files);
        if sent > 0 {
            self.report_event(&format!(
                "files: peers acknowledged {acknowledged} of {sent} edits"
            ));
        }
    }
}
