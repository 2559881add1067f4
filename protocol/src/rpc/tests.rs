//! Tests of the encoding of messages between peers.

use std::{collections::BTreeMap, fmt::Debug};

use bytes::Bytes;
use proptest::prelude::*;
use serde::{Serialize, de::DeserializeOwned};

use super::*;
use crate::{
    api::{
        health::{RepairPeer, RepairReport},
        peers::{IpfsInfo, PeerInfo, RepoGcKey, RepoGcPeer},
        time::Time,
    },
    claim::Owner,
    command::{Rejection, Session},
    deny::RuleHash,
    gossip::{MetricVersion, MetricsMessage, StatusMessage},
    id::{Boot, Incarnation, LogIndex},
    limits::FRAME_BYTES_MAX,
    name::NameChange,
    pin::{Pin, PinPhase, PinSpec, Replication},
    records::RecordChange,
    request::{PinRequestId, PinRequestKey},
    state::restore::RestoredPin,
    state_hashes::StateHash,
    status::{AttemptInfo, OwnTable, PullRequest, PullScope, TableId},
    tenant::TenantAction,
    time::Timestamp,
    token::{AccessToken, TokenChange, TokenScope},
};

/// Generators for the values in messages.
#[derive(Debug, Clone)]
struct Sample {
    n: u8,
    number: u64,
    text: String,
    flag: bool,
}

impl Sample {
    fn any() -> impl Strategy<Value = Self> {
        let parts = (any::<u8>(), any::<u64>(), ".{0,20}", any::<bool>());
        parts.prop_map(|(n, number, text, flag)| Self {
            n,
            number,
            text,
            flag,
        })
    }

    fn cid(&self) -> Cid {
        let prefix = [0x01, 0x55, 0x12, 0x20].as_slice();
        Cid::from_bytes(&[prefix, &[self.n; 32]].concat()).unwrap()
    }

    fn peer(&self) -> PeerId {
        PeerId::from_bytes(&[[0x12, 0x20].as_slice(), &[self.n; 32]].concat()).unwrap()
    }

    fn maybe<T>(&self, value: T) -> Option<T> {
        self.flag.then_some(value)
    }

    fn time(&self) -> Time {
        Time::from_option(self.maybe(Timestamp(self.number)))
    }

    fn pin_spec(&self) -> Box<PinSpec> {
        let mut spec = PinSpec::new(self.cid(), Replication::new(1, 2).unwrap());
        spec.name.clone_from(&self.text);
        spec.expire_at = self.maybe(Timestamp(self.number));
        spec.metadata = BTreeMap::from([(self.text.clone(), self.text.clone())]);
        spec.related_cid = self.maybe(self.cid());
        Box::new(spec)
    }

    fn requests(&self) -> Vec<RpcRequest> {
        let (cid, peer) = (self.cid(), self.peer());
        vec![
            RpcRequest::Id,
            RpcRequest::HasPin {
                seq: PinSeq(self.number),
                rev: Rev(self.number),
            },
            RpcRequest::CheckConnection { peer },
            RpcRequest::Recover { cid },
            RpcRequest::RecoverAll,
            RpcRequest::Repair,
            RpcRequest::RepoGc,
            RpcRequest::RepoStat,
            RpcRequest::IpfsPeers,
            RpcRequest::Metrics,
            RpcRequest::PinAttempts {
                seq: PinSeq(self.number),
            },
            RpcRequest::Alerts,
            RpcRequest::Balance,
            RpcRequest::NameSecrets(vec![SealingSecret([7; 32])]),
            RpcRequest::Announcements,
            RpcRequest::DhtServers,
            RpcRequest::HashCopy {
                seq: PinSeq(self.number),
                rev: Rev(1),
                age_ms: self.number,
            },
            RpcRequest::HandOverTrash(Rev(self.number), vec![MemberNo(1)]),
            RpcRequest::HasUpdated(PinSeq(self.number), self.cid()),
            RpcRequest::HasDag(self.cid(), crate::pin::PinMode::Direct, true),
            RpcRequest::ReplaceHolders(PinSeq(self.number)),
            RpcRequest::HashBlocks(vec![(self.cid(), self.cid())]),
            RpcRequest::Notices(Box::new(Notices {
                from: self.peer(),
                urls: (self.text.clone(), String::new()),
                problems: Vec::new(),
                sent: Vec::new(),
            })),
            RpcRequest::Announcement { cid: self.cid() },
            RpcRequest::Acme(AcmeRequest::Certificate {
                directory: self.text.clone(),
                name: self.text.clone(),
                is_site: true,
            }),
            RpcRequest::Acme(AcmeRequest::Challenge {
                token: self.text.clone(),
                response: self.text.clone(),
            }),
            RpcRequest::Acme(AcmeRequest::Issued {
                name: self.text.clone(),
            }),
        ]
    }

