//! Tracks the certificates of open connections, and closes a connection when its certificate is
//! revoked or its CA is retired.
//!
//! Closing makes all reads and writes fail, and wakes the reader. This works for every protocol,
//! and no request has to consult the revocation lists.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io::{self, IoSlice},
    net::IpAddr,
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
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;
use tracing::info;

use super::{
    der::parse_certificate,
    error::with_reason,
    expiry::{ExpiringClients, Lifetime},
    identity_of,
    logins::{CertificateLogin, LoginKey, Logins},
    retirement::TrustedCas,
    revocation::{CertificateId, RevocationList},
    summary::authority_key_id,
};

/// The longest common name that X.509 permits.
const NAME_CHARS_MAX: usize = 64;

/// For this long after a reload, a handshake may still end that began with the former CAs.
const HANDSHAKE_SECONDS_MAX: i64 = 60;

/// The SHA-256 hash of a certificate chain.
type ChainDigest = [u8; digest::SHA256_OUTPUT_LEN];

/// The tasks that wait to read, by connection ID.
type Readers = BTreeMap<u64, Arc<AtomicWaker>>;

/// The open connections of one TLS configuration on which the other side presented a certificate.
#[derive(Debug, Default)]
pub struct OpenConnections(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    crls: Vec<RevocationList>,
    /// The CAs of the last reload, and its time.
    trusted: Option<(Arc<TrustedCas>, Timestamp)>,
    chains: BTreeMap<ChainDigest, (Arc<PresentedChain>, Readers)>,
    /// The certificate of each client's latest handshake, and the number of its open connections.
    clients: BTreeMap<ClientKey, (Arc<PresentedChain>, usize)>,
    last_id: u64,
    expiring: ExpiringClients,
    logins: Logins,
}

/// Identifies the connections that are assumed to use the same certificate file.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ClientKey {
    /// A short-lived certificate is replaced while its application runs, so a new connection with
    /// the same common name and address shows what the older ones will reconnect with.
    ShortLived(String, Option<IpAddr>),
    /// An operator may have tried the new files without restarting the application.
    LongLived(ChainDigest),
}

/// A certificate chain, shared by all connections that presented it.
#[derive(Debug)]
struct PresentedChain {
    digest: ChainDigest,
    common_name: String,
    ca_key_id: String,
    lifetime: Option<Lifetime>,
    ids: Vec<CertificateId>,
    certificates: Vec<CertificateDer<'static>>,
    /// The time of the first handshake, at which the chain was valid.
    accepted_at: UnixTime,
    is_revoked: AtomicBool,
}

impl PresentedChain {
    fn parse(chain: &[CertificateDer<'_>]) -> PresentedChain {
        let mut hash = digest::Context::new(&digest::SHA256);
        for der in chain {
            hash.update(der);
        }
        let mut digest = ChainDigest::default();
        digest.copy_from_slice(hash.finish().as_ref());
        let name = chain.first().and_then(identity_of).and_then(|it| it.common_name);
        let parsed: Vec<_> = chain.iter().filter_map(|der| parse_certificate(der).ok()).collect();
        PresentedChain {
            digest,
            common_name: name.unwrap_or_default().chars().take(NAME_CHARS_MAX).collect(),
            ca_key_id: parsed.first().and_then(authority_key_id).unwrap_or_default(),
            lifetime: parsed.first().map(Lifetime::of),
            ids: parsed.iter().map(CertificateId::of).collect(),
            certificates: chain.iter().map(|der| der.clone().into_owned()).collect(),
            accepted_at: UnixTime::now(),
            is_revoked: AtomicBool::new(false),
        }
    }

    fn client_key(&self, address: Option<IpAddr>) -> ClientKey {
        if self.lifetime.is_some_and(Lifetime::is_short) {
            ClientKey::ShortLived(self.common_name.clone(), address)
        } else {
            ClientKey::LongLived(self.digest)
        }
    }

    fn login_key(&self) -> LoginKey {
        (self.common_name.clone(), self.ca_key_id.clone())
    }

    fn record_use(&self, expiring: &mut ExpiringClients, now: i64) {
        if let Some(lifetime) = self.lifetime {
            expiring.record(&self.common_name, lifetime, now);
        }
    }

    fn is_listed_in(&self, crls: &[RevocationList]) -> bool {
        crls.iter().any(|list| self.ids.iter().any(|id| list.contains(id)))
    }

    fn is_retired_by(&self, trusted: &TrustedCas) -> bool {
        trusted.lack_issuer_of(&self.certificates, self.accepted_at)
    }
}

impl OpenConnections {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tracks a connection after its handshake. `address` is the client's, if the connection is
    /// incoming. Fails if the certificate has been revoked or its CA retired since the handshake began.
    pub fn track<S>(
        self: &Arc<Self>,
        stream: TlsStream<S>,
        address: Option<IpAddr>,
    ) -> io::Result<TrackedTlsStream<S>> {
        let (_, session) = stream.get_ref();
        let chain = session.peer_certificates().map(PresentedChain::parse);
        let registration = chain.map(|chain| self.register(chain, address)).transpose()?;
        Ok(TrackedTlsStream { registration, stream })
    }

