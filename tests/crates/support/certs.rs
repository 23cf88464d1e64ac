//! Test CAs, the certificates that they issue, and a minimal HTTPS client.

use std::fs;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard_common::tls::{FileSetting, TlsConfig, client_config};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SerialNumber, SigningKey as _, date_time_ymd,
};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};
use x509_parser::{asn1_rs::Any, prelude::FromDer as _};

use crate::http::TIMEOUT;

/// A certificate authority (CA) for tests.
pub struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate, PEM-encoded.
    pub pem: String,
}

/// The contents of a certificate to be issued.
#[derive(Clone, Copy)]
pub struct CertificateSpec<'a> {
    /// The common name.
    pub name: &'a str,
    /// The DNS names and IP addresses.
    pub hosts: &'a [&'a str],
    /// The first year of validity.
    pub from: i32,
    /// The last year of validity.
    pub until: i32,
    /// The serial number.
    pub serial: u64,
    /// The extended key usages. Empty means no restriction.
    pub usages: &'a [ExtendedKeyUsagePurpose],
    /// Whether the certificate has `CA:TRUE`.
    pub is_ca: bool,
    /// Whether to issue an X.509 v1 certificate, which has no extensions and therefore ignores
    /// `hosts` and `usages`.
    pub is_version_1: bool,
}

/// A valid certificate for localhost.
pub const VALID: CertificateSpec<'_> = CertificateSpec {
    name: "member",
    hosts: &["localhost", "127.0.0.1"],
    from: 2000,
    until: 3000,
    serial: 7,
    usages: &[],
    is_ca: false,
    is_version_1: false,
};

impl TestCa {
    /// Creates a CA with a new key.
    pub fn new(name: &str) -> TestCa {
        TestCa::with_limits(name, IsCa::Ca(BasicConstraints::Unconstrained), 3000)
    }

    /// Creates a CA with the basic constraints `is_ca` that expires at the end of the year `until`.
    /// Its certificate is also valid for localhost.
    pub fn with_limits(name: &str, is_ca: IsCa, until: i32) -> TestCa {
        let (params, key) = ca_params(name, is_ca, until);
        let pem = params.self_signed(&key).unwrap().pem();
        TestCa { issuer: Issuer::new(params, key), pem }
    }

    /// Creates an intermediate CA signed by this CA.
    #[must_use]
    pub fn intermediate(&self, name: &str, is_ca: IsCa, until: i32) -> TestCa {
        let (params, key) = ca_params(name, is_ca, until);
        let pem = params.signed_by(&key, &self.issuer).unwrap().pem();
        TestCa { issuer: Issuer::new(params, key), pem }
    }

    /// Writes the CA's certificate and key, named as in [`TestCa::sign`].
    pub fn write_ca_pair(&self, dir: &Path, file: &str) {
        write_file(dir, &format!("{file}.key"), &self.issuer.key().serialize_pem());
        write_file(dir, &format!("{file}.crt"), &self.pem);
    }