    fn responses(&self) -> Vec<RpcResponse> {
        vec![
            RpcResponse::Id(Box::new(self.peer_info())),
            RpcResponse::NameSecrets(vec![SealingSecret([7; 32])]),
            RpcResponse::Bool(self.flag),
            RpcResponse::Recovered(vec![self.cid()]),
            RpcResponse::Repair(Box::new(self.repair_report())),
            RpcResponse::RepoGc(Box::new(self.repo_gc())),
            RpcResponse::IpfsPeers(vec![self.peer()]),
            RpcResponse::RepoStat {
                repo_size: self.number,
                storage_max: self.number,
            },
            RpcResponse::Error(self.text.clone()),
            RpcResponse::Metrics(vec![self.metric()]),
            RpcResponse::PinAttempts(Box::new(self.pin_attempts())),
            RpcResponse::Alerts(vec![(self.alert_metric(), self.time())]),
            RpcResponse::Balance(Box::new(api::balance::BalanceReport {
                since: self.maybe(self.time()),
                copies: self.number,
                ..Default::default()
            })),
            RpcResponse::Announcement(Box::new(PinAnnouncement {
                status: DiscoveryStatus::Announced,
                age_ms: self.maybe(self.number),
                error: self.text.clone(),
            })),
            RpcResponse::Announcements(Box::new(api::announcements::PeerAnnouncements {
                id: self.peer(),
                name: self.text.clone(),
                status: DiscoveryStatus::Pending,
                progress: self.maybe(api::announcements::AnnouncementProgress::default()),
                error: self.text.clone(),
            })),
            RpcResponse::DhtServers(vec![self.text.clone()]),
            RpcResponse::Confirmation(Confirmation::Unknown(self.text.clone())),
            RpcResponse::Notices(Vec::new(), true),
            RpcResponse::TrashLeft(self.number, None),
            RpcResponse::Certificate(SharedCertificate {
                pem: self.maybe(SecretPem(self.text.clone())),
                ..SharedCertificate::default()
            }),
        ]
    }

    fn alert_metric(&self) -> api::health::Metric {
        api::health::Metric {
            name: "clock".into(),
            peer: self.peer(),
            value: self.text.clone(),
            expire: self.number.cast_signed(),
            valid: self.flag,
            weight: 0,
            partitionable: self.flag,
            received_at: self.number.cast_signed(),
        }
    }

    fn pin_attempts(&self) -> PinAttempts {
        PinAttempts {
            phase: self.maybe(PinPhase::PinError),
            running_ms: self.maybe(self.number),
            as_of: None,
            failed: 7,
            blocks: self.number,
            bytes: 0,
            error: self.text.clone(),
            retry_in_ms: self.maybe(self.number),
            pins_ahead: self.maybe(self.number),
            search: self.maybe(ProviderSearch::default()),
        }
    }

    fn peer_info(&self) -> PeerInfo {
        PeerInfo {
            addresses: self.maybe(vec![self.text.clone()]),
            cluster_peers: self.maybe(vec![self.peer()]),
            ipfs: IpfsInfo {
                id: self.maybe(self.peer()),
                addresses: self.maybe(vec![self.text.clone()]),
                error: self.text.clone(),
            },
            draining: self.maybe(self.number),
            ..PeerInfo::unreachable(self.peer(), self.text.clone())
        }
    }

