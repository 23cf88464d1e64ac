//! Streams between members over real sockets: order, reconnects, and invalid data. An actor that
//! records what it receives replaces RaftNode.

mod doubles;
mod histories;
mod slow_link;
mod unknown_peers;

use std::{
    net::{SocketAddr, TcpListener},
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use actix::Actor;
use callboard::{
    actors::{
        mailbox::MailboxLimiter,
        peer::{
            InboundMessage, Network, OutboundMessage,
            engine::SessionTimeouts,
            peers::{Peers, PeersDeps},
        },
        snapshotter::{
            receiver::{self, SnapshotReceiverHandle},
            upload::SnapshotUpload,
        },
    },
    command::{Command, MemberChange, Proposal, ProposalId},
    http::{
        peer::{PeerApiContext, Rejections, Streams, server},
        server::accept::SourceCheck,
    },
    metrics::MailboxMetrics as _,
    published::{MemberIdentity, PublishedState},
    service::shutdown::ShutdownSignal,
    storage::{
        disk::Disk,
        mvcc::{Member, Membership, State},
        sim_disk::SimDisk,
        snapshot::SnapshotDir,
    },
    tls::Dialer,
    types::{ClusterId, Index, LeaseId, MemberId, Term, UnixNanos},
    wire::{
        self, Forward, Hello, LeaseRequest, LeaseRequestBatch, LeaseResponseBatch, LeaseState,
        PeerFrame, hello::PROTOCOL, introduction::Introduction,
    },
};
use raft::eraftpb::{Entry, Message, MessageType};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{
        mpsc::{UnboundedReceiver, unbounded_channel},
        oneshot::{self, error::TryRecvError},
    },
    time::timeout,
};

use self::doubles::{Leases, Recorder, registry};
use crate::snapshot_transfer::Arrivals;

const WAITING_BYTES_MAX: usize = 64 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);
const CLUSTER: ClusterId = ClusterId(0xc1);
const TIMEOUTS: SessionTimeouts = SessionTimeouts {
    retry_min: Duration::from_millis(10),
    retry_max: Duration::from_millis(100),
    ping_interval: Duration::from_millis(50),
    silence_max: Duration::from_secs(2),
};

/// The peer port and the connections of one member.
struct TestMember {
    id: MemberId,
    published: Arc<PublishedState>,
    api: Arc<PeerApiContext>,
    address: SocketAddr,
    received: UnboundedReceiver<(MemberId, InboundMessage)>,
    leases: UnboundedReceiver<(MemberId, OutboundMessage)>,
    peers: Peers,
    /// Limits the messages that wait to be sent to peers.
    limiter: Arc<MailboxLimiter>,
    unreachable_reports: UnboundedReceiver<MemberId>,
    removed: UnboundedReceiver<MemberId>,
    /// Snapshots that should be sent. Each receiver resolves when its snapshot is no longer needed.
    transfers: Arc<Mutex<Vec<oneshot::Receiver<()>>>>,
}

fn listener(address: Option<SocketAddr>) -> TcpListener {
    TcpListener::bind(address.unwrap_or_else(|| "127.0.0.1:0".parse().unwrap())).unwrap()
}

fn members(addresses: &[(u64, SocketAddr)]) -> Vec<Member> {
    let member = |&(id, address): &(u64, SocketAddr)| Member {
        id: MemberId(id),
        name: format!("n{id}"),
        peer_urls: vec![format!("http://{address}")],
        client_urls: vec!["http://127.0.0.1:9".to_owned()],
        ..Member::default()
    };
    addresses.iter().map(member).collect()
}

