//! Tests of the encoding of commands.

use std::collections::BTreeMap;

use super::{Command, CommandBatch, ENTRY_FORMAT, IfRev, Maintenance, Session, SessionCommand};
use crate::{
    claim::{Claim, ClaimCommand, Deployment, Owner},
    deny::RuleHash,
    id::{Boot, ClusterId, Epoch, Incarnation, MemberNo, PinSeq, Rev},
    limited_token::{LimitedToken, LimitedTokenChange},
    limits::ENTRY_BYTES_MAX,
    name::{Name, NameChange},
    pin::{PinMode, PinType},
    records::RecordChange,
    request::{PinRequest, PinRequestId, PinRequestKey},
    site::Preview,
    state::tests::{cid, name_key, name_record, peer, peers, spec},
    tenant::{Tenant, TenantAction, TenantChange, TenantSettings, WantedPin},
    time::Timestamp,
    token::{AccessToken, TokenScope},
};

/// Returns all variants, with and without their optional fields.
fn all() -> Vec<Command> {
    let claims = on_claims().into_iter().map(Command::Claim).collect();
    [
        on_pins(),
        on_members(),
        on_requests(),
        on_operations(),
        claims,
        on_tenants(),
        on_previews(),
    ]
    .concat()
}

fn labels() -> BTreeMap<String, String> {
    BTreeMap::from([("k".to_owned(), "v".to_owned())])
}

fn on_pins() -> Vec<Command> {
    let mut full = spec(1, 2, 3);
    full.name = "n".into();
    full.mode = PinMode::Direct;
    full.pin_type = PinType::Shard;
    full.user_allocations = peers(&[2]);
    full.expire_at = Some(Timestamp(5));
    full.metadata = labels();
    full.pin_update = Some(cid(2));
    full.origins = vec!["/ip4/1.2.3.4".into()];
    full.shard_size = 6;
    full.related_cid = Some(cid(3));
    let pin = |spec, allocations, if_rev| Command::Pin {
        spec,
        allocations,
        if_rev,
    };
    let place = |confirmed| Command::SetAllocations {
        seq: PinSeq(3),
        if_rev: Rev(4),
        allocations: peers(&[1]),
        confirmed_holders: confirmed,
    };
    vec![
        Command::Init {
            cluster: ClusterId([9; 16]),
            epoch: Epoch(1),
        },
        pin(full, peers(&[1]), IfRev::Equals(Rev(7))),
        pin(spec(1, -1, -1), Vec::new(), IfRev::Any),
        pin(spec(1, 1, 1), peers(&[1]), IfRev::Absent),
        Command::Unpin { cid: cid(1) },
        place(Vec::new()),
        place(peers(&[1])),
        Command::RemoveExpired {
            seq: PinSeq(3),
            if_rev: Rev(4),
        },
        Command::ReportRemoved {
            peer: peer(1),
            as_of: Rev(5),
            seqs: vec![PinSeq(1), PinSeq(2)],
        },
    ]
}

fn on_requests() -> Vec<Command> {
    vec![
        Command::AddRequest {
            id: PinRequestId(1),
            spec: spec(1, 1, 1),
            allocations: peers(&[1]),
            if_rev: IfRev::Absent,
            replaces: Some(PinRequestKey::Id(PinRequestId(2))),
        },
        Command::AddRequest {
            id: PinRequestId(1),
            spec: spec(1, -1, -1),
            allocations: Vec::new(),
            if_rev: IfRev::Any,
            replaces: None,
        },
        Command::AddRequest {
            id: PinRequestId(1),
            spec: spec(1, -1, -1),
            allocations: Vec::new(),
            if_rev: IfRev::Any,
            replaces: Some(PinRequestKey::Cid(cid(1))),
        },
        Command::RemoveRequest {
            id: PinRequestId(1),
        },
        Command::RecordSizes {
            sizes: vec![(PinSeq(1), Rev(2), 3).into()],
        },
    ]
}

