//! Problems in the reports of the members, and differences between these reports.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::api::overview::{ProblemCode, Severity};

use super::{Detector, MemberSituation};
use crate::{
    causes::{Finding, list},
    config::shared,
    monitor::StoreFault,
};

impl Detector<'_> {
    pub(super) fn check_reports(&mut self) {
        let members = self.situation.members.iter();
        let members = Vec::from_iter(members.filter(|member| member.is_up || member.is_local));
        for member in &members {
            let (peer, name) = (member.peer.as_ref(), &member.name);
            for (code, own) in &member.report.problems {
                // The number of the lost pins says more.
                if *code == ProblemCode::ContentLost && member.lost_pins > 0 {
                    continue;
                }
                let cause = Finding::new(self.with_names(&own.message), self.with_names(&own.hint));
                self.add(*code, own.severity, peer, self.since(*code, peer), cause);
            }
            if let Some(StoreFault::Shared(first)) = &member.store_fault {
                let (code, first) = (ProblemCode::SharedStore, self.with_names(first.as_str()));
                let cause = Finding::new(
                    format!(
                        "{name} and {first} report the same IPFS node, whose copies count once"
                    ),
                    "give the newer peer an IPFS node with its own disk and its own ID",
                );
                self.add(code, Severity::Warning, peer, self.since(code, peer), cause);
            }
        }
        self.compare_settings(&members);
    }

    fn compare_settings(&mut self, members: &[&MemberSituation]) {
        let known = || {
            members
                .iter()
                .filter_map(|m| Some((&m.name, m.report.settings.as_ref()?)))
        };
        let keys = BTreeSet::from_iter(known().flat_map(|(_, settings)| settings.keys()));
        let (mut differences, mut severity) = (Vec::new(), Severity::Info);
        for key in keys {
            let mut groups = BTreeMap::<&str, Vec<&String>>::new();
            for (name, settings) in known() {
                if let Some(value) = shared::compared_value(settings, key) {
                    groups.entry(value).or_default().push(name);
                }
            }
            if groups.len() > 1 {
                if groups.keys().any(|value| shared::is_private(key, value)) {
                    severity = Severity::Warning;
                }
                let values = groups
                    .iter()
                    .map(|(value, names)| format!("{value} on {}", list(names, "and")));
                differences.push(format!("{key} is {}", Vec::from_iter(values).join(", ")));
            }
        }
        if !differences.is_empty() {
            let cause = Finding::new(
                format!("settings differ: {}", differences.join("; ")),
                "use the same values in service.json of all peers, and restart the changed ones",
            );
            self.add_general(ProblemCode::SettingsDiffer, severity, cause);
        }
    }
}
