//! A mutual-TLS listener with ECDSA P-256 certificates, and the cost of connecting to it.

use std::{net::SocketAddr, path::Path, sync::Arc};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use rustls::{ClientConfig, RootCertStore, client::Resumption, pki_types::PrivatePkcs8KeyDer};
use tempfile::TempDir;
use test_support::process::free_addr;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{Bench, grpc::Channel, load::Load, v3};
use crate::support::{
    now,
    server::{Program, Server},
};

/// The address of a TLS listener and the client's credentials.
#[derive(Clone)]
pub struct TlsEndpoint {
    address: SocketAddr,
    connector: TlsConnector,
    _files: Arc<TempDir>,
}

impl TlsEndpoint {
    /// Connects with a full handshake.
    pub async fn connect(&self) -> TlsStream<TcpStream> {
        let stream = TcpStream::connect(self.address).await.expect("a connection");
        stream.set_nodelay(true).expect("a socket option");
        self.connector.connect(self.address.ip().into(), stream).await.expect("a handshake")
    }
}

/// Starts a member with a mutual-TLS listener in addition to its plaintext one.
pub fn start_server(program: &Program, parent: &Path) -> (Server, TlsEndpoint) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key"));
    let ca = ca.expect("a CA");
    // The server and the client share a certificate.
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("an address");
    params.distinguished_name.push(DnType::CommonName, "bench");
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().expect("a key");
    let certificate = params.signed_by(&key, &ca).expect("a certificate");

    let files = tempfile::tempdir_in(parent).expect("a temporary directory");
    let mut flags = vec!["--client-cert-auth".to_owned()];
    for (flag, pem) in [
        ("trusted-ca-file", ca.pem()),
        ("cert-file", certificate.pem()),
        ("key-file", key.serialize_pem()),
    ] {
        let path = files.path().join(flag);
        std::fs::write(&path, pem).expect("a file");
        flags.push(format!("--{flag}={}", path.display()));
    }
    let address = free_addr();
    let server = Server::start_with_tls(program, parent, address, &flags);

    let mut roots = RootCertStore::empty();
    roots.add(ca.der().clone()).expect("a root");
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("supported versions")
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate.der().clone()], key)
        .expect("a matching key");
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    (server, TlsEndpoint { address, connector: Arc::new(config).into(), _files: files.into() })
}

/// Measures clients that connect, read one key and disconnect.
pub async fn handshakes(bench: &mut Bench, program: &Program) {
    let (server, endpoint) = start_server(program, &bench.parent);
    v3::fill(&server, 0..1).await;
    let mut load = Load::default();
    for _ in 0..8 {
        let endpoint = endpoint.clone();
        load.spawn(async move |recorder| {
            while !recorder.is_stopped() {
                let started = now();
                v3::range(&Channel::over(endpoint.connect().await).await, 0, 1).await;
                recorder.record(started);
            }
        });
    }
    let connections = load.measure(&server, bench.time).await;
    bench.results.add_load("New mutual-TLS connection with one get", program, connections);
}