    fn register(
        self: &Arc<Self>,
        chain: PresentedChain,
        address: Option<IpAddr>,
    ) -> io::Result<Registration> {
        let mut registry = self.lock();
        if chain.is_listed_in(&registry.crls) {
            return Err(revoked());
        }
        let now = Timestamp::now();
        chain.record_use(&mut registry.expiring, now.as_second());
        registry.logins.record(chain.login_key(), now.as_millisecond());
        registry.last_id += 1;
        let (id, reader) = (registry.last_id, Arc::default());
        let entry = registry.chains.entry(chain.digest);
        let (chain, readers) = entry.or_insert_with(|| (Arc::new(chain), Readers::new()));
        readers.insert(id, Arc::clone(&reader));
        let chain = Arc::clone(chain);
        let client = registry.clients.entry(chain.client_key(address));
        let (latest, connections) = client.or_insert_with(|| (Arc::clone(&chain), 0));
        *latest = Arc::clone(&chain);
        *connections += 1;
        let recent = registry
            .trusted
            .clone()
            .filter(|(_, at)| now.as_second() - at.as_second() < HANDSHAKE_SECONDS_MAX);
        drop(registry);
        let open = Registration { connections: Arc::clone(self), chain, address, id, reader };
        if recent.is_some_and(|(trusted, _)| open.chain.is_retired_by(&trusted)) {
            return Err(revoked());
        }
        Ok(open)
    }

    /// Returns the common names and expiry times of the certificates in use that expire soon.
    pub fn expiring_clients(&self) -> Vec<(String, i64)> {
        self.lock().expiring.list()
    }

    /// Returns the users that have presented a certificate since the start, by CA.
    pub fn logins(&self) -> Vec<CertificateLogin> {
        let registry = self.lock();
        registry.logins.list(
            registry.chains.values().map(|(chain, readers)| (chain.login_key(), readers.len())),
        )
    }

    /// Checks the certificates of open connections, whose handshakes may have been months ago.
    pub(super) fn update_expiring_clients(&self, now: i64) {
        let Registry { clients, expiring, .. } = &mut *self.lock();
        expiring.remove_unused(now);
        for (chain, _) in clients.values() {
            chain.record_use(expiring, now);
        }
    }

    pub(super) fn set_from_setup(&self, is_from_setup: bool) {
        self.lock().expiring.is_from_setup = is_from_setup;
    }

    /// Replaces the revocation lists, and closes the connections of the certificates in them.
    pub(super) fn revoke(&self, crls: Vec<RevocationList>) {
        let mut registry = self.lock();
        let closed = registry.close(|chain| chain.is_listed_in(&crls));
        registry.crls = crls;
        drop(registry);
        for (chain, connections) in closed {
            let common_name = chain.common_name.as_str();
            info!(common_name, connections, "closed the connections of a revoked certificate");
        }
    }

    /// Replaces the trusted CAs, and closes the connections whose certificates are from none of
    /// them. `None` closes nothing.
    pub(super) fn trust(&self, trusted: Option<TrustedCas>) {
        let (mut registry, trusted) = (self.lock(), trusted.map(Arc::new));
        registry.trusted = trusted.clone().map(|trusted| (trusted, Timestamp::now()));
        let Some(trusted) = trusted else { return };
        let open: Vec<_> = registry.chains.values().map(|(chain, _)| Arc::clone(chain)).collect();
        // Handshakes must not wait for the signature checks.
        drop(registry);
        let retired = open.iter().filter(|chain| chain.is_retired_by(&trusted));
        let retired: BTreeSet<ChainDigest> = retired.map(|chain| chain.digest).collect();
        let closed = self.lock().close(|chain| retired.contains(&chain.digest));
        for (chain, connections) in closed {
            let common_name = chain.common_name.as_str();
            info!(common_name, connections, "closed the connections of a retired CA's certificate");
        }
    }
}

impl Registry {
    /// Closes the connections of the selected chains. Returns each with its number of connections.
    fn close(
        &mut self,
        is_selected: impl Fn(&PresentedChain) -> bool,
    ) -> Vec<(Arc<PresentedChain>, usize)> {
        let mut closed = Vec::new();
        for (_, (chain, readers)) in self.chains.extract_if(.., |_, (chain, _)| is_selected(chain))
        {
            chain.is_revoked.store(true, Ordering::Release);
            for reader in readers.values() {
                reader.wake();
            }
            closed.push((chain, readers.len()));
        }
        closed
    }
}

fn revoked() -> io::Error {
    let text = "the peer's certificate has been revoked, or its CA is no longer trusted";
    io::Error::new(io::ErrorKind::ConnectionAborted, text)
}

/// Removes a connection from [`OpenConnections`] when dropped.
#[derive(Debug)]
struct Registration {
    connections: Arc<OpenConnections>,
    chain: Arc<PresentedChain>,
    address: Option<IpAddr>,
    id: u64,
    reader: Arc<AtomicWaker>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut registry = self.connections.lock();
        if let Entry::Occupied(mut entry) = registry.chains.entry(self.chain.digest) {
            let (_, readers) = entry.get_mut();
            readers.remove(&self.id);
            if readers.is_empty() {
                entry.remove();
            }
        }
        let client = registry.clients.entry(self.chain.client_key(self.address));
        if let Entry::Occupied(mut entry) = client {
            let (_, connections) = entry.get_mut();
            *connections -= 1;
            if *connections == 0 {
                entry.remove();
            }
        }
    }
}

