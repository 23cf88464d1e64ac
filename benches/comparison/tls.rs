//! ECDSA P-256 certificates like those of `callboard setup`, connections that use them, and the cost
//! of a handshake.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use rustls::{ClientConfig, RootCertStore, client::Resumption, pki_types::PrivatePkcs8KeyDer};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;

use super::{Bench, grpc::Channel, load::Load, v3};
use crate::support::{
    http::{Connection, Socket, connect_from},
    now,
    server::{Program, Server},
};

/// A CA, with the files of a certificate that all members share.
pub struct Certificates {
    ca: CertifiedIssuer<'static, KeyPair>,
    files: TempDir,
}

impl Certificates {
    pub fn new(parent: &Path) -> Certificates {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        );
        let files = tempfile::tempdir_in(parent).expect("a temporary directory");
        let all = Certificates { ca: ca.expect("a CA"), files };
        let (certificate, key) = all.issue("member");
        for (name, pem) in [
            ("trusted-ca-file", all.ca.pem()),
            ("cert-file", certificate.pem()),
            ("key-file", key.serialize_pem()),
        ] {
            std::fs::write(all.files.path().join(name), pem).expect("a file");
        }
        all
    }

    fn issue(&self, name: &str) -> (Certificate, KeyPair) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("an address");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        (params.signed_by(&key, &self.ca).expect("a certificate"), key)
    }

    /// Starts members with mutual TLS for clients and peers, and returns the leader.
    pub fn start(&self, bench: &Bench, program: &Program, size: usize) -> Server {
        let mut flags = Vec::new();
        for port in ["", "peer-"] {
            flags.push(format!("--{port}client-cert-auth"));
            for name in ["trusted-ca-file", "cert-file", "key-file"] {
                flags.push(format!("--{port}{name}={}", self.files.path().join(name).display()));
            }
        }
        if !program.is_etcd() {
            flags.push("--client-cert-optional".to_owned()); // for clients with a password
        }
        Server::start_with_tls(program, &bench.parent, size, &flags)
    }

    /// Returns the TLS endpoint of `server`, for a client with the certificate of `user` if there is
    /// one. Its handshakes are never resumed.
    pub fn endpoint(&self, server: &Server, user: Option<&str>) -> Endpoint {
        let mut roots = RootCertStore::empty();
        roots.add(self.ca.der().clone()).expect("a root");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("supported versions")
            .with_root_certificates(roots);
        let mut config = match user.map(|user| self.issue(user)) {
            Some((certificate, key)) => {
                let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
                builder.with_client_auth_cert(vec![certificate.der().clone()], key).expect("a key")
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Endpoint { address: server.tls_address(), tls: Some(Arc::new(config).into()), token: None }
    }
}

/// A member's address, and how a client connects to it.
#[derive(Clone)]
pub struct Endpoint {
    pub address: SocketAddr,
    tls: Option<TlsConnector>,
    /// The token for gRPC calls.
    pub token: Option<String>,
}

impl Endpoint {
    /// Returns an endpoint without TLS or credentials.
    pub fn plain(address: SocketAddr) -> Endpoint {
        Endpoint { address, tls: None, token: None }
    }

    async fn connect(&self, protocol: &[u8]) -> io::Result<Box<dyn Socket>> {
        static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
        let stream =
            connect_from(CONNECTIONS.fetch_add(1, Ordering::Relaxed), self.address).await?;
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        let tls = tls.with_alpn(vec![protocol.to_vec()]);
        Ok(Box::new(tls.connect(self.address.ip().into(), stream).await?))
    }

    /// Opens an HTTP/2 connection.
    pub async fn try_channel(&self) -> io::Result<Channel> {
        let channel = Channel::over(self.connect(b"h2").await?);
        if let Some(token) = &self.token {
            channel.set_token(token);
        }
        Ok(channel)
    }

    pub async fn channel(&self) -> Channel {
        self.try_channel().await.expect("a connection")
    }

    /// Opens an HTTP/1.1 connection.
    pub async fn http1(&self) -> io::Result<Connection> {
        self.connect(b"http/1.1").await.map(Connection::over)
    }
}

/// Measures clients that connect, read one key and disconnect.
pub async fn handshakes(bench: &mut Bench, program: &Program) {
    let certificates = Certificates::new(&bench.parent);
    let server = certificates.start(bench, program, 1);
    let endpoint = certificates.endpoint(&server, Some("bench"));
    v3::put(&endpoint.channel().await, v3::key(0), 0).await;
    let mut load = Load::default();
    for _ in 0..8 {
        let endpoint = endpoint.clone();
        load.spawn(async move |recorder| {
            while !recorder.is_stopped() {
                let started = now();
                v3::range(&endpoint.channel().await, 0, 1).await;
                recorder.record(started);
            }
        });
    }
    let connections = load.measure(&server, bench.time).await;
    bench.results.add_load("New mutual-TLS connection with one get", program, connections);
}
