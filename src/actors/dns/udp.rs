//! A UDP socket that responds from the address to which a query was sent (RFC 2181, section 4.1).
//! On a wildcard socket, the kernel would otherwise choose the address, and clients ignore a
//! response from any other.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
};

use callboard_common::platform;
use socket_pktinfo::{PktInfo, PktInfoUdpSocket};
use socket2::{Domain, MsgHdr, SockRef};
use tokio::{io::Interest, net::UdpSocket};

/// The requested size of the receive buffer. The kernel caps it at `net.core.rmem_max`.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;

/// Binds a non-blocking socket. The IPv6 wildcard address also receives IPv4.
pub fn bind(address: SocketAddr) -> io::Result<PktInfoUdpSocket> {
    let socket = PktInfoUdpSocket::new(Domain::for_address(address))?;
    let options = socket2::Socket::from(socket.try_clone_std()?);
    if address.is_ipv6() {
        options.set_only_v6(!address.ip().is_unspecified())?;
    }
    options.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// A socket from [`bind`] that is registered with the runtime.
pub struct DnsSocket {
    receiver: PktInfoUdpSocket,
    /// Another descriptor of the same socket.
    socket: UdpSocket,
}

impl DnsSocket {
    /// Registers the socket with the current thread's runtime.
    pub fn new(receiver: PktInfoUdpSocket) -> io::Result<DnsSocket> {
        Ok(DnsSocket { socket: UdpSocket::from_std(receiver.try_clone_std()?)?, receiver })
    }

    /// Waits for a datagram. Returns its length and addresses. Cancel safe.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, PktInfo)> {
        self.socket.async_io(Interest::READABLE, || self.receiver.recv(buffer)).await
    }

    /// Like [`DnsSocket::receive`], but fails if no datagram is waiting.
    pub(super) fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, PktInfo)> {
        self.socket.try_io(Interest::READABLE, || self.receiver.recv(buffer))
    }

    /// Sends the response to a datagram. Fails if the send buffer is full.
    pub(super) fn respond(&self, query: &PktInfo, message: &[u8]) -> io::Result<()> {
        let (client, buffers) = (query.addr_src.into(), [IoSlice::new(message)]);
        let control = platform::source_address_control(query.addr_dst);
        let header = MsgHdr::new().with_addr(&client).with_buffers(&buffers).with_control(&control);
        SockRef::from(&self.socket).sendmsg(&header, 0).map(drop)
    }
}
