//! Decides which options a claim gets. The decision needs no I/O and no clock.

use ipfs_cluster_protocol::{
    command::LEVEL_CLAIMS,
    list::ListId,
    pin::{Pin, PinSpec, PinType, Replication},
    placement::{PlacementOptions, RULES_KEY},
    request::PinRequestKey,
    rpc::{Claimant, Existing, PinIntent, WriteError},
    state::{StateHeader, StateRead, StoreError, query},
};

/// Present pin and claim of an intent.
#[derive(Debug, Clone, Default)]
pub(in crate::cluster) struct Known {
    pub(in crate::cluster) pin: Option<Pin>,
    /// Options of the claim of the operator, or of the tenant that writes.
    pub(in crate::cluster) own: Option<PinSpec>,
    /// Whether that claim ends with earlier requests unless it is written again.
    pub(in crate::cluster) has_requests: bool,
}

impl Known {
    pub(in crate::cluster) fn read(
        state: &dyn StateRead,
        intent: &PinIntent,
    ) -> Result<Self, StoreError> {
        let Some(pin) = query::pin_by_cid(state, &intent.spec.cid)? else {
            return Ok(Self::default());
        };
        let own = match &intent.claimant {
            Claimant::Tenant(tenant, _) => {
                let requests =
                    query::tenant_requests(state, tenant, PinRequestKey::Cid(pin.spec.cid))?;
                let mut specs = requests.into_iter().map(|request| request.claim.spec);
                specs.rfind(|spec| ListId::of(&spec.metadata) == ListId::of(&intent.spec.metadata))
            }
            _ => pin.operator_spec().cloned(),
        };
        let has_requests = intent.claimant == Claimant::Operator
            && !query::unclaimed_requests(state, pin.seq)?.is_empty()
            && StateHeader::load(state)?.feature_level >= LEVEL_CLAIMS;
        Ok(Self {
            pin: Some(pin),
            own,
            has_requests,
        })
    }
}

/// Returns the options to write, or `None` if the claim stays as it is.
pub(in crate::cluster) fn decide(
    intent: &PinIntent,
    known: &Known,
) -> Result<Option<PinSpec>, WriteError> {
    let (wanted, existing) = (&intent.spec, intent.existing);
    let mut spec = match (&known.own, &intent.claimant) {
        (None, Claimant::Operator) => {
            let spec = with_present_rules(intent, known)?;
            match (existing, &known.pin) {
                (Existing::RaiseByUpload { relabels: false }, Some(pin))
                    if ListId::of(&pin.spec.metadata).is_some() =>
                {
                    let mut labeled = with_labels_of(&pin.spec, spec);
                    labeled.add_name(&wanted.name);
                    labeled
                }
                _ => spec,
            }
        }
        (None, _) => wanted.clone(),
        // The state machine refuses the other type.
        (Some(own), Claimant::Successor(_)) if own.pin_type != wanted.pin_type => wanted.clone(),
        (Some(own), Claimant::Successor(_)) => {
            let mut spec = PinSpec {
                pin_update: wanted.pin_update,
                ..own.raised_to(wanted)
            };
            spec.add_name(&wanted.name);
            spec
        }
        (Some(own), Claimant::Tenant(_, pin)) => {
            // The wanted options have the rules of the configuration.
            let (mut spec, mut name) =
                (merge_options(existing, own, wanted)?, wanted.name.as_str());
            // The holder of a link must not label a pin by sending a copy of its content.
            if pin.link.is_some() {
                (spec.name, spec.metadata) = (own.name.clone(), own.metadata.clone());
                name = if own.has_name(name) { name } else { "" };
            }
            // The state machine adds the former names, because writes of tenants need no new revision.
            spec.add_name(name);
            spec.metadata.remove(RULES_KEY);
            PlacementOptions::inherit(&mut spec.metadata, &wanted.metadata);
            spec
        }
        (Some(own), claimant) => {
            let spec = match claimant {
                Claimant::Operator | Claimant::ShardedRoot { .. } => merge(existing, own, wanted)?,
                _ => merge_options(existing, own, wanted)?,
            };
            if matches!(existing, Existing::Keep | Existing::Raise)
                && spec == *own
                && !known.has_requests
            {
                return Ok(None);
            }
            spec
        }
    };
    let Some(Pin { spec: present, .. }) = &known.pin else {
        return Ok(Some(spec));
    };
    // The operator can claim a sharded root again that only others keep.
    if (present.pin_type, spec.pin_type) == (PinType::Meta, PinType::Data)
        && known.own.is_none()
        && intent.claimant == Claimant::Operator
    {
        (spec.pin_type, spec.related_cid, spec.shard_size) =
            (PinType::Meta, present.related_cid, present.shard_size);
    }
    // The size is a property of the CID and the mode, so it outlives other changes of the pin.
    if spec.size == 0 && present.mode == spec.mode {
        spec.size = present.size;
    }
    Ok(Some(spec))
}

