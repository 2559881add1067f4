//! Claims, quotas and removal of tenants. [`TestState`] recounts the usage after each entry.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::{
    TestState, at_level, cid, first_members, name_key, name_record, named, owners, peer, spec,
    tables, target, transfer::import, trash::with_id,
};
use crate::{
    claim::{ClaimCommand, Deployment, Owner},
    codec::encoded_len,
    command::{Command, IfRev, LEVEL_CLAIMS, LEVEL_TENANTS, LEVEL_TRASH, Outcome, Rejection},
    id::PinSeq,
    limits::TENANT_REQUESTS_PER_PIN_MAX,
    name::NameChange,
    pin::PinSpec,
    records::RecordChange,
    request::{PinRequestId, PinRequestKey},
    state::{
        Table,
        query::{self, PinOrder},
        tests::unpin,
        trash,
    },
    tenant::{
        Refusal, Tenant, TenantAction, TenantChange, TenantSettings, TenantState, Usage, WantedPin,
    },
};

const TENANTS: [&str; 3] = ["a", "b", "c"];

pub(super) fn set(name: &str, edit: impl FnOnce(&mut TenantSettings)) -> Command {
    let mut settings = TenantSettings {
        add_domains: vec![format!("{name}.org")],
        ..TenantSettings::default()
    };
    edit(&mut settings);
    RecordChange::new::<Tenant>(&TenantChange::Set(name.to_owned(), settings)).into()
}

fn with_tenants(edit: fn(&mut TenantSettings)) -> TestState {
    let mut cluster = at_level(3, LEVEL_TENANTS);
    for name in TENANTS {
        cluster.apply_ok(set(name, edit));
    }
    cluster
}

pub(super) fn act(tenant: &str, action: TenantAction) -> Command {
    Command::Tenant(tenant.to_owned(), action)
}

pub(super) fn request(
    tenant: &str,
    spec: PinSpec,
    id: Option<u64>,
    replaces: Option<u8>,
) -> Command {
    let allocations = first_members(&spec);
    let pin = Box::new(WantedPin {
        id: id.map(PinRequestId),
        replaces: replaces.map(|n| PinRequestKey::Cid(cid(n))),
        ..spec.into()
    });
    act(
        tenant,
        TenantAction::Pin {
            pin,
            allocations,
            if_rev: IfRev::Any,
            retries: false,
        },
    )
}

pub(super) fn sized(n: u8, size: u64) -> PinSpec {
    PinSpec {
        size,
        ..spec(n, 1, 1)
    }
}

/// Pins a CID. The size 0 is unknown.
fn pin(tenant: &str, n: u8, size: u64) -> Command {
    request(tenant, sized(n, size), None, None)
}

pub(super) fn release(tenant: &str, n: u8) -> Command {
    act(tenant, TenantAction::Unpin(PinRequestKey::Cid(cid(n))))
}

pub(super) fn deploy(tenant: &str, host: &str, n: u8) -> Command {
    act(
        tenant,
        TenantAction::Claim(ClaimCommand::Deploy(Deployment::new(
            host.to_owned(),
            target(n),
        ))),
    )
}

fn usage(cluster: &TestState, tenant: &str) -> (u64, u64, u64) {
    let Usage {
        pins,
        bytes,
        pending,
        ..
    } = query::tenant_usage(&cluster.model, tenant).unwrap();
    (pins, bytes, pending)
}

pub(super) fn measure(cluster: &mut TestState, n: u8, bytes: u64) {
    if let Some(pin) = query::pin_by_cid(&cluster.model, &cid(n)).unwrap() {
        cluster.apply_ok(Command::RecordSizes {
            sizes: vec![(pin.seq, pin.rev, bytes).into()],
        });
    }
}

/// Ends the claims that wait for the copies of a successor.
pub(super) fn finish_updates(cluster: &mut TestState) {
    while let Some(&to) = query::pending_updates(&cluster.model, None, 1)
        .unwrap()
        .first()
    {
        let if_rev = query::pin_by_cid(&cluster.model, &to).unwrap().unwrap().rev;
        cluster.apply_ok(Command::Claim(ClaimCommand::FinishUpdate { to, if_rev }));
    }
}

