//! Previews of websites. [`TestState`] checks after each entry that they match their websites.

use super::{
    TestState, add_claim, at_level, cid, claims_on, deploy, owners, spec, target,
    tenants::{act, set},
    transfer::import,
};
use crate::{
    claim::{Claim, ClaimCommand, Deployment, Owner},
    command::{Command, LEVEL_PREVIEWS, LEVEL_TENANTS, Rejection},
    limits::PREVIEWS_PER_SITE_MAX,
    site::Preview,
    state::query,
    tenant::TenantAction,
    time::Timestamp,
};

const HOST: &str = "p.preview.a.org";

pub(super) fn preview(name: &str, target: String, until: u64) -> ClaimCommand {
    let preview = Preview::new(name.into(), "a.org".into(), Timestamp(until));
    ClaimCommand::Deploy(Deployment {
        preview: Some(preview.clone()),
        ..Deployment::new(preview.host(), target)
    })
}

fn upload(cluster: &mut TestState, n: u8, copies: i32) {
    cluster.apply_ok(add_claim(
        Owner::Deployment("a.org".into()),
        spec(n, copies, copies),
    ));
}

/// Returns a cluster whose site shows the CID 1, with a preview of the CID `n`.
fn with_preview(n: u8, until: u64) -> TestState {
    let mut cluster = at_level(3, LEVEL_PREVIEWS);
    upload(&mut cluster, 1, 3);
    cluster.apply_ok(deploy("a.org", 1));
    upload(&mut cluster, n, 1);
    cluster.apply_ok(Command::Claim(preview("p", target(n), until)));
    cluster
}

pub(super) fn end(host: &str, if_ended: bool) -> ClaimCommand {
    ClaimCommand::EndPreview {
        host: host.into(),
        if_ended,
    }
}

fn hosts(cluster: &TestState) -> Vec<String> {
    query::sites(&cluster.model)
        .unwrap()
        .into_iter()
        .map(|site| site.host)
        .collect()
}

#[test]
fn preview_keeps_one_version_until_it_ends() {
    let mut cluster = with_preview(2, 1);
    upload(&mut cluster, 3, 1);
    cluster.apply_ok(Command::Claim(preview("p", target(3), u64::MAX)));
    cluster.apply_ok(Command::Claim(end(HOST, true)));
    assert_eq!(owners(&cluster, 2), []);
    assert_eq!(owners(&cluster, 3), [Owner::Version(HOST.into(), 2)]);

    cluster.apply_ok(Command::Claim(preview("p", target(3), 1)));
    for host in [HOST, "a.org"] {
        cluster.apply_ok(Command::Claim(end(host, host == HOST)));
    }
    assert_eq!(
        (hosts(&cluster), owners(&cluster, 3)),
        (vec!["a.org".into()], vec![])
    );
}

#[test]
fn preview_of_live_content_leaves_its_copies() {
    let mut cluster = with_preview(1, u64::MAX);
    assert_eq!(cluster.get(1).spec.replication.min(), 3);
    cluster.apply_ok(Command::Claim(end(HOST, false)));
    assert_eq!(owners(&cluster, 1), [Owner::Version("a.org".into(), 1)]);
    assert_eq!(cluster.get(1).spec.replication.min(), 3);
}

#[test]
fn removal_never_keeps_content_of_previews() {
    for (host, left) in [("a.org", 0), (HOST, 1)] {
        let mut cluster = with_preview(2, u64::MAX);
        cluster.apply_ok(Command::SetSite {
            host: host.into(),
            target: None,
        });
        assert_eq!((hosts(&cluster).len(), owners(&cluster, 2)), (left, vec![]));
        assert_eq!(owners(&cluster, 1).len(), 1);
    }
}

#[test]
fn previews_and_sites_keep_their_hosts() {
    let mut cluster = with_preview(2, u64::MAX);
    cluster.apply_ok(deploy("q.preview.a.org", 1));
    let mut refusal = |command| cluster.rejected(command).to_string();
    assert!(refusal(deploy(HOST, 1)).contains("with --preview p"));
    assert!(refusal(Command::Claim(preview("q", target(1), 9))).contains("a site of its own"));
    for n in 1..PREVIEWS_PER_SITE_MAX {
        cluster.apply_ok(Command::Claim(preview(&n.to_string(), target(1), 9)));
    }
    let refusal = cluster.rejected(Command::Claim(preview("more", target(1), 9)));
    assert!(refusal.to_string().starts_with("too many previews"));
    cluster.apply_ok(Command::Claim(preview("p", target(1), 9)));
}

#[test]
fn backup_keeps_nothing_for_previews() {
    let old = with_preview(2, u64::MAX);
    let mut new = import(&old);
    assert!(
        claims_on(&new, 2)
            .iter()
            .all(|claim| claim.spec.expire_at.is_some())
    );
    new.apply_ok(deploy("a.org", 3));
    new.apply_ok(Command::Claim(preview("p", target(1), 1)));
    new.apply_ok(Command::Claim(end(HOST, true)));
    assert_eq!(owners(&new, 1), [Owner::Backup]);
}

#[test]
fn tenant_has_previews_only_of_own_sites() {
    let mut cluster = at_level(3, LEVEL_TENANTS);
    cluster.apply_ok(set("a", |_| {}));
    cluster.apply_ok(set("b", |settings| {
        settings.add_domains.push("q.preview.a.org".into())
    }));
    let (name, of) = (
        || "/ipns/a.org".to_owned(),
        |tenant, command| act(tenant, TenantAction::Claim(command)),
    );
    let early = cluster.rejected(of("a", preview("p", name(), 9)));
    assert!(matches!(early, Rejection::FeatureLevel { .. }), "{early}");
    cluster.apply_ok(Command::RaiseFeatureLevel {
        level: LEVEL_PREVIEWS,
    });
    cluster.apply_ok(of(
        "a",
        ClaimCommand::Deploy(Deployment::new("a.org".into(), "/ipns/x.org".into())),
    ));
    cluster.apply_ok(of("a", preview("p", name(), 9)));
    for (command, cause) in [
        (of("b", preview("p", name(), 9)), "not a domain"),
        (of("b", end(HOST, false)), "does not exist"),
        (of("a", preview("q", name(), 9)), "another owner"),
        (of("a", preview("r", target(1), 9)), "not pinned"),
    ] {
        let refusal = cluster.rejected(command).to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
    upload(&mut cluster, 1, 1);
    cluster.apply_ok(Command::Claim(preview("r", target(1), 9)));
    assert_eq!(query::tenant_usage(&cluster.model, "a").unwrap().pins, 1);
    let refusal = query::tenant_unpin_refusal(&cluster.model, "a", &cid(1)).unwrap();
    assert!(refusal.unwrap().to_string().contains("live version"));
    cluster.apply_ok(act("a", TenantAction::Remove { purge: true }));
    assert_eq!((hosts(&cluster), owners(&cluster, 1)), (vec![], vec![]));
}

#[test]
fn preview_replaces_no_claim_of_a_restore() {
    let cluster = with_preview(2, u64::MAX);
    let saved = [1, 2].map(|n| Claim::new(Owner::Backup, spec(n, 1, 1)));
    assert_eq!(
        query::missing_claims(&cluster.model, &saved).unwrap(),
        [&saved[1]]
    );
}
