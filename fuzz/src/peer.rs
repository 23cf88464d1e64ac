//! Fuzzes the peer port's parsers: stream frames, snapshot bodies and stream handshake headers.

use bytes::Bytes;
use callboard::{
    command::ProposalId,
    types::{ClusterId, Index, LeaseId, MemberId, Term},
    wire::{
        Decoder, Forward, ForwardRejected, Hello, PeerFrame, StateHash, WireError, encode,
        encode_raft, frame, hello,
        introduction::Introduction,
        lease::{LeaseRequest, LeaseRequestBatch},
        payload_max,
        snapshot_chunk::{ChunkDecoder, UploadFrame, encode_chunk, encode_end},
    },
};
use raft::eraftpb::{Entry, Message, MessageType};

use super::{Input, chunk, chunks};

/// The first byte selects the parser for the rest of the input.
pub fn run(data: &[u8]) {
    let mut input = Input(data);
    match input.byte() % 5 {
        0 => stream(input.0),
        1 => {
            let mut bytes = Vec::new();
            while !input.is_empty() {
                let kind = input.byte() % 10;
                append_frame(&mut bytes, kind, input.chunk());
            }
            stream(&bytes);
        }
        2 => snapshot(input.0),
        3 => {
            let mut bytes = Vec::new();
            while !input.is_empty() {
                let kind = 32 + input.byte() % 3;
                append_frame(&mut bytes, kind, input.chunk());
            }
            snapshot(&bytes);
        }
        _ => opening(&mut input),
    }
}

fn append_frame(out: &mut Vec<u8>, kind: u8, payload: &[u8]) {
    let start = frame::begin(out);
    out.extend_from_slice(payload);
    frame::finish(out, start, kind, 1);
}