fn requests(cluster: &TestState, tenant: &str) -> Vec<(PinRequestId, PinSpec)> {
    let found = query::tenant_requests_page(
        &cluster.model,
        tenant,
        PinRequestId(0),
        PinOrder::OldestFirst,
        1000,
    )
    .unwrap();
    let own = found.into_iter().filter(|request| !request.claim.stands_in);
    own.map(|request| {
        (
            request.id,
            PinSpec {
                size: 0,
                ..request.claim.spec
            },
        )
    })
    .collect()
}

fn refusal(cluster: &mut TestState, command: Command) -> String {
    cluster.rejected(command).to_string()
}

#[test]
fn shared_pin_has_nothing_of_its_tenants_and_each_pays_in_full() {
    let mut cluster = with_tenants(|_| {});
    let secret = PinSpec {
        metadata: [("k".into(), "v".into())].into(),
        origins: vec!["/ip4/9.9.9.9/tcp/1".into()],
        ..named(1, "secret")
    };
    cluster.apply_ok(request("a", secret.clone(), Some(1), None));
    cluster.apply_ok(request("a", secret, Some(2), None));
    cluster.apply_ok(pin("b", 1, 0));
    assert_eq!(cluster.get(1).spec, spec(1, 1, 1));
    assert_eq!(
        TENANTS.map(|name| usage(&cluster, name)),
        [(2, 0, 1), (1, 0, 1), (0, 0, 0)]
    );
    measure(&mut cluster, 1, 70);
    assert_eq!(
        TENANTS.map(|name| usage(&cluster, name)),
        [(2, 70, 0), (1, 70, 0), (0, 0, 0)]
    );

    assert_eq!(
        cluster.rejected(release("c", 1)),
        cluster.rejected(release("c", 2))
    );
    assert!(refusal(&mut cluster, unpin(1)).contains("a pin of tenant a"));
    cluster.apply_ok(release("a", 1));
    assert_eq!(owners(&cluster, 1).len(), 1);
    cluster.apply_ok(release("b", 1));
    assert_eq!(owners(&cluster, 1), []);
}

#[test]
fn quotas_refuse_growth_only() {
    let mut cluster =
        with_tenants(|s| (s.max_size, s.max_pins, s.max_pending) = (Some(100), Some(4), Some(1)));
    cluster.apply_ok(pin("a", 1, 60));
    let expected = "quota exceeded: tenant \"a\" uses 60 B of 100 B, and the content is larger than the rest; remove pins or ask the operator";
    assert_eq!(refusal(&mut cluster, pin("a", 2, 41)), expected);
    cluster.apply_ok(pin("b", 2, 41));
    assert_eq!(
        refusal(&mut cluster, pin("a", 2, 0)),
        expected,
        "the cluster knows the size"
    );
    cluster.apply_ok(pin("a", 3, 0));
    assert!(matches!(
        cluster.rejected(pin("a", 4, 0)),
        Rejection::Tenant(Refusal::Pending(_))
    ));
    cluster.apply_ok(pin("a", 4, 39));
    cluster.apply_ok(pin("a", 5, 1));
    assert!(
        refusal(&mut cluster, request("a", sized(5, 1), Some(9), None)).contains("has 4 of 4 pins")
    );

    cluster.apply_ok(set("a", |s| (s.max_size, s.max_pins) = (Some(1), Some(1))));
    assert_eq!(usage(&cluster, "a"), (4, 100, 1));
    cluster.apply_ok(request("a", named(1, "renamed"), None, None));
    cluster.apply_ok(request("a", sized(6, 10), None, Some(1)));
    cluster.apply_ok(release("a", 4));
    finish_updates(&mut cluster);
    assert_eq!(usage(&cluster, "a"), (3, 11, 1));
}

