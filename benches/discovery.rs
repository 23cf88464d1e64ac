//! Measures service discovery: the cost of heartbeats, DNS throughput compared with CoreDNS on
//! etcd, the effect of other services on the queries for one service, and long polls.
//!
//! `cargo bench --bench discovery`, with these environment variables:
//! - `BENCH_ONLY`: any of `heartbeats`, `dns`, `growth` and `polls`, separated by commas
//! - `BENCH_SECONDS`: how long each workload is measured (10)
//! - `BENCH_ROUNDS`: the number of rounds of `dns` (3). The table shows medians.
//! - `BENCH_INSTANCES`: the number of instances (10000). `growth` goes up to ten times as many.
//! - `BENCH_POLLS`: the number of long polls (10000)
//! - `ETCD`, `COREDNS`: the binaries to compare with, by default those in `PATH`
//! - `BENCH_PROGRAM`: the binary to measure, by default the one from this build
//! - `BENCH_DIR`: the directory for the data, by default the target directory
#![allow(clippy::print_stdout, reason = "a bench prints its results")]

use std::{
    net::{SocketAddr, UdpSocket},
    ops::Range,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use futures_util::future::join_all;
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::{Name, RecordType},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use test_support::{
    process::{Process, free_addr},
    programs::locate,
};
use tokio::time::{Instant, sleep_until};

mod support;

use support::{
    http::{Connection, connect_from},
    is_wanted, now, pause, process,
    server::{Program, Server},
    setting,
    stats::{median, print_heading, print_values},
};

const INSTANCES_PER_SERVICE: usize = 5;
const CONNECTIONS: usize = 50;
/// The number of DNS queries in flight.
const WINDOW: usize = 32;
const TTL: Duration = Duration::from_secs(10);

fn main() {
    if !support::is_bench() {
        return;
    }
    let parent = std::env::var("BENCH_DIR");
    let parent = Path::new(parent.as_deref().unwrap_or(env!("CARGO_TARGET_TMPDIR")));
    let time = Duration::from_secs(setting("BENCH_SECONDS", 10));
    let instances = setting("BENCH_INSTANCES", 10_000) as usize;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        if is_wanted("heartbeats") {
            heartbeats(parent, instances, time).await;
        }
        if is_wanted("dns") {
            compare_dns(parent, instances, time).await;
        }
        if is_wanted("growth") {
            growth(parent, instances, time).await;
        }
        if is_wanted("polls") {
            polls(parent, setting("BENCH_POLLS", 10_000) as usize).await;
        }
    });
}

/// Renews each instance three times per TTL, evenly spread over time.
async fn heartbeats(parent: &Path, instances: usize, time: Duration) {
    let server = Server::start(&Program::callboard(), parent, &[]);
    let request = |n| {
        let (service, ttl) = (n / INSTANCES_PER_SERVICE, TTL.as_secs());
        http_request("PUT", &format!("/kv/services/s{service}/{n}?ttl={ttl}"), &value(n))
    };
    send_all(server.address(), 0..instances, request).await;
    let requests: Vec<Vec<u8>> = (0..instances).map(request).collect();
    let interval = TTL / 3 / instances as u32;
    let run = async |time: Duration| {
        let (started, count) = (Instant::now(), time.div_duration_f64(interval) as usize);
        let (requests, server) = (&requests, &server);
        let clients = (0..CONNECTIONS).map(|client| async move {
            let mut connection = Connection::open(server.address()).await.expect("a connection");
            for n in (client..count).step_by(CONNECTIONS) {
                sleep_until(started + interval * n as u32).await;
                let response = connection.call(&requests[n % instances]).await.expect("a response");
                assert_eq!(response.status, 200, "an instance has expired or was rejected");
            }
        });
        join_all(clients).await;
        (count as f64, started.elapsed().as_secs_f64())
    };
    run(TTL / 3).await; // also lets the last commit index reach the WAL
    let wal_bytes = || server.metric("etcd_disk_wal_write_bytes_total");
    let (wal_before, cpu_before) = (wal_bytes(), server.cpu());
    let (count, seconds) = run(time).await;
    let cpu_percent = 100.0 * (server.cpu() - cpu_before) / seconds;
    print_heading("heartbeats, TTL 10 s", &["per second", "% of a core", "WAL bytes"]);
    print_values(
        &format!("{instances} instances"),
        &[count / seconds, cpu_percent, wal_bytes() - wal_before],
    );
}

