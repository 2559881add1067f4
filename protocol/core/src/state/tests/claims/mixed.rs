//! Random history at the highest feature level, in which tenants, previews and catalogs share their
//! content with the other owners. A new level adds its commands here.

use proptest::{
    option,
    prelude::*,
    sample::select,
    strategy::ValueTree,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};

use super::{
    TestState, add_claim, at_level,
    catalogs::{catalog, change},
    cid,
    model::Model,
    name_key, name_record, peer,
    previews::{end, preview},
    random::History,
    spec,
    steps::{DATA, Step, any_step},
    target,
    tenants::{act, deploy, finish_updates, measure, release, request, set, sized, small_quotas},
};
use crate::{
    catalog::{Catalog, CatalogChange, CatalogProblem},
    claim::{ClaimCommand, Owner},
    command::{Command, CommandBatch, FEATURE_LEVEL_MAX},
    name::{Name, NameChange},
    records::{
        RecordChange,
        limited_token::{LimitedToken, LimitedTokenChange},
        restore::{RestoreChange, UnfinishedRestore},
    },
    state::{EntryResult, StateHeader, query},
    tenant::{Tenant, TenantAction, TenantChange},
    time::Timestamp,
    token::{AccessToken, TokenScope},
};

/// Number of rounds, each with a command of the operator, of a tenant, and of a preview or catalog.
const ROUNDS: usize = 200;
/// Tenants. Only the first one competes with the operator for its host.
const TENANTS: [&str; 2] = ["a", "c"];

fn token(tenant: &str, n: u8) -> LimitedToken {
    let token = AccessToken {
        name: format!("token{n}"),
        scope: TokenScope::Read,
        created_at: Timestamp(1),
        expires_at: None,
        digest: [tenant.as_bytes()[0] + 4 * n; 32],
    };
    let site = (n == 1).then(|| format!("{tenant}.org"));
    LimitedToken::new(token, Some(tenant.to_owned()), site)
}

fn of_tenants(now: u64) -> impl Strategy<Value = Command> {
    let lots = (0..25, select(&TENANTS[..]), DATA, option::of(DATA));
    lots.prop_map(move |(kind, tenant, n, other)| {
        let (host, unpin) = (format!("{tenant}.org"), other.is_some());
        let claim = |command| act(tenant, TenantAction::Claim(command));
        let name = |change| {
            act(
                tenant,
                TenantAction::Name(peer(tenant.as_bytes()[0]), change),
            )
        };
        let tokens = |change| RecordChange::new::<LimitedToken>(&change).into();
        match kind {
            0..=3 => request(tenant, sized(n, 30), None, None),
            4..=7 => request(tenant, spec(n, 2, 3), Some(now), other),
            8..=9 => release(tenant, n),
            10..=11 => deploy(tenant, &host, n),
            12 => claim(preview("p", target(n), now + 20_000)),
            13 => claim(ClaimCommand::RemoveSite { host, unpin }),
            14 => name(NameChange::SetKey(name_key(&format!("{tenant}/blog")))),
            15 => name(NameChange::SetRecord(name_record(now, &target(n), 0))),
            16..=17 => tokens(LimitedTokenChange::Create(token(tenant, n))),
            18 => tokens(LimitedTokenChange::Revoke(
                Some(tenant.to_owned()),
                format!("token{n}"),
            )),
            19 => act(tenant, TenantAction::Remove { purge: unpin }),
            20 => act(tenant, TenantAction::ContinueRemoval),
            21 => RecordChange::new::<Tenant>(&TenantChange::Restore(Tenant::new(tenant.into())))
                .into(),
            _ => set(tenant, |settings| {
                small_quotas(settings);
                settings.suspended = Some(other == Some(1));
            }),
        }
    })
}

fn archive() -> Catalog {
    Catalog {
        key: peer(9),
        ..catalog("")
    }
}