#[test]
fn replaced_content_stays_and_makes_room_for_its_successor() {
    let mut cluster = with_tenants(|s| s.max_size = Some(100));
    cluster.apply_ok(pin("a", 1, 80));
    cluster.apply_ok(request("a", sized(2, 0), None, Some(1)));
    assert_eq!(
        owners(&cluster, 1),
        [Owner::TenantUpdate("a".into(), cid(2))]
    );
    let fetch = query::tenant_fetch(&cluster.model, &cluster.get(2))
        .unwrap()
        .unwrap();
    assert_eq!(fetch.bytes_max, Some(100));
    cluster.apply_ok(request("a", sized(3, 0), None, Some(2)));
    assert_eq!(
        owners(&cluster, 1),
        [Owner::TenantUpdate("a".into(), cid(3))]
    );
    cluster.apply_ok(pin("b", 3, 0));
    cluster.apply_ok(release("a", 3));
    assert_eq!(usage(&cluster, "a"), (0, 0, 0));
}

#[test]
fn replaced_content_cannot_return_beyond_the_quota() {
    let mut cluster = with_tenants(|s| s.max_size = Some(100));
    cluster.apply_ok(pin("a", 1, 80));
    cluster.apply_ok(request("a", sized(2, 80), None, Some(1)));
    assert!(refusal(&mut cluster, pin("a", 1, 0)).contains("quota exceeded"));
    assert!(refusal(&mut cluster, deploy("a", "a.org", 1)).contains("not pinned"));
    cluster.apply_ok(request("a", sized(1, 0), None, Some(2)));
    finish_updates(&mut cluster);
    assert_eq!(usage(&cluster, "a"), (1, 80, 0));

    for n in 10..=74 {
        cluster.apply_ok(pin("b", n, 1));
    }
    for n in 10..74 {
        cluster.apply_ok(request("b", sized(3, 0), None, Some(n)));
    }
    assert!(
        refusal(&mut cluster, request("b", sized(3, 0), None, Some(74)))
            .contains("64 replaced pins")
    );
}

#[test]
fn plain_pin_outlives_requests_and_changes_nothing_of_others() {
    let mut cluster = with_tenants(|_| {});
    cluster.apply_ok(pin("b", 1, 5));
    cluster.apply_ok(request("a", sized(1, 0), Some(1), None));
    cluster.apply_ok(pin("a", 1, 900));
    assert_eq!(usage(&cluster, "b"), (1, 5, 0));
    cluster.apply_ok(act(
        "a",
        TenantAction::Unpin(PinRequestKey::Id(PinRequestId(1))),
    ));
    assert_eq!(usage(&cluster, "a"), (1, 5, 0));
    let before = cluster.get(1);
    let pin = Box::new(sized(1, 0).into());
    cluster.apply_ok(act(
        "a",
        TenantAction::Pin {
            pin,
            allocations: before.allocations.clone(),
            if_rev: IfRev::Any,
            retries: true,
        },
    ));
    assert_eq!(cluster.get(1).rev, before.rev);
}

#[test]
fn repeated_pin_lowers_the_factors_of_earlier_requests() {
    let mut cluster = with_tenants(|_| {});
    cluster.apply_ok(request("a", spec(1, 3, 3), Some(1), None));
    cluster.apply_ok(pin("a", 1, 0));
    assert_eq!(
        (cluster.get(1).spec, usage(&cluster, "a").0),
        (spec(1, 1, 1), 2)
    );
    let restored = query::tenant(&import(&cluster).model, "a")
        .unwrap()
        .unwrap();
    assert_eq!(restored.state, TenantState::Suspended);
}

#[test]
fn fetch_gets_the_largest_quota_and_none_with_the_operator() {
    let mut cluster = with_tenants(|s| s.max_size = Some(100));
    let limit = |cluster: &TestState| {
        query::tenant_fetch(&cluster.model, &cluster.get(1))
            .unwrap()
            .unwrap()
            .bytes_max
    };
    cluster.apply_ok(pin("a", 2, 70));
    cluster.apply_ok(pin("a", 1, 0));
    assert_eq!(limit(&cluster), Some(30));
    cluster.apply_ok(pin("b", 1, 0));
    assert_eq!(limit(&cluster), Some(100));
    cluster.pin(
        PinSpec {
            mode: crate::pin::PinMode::Direct,
            ..spec(1, 1, 1)
        },
        &[1],
    );
    assert_eq!(limit(&cluster), Some(100));
    cluster.pin(spec(1, 1, 1), &[1]);
    assert_eq!(limit(&cluster), None);
}

