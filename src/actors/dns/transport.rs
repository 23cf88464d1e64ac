//! Reads DNS queries from UDP and TCP sockets, sends them to the actor, and writes the responses.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    time::{sleep, timeout},
};

use super::{
    DnsQuery, DnsResponse, DnsStatus, Protocol, RESPONSE_CODES, encode::QUERY_BYTES_MAX,
    engine::server_failure,
};
use crate::actors::mailbox::Mailbox;

/// How long a TCP client may take to send a query and read the response. This also limits how long
/// a connection may be idle.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a socket error, such as running out of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves sockets on behalf of the DNS actor.
#[derive(Clone)]
pub struct DnsTransport {
    /// The actor's mailbox.
    pub mailbox: Mailbox<DnsQuery>,
    /// The counters to update.
    pub status: Arc<DnsStatus>,
}

impl DnsTransport {
    /// Serves a UDP socket until the task is dropped.
    ///
    /// Each round moves all waiting datagrams into the mailbox before it sends any response, so
    /// that an overload shows in the mailbox's metrics and clients get SERVFAIL instead of silence.
    pub async fn serve_udp(self, socket: UdpSocket) {
        let mut buffer = [0; QUERY_BYTES_MAX as usize];
        let mut pending = Vec::new();
        loop {
            let mut received = socket.recv_from(&mut buffer).await;
            if let Err(error) = &received {
                tracing::debug!(%error, "cannot receive a DNS query");
                sleep(RETRY_DELAY).await;
            }
            while let Ok((length, client)) = received {
                let message = &buffer[..length];
                let query = DnsQuery { message: message.to_vec(), protocol: Protocol::Udp };
                let Ok(reply) = self.mailbox.send(query) else {
                    self.send_udp(&socket, client, server_failure(message, Protocol::Udp));
                    break;
                };
                pending.push((client, reply));
                received = socket.try_recv_from(&mut buffer);
            }
            for (client, reply) in pending.drain(..) {
                self.send_udp(&socket, client, reply.await.ok().flatten());
            }
        }
    }

    fn send_udp(&self, socket: &UdpSocket, client: SocketAddr, response: Option<DnsResponse>) {
        let Some(response) = response else { return };
        self.count(&response);
        // If the send buffer is full, the response is lost like any other datagram.
        let flags = rustix::net::SendFlags::DONTWAIT;
        if let Err(error) = rustix::net::sendto(socket, &response.message, flags, &client) {
            tracing::debug!(%error, %client, "cannot send a DNS response");
        }
    }

    /// Serves a TCP listener until the task is dropped. `admit` returns a permit that is held while
    /// the connection is open, or `None` to close it.
    pub async fn serve_tcp<P: 'static>(
        self,
        listener: TcpListener,
        admit: impl Fn(IpAddr) -> Option<P>,
    ) {
        loop {
            let (mut stream, client) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a DNS connection");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(permit) = admit(client.ip()) else {
                self.status.rejected_connections.fetch_add(1, Ordering::Relaxed);
                continue;
            };
            _ = stream.set_nodelay(true); // only affects latency
            let transport = self.clone();
            actix::spawn(async move {
                let _permit = permit;
                while let Ok(Ok(())) = timeout(TCP_TIMEOUT, transport.exchange(&mut stream)).await {
                }
            });
        }
    }

    /// Reads one query from a connection and writes its response.
    async fn exchange(&self, stream: &mut TcpStream) -> io::Result<()> {
        let length = stream.read_u16().await?;
        if length > QUERY_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut message = vec![0; length.into()];
        stream.read_exact(&mut message).await?;
        let query = DnsQuery { message: message.clone(), protocol: Protocol::Tcp };
        let response = match self.mailbox.send(query) {
            Ok(reply) => reply.await.ok().flatten(),
            Err(_) => server_failure(&message, Protocol::Tcp),
        };
        let response = response.ok_or(io::ErrorKind::InvalidData)?;
        self.count(&response);
        let length = (response.message.len() as u16).to_be_bytes();
        stream.write_all(&[&length[..], &response.message].concat()).await
    }

    fn count(&self, response: &DnsResponse) {
        if let Some(index) = RESPONSE_CODES.iter().position(|(code, _)| *code == response.code) {
            self.status.responses[index].fetch_add(1, Ordering::Relaxed);
        }
        if response.is_truncated {
            self.status.truncated.fetch_add(1, Ordering::Relaxed);
        }
    }
}
