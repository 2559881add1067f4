//! Formats of Raft messages and of Raft data on disk.
//!
//! The types are independent of openraft, so a new version of openraft does not change the bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    codec::{self, DecodeError},
    command::ENTRY_FORMAT,
    id::Incarnation,
    limits,
    state::ROW_FORMAT,
};
use openraft::{
    EmptyNode, EntryPayload, Membership,
    raft::{
        AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderRequest,
        VoteRequest, VoteResponse,
    },
    vote::leader_id_std::CommittedLeaderId,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{EncodedBatch, Entry, LogId, NodeId, StoredMembership, TypeConfig, Vote};
use crate::storage::{Chunk, LOG_METADATA_FORMAT, Landmarks, LogPos, LogRecord, TransferProgress};

/// Maximum encoded size of a vote or a membership in bytes.
const METADATA_BYTES_MAX: usize = 64 * 1024;

/// Message with the incarnations of both peers, so that a peer rejects messages for its earlier
/// incarnation.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RaftMessage<T> {
    /// Incarnation of the sender.
    #[serde(rename = "f")]
    pub(crate) from: Incarnation,
    /// Incarnation of the receiver, as the sender knows it.
    #[serde(rename = "t")]
    pub(crate) to: Incarnation,
    /// Request, response or part of a snapshot.
    #[serde(rename = "m")]
    pub(crate) body: T,
}

/// Vote of a Raft node for a leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireVote {
    #[serde(rename = "t")]
    term: u64,
    /// Candidate or leader.
    #[serde(rename = "n")]
    node: NodeId,
    /// Whether a majority has elected the node.
    #[serde(rename = "c")]
    committed: bool,
}

impl From<&Vote> for WireVote {
    fn from(v: &Vote) -> Self {
        Self {
            term: v.leader_id.term,
            node: v.leader_id.voted_for.clone(),
            committed: v.committed,
        }
    }
}

impl From<WireVote> for Vote {
    fn from(v: WireVote) -> Self {
        if v.committed {
            Self::new_committed(v.term, v.node)
        } else {
            Self::new(v.term, v.node)
        }
    }
}

pub(crate) fn to_log_pos(id: &LogId) -> LogPos {
    LogPos {
        term: id.leader_id.term,
        index: id.index,
    }
}

pub(crate) fn to_log_id(p: LogPos) -> LogId {
    LogId {
        leader_id: CommittedLeaderId::new(p.term),
        index: p.index,
    }
}

/// Raft membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct WireMembership {
    /// Log entry that contains the membership.
    #[serde(rename = "l")]
    log: Option<LogPos>,
    /// Voters. During a change of the voters, the list contains the old and the new set.
    #[serde(rename = "v")]
    configs: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    #[serde(rename = "n")]
    nodes: BTreeSet<NodeId>,
}

impl WireMembership {
    fn from_parts(log: Option<LogPos>, membership: &Membership<NodeId, EmptyNode>) -> Self {
        Self {
            log,
            configs: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(id, _)| id.clone()).collect(),
        }
    }

    fn membership(self) -> Result<Membership<NodeId, EmptyNode>, DecodeError> {
        let nodes: BTreeMap<_, _> = self
            .nodes
            .into_iter()
            .map(|id| (id, EmptyNode::new()))
            .collect();
        if self.configs.is_empty() && nodes.is_empty() {
            return Ok(Membership::default());
        }
        Membership::new(self.configs, nodes).map_err(|e| DecodeError::Malformed(e.to_string()))
    }
}

/// Encodes a membership for the state file.
pub(crate) fn encode_membership(stored: &StoredMembership) -> Vec<u8> {
    let log = stored.log_id().as_ref().map(to_log_pos);
    ROW_FORMAT.encode(&WireMembership::from_parts(log, stored.membership()))
}

/// Decodes a membership from the state file. A new file contains no membership, which is the
/// default.
pub(crate) fn decode_membership(bytes: &[u8]) -> Result<StoredMembership, DecodeError> {
    if bytes.is_empty() {
        return Ok(StoredMembership::default());
    }
    let wire: WireMembership = ROW_FORMAT.decode(bytes, METADATA_BYTES_MAX)?;
    let log = wire.log.map(to_log_id);
    Ok(StoredMembership::new(log, wire.membership()?))
}

/// Encodes a log ID for the log file. The log file reads the index from the first 8 bytes.
pub(crate) fn encode_log_id(id: &LogId) -> Bytes {
    let mut out = Vec::with_capacity(16);
    out.extend_from_slice(&id.index.to_be_bytes());
    out.extend_from_slice(&id.leader_id.term.to_be_bytes());
    Bytes::from(out)
}

