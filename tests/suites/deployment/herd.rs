//! Wakes many watchers of one kind with one write. Each has its own connection.

use std::{
    fmt,
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use callboard::http::v3::pb::etcdserverpb::{self as pb, watch_request::RequestUnion};
use test_support::{
    clock::poll,
    grpc::framed,
    http::{Client, Request},
};

use crate::{
    container::{Container, WAIT, binary},
    timeline::note,
};

const KEY: &str = "/services/web/1";
const READING: bool = true;
const STALLED: bool = false;

/// The kind of watcher, the member's MiB, the watchers, the kilobytes of the value, and whether all read it.
/// Each kind meets a large value and a large number.
///
/// `shared` and `proxied` are v2 and `/kv` polls through a proxy, and `forwarded` is a v2 poll
/// through `callboard gateway`. `http2` is a `/kv` poll over HTTP/2.
#[rustfmt::skip] // a table is read by its rows
const HERDS: [(&str, u64, usize, usize, bool); 40] = [
    ("kv",         256,   1200, 1000, STALLED),
    ("kv",         256, 15_000,   60, READING),
    ("kv",        1024, 15_000,    1, READING),
    ("batch",      256,   1200, 1000, READING),
    ("batch",      256, 15_000,   60, STALLED),
    ("folder",     256,    100, 1000, READING),
    ("folder",     256, 15_000, 1000, STALLED),
    ("folder",    1024, 15_000,   60, READING),
    ("state",      256,   1200, 1000, READING),
    ("state",      256, 15_000,   60, STALLED),
    ("v2",         256,   2000,   60, READING),
    ("v2",         256, 15_000,   60, READING),
    ("v2",        1024, 15_000, 1000, STALLED),
    ("stream",     256,   1200, 1000, STALLED),
    ("stream",     256, 15_000,    1, READING),
    ("events",     256,   1200, 1000, READING),
    ("events",     256, 15_000,   60, STALLED),
    ("events",    1024, 15_000,    1, READING),
    ("gateway",    256,   1200, 1000, STALLED),
    ("gateway",    256, 15_000,   60, READING),
    ("websocket",  256,    100, 1000, READING),
    ("websocket",  256,   2000,   60, STALLED),
    ("websocket", 1024, 15_000,   60, READING),
    ("grpc",       256,   2000,   60, READING),
    ("grpc",       256,   1200, 1000, STALLED),
    ("grpc",       256, 15_000,   60, READING),
    ("grpc",      1024, 15_000, 1000, READING),
    ("http2",      256,   1200, 1000, READING),
    ("http2",      256, 15_000,    1, READING),
    ("http2",     1024, 15_000,   60, STALLED),
    ("services",   256,   1200, 1000, READING),
    ("services",   256, 15_000,   60, STALLED),
    ("shared",     256,   1200, 1000, STALLED),
    ("shared",     256, 15_000,   60, READING),
    ("proxied",    256,   2000,   60, READING),
    ("proxied",    256,   1200, 1000, STALLED),
    ("proxied",   1024, 15_000,    1, READING),
    ("forwarded",  256,   2000,   60, STALLED),
    ("forwarded",  256,   1200, 1000, READING),
    ("forwarded", 1024, 15_000,   60, READING),
];

#[derive(Clone, Copy)]
pub struct Herd {
    pub mib: u64,
    count: usize,
    kilobytes: usize,
    /// Otherwise, only every hundredth watcher reads.
    is_reading: bool,
    kind: &'static str,
}

impl fmt::Display for Herd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Herd { mib, count, kilobytes, is_reading, kind } = self;
        let mode = if *is_reading { "reading" } else { "stalled" };
        write!(f, "herd-{mib}-{count}-{kilobytes}k-{mode}-{kind}")
    }
}

impl Herd {
    pub fn all() -> [Herd; HERDS.len()] {
        HERDS.map(|(kind, mib, count, kilobytes, is_reading)| Herd {
            mib,
            count,
            kilobytes,
            is_reading,
            kind,
        })
    }

    pub fn is_http2(self) -> bool {
        ["grpc", "http2"].contains(&self.kind)
    }