fn on_operations() -> Vec<Command> {
    let request = PinRequest {
        id: PinRequestId(1),
        seq: PinSeq(2),
        name: "n".into(),
        origins: Vec::new(),
        metadata: BTreeMap::new(),
    };
    let until = Some(Timestamp(5));
    let maintain = |maintenance| Command::SetMaintenance {
        peer: peer(1),
        maintenance,
    };
    vec![
        maintain(None),
        maintain(Some(Maintenance::Cordoned { until })),
        maintain(Some(Maintenance::Draining)),
        maintain(Some(Maintenance::Removing)),
        Command::SetRepairPause {
            until,
            ignore_guard: true,
        },
        Command::RemoveExpiredPins {
            pins: vec![(PinSeq(3), Rev(4))],
        },
        Command::RestorePin {
            spec: spec(1, 1, 1),
            allocations: peers(&[1]),
            if_rev: IfRev::Absent,
            submitted_at: Timestamp(5),
            requests: vec![request],
        },
        Command::CreateToken {
            token: AccessToken {
                name: "n".into(),
                scope: TokenScope::Pin,
                created_at: Timestamp(5),
                expires_at: until,
                digest: [6; 32],
            },
        },
        Command::RevokeToken { name: "n".into() },
        Command::SetBalance { on: true },
        Command::SetSite {
            host: "n".into(),
            target: Some("v".into()),
        },
        change_name(NameChange::Keep),
        change_name(NameChange::SetKey(name_key("n"))),
        change_name(NameChange::SetRecord(name_record(3, "v", 4))),
        change_name(NameChange::Remove),
        Command::SetDenied {
            hashes: vec![RuleHash([1; 32])],
            note: Some("n".into()),
        },
        RecordChange::new::<Name>(&(peer(1), NameChange::ReplaceKey(name_key("n")))).into(),
    ]
}

fn on_claims() -> Vec<ClaimCommand> {
    let owners = [
        Owner::Operator,
        Owner::Version("n".into(), 2),
        Owner::Name(peer(1)),
        Owner::Root(cid(1)),
        Owner::Upload(3),
        Owner::Deployment("n".into()),
        Owner::Backup,
        Owner::Request(PinRequestId(4)),
        Owner::Update(cid(1)),
    ];
    let (host, spec) = (|| "n".to_owned(), || Box::new(spec(1, 1, 1)));
    let deployment = Deployment::new(host(), "v".into());
    let others = [
        ClaimCommand::Add {
            claims: vec![Claim::new(Owner::Backup, *spec())],
            allocations: peers(&[1]),
            if_rev: IfRev::Any,
            retries: true,
        },
        ClaimCommand::Update {
            from: cid(2),
            spec: spec(),
            allocations: peers(&[1]),
            if_rev: IfRev::Absent,
        },
        ClaimCommand::FinishUpdate {
            to: cid(1),
            if_rev: Rev(2),
        },
        ClaimCommand::RemoveRequests(cid(1)),
        ClaimCommand::RefuseDeployment(host(), cid(1)),
        ClaimCommand::RenewUpload(3),
        ClaimCommand::FinishUpload {
            upload: 3,
            root: spec(),
            parts: 4,
            if_rev: None,
        },
        ClaimCommand::AdoptParts {
            root: cid(1),
            list: cid(2),
            parts: vec![cid(3)],
            complete_at: Some(Rev(4)),
        },
        ClaimCommand::FinishAdoption(Rev(4)),
        ClaimCommand::EndAll(cid(1)),
        ClaimCommand::Deploy(deployment.clone()),
        ClaimCommand::Deploy(Deployment {
            by: "b".into(),
            keep: Some(2),
            needs_pin: true,
            number: Some(3),
            ..deployment
        }),
        ClaimCommand::RollBack {
            host: host(),
            version: 2,
        },
        ClaimCommand::RemoveSite {
            host: host(),
            unpin: true,
        },
    ];
    owners
        .map(ClaimCommand::Abandon)
        .into_iter()
        .chain(others)
        .collect()
}