pub(crate) fn decode_log_id(bytes: &[u8]) -> Result<LogId, DecodeError> {
    let malformed = || DecodeError::Malformed("invalid log ID".into());
    let (index, term) = bytes.split_at_checked(8).ok_or_else(malformed)?;
    let number = |b: &[u8]| <[u8; 8]>::try_from(b).map(u64::from_be_bytes);
    Ok(to_log_id(LogPos {
        term: number(term).map_err(|_| malformed())?,
        index: number(index).map_err(|_| malformed())?,
    }))
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    Bytes::from(LOG_METADATA_FORMAT.encode(&WireVote::from(vote)))
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Result<Vote, DecodeError> {
    LOG_METADATA_FORMAT
        .decode::<WireVote>(bytes, METADATA_BYTES_MAX)
        .map(Vote::from)
}

// Values of `LogRecord::kind`. Log files and messages contain them, so they never change.
const BLANK: u8 = 0;
const COMMANDS: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Encodes an entry for the log file and for append requests.
pub(crate) fn to_record(entry: &Entry) -> LogRecord {
    let (kind, body) = match &entry.payload {
        EntryPayload::Blank => (BLANK, Bytes::new()),
        EntryPayload::Normal(EncodedBatch(bytes)) => (COMMANDS, bytes.clone()),
        EntryPayload::Membership(m) => {
            let wire = WireMembership::from_parts(None, m);
            (MEMBERSHIP, Bytes::from(ENTRY_FORMAT.encode(&wire)))
        }
    };
    let LogPos { term, index } = to_log_pos(&entry.log_id);
    LogRecord {
        index,
        term,
        kind,
        body,
    }
}

/// Decodes an entry. Fails on entry types of newer versions.
pub(crate) fn from_record(record: LogRecord) -> Result<Entry, DecodeError> {
    let payload = match record.kind {
        BLANK => EntryPayload::Blank,
        COMMANDS => EntryPayload::Normal(EncodedBatch(record.body)),
        MEMBERSHIP => {
            let wire: WireMembership =
                ENTRY_FORMAT.decode(&record.body, limits::ENTRY_BYTES_MAX)?;
            EntryPayload::Membership(wire.membership()?)
        }
        kind => {
            let text = format!("unknown log entry type {kind}; upgrade this peer");
            return Err(DecodeError::Malformed(text));
        }
    };
    Ok(Entry {
        log_id: to_log_id(LogPos {
            term: record.term,
            index: record.index,
        }),
        payload,
    })
}

/// Request to append log entries. Without entries, it is a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    /// Vote that elected the leader.
    #[serde(rename = "v")]
    vote: WireVote,
    /// Entry before the first one in `entries`.
    #[serde(rename = "p")]
    prev: Option<LogPos>,
    /// Last committed entry.
    #[serde(rename = "c")]
    commit: Option<LogPos>,
    /// Consecutive entries.
    #[serde(rename = "e")]
    entries: Vec<LogRecord>,
    /// History of the leader, in the first request of a stream.
    #[serde(rename = "h", default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<Landmarks>,
}

impl From<AppendEntriesRequest<TypeConfig>> for AppendRequest {
    fn from(r: AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: (&r.vote).into(),
            prev: r.prev_log_id.as_ref().map(to_log_pos),
            commit: r.leader_commit.as_ref().map(to_log_pos),
            entries: r.entries.iter().map(to_record).collect(),
            history: None,
        }
    }
}

impl AppendRequest {
    /// Returns the total size of the payloads in bytes.
    pub(crate) fn body_len(&self) -> usize {
        self.entries.iter().map(|e| e.body.len()).sum()
    }

    /// Converts the request for openraft. Rejects gaps between the entries, because openraft does
    /// not check them.
    pub(crate) fn into_request(self) -> Result<AppendEntriesRequest<TypeConfig>, DecodeError> {
        let mut entries = Vec::with_capacity(self.entries.len());
        let mut next = self.prev.map_or(0, |p| p.index.saturating_add(1));
        for record in self.entries {
            if record.index != next {
                let text = format!("log entry {} instead of {next}", record.index);
                return Err(DecodeError::Malformed(text));
            }
            next = next.saturating_add(1);
            entries.push(from_record(record)?);
        }
        Ok(AppendEntriesRequest {
            vote: self.vote.into(),
            prev_log_id: self.prev.map(to_log_id),
            entries,
            leader_commit: self.commit.map(to_log_id),
        })
    }
}

