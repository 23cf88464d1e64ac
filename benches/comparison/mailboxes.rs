//! Gives each mailbox a workload that could fill it, at a small size, the default and a large size.

use std::{
    cell::Cell,
    fs,
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use bytes::Bytes;
use callboard::http::v3::pb::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RecordType},
};
use test_support::{
    process::{Process, free_addr},
    programs::require,
};
use tokio::{
    net::UdpSocket,
    task::JoinSet,
    time::{interval, sleep, timeout},
};

use super::{
    Bench, KEYS,
    grpc::Channel,
    v3::{self, key},
};
use crate::support::{
    is_wanted, now,
    server::{Program, Server},
    stats::percentile,
};

/// The connections that the requests of a workload share.
const CONNECTIONS: usize = 100;

/// The latency of each request, or `None` if it was rejected.
type Outcomes = Vec<Option<Duration>>;

/// Runs the workloads that are selected.
pub async fn run(bench: &mut Bench) {
    measure(bench, "raft-node", [256, 4096, 16_384], 1, writes_behind_a_delete).await;
    measure(bench, "apply", [64, 16_384, 65_536], 1, writes_behind_a_delete).await;
    measure(bench, "wal-writer", [4, 64, 1024], 1, writes_to_a_slow_disk).await;
    measure(bench, "store", [4, 4096, 16_384], 1, reconnecting_watchers).await;
    measure(bench, "snapshotter", [1, 8, 64], 1, async |server| writes(server, 64).await).await;
    let through_follower = async |leader: &Server| writes(&leader.followers()[0], 1000).await;
    measure(bench, "peer", [2, 4096, 16_384], 3, through_follower).await;
    measure(bench, "peer-inbox", [2, 256, 4096], 3, through_follower).await;
    measure(bench, "watch", [8, 128, 8192], 1, watched_import).await;
    measure(bench, "large-reads", [64, 16_384, 65_536], 1, lists).await;
    let address = free_addr();
    let queries = async |_: &Server| dns_queries(address).await;
    measure_with(bench, "dns", [64, 1024, 8192], 1, &format!("--listen-dns={address}"), queries)
        .await;
}

async fn measure(
    bench: &mut Bench,
    mailbox: &str,
    sizes: [usize; 3],
    members: usize,
    workload: impl AsyncFn(&Server) -> Outcomes,
) {
    // Snapshots are otherwise too rare to meet each other.
    let flag = if mailbox == "snapshotter" { "--snapshot-wal-bytes-min=1MiB" } else { "" };
    measure_with(bench, mailbox, sizes, members, flag, workload).await;
}

async fn measure_with(
    bench: &mut Bench,
    mailbox: &str,
    sizes: [usize; 3],
    members: usize,
    flag: &str,
    workload: impl AsyncFn(&Server) -> Outcomes,
) {
    for size in sizes.into_iter().filter(|_| is_wanted(&format!("mailboxes-{mailbox}"))) {
        let flags = format!("--mailbox-{mailbox}={size} {flag}");
        let flags: Vec<_> = flags.split_whitespace().map(str::to_owned).collect();
        let server = Server::start_cluster(&Program::callboard(), &bench.parent, members, &flags);
        let outcomes = workload(&server).await;
        let mut micros: Vec<_> =
            outcomes.iter().flatten().map(|it| it.as_micros() as u32).collect();
        micros.sort_unstable();
        let millis = |permille| f64::from(percentile(&micros, permille)) / 1e3;
        let all = || server.followers().iter().chain([&server]);
        let highest = |name| {
            let name = format!("callboard_mailbox_{name}{{mailbox=\"{mailbox}\"}}");
            all().map(|member| member.metric(&name)).fold(0.0, f64::max)
        };
        let figures = [
            100.0 * (outcomes.len() - micros.len()) as f64 / outcomes.len() as f64,
            millis(500),
            millis(990),
            highest("peak"),
            highest("overflows_total"),
            all().map(Server::peak_resident).max().unwrap_or(0) as f64 / 1e6,
        ];
        bench.results.add_mailbox(&format!("`{mailbox}` = {size}"), figures);
    }
}

async fn connect(server: &Server) -> Vec<Channel> {
    join_all((0..CONNECTIONS).map(|_| Channel::open(server.address()))).await
}

/// Returns the latency of a call, or `None` if the server was overloaded.
async fn timed<T>(call: impl Future<Output = Result<T, String>>) -> Option<Duration> {
    let started = now();
    match call.await {
        Ok(_) => Some(started.elapsed()),
        Err(error) if error.contains("too many requests") || error.contains("timed out") => None,
        Err(error) => panic!("an incorrect response: {error}"),
    }
}

async fn put(channel: Channel, number: usize) -> Option<Duration> {
    let request = PutRequest { key: key(number), value: v3::VALUE, ..PutRequest::default() };
    timed(channel.call::<PutResponse>(v3::PUT, &request)).await
}

/// Runs `count` requests at the same time.
async fn burst<F: Future<Output = Option<Duration>> + 'static>(
    channels: &[Channel],
    count: usize,
    request: impl Fn(Channel, usize) -> F,
) -> Outcomes {
    let mut requests = JoinSet::new();
    for number in 0..count {
        requests.spawn_local(request(channels[number % channels.len()].clone(), number));
    }
    requests.join_all().await
}

/// Sends 30,000 puts from `clients` that each wait for their response.
async fn writes(server: &Server, clients: usize) -> Outcomes {
    let channels = connect(server).await;
    let puts = (0..30_000).map(|number| put(channels[number % CONNECTIONS].clone(), number % KEYS));
    futures_util::stream::iter(puts).buffer_unordered(clients).collect().await
}

