//! Servers that do only the unavoidable part of a workload. The benchmark's binary runs as them.
//!
//! For each v2 poll, the single thread of [`Floor::Polls`] reads the request, writes the response head,
//! and writes the body when the key is set. It has one key, no storage and no HTTP parser, and all
//! polls share the same response bytes.

use std::{
    env, io,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener},
    os::unix::fs::FileExt as _,
    path::Path,
    process::Command,
    rc::Rc,
    time::Duration,
};

use actix_web::{App, HttpResponse, HttpServer, rt, web};
use test_support::process::{Process, free_addr};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::{Notify, watch},
    task::spawn_local,
};

use super::{VALUE_BYTES, load::block_on, long_polls::PATH, v2, v3::VALUE};

/// The argument that makes the benchmark's binary run as a floor.
const FLAG: &str = "--floor-server";
pub const POLL_PATH: &str = "/poll";
/// The size of the file of [`Floor::Syncs`].
const LOG_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Debug)]
pub enum Floor {
    /// Serves v2 polls and sets of one key.
    Polls,
    /// actix-web alone, with one worker: it responds to any request for `/kv` with a value. A GET of
    /// [`POLL_PATH`] gets that response after the next PUT there.
    Web,
    /// Echoes each value that a single connection sends, once it has written and synced it.
    Syncs,
}

impl Floor {
    /// Starts the server as a separate process.
    pub fn start(self, directory: &Path) -> (Process, SocketAddr) {
        let (binary, address) = (env::current_exe().expect("the benchmark's path"), free_addr());
        let mut command = Command::new(binary);
        command.args([FLAG, &format!("{self:?}"), &address.to_string()]).current_dir(directory);
        let mut process = Process::spawn(&mut command);
        process.wait_listening(address);
        (process, address)
    }
}

/// Serves until the process is killed, if it was started by [`Floor::start`].
pub fn serve_if_requested() -> io::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [flag, floor, address] = &arguments[..] else { return Ok(()) };
    match (flag.as_str(), floor.as_str(), address.parse()) {
        (FLAG, "Polls", Ok(address)) => block_on(serve_polls(address, PATH)),
        (FLAG, "Web", Ok(address)) => serve_web(address),
        (FLAG, "Syncs", Ok(address)) => serve_syncs(address),
        _ => Ok(()),
    }
}

fn serve_web(address: SocketAddr) -> io::Result<()> {
    async fn respond(_body: web::Bytes) -> HttpResponse {
        HttpResponse::Ok()
            .insert_header(("etag", "\"2\""))
            .insert_header(("callboard-revision", "2"))
            .insert_header(("cache-control", "no-cache"))
            .content_type("application/octet-stream")
            .body(VALUE)
    }
    static CHANGE: Notify = Notify::const_new();
    let server = HttpServer::new(|| {
        let poll = async |body| {
            CHANGE.notified().await;
            respond(body).await
        };
        let wake = async || {
            CHANGE.notify_waiters();
            HttpResponse::Ok().finish()
        };
        let polls = web::resource(POLL_PATH).get(poll).put(wake);
        App::new().route("/kv/{key:.*}", web::route().to(respond)).service(polls)
    });
    // The floor's connections are idle while the other servers have their turns.
    let idle = Duration::from_mins(10);
    let server = server.keep_alive(idle).client_request_timeout(idle);
    rt::System::new().block_on(server.workers(1).tcp_nodelay(true).bind(address)?.run())
}

/// The file is filled first, as the WAL is, so that a sync changes no metadata.
fn serve_syncs(address: SocketAddr) -> io::Result<()> {
    let mut log = tempfile::tempfile_in(".")?;
    (0..LOG_BYTES / 4096).try_for_each(|_| log.write_all(&[0; 4096]))?;
    log.sync_all()?;
    let (listener, mut value) = (TcpListener::bind(address)?, [0; VALUE_BYTES]);
    for stream in listener.incoming() {
        let (mut stream, mut offset) = (stream?, 0);
        stream.set_nodelay(true)?;
        while stream.read_exact(&mut value).is_ok() {
            log.write_all_at(&value, offset as u64)?;
            log.sync_data()?;
            stream.write_all(&value)?;
            offset = (offset + VALUE_BYTES) % LOG_BYTES;
        }
    }
    Ok(())
}

async fn serve_polls(address: SocketAddr, path: &'static str) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    let listener = socket.listen(4096)?;
    let latest = watch::Sender::new(Event::new(path, 1));
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        spawn_local(serve_connection(stream, path, latest.clone()));
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    path: &str,
    latest: watch::Sender<Rc<Event>>,
) -> io::Result<()> {
    let (set, mut events) = (v2::set(path), latest.subscribe());
    let mut request = Vec::with_capacity(1024);
    while stream.read_buf(&mut request).await? > 0 {
        let is_poll = request.starts_with(b"GET ") && request.ends_with(b"\r\n\r\n");
        if !is_poll && request != set {
            continue; // the request is incomplete
        }
        request.clear();
        let current = Rc::clone(&events.borrow_and_update());
        if !is_poll {
            latest.send_replace(Event::new(path, current.index + 1));
        }
        stream.write_all(current.head.as_bytes()).await?;
        events.changed().await.expect("this task has a sender");
        let next = Rc::clone(&events.borrow());
        stream.write_all(next.body.as_bytes()).await?;
    }
    Ok(())
}

/// The encoded response for one index of the key.
struct Event {
    index: u64,
    head: String,
    /// The event in chunked encoding, with the final chunk.
    body: String,
}

impl Event {
    fn new(path: &str, index: u64) -> Rc<Event> {
        let head = format!(
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ncontent-type: application/json\r\n\
             x-etcd-cluster-id: cdf818194e3a8c32\r\nx-etcd-index: {index}\r\n\
             x-raft-index: {index}\r\nx-raft-term: 2\r\n\
             date: Thu, 01 Jan 2026 00:00:00 GMT\r\n\r\n"
        );
        let value = "v".repeat(VALUE_BYTES);
        let [node, previous] = [index, index - 1].map(|at| {
            format!(
                r#"{{"key":"{path}","value":"{value}","modifiedIndex":{at},"createdIndex":{at}}}"#
            )
        });
        let json = format!("{{\"action\":\"set\",\"node\":{node},\"prevNode\":{previous}}}\n");
        Rc::new(Event { index, head, body: format!("{:X}\r\n{json}\r\n0\r\n\r\n", json.len()) })
    }
}