fn on_tenants() -> Vec<Command> {
    let (name, id) = (|| "t".to_owned(), PinRequestId(4));
    let pin = WantedPin {
        id: Some(id),
        replaces: Some(PinRequestKey::Id(id)),
        deploys_to: Some("n".into()),
        ..spec(1, 1, 1).into()
    };
    let deployment = Deployment {
        tenant: Some(name()),
        ..Deployment::new("n".into(), "v".into())
    };
    let claim = |owner| Claim {
        stands_in: true,
        ..Claim::new(owner, spec(1, 1, 1)).paid_by(Some("t"))
    };
    let claims = [
        Owner::Tenant(name(), id),
        Owner::TenantUpdate(name(), cid(2)),
    ]
    .map(claim)
    .into();
    let actions = [
        TenantAction::Pin {
            pin: pin.into(),
            allocations: peers(&[1]),
            if_rev: IfRev::Any,
            retries: true,
        },
        TenantAction::Unpin(PinRequestKey::Cid(cid(1))),
        TenantAction::Claim(ClaimCommand::Deploy(deployment)),
        TenantAction::Claim(ClaimCommand::Add {
            claims,
            allocations: Vec::new(),
            if_rev: IfRev::Any,
            retries: false,
        }),
        TenantAction::Name(peer(1), NameChange::Remove),
        TenantAction::Remove { purge: true },
        TenantAction::ContinueRemoval,
    ];
    let token = AccessToken {
        name: "n".into(),
        scope: TokenScope::Pin,
        created_at: Timestamp(1),
        expires_at: None,
        digest: [1; 32],
    };
    let records = [
        RecordChange::new::<Tenant>(&TenantChange::Set(name(), TenantSettings::default())),
        RecordChange::new::<Tenant>(&TenantChange::Restore(Tenant::new(name()))),
        RecordChange::new::<LimitedToken>(&LimitedTokenChange::Create(LimitedToken::new(
            token,
            Some(name()),
            Some("n".into()),
        ))),
        RecordChange::new::<LimitedToken>(&LimitedTokenChange::Revoke(None, "n".into())),
    ];
    let actions = actions
        .into_iter()
        .map(|action| Command::Tenant(name(), action));
    actions.chain(records.map(Command::from)).collect()
}

fn on_previews() -> Vec<Command> {
    let preview = Some(Preview::new("p".into(), "n".into(), Timestamp(5)));
    let deploy = ClaimCommand::Deploy(Deployment {
        preview,
        ..Deployment::new("n".into(), "v".into())
    });
    let end = ClaimCommand::EndPreview {
        host: "n".into(),
        if_ended: true,
    };
    vec![Command::Claim(deploy), Command::Claim(end)]
}

fn change_name(change: NameChange) -> Command {
    let id = peer(1);
    Command::ChangeName { id, change }
}

fn on_members() -> Vec<Command> {
    let one = peer(1);
    vec![
        Command::AddMember {
            peer: one.clone(),
            incarnation: Incarnation(8),
            name: "n".into(),
            labels: labels(),
        },
        Command::RemoveMember {
            peer: one.clone(),
            force: true,
        },
        Command::SetDraining {
            peer: one.clone(),
            on: true,
        },
        Command::MarkDown { peer: one.clone() },
        Command::MarkUp { peer: one.clone() },
        Command::RaiseFeatureLevel { level: 1 },
        Command::UpdateMember {
            peer: one,
            name: "n".into(),
            labels: BTreeMap::new(),
        },
        Command::RaiseEpoch { epoch: Epoch(2) },
        Command::CleanUpMember {
            member: MemberNo(3),
        },
    ]
}

/// Encoded samples. They never change, because logs on disk contain them. `<n>` stands for an
/// identifier filled with `n`.
#[test]
fn every_command_has_fixed_encoding() {
    let forms: Vec<_> = all()
        .iter()
        .map(|command| {
            let text = hex::encode(ENTRY_FORMAT.encode(command));
            (1..=9).fold(text, |text, n: u8| {
                text.replace(&hex::encode([n; 32]), &format!("<{n}>"))
            })
        })
        .collect();
    assert_eq!(forms, FORMS);
    let converted = Command::ConvertedInit(ClusterId([9; 16]), Epoch(1));
    assert_eq!(
        hex::encode(ENTRY_FORMAT.encode(&converted)),
        "02a16e636f6e7665727465645f696e697482500909090909090909090909090909090901"
    );
}

