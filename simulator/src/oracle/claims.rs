//! Derives from the responses to the clients which owners hold a file in the end.
//!
//! The oracle reads no claims. It knows only which request may end which claim. A claim is certain if
//! it is acknowledged and no such request may follow it. A claim is possible unless such a request
//! certainly follows it.

use crate::{
    claims::{Action, Factors, Operation, Outcome, TenantAction},
    workload::Shared,
};

/// Operations of one round with their positions among all operations.
pub(crate) struct Round<'a>(Vec<(usize, &'a Operation)>);

/// Effect that a request may have on a claim.
enum Threat {
    None,
    /// Other factors may replace those of the claim.
    Factors(Factors),
    End,
}

impl<'a> Round<'a> {
    pub(crate) fn new(operations: &'a [Operation], round: u64) -> Self {
        let all = operations.iter().enumerate();
        Self(all.filter(|(_, op)| op.round == round).collect())
    }

    /// Returns the operations that may have had an effect.
    fn effective(&self) -> impl Iterator<Item = (usize, &'a Operation)> {
        let all = self.0.iter().copied();
        all.filter(|(_, op)| op.outcome() != Outcome::Rejected)
    }

    /// Returns the other operations that may take effect after one.
    fn after(&self, number: usize, claim: &Operation) -> impl Iterator<Item = &'a Operation> {
        let others = self.effective().filter(move |(other, _)| *other != number);
        others.map(|(_, op)| op).filter(|op| claim.may_precede(op))
    }

    /// Returns the operations whose claims on a file certainly exist, with the factors that they need.
    pub(crate) fn certain_claims(&self, file: u64) -> Vec<(usize, Factors)> {
        let claims = self.effective().filter(|(_, op)| op.is_acknowledged());
        let claims = claims.filter(|(_, op)| op.action.claimed() == Some(file));
        let need = |(number, claim): (usize, &Operation)| {
            let mut need = self.lasting_factors(claim.action)?;
            for later in self.after(number, claim) {
                match self.threat(number, claim, later) {
                    Threat::None => {}
                    Threat::Factors(other) => need = need.common(other),
                    Threat::End => return None,
                }
            }
            Some((number, need))
        };
        claims.filter_map(need).collect()
    }

    /// Returns the factors that an action asks for, or `None` if its claim may expire.
    fn lasting_factors(&self, action: Action) -> Option<Factors> {
        match action {
            Action::Pin {
                expires_at: Some(_),
                ..
            }
            | Action::Preview {
                seconds: ..3600, ..
            } => None,
            Action::Pin { factors, .. }
            | Action::Deploy {
                upload: Some(factors),
                ..
            } => Some(Factors::requested(factors)),
            Action::Update { from, .. } if self.may_expire(from) => None,
            _ => Some(Factors::default()),
        }
    }

    /// Returns whether the operator's claim on a file may have had an expiry, which an update inherits.
    fn may_expire(&self, file: u64) -> bool {
        let mut mortal = vec![file];
        // Each pass follows the updates one step back.
        for _ in self.effective() {
            for (_, op) in self.effective() {
                match op.action {
                    Action::Update { from, to } if mortal.contains(&to) => {
                        mortal.extend((!mortal.contains(&from)).then_some(from));
                    }
                    Action::Pin {
                        file,
                        expires_at: Some(_),
                        ..
                    } if mortal.contains(&file) => return true,
                    _ => {}
                }
            }
        }
        false
    }

    fn threat(&self, number: usize, claim: &Operation, later: &Operation) -> Threat {
        let file = claim.action.claimed();
        let is_unpin = matches!(later.action, Action::Unpin { file: own } if Some(own) == file);
        let as_operator = || match later.action {
            _ if is_unpin => Threat::End,
            _ if later.only_raises() => Threat::None,
            // The old content of an update stays while no node has the new one.
            Action::Update { from, to }
                if Some(from) == file
                    && (Shared::of(to) != Some(Shared::Missing) || self.may_expire(to)) =>
            {
                Threat::End
            }
            // Its expiry spares the name of the claim.
            Action::Pin { factors, .. } if later.action.claimed() == file => {
                Threat::Factors(Factors::requested(factors))
            }
            Action::Update { .. } if later.action.claimed() == file => {
                let factors = self.lasting_factors(later.action);
                factors.map_or(Threat::End, Threat::Factors)
            }
            _ => Threat::None,
        };
        let ends = match (claim.action, later.action) {
            (
                Action::OfTenant { tenant, action },
                Action::OfTenant {
                    tenant: other,
                    action: later,
                },
            ) => tenant == other && ends_for_tenant(later, action),
            (Action::Pin { .. } | Action::Update { .. }, _) => return as_operator(),
            (Action::Request { .. }, action) => is_unpin || withdraws(action, number),
            (
                Action::Preview { site, .. },
                Action::Preview { site: own, .. }
                | Action::EndPreview { site: own }
                | Action::RemoveSite { site: own, .. },
            ) => own == site,
            (Action::Publish { .. }, Action::Publish { file: other }) => Some(other) != file,
            (Action::Publish { .. }, action) => action == Action::RemoveKey,
            (Action::Deploy { site, .. }, action) => {
                let before = || self.after(number, claim).filter(|op| op.may_precede(later));
                let unpin = false;
                let is_converted =
                    before().any(|op| op.action == Action::RemoveSite { site, unpin });
                let is_former = || before().any(|op| replaces_target(op.action, site, file));
                match action {
                    Action::RemoveSite { site: own, unpin } => own == site && unpin,
                    Action::Deploy {
                        site: own,
                        keep: Some(_),
                        ..
                    } => own == site && is_former(),
                    _ if is_converted => return as_operator(),
                    _ => is_unpin && is_former(),
                }
            }
            _ => false,
        };
        if ends { Threat::End } else { Threat::None }
    }

    /// Returns whether the operator, a request or an update may hold a file without an expiry.
    pub(crate) fn may_last(&self, file: u64) -> bool {
        self.effective().any(|(number, claim)| {
            let is_claim = match claim.action {
                Action::Update { from, to } if Shared::of(to) == Some(Shared::Missing) => {
                    return from == file || to == file;
                }
                Action::Pin { expires_at, .. } if expires_at.is_some() => false,
                // The site refers to its content.
                Action::OfTenant {
                    action: TenantAction::Deploy(_),
                    ..
                } => false,
                Action::Pin { .. }
                | Action::Update { .. }
                | Action::Request { .. }
                | Action::OfTenant { .. } => claim.action.claimed() == Some(file),
                Action::RemoveSite { site, unpin: false } => self.effective().any(|(_, op)| {
                    matches!(op.action, Action::Deploy { site: own, .. } if own == site)
                        && op.action.claimed() == Some(file)
                        && op.may_precede(claim)
                }),
                _ => false,
            };
            is_claim && !self.is_ended(number, claim, file)
                || self.may_give_back(number, claim, file)
        })
    }

    /// Returns whether an operation is an update whose cancellation may leave a file with its owner.
    fn may_give_back(&self, number: usize, update: &Operation, file: u64) -> bool {
        let mut possible = self.after(number, update).map(|op| op.action);
        let certain = self
            .effective()
            .map(|(_, op)| op)
            .filter(|op| op.is_acknowledged() && !op.may_precede(update));
        let mut certain = certain.map(|op| op.action);
        match update.action {
            Action::Update { from, to } if from == file => {
                let cancels = |action| match action {
                    Action::Unpin { file: own } | Action::Update { from: own, .. } => own == to,
                    _ => false,
                };
                (self.may_expire(to) || possible.any(cancels))
                    && !certain.any(|action| action == Action::Unpin { file })
            }
            Action::Request {
                file: to,
                replaces: Some(old),
            } if self
                .effective()
                .any(|(n, op)| n == old && op.action.claimed() == Some(file)) =>
            {
                possible
                    .any(|action| action == Action::Unpin { file: to } || withdraws(action, number))
                    && !certain.any(|action| action == Action::Unpin { file })
            }
            Action::OfTenant {
                tenant,
                action: own @ TenantAction::Update { from, .. },
            } if from == file => {
                let cancels =
                    |action| action != TenantAction::Purge && ends_for_tenant(action, own);
                let ends =
                    |action| [TenantAction::Purge, TenantAction::Unpin(file)].contains(&action);
                possible.any(|action| of_tenant(action, tenant).is_some_and(cancels))
                    && !certain.any(|action| of_tenant(action, tenant).is_some_and(ends))
            }
            _ => false,
        }
    }

    /// Returns whether a later request has certainly ended a claim of the operator or of a request.
    fn is_ended(&self, number: usize, claim: &Operation, file: u64) -> bool {
        let is_request = matches!(claim.action, Action::Request { .. });
        let mut later = self.effective().filter(|(_, op)| !op.may_precede(claim));
        later.any(|(_, op)| match op.action {
            Action::OfTenant {
                tenant,
                action: later,
            } => {
                let is_unpin = matches!(later, TenantAction::Unpin(_));
                let is_done = op.is_acknowledged() || is_unpin && op.outcome() == Outcome::Refused;
                let own = of_tenant(claim.action, tenant);
                is_done && own.is_some_and(|action| ends_for_tenant(later, action))
            }
            _ if matches!(claim.action, Action::OfTenant { .. }) => false,
            // A refusal states that nothing of that kind is left.
            Action::Unpin { file: own } => own == file && op.outcome() != Outcome::Unknown,
            _ if !op.is_acknowledged() || op.only_raises() => false,
            action if is_request => withdraws(action, number),
            Action::Update { from, .. } if from == file => true,
            // Each write has its own name, whose expiry does not end the other ones.
            Action::Pin {
                expires_at: Some(_),
                ..
            } => false,
            Action::Pin { file: own, .. } | Action::Update { to: own, .. } => own == file,
            _ => false,
        })
    }

    /// Returns whether a claim with an expiry may hold a file or its parts.
    pub(crate) fn may_linger(&self, file: u64) -> bool {
        let is_lingering = |op: &Operation| match op.action {
            Action::Publish { .. } => true,
            Action::Pin {
                is_upload: true, ..
            }
            | Action::Preview { .. }
            | Action::Deploy {
                upload: Some(_), ..
            }
            | Action::OfTenant {
                action: TenantAction::Deploy(_),
                ..
            } => !op.is_acknowledged(),
            _ => false,
        };
        let mut own = self
            .0
            .iter()
            .filter(|(_, op)| op.action.claimed() == Some(file));
        self.may_expire(file) || own.any(|(_, op)| is_lingering(op))
    }
}

