//! Opens a TCP connection to the first address of a host that accepts it.

use std::{io, net::SocketAddr, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rustix::net::sockopt;
use tokio::{
    net::{TcpSocket, TcpStream},
    time::timeout,
};

use super::{address::Destination, lookup::resolve};

/// How long an attempt may be pending before the next address is tried as well, as in RFC 8305.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The interval between TCP keepalive probes, as in Go. They end the wait for a host that has lost
/// power.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug, thiserror::Error)]
#[error("connection timed out")]
struct DialTimeout;

/// Connects to `destination`. `limit` begins after the name lookup.
///
/// `receive_buffer` is the value of `SO_RCVBUF`, or `None` for the kernel's choice. It is set first, as
/// tcp(7) requires. The handshake derives the window and the segment size from it, and with a smaller
/// buffer than those, the sender waits for a timer after every segment.
pub async fn connect(
    destination: &Destination,
    limit: Duration,
    receive_buffer: Option<u32>,
) -> io::Result<TcpStream> {
    let attempt = |addresses: &[SocketAddr]| {
        within(limit, race(in_order(addresses, destination.port), receive_buffer))
    };
    let resolution = resolve(&destination.host).await?;
    let mut result = attempt(&resolution.addresses).await;
    if result.is_err() {
        let later = resolution.later_addresses().await;
        if !later.is_empty() {
            result = attempt(&later).await;
        }
    }
    result.inspect(set_socket_options)
}

/// Runs one step of opening a connection, and fails if it takes longer than `limit`.
pub async fn within<T>(
    limit: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timed_out = |_| Err(io::Error::new(io::ErrorKind::TimedOut, DialTimeout));
    timeout(limit, step).await.unwrap_or_else(timed_out)
}

/// Returns whether the error is that of [`within`].
pub fn is_dial_timeout(error: &io::Error) -> bool {
    error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<DialTimeout>)
}

/// Disables Nagle's algorithm, and enables keepalive probes. Errors are ignored, because they occur
/// only if the connection has already failed, or in a sandbox that lacks the options.
pub fn set_socket_options(tcp: &TcpStream) {
    _ = tcp.set_nodelay(true);
    _ = sockopt::set_socket_keepalive(tcp, true)
        .and_then(|()| sockopt::set_tcp_keepidle(tcp, KEEPALIVE_INTERVAL))
        .and_then(|()| sockopt::set_tcp_keepintvl(tcp, KEEPALIVE_INTERVAL));
}

/// Adds the port, and alternates between IPv4 and IPv6, because either can be unroutable as a whole.
fn in_order(addresses: &[SocketAddr], port: u16) -> Vec<SocketAddr> {
    let (mut counts, mut ranked) = ([0_usize; 2], Vec::new());
    for mut address in addresses.iter().copied() {
        let count = &mut counts[usize::from(address.is_ipv6())];
        address.set_port(port);
        ranked.push((*count, address));
        *count += 1;
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// Returns the first connection that is established. Attempts overlap, so that an address that does
/// not respond delays the others only briefly.
async fn race(addresses: Vec<SocketAddr>, receive_buffer: Option<u32>) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    loop {
        match untried.next() {
            Some(address) => attempts.push(connect_to(address, receive_buffer)),
            None if attempts.is_empty() => return Err(last_error),
            None => {}
        }
        let next = attempts.next();
        let finished = if untried.as_slice().is_empty() {
            next.await
        } else {
            timeout(NEXT_ATTEMPT_DELAY, next).await.unwrap_or(None)
        };
        match finished {
            Some(Ok(tcp)) => return Ok(tcp),
            Some(Err(error)) => last_error = error,
            None => {}
        }
    }
}

async fn connect_to(address: SocketAddr, receive_buffer: Option<u32>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(bytes) = receive_buffer {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.connect(address).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unresponsive_address_does_not_block_the_next() {
        let listener = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (silent, good) = (listener(), listener());
        // Nothing accepts these connections, so further attempts hang once the backlog is full.
        rustix::net::listen(&silent, 0).unwrap();
        let silent_at = silent.local_addr().unwrap();
        let mut waiting = Vec::new();
        while let Ok(connected) =
            timeout(Duration::from_millis(300), TcpStream::connect(silent_at)).await
        {
            waiting.push(connected.unwrap());
            assert!(waiting.len() < 100, "the backlog never filled up");
        }
        let rejected = listener().local_addr().unwrap();
        let good_at = good.local_addr().unwrap();
        let tcp = race(vec![rejected, silent_at, good_at], None).await.unwrap();
        assert_eq!(tcp.peer_addr().unwrap(), good_at);
        let none = race(vec![rejected, rejected], None).await.unwrap_err();
        assert_eq!(none.kind(), io::ErrorKind::ConnectionRefused);
        let silent =
            Destination { is_secure: false, host: "127.0.0.1".into(), port: silent_at.port() };
        let late = connect(&silent, Duration::from_millis(10), None).await.unwrap_err();
        assert!(is_dial_timeout(&late) && !is_dial_timeout(&none));
    }

    #[test]
    fn the_address_families_alternate() {
        let parse = |texts: [&str; 4]| texts.map(|text| text.parse::<SocketAddr>().unwrap());
        let found = parse(["[::1]:0", "[::2]:0", "[fe80::3%2]:0", "10.0.0.1:0"]);
        assert_eq!(
            in_order(&found, 7),
            parse(["[::1]:7", "10.0.0.1:7", "[::2]:7", "[fe80::3%2]:7"])
        );
    }

    #[tokio::test]
    async fn the_server_sends_segments_that_fit_a_narrow_buffer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let destination = Destination { is_secure: false, host: "127.0.0.1".into(), port };
        let _client = connect(&destination, Duration::MAX, Some(8192)).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        assert!(socket2::SockRef::from(&server).tcp_mss().unwrap() <= 8192);
    }
}