    /// Checks that each watcher that was accepted, and reads, receives the value.
    pub fn wake(self, member: &Container) {
        assert!(callboard::http::server::files_max() > self.count as u64 + 2000, "raise ulimit -n");
        let mut proxy = ["shared", "proxied"].contains(&self.kind).then(|| {
            let mut proxy = Container::cluster(&[self.mib]).remove(0);
            proxy.flags.pop();
            proxy.flags.push(format!("--initial-cluster=n1={}", member.peer_url));
            proxy.flags.push("--proxy=on".into());
            proxy.start(&binary());
            proxy.wait_ready();
            proxy
        });
        if self.kind == "forwarded" {
            let mut gateway = Container::cluster(&[self.mib]).remove(0);
            gateway.start_gateway(member.client);
            gateway.wait_ready();
            proxy = Some(gateway);
        }
        let server = proxy.as_ref().unwrap_or(member);
        // A full member would not accept this connection later.
        let mut writer = Watcher::open(member.client, b"").unwrap();
        assert!(writer.put(KEY, 0));
        // An instance has at most 4 KiB, so a large response needs many.
        let others = if self.kind == "services" { self.kilobytes - 1 } else { 0 };
        assert!((0..others).all(|number| writer.put(&format!("{KEY}-{number}"), 1000)));
        let request = self.request(member.client);
        // A proxy needs two file descriptors for each client.
        let count = self.count.min(
            callboard::http::server::files_max() as usize / if proxy.is_some() { 3 } else { 1 },
        );
        let mut watchers: Vec<_> =
            (0..count).filter_map(|_| Watcher::open(server.client, &request)).collect();
        let has_head = !["kv", "batch", "folder", "state", "http2", "services", "proxied"]
            .contains(&self.kind);
        let are_waiting = || {
            watchers.retain_mut(|it| it.read() && !it.is_rejected());
            let is_ready = if has_head {
                watchers.iter().all(Watcher::is_created)
            } else {
                writer.watchers() >= watchers.len()
            };
            is_ready.then_some(())
        };
        poll(WAIT, are_waiting).expect("the watchers are waiting");
        assert!(watchers.len() >= self.count.min(500), "only {} watchers fit", watchers.len());
        // A member that is full of clients rejects writes. HTTP/2 needs the most memory to send, so
        // its herds stay as large as possible.
        let kept_percent = if self.is_http2() { 98 } else { 80 };
        let (before, len) = (server.used_mib(), self.kilobytes * 1000);
        // During an alarm, writes fail immediately, and the member needs time to notice freed memory.
        let mut put = || writer.put(KEY, len - others * 1000).then_some(());
        while poll(Duration::from_secs(2), &mut put).is_none() {
            watchers.truncate(watchers.len() * kept_percent / 100);
            assert!(!watchers.is_empty(), "the write is never accepted");
        }
        // A reader that stopped short of the encoded length would turn into a stalled client.
        let is_base64 = ["batch", "folder", "events", "gateway", "websocket"].contains(&self.kind);
        let len = if is_base64 { len * 4 / 3 } else { len };
        let (woken, mut peak) = (watchers.len(), before);
        let step = if self.is_reading { 1 } else { 100 };
        let mut readers: Vec<_> = watchers.iter_mut().rev().step_by(step).collect();
        let have_value = || {
            peak = peak.max(server.used_mib());
            readers.retain_mut(|it| {
                assert!(it.read() || it.received > len, "a reader was disconnected at {peak} MiB");
                it.received <= len
            });
            readers.is_empty().then_some(())
        };
        poll(WAIT, have_value).expect("all readers receive the value");
        note(format!("  {woken} watchers took the process from {before} to {peak} MiB"));
        proxy.iter_mut().for_each(Container::kill);
    }

    fn request(self, member: SocketAddr) -> Vec<u8> {
        let head = |line: &str, headers: &str| {
            format!("{line} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n").into_bytes()
        };
        let changed = |path: &str| {
            let first =
                Request::new("GET", &format!("{path}wait")).header("If-None-Match", "\"0\"");
            let response = Client::new(member).timeout(WAIT).send(&first).unwrap();
            let etag = response.header("etag").unwrap();
            head(&format!("GET {path}wait&timeout=10m"), &format!("If-None-Match: {etag}\r\n"))
        };
        let json = format!(r#"{{"create_request":{{"key":"{}"}}}}"#, BASE64_STANDARD.encode(KEY))
            .into_bytes();
        match self.kind {
            "kv" | "proxied" => head(&format!("GET /kv{KEY}?wait"), ""),
            "state" => changed(&format!("/kv{KEY}?")),
            "folder" => changed("/kv/services/?prefix&"),
            "batch" => head(&format!("GET /kv{KEY}?wait&limit=10"), ""),
            "services" => changed("/services/web?"),
            "v2" | "shared" | "forwarded" => head(&format!("GET /v2/keys{KEY}?wait=true"), ""),
            "stream" => head(&format!("GET /v2/keys{KEY}?wait=true&stream=true"), ""),
            "events" => head(&format!("GET /kv{KEY}"), "Accept: text/event-stream\r\n"),
            "gateway" => {
                [head("POST /v3/watch", &format!("Content-Length: {}\r\n", json.len())), json]
                    .concat()
            }
            "websocket" => {
                let headers = "Upgrade: websocket\r\nConnection: Upgrade\r\n\
                    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
                let frame = vec![0x81, 0x80 | json.len() as u8, 0, 0, 0, 0];
                [head("GET /v3/watch", headers), frame, json].concat()
            }
            "http2" => http2_poll(),
            _ => grpc_request(),
        }
    }
}

pub fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), body].concat()
}

