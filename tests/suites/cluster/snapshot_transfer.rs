//! Sends snapshot files of some 30 MB from one member to another over real sockets, through a proxy
//! that counts bytes, cuts connections and changes bytes.

use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::Actor;
use callboard::actors::peer::UploadOutcome;
use callboard::actors::peer::snapshot_sender::{SnapshotSender, SnapshotSenderDeps, UploadConfig};
use callboard::actors::snapshotter::driver::metadata_of;
use callboard::actors::snapshotter::{SnapshotArrived, receiver, upload::SnapshotUpload};
use callboard::command::{Command, Proposal, ProposalId, V2Command, V2Op, V2Write};
use callboard::http::peer::snapshot::handle;
use callboard::published::Obstacles;
use callboard::published::{MemberIdentity, PublishedState};
use callboard::storage::disk::{Disk, RealDisk};
use callboard::storage::mvcc::{Member, State, codec};
use callboard::storage::snapshot::SnapshotDir;
use callboard::storage::state_file;
use callboard::tls::Dialer;
use callboard::types::{ClusterId, Index, MemberId, Term, UnixNanos};
use callboard::wire::Hello;

use callboard::wire::hello::PROTOCOL;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use raft::eraftpb::{Message, MessageType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};

const CLUSTER: ClusterId = ClusterId(7);
const FROM: MemberId = MemberId(1);
const TO: MemberId = MemberId(2);
const SOCKET_BYTES: u32 = 64 << 10;

/// Returns the state after `index` writes of 64 KiB.
fn state(index: u64) -> State {
    let member = |id| Member { id, ..Member::default() };
    let mut state = State::new(vec![member(FROM), member(TO)]);
    for at in 1..=index {
        let write = V2Write { value: vec![at as u8; 64 << 10].into(), ..V2Write::default() };
        let command = Command::V2(V2Command {
            path: format!("/k{at}").into(),
            op: V2Op::Set(write),
            caller: None,
        });
        let proposal = Proposal { id: ProposalId(at), member: FROM, time: UnixNanos(at), command };
        state.apply(Index(at), Term(2), Some(&proposal));
    }
    state
}

/// Sender and receiver, each with its own directory.
struct TestUpload {
    dir: tempfile::TempDir,
    sender: SnapshotSender,
    sent: mpsc::UnboundedReceiver<(MemberId, UploadOutcome)>,
    arrived: mpsc::UnboundedReceiver<(Message, State)>,
    address: std::net::SocketAddr,
    published: Arc<PublishedState>,
}

fn folder(dir: &tempfile::TempDir, name: &str) -> SnapshotDir {
    let path = dir.path().join(name);
    RealDisk.create_dir(&path).unwrap();
    SnapshotDir::new(Arc::new(RealDisk), &path)
}

/// Writes a snapshot into the sender's directory. Returns the Raft message for it and the file
/// length.
fn write_snapshot(dir: &tempfile::TempDir, state: &State, cluster: ClusterId) -> (Message, u64) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let meta = state_file::meta_of(state, cluster, FROM);
    let len = state_file::save(&disk, folder(dir, "from").path(), &meta, state).unwrap();
    let mut message = Message { from: FROM.0, to: TO.0, term: 3, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    message.mut_snapshot().set_metadata(metadata_of(&meta));
    (message, len)
}

fn upload_config() -> UploadConfig {
    UploadConfig {
        retry_delay: Duration::from_millis(10),
        stall_timeout: Duration::from_secs(5),
        deadline: Duration::from_secs(60),
        ..UploadConfig::default()
    }
}

/// Stands in for RaftNode, and passes on the snapshots that arrive.
pub struct Arrivals(pub mpsc::UnboundedSender<(Message, State)>);

impl Actor for Arrivals {
    type Context = actix::Context<Self>;
}

impl actix::Handler<SnapshotArrived> for Arrivals {
    type Result = ();

    fn handle(&mut self, arrived: SnapshotArrived, _: &mut Self::Context) {
        self.0.send((arrived.message, arrived.state)).unwrap();
    }
}

