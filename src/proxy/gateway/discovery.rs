//! Finds the gateway's endpoints in SRV records, and verifies their certificates, so that forged
//! records cannot redirect clients.

use std::{io, path::Path, sync::Arc, time::Duration};

use callboard_common::dns::{lookup_srv, srv_targets, system_resolver};
use tracing::warn;

use crate::tls::{Destination, Dialer, FileSetting, PeerAddress, TlsConfig, TlsError};

/// How long an endpoint may take to accept a connection, and to present its certificate.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// An endpoint of the gateway, before it is checked.
#[derive(Debug)]
pub struct Candidate {
    pub destination: Destination,
    /// Lower numbers are preferred.
    pub priority: u16,
    /// Whether clients may use it: its certificate was verified, or need not be.
    pub is_verified: bool,
}

/// DNS discovery found no usable endpoint.
#[derive(Debug, thiserror::Error)]
#[error("no endpoints found for {domain:?} (--discovery-srv): {reason}")]
pub struct DiscoveryError {
    domain: String,
    reason: String,
}

/// Returns the TLS and plaintext client SRV record names. If `domain` has no trailing dot, the
/// resolver also tries its search domains.
fn srv_names(domain: &str, service: &str) -> [String; 2] {
    let suffix = if service.is_empty() { String::new() } else { format!("-{service}") };
    ["etcd-client-ssl", "etcd-client"].map(|label| format!("_{label}{suffix}._tcp.{domain}"))
}

/// Creates a dialer that accepts only certificates signed by this CA for `domain`. As in etcd,
/// endpoints discovered through DNS need a certificate for the domain, not for their own host
/// names.
pub fn dialer_for_ca(ca_file: &Path, domain: &str) -> Result<Arc<Dialer>, TlsError> {
    let ca_file = Some(FileSetting { name: "trusted-ca-file", path: ca_file.to_owned() });
    let settings = TlsConfig { ca_file, ..TlsConfig::default() };
    Dialer::new(settings, Some(domain.trim_end_matches('.').to_owned()))
}

/// Discovers endpoints from the SRV records of `domain`, and verifies them if a `dialer` is given.
pub async fn discover(
    domain: &str,
    service: &str,
    dialer: Option<&Dialer>,
) -> Result<Vec<Candidate>, DiscoveryError> {
    let failed = |reason: String| DiscoveryError { domain: domain.to_owned(), reason };
    let resolver = system_resolver().map_err(|error| failed(error.to_string()))?;
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    let names = srv_names(domain, service);
    for (name, is_secure) in names.into_iter().zip([true, false]) {
        match lookup_srv(&resolver, &name).await {
            Ok(lookup) => found.extend(srv_targets(lookup.answers()).map(|target| {
                let host = target.host.trim_end_matches('.').to_owned();
                let destination = Destination { is_secure, host, port: target.port };
                Candidate { destination, priority: target.priority, is_verified: dialer.is_none() }
            })),
            Err(error) => errors.push(format!("{name}: {error}")),
        }
    }
    if found.is_empty() {
        let reason = errors.join("; ").replace('\n', " ");
        return Err(failed(format!("no SRV records: {reason}")));
    }
    if let Some(dialer) = dialer {
        verify_all(dialer, &mut found).await;
        if !found.iter().any(|candidate| candidate.is_verified) {
            return Err(failed(
                "no endpoint has a certificate signed by trusted-ca-file".to_owned(),
            ));
        }
    }
    Ok(found)
}

/// Verifies the certificates of the endpoints, and removes those without TLS.
async fn verify_all(dialer: &Dialer, found: &mut Vec<Candidate>) {
    for plain in found.extract_if(.., |candidate| !candidate.destination.is_secure) {
        let why = "its SRV record is not for TLS";
        warn!(endpoint = plain.destination.authority(), why, "ignoring an endpoint");
    }
    for candidate in found {
        match verify(dialer, &candidate.destination).await {
            Ok(()) => candidate.is_verified = true,
            Err(error) => warn!(
                endpoint = candidate.destination.authority(), %error,
                "skipping an endpoint until its certificate is verified"
            ),
        }
    }
}

/// Fails unless the endpoint presents a certificate that `dialer` accepts.
pub async fn verify(dialer: &Dialer, destination: &Destination) -> io::Result<()> {
    dialer.dial(&PeerAddress::Tcp(destination.clone()), VERIFY_TIMEOUT).await.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::{clock::unix_seconds, tls};

    /// Endpoints need a certificate that the CA has signed for the domain.
    #[actix::test]
    async fn only_verified_endpoints_are_used() {
        let folder = tempfile::tempdir().unwrap();
        let mut all = Vec::new();
        let mut ca_file = None;
        for (name, domain) in [("good", "d.example"), ("stranger", "d.example")] {
            let self_signed = tls::SelfSignedConfig {
                setting: "auto-tls",
                dir: folder.path().join(name),
                hosts: vec![domain.to_owned()],
                years: 1,
                clock: unix_seconds,
            };
            let port = tls::port_certificates(TlsConfig::default(), Some(self_signed), &[]);
            let certificates = port.unwrap().certificates;
            ca_file.get_or_insert(folder.path().join(name).join("cert.pem"));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let port = listener.local_addr().unwrap().port();
            tokio::spawn(async move {
                while let Ok((tcp, _)) = listener.accept().await {
                    _ = TlsAcceptor::from(certificates.current()).accept(tcp).await;
                }
            });
            for is_secure in [true, false] {
                let destination = Destination { is_secure, host: "127.0.0.1".to_owned(), port };
                all.push(Candidate { destination, priority: 0, is_verified: false });
            }
        }
        let good = all[0].destination.clone();
        let dialer = dialer_for_ca(&ca_file.unwrap(), "d.example.").unwrap();
        verify_all(&dialer, &mut all).await;
        let verified: Vec<_> =
            all.iter().map(|it| (it.destination == good, it.is_verified)).collect();
        assert_eq!(verified, [(true, true), (false, false)]);
        let other = dialer_for_ca(&folder.path().join("good/cert.pem"), "e.example").unwrap();
        assert!(verify(&other, &good).await.is_err(), "the certificate is for another domain");
    }

    #[test]
    fn srv_records_have_the_same_names_as_in_etcd() {
        assert_eq!(
            srv_names("example.com", ""),
            ["_etcd-client-ssl._tcp.example.com", "_etcd-client._tcp.example.com"]
        );
        assert_eq!(srv_names("d.", "n")[1], "_etcd-client-n._tcp.d.");
    }
}
