//! Compares changes with the pins that exist, to find those that need no write.

use ipfs_cluster_protocol::{
    api::hint::Reason,
    id::Cid,
    list::ListId,
    pin::PinSpec,
    placement::rules_in,
    request::{PinRequest, PinRequestKey},
    rpc::{ClaimRequest, WriteRequest},
    state::{StateRead, StoreError, query, restore::RestoredPin},
    time::Timestamp,
};

use super::{BulkChange, ChangeEffect, LineResults, PinChange};
use crate::cluster::{ClusterError, leader::decision::raised_by_import};

impl BulkChange {
    /// Fails if the line, or the pin of the operator that it raises, cannot take all origins of the request.
    pub(super) fn check_origins(
        &self,
        pin: &KnownPin,
        if_absent: bool,
        now: Timestamp,
    ) -> Result<(), ClusterError> {
        let wanted = match &self.change {
            PinChange::Unpin(_) => return Ok(()),
            PinChange::Pin(spec) | PinChange::Raise(spec) => &**spec,
            PinChange::Restore(pin) => &pin.spec,
            PinChange::RestoreClaims(saved) => &saved.pin.spec,
        };
        let has_all = |spec: &PinSpec| has_origins(spec, &self.origins);
        let fits = match (self.change.minimum(if_absent), pin) {
            (Some(_), KnownPin::Exists { spec, .. }) if !has_all(spec) => {
                has_all(&raised_by_import(spec, wanted))
            }
            _ => has_all(wanted),
        };
        if fits || self.change.is_expired(now) {
            return Ok(());
        }
        Err(origins_do_not_fit())
    }
}

pub(super) fn has_origins(spec: &PinSpec, origins: &[String]) -> bool {
    origins.iter().all(|origin| spec.origins.contains(origin))
}

pub(super) fn origins_do_not_fit() -> ClusterError {
    ClusterError::Invalid(Reason::new(
        "pin options too large: the name and the metadata leave no space for the origins; the other options apply",
        "download the content as a CAR file, store it with `ipfs-cluster-ctl import FILE`, and repeat the command without --origin",
    ))
}

impl PinChange {
    /// Returns the CID that the change concerns.
    #[must_use]
    pub fn cid(&self) -> Cid {
        match self {
            Self::Pin(spec) | Self::Raise(spec) => spec.cid,
            Self::Unpin(cid) => *cid,
            Self::Restore(pin) => pin.spec.cid,
            Self::RestoreClaims(saved) => saved.pin.spec.cid,
        }
    }

    pub(super) fn restored_cid(&self) -> Option<Cid> {
        matches!(self, Self::Restore(_) | Self::RestoreClaims(_)).then(|| self.cid())
    }

    /// Returns the options to which the change raises the operator's pin, instead of replacing it.
    pub(super) fn minimum(&self, if_absent: bool) -> Option<&PinSpec> {
        match self {
            Self::Raise(spec) => Some(spec),
            Self::Restore(pin) if if_absent => Some(&pin.spec),
            _ => None,
        }
    }

    /// Returns whether the change has no effect on the options of this pin.
    pub(super) fn is_contained_in(&self, pin: &KnownPin, if_absent: bool) -> bool {
        match (self, pin) {
            (_, KnownPin::Unknown) | (Self::RestoreClaims(_), _) => false,
            (Self::Unpin(_), pin) => matches!(pin, KnownPin::Absent),
            (_, KnownPin::Absent | KnownPin::OfOthers { .. }) => false,
            // Otherwise the pin would end with its earlier requests.
            (
                _,
                KnownPin::Exists {
                    origin: Some(origin),
                    ..
                },
            ) if !origin.requests.is_empty()
                && !matches!(self, Self::Restore(pin) if !pin.requests.is_empty()) =>
            {
                false
            }
            (Self::Pin(wanted), KnownPin::Exists { spec, .. }) => {
                if_absent
                    || spec.user_allocations == wanted.user_allocations && has_options(spec, wanted)
            }
            (Self::Restore(restored), KnownPin::Exists { spec, origin }) if !if_absent => {
                has_options(spec, &restored.spec)
                    && origin
                        .as_ref()
                        .is_some_and(|origin| origin.equals(restored))
            }
            (Self::Raise(wanted), KnownPin::Exists { spec, .. }) => {
                has_options(spec, &raised_by_import(spec, wanted))
            }
            (_, KnownPin::Exists { spec, .. }) => {
                let wanted = self.minimum(if_absent);
                wanted.is_none_or(|wanted| has_options(spec, &spec.raised_to(wanted)))
            }
        }
    }

    /// Returns whether a raise has names that the pin lacks.
    pub(super) fn adds_names(&self, pin: &KnownPin, if_absent: bool) -> bool {
        matches!((self.minimum(if_absent), pin), (Some(wanted), KnownPin::Exists { spec, .. }) if !spec.has_names_of(wanted))
    }

    /// Returns whether the change restores a pin that has expired.
    pub(super) fn is_expired(&self, now: Timestamp) -> bool {
        matches!(self, Self::Restore(pin) if has_expired(&pin.spec, now))
    }

