//! The peer message format: bytes from old versions remain readable, every message round-trips, and
//! no input makes the decoder panic or allocate much more memory than its length.
//!
//! `UPDATE_GOLDEN=1` writes missing files; it never changes existing ones.

use std::fs;

use bytes::Bytes;
use callboard::command::ProposalId;
use callboard::types::{Index, LeaseId, Term};
use callboard::wire::{
    Decoder, Forward, ForwardRejected, ForwardedProposal, LeaseRequest, LeaseRequestBatch,
    LeaseResponseBatch, LeaseState, PeerFrame, StateHash, WireError, encode, payload_max,
};
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot};
use test_support::{
    golden::{self, check_format, from_hex, to_hex},
    random::Random,
};

const PAYLOAD_MAX: usize = 1 << 20;

fn encode_frame(frame: &PeerFrame) -> Vec<u8> {
    let mut out = Vec::new();
    encode(frame, &mut out);
    out
}

/// Decodes all frames in `bytes`, which arrive in chunks of `chunk_len` bytes.
fn decode_frames(
    bytes: &[u8],
    chunk_len: usize,
    payload_max: usize,
) -> Result<Vec<PeerFrame>, WireError> {
    let mut decoder = Decoder::new(payload_max);
    let mut frames = Vec::new();
    for chunk_len in bytes.chunks(chunk_len) {
        decoder.feed(Bytes::copy_from_slice(chunk_len));
        while let Some(frame) = decoder.next()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

fn entry(term: u64, index: u64, data: &'static [u8]) -> Entry {
    Entry { term, index, data: Bytes::from_static(data), ..Entry::default() }
}

fn message(kind: MessageType) -> Message {
    let mut message =
        Message { to: 0x8e9e_05c5_2164_694d, from: 2, term: 70_000, ..Message::default() };
    message.set_msg_type(kind);
    message
}

/// Returns one message of each kind that peers send. Every field is used at least once.
fn messages() -> Vec<Message> {
    use MessageType as T;
    let mut append = message(T::MsgAppend);
    (append.log_term, append.index, append.commit) = (300, 41, 40);
    let mut change = entry(70_000, 43, b"change");
    change.set_entry_type(EntryType::EntryConfChangeV2);
    change.context = Bytes::from_static(b"a proposal");
    append.entries = vec![entry(300, 42, b""), change, entry(70_000, 44, &[7; 300])].into();
    let mut rejected = message(T::MsgAppendResponse);
    (rejected.index, rejected.reject, rejected.reject_hint, rejected.log_term) = (41, true, 30, 5);
    (rejected.commit, rejected.request_snapshot) = (29, 30);
    let mut vote = message(T::MsgRequestVote);
    (vote.index, vote.log_term, vote.commit, vote.commit_term) = (44, 300, 41, 300);
    vote.context = Bytes::from_static(b"CampaignTransfer");
    vote.priority = -1;
    let mut vote_response = message(T::MsgRequestVoteResponse);
    (vote_response.reject, vote_response.commit, vote_response.commit_term) = (true, 41, 300);
    let mut snapshot = message(T::MsgSnapshot);
    let metadata = snapshot.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (500, 300);
    metadata.set_conf_state(ConfState {
        voters: vec![1, 2, 0x8e9e_05c5_2164_694d],
        learners: vec![4],
        voters_outgoing: vec![5],
        learners_next: vec![6],
        auto_leave: true,
        ..ConfState::default()
    });
    let mut heartbeat = message(T::MsgHeartbeat);
    (heartbeat.commit, heartbeat.context) = (41, Bytes::from_static(b"12345678"));
    let mut heartbeat_response = message(T::MsgHeartbeatResponse);
    (heartbeat_response.commit, heartbeat_response.context) = (41, Bytes::from_static(b"12345678"));
    let mut read = message(T::MsgReadIndex);
    (read.term, read.entries) = (0, vec![entry(0, 0, b"12345678")].into());
    let mut response = message(T::MsgReadIndexResp);
    (response.index, response.entries) = (41, vec![entry(0, 0, b"12345678")].into());
    let mut pre_vote = vote.clone();
    pre_vote.set_msg_type(T::MsgRequestPreVote);
    let mut pre_vote_response = vote_response.clone();
    pre_vote_response.set_msg_type(T::MsgRequestPreVoteResponse);
    vec![
        append,
        rejected,
        vote,
        vote_response,
        snapshot,
        heartbeat,
        heartbeat_response,
        message(T::MsgTransferLeader),
        message(T::MsgTimeoutNow),
        read,
        response,
        pre_vote,
        pre_vote_response,
    ]
}

fn frames() -> Vec<(&'static str, PeerFrame)> {
    let proposal = |id, members, data: &'static [u8]| ForwardedProposal {
        id: ProposalId(id),
        members,
        data: Bytes::from_static(data),
    };
    let forward = Forward {
        term: Term(300),
        oldest: ProposalId(1000),
        proposals: vec![proposal(1000, false, b"set"), proposal(1002, true, &[9; 70_000])],
    };
    let requests = LeaseRequestBatch {
        number: 1 << 60,
        requests: vec![
            LeaseRequest::Renew(LeaseId(1 << 40)),
            LeaseRequest::TimeToLive(LeaseId(-2)),
        ],
    };
    let alive = LeaseState::Active { granted: 9_000_000_000, left: 59 };
    let responses = LeaseResponseBatch { number: 7, states: vec![alive, LeaseState::NotFound] };
    let rejection =
        ForwardRejected { term: Term(300), ids: vec![ProposalId(1000), ProposalId(1 << 40)] };
    vec![
        ("raft", PeerFrame::Raft(messages())),
        ("forward", PeerFrame::Forward(forward)),
        ("refusal", PeerFrame::Rejection(rejection)),
        ("ping", PeerFrame::Ping { nonce: 7 }),
        ("pong", PeerFrame::Pong { nonce: u64::MAX }),
        ("state_hash", PeerFrame::StateHash(StateHash { index: Index(70_000), hash: 1 << 63 })),
        ("lease_requests", PeerFrame::LeaseRequests(requests)),
        ("lease_responses", PeerFrame::LeaseResponses(responses)),
        ("roster", PeerFrame::Roster(Bytes::from_static(b"0=0,a=c0ffee"))),
    ]
}

#[test]
fn peer_version_1_stays_readable() {
    for (name, mut frame) in frames() {
        if let PeerFrame::Forward(forward) = &mut frame {
            forward.proposals[1].data.truncate(300); // keeps the golden file short
        }
        let file = format!("peer-v1/{name}.hex");
        check_format(&file, &to_hex(&encode_frame(&frame)));
        let text = fs::read_to_string(golden::path("formats").join(&file)).unwrap();
        let read = decode_frames(&from_hex(&text), usize::MAX, PAYLOAD_MAX).unwrap();
        assert_eq!(read, [frame], "{name}");
    }
}

#[test]
fn frames_may_arrive_in_chunks_of_any_size() {
    let frames: Vec<PeerFrame> = frames().into_iter().map(|(_, frame)| frame).collect();
    let mut bytes = Vec::new();
    for frame in &frames {
        encode(frame, &mut bytes);
    }
    for chunk_len in [1, 2, 15, 16, 17, 100, 1000, 70_000, usize::MAX] {
        assert_eq!(
            decode_frames(&bytes, chunk_len, PAYLOAD_MAX).as_ref(),
            Ok(&frames),
            "{chunk_len}"
        );
    }
}

#[test]
fn long_batches_are_split_in_order() {
    let mut messages = Vec::new();
    for index in 0..5000 {
        let mut append = message(MessageType::MsgAppend);
        append.index = index;
        append.entries = vec![entry(1, index + 1, &[5; 1000])].into();
        messages.push(append);
    }
    let mut large = message(MessageType::MsgAppend);
    large.entries = vec![entry(1, 1, Box::leak(vec![1; 3 << 20].into()))].into();
    messages.insert(2500, large);
    let bytes = encode_frame(&PeerFrame::Raft(messages.clone()));
    let mut read = Vec::new();
    let frames = decode_frames(&bytes, 1 << 16, payload_max(3 << 20)).unwrap();
    assert!(frames.len() > 5, "{} frames", frames.len());
    for frame in frames {
        let PeerFrame::Raft(batch) = frame else { panic!("another kind of frame") };
        read.extend(batch);
    }
    assert_eq!(read, messages);

    let ids: Vec<ProposalId> = (0..200_000).map(ProposalId).collect();
    let rejection = ForwardRejected { term: Term(3), ids: ids.clone() };
    let mut read = Vec::new();
    for frame in
        decode_frames(&encode_frame(&PeerFrame::Rejection(rejection)), usize::MAX, PAYLOAD_MAX * 2)
            .unwrap()
    {
        let PeerFrame::Rejection(ForwardRejected { term: Term(3), ids }) = frame else {
            panic!("another kind of frame")
        };
        read.extend(ids);
    }
    assert_eq!(read, ids);
}

#[test]
fn empty_batches_are_encoded() {
    assert!(encode_frame(&PeerFrame::Raft(vec![])).is_empty());
    let nothing = PeerFrame::Forward(Forward { oldest: ProposalId(7), ..Forward::default() });
    assert_eq!(decode_frames(&encode_frame(&nothing), 1, PAYLOAD_MAX), Ok(vec![nothing]));
}

#[test]
fn snapshot_data_is_not_sent_in_raft_messages() {
    let mut with_data = message(MessageType::MsgSnapshot);
    let mut snapshot = Snapshot { data: Bytes::from_static(b"much"), ..Snapshot::default() };
    snapshot.mut_metadata().index = 5;
    with_data.set_snapshot(snapshot);
    let read =
        decode_frames(&encode_frame(&PeerFrame::Raft(vec![with_data])), 100, PAYLOAD_MAX).unwrap();
    let PeerFrame::Raft(read) = &read[0] else { panic!("another kind") };
    assert_eq!(read[0].get_snapshot().get_metadata().index, 5);
    assert!(read[0].get_snapshot().data.is_empty());
}

/// Builds a frame by hand, as `docs/internals/peer-protocol.md` describes it.
fn build_frame(kind: u8, version: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = (payload.len() as u32).to_le_bytes().to_vec();
    bytes.extend([kind, version, 0, 0]);
    bytes.extend(crc32c::crc32c(payload).to_le_bytes());
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes.extend(payload);
    bytes
}

#[test]
fn every_flipped_bit_is_detected() {
    let bytes = encode_frame(&PeerFrame::Raft(messages()));
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(decode_frames(&flipped, usize::MAX, PAYLOAD_MAX).is_err(), "bit {bit}");
    }
    for cut in 0..bytes.len() {
        assert_eq!(decode_frames(&bytes[..cut], 50, PAYLOAD_MAX), Ok(vec![]), "cut at {cut}");
    }
}

