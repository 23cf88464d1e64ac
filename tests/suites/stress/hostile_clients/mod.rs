//! Clients that request too much, send too slowly or never read, against a real process: each is
//! limited or disconnected, memory stays bounded, and all other clients are served.
//!
//! `tests/suites/api/grpc_api/hostile.rs` tests what is specific to HTTP/2.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    time::Duration,
};

use callboard::http::v3::pb::etcdserverpb as pb;
use rustix::net::{AddressFamily, SocketType};
use test_support::{
    clock::{now, poll},
    grpc::{ClientOptions, Grpc, framed},
    http::{Client, Request, TIMEOUT},
    server::{Server, free_addrs},
};

mod floods;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const MIB: usize = 1 << 20;

/// Returns the resident memory of the server process in bytes.
fn resident_bytes(server: &Server) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() * 1024
}

/// Returns a value of `/metrics`; `name` includes the labels.
fn metric(addr: SocketAddr, name: &str) -> u64 {
    let page = Client::new(addr).get("/metrics").unwrap().text();
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in\n{page}")).parse().unwrap()
}

/// Connects from a specific loopback address.
fn connect_from(from: Ipv4Addr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    rustix::net::bind(&socket, &SocketAddr::from((from, 0)))?;
    rustix::net::connect(&socket, &to)?;
    let tcp = TcpStream::from(socket);
    tcp.set_read_timeout(Some(TIMEOUT))?;
    Ok(tcp)
}

/// Sends one request on an open connection and returns whether the response has status 200.
fn is_served(tcp: &mut TcpStream) -> bool {
    const REQUEST: &[u8] = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let (mut response, mut buffer) = (Vec::new(), [0; 1024]);
    if tcp.write_all(REQUEST).is_err() {
        return false;
    }
    while !response.ends_with(b"}") {
        match tcp.read(&mut buffer) {
            Ok(0) | Err(_) => return false,
            Ok(len) => response.extend_from_slice(&buffer[..len]),
        }
    }
    response.starts_with(b"HTTP/1.1 200")
}

/// Checks that the server accepts a write, a read and a lease renewal.
fn assert_healthy(addr: SocketAddr) {
    let mut client = Client::new(addr);
    let response = client.put("/well", &[("value", "1")]).unwrap();
    assert!(matches!(response.status(), 200 | 201), "{}", response.text());
    assert_eq!(client.get("/v2/keys/well?quorum=true").unwrap().status(), 200);
    let grpc = Grpc::connect(addr);
    let lease = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    let lease: pb::LeaseGrantResponse =
        grpc.unary("/etcdserverpb.Lease/LeaseGrant", &lease).unwrap();
    assert_eq!(keep_alive(&grpc, lease.id), 60);
}

fn keep_alive(grpc: &Grpc, id: i64) -> i64 {
    let mut stream = grpc.stream("/etcdserverpb.Lease/LeaseKeepAlive");
    stream.send(&pb::LeaseKeepAliveRequest { id });
    stream.half_close();
    stream.recv::<pb::LeaseKeepAliveResponse>().unwrap().unwrap().ttl
}

fn put(key: &str, len: usize) -> pb::PutRequest {
    let (key, value) = (key.to_owned().into(), vec![b'v'; len].into());
    pb::PutRequest { key, value, ..pb::PutRequest::default() }
}

fn range(key: &'static str, range_end: &'static str) -> pb::RangeRequest {
    let (key, range_end) = (key.into(), range_end.into());
    pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() }
}

/// 2000 idle connections, each after one request. `CALLBOARD_IDLE=10000` opens more.
#[test]
fn idle_connections_cost_little() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let many = std::env::var("CALLBOARD_IDLE").map_or(2000, |text| text.parse().unwrap());
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let server = Server::start(&["--max-connections-per-address=0"]);
    let addr = server.client_addr();
    assert_healthy(addr);
    let time_reads = || {
        let started = now();
        for _ in 0..100 {
            assert_eq!(Client::new(addr).get("/v2/keys/well?quorum=true").unwrap().status(), 200);
        }
        started.elapsed()
    };
    let alone = time_reads();
    let before = resident_bytes(&server);
    let slow_client: Vec<TcpStream> = (0..many)
        .map(|_| {
            let mut tcp = TcpStream::connect(addr).unwrap();
            assert!(is_served(&mut tcp));
            tcp
        })
        .collect();
    let bytes_per_connection = resident_bytes(&server).saturating_sub(before) / many;
    eprintln!("{bytes_per_connection} bytes for each of {many} idle connections");
    assert!(
        bytes_per_connection < 32 * 1024,
        "{bytes_per_connection} bytes for each of {many} idle connections"
    );
    let crowded = time_reads();
    assert!(crowded < (10 * alone).max(Duration::from_secs(10)), "{crowded:?}, not {alone:?}");
    assert_healthy(addr);
    drop(slow_client);
}

