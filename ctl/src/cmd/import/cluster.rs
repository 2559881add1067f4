//! Lists the pins of another cluster through its REST API, which Go IPFS Cluster also has.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_ctl::client::Client;
use ipfs_cluster_protocol::{
    api::{
        deny::DenylistInfo, name::NameInfo, site::SiteInfo, tenant::TenantInfo, time::Time,
        token::TokenInfo,
    },
    limits::ORIGINS_MAX,
    units::format_count,
};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{addresses::node_addresses, intake::Intake, kubo::check_own_nodes, source::Service};
use crate::{
    cmd::list::{Entry, InvalidLine, pin_of_object},
    exit::CommandError,
    output::units::now,
};

/// Number of pins in a page.
const PAGE_PINS: usize = 1000;
/// Maximum number of peers whose addresses the command reads.
const PEERS_MAX: usize = 10_000;
/// Maximum number of IPFS nodes in the origins of a pin.
const NODES_MAX: usize = 10;
/// Maximum number of addresses of each node.
const ADDRESSES_MAX: usize = 4;
/// Maximum number of records or keys that a gap names.
const NAMED_MAX: usize = 5;

/// Peer of the other cluster.
#[derive(Debug, Deserialize)]
struct OldPeer {
    #[serde(default)]
    id: Value,
    ipfs: Option<OldNode>,
}

#[derive(Debug, Deserialize)]
struct OldNode {
    addresses: Option<Vec<String>>,
}

/// IDs of the peers with the addresses of their IPFS nodes.
type Nodes = Vec<(Value, Vec<String>)>;

/// Returns whether a service is the REST API of a cluster.
pub(super) async fn is_cluster(service: &Service) -> bool {
    let peer = service.client().get::<Map<String, Value>>("/id").await;
    peer.is_ok_and(|peer| peer.contains_key("cluster_peers"))
}

/// Lists all pins of a cluster. `target` is the cluster that takes them.
pub(super) async fn list_cluster(
    service: &mut Service,
    target: &Client,
    intake: &mut Intake<'_>,
) -> Result<(), CommandError> {
    let nodes = read_nodes(service).await?;
    let members = match target.acting_as(None).id().await {
        Err(error) if error.status() == 403 => Vec::new(),
        id => id?.cluster_peers.unwrap_or_default(),
    };
    let is_member = |id: &Value| members.iter().any(|member| *id == member.to_string());
    if nodes.iter().any(|(id, _)| is_member(id)) {
        let text = format!(
            "{} belongs to the cluster that would import it",
            service.name()
        );
        let hint = "select the new cluster with --host";
        return Err(CommandError::local("reading the source", text).with_hint(hint));
    }
    let addresses = nodes.iter().filter_map(|(_, addresses)| addresses.first());
    let ids = addresses.filter_map(|address| Some(address.rsplit_once('/')?.1.to_owned()));
    check_own_nodes(service, target, &Vec::from_iter(ids), intake).await?;
    let endpoint = "/allocations?filter=all";
    // Go IPFS Cluster ignores the parameter.
    let latest = format!("{endpoint}&consistency=linearizable");
    let mut pins = service.client().get_stream(&latest).await;
    if pins.is_err() {
        let problem = format!(
            "{} has not confirmed that its pins are the latest",
            service.name()
        );
        let next = "restore the quorum of the old cluster, and repeat the command";
        intake.account.add_gap(0, problem, next);
        pins = service
            .request(async |client| client.get_stream(endpoint).await)
            .await;
    }
    let pins = pins.map_err(|e| service.describe(&e))?;
    let mut chunks = pins.try_chunks(PAGE_PINS);
    while let Some(chunk) = chunks.try_next().await.transpose() {
        let chunk = chunk.map_err(|e| service.describe(&e.1.into()))?;
        let entries = chunk.iter().map(|pin| (0, entry_of_pin(pin, &nodes)));
        intake.take(entries).await;
    }
    check_records(service, target, intake).await;
    Ok(())
}

async fn read_nodes(service: &mut Service) -> Result<Nodes, CommandError> {
    let peers = service.request(async |client| {
        let peers = client.get_stream::<OldPeer>("/peers").await?;
        Ok(peers.take(PEERS_MAX).try_collect::<Vec<_>>().await?)
    });
    let peers = peers.await.map_err(|e| service.describe(&e))?;
    // A peer that is down has no addresses.
    let nodes = peers.into_iter().filter_map(|peer| {
        let mut addresses = node_addresses(peer.ipfs?.addresses?.into_iter());
        addresses.truncate(ADDRESSES_MAX);
        (!addresses.is_empty()).then_some((peer.id, addresses))
    });
    Ok(nodes.collect())
}

/// Converts a pin. Its origins start with the nodes of its allocations, which have the content.
fn entry_of_pin(pin: &Map<String, Value>, nodes: &Nodes) -> Result<Entry, InvalidLine> {
    let no_cid = || Err(InvalidLine::new("", "the pin has no CID"));
    let mut entry = pin_of_object(pin).unwrap_or_else(no_cid)?;
    let Entry::Link(_, keys) = &mut entry else {
        return Ok(entry);
    };
    let allocations = pin.get("allocations").and_then(Value::as_array);
    let is_holder = |id: &Value| allocations.is_some_and(|peers| peers.contains(id));
    let holders = nodes.iter().filter(|(id, _)| is_holder(id));
    let others = nodes.iter().filter(|(id, _)| !is_holder(id));
    let addresses = holders.chain(others).take(NODES_MAX);
    let addresses = addresses.flat_map(|(_, addresses)| addresses);
    let own = pin.get("origins").and_then(Value::as_array);
    let own = own.into_iter().flatten().filter_map(Value::as_str);
    let mut origins: Vec<&str> = Vec::new();
    for origin in addresses.map(String::as_str).chain(own) {
        if origins.len() < ORIGINS_MAX && !origins.contains(&origin) {
            origins.push(origin);
        }
    }
    keys.insert("origins".to_owned(), origins.into());
    Ok(entry)
}