#[test]
fn unknown_and_oversized_frames_are_permanent_errors() {
    let error = |bytes: &[u8]| decode_frames(bytes, 7, 100).unwrap_err();
    for (kind, version) in [(0, 1), (10, 1), (255, 1), (1, 0), (4, 2)] {
        assert_eq!(error(&build_frame(kind, version, &[1])), WireError::Unknown { kind, version });
    }
    let long = build_frame(4, 1, &[0; 101]);
    assert_eq!(error(&long[..16]), WireError::TooLong { len: 101, max: 100 });
    for payload in [&[][..], &[0x01, 0x02], &[0xc0], &[0xcf, 0, 0, 0, 0, 0, 0, 0]] {
        assert!(matches!(error(&build_frame(4, 1, payload)), WireError::Malformed { kind: 4, .. }));
    }
    let mut decoder = Decoder::new(100);
    decoder.feed(build_frame(10, 1, &[]).into());
    let failed = decoder.next().unwrap_err();
    decoder.feed(build_frame(4, 1, &[1]).into());
    assert_eq!(decoder.next(), Err(failed));
}

/// Returns the heap memory of a decoded frame, without the bytes that it shares with the input.
fn heap_bytes(frame: &PeerFrame) -> usize {
    match frame {
        PeerFrame::Raft(messages) => {
            let message_bytes = |message: &Message| {
                let state = message.get_snapshot().get_metadata().get_conf_state();
                let ids = state.voters.capacity() + state.learners.capacity();
                let ids = ids + state.voters_outgoing.capacity() + state.learners_next.capacity();
                message.entries.len() * size_of::<Entry>() + ids * 8 + size_of::<Snapshot>()
            };
            messages.capacity() * size_of::<Message>()
                + messages.iter().map(message_bytes).sum::<usize>()
        }
        PeerFrame::Forward(forward) => {
            forward.proposals.capacity() * size_of::<ForwardedProposal>()
        }
        PeerFrame::Rejection(rejection) => rejection.ids.capacity() * size_of::<ProposalId>(),
        PeerFrame::LeaseRequests(requests) => {
            requests.requests.capacity() * size_of::<LeaseRequest>()
        }
        PeerFrame::LeaseResponses(frame) => frame.states.capacity() * size_of::<LeaseState>(),
        _ => 0,
    }
}

