//! Sends bursts of concurrent writes, which overflow a small mailbox.

use std::{
    io::{self, Write as _},
    net::{SocketAddr, TcpStream},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

const WRITES: usize = 64;
const INTERVAL: Duration = Duration::from_millis(100);

/// Runs `check` while the member at `addr` receives bursts of writes to the key `/burst`.
pub fn during_bursts<T>(addr: SocketAddr, check: impl FnOnce() -> T) -> T {
    during_bursts_as(addr, None, check)
}

/// Like [`during_bursts`], but the writes carry a token if one is given.
pub fn during_bursts_as<T>(addr: SocketAddr, token: Option<&str>, check: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_running, stopped) = mpsc::channel::<()>();
        scope.spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                send_burst(addr, token);
            }
        });
        check()
    })
}

fn send_burst(addr: SocketAddr, token: Option<&str>) {
    let authorization = token.map_or_default(|token| format!("Authorization: {token}\r\n"));
    let request = format!(
        "PUT /kv/burst HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{authorization}\
         Content-Length: 1\r\n\r\nx"
    );
    let mut streams: Vec<_> = (0..WRITES).map(|_| TcpStream::connect(addr).unwrap()).collect();
    for stream in &mut streams {
        stream.write_all(request.as_bytes()).unwrap();
    }
    for stream in &mut streams {
        _ = io::copy(stream, &mut io::sink());
    }
}