const FORMS: &[&str] = &[
    "02a164696e6974a261635009090909090909090909090909090909616501",
    "02a16370696ea36173ac6163582401551220<1>616e616e616d6664697265637461746973686172642d70696e616682020361758158221220<2>6165056178a1616b61766170582401551220<2>616f816c2f6970342f312e322e332e346173066172582401551220<3>61618158221220<1>6169a162697307",
    "02a16370696ea26173a26163582401551220<1>6166822020616963616e79",
    "02a16370696ea36173a26163582401551220<1>616682010161618158221220<1>6169626e6f",
    "02a165756e70696ea16163582401551220<1>",
    "02a16f7365745f616c6c6f636174696f6e73a361710361690461618158221220<1>",
    "02a16f7365745f616c6c6f636174696f6e73a461710361690461618158221220<1>61688158221220<1>",
    "02a16e72656d6f76655f65787069726564a2617103616904",
    "02a16e7265706f72745f72656d6f766564a3617058221220<1>6172056171820102",
    "02a16a6164645f6d656d626572a4617058221220<1>616908616e616e616ca1616b6176",
    "02a16d72656d6f76655f6d656d626572a2617058221220<1>6166f5",
    "02a16c7365745f647261696e696e67a2617058221220<1>616ff5",
    "02a1696d61726b5f646f776ea1617058221220<1>",
    "02a1676d61726b5f7570a1617058221220<1>",
    "02a17372616973655f666561747572655f6c6576656ca1616c01",
    "02a16d7570646174655f6d656d626572a2617058221220<1>616e616e",
    "02a16b72616973655f65706f6368a1616502",
    "02a16f636c65616e5f75705f6d656d626572a1616d03",
    "02a16b6164645f72657175657374a56164016173a26163582401551220<1>616682010161618158221220<1>6169626e6f6177a1617202",
    "02a16b6164645f72657175657374a36164016173a26163582401551220<1>6166822020616963616e79",
    "02a16b6164645f72657175657374a46164016173a26163582401551220<1>6166822020616963616e796177a16163582401551220<1>",
    "02a16e72656d6f76655f72657175657374a1616401",
    "02a16c7265636f72645f73697a6573a1617a8183010203",
    "02a16f7365745f6d61696e74656e616e6365a1617058221220<1>",
    "02a16f7365745f6d61696e74656e616e6365a2617058221220<1>616da16163a1617505",
    "02a16f7365745f6d61696e74656e616e6365a2617058221220<1>616d6164",
    "02a16f7365745f6d61696e74656e616e6365a2617058221220<1>616d6172",
    "02a1707365745f7265706169725f7061757365a26175056166f5",
    "02a17372656d6f76655f657870697265645f70696e73a1617181820304",
    "02a16b726573746f72655f70696ea56173a26163582401551220<1>616682010161618158221220<1>6169626e6f617405617281a3616401617102616e616e",
    "02a16c6372656174655f746f6b656ea16174a5616e616e61736370696e61630561780561689820<6>",
    "02a16c7265766f6b655f746f6b656ea1616e616e",
    "02a16b7365745f62616c616e6365a1616ff5",
    "02a1687365745f73697465a26168616e61746176",
    "02a16b6368616e67655f6e616d65a2616958221220<1>61636161",
    "02a16b6368616e67655f6e616d65a2616958221220<1>6163a1616ba3616c616e61734101616df5",
    "02a16b6368616e67655f6e616d65a2616958221220<1>6163a16172a66162410161746176617103616302616600617504",
    "02a16b6368616e67655f6e616d65a2616958221220<1>61636178",
    "02a16a7365745f64656e696564a26168815820<1>616e616e",
    "02a16d6368616e67655f7265636f7264a261740d61635835028258221220<1>a16165a3616c616e61734101616df5",
    "02a165636c61696da1676162616e646f6e616f",
    "02a165636c61696da1676162616e646f6ea1617682616e02",
    "02a165636c61696da1676162616e646f6ea1616e58221220<1>",
    "02a165636c61696da1676162616e646f6ea16172582401551220<1>",
    "02a165636c61696da1676162616e646f6ea1617503",
    "02a165636c61696da1676162616e646f6ea16164616e",
    "02a165636c61696da1676162616e646f6e6162",
    "02a165636c61696da1676162616e646f6ea1617104",
    "02a165636c61696da1676162616e646f6ea16178582401551220<1>",
    "02a165636c61696da163616464a4616381a3616f61626173a26163582401551220<1>616682010161741bffffffffffffffff61618158221220<1>616963616e796172f5",
    "02a165636c61696da166757064617465a46166582401551220<2>6173a26163582401551220<1>616682010161618158221220<1>6169626e6f",
    "02a165636c61696da16d66696e6973685f757064617465a26163582401551220<1>616902",
    "02a165636c61696da16f72656d6f76655f7265717565737473582401551220<1>",
    "02a165636c61696da1717265667573655f6465706c6f796d656e7482616e582401551220<1>",
    "02a165636c61696da16c72656e65775f75706c6f616403",
    "02a165636c61696da16d66696e6973685f75706c6f6164a36175036173a26163582401551220<1>6166820101616e04",
    "02a165636c61696da16b61646f70745f7061727473a46172582401551220<1>616c582401551220<2>617081582401551220<3>616504",
    "02a165636c61696da16f66696e6973685f61646f7074696f6e04",
    "02a165636c61696da167656e645f616c6c582401551220<1>",
    "02a165636c61696da1666465706c6f79a66168616e61746176616260616bf66170f4616ef6",
    "02a165636c61696da1666465706c6f79a66168616e6174617661626162616b026170f5616e03",
    "02a165636c61696da169726f6c6c5f6261636ba26168616e617602",
    "02a165636c61696da16b72656d6f76655f73697465a26168616e6175f5",
    "02a16674656e616e74826174a16370696ea46170a46173a26163582401551220<1>61668201016164046177a16172046168616e61618158221220<1>616963616e796172f5",
    "02a16674656e616e74826174a165756e70696ea16163582401551220<1>",
    "02a16674656e616e74826174a165636c61696da1666465706c6f79a76168616e61746176616260616bf66170f4616ef6616f6174",
    "02a16674656e616e74826174a165636c61696da163616464a4616382a5616fa16174826174046173a26163582401551220<1>616682010161741bffffffffffffffff617061746162f5a5616fa16179826174582401551220<2>6173a26163582401551220<1>616682010161741bffffffffffffffff617061746162f5616180616963616e796172f4",
    "02a16674656e616e74826174a1646e616d658258221220<1>6178",
    "02a16674656e616e74826174a16672656d6f7665a16170f5",
    "02a16674656e616e7482617470636f6e74696e75655f72656d6f76616c",
    "02a16d6368616e67655f7265636f7264a26174126163589902a16173826174aa686d61785f73697a65f66e756e6c696d697465645f73697a65f4686d61785f70696e73f66b6d61785f70656e64696e67f6767265706c69636174696f6e5f666163746f725f6d696ef6767265706c69636174696f6e5f666163746f725f6d6178f66b6164645f646f6d61696e73806e72656d6f76655f646f6d61696e73806973757370656e646564f666657869737473f6",
    "02a16d6368616e67655f7265636f7264a26174126163582c02a16172a8616e6174617af661701a000f424061771903e861668200006164806173666163746976656169f4",
    "02a16d6368616e67655f7265636f7264a26174136163584102a16163a3616ba4616e616e61736370696e61630161689820<1>617461746168616e",
    "02a16d6368616e67655f7265636f7264a261741361634802a1617282f6616e",
    "02a165636c61696da1666465706c6f79a76168616e61746176616260616bf66170f4616ef66177a3616e61706168616e617505",
    "02a165636c61696da16b656e645f70726576696577a26168616e6165f5",
];

#[test]
fn command_batch_round_trips() {
    let session = |n| Session {
        origin: peer(1),
        incarnation: Incarnation(1),
        boot: Boot(2),
        n,
        first_pending: 1,
    };
    let commands = all().into_iter().zip(1..);
    let entry = CommandBatch {
        time: Timestamp(77),
        commands: commands
            .map(|(command, n)| SessionCommand {
                session: session(n),
                command,
            })
            .collect(),
    };
    let bytes = ENTRY_FORMAT.encode(&entry);
    assert_eq!(ENTRY_FORMAT.decode(&bytes, ENTRY_BYTES_MAX), Ok(entry));
}

#[test]
fn unknown_or_malformed_commands_are_rejected() {
    for newer in [
        serde_json::json!({"teleport": {"p": 1}}),
        serde_json::json!({"clean_up_member": {"m": 1, "fast": true}}),
        serde_json::json!({"mark_down": {}}),
    ] {
        assert!(
            ENTRY_FORMAT
                .decode::<Command>(&ENTRY_FORMAT.encode(&newer), 1000)
                .is_err()
        );
    }
}
