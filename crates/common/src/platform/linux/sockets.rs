//! Socket options and addresses.

use std::{
    io,
    net::IpAddr,
    os::{fd::BorrowedFd, linux::net::SocketAddrExt as _, unix::net::SocketAddr},
    time::Duration,
};

use rustix::net::{Shutdown, shutdown, sockopt};
use socket2::SockRef;

/// The levels and types of the control messages that set a source address.
const IP_PKTINFO: [i32; 2] = [0, 8];
const IPV6_PKTINFO: [i32; 2] = [41, 50];

/// Returns the address of a Unix socket in the abstract namespace.
pub fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Makes a listener refuse connections until it listens again. It stays bound to its address.
pub fn stop_listening(socket: BorrowedFd<'_>) -> io::Result<()> {
    if sockopt::socket_acceptconn(socket)? {
        shutdown(socket, Shutdown::Read)?;
    }
    Ok(())
}

/// Makes a TCP socket writable only while less than about `bytes` are unsent. Some sandboxes lack this
/// option.
pub fn limit_unsent_bytes(socket: BorrowedFd<'_>, bytes: u32) {
    _ = SockRef::from(&socket).set_tcp_notsent_lowat(bytes);
}

/// Closes a TCP connection whose data stays unacknowledged for `timeout`. Zero selects the default.
pub fn set_write_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    Ok(sockopt::set_tcp_user_timeout(socket, millis)?)
}

/// Returns the control message that sends a datagram from `source`.
///
/// That is a `cmsghdr` with an `in_pktinfo` or `in6_pktinfo`; see ip(7) and ipv6(7). The interface
/// index is 0, so that the routing table chooses the interface.
pub fn source_address_control(source: IpAddr) -> Vec<u8> {
    let ([level, kind], data): (_, &[&[u8]]) = match source {
        IpAddr::V4(ip) => (IP_PKTINFO, &[&[0; 4], &ip.octets(), &[0; 4]]),
        IpAddr::V6(ip) => (IPV6_PKTINFO, &[&ip.octets(), &[0; 4]]),
    };
    let data = data.concat();
    let length = size_of::<usize>() + 2 * size_of::<i32>() + data.len();
    [&length.to_ne_bytes()[..], &level.to_ne_bytes(), &kind.to_ne_bytes(), &data].concat()
}
