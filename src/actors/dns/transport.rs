//! Reads DNS queries from UDP and TCP sockets, sends them to the actor, and writes the responses.

use std::{
    io,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use socket_pktinfo::PktInfo;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{Notify, Semaphore},
    task::yield_now,
    time::{sleep, timeout},
};

use super::{
    DnsQuery, DnsResponse, DnsStatus, Protocol, RESPONSE_CODES, encode::QUERY_BYTES_MAX,
    engine::server_failure, udp::DnsSocket,
};
use crate::actors::mailbox::Mailbox;

/// The maximum number of TCP connections of a listener. Further ones wait in its backlog.
const CONNECTIONS_MAX: usize = 512;
/// How long a TCP client may take to send a query and read the response. This also limits how long
/// a connection may be idle.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// The same while other connections are waiting (RFC 7766, section 6.2.3). It exceeds the time for
/// which a query may wait for host names.
const TCP_TIMEOUT_CROWDED: Duration = Duration::from_millis(1500);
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
    pub async fn serve_udp(self, socket: DnsSocket) {
        let mut buffer = [0; QUERY_BYTES_MAX as usize];
        let mut pending = FuturesUnordered::new();
        loop {
            let mut received = tokio::select! {
                biased;
                Some((addresses, response)) = pending.next() => {
                    self.send_udp(&socket, &addresses, response);
                    continue;
                }
                received = socket.receive(&mut buffer) => received,
            };
            if let Err(error) = &received {
                tracing::debug!(%error, "cannot receive a DNS query");
                sleep(RETRY_DELAY).await;
            }
            while let Ok((length, addresses)) = received {
                let message = &buffer[..length];
                let query = DnsQuery { message: message.to_vec(), protocol: Protocol::Udp };
                let Ok(reply) = self.mailbox.send(query) else {
                    self.send_udp(&socket, &addresses, server_failure(message, Protocol::Udp));
                    yield_now().await; // the actor shares this thread
                    break;
                };
                pending.push(async move { (addresses, reply.await.ok().flatten()) });
                received = socket.try_receive(&mut buffer);
            }
        }
    }

    fn send_udp(&self, socket: &DnsSocket, query: &PktInfo, response: Option<DnsResponse>) {
        let Some(response) = response else { return };
        self.count(&response);
        // If the send buffer is full, the response is lost like any other datagram.
        if let Err(error) = socket.respond(query, &response.message) {
            tracing::debug!(%error, client = %query.addr_src, "cannot send a DNS response");
        }
    }

    /// Serves a TCP listener until the task is dropped. At the connection limit, a new connection
    /// waits until another one ends, or has been idle long enough to be closed.
    pub async fn serve_tcp(self, listener: TcpListener) {
        let (slots, crowded) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Rc::new(Notify::new()));
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a DNS connection");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            let slot = loop {
                if slots.available_permits() == 0 {
                    crowded.notify_waiters();
                }
                if let Ok(slot) = timeout(RETRY_DELAY, Arc::clone(&slots).acquire_owned()).await {
                    break slot;
                }
            };
            let (transport, crowded) = (self.clone(), Rc::clone(&crowded));
            actix::spawn(async move {
                transport.serve_connection(stream, &crowded).await;
                drop(slot);
            });
        }
    }

    async fn serve_connection(&self, mut stream: TcpStream, crowded: &Notify) {
        _ = stream.set_nodelay(true); // only affects latency
        loop {
            let evicted = async {
                sleep(TCP_TIMEOUT_CROWDED).await;
                crowded.notified().await;
                self.status.rejected_connections.fetch_add(1, Ordering::Relaxed);
            };
            tokio::select! {
                biased;
                result = timeout(TCP_TIMEOUT, self.exchange(&mut stream)) => {
                    if !matches!(result, Ok(Ok(()))) {
                        return;
                    }
                }
                () = evicted => return,
            }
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