    fn repair_report(&self) -> RepairReport {
        RepairReport {
            leader: self.maybe(self.peer()),
            enabled: self.flag,
            paused: self.text.clone(),
            urgent: self.number,
            peers: vec![RepairPeer {
                peer: self.peer(),
                state: self.text.clone(),
                since: self.time(),
                repair_at: self.time(),
                pins: self.number,
                name: self.text.clone(),
                moved: self.number,
                no_target: self.number,
                seconds: self.maybe(self.number),
                obstacle: self.text.clone(),
            }],
            paused_until: self.maybe(self.time()),
            ..RepairReport::default()
        }
    }

    fn repo_gc(&self) -> RepoGcPeer {
        RepoGcPeer {
            trash_blocks: None,
            removed_blocks: None,
            freed_bytes: None,
            spared: Default::default(),
            peer: self.peer(),
            peername: self.text.clone(),
            keys: vec![RepoGcKey {
                key: self.maybe(self.cid()),
                error: self.text.clone(),
            }],
            error: self.text.clone(),
        }
    }

    fn metric(&self) -> Metric {
        Metric {
            name: "ping".into(),
            peer: self.peer(),
            value: self.text.clone(),
            weight: self.number.cast_signed(),
            partitionable: self.flag,
            valid: self.flag,
            version: MetricVersion {
                incarnation: Incarnation(self.number),
                boot: Boot(self.number),
                number: self.number,
            },
            taken_at: Timestamp(self.number),
            ttl_ms: self.number,
        }
    }

    #[expect(clippy::too_many_lines, reason = "one sample per request")]
    fn writes(&self) -> Vec<WriteRequest> {
        let (cid, peer, id) = (self.cid(), self.peer(), PinRequestId(self.number));
        let (seq, rev) = (PinSeq(self.number), Rev(self.number));
        vec![
            WriteRequest::Pin {
                spec: self.pin_spec(),
                holders: self.maybe(vec![peer.clone()]),
            },
            WriteRequest::Update {
                from: cid,
                to: cid,
                name: self.text.clone(),
                expire_at: self.maybe(Timestamp(self.number)),
            },
            WriteRequest::Unpin { cid },
            WriteRequest::ReportRemoved {
                as_of: rev,
                seqs: vec![seq],
            },
            WriteRequest::ReportSizes {
                sizes: vec![(seq, rev, self.number).into()],
            },
            WriteRequest::AddRequest {
                id,
                spec: self.pin_spec(),
                replaces: self.maybe(PinRequestKey::Cid(cid)),
            },
            WriteRequest::RemoveRequest { id },
            WriteRequest::RemovePeer {
                peer,
                drain: self.flag,
            },
            WriteRequest::Leave,
            WriteRequest::SetMaintenance {
                peer: self.peer(),
                change: MaintenanceChange::Cordon {
                    for_ms: self.maybe(self.number),
                },
            },
            WriteRequest::PauseRepair {
                for_ms: self.number,
            },
            WriteRequest::ResumeRepair { force: self.flag },
            WriteRequest::PinIfAbsent {
                spec: self.pin_spec(),
            },
            WriteRequest::RestorePin {
                pin: Box::new(RestoredPin {
                    spec: *self.pin_spec(),
                    allocations: vec![self.peer()],
                    submitted_at: Timestamp(self.number),
                    requests: Vec::new(),
                }),
                overwrite: self.flag,
            },
            WriteRequest::CreateToken {
                token: Box::new(AccessToken {
                    name: self.text.clone(),
                    scope: TokenScope::Pin,
                    created_at: Timestamp(self.number),
                    expires_at: self.maybe(Timestamp(self.number)),
                    digest: [self.n; 32],
                }),
            },
            WriteRequest::SetBalance { on: self.flag },
            WriteRequest::RevokeToken {
                name: self.text.clone(),
            },
            WriteRequest::ChangeName {
                id: self.peer_info().id,
                change: Box::new(NameChange::Keep),
            },
            WriteRequest::SetDenied {
                hashes: vec![RuleHash([7; 32])],
                note: self.maybe(self.text.clone()),
            },
            WriteRequest::ChangeRecord(RecordChange::new::<AccessToken>(&TokenChange::Revoke(
                self.text.clone(),
            ))),
            WriteRequest::Claim(Box::new(ClaimRequest::Upload {
                owner: Owner::Deployment(self.text.clone()),
                spec: *self.pin_spec(),
                holders: self.maybe(vec![self.peer()]),
            })),
            WriteRequest::Tenant(
                self.text.clone(),
                Box::new(TenantWrite::Action(TenantAction::ContinueRemoval)),
            ),
            WriteRequest::SetSite {
                host: self.text.clone(),
                target: self.maybe(self.text.clone()),
            },
        ]
    }