/// Queries the A records of all services in turn, on Callboard and on CoreDNS.
async fn compare_dns(parent: &Path, instances: usize, time: Duration) {
    let services = instances / INSTANCES_PER_SERVICE;
    let (server, address) = start_with_dns(parent);
    fill(&server, "/services", 0..instances).await;
    let coredns = CoreDns::start(parent, instances).await;
    if coredns.is_none() {
        println!("\nCoreDNS or etcd was not found; set COREDNS and ETCD to compare with them");
    }
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..setting("BENCH_ROUNDS", 3) {
        ours.push(query_dns(address, services, time, || server.cpu()));
        if let Some(coredns) = &coredns {
            let cpu = || coredns.etcd.cpu() + process::cpu(coredns.process.pid());
            theirs.push(query_dns(coredns.address, services, time, cpu));
        }
    }
    print_heading(&format!("DNS, {services} services"), &["queries/s", "CPU us/query"]);
    print_values("callboard", &medians(&ours));
    if coredns.is_some() {
        let (ours, theirs) = (medians(&ours), medians(&theirs));
        print_values("CoreDNS on etcd", &theirs);
        print_values("ratio", &[ours[0] / theirs[0], ours[1] / theirs[1]]);
    }
}

/// Queries one service on members with different numbers of other services. The members alternate
/// in short rounds, so that changes in the machine's speed affect all of them equally.
async fn growth(parent: &Path, instances: usize, time: Duration) {
    const ROUNDS: u32 = 50;
    let mut members = Vec::new();
    for total in [INSTANCES_PER_SERVICE, instances, 10 * instances] {
        let (server, address) = start_with_dns(parent);
        fill(&server, "/services", 0..total).await;
        members.push((total / INSTANCES_PER_SERVICE, server, address, Vec::new()));
    }
    for _ in 0..ROUNDS {
        for (_, server, address, rounds) in &mut members {
            let [dns_rate, dns_cpu] = query_dns(*address, 1, time / ROUNDS, || server.cpu());
            let [http_rate, http_cpu] = query_http(server, time / ROUNDS).await;
            rounds.push([dns_rate, dns_cpu, http_rate, http_cpu]);
        }
    }
    print_heading("one service among", &["DNS/s", "CPU us/DNS", "HTTP/s", "CPU us/HTTP"]);
    for (services, _, _, rounds) in &members {
        print_values(&format!("{services} services"), &medians(rounds));
    }
}

/// Changes a service of 500 instances while long polls wait for it: first for a tag that the changes
/// do not affect, then for all instances.
async fn polls(parent: &Path, count: usize) {
    const INSTANCES: usize = 500;
    const UNSEEN_CHANGES: usize = 200;
    const ROUNDS: usize = 5;
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).expect("a file limit");
    let server = Server::start(&Program::callboard(), parent, &[]);
    let put = |id: usize, n| http_request("PUT", &format!("/kv/services/web/{id}"), &value(n));
    send_all(server.address(), 0..INSTANCES, |n| put(n, n)).await;
    let mut writer = Connection::open(server.address()).await.expect("a connection");
    let mut polls = Vec::new();
    for at in 0..count {
        let stream = connect_from(at, server.address()).await.expect("a connection");
        polls.push(Connection::over(Box::new(stream)));
    }
    let start_polls = async |polls: &mut [Connection], query: &str| {
        let request = http_request("GET", &format!("/services/web?wait{query}"), "");
        let (mut sent, started) = (0.0, now());
        for batch in polls.chunks_mut(1000) {
            for poll in batch {
                poll.send(&request).await.expect("an open connection");
                sent += 1.0;
            }
            while server.metric("etcd_debugging_mvcc_watcher_total") < sent {
                assert!(started.elapsed().as_secs() < 60, "some polls were rejected");
                pause(Duration::from_millis(20));
            }
        }
    };
    let receive = async |poll: &mut Connection| {
        assert_eq!(poll.read_response().await.expect("a response").status, 200);
    };

    start_polls(&mut polls, "&tag=canary").await;
    let cpu_before = server.cpu();
    for n in 0..UNSEEN_CHANGES {
        writer.call(&put(0, INSTANCES + n)).await.expect("a response");
    }
    let unseen_cpu = 1e3 * (server.cpu() - cpu_before) / UNSEEN_CHANGES as f64;
    let canary = http_request("PUT", "/kv/services/web/0", r#"{"Addr":"h:1","tags":"canary"}"#);
    writer.call(&canary).await.expect("a response");
    join_all(polls.iter_mut().map(receive)).await;

    let mut rounds = Vec::new();
    for n in 0..ROUNDS {
        start_polls(&mut polls, "").await;
        let (started, cpu_before) = (now(), server.cpu());
        writer.call(&put(0, n)).await.expect("a response");
        join_all(polls.iter_mut().map(receive)).await;
        rounds.push([1e3 * started.elapsed().as_secs_f64(), 1e3 * (server.cpu() - cpu_before)]);
    }
    let [time, cpu] = medians(&rounds);
    let columns = ["ms to reach all", "CPU ms/change", "if unchanged"];
    print_heading(&format!("{INSTANCES} instances"), &columns);
    print_values(&format!("{count} polls"), &[time, cpu, unseen_cpu]);
}

fn medians<const N: usize>(rows: &[[f64; N]]) -> [f64; N] {
    std::array::from_fn(|at| median(&rows.iter().map(|row| row[at]).collect::<Vec<_>>()))
}

