//! TLS handshakes over an in-memory pipe: which certificates are accepted, and how changed
//! certificate files are reloaded.

mod differential;
mod go_compatibility;
mod key_files;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicI64, Ordering},
};

use callboard::tls::{
    Dialer, FileSetting, PeerAddress, ReloadingConfig, SelfSignedConfig, Suites, TlsConfig,
    TlsError, Version, client_config, handshake_failure, port_certificates, self_signed,
    server_config,
};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::{ClientConfig, ServerConfig, pki_types::ServerName};
use test_support::certs::{self, CertificateSpec, VALID};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::{TlsAcceptor, TlsConnector};

const PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];

/// A CA and the directory for the certificates that it issues.
struct CaFixture {
    dir: PathBuf,
    issuer: certs::TestCa,
}

impl CaFixture {
    fn new(dir: &Path, name: &str) -> CaFixture {
        CaFixture { dir: dir.to_owned(), issuer: certs::TestCa::new(name) }
    }

    /// Writes the CA certificate.
    fn ca_file(&self) -> Option<FileSetting> {
        write(&self.dir, "trusted-ca-file", &self.issuer.pem)
    }

    /// Issues a certificate and writes it with its key.
    fn sign(&self, spec: CertificateSpec<'_>) -> (Option<FileSetting>, Option<FileSetting>) {
        let name = format!("signed-{}", fs::read_dir(&self.dir).unwrap().count());
        self.issuer.sign(&self.dir, &name, spec);
        let file = |name, file: String| Some(FileSetting { name, path: self.dir.join(file) });
        (file("cert-file", format!("{name}.crt")), file("key-file", format!("{name}.key")))
    }

    /// Writes a CRL that revokes one serial number.
    fn revoke(&self, serial: u64) -> Option<FileSetting> {
        write(&self.dir, "client-crl-file", &self.issuer.revoke(serial))
    }
}

#[allow(clippy::unnecessary_wraps, reason = "the configuration needs an Option")]
fn write(dir: &Path, name: &'static str, text: &str) -> Option<FileSetting> {
    let number = fs::read_dir(dir).unwrap().count();
    let path = dir.join(format!("{name}-{number}.pem"));
    fs::write(&path, text).unwrap();
    Some(FileSetting { name, path })
}

fn dir() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap()
}

/// Performs a handshake and sends a byte in each direction. Returns the negotiated protocol, or the
/// error of the side that failed first.
async fn handshake(server: &TlsConfig, client: &TlsConfig, host: &str) -> Result<String, String> {
    match handshake_results(server, client, host).await? {
        (Ok(()), Ok(protocol)) => Ok(protocol),
        (Err(error), Ok(_)) => Err(format!("server: {error}")),
        (_, Err(error)) => Err(format!("client: {error}")),
    }
}

/// The results of the server and the client.
type HandshakeResults = (Result<(), String>, Result<String, String>);

async fn handshake_results(
    server: &TlsConfig,
    client: &TlsConfig,
    host: &str,
) -> Result<HandshakeResults, String> {
    let server = server_config(server, PROTOCOLS).map_err(|error| error.to_string())?;
    let client = client_config(client, PROTOCOLS).map_err(|error| error.to_string())?;
    let (client_pipe, server_pipe) = tokio::io::duplex(1 << 16);
    let host = ServerName::try_from(host.to_owned()).unwrap();
    let server_side = async {
        let mut stream = TlsAcceptor::from(server).accept(server_pipe).await?;
        stream.write_all(b"s").await?;
        stream.read_u8().await.map(|_| ())
    };
    let client_side = async {
        let mut stream = TlsConnector::from(client).connect(host, client_pipe).await?;
        stream.write_all(b"c").await?;
        stream.read_u8().await?;
        let protocol = stream.get_ref().1.alpn_protocol().unwrap_or_default().to_vec();
        Ok::<_, std::io::Error>(String::from_utf8(protocol).unwrap())
    };
    let (server_result, client_result) = tokio::join!(server_side, client_side);
    let describe = |error| handshake_failure(&error);
    Ok((server_result.map_err(describe), client_result.map_err(describe)))
}