fn start_member(
    id: u64,
    listener: TcpListener,
    addresses: &[(u64, SocketAddr)],
    removed_ids: &[u64],
    capacity: usize,
) -> TestMember {
    let address = listener.local_addr().unwrap();
    let identity =
        MemberIdentity { cluster_id: CLUSTER, member_id: MemberId(id), name: format!("n{id}") };
    let published = PublishedState::new(identity, state(addresses, removed_ids));
    // A member that knows a leader counts as up to date, so it rejects unknown members.
    published.raft.set_leadership(callboard::types::Leadership {
        leader: Some(MemberId(1)),
        ..<_>::default()
    });
    let (sender, received) = unbounded_channel();
    let (to_leases, leases) = unbounded_channel();
    let recorder = Recorder { received: sender, keeps_permits: capacity < 100, permits: vec![] };
    let recorder = recorder.start();
    let reverse_streams = callboard::actors::peer::ReverseStreams::default();
    let api = Arc::new(PeerApiContext {
        reverse_streams: reverse_streams.clone(),
        published: Arc::clone(&published),
        inbox: recorder.clone().recipient(),
        registry: registry(recorder),
        leases: Leases(to_leases).start().recipient(),
        mailbox_limiter: MailboxLimiter::new("peer-inbox", capacity),
        payload_max: 4 << 20,
        idle_timeout: Duration::from_secs(5),
        snapshot: receiver(&published),
        contact: Box::new(|_, _| {}),
        link_changed: Box::new(|_, _| {}),
        source_check: SourceCheck::Any,
        shutdown: ShutdownSignal::default(),
        streams: Streams::default(),
        rejections: Rejections::default(),
        client_api: std::sync::OnceLock::new(),
        rejoin: std::sync::OnceLock::new(),
        metrics_page: std::sync::OnceLock::new(),
    });
    server::serve(&api, callboard::http::server::BoundListener::plain(listener)).unwrap();
    let (unreachable, unreachable_reports) = unbounded_channel();
    let (rejected, removed) = unbounded_channel();
    let transfers: Arc<Mutex<Vec<_>>> = Arc::default();
    let limiter = MailboxLimiter::of_bytes("peer", 4096, WAITING_BYTES_MAX);
    let peers = Peers::new(PeersDeps {
        arbiter: actix::Arbiter::current(),
        published: Arc::clone(&published),
        mailbox_limiter: Arc::clone(&limiter),
        timeouts: TIMEOUTS,
        dialer: Dialer::with_system_roots(),
        reverse_streams,
        seed: id,
        unreachable: Arc::new(move |id| _ = unreachable.send(id)),
        link_changed: Arc::new(|_, _| {}),
        rejected_as_removed: Arc::new(move |id| _ = rejected.send(id)),
        send_snapshot: {
            let uploads = Arc::clone(&transfers);
            Box::new(move |_, _, _, cancelled| uploads.lock().unwrap().push(cancelled))
        },
    });
    TestMember {
        id: MemberId(id),
        published,
        api,
        address,
        received,
        leases,
        peers,
        limiter,
        unreachable_reports,
        removed,
        transfers,
    }
}

/// Returns a state from which the members `removed_ids` were removed.
fn state(addresses: &[(u64, SocketAddr)], removed_ids: &[u64]) -> State {
    let unused_address = "127.0.0.1:9".parse().unwrap();
    let removed = removed_ids.iter().map(|&id| (id, unused_address));
    let all: Vec<_> = addresses.iter().copied().chain(removed).collect();
    let mut state = State::new(members(&all));
    for (at, &id) in removed_ids.iter().enumerate() {
        let proposal = Proposal {
            id: ProposalId(1),
            member: MemberId(2),
            time: UnixNanos(1),
            command: Command::Members(MemberChange::Remove { id: MemberId(id) }),
        };
        state.apply(Index(at as u64 + 1), Term(1), Some(&proposal));
    }
    state
}

fn heartbeat(from: u64, to: u64, number: u64) -> Message {
    let mut message = Message { from, to, term: 5, commit: number, ..Message::default() };
    message.set_msg_type(MessageType::MsgHeartbeat);
    message
}