/// Response of a follower to an [`AppendRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    /// The follower has stored all entries up to this one.
    Matches(Option<LogPos>),
    /// The log of the follower has another entry at this index.
    Conflict(LogPos),
    /// The follower has accepted a higher vote.
    HigherVote(WireVote),
}

impl From<StreamAppendResult<TypeConfig>> for AppendResponse {
    fn from(r: StreamAppendResult<TypeConfig>) -> Self {
        match r {
            Ok(id) => Self::Matches(id.as_ref().map(to_log_pos)),
            Err(StreamAppendError::Conflict(id)) => Self::Conflict(to_log_pos(&id)),
            Err(StreamAppendError::HigherVote(v)) => Self::HigherVote((&v).into()),
        }
    }
}

impl From<AppendResponse> for StreamAppendResult<TypeConfig> {
    fn from(a: AppendResponse) -> Self {
        match a {
            AppendResponse::Matches(p) => Ok(p.map(to_log_id)),
            AppendResponse::Conflict(p) => Err(StreamAppendError::Conflict(to_log_id(p))),
            AppendResponse::HigherVote(v) => Err(StreamAppendError::HigherVote(v.into())),
        }
    }
}

/// Request with a single response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    /// Requests a vote. With `pre_vote`, asks whether the peer would grant it.
    Vote {
        /// Vote of the candidate for itself.
        vote: WireVote,
        /// Last entry in the log of the candidate.
        last: Option<LogPos>,
        /// Whether the election does not have to wait for the leader lease.
        leader_transfer: bool,
        /// Whether this is a pre-vote, which changes nothing.
        pre_vote: bool,
    },
    /// Transfers the leadership.
    Transfer {
        /// Vote of the current leader.
        from: WireVote,
        /// Next leader.
        to: NodeId,
        /// Entry that the next leader must have stored before its election.
        last: Option<LogPos>,
    },
    /// Requests the index that the sender has to apply before a linearizable read.
    ReadIndex,
}

impl RaftRequest {
    pub(crate) fn vote(r: &VoteRequest<TypeConfig>, pre_vote: bool) -> Self {
        Self::Vote {
            vote: (&r.vote).into(),
            last: r.last_log_id.as_ref().map(to_log_pos),
            leader_transfer: r.leadership_transfer,
            pre_vote,
        }
    }

    pub(crate) fn transfer(r: &TransferLeaderRequest<TypeConfig>) -> Self {
        Self::Transfer {
            from: r.from_leader().into(),
            to: r.to_node_id().clone(),
            last: r.last_log_id().map(to_log_pos),
        }
    }
}

/// Response to a [`RaftRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftResponse {
    /// Response to a vote request.
    Vote {
        /// Latest vote of the voter.
        vote: WireVote,
        /// Whether the voter elects the candidate.
        granted: bool,
        /// Last entry in the log of the voter.
        last: Option<LogPos>,
    },
    /// Response to a transfer: whether the peer starts an election.
    Transfer(bool),
    /// Response to a read: the index, or `None` if the peer does not lead.
    ReadIndex(Option<u64>),
    /// Description of a failure.
    Failed(String),
}

impl RaftResponse {
    pub(crate) fn vote(r: &VoteResponse<TypeConfig>) -> Self {
        Self::Vote {
            vote: (&r.vote).into(),
            granted: r.vote_granted,
            last: r.last_log_id.as_ref().map(to_log_pos),
        }
    }
}

/// Message of the sender of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotMessage {
    /// First message, with the vote of the leader.
    Start(WireVote),
    /// Part of the state.
    Chunk(Chunk),
}

/// Response of the receiver of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotReply {
    /// First response: the part of the state that the receiver already has.
    ResumeFrom(TransferProgress),
    /// Last response, with the latest vote of the receiver. If the vote is higher, the receiver has
    /// ignored the state.
    Vote(WireVote),
    /// Description of a failure.
    Failed(String),
}

/// Decodes a message and checks that it is for the current incarnation of this peer.
pub(crate) fn decode_message<T: DeserializeOwned>(
    bytes: &[u8],
    own: Incarnation,
) -> Result<(Incarnation, T), DecodeError> {
    let frame: RaftMessage<T> = codec::decode(bytes, limits::FRAME_BYTES_MAX)?;
    if frame.to != own {
        return Err(DecodeError::Malformed(format!(
            "message for incarnation {}, this peer is incarnation {own}",
            frame.to
        )));
    }
    Ok((frame.from, frame.body))
}