/// Heads and bodies that never end, silent connections and half an HTTP/2 preface: all are
/// disconnected within 45 seconds, and other clients are not delayed.
#[test]
fn slow_and_silent_clients_are_disconnected() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let partial_requests: [&[u8]; 7] = [
        b"",
        b"GET /v2/ke",
        b"GET /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nX-Slow: ",
        b"PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\nval",
        b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
        b"GET /version HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n64\r\nabc",
        b"PRI * HTTP/2.0\r\n\r\n",
    ];
    let open = |bytes: &&[u8]| {
        let mut tcp = TcpStream::connect(addr).unwrap();
        tcp.set_nonblocking(true).unwrap();
        tcp.write_all(bytes).unwrap();
        tcp
    };
    let mut slow: Vec<_> = partial_requests
        .iter()
        .cycle()
        .take(300)
        .map(|bytes| (open(bytes), bytes.len() > 20))
        .collect();
    let started = now();
    let mut last_second = 0;
    let all_cut = poll(Duration::from_secs(45), || {
        let seconds = started.elapsed().as_secs();
        let is_second_over = seconds > last_second;
        last_second = seconds;
        slow.retain_mut(|(tcp, sends_slowly)| {
            if is_second_over && *sends_slowly {
                _ = tcp.write(b"x"); // the read below notices a closed connection
            }
            let mut response = [0; 4096];
            match tcp.read(&mut response) {
                Ok(0) => false,
                Ok(_) => true,
                Err(error) => error.kind() == io::ErrorKind::WouldBlock,
            }
        });
        slow.is_empty().then_some(())
    });
    assert!(all_cut.is_some(), "{} are still connected", slow.len());
    assert_healthy(addr);
}

/// Connections beyond a limit are closed at once and counted; closed connections free their slot.
/// The metrics listener has a limit of its own.
#[test]
fn connections_are_limited_per_listener_and_address() {
    let [metrics] = free_addrs();
    let server = Server::start(&[
        "--max-connections=8",
        "--max-connections-per-address=5",
        &format!("--listen-metrics-urls=http://{metrics}"),
    ]);
    let addr = server.client_addr();
    let closed = |tcp: &mut TcpStream| !is_served(tcp);
    poll(TIMEOUT, || (metric(metrics, "callboard_connections") == 1).then_some(()))
        .expect("the connections made during start are closed");
    let first = Ipv4Addr::LOCALHOST;
    let second = Ipv4Addr::new(127, 0, 0, 2);
    let mut open: Vec<TcpStream> = (0..5).map(|_| connect_from(first, addr).unwrap()).collect();
    assert!(open.iter_mut().all(is_served));
    assert!(closed(&mut connect_from(first, addr).unwrap()), "the limit of its address is reached");
    open.extend((0..3).map(|_| connect_from(second, addr).unwrap()));
    assert!(open.iter_mut().all(is_served));
    assert!(
        closed(&mut connect_from(second, addr).unwrap()),
        "the limit of the listener is reached"
    );
    let rejected = |beyond| {
        metric(metrics, &format!("callboard_connections_refused_total{{beyond=\"{beyond}\"}}"))
    };
    assert_eq!((rejected("address"), rejected("listener")), (1, 1));
    for path in ["/health", "/readyz"] {
        assert_eq!(Client::new(metrics).get(path).unwrap().status(), 200);
    }
    // One address cannot take all connections of the metrics listener either.
    let mut probes: Vec<_> = (0..32).map(|_| connect_from(second, metrics).unwrap()).collect();
    let ready = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut has_response = |tcp: &mut TcpStream| {
        tcp.write_all(ready).is_ok() && tcp.read(&mut [0; 1000]).is_ok_and(|len| len > 0)
    };
    assert!(probes.iter_mut().all(&mut has_response));
    assert!(!has_response(&mut connect_from(second, metrics).unwrap()));
    assert!(has_response(&mut connect_from(first, metrics).unwrap()));
    assert_eq!(rejected("address"), 2);
    drop(probes);
    open.truncate(1);
    let again = poll(TIMEOUT, || {
        let mut tcp = connect_from(first, addr).ok()?;
        is_served(&mut tcp).then_some(tcp)
    });
    assert!(again.is_some(), "a new connection is accepted again");
    assert!(is_served(&mut open[0]), "open connections stay open");
}