/// Random payloads after a valid header, and valid payloads with a few bytes changed. Each gives a
/// frame or a typed error, and uses no more memory than the shortest records that fit into the
/// payload.
#[test]
fn no_payload_causes_a_panic_or_a_large_allocation() {
    let mut random = Random(1);
    let valid: Vec<Vec<u8>> = frames().iter().map(|(_, frame)| encode_frame(frame)).collect();
    let valid: Vec<&Vec<u8>> = valid.iter().filter(|bytes| bytes.len() < 2000).collect();
    let (mut read, mut rejected) = (0, 0);
    for _ in 0..300_000 {
        let (kind, payload) = if random.below(3) == 0 {
            let len = random.below(40);
            let markers = [0x90, 0x93, 0x9f, 0xc0, 0xc2, 0xc4, 0xc6, 0xcf, 0xdc, 0xdd, 0xff];
            let byte = |random: &mut Random| match random.below(3) {
                0 => markers[random.index(markers.len())],
                1 => random.below(16) as u8,
                _ => random.next() as u8,
            };
            (1 + random.below(8) as u8, (0..len).map(|_| byte(&mut random)).collect())
        } else {
            let bytes = valid[random.index(valid.len())];
            let mut payload = bytes[16..].to_vec();
            for _ in 0..random.below(4) {
                let at = random.index(payload.len());
                match random.below(4) {
                    0 => payload[at] = random.next() as u8,
                    1 => payload[at] ^= 1 << random.below(8),
                    2 => payload.truncate(at + 1),
                    _ => payload.insert(at, random.next() as u8),
                }
            }
            (bytes[4], payload)
        };
        let bytes = build_frame(kind, 1, &payload);
        match decode_frames(&bytes, 1 + random.index(bytes.len()), 4096) {
            Ok(frames) => {
                read += 1;
                let heap: usize = frames.iter().map(heap_bytes).sum();
                assert!(heap <= 20 * payload.len() + 1024, "{} bytes: {heap}", payload.len());
            }
            Err(WireError::Malformed { .. }) => rejected += 1,
            Err(other) => panic!("kind {kind}: {other}: {bytes:02x?}"),
        }
    }
    assert!(read > 20_000 && rejected > 20_000, "{read} read, {rejected} refused");
}