/// Adds gaps for the records that the target lacks. Go IPFS Cluster has none.
async fn check_records(service: &Service, target: &Client, intake: &mut Intake<'_>) {
    let sites = service.client().get::<Vec<SiteInfo>>("/sites").await;
    let mut sites = (service.optional("sites", sites, intake.account)).unwrap_or_default();
    if !sites.is_empty() {
        // The sites of a target that cannot list them count as missing.
        let known = target.sites().await.unwrap_or_default();
        let is_same = |a: &SiteInfo, b: &SiteInfo| a.host == b.host && a.target == b.target;
        sites.retain(|site| !known.iter().any(|other| is_same(site, other)));
    }
    let hosts = sites.into_iter().map(|site| site.host);
    let names = service.client().get::<Vec<NameInfo>>("/names").await;
    let names = (service.optional("names", names, intake.account)).unwrap_or_default();
    let names = names.into_iter().map(|name| (name.name, name.key));
    let names = missing_names(target, names.collect()).await;
    let lacking = [
        ("sites", hosts.collect()),
        ("tenants", missing_tenants(service, target).await),
        ("IPNS names", names),
        ("deny rules", missing_rules(service, target, intake).await),
        ("tokens", missing_tokens(service, target, intake).await),
    ];
    for (kind, missing) in lacking {
        if !missing.is_empty() {
            let (name, missing) = (service.name(), name_some(&missing));
            intake.account.add_gap(
                0,
                format!("{name} has {kind} that this cluster lacks: {missing}"),
                "make a backup of the whole old cluster with --content DIR, and restore that directory",
            );
        }
    }
}

async fn missing_rules(service: &Service, target: &Client, intake: &mut Intake<'_>) -> Vec<String> {
    let old = service.client().get::<DenylistInfo>("/denylist").await;
    let rules = |list: DenylistInfo| BTreeSet::from_iter(list.rules.into_iter().map(|r| r.rule));
    let old = service.optional("deny rules", old, intake.account);
    let (old, known) = (old.map(rules), target.denylist().await.map(rules));
    Vec::from_iter(&old.unwrap_or_default() - &known.unwrap_or_default())
}

async fn missing_tokens(
    service: &Service,
    target: &Client,
    intake: &mut Intake<'_>,
) -> Vec<String> {
    let old = service.client().get::<Vec<TokenInfo>>("/tokens").await;
    let old = service.optional("tokens", old, intake.account);
    let names = |tokens: Vec<TokenInfo>| {
        let valid = tokens.into_iter().filter(|token| {
            let end = token.expires_at.and_then(Time::timestamp);
            end.is_none_or(|end| end > now())
        });
        BTreeSet::from_iter(valid.map(|token| token.name))
    };
    let (old, known) = (old.map(names), target.tokens().await.map(names));
    Vec::from_iter(&old.unwrap_or_default() - &known.unwrap_or_default())
}

/// Takes IPNS names with the labels of their keys. Returns the label or the name of each one that a
/// cluster lacks, or has without its key.
pub(super) async fn missing_names(
    target: &Client,
    mut names: Vec<(String, Option<String>)>,
) -> Vec<String> {
    if !names.is_empty() {
        // The names of a target that cannot list them count as missing.
        let known = target.names().await.unwrap_or_default();
        names.retain(|(name, key)| {
            let same = known.iter().find(|other| other.name == *name);
            same.is_none_or(|same| same.key.is_none() && key.is_some())
        });
    }
    let labels = names.into_iter().map(|(name, key)| key.unwrap_or(name));
    labels.collect()
}

/// Returns the first items of a list, and the number of the others.
pub(super) fn name_some(items: &[String]) -> String {
    match items.split_at_checked(NAMED_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            let more = format_count(rest.len() as u64);
            format!("{} and {more} more", first.join(", "))
        }
        _ => items.join(", "),
    }
}

/// Returns the tenants of the old cluster that the target lacks. Their pins have become the operator's.
async fn missing_tenants(service: &Service, target: &Client) -> Vec<String> {
    let names = |tenants: Vec<TenantInfo>| {
        BTreeSet::from_iter(tenants.into_iter().map(|tenant| tenant.name))
    };
    let old = service
        .client()
        .get("/tenants")
        .await
        .map(names)
        .unwrap_or_default();
    match old.is_empty() {
        true => Vec::new(),
        false => Vec::from_iter(&old - &target.tenants().await.map(names).unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn origins_start_with_nodes_of_allocations() {
        let node = |n: u8| (json!(n.to_string()), vec![format!("node {n}")]);
        let nodes: Nodes = (0..20).map(node).collect();
        let pin = json!({"cid": "bafkqaaa", "allocations": ["17"], "origins": ["own", "node 1"]});
        let Ok(Entry::Link(_, keys)) = entry_of_pin(pin.as_object().unwrap(), &nodes) else {
            panic!("the pin is invalid");
        };
        let origins = [17, 0, 1, 2, 3, 4, 5, 6, 7, 8].map(|n| format!("node {n}"));
        let origins = [&origins[..], &["own".to_owned()]].concat();
        assert_eq!(Value::from(keys), json!({ "origins": origins }));
    }
}