#[test]
fn sites_and_names_stay_with_their_tenant() {
    let mut cluster = with_tenants(|_| {});
    cluster.apply_ok(pin("a", 1, 5));
    cluster.apply_ok(pin("b", 2, 5));
    assert!(refusal(&mut cluster, deploy("a", "b.org", 1)).contains("not a domain"));
    assert!(refusal(&mut cluster, deploy("a", "a.org", 2)).contains("not pinned"));
    assert!(
        refusal(
            &mut cluster,
            set("b", |s| s.add_domains = vec!["*.org".into()])
        )
        .contains("tenant \"a\" has a.org")
    );
    cluster.apply_ok(deploy("a", "a.org", 1));
    cluster.apply_ok(release("a", 1));
    assert_eq!(usage(&cluster, "a"), (1, 5, 0));
    assert!(refusal(&mut cluster, unpin(1)).contains("a site of a tenant"));
    let remove = |tenant| {
        act(
            tenant,
            TenantAction::Claim(ClaimCommand::RemoveSite {
                host: "a.org".into(),
                unpin: false,
            }),
        )
    };
    assert_eq!(
        refusal(&mut cluster, remove("b")),
        "site a.org does not exist"
    );
    cluster.apply_ok(remove("a"));
    assert_eq!(requests(&cluster, "a").len(), 1);

    let name = |tenant, change| act(tenant, TenantAction::Name(peer(1), change));
    assert!(
        refusal(
            &mut cluster,
            name("a", NameChange::SetKey(name_key("b/blog")))
        )
        .contains("another owner")
    );
    cluster.apply_ok(name("a", NameChange::SetKey(name_key("a/blog"))));
    assert_eq!(
        cluster.rejected(name("b", NameChange::Remove)),
        Rejection::UnknownName
    );
    let record = Box::new(name_record(1, &target(2), 0));
    assert!(
        refusal(
            &mut cluster,
            Command::Claim(ClaimCommand::Publish {
                name: peer(1),
                record
            })
        )
        .contains("not pinned by tenant")
    );
    cluster.apply_ok(name(
        "a",
        NameChange::SetRecord(name_record(1, &target(2), 0)),
    ));
    assert_eq!(
        owners(&cluster, 2).len(),
        1,
        "a forced target keeps nothing of others"
    );
}

/// Gives tenant `a` more claims than one command removes.
fn add_many_requests(cluster: &mut TestState) {
    // One entry for each CID, because the invariants take long.
    for n in 2..20 {
        let ids = (0..TENANT_REQUESTS_PER_PIN_MAX as u64).map(|id| u64::from(n) << 8 | id);
        let commands = Vec::from_iter(ids.map(|id| request("a", sized(n, 1), Some(id), None)));
        let commands = commands
            .into_iter()
            .map(|command| crate::command::SessionCommand {
                session: cluster.session(),
                command,
            })
            .collect();
        cluster.entry(commands);
    }
}

#[test]
fn removal_needs_purge_and_leaves_no_row() {
    let mut cluster = at_level(3, LEVEL_TENANTS);
    cluster.pin(spec(1, 1, 1), &[1]);
    cluster.apply_ok(set("a", |_| {}));
    cluster.apply_ok(pin("a", 1, 5));
    cluster.apply_ok(deploy("a", "a.org", 1));
    let remove = |purge| act("a", TenantAction::Remove { purge });
    assert!(
        refusal(&mut cluster, remove(false)).contains("pins: 2, sites and folders: 1, names: 0")
    );
    add_many_requests(&mut cluster);
    assert!(
        refusal(&mut cluster, request("a", sized(2, 1), Some(1), None))
            .contains("at most 64 requests")
    );
    cluster.apply_ok(remove(true));
    assert_eq!(
        query::tenant(&cluster.model, "a").unwrap().unwrap().state,
        TenantState::Removing
    );
    assert!(refusal(&mut cluster, pin("a", 30, 1)).contains("being removed"));
    cluster.apply_ok(act("a", TenantAction::ContinueRemoval));
    let left = tables(&cluster.model);
    for table in [
        Table::Tenant,
        Table::Usage,
        Table::Claim,
        Table::ClaimIndex,
        Table::Site,
        Table::Version,
    ] {
        assert!(!left.contains_key(&table), "{table:?}");
    }
    assert_eq!(owners(&cluster, 1), [Owner::Operator]);

    cluster.apply_ok(set("a", |_| {}));
    cluster.apply_ok(pin("a", 2, 1));
    cluster.apply_ok(act("a", TenantAction::ContinueRemoval));
    assert_eq!(usage(&cluster, "a"), (1, 1, 0));
}