fn of_tenant(action: Action, wanted: u64) -> Option<TenantAction> {
    match action {
        Action::OfTenant { tenant, action } if tenant == wanted => Some(action),
        _ => None,
    }
}

/// Returns whether an action of a tenant ends a claim of the same tenant.
fn ends_for_tenant(action: TenantAction, claim: TenantAction) -> bool {
    let is_site = matches!(claim, TenantAction::Deploy(_));
    match action {
        TenantAction::Purge => true,
        TenantAction::RemoveSite => is_site,
        // The version may no longer be live.
        TenantAction::Unpin(file) => claim.claimed() == Some(file),
        TenantAction::Update { from: file, .. } => !is_site && claim.claimed() == Some(file),
        _ => false,
    }
}

/// Returns whether an action ends the request of an operation.
fn withdraws(action: Action, number: usize) -> bool {
    match action {
        Action::Withdraw { request } => request == number,
        Action::Request { replaces, .. } => replaces == Some(number),
        _ => false,
    }
}

/// Returns whether an action may make other content the live version of a site.
fn replaces_target(action: Action, site: u64, file: Option<u64>) -> bool {
    match action {
        Action::Deploy { site: own, .. } => own == site && action.claimed() != file,
        Action::RollBack { site: own, .. } => own == site,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DONE: Outcome = Outcome::Acknowledged;

    fn files() -> (u64, u64, u64) {
        let first = Shared::Plain.numbers(0).start;
        (first, first + 1, Shared::Missing.numbers(0).start)
    }

    fn pin(file: u64, copies: i32, expires_at: Option<u64>) -> Action {
        Action::Pin {
            file,
            factors: (copies, copies),
            expires_at,
            is_upload: false,
        }
    }

    fn deploy(file: u64, keep: Option<u64>) -> Action {
        Action::Deploy {
            site: 0,
            file,
            upload: Some((3, 3)),
            keep,
        }
    }

    /// Returns the copies that the first file certainly needs, and whether `may_last` holds.
    fn verdict(steps: &[(Action, Outcome)]) -> (Option<i32>, bool) {
        let operation = |(&(action, outcome), at): (&(Action, Outcome), u64)| Operation {
            round: 0,
            peer: 1,
            action,
            from: 2 * at,
            end: Some((2 * at + 1, outcome)),
            request_id: None,
        };
        let operations: Vec<Operation> = steps.iter().zip(0..).map(operation).collect();
        let (round, file) = (Round::new(&operations, 0), files().0);
        let needs = round.certain_claims(file);
        let is_needed = |n: &i32| {
            let copies = Factors::requested((*n, *n));
            needs.iter().any(|(_, need)| need.fulfill(copies))
        };
        ((0..=3).rfind(is_needed), round.may_last(file))
    }

    #[test]
    fn last_pin_or_unpin_decides_for_the_operator() {
        let file = files().0;
        let (first, unpin) = ((pin(file, 3, None), DONE), Action::Unpin { file });
        assert_eq!(verdict(&[first]), (Some(3), true));
        assert_eq!(
            verdict(&[first, (pin(file, 1, None), DONE)]),
            (Some(1), true)
        );
        assert_eq!(
            verdict(&[first, (pin(file, 1, Some(9)), DONE)]),
            (Some(1), true)
        );
        assert_eq!(verdict(&[first, (unpin, DONE)]), (None, false));
        assert_eq!(
            verdict(&[first, (unpin, Outcome::Rejected)]),
            (Some(3), true)
        );
        assert_eq!(verdict(&[(unpin, Outcome::Unknown), first]), (None, true));
        let late = (first.0, Outcome::Unknown);
        assert_eq!(verdict(&[late, (unpin, DONE)]), (None, true));
    }

    #[test]
    fn only_the_live_version_survives_an_unpin() {
        let (file, other, _) = files();
        let (live, unpin) = ((deploy(file, None), DONE), (Action::Unpin { file }, DONE));
        let (next, weak) = ((deploy(other, None), DONE), (pin(file, 1, Some(9)), DONE));
        assert_eq!(verdict(&[live, weak, unpin, next]).0, Some(3));
        assert_eq!(verdict(&[live, next, unpin]).0, None);
        assert_eq!(verdict(&[live, (deploy(other, Some(1)), DONE)]).0, None);
        let removal = |unpin| (Action::RemoveSite { site: 0, unpin }, DONE);
        assert_eq!(verdict(&[live, removal(true)]), (None, false));
        assert_eq!(verdict(&[live, removal(false)]), (Some(3), true));
        assert_eq!(verdict(&[live, removal(false), unpin]), (None, false));
    }

    #[test]
    fn weaker_upload_keeps_the_claim() {
        let file = files().0;
        let upload = Action::Pin {
            file,
            factors: (1, 1),
            expires_at: Some(9),
            is_upload: true,
        };
        assert_eq!(
            verdict(&[(pin(file, 3, None), DONE), (upload, DONE)]),
            (Some(3), true)
        );
    }

    #[test]
    fn cancelled_update_may_keep_the_old_content() {
        let (from, to, _) = files();
        let unpin = |file| Action::Unpin { file };
        let steps = [
            pin(from, 2, None),
            Action::Update { from, to },
            unpin(to),
            unpin(from),
        ]
        .map(|action| (action, DONE));
        assert_eq!(verdict(&steps[..3]), (None, true));
        assert_eq!(verdict(&steps), (None, false));
    }

    #[test]
    fn request_ends_only_itself() {
        let (file, replaces) = (files().0, None);
        let request = (Action::Request { file, replaces }, DONE);
        let withdrawal = (Action::Withdraw { request: 0 }, DONE);
        assert_eq!(verdict(&[request, request, withdrawal]), (Some(0), true));
        assert_eq!(verdict(&[request, withdrawal]), (None, false));
    }

    #[test]
    fn update_to_missing_content_keeps_the_old_one() {
        let (from, other, missing) = files();
        let update = |to| {
            [
                (pin(from, 2, None), DONE),
                (Action::Update { from, to }, DONE),
            ]
        };
        assert_eq!(verdict(&update(missing)), (Some(2), true));
        assert_eq!(verdict(&update(other)), (None, false));
    }
}
