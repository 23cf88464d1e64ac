//! Binds listening sockets.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs},
    os::fd::{AsFd as _, OwnedFd},
    time::Duration,
};

use callboard_common::platform;
use rustix::{
    io::Errno,
    net::{getsockname, sockopt},
};
use socket2::{Domain, Socket, Type};

/// The interval between TCP keepalive probes, as in etcd. They keep idle watches open through
/// firewalls, and close the connections of clients that have vanished.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The length of an accept queue.
const BACKLOG: i32 = 4096;

/// A listening socket, and whether it accepts TLS connections, plaintext connections, or both.
#[derive(Debug)]
pub struct BoundSocket {
    pub socket: TcpListener,
    /// Accept plaintext connections.
    pub plain: bool,
    /// Accept TLS connections.
    pub tls: bool,
}

/// Listens on all `hosts`, each given as host, port, and whether to use TLS. Hosts with the same
/// address share one socket. The error includes the index of the host that failed.
pub fn bind_all(hosts: &[(&str, u16, bool)]) -> Result<Vec<BoundSocket>, (usize, io::Error)> {
    let mut sockets: Vec<(SocketAddr, BoundSocket)> = Vec::new();
    for (index, &(host, port, tls)) in hosts.iter().enumerate() {
        let addresses = resolve(&(host, port)).map_err(|error| (index, error))?;
        let existing = sockets.iter_mut().find(|(address, _)| addresses.first() == Some(address));
        if let Some((_, bound)) = existing {
            bound.plain |= !tls;
            bound.tls |= tls;
            continue;
        }
        let (address, socket) = listen_at_first(&addresses).map_err(|error| (index, error))?;
        sockets.push((address, BoundSocket { socket, plain: !tls, tls }));
    }
    Ok(sockets.into_iter().map(|(_, bound)| bound).collect())
}

/// Listens on the first address of `host` that can be bound.
///
/// As in etcd, IPv4 is preferred over IPv6: `localhost` is 127.0.0.1 even if the system lists `::1`
/// first. As in Go, `0.0.0.0` and `::` both mean all IPv4 and IPv6 addresses.
pub fn bind(host: impl ToSocketAddrs) -> io::Result<TcpListener> {
    listen_at_first(&resolve(&host)?).map(|(_, socket)| socket)
}

/// Makes a listener refuse connections, or accept them again. It stays bound to its address.
pub fn set_listening(socket: &TcpListener, is_listening: bool) -> io::Result<()> {
    if is_listening {
        Ok(rustix::net::listen(socket, BACKLOG)?)
    } else {
        platform::stop_listening(socket.as_fd())
    }
}

/// Reserves an ephemeral port on `host` for as long as the returned socket stays open. Nothing
/// listens on the port until [`bind`] is called for it.
pub fn reserve_port(host: &str) -> io::Result<(OwnedFd, u16)> {
    let (_, socket) = first_success(&resolve(&(host, 0))?, open)?;
    let address = SocketAddr::try_from(getsockname(&socket)?)?;
    Ok((socket, address.port()))
}

/// Resolves `host` and returns its addresses in order of preference.
fn resolve(host: &impl ToSocketAddrs) -> io::Result<Vec<SocketAddr>> {
    let addresses = host.to_socket_addrs()?.map(|address| {
        if address.ip().is_unspecified() {
            SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()))
        } else {
            address
        }
    });
    let mut addresses: Vec<SocketAddr> = addresses.collect();
    addresses.sort_unstable();
    Ok(addresses)
}

fn listen_at_first(addresses: &[SocketAddr]) -> io::Result<(SocketAddr, TcpListener)> {
    first_success(addresses, |address| {
        let socket = open(address)?;
        // Accepted connections inherit these options.
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
        rustix::net::listen(&socket, BACKLOG)?;
        Ok(TcpListener::from(socket))
    })
}