    fn write_results(&self) -> Vec<Result<Written, WriteError>> {
        let text = || self.text.clone();
        let pin = Pin {
            seq: PinSeq(self.number),
            rev: Rev(self.number),
            spec: *self.pin_spec(),
            allocations: vec![self.peer()],
            target_copies: 1,
            submitted_at: Timestamp(self.number),
            claims: None,
        };
        vec![
            Ok(Written {
                index: LogIndex(self.number),
                pin: self.maybe(pin),
            }),
            Err(WriteError::NotLeader {
                leader: self.maybe(self.peer()),
            }),
            Err(WriteError::NotPinned),
            Err(WriteError::invalid(text())),
            Err(WriteError::Unknown(text())),
            Err(WriteError::Unavailable(text())),
            Err(WriteError::Fenced(text())),
            Err(Rejection::TokenExists(text()).into()),
        ]
    }
}

/// Fails to compile after the addition of a variant. Add the variant to the samples above, too.
fn check_all_variants_are_listed(request: &RpcRequest, response: &RpcResponse, w: &WriteRequest) {
    match request {
        RpcRequest::Id | RpcRequest::HasPin { .. } | RpcRequest::CheckConnection { .. } => {}
        RpcRequest::Recover { .. } | RpcRequest::RecoverAll | RpcRequest::Repair => {}
        RpcRequest::RepoGc | RpcRequest::RepoStat | RpcRequest::IpfsPeers => {}
        RpcRequest::Metrics | RpcRequest::PinAttempts { .. } | RpcRequest::Alerts => {}
        RpcRequest::Announcement { .. } | RpcRequest::Acme(_) | RpcRequest::Balance => {}
        RpcRequest::NameSecrets(_) | RpcRequest::Verify { .. } | RpcRequest::Damage { .. } => {}
        RpcRequest::Announcements
        | RpcRequest::DhtServers
        | RpcRequest::HasUpdated(..)
        | RpcRequest::HasDag(..)
        | RpcRequest::HashBlocks(_)
        | RpcRequest::ReplaceHolders(_) => {}
        RpcRequest::HashCopy { .. } | RpcRequest::Notices(_) | RpcRequest::HandOverTrash(..) => {}
    }
    match response {
        RpcResponse::Id(_) | RpcResponse::Bool(_) | RpcResponse::Recovered(_) => {}
        RpcResponse::Repair(_) | RpcResponse::RepoGc(_) | RpcResponse::IpfsPeers(_) => {}
        RpcResponse::RepoStat { .. } | RpcResponse::Error(_) | RpcResponse::Metrics(_) => {}
        RpcResponse::PinAttempts(_) | RpcResponse::Alerts(_) | RpcResponse::NameSecrets(_) => {}
        RpcResponse::Announcement(_) | RpcResponse::Certificate(_) | RpcResponse::Balance(_) => {}
        RpcResponse::Announcements(_) | RpcResponse::DhtServers(_) | RpcResponse::TrashLeft(..) => {
        }
        RpcResponse::Verification(_) | RpcResponse::Confirmation(_) | RpcResponse::Notices(..) => {}
    }
    match w {
        WriteRequest::Pin { .. } | WriteRequest::Update { .. } | WriteRequest::Unpin { .. } => {}
        WriteRequest::ReportRemoved { .. } | WriteRequest::ReportSizes { .. } => {}
        WriteRequest::AddRequest { .. } | WriteRequest::RemoveRequest { .. } => {}
        WriteRequest::RemovePeer { .. } | WriteRequest::Leave => {}
        WriteRequest::SetMaintenance { .. } | WriteRequest::SetBalance { .. } => {}
        WriteRequest::PauseRepair { .. } | WriteRequest::ResumeRepair { .. } => {}
        WriteRequest::PinIfAbsent { .. } | WriteRequest::RestorePin { .. } => {}
        WriteRequest::CreateToken { .. } | WriteRequest::RevokeToken { .. } => {}
        WriteRequest::SetSite { .. } | WriteRequest::ChangeName { .. } => {}
        WriteRequest::SetDenied { .. } | WriteRequest::ChangeRecord(_) => {}
        WriteRequest::Claim(_) | WriteRequest::Tenant(..) => {}
    }
}