/// Returns the first claim of the operator. Its rules would displace those of the other owners.
fn with_present_rules(intent: &PinIntent, known: &Known) -> Result<PinSpec, WriteError> {
    let wanted = &intent.spec;
    let Some(pin) = known
        .pin
        .as_ref()
        .filter(|pin| pin.spec.replication != Replication::Everywhere)
    else {
        return Ok(wanted.clone());
    };
    let keeping = match intent.existing {
        Existing::Replace | Existing::ReplaceKeepingRules { .. } => intent.existing,

        _ => Existing::ReplaceKeepingRules {
            requested: (0, 0),
            default: wanted.replication.into(),
        },
    };
    merge_options(keeping, &pin.spec, wanted)
}

/// Returns the first claim of an upload. The name of its file would hide the labels in a list.
fn with_labels_of(listed: &PinSpec, wanted: PinSpec) -> PinSpec {
    let mut spec = wanted.clone();
    spec.metadata.extend(
        listed
            .metadata
            .clone()
            .into_iter()
            .filter(|(key, _)| !is_controlling(key)),
    );
    if !listed.name.is_empty() {
        spec.name.clone_from(&listed.name);
    }
    if spec.check_limits().is_ok() {
        spec
    } else {
        wanted
    }
}

/// Returns the options of the operator's claim after a write. It forgets no name, because the unpin or the expiry of one
/// name must not remove what was stored under another one.
pub(in crate::cluster) fn merge(
    existing: Existing,
    own: &PinSpec,
    wanted: &PinSpec,
) -> Result<PinSpec, WriteError> {
    let mut spec = merge_options(existing, own, wanted)?;
    if existing != Existing::Keep {
        spec.keep_names(own);
        spec.add_name(&wanted.name);
    }
    // The options of an update are those of other content.
    if wanted.pin_update.is_some() && own.has_other_name(&wanted.name) {
        spec = spec.raised_to(own);
    } else if own.is_shared_beyond(&wanted.name) {
        let raised = spec.raised_to(own);
        spec.expire_at = raised.expire_at;
        // Clients of Go IPFS Cluster have no other way to lower the copies than a replacement.
        if matches!(existing, Existing::ReplaceKeepingRules { .. }) {
            spec.replication = raised.replication;
        }
    }
    Ok(spec)
}

fn merge_options(
    existing: Existing,
    own: &PinSpec,
    wanted: &PinSpec,
) -> Result<PinSpec, WriteError> {
    Ok(match existing {
        Existing::Keep => own.clone(),
        Existing::Raise => raised_by_import(own, wanted),
        Existing::RaiseByUpload { relabels } if own.pin_type == wanted.pin_type => {
            raised_by_upload(own, wanted, relabels)?
        }
        Existing::ReplaceKeepingRules { requested, default }
            if !own.placement().rules.is_empty() =>
        {
            let mut spec = wanted.clone();
            spec.metadata.extend(
                own.metadata
                    .get(RULES_KEY)
                    .map(|rules| (RULES_KEY.to_owned(), rules.clone())),
            );
            let (min, max) = own
                .placement()
                .factors(requested, default)
                .map_err(WriteError::invalid)?;
            spec.replication = Replication::new(min, max).map_err(WriteError::invalid)?;
            spec
        }
        Existing::Replace
        | Existing::ReplaceKeepingRules { .. }
        | Existing::RaiseByUpload { .. } => wanted.clone(),
    })
}

fn raised_by_upload(
    own: &PinSpec,
    wanted: &PinSpec,
    relabels: bool,
) -> Result<PinSpec, WriteError> {
    // The shards are already placed.
    if own.pin_type == PinType::Meta && own.placement().rules != wanted.placement().rules {
        let text = format!(
            "the pin of {} has other rules; upload with the same rules, or with replace=true",
            own.cid
        );
        return Err(WriteError::invalid(text));
    }
    let (mut own, mut wanted) = (own.clone(), wanted.clone());
    wanted.metadata.remove(RULES_KEY);
    // A prune must not end the claim that a list has marked before lists had claims.
    ListId::erase(&mut own.metadata);
    if relabels {
        let labels = wanted.metadata.clone().into_iter();
        own.metadata
            .extend(labels.filter(|(key, _)| !is_controlling(key)));
        if !wanted.name.is_empty() {
            own.name.clone_from(&wanted.name);
        }
        if !wanted.user_allocations.is_empty() {
            own.user_allocations.clone_from(&wanted.user_allocations);
        }
    }
    let mut spec = raised_by_import(&own, &wanted);
    if spec.mode == wanted.mode {
        spec.size = wanted.size;
    }
    Ok(PinSpec {
        related_cid: wanted.related_cid,
        shard_size: wanted.shard_size,
        ..spec
    })
}

/// Returns whether a key in the metadata decides where a pin is, or which list removes it.
pub(in crate::cluster) fn is_controlling(key: &str) -> bool {
    key.starts_with("placement-") || key.starts_with("sync-")
}