/// Starts both. Must be called within a `LocalSet`.
fn start_upload_test(config: UploadConfig) -> TestUpload {
    let dir = tempfile::tempdir().unwrap();
    let identity = MemberIdentity { cluster_id: CLUSTER, member_id: TO, name: String::new() };
    let published = PublishedState::new(identity, state(0));
    let (arrived_sender, arrived) = mpsc::unbounded_channel();
    let (receiver, _thread) = receiver::spawn(receiver::SnapshotReceiverDeps {
        restart: Box::new(|| ()),
        uploads: SnapshotUpload::new(folder(&dir, "to"), CLUSTER),
        published: Arc::clone(&published),
        raft_node: Arrivals(arrived_sender).start().recipient(),
    })
    .unwrap();
    // Each disconnect loses the data in the socket buffers. With large buffers, a slow receiver
    // would appear to start over.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(SOCKET_BYTES).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(16).unwrap();
    let address = listener.local_addr().unwrap();
    tokio::task::spawn_local(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let receiver = receiver.clone();
            tokio::task::spawn_local(async move {
                let serve = service_fn(async |request: hyper::Request<_>| {
                    let hello = Hello::parse(|name| request.headers().get(name)?.to_str().ok());
                    Ok::<_, !>(
                        handle(&receiver, &Obstacles::default(), hello.unwrap(), request).await,
                    )
                });
                _ = http1::Builder::new().serve_connection(TokioIo::new(stream), serve).await;
            });
        }
    });
    let (report, sent) = mpsc::unbounded_channel();
    let hello = move |to| Hello {
        cluster: CLUSTER,
        from: FROM,
        to,
        protocol: PROTOCOL,
        server_version: String::new(),
        store_bytes_max: None,
        memory_bytes: None,
        peer_urls: Vec::new(),
        introduction: <_>::default(),
    };
    let sender = SnapshotSender::new(SnapshotSenderDeps {
        dir: folder(&dir, "from"),
        dialer: Dialer::with_system_roots(),
        hello: Box::new(hello),
        sent: Box::new(move |to, outcome| _ = report.send((to, outcome))),
        progress: Box::new(|_, _| {}),
        config,
        bytes_read: AtomicU64::new(0),
    });
    TestUpload { dir, sender, sent, arrived, address, published }
}

/// What the proxy does to a connection.
#[derive(Clone, Copy)]
enum ConnectionFault {
    /// Closes it after this many bytes from the sender.
    Cut(u64),
    /// Changes the byte at this offset.
    Flip(u64),
}

/// Forwards connections and applies one fault to each of the first connections that carry a file.
/// Returns the proxy's URL and the number of bytes received from the sender.
async fn proxy(to: std::net::SocketAddr, faults: Vec<ConnectionFault>) -> (String, Arc<AtomicU64>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let count = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&count);
    let plan = Arc::new((AtomicUsize::new(0), faults));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_send_buffer_size(SOCKET_BYTES).unwrap();
            let server = socket.connect(to).await.unwrap();
            tokio::spawn(forward(client, server, Arc::clone(&counted), Arc::clone(&plan)));
        }
    });
    (url, count)
}

async fn forward(
    client: TcpStream,
    server: TcpStream,
    count: Arc<AtomicU64>,
    plan: Arc<(AtomicUsize, Vec<ConnectionFault>)>,
) {
    const STATUS_REQUEST_MAX: u64 = 2000;
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    let back = tokio::spawn(async move {
        _ = tokio::io::copy(&mut from_server, &mut to_client).await;
    });
    let (mut buffer, mut offset, mut fault) = (vec![0; 16 << 10], 0, None);
    while let Ok(read @ 1..) = from_client.read(&mut buffer).await {
        if offset + read as u64 > STATUS_REQUEST_MAX && fault.is_none() {
            fault = Some(plan.1.get(plan.0.fetch_add(1, Ordering::Relaxed)).copied());
        }
        let mut bytes = &mut buffer[..read];
        match fault.flatten() {
            Some(ConnectionFault::Cut(at)) if offset + read as u64 >= at => {
                bytes = &mut bytes[..at.saturating_sub(offset) as usize];
                count.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                _ = to_server.write_all(bytes).await;
                back.abort();
                return;
            }
            Some(ConnectionFault::Flip(at)) if (offset..offset + read as u64).contains(&at) => {
                bytes[(at - offset) as usize] ^= 1;
            }
            _ => {}
        }
        offset += read as u64;
        count.fetch_add(read as u64, Ordering::Relaxed);
        if to_server.write_all(bytes).await.is_err() {
            break;
        }
    }
    drop(to_server);
    _ = back.await;
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        tokio::time::timeout(Duration::from_secs(120), test).await.expect("no timeout");
    });
}