fn with_certificate(files: (Option<FileSetting>, Option<FileSetting>)) -> TlsConfig {
    TlsConfig { cert_file: files.0, key_file: files.1, ..TlsConfig::default() }
}

#[tokio::test]
async fn certificates_are_accepted_or_rejected_as_configured() {
    let dir = dir();
    let ca = CaFixture::new(dir.path(), "ours");
    let other_ca = CaFixture::new(dir.path(), "theirs");
    let server = with_certificate(ca.sign(VALID));
    let requiring_certificate =
        TlsConfig { ca_file: ca.ca_file(), client_cert_auth: true, ..server.clone() };
    let plain = TlsConfig { ca_file: ca.ca_file(), ..TlsConfig::default() };
    let with = |spec| TlsConfig { ca_file: ca.ca_file(), ..with_certificate(ca.sign(spec)) };
    let named = |cn: &[&str], hosts: &[&str]| TlsConfig {
        allowed_cn: cn.iter().map(ToString::to_string).collect(),
        allowed_hostname: hosts.iter().map(ToString::to_string).collect(),
        ..requiring_certificate.clone()
    };
    let from_other_ca =
        TlsConfig { ca_file: ca.ca_file(), ..with_certificate(other_ca.sign(VALID)) };
    let optional = TlsConfig { client_cert_auth: false, ..requiring_certificate.clone() };
    let revoking = TlsConfig { crl_file: ca.revoke(66), ..requiring_certificate.clone() };
    let allowing_server = |cn: &[&str], hosts: &[&str]| TlsConfig {
        allowed_cn: cn.iter().map(ToString::to_string).collect(),
        allowed_hostname: hosts.iter().map(ToString::to_string).collect(),
        ..plain.clone()
    };
    let revoking_server = TlsConfig { crl_file: ca.revoke(7), ..plain.clone() };
    let skipping_verification = TlsConfig { insecure_skip_verify: true, ..TlsConfig::default() };
    let expired = CertificateSpec { until: 2020, ..VALID };
    let early = CertificateSpec { from: 2999, ..VALID };
    for (name, server, client, host, expected) in [
        ("plain TLS", &server, &plain, "localhost", true),
        ("wrong server name", &server, &plain, "example", false),
        ("verification disabled", &server, &skipping_verification, "example", true),
        ("client certificate", &requiring_certificate, &with(VALID), "localhost", true),
        ("no certificate", &requiring_certificate, &plain, "localhost", false),
        ("untrusted CA", &requiring_certificate, &from_other_ca, "localhost", false),
        ("expired", &requiring_certificate, &with(expired), "localhost", false),
        ("not valid yet", &requiring_certificate, &with(early), "localhost", false),
        ("optional, none", &optional, &plain, "localhost", true),
        ("optional, bad", &optional, &from_other_ca, "localhost", false),
        ("revoked", &revoking, &with(CertificateSpec { serial: 66, ..VALID }), "localhost", false),
        (
            "not revoked",
            &revoking,
            &with(CertificateSpec { serial: 67, ..VALID }),
            "localhost",
            true,
        ),
        ("right name", &named(&["other", "member"], &[]), &with(VALID), "localhost", true),
        ("wrong name", &named(&["other"], &[]), &with(VALID), "localhost", false),
        ("right host", &named(&[], &["localhost"]), &with(VALID), "localhost", true),
        ("wrong host", &named(&[], &["example"]), &with(VALID), "localhost", false),
        ("allowed server CN", &server, &allowing_server(&["member"], &[]), "localhost", true),
        ("other server CN", &server, &allowing_server(&["other"], &[]), "localhost", false),
        ("allowed server host", &server, &allowing_server(&[], &["localhost"]), "localhost", true),
        ("other server host", &server, &allowing_server(&[], &["example"]), "localhost", false),
        ("revoked server", &server, &revoking_server, "localhost", false),
    ] {
        let result = handshake(server, client, host).await;
        assert_eq!(result.is_ok(), expected, "{name}: {result:?}");
        if let Ok(protocol) = result {
            assert_eq!(protocol, "h2", "{name}");
        }
    }
}