/// Random bytes are rejected as soon as a complete header has arrived.
#[test]
fn random_streams_never_cause_a_panic() {
    let mut random = Random(2);
    for _ in 0..100_000 {
        let bytes: Vec<u8> = (0..random.below(60)).map(|_| random.next() as u8).collect();
        let read = decode_frames(&bytes, 1 + random.index(60), 100);
        assert!(read.is_err() == (bytes.len() >= 16), "{bytes:02x?}");
    }
}

/// Headers that announce long payloads, and arrays that announce more elements than there are
/// bytes.
#[test]
fn announced_lengths_allocate_no_memory() {
    let peak = || {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("VmPeak")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap()
    };
    let before = peak();
    let header = {
        let mut bytes = (1u32 << 30).to_le_bytes().to_vec();
        bytes.extend([1, 1, 0, 0, 0, 0, 0, 0]);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    };
    let mut open = Vec::new();
    for _ in 0..1000 {
        let mut decoder = Decoder::new(1 << 30);
        decoder.feed(header.clone().into());
        assert_eq!(decoder.next(), Ok(None));
        open.push(decoder);
    }
    for kind in 1..=3 {
        let array = [0x93, 1, 1, 0xdd, 0xff, 0xff, 0xff, 0xff];
        let payload = if kind == 1 { &array[3..] } else { &array[..] };
        assert!(decode_frames(&build_frame(kind, 1, payload), 5, 1 << 30).is_err());
    }
    // Other tests reserve address space meanwhile. One of the arrays alone would take over 4 GB.
    assert!(peak() - before < 4_000_000, "{} kB allocated", peak() - before);
}