fn append(from: u64, to: u64, bytes: usize) -> Message {
    let mut message = Message { from, to, term: 5, index: 1, log_term: 1, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    let entry = Entry { term: 5, index: 2, data: vec![7; bytes].into(), ..Entry::default() };
    message.entries = vec![entry].into();
    message
}

/// Waits until the peer counts as connected in the published status.
async fn wait_until_connected(member: &TestMember, peer: u64) {
    let wait = async {
        loop {
            let peers = member.published.peers.load_full();
            if peers.get(&MemberId(peer)).is_some_and(|peer| peer.active_since().is_some()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await; // there is no notification to wait for
        }
    };
    timeout(TIMEOUT, wait).await.expect("the peer connects");
}

fn pair(capacity: usize) -> (TestMember, TestMember) {
    let (a, b) = (listener(None), listener(None));
    let addresses = [(1, a.local_addr().unwrap()), (2, b.local_addr().unwrap())];
    let mut a = start_member(1, a, &addresses, &[], capacity);
    let mut b = start_member(2, b, &addresses, &[], capacity);
    a.peers.members(&Membership::new(members(&addresses)));
    b.peers.members(&Membership::new(members(&addresses)));
    (a, b)
}

async fn raft_messages(member: &mut TestMember) -> Vec<Message> {
    match timeout(TIMEOUT, member.received.recv()).await.expect("a message").unwrap() {
        (_, InboundMessage::Raft(messages)) => messages,
        other => panic!("{other:?}"),
    }
}

#[actix::test]
async fn many_messages_arrive_in_order_in_both_directions() {
    const ROUNDS: u64 = 20_000;
    let (mut a, mut b) = pair(4096);
    wait_until_connected(&a, 2).await;
    wait_until_connected(&b, 1).await;
    let mut next = [0, 0];
    for round in 0..ROUNDS {
        let two =
            |from, to| vec![heartbeat(from, to, 2 * round), heartbeat(from, to, 2 * round + 1)];
        a.peers.send(MemberId(2), OutboundMessage::Raft(two(1, 2)));
        b.peers.send(MemberId(1), OutboundMessage::Raft(two(2, 1)));
        if round % 100 == 99 {
            for (at, member) in [&mut a, &mut b].into_iter().enumerate() {
                while next[at] < 2 * round + 2 {
                    for message in raft_messages(member).await {
                        assert_eq!(message.commit, next[at]);
                        next[at] += 1;
                    }
                }
            }
        }
    }
    assert_eq!(next, [2 * ROUNDS; 2]);
    let status = a.published.peers.load_full()[&MemberId(2)].clone();
    assert_eq!(status.sent_failures.load(Ordering::Relaxed), 0);
    assert!(status.round_trips().count >= 1);
    assert!(status.sent_bytes.load(Ordering::Relaxed) > 2 * ROUNDS);
    assert!(status.received_bytes.load(Ordering::Relaxed) > 2 * ROUNDS);
}

#[actix::test]
async fn lease_requests_and_responses_reach_the_other_member() {
    let (mut a, mut b) = pair(4096);
    wait_until_connected(&a, 2).await;
    wait_until_connected(&b, 1).await;
    let requests = vec![LeaseRequest::Renew(LeaseId(7)), LeaseRequest::TimeToLive(LeaseId(-8))];
    let batch = LeaseRequestBatch { number: 9, requests };
    a.peers.send(MemberId(2), OutboundMessage::LeaseRequests(batch));
    let (from, responses) = timeout(TIMEOUT, b.leases.recv()).await.unwrap().unwrap();
    assert_eq!(from, MemberId(1));
    b.peers.send(MemberId(1), responses);
    let (from, responses) = timeout(TIMEOUT, a.leases.recv()).await.unwrap().unwrap();
    let OutboundMessage::LeaseResponses(responses) = responses else { panic!("{responses:?}") };
    let expected = LeaseResponseBatch { number: 9, states: vec![LeaseState::NotFound; 2] };
    assert_eq!((from, responses), (MemberId(2), expected));
}

#[actix::test]
async fn a_restarted_peer_is_connected_again() {
    let (mut a, b) = pair(4096);
    wait_until_connected(&a, 2).await;
    let TestMember { address, api, peers, .. } = b;
    drop(peers);
    api.shutdown.trigger();
    assert_eq!(timeout(TIMEOUT, a.unreachable_reports.recv()).await.unwrap(), Some(MemberId(2)));
    a.peers.send(MemberId(2), OutboundMessage::Raft(vec![heartbeat(1, 2, 1)])); // dropped without blocking
    let addresses = [(1, a.address), (2, address)];
    let again = loop {
        match TcpListener::bind(address) {
            Ok(listener) => break listener,
            Err(_) => tokio::time::sleep(Duration::from_millis(5)).await, // the old listener is still closing
        }
    };
    let mut b = start_member(2, again, &addresses, &[], 4096);
    wait_until_connected(&a, 2).await;
    a.peers.send(MemberId(2), OutboundMessage::Raft(vec![heartbeat(1, 2, 7)]));
    assert_eq!(raft_messages(&mut b).await[0].commit, 7);
}

/// Sends the handshake of a peer stream and returns the start of the response and the socket.
async fn send_handshake(address: SocketAddr, hello: &Hello) -> (String, TcpStream) {
    send_handshake_to(address, "/raft/stream", hello).await
}

async fn send_handshake_to(address: SocketAddr, path: &str, hello: &Hello) -> (String, TcpStream) {
    let mut tcp = TcpStream::connect(address).await.unwrap();
    let mut head = format!(
        "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: callboard-peer\r\n",
    );
    for (name, value) in hello.headers() {
        head.extend([name, ": ", &value, "\r\n"]);
    }
    tcp.write_all((head + "\r\n").as_bytes()).await.unwrap();
    let mut read = Vec::new();
    while !read.windows(4).any(|window| window == b"\r\n\r\n") {
        let count = timeout(TIMEOUT, tcp.read_buf(&mut read)).await.unwrap().unwrap();
        assert_ne!(count, 0, "closed");
    }
    (String::from_utf8_lossy(&read).into_owned(), tcp)
}

fn hello(from: u64, to: u64) -> Hello {
    Hello {
        introduction: Introduction::default(),
        cluster: CLUSTER,
        from: MemberId(from),
        to: MemberId(to),
        protocol: PROTOCOL,
        server_version: "0".to_owned(),
        store_bytes_max: None,
        memory_bytes: None,
        peer_urls: Vec::new(),
    }
}

#[actix::test]
async fn handshakes_of_unknown_members_are_rejected() {
    let own = listener(None);
    let addresses = [(1, "127.0.0.1:1".parse().unwrap()), (2, own.local_addr().unwrap())];
    let member = start_member(2, own, &addresses, &[9], 4096);
    for (hello, status) in [
        (hello(1, 2), 101),
        (Hello { cluster: ClusterId(7), ..hello(1, 2) }, 412),
        (hello(1, 3), 412),
        (Hello { protocol: 99, ..hello(1, 2) }, 412),
        (hello(5, 2), 403),
        (hello(2, 2), 403),
        (hello(9, 2), 410),
    ] {
        let (head, _tcp) = send_handshake(member.address, &hello).await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{hello:?}: {head}");
    }
    assert_eq!(member.id, MemberId(2));
}

#[actix::test]
async fn a_removed_member_learns_that_it_was_removed() {
    let (a, b) = (listener(None), listener(None));
    let addresses = [(1, a.local_addr().unwrap()), (2, b.local_addr().unwrap())];
    let mut a = start_member(1, a, &addresses, &[], 4096);
    let _b = start_member(2, b, &addresses[1..], &[1], 4096);
    a.peers.members(&Membership::new(members(&addresses)));
    assert_eq!(timeout(TIMEOUT, a.removed.recv()).await.unwrap(), Some(MemberId(2)));
}

#[actix::test]
async fn invalid_frames_close_only_their_own_stream() {
    let addresses = [(1, "127.0.0.1:1".parse().unwrap()), (3, "127.0.0.1:2".parse().unwrap())];
    let own = listener(None);
    let all = [addresses[0], (2, own.local_addr().unwrap()), addresses[1]];
    let mut member = start_member(2, own, &all, &[], 4096);
    let (_, mut other) = send_handshake(member.address, &hello(3, 2)).await;
    let frame = |message: Message| {
        let mut out = Vec::new();
        wire::encode_raft(&[message], &mut out);
        out
    };
    let mut huge = frame(heartbeat(1, 2, 1));
    huge[..4].copy_from_slice(&[0xff; 4]);
    let mut flipped = frame(heartbeat(1, 2, 1));
    *flipped.last_mut().unwrap() ^= 1;
    let mut propose = heartbeat(1, 2, 1);
    propose.set_msg_type(MessageType::MsgPropose);
    let mut pong = Vec::new();
    wire::encode(&PeerFrame::Pong { nonce: 1 }, &mut pong);
    for (what, bytes) in [
        ("garbage", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n and so on and on".to_vec()),
        ("huge length", huge),
        ("flipped bit", flipped),
        ("of another member", frame(heartbeat(3, 2, 1))),
        ("to another member", frame(heartbeat(1, 3, 1))),
        ("a proposal of the crate's", frame(propose)),
        ("an answer to nothing", pong),
    ] {
        let (head, mut tcp) = send_handshake(member.address, &hello(1, 2)).await;
        assert!(head.starts_with("HTTP/1.1 101 "), "{what}: {head}");
        tcp.write_all(&bytes).await.unwrap();
        let closed = timeout(TIMEOUT, tcp.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "{what}: the stream is not closed");
    }
    // Half a frame, then the end of the stream.
    let (_, mut incomplete) = send_handshake(member.address, &hello(1, 2)).await;
    incomplete.write_all(&frame(heartbeat(1, 2, 1))[..9]).await.unwrap();
    incomplete.shutdown().await.unwrap();
    assert!(timeout(TIMEOUT, incomplete.read_to_end(&mut Vec::new())).await.is_ok());
    other.write_all(&frame(heartbeat(3, 2, 42))).await.unwrap();
    let (from, message) = timeout(TIMEOUT, member.received.recv()).await.unwrap().unwrap();
    assert!(matches!(&message, InboundMessage::Raft(m) if m[0].commit == 42), "{message:?}");
    assert_eq!(from, MemberId(3));
}

#[actix::test]
async fn a_new_stream_replaces_the_previous_one() {
    let (mut a, b) = pair(4096);
    wait_until_connected(&a, 2).await;
    let (_, mut second) = send_handshake(b.address, &hello(1, 2)).await;
    assert_eq!(timeout(TIMEOUT, a.unreachable_reports.recv()).await.unwrap(), Some(MemberId(2)));
    // The first member connects again, which in turn closes this stream.
    assert!(timeout(TIMEOUT, second.read_to_end(&mut Vec::new())).await.is_ok());
    wait_until_connected(&a, 2).await;
}

#[actix::test]
async fn a_full_inbox_drops_messages_but_keeps_reading() {
    let (mut a, b) = pair(3); // the recorder never frees a permit
    wait_until_connected(&a, 2).await;
    let round_trips = || a.published.peers.load_full()[&MemberId(2)].round_trips().count;
    let before = round_trips();
    for number in 0..1000 {
        a.peers.send(MemberId(2), OutboundMessage::Raft(vec![heartbeat(1, 2, number)]));
        tokio::task::yield_now().await;
    }
    let forward = Forward { term: Term(5), ..Forward::default() };
    a.peers.send(MemberId(2), OutboundMessage::Forward(forward));
    let two_pings = async {
        while round_trips() < before + 2 {
            tokio::time::sleep(Duration::from_millis(5)).await; // there is no notification to wait for
        }
    };
    timeout(TIMEOUT, two_pings).await.expect("pings after the dropped messages get responses");
    // The forward has its own reservation, unless the sender has dropped it.
    assert!(matches!(b.api.mailbox_limiter.depth(), 3 | 4));
    assert!(b.api.mailbox_limiter.rejected() > 0);
}

#[actix::test]
async fn a_peer_that_does_not_read_does_not_block_others() {
    // Completes the handshake and then stops reading.
    let stalled_peer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = listener(None);
    let addresses = [(1, own.local_addr().unwrap()), (2, stalled_peer.local_addr().unwrap())];
    let mut a = start_member(1, own, &addresses, &[], 4096);
    a.peers.members(&Membership::new(members(&addresses)));
    let (mut tcp, _) = timeout(TIMEOUT, stalled_peer.accept()).await.unwrap().unwrap();
    assert_ne!(tcp.read(&mut [0; 4096]).await.unwrap(), 0);
    let response = b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: callboard-peer\r\n\r\n";
    tcp.write_all(response).await.unwrap();
    tcp.read_exact(&mut [0; 1]).await.unwrap(); // the stream is established
    while a.unreachable_reports.try_recv().is_ok() {} // reports from before
    // Far more than the socket buffers and the send buffer can hold.
    for _ in 0..200 {
        a.peers.send(MemberId(2), OutboundMessage::Raft(vec![append(1, 2, 1 << 20)]));
        tokio::task::yield_now().await;
    }
    assert_eq!(timeout(TIMEOUT, a.unreachable_reports.recv()).await.unwrap(), Some(MemberId(2)));
    let status = a.published.peers.load_full()[&MemberId(2)].clone();
    assert!(status.sent_failures.load(Ordering::Relaxed) > 0);
    // The connection is closed after a while, and dialled again.
    timeout(TIMEOUT, stalled_peer.accept()).await.expect("a new connection").unwrap();
}

#[actix::test]
async fn the_peer_port_serves_its_http_routes() {
    let member = start_member(2, listener(None), &[(2, "127.0.0.1:1".parse().unwrap())], &[], 4096);
    for (path, status, part) in [
        ("/version", 200, "etcdserver"),
        ("/members", 200, r#"[{"id":2,"peerURLs":["http://127.0.0.1:1"],"name":"n2","#),
        ("/raft/probing", 200, r#"{"Health":true,"Now":""#),
        ("/raft/snapshot", 404, "404 page not found"),
        ("/v2/keys", 404, "404 page not found"),
        ("/raft/stream", 426, "callboard-peer"),
    ] {
        let mut tcp = TcpStream::connect(member.address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        tcp.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        timeout(TIMEOUT, tcp.read_to_end(&mut response)).await.unwrap().unwrap();
        let response = String::from_utf8_lossy(&response);
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {response}");
        assert!(response.contains(part), "{path}: {response}");
        if path == "/members" {
            assert!(response.to_lowercase().contains("x-etcd-cluster-id: c1\r\n"), "{response}");
        }
    }
}

/// Creates the receiver for snapshots, which these tests do not use.
fn receiver(published: &Arc<PublishedState>) -> SnapshotReceiverHandle {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let wiring = receiver::SnapshotReceiverDeps {
        restart: Box::new(|| ()),
        uploads: SnapshotUpload::new(SnapshotDir::new(disk, Path::new("/snap")), CLUSTER),
        published: Arc::clone(published),
        raft_node: Arrivals(tokio::sync::mpsc::unbounded_channel().0).start().recipient(),
    };
    receiver::spawn(wiring).unwrap().0
}

/// A server that is no member may listen at a peer's address. Its "410 Gone" must not make a member
/// shut down.
#[actix::test]
async fn a_410_response_of_another_server_is_ignored() {
    let other_server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = listener(None);
    let addresses = [(1, own.local_addr().unwrap()), (2, other_server.local_addr().unwrap())];
    let mut a = start_member(1, own, &addresses, &[], 4096);
    a.peers.members(&Membership::new(members(&addresses)));
    let mut attempts = 0;
    while attempts < 3 {
        let (mut tcp, _) = timeout(TIMEOUT, other_server.accept()).await.unwrap().unwrap();
        _ = tcp.read(&mut [0; 4096]).await;
        _ = tcp.write_all(b"HTTP/1.1 410 Gone\r\nContent-Length: 0\r\n\r\n").await;
        attempts += 1; // another attempt shows that the member still runs
    }
    assert!(a.removed.try_recv().is_err());
}

#[actix::test]
async fn snapshots_to_a_removed_peer_are_cancelled() {
    let unused_address = "127.0.0.1:9".parse().unwrap();
    let addresses = [(1, unused_address), (2, unused_address), (3, unused_address)];
    let mut a = start_member(1, listener(None), &addresses, &[], 4096);
    a.peers.members(&Membership::new(members(&addresses)));
    for to in [2, 3] {
        a.peers.send(MemberId(to), OutboundMessage::Snapshot(append(1, to, 0)));
    }
    let mut transfers = std::mem::take(&mut *a.transfers.lock().unwrap());
    a.peers.members(&Membership::new(members(&addresses[..2])));
    let results = transfers.iter_mut().map(|t| t.try_recv().unwrap_err());
    assert_eq!(results.collect::<Vec<_>>(), [TryRecvError::Empty, TryRecvError::Closed]);
}

/// Messages that wait for a peer are limited in bytes as well as in number; further ones are
/// dropped.
#[actix::test]
async fn waiting_messages_are_limited_in_bytes() {
    let unused_address = "127.0.0.1:9".parse().unwrap();
    let addresses = [(1, unused_address), (2, unused_address)];
    let mut a = start_member(1, listener(None), &addresses, &[], 4096);
    a.peers.members(&Membership::new(members(&addresses)));
    // The peer's task cannot run until this test awaits something.
    let megabytes = WAITING_BYTES_MAX >> 20;
    for sent in 0..2 * megabytes {
        a.peers.send(MemberId(2), OutboundMessage::Raft(vec![append(1, 2, 1 << 20)]));
        let waiting = a.limiter.bytes().unwrap();
        assert!(waiting <= WAITING_BYTES_MAX && a.limiter.depth() <= sent + 1);
    }
    assert!(a.limiter.depth() < megabytes && a.limiter.depth() > megabytes - 2, "{:?}", a.limiter);
    let unreachable_reports = timeout(TIMEOUT, a.unreachable_reports.recv()).await.unwrap();
    assert_eq!(unreachable_reports, Some(MemberId(2)), "the dropped messages are reported");
}
