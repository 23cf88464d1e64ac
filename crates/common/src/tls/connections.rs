//! Tracks the certificates of open connections, and closes a connection when its certificate is
//! revoked.
//!
//! Revocation makes all reads and writes fail, and wakes the reader. This works for every protocol,
//! and no request has to consult the revocation lists.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use aws_lc_rs::digest;
use futures_util::task::AtomicWaker;
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;
use tracing::info;

use super::{
    der::parse_certificate,
    error::with_reason,
    expiry::{ExpiringClients, Lifetime},
    identity_of,
    revocation::{CertificateId, RevocationList},
};

/// The longest common name that X.509 permits.
const NAME_CHARS_MAX: usize = 64;

/// The SHA-256 hash of a certificate chain.
type Fingerprint = [u8; digest::SHA256_OUTPUT_LEN];

/// The tasks that wait to read, by connection ID.
type Readers = BTreeMap<u64, Arc<AtomicWaker>>;

/// The open connections of one TLS configuration on which the other side presented a certificate.
#[derive(Debug, Default)]
pub struct OpenConnections(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    crls: Vec<RevocationList>,
    chains: BTreeMap<Fingerprint, (Arc<PresentedChain>, Readers)>,
    last_id: u64,
    expiring: ExpiringClients,
}

/// A certificate chain, shared by all connections that presented it.
#[derive(Debug)]
struct PresentedChain {
    fingerprint: Fingerprint,
    common_name: String,
    lifetime: Option<Lifetime>,
    ids: Vec<CertificateId>,
    is_revoked: AtomicBool,
}

impl PresentedChain {
    fn parse(chain: &[CertificateDer<'_>]) -> PresentedChain {
        let mut hash = digest::Context::new(&digest::SHA256);
        for der in chain {
            hash.update(der);
        }
        let mut fingerprint = Fingerprint::default();
        fingerprint.copy_from_slice(hash.finish().as_ref());
        let name = chain.first().and_then(identity_of).and_then(|it| it.common_name);
        let parsed: Vec<_> = chain.iter().filter_map(|der| parse_certificate(der).ok()).collect();
        PresentedChain {
            fingerprint,
            common_name: name.unwrap_or_default().chars().take(NAME_CHARS_MAX).collect(),
            lifetime: parsed.first().map(Lifetime::of),
            ids: parsed.iter().map(CertificateId::of).collect(),
            is_revoked: AtomicBool::new(false),
        }
    }

    fn record_use(&self, expiring: &mut ExpiringClients, now: i64) {
        if let Some(lifetime) = self.lifetime {
            expiring.record(&self.common_name, lifetime, now);
        }
    }

    fn is_listed_in(&self, crls: &[RevocationList]) -> bool {
        crls.iter().any(|list| self.ids.iter().any(|id| list.contains(id)))
    }
}

impl OpenConnections {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tracks a connection after its handshake. Fails if its certificate has been revoked since the
    /// handshake began.
    pub fn track<S>(self: &Arc<Self>, stream: TlsStream<S>) -> io::Result<TrackedTlsStream<S>> {
        let (_, session) = stream.get_ref();
        let Some(chain) = session.peer_certificates().map(PresentedChain::parse) else {
            return Ok(TrackedTlsStream { registration: None, stream });
        };
        let mut registry = self.lock();
        if chain.is_listed_in(&registry.crls) {
            return Err(revoked());
        }
        chain.record_use(&mut registry.expiring, Timestamp::now().as_second());
        registry.last_id += 1;
        let (id, reader) = (registry.last_id, Arc::default());
        let entry = registry.chains.entry(chain.fingerprint);
        let (chain, readers) = entry.or_insert_with(|| (Arc::new(chain), Readers::new()));
        readers.insert(id, Arc::clone(&reader));
        let chain = Arc::clone(chain);
        let registration = Some(Registration { connections: Arc::clone(self), chain, id, reader });
        Ok(TrackedTlsStream { registration, stream })
    }

