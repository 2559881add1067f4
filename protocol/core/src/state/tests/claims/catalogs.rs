//! Pins that catalogs list, and the claims on their roots.

use super::{
    TestState, add_claim, add_request, at_level, cid, claims_on, deploy, name_key, name_record,
    named, owners, peer, spec, target,
    tenants::{request, set},
    transfer::import,
};
use crate::{
    catalog::{Catalog, CatalogChange, CatalogProblem, FORMER_ROOT_MS, Selection},
    claim::{ClaimCommand, Deployment, Owner},
    command::{Command, LEVEL_CATALOGS, LEVEL_PREVIEWS, Rejection},
    name::{Name, NameChange},
    pin::{PinMode, PinSpec, PinType},
    records::{Record, RecordChange},
    site::Preview,
    state::query,
    time::Timestamp,
};

pub(super) fn catalog(prefix: &str) -> Catalog {
    let selection = Selection {
        name_prefix: prefix.to_owned(),
        ..Selection::default()
    };
    Catalog::new("archive".to_owned(), peer(1), selection)
}

pub(super) fn change(change: &CatalogChange) -> Command {
    RecordChange::new::<Catalog>(change).into()
}

fn change_key(change: NameChange) -> Command {
    RecordChange::new::<Name>(&(peer(1), change)).into()
}

fn with_catalog() -> TestState {
    let mut cluster = at_level(3, LEVEL_CATALOGS);
    cluster.apply_ok(change_key(NameChange::SetKey(name_key("catalog-archive"))));
    cluster.apply_ok(change(&CatalogChange::Add(catalog(""))));
    cluster
}

fn publication(cluster: &mut TestState, catalog: Catalog, root: u8) -> Command {
    cluster.apply_ok(add_claim(
        Owner::Upload(catalog.upload()),
        spec(root, -1, -1),
    ));
    Command::Claim(ClaimCommand::PublishCatalog {
        catalog: Box::new(catalog),
        record: Box::new(name_record(cluster.clock, &target(root), 0)),
    })
}

fn publish(cluster: &mut TestState, root: u8) {
    let command = publication(cluster, catalog(""), root);
    cluster.apply_ok(command);
}

/// Returns the number, the mode and the name of each entry.
fn listed(cluster: &TestState, selection: &Selection) -> Vec<(u8, PinMode, String)> {
    let page = query::next_catalog_page(&cluster.model, 0)
        .unwrap()
        .unwrap();
    let entries = query::catalog_page(&cluster.model, selection, page).unwrap();
    let number = |listed| (1..=u8::MAX).find(|n| cid(*n) == listed).unwrap();
    Vec::from_iter(entries.into_iter().map(|e| (number(e.cid), e.mode, e.name)))
}

#[test]
fn only_claims_of_the_operator_are_listed() {
    let mut cluster = with_catalog();
    cluster.apply_ok(set("a", |_| {}));
    cluster.pin(named(1, "own"), &[1]);
    cluster.apply_ok(add_request(1, named(2, "requested"), None));
    let mode = PinMode::Direct;
    cluster.pin(
        PinSpec {
            mode,
            ..named(3, "root only")
        },
        &[1],
    );
    for n in [3, 4] {
        cluster.apply_ok(request("a", named(n, "of tenant"), None, None));
    }
    for n in [5, 6, 7] {
        cluster.apply_ok(add_claim(Owner::Deployment("a.org".into()), spec(n, 1, 1)));
    }
    cluster.apply_ok(deploy("a.org", 5));
    let preview = Preview::new("p".into(), "a.org".into(), Timestamp(u64::MAX));
    cluster.apply_ok(Command::Claim(ClaimCommand::Deploy(Deployment {
        preview: Some(preview.clone()),
        ..Deployment::new(preview.host(), target(6))
    })));
    let pin_type = PinType::Shard;
    cluster.pin(
        PinSpec {
            pin_type,
            ..spec(8, 1, 1)
        },
        &[1],
    );
    [9, 10]
        .into_iter()
        .for_each(|root| publish(&mut cluster, root));
    let expected = [
        (1, PinMode::Recursive, "own"),
        (2, PinMode::Recursive, "requested"),
        (3, PinMode::Direct, "root only"),
        (5, PinMode::Recursive, "a.org"),
    ];
    let expected = expected.map(|(n, mode, name)| (n, mode, name.to_owned()));
    assert_eq!(listed(&cluster, &Selection::default()), expected);
    assert_eq!(listed(&cluster, &catalog("r").selection), expected[1..3]);
    assert_eq!(listed(&cluster, &catalog("of tenant").selection), []);
}