/// A TLS connection that fails once the other side's certificate is revoked or its CA retired.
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
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;
    use crate::tls::{Purpose, Suites, TrustStore};

    #[test]
    fn an_open_connection_is_reported_when_its_certificate_becomes_due() {
        let certificate = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert;
        let chain = PresentedChain::parse(&[certificate.into()]);
        let (connections, end) =
            (Arc::<OpenConnections>::default(), chain.lifetime.unwrap().not_after);
        let open = connections.register(chain, None).unwrap();
        let reported = |days_left: i64| {
            connections.update_expiring_clients(end - days_left * 86_400);
            connections.expiring_clients().len()
        };
        assert_eq!([31, 29, 28].map(reported), [0, 1, 1]);
        drop(open);
        assert_eq!(reported(27), 0);
    }

    #[test]
    fn only_the_removal_of_its_ca_closes_a_connection() {
        let [key, other_key] =
            [(); 2].map(|()| KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let params = |year| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_before = date_time_ymd(year, 1, 1);
            params
        };
        let mut leaf = CertificateParams::new(["web".to_owned()]).unwrap();
        leaf.not_after = date_time_ymd(2011, 1, 1);
        let leaf = leaf.signed_by(&other_key, &Issuer::new(params(2000), &key)).unwrap();
        // The certificate has expired since its handshake in 2010. All CAs have the same name.
        let accepted_at = UnixTime::since_unix_epoch(Duration::from_secs(1_270_000_000));
        let chain =
            || PresentedChain { accepted_at, ..PresentedChain::parse(&[leaf.der().clone()]) };
        let (original, renewed, other) = ((2000, &key), (2020, &key), (2000, &other_key));
        for (cas, is_closed) in
            [(&[other, original][..], false), (&[other, renewed], false), (&[other], true)]
        {
            let mut store = TrustStore::default();
            for (year, key) in cas {
                store.add(params(*year).self_signed(*key).unwrap().into()).unwrap();
            }
            let connections = Arc::<OpenConnections>::default();
            let open = connections.register(chain(), None).unwrap();
            let algorithms =
                Suites::default().provider().unwrap().signature_verification_algorithms;
            connections.trust(Some(TrustedCas { store, purpose: Purpose::Client, algorithms }));
            assert_eq!(open.chain.is_revoked.load(Ordering::Acquire), is_closed);
            let late_handshake = connections.register(chain(), None);
            assert_eq!(late_handshake.is_err(), is_closed);
        }
    }

    #[test]
    fn a_renewal_supersedes_the_old_connections_of_its_client() {
        const END: i64 = 50_000 * 86_400;
        // An open connection of `web` on host 1 has certificate 0. The rows list later handshakes.
        for (days, handshakes, is_reported) in [
            (1, &[][..], true),
            (1, &[("web", 1, 1)], false),
            (90, &[("web", 1, 1)], false),
            (365, &[("web", 1, 1)], true),
            (1, &[("web", 2, 1)], true),
            (1, &[("billing", 1, 1)], true),
            (1, &[("web", 1, 1), ("web", 1, 0)], true),
        ] {
            let connections = Arc::<OpenConnections>::default();
            let connect = |(name, host, serial): (&str, u8, u8)| {
                let not_after = END + i64::from(serial) * days * 86_400;
                let chain = PresentedChain {
                    digest: [serial; _],
                    common_name: name.to_owned(),
                    ca_key_id: String::new(),
                    lifetime: Some(Lifetime { not_after, not_before: not_after - days * 86_400 }),
                    ids: Vec::new(),
                    certificates: Vec::new(),
                    accepted_at: UnixTime::now(),
                    is_revoked: AtomicBool::new(false),
                };
                connections.register(chain, Some([10, 0, 0, host].into())).unwrap()
            };
            let open = connect(("web", 1, 0));
            for &handshake in handshakes {
                connect(handshake);
            }
            connections.update_expiring_clients(END - 60);
            let expected = is_reported.then(|| ("web".to_owned(), END));
            assert_eq!(
                connections.expiring_clients(),
                expected.as_slice(),
                "{days} {handshakes:?}"
            );
            drop(open);
            assert!(connections.lock().clients.is_empty());
        }
    }
}