#[tokio::test]
async fn a_certificate_from_a_revoked_intermediate_ca_is_rejected() {
    let dir = dir();
    let ca = CaFixture::new(dir.path(), "ours");
    let spec = CertificateSpec { name: "intermediate", serial: 0x42, is_ca: true, ..VALID };
    let (cert_file, key_file) = ca.sign(spec);
    let read = |file: Option<FileSetting>| fs::read_to_string(file.unwrap().path).unwrap();
    let (intermediate, its_key) = (read(cert_file), KeyPair::from_pem(&read(key_file)).unwrap());
    let issuer = Issuer::from_ca_cert_pem(&intermediate, its_key).unwrap();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let chain = params.signed_by(&key, &issuer).unwrap().pem() + &intermediate;
    let client = TlsConfig {
        ca_file: ca.ca_file(),
        cert_file: write(dir.path(), "cert-file", &chain),
        key_file: write(dir.path(), "key-file", &key.serialize_pem()),
        ..TlsConfig::default()
    };
    let revoking = |serial| TlsConfig {
        ca_file: ca.ca_file(),
        client_cert_auth: true,
        crl_file: ca.revoke(serial),
        ..with_certificate(ca.sign(VALID))
    };
    handshake(&revoking(0x43), &client, "localhost").await.unwrap();
    let (result, _) = handshake_results(&revoking(0x42), &client, "localhost").await.unwrap();
    let message = result.unwrap_err();
    assert!(message.contains("serial number 42 is revoked"), "{message}");
}

#[tokio::test]
async fn versions_and_cipher_suites_are_respected() {
    const AES: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    const CHACHA: &str = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    let dir = dir();
    let ca = CaFixture::new(dir.path(), "ours");
    let server = with_certificate(ca.sign(VALID));
    let suites = |min, max, names: &[&str]| Suites {
        min,
        max,
        names: names.iter().map(ToString::to_string).collect(),
    };
    let (v12, v13) = (Version::Tls12, Version::Tls13);
    for (server_suites, client_suites, expected) in [
        (suites(v12, v13, &[]), suites(v12, v12, &[]), true),
        (suites(v13, v13, &[]), suites(v12, v12, &[]), false),
        (suites(v12, v12, &[AES]), suites(v12, v13, &[AES]), true),
        (suites(v12, v12, &[AES]), suites(v12, v12, &[CHACHA]), false),
        (suites(v12, v13, &[AES]), suites(v12, v13, &[CHACHA]), true), // negotiates TLS 1.3
    ] {
        let server = TlsConfig { suites: server_suites, ..server.clone() };
        let client =
            TlsConfig { ca_file: ca.ca_file(), suites: client_suites, ..Default::default() };
        let result = handshake(&server, &client, "localhost").await;
        assert_eq!(result.is_ok(), expected, "{:?} {:?}: {result:?}", server.suites, client.suites);
    }
    let rejected = |suites| match server_config(&TlsConfig { suites, ..server.clone() }, PROTOCOLS)
    {
        Ok(_) => "no error".to_owned(),
        Err(error) => error.to_string(),
    };
    let text = rejected(suites(v12, v13, &["TLS_RSA_WITH_AES_128_CBC_SHA"]));
    assert!(text.starts_with("cipher-suites: expected at least one of TLS_ECDHE"), "{text}");
    let text = rejected(suites(v13, v12, &[]));
    assert_eq!(text, "tls-max-version: must not be lower than tls-min-version");
}