    /// Returns the pin after this change.
    pub(super) fn result(&self) -> KnownPin {
        match self {
            Self::Unpin(_) => KnownPin::Absent,
            Self::RestoreClaims(_) => KnownPin::Unknown,
            Self::Pin(spec) | Self::Raise(spec) => KnownPin::Exists {
                spec: spec.clone(),
                origin: None,
            },
            Self::Restore(pin) => KnownPin::Exists {
                spec: Box::new(pin.spec.clone()),
                origin: Some(PinOrigin {
                    submitted_at: pin.submitted_at,
                    requests: pin.requests.clone(),
                }),
            },
        }
    }

    /// Returns the write. If the change has a [`Self::minimum`], it leaves an existing pin as it is.
    pub(super) fn into_write(self, if_absent: bool) -> WriteRequest {
        match self {
            Self::Pin(spec) if !if_absent => WriteRequest::Pin {
                spec,
                holders: None,
            },
            Self::Pin(spec) | Self::Raise(spec) => WriteRequest::PinIfAbsent { spec },
            Self::Unpin(cid) => WriteRequest::Unpin { cid },
            Self::Restore(pin) => WriteRequest::RestorePin {
                pin,
                overwrite: !if_absent,
            },
            Self::RestoreClaims(saved) => WriteRequest::Claim(Box::new(ClaimRequest::Restore {
                claims: saved.claims,
                allocations: saved.pin.allocations,
            })),
        }
    }
}

pub(super) fn has_expired(spec: &PinSpec, now: Timestamp) -> bool {
    spec.expire_at.is_some_and(|at| at <= now)
}

/// Returns whether a pin has the wanted options. The preferred peers and the size do not count,
/// because backups contain no preferred peers, and the size is a property of the CID.
fn has_options(pin: &PinSpec, wanted: &PinSpec) -> bool {
    let PinSpec {
        cid,
        name,
        mode,
        pin_type,
        replication,
        user_allocations: _,
        expire_at,
        metadata,
        pin_update,
        origins,
        shard_size,
        size: _,
        related_cid,
    } = pin;
    *cid == wanted.cid
        && *name == wanted.name
        && *mode == wanted.mode
        && *pin_type == wanted.pin_type
        && *replication == wanted.replication
        && expire_at.map(seconds) == wanted.expire_at.map(seconds)
        && *metadata == wanted.metadata
        && *pin_update == wanted.pin_update
        && *origins == wanted.origins
        && *shard_size == wanted.shard_size
        && *related_cid == wanted.related_cid
}

/// Returns the precision of times in a backup.
fn seconds(at: Timestamp) -> u64 {
    at.0 / 1000
}

/// Pin of the operator before a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KnownPin {
    /// The result of the previous change is unknown.
    Unknown,
    Absent,
    /// Only other owners have claims.
    OfOthers {
        rules: Option<String>,
    },
    Exists {
        spec: Box<PinSpec>,
        /// `None` if a previous change of the same request created the pin.
        origin: Option<PinOrigin>,
    },
}

impl KnownPin {
    /// Returns the pin after unpins of its names.
    pub(super) fn after_unpins(results: &LineResults) -> Self {
        let mut effects = results.iter().flat_map(|(_, result)| result);
        match effects.any(|effect| *effect == ChangeEffect::Applied) {
            true => Self::Absent,
            false => Self::Unknown,
        }
    }
}

/// Properties that only a restore sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PinOrigin {
    submitted_at: Timestamp,
    requests: Vec<PinRequest>,
}

impl PinOrigin {
    fn equals(&self, restored: &RestoredPin) -> bool {
        let is_same = |(a, b): (&PinRequest, &PinRequest)| {
            a.id == b.id && a.name == b.name && a.origins == b.origins && a.metadata == b.metadata
        };
        seconds(self.submitted_at) == seconds(restored.submitted_at)
            && self.requests.len() == restored.requests.len()
            && self.requests.iter().zip(&restored.requests).all(is_same)
    }
}

/// Returns the current pins of several CIDs.
pub(super) fn known_pins(state: &dyn StateRead, cids: &[Cid]) -> Result<Vec<KnownPin>, StoreError> {
    let mut known = Vec::with_capacity(cids.len());
    for pin in query::pins_by_cid(state, cids)? {
        let Some(pin) = pin else {
            known.push(KnownPin::Absent);
            continue;
        };
        let requests = query::unclaimed_requests(state, pin.seq)?;
        let rules = rules_in(&pin.spec.metadata).map(str::to_owned);
        let spec = pin.claims.map_or(Some(pin.spec), |claims| claims.operator);
        let submitted_at = pin.submitted_at;
        known.push(
            spec.map_or(KnownPin::OfOthers { rules }, |spec| KnownPin::Exists {
                spec: Box::new(spec),
                origin: Some(PinOrigin {
                    submitted_at,
                    requests,
                }),
            }),
        );
    }
    Ok(known)
}