#[test]
fn older_leader_gets_request_of_its_level() {
    let name = "ci".to_owned();
    let change = RecordChange::new::<AccessToken>(&TokenChange::Revoke(name.clone()));
    let request = WriteRequest::ChangeRecord(change).for_older_leader();
    assert_eq!(request, WriteRequest::RevokeToken { name });
}

fn check<T>(message: &T) -> Result<(), TestCaseError>
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let decoded = codec::decode::<T>(&codec::encode(message), FRAME_BYTES_MAX);
    prop_assert_eq!(decoded.as_ref(), Ok(message));
    Ok(())
}

proptest! {
    #[test]
    fn requests_and_responses_round_trip(sample in Sample::any()) {
        let (requests, responses, writes) = (sample.requests(), sample.responses(), sample.writes());
        check_all_variants_are_listed(&requests[0], &responses[0], &writes[0]);
        check(&requests)?;
        for response in responses {
            check(&response)?;
        }
        for request in writes {
            check(&ForwardRequest {
                id: sample.number,
                session: Session {
                    origin: sample.peer(),
                    incarnation: Incarnation(sample.number),
                    boot: Boot(sample.number),
                    n: sample.number,
                    first_pending: sample.number,
                },
                timeout_ms: sample.number,
                trace: sample.maybe(sample.text.clone()),
                request,
            })?;
        }
        for result in sample.write_results() {
            check(&ForwardResponse { id: sample.number, result })?;
        }
        let (cid, data) = (sample.cid(), Bytes::from(sample.text.clone()));
        check(&BlockBatch { blocks: vec![Block { cid, data }] })?;
        check(&vec![BlockAck::Stored, BlockAck::Failed(sample.text)])?;
    }

    #[test]
    fn gossip_and_status_tables_round_trip(sample in Sample::any(), phase in 0..8_usize) {
        let table = TableId {
            peer: sample.peer(),
            incarnation: Incarnation(sample.number),
            boot: Boot(sample.number),
        };
        let mut own = OwnTable::new(table.clone());
        let detail = AttemptInfo {
            error: sample.text.clone(),
            attempts: 3,
            phase_since: Timestamp(sample.number),
        };
        own.set(PinSeq(sample.number), PinPhase::ALL[phase], sample.maybe(detail));
        own.advance_as_of(Rev(sample.number));
        let hash = StateHash { index: LogIndex(sample.number), hash: sample.number };
        check(&StatusMessage::StateHashes(vec![hash]))?;
        check(&own.next_delta().map(StatusMessage::Delta))?;
        let digest = own.digest();
        check(&digest.clone().map(StatusMessage::Digest))?;
        check(&MetricsMessage { metrics: vec![sample.metric()] })?;
        let hashes = digest.map(|digest| (sample.number, digest.root_hash));
        let differing = PullScope::Differing {
            version: sample.number,
            hashes: hashes.into_iter().collect(),
            below: sample.maybe(sample.number),
        };
        for scope in [PullScope::Since(0), differing] {
            let request = PullRequest { table: table.clone(), scope, first_pin: PinSeq(0) };
            check(&request)?;
            check(&own.respond(&request))?;
        }
    }
}