#[test]
fn entry_has_only_what_the_matching_claim_has() {
    let mut cluster = with_catalog();
    cluster.pin(named(1, "private name"), &[1]);
    let mut public = named(1, "public name");
    public.metadata.insert("public".into(), "yes".into());
    let selection = Selection {
        metadata: public.metadata.clone(),
        ..Selection::default()
    };
    assert_eq!(listed(&cluster, &selection), []);
    cluster.apply_ok(add_request(1, public, None));
    assert_eq!(
        listed(&cluster, &selection),
        [(1, PinMode::Recursive, "public name".into())]
    );
}

#[test]
fn publication_ends_earlier_claims_and_the_problem() {
    let mut cluster = with_catalog();
    publish(&mut cluster, 1);
    publication(&mut cluster, catalog(""), 2);
    let problem = Some(CatalogProblem::TooLarge);
    cluster.apply_ok(change(&CatalogChange::Report("archive".into(), problem)));
    publish(&mut cluster, 3);
    let end = Timestamp(cluster.clock + FORMER_ROOT_MS);
    assert_eq!(claims_on(&cluster, 1)[0].spec.expire_at, Some(end));
    assert_eq!(owners(&cluster, 2), []);
    assert_eq!(owners(&cluster, 3), [Owner::Name(peer(1))]);
    assert_eq!(
        query::records::<Catalog>(&cluster.model).unwrap(),
        [catalog("")]
    );
}

#[test]
fn removal_ends_the_record_and_refuses_a_late_publication() {
    let mut cluster = with_catalog();
    [1, 2]
        .into_iter()
        .for_each(|root| publish(&mut cluster, root));
    let late = publication(&mut cluster, catalog(""), 3);
    for taken in [NameChange::Remove, NameChange::ReplaceKey(name_key("a/b"))] {
        assert_eq!(
            cluster.rejected(change_key(taken)),
            catalog("").key_in_use()
        );
    }
    for step in catalog("public").restore(Some(catalog("")), true) {
        cluster.apply_ok(change(&step));
    }
    assert_eq!([1, 2, 3].map(|root| owners(&cluster, root)), [[], [], []]);
    assert!(matches!(
        cluster.rejected(late),
        Rejection::UnknownRecord(_)
    ));
    let name = query::names(&cluster.model)
        .unwrap()
        .remove(&peer(1))
        .unwrap();
    assert_eq!(
        (name.label(), &name.record),
        (Some("catalog-archive"), &None)
    );
    cluster.apply_ok(change(&CatalogChange::Remove("archive".into())));
    cluster.apply_ok(change_key(NameChange::Remove));
}

#[test]
fn catalog_needs_its_level_its_key_and_its_own_name() {
    let add = |prefix| change(&CatalogChange::Add(catalog(prefix)));
    let early = at_level(1, LEVEL_PREVIEWS).rejected(add(""));
    assert!(matches!(early, Rejection::FeatureLevel { .. }));
    let keyless = at_level(1, LEVEL_CATALOGS).rejected(add(""));
    assert!(keyless.to_string().contains("lacks the key"), "{keyless}");
    let mut cluster = with_catalog();
    cluster.apply_ok(add(""));
    assert!(
        cluster
            .rejected(add("other"))
            .to_string()
            .contains("other settings")
    );
}

#[test]
fn restored_root_is_neither_listed_nor_permanent() {
    let mut old = with_catalog();
    old.pin(named(1, "own"), &[1]);
    publish(&mut old, 2);
    publish(&mut old, 3);
    let new = import(&old);
    assert_eq!(
        listed(&new, &Selection::default()),
        [(1, PinMode::Recursive, "own".into())]
    );
    assert!(
        claims_on(&new, 3)
            .iter()
            .all(|claim| claim.spec.expire_at.is_some())
    );
}

#[test]
fn renamed_pin_leaves_although_a_name_keeps_it() {
    let (mut cluster, selection) = (at_level(3, LEVEL_CATALOGS), catalog("public").selection);
    cluster.pin(named(1, "public/a"), &[1]);
    super::publish(&mut cluster, 1);
    assert_eq!(listed(&cluster, &selection).len(), 1);
    cluster.pin(named(1, "private/a"), &[1]);
    assert_eq!(listed(&cluster, &selection), []);
}