/// Returns the options of a pin after a repeated import. The pin gets the name and the metadata that
/// it lacks. The wanted origins come first, and the earlier ones follow as far as they fit.
///
/// The state machine uses [`PinSpec::raised_to`], whose result must be the same in all versions.
pub(in crate::cluster) fn raised_by_import(own: &PinSpec, wanted: &PinSpec) -> PinSpec {
    let mut raised = own.raised_to(wanted);
    let mut labeled = raised.clone();
    if labeled.name.is_empty() {
        labeled.name.clone_from(&wanted.name);
    }
    for (key, value) in &wanted.metadata {
        if !is_controlling(key) {
            labeled
                .metadata
                .entry(key.clone())
                .or_insert_with(|| value.clone());
        }
    }
    if labeled.check_restored_limits().is_ok() {
        raised = labeled;
    }
    if !wanted.origins.iter().all(|o| own.origins.contains(o)) {
        raised.prepend_origins(&wanted.origins);
    }
    raised
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::{other_names::name_entry, time::Timestamp};

    use super::*;

    fn spec(name: &str, copies: i32, rules: Option<&str>, expiry: Option<u64>) -> PinSpec {
        let mut spec = PinSpec::new(
            "bafkqaaa".parse().unwrap(),
            Replication::new(copies, copies).unwrap(),
        );
        spec.metadata
            .extend(rules.map(|rules| (RULES_KEY.to_owned(), rules.to_owned())));
        PinSpec {
            name: name.to_owned(),
            expire_at: expiry.map(Timestamp),
            ..spec
        }
    }

    #[test]
    fn write_under_a_name_does_not_end_another_one() {
        for (former, name, is_update, expected) in [
            ("keep", "tmp", false, (1, 9)),
            ("", "tmp", false, (1, 9)),
            ("tmp", "tmp", false, (1, 5)),
            ("keep", "", false, (1, 5)),
            ("keep", "tmp", true, (2, 9)),
            ("keep", "", true, (2, 9)),
            ("tmp", "tmp", true, (1, 5)),
        ] {
            let (mut own, mut wanted) =
                (spec(former, 2, None, Some(9)), spec(name, 1, None, Some(5)));
            wanted.pin_update = is_update.then_some(wanted.cid);
            for _ in 0..2 {
                own = merge(Existing::Replace, &own, &wanted).unwrap();
                let found = (own.replication.min(), own.expire_at.unwrap().0);
                assert_eq!(found, expected, "{former} {name} {is_update}");
            }
        }
    }

    #[test]
    fn write_spares_lifetime_and_copies_of_several_names() {
        let keeping = Existing::ReplaceKeepingRules {
            requested: (1, 1),
            default: (-1, -1),
        };
        for (further, name, existing, expected) in [
            ("keep", "", keeping, (1, Some(5))),
            ("", "", keeping, (1, Some(5))),
            ("other", "", keeping, (2, None)),
            ("other", "", Existing::Replace, (1, None)),
            ("other", "keep", keeping, (2, None)),
            ("keep", "tmp", keeping, (2, None)),
        ] {
            let mut own = spec("keep", 2, None, None);
            own.add_name(further);
            let new = merge(existing, &own, &spec(name, 1, None, Some(5))).unwrap();
            let found = (new.replication.min(), new.expire_at.map(|at| at.0));
            assert_eq!(found, expected, "{further} {name} {existing:?}");
        }
    }

    #[test]
    fn name_beyond_the_limits_does_not_expire() {
        let mut wanted = spec("tmp", 1, None, Some(5));
        let full = (0..1024).map(|n| (n.to_string(), String::new()));
        wanted.metadata.extend(full);
        let merged = merge(Existing::Replace, &spec("keep", 1, None, None), &wanted).unwrap();
        assert_eq!((merged.name.as_str(), merged.expire_at), ("", None));
    }

    #[test]
    fn each_treatment_has_its_options() {
        let (eu, us) = (Some("region=eu"), Some("region=us"));
        let (own, wanted) = (spec("old", 2, eu, None), spec("new", 1, us, Some(5)));
        let also = |name, mut spec: PinSpec| {
            spec.metadata.extend([name_entry(name)]);
            spec
        };
        let known = Known {
            own: Some(own.clone()),
            ..Known::default()
        };
        let with_requests = Known {
            has_requests: true,
            ..known.clone()
        };
        for (existing, expected) in [
            (
                Existing::Replace,
                Some(also("old", spec("new", 1, us, None))),
            ),
            (
                Existing::ReplaceKeepingRules {
                    requested: (1, 1),
                    default: (-1, -1),
                },
                Some(also("old", spec("new", 2, eu, None))),
            ),
            (
                Existing::RaiseByUpload { relabels: true },
                Some(also("old", spec("new", 2, eu, None))),
            ),
            (
                Existing::RaiseByUpload { relabels: false },
                Some(also("new", own.clone())),
            ),
            (Existing::Raise, Some(also("new", own.clone()))),
            (Existing::Keep, None),
        ] {
            let intent = PinIntent::new(Claimant::Operator, wanted.clone(), existing);
            assert_eq!(
                decide(&intent, &known),
                Ok(expected.clone()),
                "{existing:?}"
            );
            assert_eq!(
                decide(&intent, &with_requests),
                Ok(expected.or(Some(own.clone())))
            );
            assert_eq!(decide(&intent, &Known::default()), Ok(Some(wanted.clone())));
        }
    }
}