#[test]
fn continued_removal_keeps_its_id() {
    let mut cluster = at_level(3, LEVEL_TRASH);
    cluster.apply_ok(set("a", |_| {}));
    add_many_requests(&mut cluster);
    cluster.apply_ok(with_id(7, act("a", TenantAction::Remove { purge: true })));
    let first = trash::size(&cluster.model, None).unwrap().rows;
    cluster.apply_ok(act("a", TenantAction::ContinueRemoval));
    let rows = trash::Scan::all().page(&cluster.model, 2000).unwrap();
    assert!(rows.len() as u64 > first);
    assert!(rows.iter().all(|row| row.remover.id == Some(7.into())));
}

#[test]
fn older_level_refuses_tenants() {
    let mut cluster = at_level(3, LEVEL_CLAIMS);
    for command in [set("a", |_| {}), pin("a", 1, 1)] {
        assert!(matches!(
            cluster.rejected(command),
            Rejection::FeatureLevel { .. }
        ));
    }
}

#[test]
fn pin_of_many_tenants_has_several_lines_in_a_backup() {
    let mut cluster = with_tenants(|_| {});
    let metadata = BTreeMap::from_iter((0..4).map(|key| (key.to_string(), "v".repeat(1500))));
    for name in TENANTS {
        for id in 1..=TENANT_REQUESTS_PER_PIN_MAX as u64 {
            cluster.apply_ok(request(
                name,
                PinSpec {
                    metadata: metadata.clone(),
                    ..sized(1, 9)
                },
                Some(id),
                None,
            ));
        }
    }
    let lines = query::exported_pins(&cluster.model, PinSeq(0), 10)
        .unwrap()
        .items;
    assert!(lines.len() > 1);
    assert!(
        lines
            .iter()
            .all(|(pin, _)| encoded_len(&pin.claims.as_ref().unwrap().saved) < 800 * 1024)
    );
    let restored = import(&cluster);
    assert_eq!(
        TENANTS.map(|name| requests(&restored, name)),
        TENANTS.map(|name| requests(&cluster, name))
    );
}

