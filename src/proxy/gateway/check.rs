//! The gateway's health check. It has neither certificates nor credentials, and must find out whether an
//! endpoint uses TLS.
//!
//! A port that requires a client certificate, or serves only gRPC, cannot be asked whether it is ready.
//! There, any response counts.

use std::{
    io,
    os::fd::AsFd as _,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use actix_http::{ResponseHead, StatusCode};
use bytes::Bytes;
use callboard_common::{dial, platform, tls::is_tls_error};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::sleep,
};

use crate::{
    memory::MemoryStatus,
    proxy::{
        check::{self, Finding},
        connection::{Connection, is_closed_by_peer},
        endpoint::Endpoint,
    },
    tls::{Destination, Dialer, MaybeTlsStream, is_plain_text},
};

/// How long a connection attempt, or data on the connection, may stay unacknowledged. TCP alone would
/// retry at growing intervals, and notice late that a partition has ended.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a check looks for responses to clients, while it waits for its own.
const TRAFFIC_INTERVAL: Duration = Duration::from_millis(250);
const HEADERS: &str = "User-Agent: callboard-gateway\r\n";
/// The beginning of an HTTP/2 connection, with an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The check of one endpoint.
pub struct GatewayCheck {
    endpoint: Arc<Endpoint>,
    dialer: Arc<Dialer>,
    memory: Arc<MemoryStatus>,
    is_secure: bool,
    /// Whether the last response was not one to the request.
    is_opaque: bool,
    connection: Option<Connection>,
}

impl GatewayCheck {
    pub fn new(
        endpoint: Arc<Endpoint>,
        dialer: Arc<Dialer>,
        memory: Arc<MemoryStatus>,
    ) -> GatewayCheck {
        let is_secure = endpoint.destination.is_secure;
        GatewayCheck { endpoint, dialer, memory, is_secure, is_opaque: false, connection: None }
    }

    pub async fn run(&mut self) -> Finding {
        if let Some(connection) = self.connection.take()
            && let Ok((head, body)) = self.ask(connection).await
        {
            return Finding::of_response(&head, &body);
        }
        // A busy member lets new handshakes wait, and must not lose its clients for that.
        let (endpoint, is_opaque) = (Arc::clone(&self.endpoint), self.is_opaque);
        endpoint.has_traffic.store(false, Relaxed);
        let traffic = async {
            while !endpoint.has_traffic.load(Relaxed) {
                sleep(TRAFFIC_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            result = self.run_anew() => result.unwrap_or_else(|error| Finding::of_error(&error)),
            () = traffic, if is_opaque => Finding::READY,
        }
    }

    /// Checks the endpoint on a new connection.
    async fn run_anew(&mut self) -> io::Result<Finding> {
        if self.is_secure {
            match self.with_tls().await {
                Err(error) if is_plain_text(&error) => self.is_secure = false,
                result => return result,
            }
        }
        let connection = self.wrap(MaybeTlsStream::Plain(self.connect().await?));
        match self.ask(connection).await {
            Ok((head, body)) if !asks_for_tls(&head, &body) => {
                return Ok(Finding::of_response(&head, &body));
            }
            Err(error) if is_closed_by_peer(&error) && self.speaks_http2().await => {
                return Ok(self.any_response());
            }
            Err(error)
                if !is_closed_by_peer(&error) && error.kind() != io::ErrorKind::InvalidData =>
            {
                return Err(error);
            }
            _ => self.connection = None,
        }
        match self.with_tls().await {
            Err(error) if is_plain_text(&error) => Ok(self.any_response()),
            result => result.inspect(|_| self.is_secure = true),
        }
    }

    async fn with_tls(&mut self) -> io::Result<Finding> {
        let destination = Destination { is_secure: true, ..self.endpoint.destination.clone() };
        let io = match self.dialer.handshake(&destination, self.connect().await?).await {
            Err(error) if is_tls_error(&error) && !is_plain_text(&error) => {
                return Ok(self.any_response());
            }
            result => result?,
        };
        // With TLS 1.3, the alert for a missing certificate replaces the response.
        match self.ask(self.wrap(io)).await {
            Ok((head, body)) => Ok(Finding::of_response(&head, &body)),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(error),
            Err(_) => Ok(self.any_response()),
        }
    }

    async fn speaks_http2(&self) -> bool {
        const SETTINGS: u8 = 4;
        let first_frame = async {
            let (mut tcp, mut start) = (self.connect().await?, [0; 4]);
            tcp.write_all(HTTP2_PREFACE).await?;
            tcp.read_exact(&mut start).await.map(|_| start[3])
        };
        matches!(first_frame.await, Ok(SETTINGS))
    }

    fn any_response(&mut self) -> Finding {
        self.is_opaque = true;
        Finding::READY
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let tcp = dial::connect(&self.endpoint.destination, NETWORK_TIMEOUT, None).await?;
        platform::set_write_timeout(tcp.as_fd(), NETWORK_TIMEOUT)?;
        Ok(tcp)
    }

    fn wrap(&self, io: MaybeTlsStream) -> Connection {
        Connection::new(io, &self.memory, Arc::default())
    }

    /// Sends the request, and keeps the connection if it can be used again.
    async fn ask(&mut self, mut connection: Connection) -> io::Result<(ResponseHead, Bytes)> {
        let response = check::ask(&mut connection, &self.endpoint, HEADERS).await?;
        self.is_opaque = false;
        self.connection = connection.is_reusable().then_some(connection);
        Ok(response)
    }
}

/// Whether a server has responded that its port needs TLS, as members, Go and nginx do.
fn asks_for_tls(head: &ResponseHead, body: &[u8]) -> bool {
    head.status == StatusCode::BAD_REQUEST && memchr::memmem::find(body, b"HTTPS").is_some()
}