/// Returns the current pins of a tenant for several CIDs.
pub(super) fn known_pins_of_tenant(
    state: &dyn StateRead,
    tenant: &str,
    cids: &[Cid],
) -> Result<Vec<KnownPin>, StoreError> {
    let known = |cid: &Cid| {
        Ok(
            match query::tenant_requests(state, tenant, PinRequestKey::Cid(*cid))?
                .into_iter()
                .rfind(|own| ListId::of(&own.claim.spec.metadata).is_none())
            {
                // The restore of a website ends a claim that only stands in for it.
                Some(newest) if !newest.claim.stands_in => KnownPin::Exists {
                    spec: Box::new(newest.claim.spec),
                    origin: None,
                },
                _ if query::tenant_claim(state, tenant, cid)?.is_some() => {
                    KnownPin::OfOthers { rules: None }
                }
                _ => KnownPin::Absent,
            },
        )
    };
    cids.iter().map(known).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ipfs_cluster_protocol::{id::PinSeq, pin::Replication, request::PinRequestId};
    use ipfs_cluster_tests::stubs::cid;

    use super::{
        super::{CidChanges, group_by_cid},
        *,
    };

    fn spec(n: u32, name: &str) -> Box<PinSpec> {
        let mut spec = PinSpec::new(cid(n), Replication::new(1, 2).unwrap());
        spec.name = name.to_owned();
        Box::new(spec)
    }

    fn restored(name: &str, at: u64, ids: &[u64]) -> RestoredPin {
        let request = |id: &u64| PinRequest {
            id: PinRequestId(*id),
            seq: PinSeq(0),
            name: String::new(),
            origins: Vec::new(),
            metadata: BTreeMap::new(),
        };
        RestoredPin {
            spec: *spec(1, name),
            allocations: Vec::new(),
            submitted_at: Timestamp(at),
            requests: ids.iter().map(request).collect(),
        }
    }

    fn existing(pin: &RestoredPin) -> KnownPin {
        PinChange::Restore(Box::new(pin.clone())).result()
    }

    #[test]
    fn raise_adds_new_origins_first_and_once() {
        let (mut pin, mut wanted) = (restored("a", 1, &[]), spec(1, "a"));
        pin.spec.origins = (0..64).map(|n| format!("/dns/old{n}")).collect();
        wanted.origins = vec!["/dns/new".into(), "/dns/old63".into()];
        let raise = PinChange::Raise(wanted.clone());
        assert!(!raise.is_contained_in(&existing(&pin), true));
        pin.spec = raised_by_import(&pin.spec, &wanted);
        let origins = &pin.spec.origins;
        assert_eq!(origins[..3], ["/dns/new", "/dns/old63", "/dns/old0"]);
        assert_eq!(origins.len(), 64);
        assert!(raise.is_contained_in(&existing(&pin), true));
    }

    #[test]
    fn equal_pin_contains_change_despite_other_size() {
        let mut pin = restored("a", 1, &[]);
        pin.spec.size = 100;
        let pin = existing(&pin);
        assert!(PinChange::Pin(spec(1, "a")).is_contained_in(&pin, false));
        assert!(!PinChange::Pin(spec(1, "b")).is_contained_in(&pin, false));
        assert!(PinChange::Pin(spec(1, "b")).is_contained_in(&pin, true));
        assert!(!PinChange::Unpin(cid(1)).is_contained_in(&pin, true));
        assert!(PinChange::Unpin(cid(1)).is_contained_in(&KnownPin::Absent, false));
        assert!(!PinChange::Pin(spec(1, "a")).is_contained_in(&KnownPin::Absent, true));
    }

    #[test]
    fn restore_compares_seconds_and_requests() {
        let pin = existing(&restored("a", 5999, &[7]));
        let is_contained =
            |change: RestoredPin| PinChange::Restore(Box::new(change)).is_contained_in(&pin, false);
        assert!(is_contained(restored("a", 5000, &[7])));
        assert!(!is_contained(restored("a", 6000, &[7])));
        assert!(!is_contained(restored("a", 5000, &[])));
        assert!(!is_contained(restored("b", 5000, &[7])));
    }

    #[test]
    fn expired_pins_are_not_restored() {
        let mut pin = restored("a", 1, &[]);
        pin.spec.expire_at = Some(Timestamp(1));
        let change = PinChange::Restore(Box::new(pin));
        assert!(change.is_expired(Timestamp(1)) && !change.is_expired(Timestamp(0)));
    }

    #[test]
    fn unknown_pin_contains_no_change() {
        for change in [PinChange::Unpin(cid(1)), PinChange::Pin(spec(1, "a"))] {
            assert!(!change.is_contained_in(&KnownPin::Unknown, true));
        }
    }

    #[test]
    fn changes_of_one_cid_keep_their_order() {
        let changes = vec![
            PinChange::Pin(spec(1, "a")),
            PinChange::Pin(spec(2, "b")),
            PinChange::Unpin(cid(1)),
        ];
        let groups = group_by_cid(changes.into_iter().map(Into::into).collect());
        let positions = |group: &CidChanges| group.changes.iter().map(|c| c.0).collect::<Vec<_>>();
        assert_eq!(groups.len(), 2);
        assert_eq!(
            (positions(&groups[0]), positions(&groups[1])),
            (vec![0, 2], vec![1])
        );
    }
}