/// Wishes of the owners, as their acknowledged commands state them.
#[derive(Default)]
struct Wishes {
    operator: BTreeSet<u8>,
    /// Requests of a tenant for a CID. 0 stands for its plain pin.
    requests: BTreeMap<(&'static str, u8), BTreeSet<u64>>,
    versions: BTreeMap<&'static str, Vec<u8>>,
}

/// Size of the content of a CID.
fn size(n: u8) -> u64 {
    10 + u64::from(n)
}

impl Wishes {
    fn step(
        &mut self,
        cluster: &mut TestState,
        (kind, tenant, n, other): (u8, &'static str, u8, u8),
    ) {
        let (id, host) = (cluster.clock << 16, format!("{tenant}.org"));
        let known = sized(n, if other % 2 == 0 { size(n) } else { 0 });
        let mut run = |command| matches!(cluster.run(command), Outcome::Applied { .. });
        match kind {
            0..=3 if run(request(tenant, known.clone(), None, None)) => {
                self.requests.entry((tenant, n)).or_default().insert(0);
            }
            4..=5 if run(request(tenant, known.clone(), Some(id), None)) => {
                self.requests.entry((tenant, n)).or_default().insert(id);
            }
            6..=7 if run(request(tenant, known, Some(id), Some(other))) => {
                assert!(self.requests.remove(&(tenant, other)).is_some());
                self.requests.entry((tenant, n)).or_default().insert(id);
            }
            8..=10 => {
                let mut ends = self.requests.remove(&(tenant, n)).is_some();
                if let Some(versions) = self.versions.get_mut(tenant).filter(|_| !ends) {
                    let (count, live) = (versions.len(), versions.pop());
                    versions.retain(|former| *former != n);
                    versions.extend(live);
                    ends = versions.len() < count;
                }
                assert_eq!(run(release(tenant, n)), ends);
            }
            11 if run(super::super::pin_command(spec(n, 1, 1), &[1], IfRev::Any)) => {
                self.operator.insert(n);
            }
            12..=13 => assert_eq!(run(unpin(n)), self.operator.remove(&n)),
            14..=15 if run(deploy(tenant, &host, n)) => {
                let versions = self.versions.entry(tenant).or_default();
                versions.extend((versions.last() != Some(&n)).then_some(n));
            }
            16 => assert_eq!(
                run(act(
                    tenant,
                    TenantAction::Claim(ClaimCommand::RemoveSite { host, unpin: true })
                )),
                self.versions.remove(tenant).is_some()
            ),
            17..=18 => measure(cluster, n, size(n)),
            19 => finish_updates(cluster),
            20 if other < 2 => {
                assert!(
                    run(act(tenant, TenantAction::Remove { purge: true }))
                        && run(set(tenant, small_quotas))
                );
                self.requests.retain(|(owner, _), _| *owner != tenant);
                self.versions.remove(tenant);
            }
            _ => {}
        }
    }

    /// Returns the CIDs of a tenant, once for each claim.
    fn of(&self, tenant: &str) -> Vec<u8> {
        let own = self
            .requests
            .iter()
            .filter(|((owner, _), _)| *owner == tenant);
        let own = own.flat_map(|((_, n), ids)| ids.iter().map(|_| *n));
        own.chain(self.versions.get(tenant).into_iter().flatten().copied())
            .collect()
    }

    fn wanted(&self) -> BTreeSet<u8> {
        TENANTS
            .iter()
            .flat_map(|name| self.of(name))
            .chain(self.operator.iter().copied())
            .collect()
    }
}

pub(super) fn small_quotas(settings: &mut TenantSettings) {
    (settings.max_size, settings.max_pins, settings.max_pending) = (Some(70), Some(9), Some(3));
}

const CIDS: u8 = 8;

fn pinned(cluster: &TestState) -> BTreeSet<u8> {
    (0..CIDS)
        .filter(|n| {
            query::pin_by_cid(&cluster.model, &cid(*n))
                .unwrap()
                .is_some()
        })
        .collect()
}

proptest! {
    #[test]
    fn content_stays_exactly_while_an_owner_wants_it(
        steps in prop::collection::vec((0..21_u8, prop::sample::select(&TENANTS[..]), 0..CIDS, 0..CIDS), 1..120),
    ) {
        let (mut cluster, mut wishes) = (with_tenants(small_quotas), Wishes::default());
        for step in steps {
            wishes.step(&mut cluster, step);
            prop_assert!(pinned(&cluster).is_superset(&wishes.wanted()), "{step:?}");
        }
        let restored = import(&cluster);
        prop_assert_eq!(pinned(&restored), pinned(&cluster));
        prop_assert_eq!(TENANTS.map(|name| requests(&restored, name)), TENANTS.map(|name| requests(&cluster, name)));

        finish_updates(&mut cluster);
        prop_assert_eq!(pinned(&cluster), wishes.wanted());
        (0..CIDS).for_each(|n| measure(&mut cluster, n, size(n)));
        for name in TENANTS {
            let own = wishes.of(name);
            let bytes = BTreeSet::from_iter(&own).into_iter().map(|n| size(*n)).sum();
            prop_assert_eq!(usage(&cluster, name), (own.len() as u64, bytes, 0));
        }
    }
}