#[tokio::test]
async fn changed_files_are_reloaded_and_invalid_ones_ignored() {
    let dir = dir();
    let ca = CaFixture::new(dir.path(), "ours");
    let later = CaFixture::new(dir.path(), "later");
    let settings = with_certificate(ca.sign(VALID));
    let reloading = ReloadingConfig::<ServerConfig>::new(settings.clone(), PROTOCOLS).unwrap();
    let expiry = reloading.metrics.not_after.load(Ordering::Relaxed);
    let is_trusted_by = async |ca: &CaFixture| {
        let settings = TlsConfig { ca_file: ca.ca_file(), ..Default::default() };
        let client: std::sync::Arc<ClientConfig> = client_config(&settings, PROTOCOLS).unwrap();
        let (client_pipe, server_pipe) = tokio::io::duplex(1 << 16);
        let accepting = TlsAcceptor::from(reloading.current()).accept(server_pipe);
        let host = ServerName::try_from("localhost").unwrap();
        let connecting = TlsConnector::from(client).connect(host, client_pipe);
        tokio::join!(accepting, connecting).1.is_ok()
    };
    assert!(is_trusted_by(&ca).await);
    reloading.reload_if_changed();
    assert_eq!(reloading.metrics.reloads.load(Ordering::Relaxed), 0, "no reload without a change");

    let replace = |files: (Option<FileSetting>, Option<FileSetting>)| {
        let to = [settings.cert_file.as_ref(), settings.key_file.as_ref()];
        for (from, to) in [files.0, files.1].into_iter().flatten().zip(to.into_iter().flatten()) {
            fs::rename(from.path, &to.path).unwrap();
        }
    };
    replace(later.sign(CertificateSpec { until: 2999, ..VALID }));
    reloading.reload_if_changed();
    assert!(is_trusted_by(&later).await && !is_trusted_by(&ca).await);
    assert_ne!(reloading.metrics.not_after.load(Ordering::Relaxed), expiry);

    let key_file = &settings.key_file.as_ref().unwrap().path;
    let valid_key = fs::read(key_file).unwrap();
    let written = fs::metadata(key_file).unwrap().modified().unwrap();
    let rewrite_key = |bytes: &[u8]| {
        fs::write(key_file, bytes).unwrap();
        fs::File::options().write(true).open(key_file).unwrap().set_modified(written).unwrap();
    };
    fs::write(key_file, "no key").unwrap();
    reloading.reload_if_changed();
    assert!(is_trusted_by(&later).await, "the old certificate is still served");
    assert_eq!(reloading.metrics.reload_failures.load(Ordering::Relaxed), 1);
    reloading.reload_if_changed();
    assert_eq!(
        reloading.metrics.reload_failures.load(Ordering::Relaxed),
        1,
        "a change counts once"
    );
    reloading.reload();
    assert_eq!(
        reloading.metrics.reload_failures.load(Ordering::Relaxed),
        2,
        "another error for an explicit reload"
    );

    // After a failure, the files are read again even if their size and modification time are
    // unchanged, because the cause may have been transient.
    rewrite_key(&vec![b'x'; valid_key.len()]);
    reloading.reload_if_changed();
    let before = reloading.metrics.reloads.load(Ordering::Relaxed);
    rewrite_key(&valid_key);
    reloading.reload_if_changed();
    assert_eq!(reloading.metrics.reloads.load(Ordering::Relaxed), before + 1);
    reloading.reload_if_changed();
    assert_eq!(reloading.metrics.reloads.load(Ordering::Relaxed), before + 1, "only once");
    assert!(is_trusted_by(&later).await);
}

#[test]
fn configuration_errors_are_one_line() {
    let dir = dir();
    let ca = CaFixture::new(dir.path(), "ours");
    let valid_key = with_certificate(ca.sign(VALID));
    let other = with_certificate(ca.sign(VALID));
    let missing = Some(FileSetting { name: "cert-file", path: dir.path().join("none") });
    let garbage = write(dir.path(), "cert-file", "garbage");
    for (settings, expected) in [
        (TlsConfig { key_file: None, ..valid_key.clone() }, "key-file: required"),
        (TlsConfig { cert_file: None, ..valid_key.clone() }, "cert-file: required"),
        (TlsConfig { cert_file: missing, ..valid_key.clone() }, "cert-file: \""),
        (TlsConfig { cert_file: garbage, ..valid_key.clone() }, "cert-file: \""),
        (TlsConfig { key_file: other.key_file, ..valid_key.clone() }, "key-file: \""),
        (TlsConfig { client_cert_auth: true, ..valid_key.clone() }, "trusted-ca-file: required"),
    ] {
        let error: TlsError = server_config(&settings, PROTOCOLS).unwrap_err();
        let text = error.to_string();
        assert!(text.starts_with(expected) && !text.contains('\n'), "{text}");
    }
}