fn of_previews_and_catalogs(now: u64) -> impl Strategy<Value = Command> {
    (0..14, select(&["p", "q"][..]), DATA).prop_map(move |(kind, name, n)| match kind {
        0..=2 => Command::Claim(preview(name, target(n), now + 20_000)),
        3 => Command::Claim(end(&format!("{name}.preview.a.org"), n > 1)),
        4..=5 => change(&CatalogChange::Add(archive())),
        6..=8 => add_claim(Owner::Upload(archive().upload()), spec(20 + n, -1, -1)),
        9..=11 => Command::Claim(ClaimCommand::PublishCatalog {
            catalog: Box::new(archive()),
            record: Box::new(name_record(now, &target(20 + n), 0)),
        }),
        12 => change(&CatalogChange::Report(
            archive().name,
            Some(CatalogProblem::TooLarge),
        )),
        _ => change(&CatalogChange::Remove(archive().name)),
    })
}

/// Applies the commands that the leader and the trackers send by themselves.
fn maintain(state: &mut TestState, n: u8) {
    measure(state, n, 30);
    let pin = query::pin_by_cid(&state.model, &cid(n)).unwrap();
    state.run(Command::RecordCopies {
        as_of: StateHeader::load(&state.model).unwrap().rev,
        seqs: Vec::from_iter(pin.as_ref().map(|pin| pin.seq)),
    });
    if let Some(pin) = pin {
        state.run(Command::AddCopies {
            seq: pin.seq,
            if_rev: pin.rev,
            peers: vec![peer(n), peer(4)],
        });
    }
    finish_updates(state);
    let pins = query::expired(&state.model, Timestamp(state.clock), 100).unwrap();
    state.run(Command::RemoveExpiredPins { pins });
    state.report_removed(n, &state.to_unpin(n));
}

fn draw<S: Strategy>(runner: &mut TestRunner, values: S) -> S::Value {
    values.new_tree(runner).unwrap().current()
}

/// Returns the same log in each run.
pub(in crate::state::tests) fn log() -> Vec<(CommandBatch, EntryResult)> {
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[1; 32]);
    let runner = &mut TestRunner::new_with_rng(Config::default(), rng);
    let mut state = at_level(4, FEATURE_LEVEL_MAX);
    let key = NameChange::SetKey(name_key("catalog-archive"));
    state.apply_ok(RecordChange::new::<Name>(&(archive().key, key)).into());
    for tenant in TENANTS {
        state.apply_ok(set(tenant, small_quotas));
    }
    let model = Model::default();
    let mut history = History { state, model };
    for _ in 0..ROUNDS {
        if let Step::Run(mut command) = draw(runner, any_step()) {
            history.decide(&mut command);
            history.state.run(*command);
        } else {
            maintain(&mut history.state, draw(runner, DATA));
        }
        let state = &mut history.state;
        state.run(draw(runner, of_tenants(state.clock)));
        state.run(draw(runner, of_previews_and_catalogs(state.clock)));
        let command = draw(runner, super::trash::any_command(state));
        state.run(command);
        for command in draw(runner, super::folders::any_commands(state.clock)) {
            state.run(command);
        }
        if let (n, choice @ ..4) = draw(runner, (1..4_u8, 0..12_u8)) {
            for command in super::revisions::commands(state, n, choice) {
                state.run(command);
            }
        }
        for command in draw(runner, super::trees::any_commands(state)) {
            state.run(command);
        }
        let (id, n, now) = draw(runner, (1..9u64, DATA, 0..900u64));
        state.run(super::links::upload(id, n, now));
        state.run(super::messages::deploy(n, "message"));
        let restore = match draw(runner, (0..3, select(&["a", "a1", "b"][..]))) {
            (0, id) => RestoreChange::End(id.to_owned()),
            (_, id) => RestoreChange::Begin(id.to_owned(), "copy".to_owned()),
        };
        state.run(RecordChange::new::<UnfinishedRestore>(&restore).into());
        let (n, origin) = draw(runner, (DATA, 0..3));
        let origins = vec![format!("/dns4/{origin}.org/tcp/443/https")];
        state.run(Command::Claim(ClaimCommand::AddOrigins(cid(n), origins)));
    }
    history.state.log
}
