//! Tests of the claims.

mod catalogs;
mod costs;
mod folders;
mod links;
mod messages;
pub(super) mod mixed;
mod model;
mod other_names;
mod owners;
mod previews;
pub(super) mod random;
mod revisions;
mod steps;
mod tenants;
mod transfer;
mod trash;
mod trees;

use std::collections::BTreeMap;

use super::{TestState, cid, name_key, name_record, peer, peers, spec};
use crate::{
    claim::{Claim, ClaimCommand, Owner},
    command::{Command, IfRev},
    id::{PeerId, PinSeq},
    name::NameChange,
    pin::PinSpec,
    request::{PinRequest, PinRequestId, PinRequestKey},
    state::{MemoryState, Row, StateRead, Table, query},
    time::Timestamp,
};

/// Rule that reserves no copies.
const RULE: &str = "region=eu";

fn at_level(members: u8, level: u32) -> TestState {
    let mut cluster = TestState::new(members);
    cluster.apply_ok(Command::RaiseFeatureLevel { level });
    cluster
}

fn target(n: u8) -> String {
    format!("/ipfs/{}", cid(n))
}

/// Returns the first members, as many as a pin needs.
fn first_members(spec: &PinSpec) -> Vec<PeerId> {
    let min = u8::try_from(spec.replication.min()).unwrap_or(0);
    peers(&Vec::from_iter(1..=min))
}

fn add_claim(owner: Owner, spec: PinSpec) -> Command {
    Command::Claim(ClaimCommand::Add {
        allocations: first_members(&spec),
        claims: vec![Claim::new(owner, spec)],
        if_rev: IfRev::Any,
        retries: false,
    })
}

fn add_request(id: u64, spec: PinSpec, replaces: Option<PinRequestKey>) -> Command {
    Command::AddRequest {
        id: PinRequestId(id),
        allocations: first_members(&spec),
        spec,
        if_rev: IfRev::Any,
        replaces,
    }
}

fn restore_pin(spec: PinSpec, request: Option<u64>) -> Command {
    let request = request.map(|id| PinRequest {
        id: PinRequestId(id),
        seq: PinSeq(0),
        name: String::new(),
        origins: Vec::new(),
        metadata: BTreeMap::new(),
    });
    Command::RestorePin {
        allocations: first_members(&spec),
        spec,
        if_rev: IfRev::Any,
        submitted_at: Timestamp(5),
        requests: Vec::from_iter(request),
    }
}

fn claims_on(cluster: &TestState, n: u8) -> Vec<Claim> {
    let page = query::claims_page(&cluster.model, &cid(n), None, 1000).unwrap();
    page.into_iter().map(|described| described.claim).collect()
}

/// Returns the tables with rows, except those that each entry changes.
fn tables(state: &MemoryState) -> BTreeMap<Table, Vec<Row>> {
    let rows = |table| (table, state.range(table, &[], None, usize::MAX).unwrap());
    let mut all = BTreeMap::from(Table::ALL.map(rows));
    all.retain(|table, rows| !rows.is_empty() && !matches!(table, Table::System | Table::Session));
    all
}

fn owners(cluster: &TestState, n: u8) -> Vec<Owner> {
    claims_on(cluster, n)
        .into_iter()
        .map(|claim| claim.owner)
        .collect()
}

fn named(n: u8, name: &str) -> PinSpec {
    PinSpec {
        name: name.to_owned(),
        ..spec(n, 1, 1)
    }
}

fn deploy(host: &str, n: u8) -> Command {
    let (host, target) = (host.to_owned(), Some(target(n)));
    Command::SetSite { host, target }
}

/// Publishes a CID under the name `blog`, whose key is in the cluster.
fn publish(cluster: &mut TestState, n: u8) {
    let record = name_record(cluster.clock, &target(n), 0);
    for change in [
        NameChange::SetKey(name_key("blog")),
        NameChange::SetRecord(record),
    ] {
        cluster.apply_ok(Command::ChangeName {
            id: peer(1),
            change,
        });
    }
}