/// Decodes frames from `chunk_size`-byte chunks. Returns the frames and the error, if any, that
/// ended the stream.
fn frames(bytes: &[u8], chunk_size: usize) -> (Vec<PeerFrame>, Option<WireError>) {
    let mut decoder = Decoder::new(payload_max(64 << 10));
    let mut frames = Vec::new();
    for chunk in bytes.chunks(chunk_size) {
        decoder.feed(Bytes::copy_from_slice(chunk));
        loop {
            match decoder.next() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

fn stream(bytes: &[u8]) {
    let (decoded, error) = frames(bytes, usize::MAX);
    assert_eq!(
        (&decoded, &error),
        (&frames(bytes, 7).0, &frames(bytes, 7).1),
        "the result must not depend on the chunk size"
    );
    let mut encoded = Vec::new();
    for frame in &decoded {
        if let PeerFrame::Raft(messages) = frame {
            for message in messages {
                _ = callboard::wire::check::check_message(message);
            }
        }
        encode(frame, &mut encoded);
    }
    let (decoded_again, error) = frames(&encoded, usize::MAX);
    assert_eq!(error, None, "a decoded stream must be encoded correctly");
    assert_eq!(
        count_messages(&decoded_again),
        count_messages(&decoded),
        "the encoded stream must have the same content"
    );
}

/// Counts messages rather than frames, because re-encoding may batch them differently.
fn count_messages(frames: &[PeerFrame]) -> usize {
    let of = |frame: &PeerFrame| match frame {
        PeerFrame::Raft(messages) => messages.len(),
        PeerFrame::Forward(forward) => forward.proposals.len(),
        PeerFrame::Rejection(rejection) => rejection.ids.len(),
        _ => 1,
    };
    frames.iter().map(of).sum()
}

fn parts(bytes: &[u8], chunk_size: usize) -> (Vec<UploadFrame>, Option<WireError>) {
    let mut decoder = ChunkDecoder::default();
    let mut parts = Vec::new();
    for chunk in bytes.chunks(chunk_size) {
        decoder.feed(chunk);
        loop {
            match decoder.next() {
                Ok(Some(part)) => parts.push(part),
                Ok(None) => break,
                Err(error) => return (parts, Some(error)),
            }
        }
    }
    (parts, None)
}

fn snapshot(bytes: &[u8]) {
    let decoded = parts(bytes, usize::MAX);
    assert_eq!(decoded, parts(bytes, 5), "the result must not depend on the chunk size");
    for part in decoded.0 {
        if let UploadFrame::End(message) = part {
            _ = callboard::wire::check::check_message(&message);
        }
    }
}

fn opening(input: &mut Input<'_>) {
    let texts: [String; 9] = std::array::from_fn(|_| input.text());
    let names = hello_names();
    let header = |name: &str| {
        let at = names.iter().position(|known| *known == name)?;
        Some(texts[at].as_str()).filter(|text| !text.is_empty())
    };
    let Ok(hello) = Hello::parse(header) else { return };
    let written = hello.headers();
    let parsed_again =
        Hello::parse(|name| written.iter().find(|row| row.0 == name).map(|row| row.1.as_str()));
    assert_eq!(parsed_again.as_ref(), Ok(&hello), "the headers must be encoded correctly");
}

fn hello_names() -> Vec<&'static str> {
    hello_of_one().headers().into_iter().map(|row| row.0).collect()
}

fn hello_of_one() -> Hello {
    Hello {
        cluster: ClusterId(1),
        from: MemberId(2),
        to: MemberId(3),
        protocol: hello::PROTOCOL,
        server_version: "0.11.0".to_owned(),
        store_bytes_max: None,
        memory_bytes: None,
        peer_urls: vec!["http://a:1".to_owned()],
        introduction: Introduction {
            roster: "0=0,2=c0ffee".parse().unwrap(),
            witnesses: Some([MemberId(2)].into()),
            ..Introduction::default()
        },
    }
}

fn message(kind: MessageType) -> Message {
    let mut message = Message { from: 2, to: 1, term: 3, index: 4, ..Message::default() };
    message.set_msg_type(kind);
    message
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut append = message(MessageType::MsgAppend);
    append.log_term = 2;
    append.entries =
        vec![Entry { term: 3, index: 5, data: Bytes::from_static(b"data"), ..Entry::default() }]
            .into();
    let mut snapshot = message(MessageType::MsgSnapshot);
    let metadata = snapshot.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (9, 3);
    metadata.set_conf_state((vec![1, 2, 3], vec![4]).into());
    let frames = [
        PeerFrame::Forward(Forward {
            term: Term(3),
            oldest: ProposalId(1),
            proposals: vec![callboard::wire::ForwardedProposal {
                id: ProposalId(1),
                members: false,
                data: Bytes::from_static(b"\x94\x01\x02\x03\x04"),
            }],
        }),
        PeerFrame::Rejection(ForwardRejected { term: Term(3), ids: vec![ProposalId(1)] }),
        PeerFrame::Ping { nonce: 7 },
        PeerFrame::Pong { nonce: 7 },
        PeerFrame::Roster("0=0,2=c0ffee".into()),
        PeerFrame::StateHash(StateHash { index: Index(4), hash: 99 }),
        PeerFrame::LeaseRequests(LeaseRequestBatch {
            number: 7,
            requests: vec![LeaseRequest::Renew(LeaseId(3)), LeaseRequest::TimeToLive(LeaseId(-1))],
        }),
    ];
    let mut stream = vec![0];
    encode_raft(&[append, message(MessageType::MsgHeartbeat)], &mut stream);
    for frame in &frames {
        encode(frame, &mut stream);
    }
    let mut payloads = vec![1];
    let mut decoded = &stream[1..];
    while let Some(header) = decoded.first_chunk() {
        let header =
            frame::Header::decode(header, 1 << 20).expect("a header that was just encoded");
        let (one, rest) = decoded.split_at(frame::HEADER_LEN + header.len);
        payloads.push(header.kind);
        payloads.extend(chunk(&one[frame::HEADER_LEN..]));
        decoded = rest;
    }
    let body = [&[2][..], &encode_chunk(0, b"bytes"), &encode_end(&snapshot)].concat();
    let ended = encode_end(&snapshot);
    let end = [&[3, 1][..], &chunk(&ended[frame::HEADER_LEN..])].concat();
    let written = hello_of_one().headers();
    let hello = chunks(&[4], std::array::from_fn::<&[u8], 9, _>(|at| written[at].1.as_bytes()));
    vec![stream, payloads, body, end, hello]
}