/// Returns the bytes of an HTTP/2 connection with windows of 16 MiB.
pub fn http2_connection(frames: &[Vec<u8>]) -> Vec<u8> {
    let windows = [frame(4, 0, 0, &[0, 4, 1, 0, 0, 0]), frame(8, 0, 0, &[1, 0, 0, 0])];
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &windows.concat(), &frames.concat()].concat()
}

pub fn http2_poll() -> Vec<u8> {
    let path = format!("/kv{KEY}?wait");
    let headers = [&[0x82, 0x86, 4, path.len() as u8], path.as_bytes(), b"\x01\x09localhost"];
    http2_connection(&[frame(1, 5, 1, &headers.concat())])
}

fn grpc_request() -> Vec<u8> {
    let headers =
        b"\x83\x86\x04\x19/etcdserverpb.Watch/Watch\x01\x09localhost\x0f\x10\x10application/grpc";
    let create = pb::WatchCreateRequest { key: KEY.into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    http2_connection(&[frame(1, 4, 1, headers), frame(0, 0, 1, &framed(&request))])
}

struct Watcher {
    stream: TcpStream,
    /// The start of the response.
    start: Vec<u8>,
    received: usize,
}

impl Watcher {
    fn open(address: SocketAddr, request: &[u8]) -> Option<Watcher> {
        let mut stream = TcpStream::connect(address).ok()?;
        stream.write_all(request).ok()?;
        stream.set_nonblocking(true).unwrap();
        Some(Watcher { stream, start: Vec::new(), received: 0 })
    }

    /// Reads what has arrived. Returns false if the connection is closed.
    fn read(&mut self) -> bool {
        let mut buffer = [0; 16 << 10];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(len @ 1..) => {
                    self.start.extend(&buffer[..len.min(900 - self.start.len())]);
                    self.received += len;
                }
                result => return result.is_err_and(|it| it.kind() == ErrorKind::WouldBlock),
            }
        }
    }

    fn has(&self, text: &[u8]) -> bool {
        memchr::memmem::find(&self.start, text).is_some()
    }

    fn is_rejected(&self) -> bool {
        // The last pattern is an HTTP/2 frame with the trailers of stream 1.
        [&b"HTTP/1.1 4"[..], b"HTTP/1.1 5", b"too many", b"cancel", b"\x01\x05\0\0\0\x01"]
            .iter()
            .any(|it| self.has(it))
    }

    fn is_created(&self) -> bool {
        // The last pattern is the field `created` in Protobuf.
        [&b"X-Etcd-Index"[..], b"\nid: ", b"created", b"\x18\x01"].iter().any(|it| self.has(it))
    }

    /// Sends a request, and returns the whole response.
    fn exchange(&mut self, line: &str, body: &str) -> String {
        self.stream.set_nonblocking(false).unwrap();
        self.stream.set_read_timeout(Some(Duration::from_mins(5))).unwrap();
        let request = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        self.stream.write_all(request.as_bytes()).unwrap();
        let mut text = String::new();
        while !text.ends_with("\r\n\r\n") {
            assert_eq!((&self.stream).take(1).read_to_string(&mut text).unwrap(), 1);
        }
        let len = text.lines().find_map(|it| it.strip_prefix("Content-Length: ")?.parse().ok());
        (&self.stream).take(len.unwrap_or(0)).read_to_string(&mut text).unwrap();
        text
    }

    /// Registers an instance with `len` bytes of metadata. Returns whether that was accepted.
    fn put(&mut self, key: &str, len: usize) -> bool {
        let value =
            format!(r#"{{"Addr":"127.0.0.1:80","Metadata":{{"a":"{}"}}}}"#, "x".repeat(len));
        self.exchange(&format!("PUT /kv{key}"), &value).starts_with("HTTP/1.1 2")
    }

    /// Returns the number of watchers on the member.
    fn watchers(&mut self) -> usize {
        let page = self.exchange("GET /metrics", "");
        let name = "etcd_debugging_mvcc_watcher_total ";
        page.lines().find_map(|it| it.strip_prefix(name)?.parse().ok()).unwrap()
    }
}