/// Calls `open` with each address until one succeeds. Returns the last error if all fail.
fn first_success<T>(
    addresses: &[SocketAddr],
    open: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<(SocketAddr, T)> {
    let mut last_error =
        io::Error::new(io::ErrorKind::InvalidInput, "host name resolves to no addresses");
    for &address in addresses {
        match open(address) {
            Ok(opened) => return Ok((address, opened)),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Returns a socket that is bound to `address` but not listening yet.
fn open(address: SocketAddr) -> io::Result<OwnedFd> {
    let open = |address: SocketAddr| -> io::Result<OwnedFd> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(!address.ip().is_unspecified())?;
        }
        socket.bind(&address.into())?;
        Ok(socket.into())
    };
    let lacks_ipv6 = |error: &io::Error| {
        matches!(Errno::from_io_error(error), Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL))
    };
    let opened = match open(address) {
        // The IPv4 wildcard then covers all of the system's addresses.
        Err(error) if lacks_ipv6(&error) && address.ip().is_unspecified() => {
            open((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        opened => opened,
    };
    opened.map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::ACCESS) if address.port() < 1024 => {
            let hint = "a port below 1024 requires the capability CAP_NET_BIND_SERVICE; under \
                        systemd, add it to AmbientCapabilities= and CapabilityBoundingSet=";
            io::Error::new(error.kind(), format!("{error}: {hint}"))
        }
        _ => error,
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn accepted_connections_send_keepalive_probes() {
        let listener = bind("127.0.0.1:0").unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        assert_eq!(sockopt::socket_keepalive(&accepted), Ok(true));
        assert_eq!(sockopt::tcp_keepidle(&accepted), Ok(KEEPALIVE_INTERVAL));
        assert_eq!(sockopt::tcp_keepintvl(&accepted), Ok(KEEPALIVE_INTERVAL));
    }

    #[test]
    fn ipv4_is_preferred() {
        let host: [SocketAddr; 2] =
            [(Ipv6Addr::LOCALHOST, 0).into(), (Ipv4Addr::LOCALHOST, 0).into()];
        let listener = bind(&host[..]).unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::LOCALHOST);
    }

    #[test]
    fn hosts_with_the_same_address_share_a_socket() {
        let (_reserved, port) = reserve_port("127.0.0.1").unwrap();
        for (hosts, expected) in [
            (&[("127.0.0.1", false), ("127.0.0.1", true)][..], &[(true, true)][..]),
            (&[("127.0.0.1", false), ("localhost", false)], &[(true, false)]),
            (&[("localhost", true), ("127.0.0.1", true)], &[(false, true)]),
            (&[("0.0.0.0", true), ("::", false)], &[(true, true)]),
            (&[("127.0.0.1", true), ("127.0.0.2", false)], &[(false, true), (true, false)]),
        ] {
            let hosts: Vec<_> = hosts.iter().map(|&(host, tls)| (host, port, tls)).collect();
            let sockets = bind_all(&hosts).unwrap();
            let modes: Vec<_> = sockets.iter().map(|bound| (bound.plain, bound.tls)).collect();
            assert_eq!(modes, expected, "{hosts:?}");
        }
        let _listener = bind(("127.0.0.1", port)).unwrap();
        let (index, error) = bind_all(&[("127.0.0.2", port, false), ("127.0.0.1", port, false)])
            .map(|sockets| sockets.len())
            .unwrap_err();
        assert_eq!((index, error.kind()), (1, io::ErrorKind::AddrInUse));
    }

    #[test]
    fn a_reserved_port_rejects_connections_until_it_is_bound() {
        let (reserved, port) = reserve_port("127.0.0.1").unwrap();
        let rejected = TcpStream::connect(("127.0.0.1", port)).unwrap_err();
        assert_eq!(rejected.kind(), io::ErrorKind::ConnectionRefused);
        let listener = bind(("127.0.0.1", port)).unwrap();
        TcpStream::connect(("127.0.0.1", port)).unwrap();
        drop(reserved);
        assert_eq!(listener.local_addr().unwrap().port(), port);
    }

    #[test]
    fn unspecified_addresses_include_ipv4_and_ipv6() {
        for host in ["0.0.0.0", "::"] {
            let listener = bind((host, 0)).unwrap();
            let address = listener.local_addr().unwrap();
            TcpStream::connect((Ipv4Addr::LOCALHOST, address.port())).unwrap();
            if address.is_ipv6() && TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
                TcpStream::connect((Ipv6Addr::LOCALHOST, address.port())).unwrap();
            }
        }
    }
}