/// Clients that request large responses and do not read them: the memory for responses is bounded,
/// further requests wait, and stalled clients are disconnected.
#[test]
fn unread_responses_use_bounded_memory() {
    let server = Server::start(&["--max-response-bytes=33554432", "--stalled-client-timeout=2s"]);
    let addr = server.client_addr();
    let grpc = Grpc::connect(addr);
    for n in 0..8 {
        grpc.unary::<_, pb::PutResponse>(PUT, &put(&format!("/big/{n}"), MIB)).unwrap();
    }
    let response: pb::RangeResponse = grpc.unary(RANGE, &range("/big/", "/big0")).unwrap();
    assert_eq!(response.kvs.len(), 8);
    let before = resident_bytes(&server);

    // 40 responses of 8 MiB each over HTTP/2, and 40 over HTTP/1.1, which the kernel's socket
    // buffers partly take.
    let options = ClientOptions { window_bytes: 65_535, connection_window_bytes: 65_535 };
    let slow_client = Grpc::connect_with(addr, options);
    let mut calls: Vec<_> = (0..40).map(|_| slow_client.stream(RANGE)).collect();
    for call in &mut calls {
        call.send_bytes(framed(&range("/big/", "/big0")), true);
    }
    let request = b"GET /v2/keys/big?recursive=true HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let unread: Vec<TcpStream> = (0..40)
        .map(|_| {
            let mut tcp = TcpStream::connect(addr).unwrap();
            rustix::net::sockopt::set_socket_recv_buffer_size(&tcp, 64 << 10).unwrap();
            tcp.write_all(request).unwrap();
            tcp
        })
        .collect();
    let queued = r#"callboard_mailbox_depth{mailbox="large-reads"}"#;
    poll(TIMEOUT, || (metric(addr, queued) > 20).then_some(())).expect("most requests wait");
    let held_bytes = metric(addr, "callboard_response_bytes") as usize;
    assert!(held_bytes <= 32 * MIB, "{held_bytes}");
    let grown = resident_bytes(&server).saturating_sub(before);
    // The clients have requested 640 MiB. Besides those that are held, up to four responses may be
    // built before their size is known and counted, and the allocator returns memory late.
    assert!(grown < 192 * MIB, "{} MiB more", grown / MIB);
    assert_healthy(addr);

    // Every waiting response is encoded first, which is slow in a debug build.
    let freed =
        poll(16 * TIMEOUT, || (metric(addr, "callboard_response_bytes") == 0).then_some(()));
    assert!(freed.is_some(), "stalled clients are disconnected");
    let response: pb::RangeResponse = grpc.unary(RANGE, &range("/big/", "/big0")).unwrap();
    assert_eq!(response.kvs.len(), 8);
    let ends = calls.into_iter().map(|mut call| call.recv_bytes().is_err()).filter(|end| *end);
    assert!(ends.count() > 20, "they were reset");
    drop(unread);
}

/// HTTP/1.1 has no flow control of its own, but a client that does not read is disconnected too, in
/// the middle of its response.
#[test]
fn an_http1_client_that_stops_reading_is_disconnected() {
    let server = Server::start(&["--stalled-client-timeout=1s"]);
    let addr = server.client_addr();
    let mut client = Client::new(addr);
    let len = 16 * MIB;
    let grpc = Grpc::connect(addr);
    for n in 0..16 {
        grpc.unary::<_, pb::PutResponse>(PUT, &put(&format!("/big/{n}"), MIB)).unwrap();
    }
    let all_freed = || (metric(addr, "callboard_response_bytes") == 0).then_some(());
    let all = r#"{"key":"L2JpZy8=","range_end":"L2JpZzA="}"#;
    for request in [
        Request::new("GET", "/v2/keys/big?recursive=true"),
        Request::new("POST", "/v3/kv/range").body(all),
    ] {
        let unread: Vec<TcpStream> = (0..3)
            .map(|_| {
                let mut tcp = TcpStream::connect(addr).unwrap();
                rustix::net::sockopt::set_socket_recv_buffer_size(&tcp, 64 << 10).unwrap();
                tcp.write_all(&request.to_bytes("localhost")).unwrap();
                tcp
            })
            .collect();
        for tcp in &unread {
            tcp.set_read_timeout(Some(TIMEOUT)).unwrap();
            assert_eq!(tcp.peek(&mut [0]).unwrap(), 1, "the response has begun");
        }
        poll(TIMEOUT, all_freed).expect("all stalled clients are disconnected");
        for mut tcp in unread {
            let mut received = Vec::new();
            let ended = tcp.read_to_end(&mut received);
            let head = String::from_utf8_lossy(&received[..received.len().min(1000)]).into_owned();
            let content_length = head.lines().find_map(|line| {
                line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse::<usize>().ok()
            });
            assert!(
                content_length.unwrap() > len && received.len() < content_length.unwrap(),
                "{ended:?}: {head}"
            );
        }
        assert_eq!(client.send(&request).unwrap().status(), 200, "other clients get the response");
    }
}