    /// Returns the common names and expiry times of the certificates in use that expire soon.
    pub fn expiring_clients(&self) -> Vec<(String, i64)> {
        self.lock().expiring.list()
    }

    /// Checks the certificates of open connections, whose handshakes may have been months ago.
    pub(super) fn update_expiring_clients(&self, now: i64) {
        let Registry { chains, expiring, .. } = &mut *self.lock();
        expiring.remove_unused(now);
        for (chain, _) in chains.values() {
            chain.record_use(expiring, now);
        }
    }

    pub(super) fn set_from_setup(&self, is_from_setup: bool) {
        self.lock().expiring.is_from_setup = is_from_setup;
    }

    /// Replaces the revocation lists, and closes the connections of the certificates in them.
    pub(super) fn revoke(&self, crls: Vec<RevocationList>) {
        let (mut registry, mut closed) = (self.lock(), Vec::new());
        for (_, (chain, readers)) in
            registry.chains.extract_if(.., |_, (chain, _)| chain.is_listed_in(&crls))
        {
            chain.is_revoked.store(true, Ordering::Release);
            for reader in readers.values() {
                reader.wake();
            }
            closed.push((chain, readers.len()));
        }
        registry.crls = crls;
        drop(registry);
        for (chain, connections) in closed {
            let common_name = chain.common_name.as_str();
            info!(common_name, connections, "closed the connections of a revoked certificate");
        }
    }
}

fn revoked() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the peer's certificate has been revoked")
}

/// Removes a connection from [`OpenConnections`] when dropped.
#[derive(Debug)]
struct Registration {
    connections: Arc<OpenConnections>,
    chain: Arc<PresentedChain>,
    id: u64,
    reader: Arc<AtomicWaker>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut registry = self.connections.lock();
        if let Entry::Occupied(mut entry) = registry.chains.entry(self.chain.fingerprint) {
            let (_, readers) = entry.get_mut();
            readers.remove(&self.id);
            if readers.is_empty() {
                entry.remove();
            }
        }
    }
}

/// A TLS connection that fails once the other side's certificate is revoked.
#[derive(Debug)]
pub struct TrackedTlsStream<S> {
    registration: Option<Registration>,
    stream: TlsStream<S>,
}

impl<S> TrackedTlsStream<S> {
    /// Returns the underlying socket.
    pub fn socket(&self) -> &S {
        self.stream.get_ref().0
    }

    pub(super) fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.stream.get_ref().1.peer_certificates()
    }

    fn check_revocation(&self) -> io::Result<()> {
        match &self.registration {
            Some(it) if it.chain.is_revoked.load(Ordering::Acquire) => Err(revoked()),
            _ => Ok(()),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TrackedTlsStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(registration) = &self.registration {
            registration.reader.register(cx.waker());
        }
        self.check_revocation()?;
        Pin::new(&mut self.stream).poll_read(cx, buf).map_err(with_reason)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TrackedTlsStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_revocation()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_revocation()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_revocation()?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_revocation()?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_connection_is_reported_when_its_certificate_becomes_due() {
        let certificate = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert;
        let chain = Arc::new(PresentedChain::parse(&[certificate.into()]));
        let (connections, end) =
            (Arc::<OpenConnections>::default(), chain.lifetime.unwrap().not_after);
        connections.lock().chains.insert(chain.fingerprint, (Arc::clone(&chain), Readers::new()));
        let open = Registration {
            connections: Arc::clone(&connections),
            chain,
            id: 0,
            reader: Arc::default(),
        };
        let reported = |days_left: i64| {
            connections.update_expiring_clients(end - days_left * 86_400);
            connections.expiring_clients().len()
        };
        assert_eq!([31, 29, 28].map(reported), [0, 1, 1]);
        drop(open);
        assert_eq!(reported(27), 0);
    }
}