#[test]
fn an_interrupted_upload_continues_where_it_stopped() {
    run(async {
        let mut upload = start_upload_test(upload_config());
        let state_to_send = state(500);
        let (message, len) = write_snapshot(&upload.dir, &state_to_send, CLUSTER);
        assert!(len > 30_000_000, "{len}");
        let cuts = [2500, 300_000, 5_000_000, 10_000_001, 1_000_000].map(ConnectionFault::Cut);
        let (url, count) = proxy(upload.address, cuts.to_vec()).await;
        upload.sender.send(TO, vec![url], message.clone());
        // Retention may delete the file while it is sent: the open file is enough.
        while upload.sender.deps().bytes_read.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        let name = folder(&upload.dir, "from").list().unwrap()[0];
        RealDisk.remove(&name.path(folder(&upload.dir, "from").path())).unwrap();
        assert_eq!(upload.sent.recv().await, Some((TO, UploadOutcome::Delivered)));
        let (received, state) = upload.arrived.recv().await.unwrap();
        assert_eq!(received, message);
        assert_eq!(codec::digest(&state), codec::digest(&state_to_send));
        let names = folder(&upload.dir, "to").list().unwrap();
        assert_eq!(names.len(), 1);
        // A cut may cost only what was in transit: one chunk and the socket buffers.
        let count = count.load(Ordering::Relaxed);
        let sent_twice = count - len;
        assert!(sent_twice < 5 * 1_000_000, "{sent_twice} bytes were sent twice");
        assert!(upload.sent.try_recv().is_err(), "reported once");
        // Nothing is sent to a member that has already applied this state.
        write_snapshot(&upload.dir, &state_to_send, CLUSTER);
        let (url, count) = proxy(upload.address, Vec::new()).await;
        upload.published.state.store(Arc::new(state_to_send));
        upload.sender.send(TO, vec![url], message);
        assert_eq!(upload.sent.recv().await, Some((TO, UploadOutcome::Delivered)));
        assert!(count.load(Ordering::Relaxed) < 2000);
        assert!(upload.arrived.try_recv().is_err());
    });
}

#[test]
fn a_corrupt_chunk_is_rejected_and_sent_again() {
    run(async {
        let mut upload = start_upload_test(upload_config());
        let state_to_send = state(100);
        let (message, len) = write_snapshot(&upload.dir, &state_to_send, CLUSTER);
        let (url, count) = proxy(upload.address, vec![ConnectionFault::Flip(3_000_000)]).await;
        upload.sender.send(TO, vec![url], message);
        assert_eq!(upload.sent.recv().await, Some((TO, UploadOutcome::Delivered)));
        let (_, state) = upload.arrived.recv().await.unwrap();
        assert_eq!(codec::digest(&state), codec::digest(&state_to_send));
        assert!(
            count.load(Ordering::Relaxed) < len + 5_500_000,
            "the chunks before the changed byte were kept"
        );
    });
}

#[test]
fn a_snapshot_of_another_cluster_is_rejected() {
    run(async {
        let mut upload = start_upload_test(upload_config());
        let (message, _) = write_snapshot(&upload.dir, &state(3), ClusterId(8));
        upload.sender.send(TO, vec![format!("http://{}", upload.address)], message);
        assert_eq!(upload.sent.recv().await, Some((TO, UploadOutcome::Invalid(Index(3)))));
        assert!(upload.arrived.try_recv().is_err());
        assert_eq!(RealDisk.list(&upload.dir.path().join("to")).unwrap(), [""; 0]);
    });
}

#[test]
fn a_missing_file_or_unreachable_peer_is_reported_once() {
    run(async {
        let config = UploadConfig { attempts: 2, ..upload_config() };
        let mut upload = start_upload_test(config);
        let (message, _) = write_snapshot(&upload.dir, &state(3), CLUSTER);
        let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", nobody.local_addr().unwrap());
        drop(nobody);
        for (name, urls) in [("nobody", vec![url]), ("no URL", vec![])] {
            upload.sender.send(TO, urls, message.clone());
            assert_eq!(upload.sent.recv().await, Some((TO, UploadOutcome::Failed)), "{name}");
        }
        let mut missing = message;
        missing.mut_snapshot().mut_metadata().index = 4;
        upload.sender.send(TO, vec![format!("http://{}", upload.address)], missing);
        assert_eq!(upload.sent.recv().await, Some((TO, UploadOutcome::Invalid(Index(4)))));
        assert!(upload.sent.try_recv().is_err());
    });
}