/// Watches whose client does not read hold references to the store's data, not copies.
#[test]
fn unread_watches_use_bounded_memory() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let options = ClientOptions { window_bytes: 1024, connection_window_bytes: 65_535 };
    let slow_client = Grpc::connect_with(addr, options);
    let streams: Vec<_> = (0..40)
        .map(|_| {
            let mut stream = slow_client.stream("/etcdserverpb.Watch/Watch");
            let keys = pb::WatchCreateRequest { key: "w".into(), ..Default::default() };
            let union = pb::watch_request::RequestUnion::CreateRequest(keys);
            stream.send(&pb::WatchRequest { request_union: Some(union) });
            assert!(stream.recv::<pb::WatchResponse>().unwrap().unwrap().created);
            stream
        })
        .collect();
    let before = resident_bytes(&server);
    let grpc = Grpc::connect(addr);
    let written = 60 * MIB;
    for _ in 0..60 {
        grpc.unary::<_, pb::PutResponse>(PUT, &put("w", MIB)).unwrap();
    }
    // The history keeps each value once, the log in memory once more, and each stream has one value
    // in its send buffer.
    let grown = resident_bytes(&server).saturating_sub(before);
    assert!(grown < 4 * written, "{} MiB more for {} MiB", grown / MIB, written / MIB);
    assert_healthy(addr);
    drop(streams);
}

/// Sends invalid data to the peer port: random bytes, HTTP/2, endless requests, and Protobuf and
/// MessagePack from unknown senders.
#[test]
fn invalid_data_on_the_peer_port_is_harmless() {
    let server = Server::start(&[]);
    let addr = server.peer_addr();
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = |len: usize| -> Vec<u8> {
        (0..len)
            .map(|_| {
                seed ^= seed << 13;
                seed ^= seed >> 7;
                seed ^= seed << 17;
                seed as u8
            })
            .collect()
    };
    let post = |path: &str, body: &[u8]| {
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        [head.as_bytes(), body].concat()
    };
    let upgrade = |headers: &str, body: &[u8]| {
        let head = format!(
            "GET /raft/stream HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: callboard-peer\r\n{headers}\r\n"
        );
        [head.as_bytes(), body].concat()
    };
    let mut inputs = vec![
        vec![0xff; 1000],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec(),
        [&b"GET / HTTP/1.1\r\n"[..], &b"X: yyyyyyyyyyyyyyyy\r\n".repeat(20_000)].concat(),
        post("/raft", &[0x08, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]),
        post("/raft/snapshot", &random(5000)),
        upgrade("", &random(5000)),
        upgrade(
            "X-Callboard-Cluster-ID: 1\r\nX-Callboard-From: 2\r\nX-Callboard-To: 3\r\nX-Callboard-Protocol: 1\r\n",
            &[0xdd; 5000],
        ),
    ];
    for _ in 0..100 {
        inputs.push(random(2000));
        inputs.push(post("/raft/stream", &random(500)));
        let deep = [0x91; 5000]; // MessagePack: deeply nested arrays
        inputs.push(upgrade("", &deep));
    }
    let before = resident_bytes(&server);
    for input in &inputs {
        let mut tcp = TcpStream::connect(addr).unwrap();
        _ = tcp.write_all(input); // the server may close the connection earlier
    }
    // Many silent connections from one address do not block other clients for long.
    let silent: Vec<TcpStream> = (0..700).map(|_| TcpStream::connect(addr).unwrap()).collect();
    drop(silent);
    let version = Request::new("GET", "/version");
    let response = poll(TIMEOUT, || Client::new(addr).send(&version).ok());
    assert_eq!(response.expect("a response").status(), 200);
    let grown = resident_bytes(&server).saturating_sub(before);
    assert!(grown < 64 * MIB, "{} MiB more", grown / MIB);
    assert_healthy(server.client_addr());
    assert!(!server.log().contains("panicked"), "{}", server.log());
}
