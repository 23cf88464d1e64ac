//! A bare socket server, whose CPU time is the floor for a v2 long poll.
//!
//! For each poll, its single thread reads the request, writes the response head, and writes the
//! body when the key is set. It has one key, no storage and no HTTP parser, and all polls share the
//! same response bytes.

use std::{env, io, net::SocketAddr, process::Command, rc::Rc};

use test_support::process::{Process, free_addr};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::watch,
    task::spawn_local,
};

use super::{VALUE_BYTES, v2};

/// The argument that makes the benchmark's binary run as this server.
const FLAG: &str = "--floor-server=";

/// Starts the server as a separate process.
pub fn start() -> (Process, SocketAddr) {
    let (binary, address) = (env::current_exe().expect("the benchmark's path"), free_addr());
    let mut process = Process::spawn(Command::new(binary).arg(format!("{FLAG}{address}")));
    process.wait_listening(address);
    (process, address)
}

/// Returns the address to listen on, if this process was started by [`start`].
pub fn requested_address() -> Option<SocketAddr> {
    env::args().nth(1)?.strip_prefix(FLAG)?.parse().ok()
}

/// Serves polls and sets of the key at `path` until the process is killed.
pub async fn serve(address: SocketAddr, path: &'static str) -> io::Result<()> {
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