    /// Issues a certificate and writes `FILE.crt` and `FILE.key` to `dir`. The key is written
    /// first, so an existing pair is briefly mismatched.
    pub fn sign(&self, dir: &Path, file: &str, spec: CertificateSpec<'_>) {
        let hosts: Vec<String> = spec.hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, spec.name);
        params.serial_number = Some(SerialNumber::from(spec.serial));
        params.not_before = date_time_ymd(spec.from, 1, 1);
        params.not_after = date_time_ymd(spec.until, 12, 31);
        params.extended_key_usages = spec.usages.to_vec();
        if spec.is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let pem = if spec.is_version_1 {
            // Version 1 omits the version field and the extensions.
            pem("CERTIFICATE", &self.sign_parts(certificate.der(), 1..7))
        } else {
            certificate.pem()
        };
        write_file(dir, &format!("{file}.key"), &key.serialize_pem());
        write_file(dir, &format!("{file}.crt"), &pem);
    }

    /// Re-signs a certificate or CRL with only the given fields, because rcgen cannot write v1.
    fn sign_parts(&self, der: &[u8], parts: Range<usize>) -> Vec<u8> {
        let signed = split(der);
        let content = wrap(0x30, &split(signed[0])[parts].concat());
        let signature = self.issuer.key().sign(&content).unwrap();
        let signature = wrap(0x03, &[&[0], &*signature].concat());
        wrap(0x30, &[&content, signed[1], &signature].concat())
    }

    /// Like [`TestCa::revoke`], but returns a v1 CRL.
    pub fn revoke_in_version_1(&self, serial: u64) -> String {
        let list = callboard_common::tls::pem::blocks(self.revoke(serial).as_bytes()).remove(0);
        pem("X509 CRL", &self.sign_parts(&list.der.unwrap(), 1..6))
    }

    /// Returns a PEM-encoded CRL that revokes one serial number.
    pub fn revoke(&self, serial: u64) -> String {
        self.revoke_all(&[serial])
    }

    /// Returns a PEM-encoded CRL that revokes these serial numbers.
    pub fn revoke_all(&self, serials: &[u64]) -> String {
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(3000, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials
                .iter()
                .map(|&serial| RevokedCertParams {
                    serial_number: SerialNumber::from(serial),
                    revocation_time: date_time_ymd(2021, 1, 1),
                    reason_code: None,
                    invalidity_date: None,
                })
                .collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}

fn ca_params(name: &str, is_ca: IsCa, until: i32) -> (CertificateParams, KeyPair) {
    let hosts = ["localhost", "127.0.0.1"].map(str::to_owned);
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = date_time_ymd(until, 12, 31);
    if matches!(is_ca, IsCa::Ca(_)) {
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    }
    params.is_ca = is_ca;
    (params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
}

/// Splits a DER sequence into its elements, each with tag and length.
fn split(der: &[u8]) -> Vec<&[u8]> {
    let (_, sequence) = Any::from_der(der).unwrap();
    let (mut rest, mut parts) = (sequence.data, Vec::new());
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).unwrap();
        parts.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    parts
}

fn wrap(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).unwrap().to_be_bytes();
    let length = match length {
        [0, short] if short < 128 => vec![short],
        [0, one] => vec![0x81, one],
        two => vec![0x82, two[0], two[1]],
    };
    [&[tag], &*length, content].concat()
}

/// Encodes DER as PEM.
pub fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

/// Replaces a file atomically, as certificate renewal tools do.
pub fn write_file(dir: &Path, name: &str, text: &str) {
    let temporary = dir.join(format!("{name}.fresh"));
    fs::write(&temporary, text).unwrap();
    fs::rename(temporary, dir.join(name)).unwrap();
}

/// Returns a client configuration that trusts `dir/CA.crt` and presents `certificate`, if given.
pub fn client_tls_config(dir: &Path, ca: &str, certificate: Option<&str>) -> Arc<ClientConfig> {
    let file = |name, file: String| Some(FileSetting { name, path: dir.join(file) });
    let config = TlsConfig {
        ca_file: file("ca", format!("{ca}.crt")),
        cert_file: certificate.and_then(|name| file("cert", format!("{name}.crt"))),
        key_file: certificate.and_then(|name| file("key", format!("{name}.key"))),
        ..TlsConfig::default()
    };
    client_config(&config, &[b"http/1.1"]).unwrap()
}

/// Sends one request on a new connection and returns the status and the body.
pub fn send_request(
    config: &Arc<ClientConfig>,
    at: SocketAddr,
    method: &str,
    target: &str,
    form: &str,
) -> io::Result<(u16, String)> {
    let mut stream = connect(config, at)?;
    let length = form.len();
    write!(
        stream,
        "{method} {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {length}\r\n\r\n{form}"
    )?;
    stream.flush()?;
    let mut response = Vec::new();
    match stream.read_to_end(&mut response) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof && !response.is_empty() => {}
        read => _ = read?,
    }
    let text = String::from_utf8_lossy(&response).into_owned();
    let (head, body) = text.split_once("\r\n\r\n").ok_or(ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((status.ok_or(ErrorKind::InvalidData)?, body.to_owned()))
}

/// Connects and completes the TLS handshake.
pub fn connect(
    config: &Arc<ClientConfig>,
    at: SocketAddr,
) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let tcp = TcpStream::connect(at)?;
    tcp.set_read_timeout(Some(TIMEOUT))?;
    let host = ServerName::try_from("localhost").unwrap();
    let session = ClientConnection::new(Arc::clone(config), host).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(session, tcp);
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }
    Ok(stream)
}