/// 12,000 clients write at once, while the member is busy deleting a folder of 300,000 keys.
async fn writes_behind_a_delete(server: &Server) -> Outcomes {
    let folder = 1_000_000..1_300_000;
    v3::fill(server, folder.clone()).await;
    let (channels, other) = (connect(server).await, Channel::open(server.address()).await);
    let (key, range_end) = (key(folder.start), key(folder.end));
    let request = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
    let delete = other.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", &request);
    let (deleted, outcomes) = tokio::join!(delete, async {
        sleep(Duration::from_millis(10)).await;
        burst(&channels, 12_000, put).await
    });
    assert_eq!(deleted.expect("a delete").deleted as usize, folder.len());
    outcomes
}

/// Independent clients write 4,000 times a second, and each sync takes 100 ms longer.
async fn writes_to_a_slow_disk(server: &Server) -> Outcomes {
    let _tracer = delay_syncs(server, "100ms");
    let channels = connect(server).await;
    let (mut puts, mut ticks) = (JoinSet::new(), interval(Duration::from_millis(1)));
    for number in 0..12_000 {
        if number % 4 == 0 {
            ticks.tick().await;
        }
        puts.spawn_local(put(channels[number % CONNECTIONS].clone(), number % KEYS));
    }
    puts.join_all().await
}

/// Delays the WAL's syncs until the result is dropped.
fn delay_syncs(server: &Server, delay: &str) -> Process {
    let read = |thread: &Path, file| fs::read_to_string(thread.join(file)).unwrap_or_default();
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("a process");
    let mut threads = threads.flatten().map(|thread| thread.path());
    let thread = threads.find(|it| read(it, "comm").trim() == "wal-writer").expect("its thread");
    let mut command = Command::new(require("strace"));
    command.args(["-e", "trace=fdatasync", "-e", &format!("inject=fdatasync:delay_exit={delay}")]);
    command.arg("-p").args(thread.file_name()).stderr(Stdio::null());
    let mut tracer = Process::spawn(&mut command);
    let is_traced = || !read(&thread, "status").contains("TracerPid:\t0");
    tracer.wait_until("attached", Duration::from_secs(10), is_traced);
    tracer
}

/// 10,000 clients open a watch at once, as after a restart.
async fn reconnecting_watchers(server: &Server) -> Outcomes {
    let watch = async |channel: Channel, number| {
        timed(async { Ok(v3::watch(&channel, [key(number)].into_iter()).await) }).await
    };
    burst(&connect(server).await, 10_000, watch).await
}

/// 20 streams watch a folder into which 1,000 clients import 10,000 keys. The latency is from the
/// start of a put until its event.
async fn watched_import(server: &Server) -> Outcomes {
    let (channels, mut streams) = (connect(server).await, Vec::new());
    for channel in &channels[..20] {
        let mut stream = channel.start("/etcdserverpb.Watch/Watch");
        let create = WatchCreateRequest { key: key(0), range_end: key(KEYS), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        stream.send(&request, false);
        stream.receive::<WatchResponse>().await.expect("a watch");
        streams.push(stream);
    }
    let started: Vec<Cell<Instant>> = vec![Cell::new(now()); KEYS];
    let puts = futures_util::stream::iter(0..KEYS).for_each_concurrent(1000, async |number| {
        started[number].set(now());
        v3::put(&channels[number % CONNECTIONS], key(number), 0).await;
    });
    let number_of =
        |key: &[u8]| str::from_utf8(key).ok()?.rsplit('-').next()?.parse::<usize>().ok();
    let events = streams.iter_mut().map(async |stream| {
        let mut delays = Vec::new();
        while delays.len() < KEYS {
            let response = stream.receive::<WatchResponse>().await.expect("events");
            let response = response.filter(|it| !it.canceled).expect("an open watch");
            for event in response.events {
                let number = number_of(event.kv.expect("a key").fields().key).expect("a number");
                delays.push(Some(started[number].get().elapsed()));
            }
        }
        delays
    });
    tokio::join!(puts, events.collect::<FuturesUnordered<_>>().concat()).1
}

/// 2,000 clients list the names of 1,000 keys at once.
async fn lists(server: &Server) -> Outcomes {
    v3::fill(server, 0..1000).await;
    let list = async |channel: Channel, _| {
        let request = RangeRequest {
            key: key(0),
            range_end: key(1000),
            keys_only: true,
            ..Default::default()
        };
        timed(async {
            let response: RangeResponse = channel.call(v3::RANGE, &request).await?;
            assert_eq!(response.kvs.len(), 1000);
            Ok(())
        })
        .await
    };
    burst(&connect(server).await, 2000, list).await
}

/// 100 resolvers send 40 queries each at once. A query without an answer counts as rejected.
async fn dns_queries(server: SocketAddr) -> Outcomes {
    const QUERIES: usize = 40;
    let mut query = Message::new(0, MessageType::Query, OpCode::Query);
    let name = Name::from_ascii("web.service.callboard.").expect("a name");
    query.add_query(Query::query(name, RecordType::A));
    let query = Bytes::from(query.to_vec().expect("a query"));
    let resolvers = (0..100).map(async |_| {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
        let (started, mut outcomes, mut buffer) = (now(), vec![None; QUERIES], [0; 512]);
        for _ in 0..QUERIES {
            socket.send_to(&query, server).await.expect("a sent query");
        }
        for outcome in &mut outcomes {
            let Ok(received) = timeout(Duration::from_secs(1), socket.recv(&mut buffer)).await
            else {
                break;
            };
            let response = Message::from_vec(&buffer[..received.expect("a datagram")]);
            let code = response.expect("a response").metadata.response_code;
            *outcome = (code != ResponseCode::ServFail).then(|| started.elapsed());
        }
        outcomes
    });
    join_all(resolvers).await.concat()
}
