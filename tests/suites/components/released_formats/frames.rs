//! One frame of each kind, and one Raft message of each type and form that members send each other.

use bytes::Bytes;
use callboard::{
    command::{Command, Proposal, ProposalId},
    types::{Index, LeaseId, Term, UnixNanos},
    wire::{
        Forward, ForwardRejected, ForwardedProposal, LeaseRequest, LeaseRequestBatch,
        LeaseResponseBatch, LeaseState, PeerFrame, StateHash,
    },
};
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType};

use super::commands::{N1, N2};

const TERM: u64 = 70_000;
const OLDER_TERM: u64 = 300;
/// Identifies a read.
const READ: &[u8] = b"12345678";

fn message(kind: MessageType) -> Message {
    let mut message = Message { to: N1.0, from: N2.0, term: TERM, ..Message::default() };
    message.set_msg_type(kind);
    message
}

fn entry(term: u64, index: u64, data: Bytes) -> Entry {
    Entry { term, index, data, ..Entry::default() }
}

/// A `Checkpoint` proposed by the sender.
fn proposal() -> Bytes {
    let (id, time) = (ProposalId::first_of(7), UnixNanos(1_767_225_600_000_000_000));
    let proposal = Proposal { id, member: N2, time, command: Command::Checkpoint };
    rmp_serde::to_vec(&proposal).expect("plain data into memory").into()
}

fn appends() -> Vec<(&'static str, Message)> {
    let mut first = message(MessageType::MsgAppend);
    first.entries = vec![entry(1, 1, Bytes::new())].into();
    let mut append = message(MessageType::MsgAppend);
    (append.log_term, append.index, append.commit) = (OLDER_TERM, 41, 40);
    let mut change = entry(TERM, 43, Bytes::from_static(b"\x12\x04\x08\x02\x10\x05"));
    change.set_entry_type(EntryType::EntryConfChangeV2);
    change.context = proposal();
    let entries = [entry(OLDER_TERM, 42, Bytes::new()), change, entry(TERM, 44, proposal())];
    append.entries = entries.to_vec().into();

    let mut accepted = message(MessageType::MsgAppendResponse);
    (accepted.index, accepted.commit) = (44, 41);
    let mut rejected = message(MessageType::MsgAppendResponse);
    (rejected.index, rejected.commit, rejected.reject) = (41, 29, true);
    (rejected.reject_hint, rejected.log_term) = (30, 5);
    let mut lost = rejected.clone();
    lost.request_snapshot = 30;
    vec![
        ("raft-append-first", first),
        ("raft-append", append),
        ("raft-append-response", accepted),
        ("raft-append-response-refused", rejected),
        ("raft-append-response-snapshot-requested", lost),
    ]
}

fn votes() -> Vec<(&'static str, Message)> {
    let mut vote = message(MessageType::MsgRequestVote);
    (vote.index, vote.log_term) = (44, OLDER_TERM);
    (vote.commit, vote.commit_term) = (41, OLDER_TERM);
    let mut pre_vote = vote.clone();
    pre_vote.set_msg_type(MessageType::MsgRequestPreVote);
    let mut transfer = vote.clone();
    transfer.context = Bytes::from_static(b"CampaignTransfer");
    let mut rejected = message(MessageType::MsgRequestVoteResponse);
    (rejected.reject, rejected.commit, rejected.commit_term) = (true, 41, OLDER_TERM);
    let mut pre_rejected = rejected.clone();
    pre_rejected.set_msg_type(MessageType::MsgRequestPreVoteResponse);
    vec![
        ("raft-request-vote", vote),
        ("raft-request-vote-transfer", transfer),
        ("raft-request-vote-response", message(MessageType::MsgRequestVoteResponse)),
        ("raft-request-vote-response-refused", rejected),
        ("raft-request-pre-vote", pre_vote),
        ("raft-request-pre-vote-response", message(MessageType::MsgRequestPreVoteResponse)),
        ("raft-request-pre-vote-response-refused", pre_rejected),
    ]
}