#[test]
fn a_generated_certificate_is_reused_until_renewal_is_due() {
    const NOW: i64 = 1_800_000_000;
    const DAY: i64 = 86_400;
    let dir = dir();
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let make = |now| self_signed("auto-tls", &dir.path().join("client"), &hosts, 1, now).unwrap();
    let first = make(NOW);
    let pem = |files: &callboard::tls::SelfSigned| fs::read(&files.cert_file).unwrap();
    let before = pem(&first);
    assert_eq!(pem(&make(NOW + 300 * DAY)), before);
    fs::set_permissions(&first.key_file, fs::Permissions::from_mode(0o644)).unwrap();
    assert_ne!(pem(&make(NOW + 350 * DAY)), before);
    let mode = fs::metadata(&first.key_file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "regardless of the previous mode");
    let (cert, key) = first.settings("auto-tls");
    let settings = TlsConfig { cert_file: Some(cert), key_file: Some(key), ..Default::default() };
    assert!(server_config(&settings, PROTOCOLS).is_ok());
}

/// A long-running process renews its certificate without a restart.
#[test]
fn a_generated_certificate_is_renewed_while_in_use() {
    const START: i64 = 1_800_000_000;
    const DAY: i64 = 86_400;
    static NOW: AtomicI64 = AtomicI64::new(START);
    let dir = dir();
    let auto = SelfSignedConfig {
        setting: "auto-tls",
        dir: dir.path().join("client"),
        hosts: vec!["localhost".to_owned()],
        years: 1,
        clock: || NOW.load(Ordering::Relaxed),
    };
    let port = port_certificates(TlsConfig::default(), Some(auto), PROTOCOLS).unwrap();
    let (certificates, reloaders) = (port.certificates, port.reloaders);
    let check_files = || reloaders.iter().for_each(|reloader| reloader.reload_if_changed());
    let expiry = || certificates.metrics.not_after.load(Ordering::Relaxed);
    let first = expiry();
    NOW.store(first - 31 * DAY, Ordering::Relaxed);
    check_files();
    assert_eq!(expiry(), first);
    NOW.store(first - 29 * DAY, Ordering::Relaxed);
    let cert = dir.path().join("client/cert.pem");
    let first_certificate = fs::read(&cert).unwrap();
    // If the new certificate cannot be written, the old one is kept and renewal is retried an hour
    // later.
    let obstacle = dir.path().join("client/key.pem.new");
    fs::create_dir(&obstacle).unwrap();
    check_files();
    assert_eq!((expiry(), fs::read(&cert).unwrap()), (first, first_certificate));
    fs::remove_dir(&obstacle).unwrap();
    check_files();
    assert_eq!(expiry(), first, "no attempt within an hour");
    NOW.store(first - 28 * DAY, Ordering::Relaxed);
    check_files();
    assert!(expiry() > first + 300 * DAY, "{}", expiry());
    assert_eq!(certificates.metrics.reloads.load(Ordering::Relaxed), 1);
}

/// A resumed session would outlast the client's certificate.
#[test]
fn sessions_with_client_certificates_are_not_resumed() {
    let dir = dir();
    let ca = CaFixture::new(dir.path(), "ours");
    let can_resume =
        |settings| server_config(&settings, PROTOCOLS).unwrap().session_storage.can_cache();
    assert!(can_resume(with_certificate(ca.sign(VALID))));
    assert!(!can_resume(TlsConfig { ca_file: ca.ca_file(), ..with_certificate(ca.sign(VALID)) }));
}

#[tokio::test]
async fn a_dialer_reads_changed_files_when_it_connects() {
    let dir = dir();
    let (old, new) = (CaFixture::new(dir.path(), "old"), CaFixture::new(dir.path(), "new"));
    let client = TlsConfig { ca_file: old.ca_file(), ..TlsConfig::default() };
    let dialer = Dialer::new(client.clone(), None).unwrap();
    fs::rename(new.ca_file().unwrap().path, client.ca_file.unwrap().path).unwrap();
    let server = server_config(&with_certificate(new.sign(VALID)), PROTOCOLS).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address =
        PeerAddress::parse(&format!("https://{}", listener.local_addr().unwrap())).unwrap();
    let accept = async { TlsAcceptor::from(server).accept(listener.accept().await?.0).await };
    tokio::try_join!(dialer.dial(&address, std::time::Duration::MAX), accept).unwrap();
}
