//! Draws the next request of a round. Most requests fit the earlier ones, so that they succeed.

use crate::{
    claims::{Action, Operation, TenantAction},
    workload::{PIN_LIFETIME_US, content::Shared, mix::weighted},
    world::{Micros, Rng},
};

/// Interval of the rounds with updates to content that no node has. Each such pin occupies a worker.
const MISSING_EVERY: u64 = 4;
/// Number of the tenants of a round.
const TENANTS: u64 = 2;

#[derive(Clone, Copy)]
enum Kind {
    Pin,
    Upload,
    Shards,
    Unpin,
    Update,
    Request,
    Withdraw,
    Deploy,
    SetSite,
    Preview,
    EndPreview,
    RollBack,
    RemoveSite,
    Publish,
    RemoveKey,
    AddOrigin,
    CollectGarbage,
}

const WEIGHTS: [(u64, Kind); 17] = [
    (9, Kind::Pin),
    (4, Kind::Upload),
    (11, Kind::Shards),
    (20, Kind::Unpin),
    (7, Kind::Update),
    (9, Kind::Request),
    (5, Kind::Withdraw),
    (12, Kind::Deploy),
    (4, Kind::SetSite),
    (6, Kind::Preview),
    (2, Kind::EndPreview),
    (3, Kind::RollBack),
    (5, Kind::RemoveSite),
    (6, Kind::Publish),
    (2, Kind::RemoveKey),
    (4, Kind::AddOrigin),
    (3, Kind::CollectGarbage),
];

pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) factors: &'a [(i32, i32)],
    pub(super) round: u64,
    pub(super) tenant_percent: u64,
    /// Operations of all rounds.
    pub(super) earlier: &'a [Operation],
    pub(super) now: Micros,
}

impl Draw<'_> {
    pub(super) fn action(mut self) -> Action {
        if self.tenant_percent > 0 && self.rng.chance_ppm(self.tenant_percent * 10_000) {
            let tenant = self.rng.in_range(1, TENANTS);
            return Action::OfTenant {
                tenant,
                action: self.of_tenant(tenant),
            };
        }
        let kind = weighted(self.rng, &WEIGHTS);
        let action = kind.and_then(|kind| self.of_kind(kind));
        action.unwrap_or_else(|| self.pin(Shared::Plain, false))
    }

    /// Returns `None` if the round has nothing yet that the request could refer to.
    fn of_kind(&mut self, kind: Kind) -> Option<Action> {
        Some(match kind {
            Kind::Pin => self.pin(Shared::Plain, false),
            Kind::Upload => self.pin(Shared::Plain, true),
            Kind::Shards => self.pin(Shared::Sharded, true),
            Kind::Unpin => Action::Unpin {
                file: self.claimed()?,
            },
            Kind::Update => self.update()?,
            Kind::Request => Action::Request {
                file: self.file(Shared::Plain),
                replaces: self.request().filter(|_| self.one_in(2)),
            },
            Kind::Withdraw => Action::Withdraw {
                request: self.request()?,
            },
            Kind::Deploy => {
                let (file, factors) = (self.file(Shared::Plain), self.factors());
                self.deploy(file, Some(factors))
            }
            Kind::SetSite => self.claimed().map(|file| self.deploy(file, None))?,
            Kind::Preview => Action::Preview {
                site: self.site()?,
                file: self.file(Shared::Plain),
                seconds: if self.one_in(2) {
                    3600
                } else {
                    self.rng.in_range(1, 8)
                },
            },
            Kind::EndPreview => Action::EndPreview { site: self.site()? },
            Kind::RollBack => Action::RollBack {
                site: self.site()?,
                version: self.rng.in_range(1, 2),
            },
            Kind::RemoveSite => Action::RemoveSite {
                site: self.site()?,
                unpin: self.one_in(2),
            },
            Kind::Publish => Action::Publish {
                file: self.claimed()?,
            },
            Kind::RemoveKey => self.pick(|_, action| {
                matches!(action, Action::Publish { .. }).then_some(Action::RemoveKey)
            })?,
            Kind::AddOrigin => Action::AddOrigin {
                file: self.claimed()?,
            },
            Kind::CollectGarbage => Action::CollectGarbage,
        })
    }

    fn of_tenant(&mut self, tenant: u64) -> TenantAction {
        let file = self.file(Shared::Plain);
        let own = self.pick(|_, action| match action {
            Action::OfTenant {
                tenant: owner,
                action,
            } if owner == tenant => action.claimed(),
            _ => None,
        });
        match (self.rng.in_range(1, 16), own) {
            (1..=2, _) => TenantAction::Upload(file),
            (3..=4, _) => TenantAction::Request(file),
            (5..=6, _) => TenantAction::Deploy(file),
            (7..=8, Some(from)) if from != file => TenantAction::Update { from, to: file },
            (9..=11, Some(own)) => TenantAction::Unpin(own),
            // The content may belong to others.
            (12, _) => TenantAction::Unpin(file),
            (13, Some(_)) => TenantAction::RemoveSite,
            (14, Some(_)) => TenantAction::Purge,
            _ => TenantAction::Pin(file),
        }
    }

    fn pin(&mut self, kind: Shared, is_upload: bool) -> Action {
        let lifetime = self.rng.in_range(PIN_LIFETIME_US.0, PIN_LIFETIME_US.1);
        Action::Pin {
            file: self.file(kind),
            factors: self.factors(),
            expires_at: self.one_in(4).then_some(self.now + lifetime),
            is_upload,
        }
    }

    fn update(&mut self) -> Option<Action> {
        let is_plain = |file: &u64| Shared::of(*file) == Some(Shared::Plain);
        let from = self.pick(|_, action| action.claimed().filter(is_plain))?;
        let to = match self.round.is_multiple_of(MISSING_EVERY) && self.one_in(2) {
            true => self.file(Shared::Missing),
            false => self.file(Shared::Plain),
        };
        (from != to).then_some(Action::Update { from, to })
    }

    fn deploy(&mut self, file: u64, upload: Option<(i32, i32)>) -> Action {
        Action::Deploy {
            site: u64::from(self.one_in(3)),
            file,
            upload,
            keep: self.one_in(3).then(|| self.rng.in_range(1, 2)),
        }
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.rng.in_range(1, count) == 1
    }

    fn factors(&mut self) -> (i32, i32) {
        self.rng.pick(self.factors).copied().unwrap_or_default()
    }

    fn file(&mut self, kind: Shared) -> u64 {
        let files = kind.numbers(self.round);
        self.rng.in_range(files.start, files.end - 1)
    }

    /// Returns a random result of `select` for the acknowledged operations of the round.
    fn pick<T: Copy>(&mut self, select: impl Fn(usize, Action) -> Option<T>) -> Option<T> {
        let all = self.earlier.iter().enumerate().rev();
        let own = all.take_while(|(_, op)| op.round == self.round);
        let done = own.filter(|(_, op)| op.is_acknowledged());
        let found: Vec<T> = done.filter_map(|(n, op)| select(n, op.action)).collect();
        self.rng.pick(&found).copied()
    }

    /// Returns existing content that an owner has claimed.
    fn claimed(&mut self) -> Option<u64> {
        let exists = |file: &u64| Shared::of(*file) != Some(Shared::Missing);
        self.pick(|_, action| action.claimed().filter(exists))
    }

    fn request(&mut self) -> Option<usize> {
        self.pick(|number, action| matches!(action, Action::Request { .. }).then_some(number))
    }

    fn site(&mut self) -> Option<u64> {
        self.pick(|_, action| match action {
            Action::Deploy { site, .. } => Some(site),
            _ => None,
        })
    }
}