#[test]
fn the_second_url_is_tried_after_any_error() {
    run(async {
        let mut upload = start_upload_test(upload_config());
        let (message, _) = write_snapshot(&upload.dir, &state(3), CLUSTER);
        let urls = vec!["ftp://first".to_owned(), format!("http://{}", upload.address)];
        upload.sender.send(TO, urls, message);
        assert_eq!(upload.sent.recv().await, Some((TO, UploadOutcome::Delivered)));
    });
}

#[test]
fn concurrent_uploads_are_all_reported() {
    run(async {
        let mut upload = start_upload_test(upload_config());
        let (older, _) = write_snapshot(&upload.dir, &state(50), CLUSTER);
        let state_to_send = state(100);
        let (newer, _) = write_snapshot(&upload.dir, &state_to_send, CLUSTER);
        let url = vec![format!("http://{}", upload.address)];
        for message in [&older, &newer, &newer] {
            upload.sender.send(TO, url.clone(), message.clone());
        }
        let mut arrived = 0;
        for _ in 0..3 {
            arrived += usize::from(upload.sent.recv().await.unwrap().1 == UploadOutcome::Delivered);
        }
        assert!(arrived >= 1);
        let mut newest = 0;
        while let Ok((message, state)) = upload.arrived.try_recv() {
            newest = newest.max(state.applied_index.0);
            assert_eq!(message.get_snapshot().get_metadata().index, state.applied_index.0);
        }
        assert_eq!(newest, 100);
    });
}

/// A peer that reports offset 0 and then reads nothing. Returns its URL and its connections.
async fn start_stalled_peer() -> (String, Arc<Mutex<Vec<TcpStream>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let connections = Arc::new(Mutex::new(Vec::new()));
    let accepted = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = [0; 4];
            stream.read_exact(&mut head).await.unwrap();
            if &head == b"GET " {
                let response = "HTTP/1.1 200 OK\r\nx-callboard-snapshot-offset: 0\r\n\
                              content-length: 0\r\n\r\n";
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            accepted.lock().unwrap().push(stream);
        }
    });
    (url, connections)
}

#[test]
fn a_cancelled_upload_stops_immediately() {
    run(async {
        let mut upload = start_upload_test(upload_config());
        let (message, _) = write_snapshot(&upload.dir, &state(500), CLUSTER);
        let (url, connections) = start_stalled_peer().await;
        let (cancel, wanted) = oneshot::channel();
        let sender = upload.sender.clone();
        let sending = tokio::spawn(async move {
            sender.send_while(TO, vec![url], message, wanted).await;
        });
        while connections.lock().unwrap().len() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await; // the second connection carries the file
        }
        assert!(upload.sent.try_recv().is_err(), "the upload is still running");
        drop(cancel);
        // The sender stops without waiting for `stall_timeout`, and the peer sees the connection
        // close.
        let received = tokio::time::timeout(upload_config().stall_timeout / 2, upload.sent.recv());
        assert_eq!(received.await.expect("without delay"), Some((TO, UploadOutcome::Failed)));
        sending.await.unwrap();
        let mut stream = connections.lock().unwrap().pop().unwrap();
        let mut rest = Vec::new();
        _ = stream.read_to_end(&mut rest).await; // or a reset
    });
}

/// For a peer that does not read, the sender reads only as much of the file as fits into the
/// sockets and its few chunks.
#[test]
fn an_upload_to_a_stalled_peer_uses_little_memory() {
    run(async {
        let config =
            UploadConfig { attempts: 1, stall_timeout: Duration::from_secs(1), ..upload_config() };
        let mut upload = start_upload_test(config);
        let (message, len) = write_snapshot(&upload.dir, &state(500), CLUSTER);
        let (url, connections) = start_stalled_peer().await;
        upload.sender.send(TO, vec![url], message);
        assert_eq!(upload.sent.recv().await, Some((TO, UploadOutcome::Failed)));
        let read = upload.sender.deps().bytes_read.load(Ordering::Relaxed);
        assert!(read > 0 && read < 12 << 20 && read < len, "{read} bytes of {len}");
        assert_eq!(connections.lock().unwrap().len(), 2);
        assert!(Path::new(upload.dir.path()).exists());
    });
}