fn heartbeats_and_reads() -> Vec<(&'static str, Message)> {
    let with_read = |mut message: Message| {
        message.context = Bytes::from_static(READ);
        message
    };
    let mut heartbeat = message(MessageType::MsgHeartbeat);
    heartbeat.commit = 41;
    let mut response = message(MessageType::MsgHeartbeatResponse);
    response.commit = 41;
    let mut read = message(MessageType::MsgReadIndex);
    (read.term, read.entries) = (0, vec![entry(0, 0, Bytes::from_static(READ))].into());
    let mut read_response = message(MessageType::MsgReadIndexResp);
    (read_response.index, read_response.entries) = (41, read.entries.clone());
    vec![
        ("raft-heartbeat", heartbeat.clone()),
        ("raft-heartbeat-for-read", with_read(heartbeat)),
        ("raft-heartbeat-response", response.clone()),
        ("raft-heartbeat-response-for-read", with_read(response)),
        ("raft-transfer-leader", message(MessageType::MsgTransferLeader)),
        ("raft-timeout-now", message(MessageType::MsgTimeoutNow)),
        ("raft-read-index", read),
        ("raft-read-index-response", read_response),
    ]
}

/// The message at the end of an upload.
pub fn snapshot_message() -> Message {
    let mut snapshot = message(MessageType::MsgSnapshot);
    let metadata = snapshot.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (500, OLDER_TERM);
    let (voters, learners) = (vec![1, 2, N1.0], vec![4]);
    metadata.set_conf_state(ConfState { voters, learners, ..ConfState::default() });
    snapshot
}

pub fn stream_frames() -> Vec<(&'static str, PeerFrame)> {
    let forwarded = |id, members| ForwardedProposal { id, members, data: proposal() };
    let forward = Forward {
        term: Term(OLDER_TERM),
        oldest: ProposalId(1000),
        proposals: vec![
            forwarded(ProposalId::first_of(7), false),
            forwarded(ProposalId::first_of(8), true),
        ],
    };
    let rejection = ForwardRejected {
        term: Term(OLDER_TERM),
        ids: vec![ProposalId(1000), ProposalId(1 << 40)],
    };
    let lease_requests = LeaseRequestBatch {
        number: 1 << 60,
        requests: vec![
            LeaseRequest::Renew(LeaseId(1 << 40)),
            LeaseRequest::TimeToLive(LeaseId(-2)),
        ],
    };
    let found = LeaseState::Active { granted: 9_000_000_000, left: 59 };
    let lease_responses =
        LeaseResponseBatch { number: 7, states: vec![found, LeaseState::NotFound] };
    let no_leader = LeaseResponseBatch { number: 8, states: vec![] };
    let several = heartbeats_and_reads().into_iter().map(|(_, message)| message).collect();
    let messages = [appends(), votes(), heartbeats_and_reads()].into_iter().flatten();
    let mut frames: Vec<(&str, PeerFrame)> =
        messages.map(|(name, message)| (name, PeerFrame::Raft(vec![message]))).collect();
    frames.extend([
        ("raft-several-messages", PeerFrame::Raft(several)),
        ("forward", PeerFrame::Forward(forward)),
        ("refusal", PeerFrame::Rejection(rejection)),
        ("ping", PeerFrame::Ping { nonce: 7 }),
        ("pong", PeerFrame::Pong { nonce: u64::MAX }),
        ("state-hash", PeerFrame::StateHash(StateHash { index: Index(TERM), hash: 1 << 63 })),
        ("lease-requests", PeerFrame::LeaseRequests(lease_requests)),
        ("lease-responses", PeerFrame::LeaseResponses(lease_responses)),
        ("lease-responses-no-leader", PeerFrame::LeaseResponses(no_leader)),
    ]);
    frames
}