/// Lists the first service. Returns requests per second and CPU microseconds per request.
async fn query_http(server: &Server, time: Duration) -> [f64; 2] {
    let request = http_request("GET", "/services/s0", "");
    let connections = join_all((0..CONNECTIONS).map(|_| Connection::open(server.address()))).await;
    let (started, cpu_before) = (now(), server.cpu());
    let clients = connections.into_iter().map(async |connection| {
        let (mut connection, mut count) = (connection.expect("a connection"), 0.0);
        while started.elapsed() < time {
            assert_eq!(connection.call(&request).await.expect("a response").status, 200);
            count += 1.0;
        }
        count
    });
    let count: f64 = join_all(clients).await.into_iter().sum();
    [count / started.elapsed().as_secs_f64(), 1e6 * (server.cpu() - cpu_before) / count]
}

/// Keeps [`WINDOW`] queries in flight. Returns queries per second and CPU microseconds per query.
fn query_dns(
    server: SocketAddr,
    services: usize,
    time: Duration,
    cpu: impl Fn() -> f64,
) -> [f64; 2] {
    let encode = |service| {
        let name = Name::from_ascii(format!("s{service}.service.callboard.")).expect("a name");
        let mut query = Message::new(service as u16, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(name, RecordType::A));
        query.to_vec().expect("a query")
    };
    let queries: Vec<Vec<u8>> = (0..services).map(encode).collect();
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    socket.connect(server).expect("a destination");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    let mut queries = queries.iter().cycle();
    let mut send = || _ = socket.send(queries.next().expect("a service")).expect("a sent query");
    let receive = || {
        let mut response = [0; 512];
        socket.recv(&mut response).expect("a DNS response");
        let (code, answers) = (response[3] & 0xf, usize::from(response[7]));
        assert_eq!((code, answers), (0, INSTANCES_PER_SERVICE), "an incorrect DNS response");
    };
    send();
    receive(); // the first query may have to index the instances
    (0..WINDOW).for_each(|_| send());
    let (started, cpu_before, mut count) = (now(), cpu(), 0.0);
    while started.elapsed() < time {
        receive();
        send();
        count += 1.0;
    }
    let result = [count / started.elapsed().as_secs_f64(), 1e6 * (cpu() - cpu_before) / count];
    (0..WINDOW).for_each(|_| receive());
    result
}

/// CoreDNS without a cache, and the etcd that it reads from. Both are killed when dropped.
struct CoreDns {
    process: Process,
    address: SocketAddr,
    etcd: Server,
    _directory: tempfile::TempDir,
}

impl CoreDns {
    async fn start(parent: &Path, instances: usize) -> Option<CoreDns> {
        let etcd = Server::start(&Program::etcd()?, parent, &[]);
        fill(&etcd, "/skydns/callboard/service", 0..instances).await;
        let (address, directory) =
            (free_addr(), tempfile::tempdir_in(parent).expect("a directory"));
        let (port, endpoint) = (address.port(), etcd.address());
        let corefile = format!(
            "callboard:{port} {{\nbind 127.0.0.1\netcd {{\nendpoint http://{endpoint}\n}}\n}}\n"
        );
        std::fs::write(directory.path().join("Corefile"), corefile).expect("a Corefile");
        let binary = std::env::var_os("COREDNS").unwrap_or_else(|| "coredns".into());
        let mut command = Command::new(locate(Path::new(&binary))?);
        let mut process = Process::spawn(command.current_dir(&directory).stdout(Stdio::null()));
        process.wait_listening(address);
        Some(CoreDns { process, address, etcd, _directory: directory })
    }
}

fn start_with_dns(parent: &Path) -> (Server, SocketAddr) {
    let address = free_addr();
    (Server::start(&Program::callboard(), parent, &[format!("--listen-dns={address}")]), address)
}

/// Registers permanent instances through the JSON gateway, which etcd has too.
async fn fill(server: &Server, prefix: &str, instances: Range<usize>) {
    use base64::{Engine as _, prelude::BASE64_STANDARD};
    let request = |n| {
        let key = BASE64_STANDARD.encode(format!("{prefix}/s{}/{n}", n / INSTANCES_PER_SERVICE));
        let body = format!(r#"{{"key":"{key}","value":"{}"}}"#, BASE64_STANDARD.encode(value(n)));
        http_request("POST", "/v3/kv/put", &body)
    };
    send_all(server.address(), instances, request).await;
}

async fn send_all(server: SocketAddr, numbers: Range<usize>, request: impl Fn(usize) -> Vec<u8>) {
    let (numbers, request) = (&numbers, &request);
    let clients = (0..CONNECTIONS).map(|client| async move {
        let mut connection = Connection::open(server).await.expect("a connection");
        for n in numbers.clone().skip(client).step_by(CONNECTIONS) {
            let response = connection.call(&request(n)).await.expect("a response");
            assert!(matches!(response.status, 200 | 201), "status {}", response.status);
        }
    });
    join_all(clients).await;
}

fn value(n: usize) -> String {
    format!(r#"{{"host":"10.{}.{}.{}","port":8080}}"#, n >> 16, (n >> 8) & 0xff, n & 0xff)
}

fn http_request(method: &str, target: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!(
        "{method} {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}
