//! Decides whether to accept a peer's certificate.
//!
//! All servers and clients share this verifier, so they apply the same rules.

use std::net::IpAddr;

use rustls::{
    Error,
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use webpki::Error as ChainError;
use x509_parser::prelude::*;

use super::{
    TlsConfig,
    chain::{Purpose, TrustStore},
    der::parse_certificate,
    error::{
        RejectionReason, TlsError, TlsFailure, rejected_certificate, unverifiable_certificate,
    },
    expiry::SETUP_MEMBER_PREFIX,
    identity::{AllowedNames, NameNotAllowed, identity_of},
    revocation::{CertificateId, RevocationList},
};

/// The reason for rejecting a certificate.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("{}", describe(.0, *.1))]
    Chain(ChainError, Purpose),
    #[error("not valid for {host:?} (subjectAltName: {names})")]
    WrongHost { host: String, names: String },
    #[error("serial number {0} is revoked")]
    Revoked(String),
    #[error(transparent)]
    NameNotAllowed(#[from] NameNotAllowed),
}

impl Rejection {
    fn reason(&self) -> RejectionReason {
        match self {
            Rejection::Chain(ChainError::CertExpired { .. }, _) => RejectionReason::Expired,
            Rejection::Chain(ChainError::CertNotValidYet { .. }, _) => RejectionReason::NotYetValid,
            Rejection::Chain(ChainError::UnknownIssuer, _) => RejectionReason::UnknownIssuer,
            Rejection::WrongHost { .. } => RejectionReason::WrongHost,
            _ => RejectionReason::Other,
        }
    }
}

/// Verifies either server certificates or client certificates.
#[derive(Debug)]
pub(super) struct CertificateVerifier {
    trusted: TrustStore,
    crls: Vec<RevocationList>,
    names: AllowedNames,
    purpose: Purpose,
    /// The accepted signature algorithms.
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl CertificateVerifier {
    /// Creates a verifier, and loads the CRL file if one is configured.
    pub(super) fn new(
        settings: &TlsConfig,
        trusted: TrustStore,
        purpose: Purpose,
        provider: &CryptoProvider,
    ) -> Result<CertificateVerifier, TlsError> {
        let algorithms = provider.signature_verification_algorithms;
        let crls = RevocationList::read(settings.crl_file.as_ref())?;
        let names = AllowedNames::from_settings(settings);
        Ok(CertificateVerifier { trusted, crls, names, purpose, algorithms })
    }

    /// Verifies a certificate's path, host name, revocation status and allowed names.
    /// `intermediates` are the other certificates that the peer sent. `server_name` is the host
    /// that a client is connecting to.
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let check = || -> Result<(), Rejection> {
            self.trusted
                .verify(certificate, intermediates, now, self.purpose, &self.algorithms)
                .map_err(|error| Rejection::Chain(error, self.purpose))?;
            if let Some(name) = server_name {
                check_host(certificate, name)?;
            }
            if !self.crls.is_empty() {
                self.check_revocation(certificate, intermediates)?;
            }
            Ok(self.names.check(certificate)?)
        };
        check().map_err(|reason| handshake_error(certificate, &reason))
    }

    /// Checks that neither the certificate nor any of `intermediates` is revoked.
    fn check_revocation(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Rejection> {
        for der in std::iter::once(certificate).chain(intermediates) {
            // A malformed intermediate is not part of the verified path.
            let Ok(parsed) = parse_certificate(der) else { continue };
            let id = CertificateId::of(&parsed);
            if self.crls.iter().any(|list| list.contains(&id)) {
                return Err(Rejection::Revoked(parsed.raw_serial_as_string()));
            }
        }
        Ok(())
    }
}

/// Checks that a certificate is valid for a host. As in Go, the common name is ignored.
///
/// webpki's check would skip names that Go accepts, such as `*.etcd` and `etcd.`. These cannot evade
/// DNS name constraints, under which path validation rejects them as malformed.
fn check_host(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Rejection> {
    let identity = identity_of(certificate).unwrap_or_default();
    let host = name.to_str().into_owned();
    let is_valid = match name {
        // A DNS name that spells an IP address must not match: it escapes IP name constraints.
        ServerName::IpAddress(ip) => identity.addresses.contains(&IpAddr::from(*ip).to_string()),
        _ => identity.is_for(&[format!("{host}."), host.trim_end_matches('.').to_owned()]),
    };
    if is_valid {
        return Ok(());
    }
    let names = [identity.dns_names, identity.addresses].concat();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    Err(Rejection::WrongHost { host, names })
}

/// Describes a path validation error for operators.
pub(super) fn describe(error: &ChainError, purpose: Purpose) -> String {
    let text = match error {
        ChainError::CertExpired { not_after, .. } => {
            return format!("a certificate in the chain expired at {}", date(*not_after));
        }
        ChainError::CertNotValidYet { not_before, .. } => {
            return format!("a certificate in the chain is not valid before {}", date(*not_before));
        }
        ChainError::UnknownIssuer => "the issuer is not trusted",
        ChainError::InvalidSignatureForPublicKey => {
            "invalid signature: it was signed by a different CA with the same name, or modified \
             after signing"
        }
        ChainError::UnsupportedSignatureAlgorithmContext(_)
        | ChainError::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "unsupported signature algorithm: expected SHA-256 or stronger with RSA (at least 2048 \
             bits) or ECDSA, or Ed25519"
        }
        ChainError::EndEntityUsedAsCa => {
            "an issuer in the chain is not a CA: CA:TRUE or keyCertSign is missing"
        }
        ChainError::PathLenConstraintViolated => {
            "the chain exceeds a CA's path length constraint (pathlen)"
        }
        ChainError::NameConstraintViolation => "the chain violates a CA's name constraints",
        ChainError::UnsupportedCriticalExtension => {
            "a certificate in the chain has an unsupported critical extension"
        }
        ChainError::RequiredEkuNotFoundContext(_) => match purpose {
            Purpose::Client => "the extended key usage does not include clientAuth",
            Purpose::Server => "the extended key usage does not include serverAuth",
        },
        other => return other.to_string(),
    };
    text.to_owned()
}

fn date(time: UnixTime) -> String {
    let time = jiff::Timestamp::from_second(time.as_secs().cast_signed());
    time.map_or_else(|_| "an out-of-range date".to_owned(), |time| time.to_string())
}

/// Names in messages are truncated to this length, because the peer controls them.
const NAME_CHARS_MAX: usize = 200;

/// Builds the rustls error for a rejected certificate.
fn handshake_error(certificate: &CertificateDer<'_>, reason: &Rejection) -> Error {
    let quoted = |name: &X509Name<'_>| {
        let name: String = name.to_string().chars().take(NAME_CHARS_MAX).collect();
        format!("{name:?}")
    };
    let text = match parse_certificate(certificate) {
        Ok(parsed) => {
            let (subject, issuer) = (quoted(parsed.subject()), quoted(parsed.issuer()));
            format!("certificate {subject} issued by {issuer} was rejected: {reason}")
        }
        Err(_) => format!("malformed certificate: {reason}"),
    };
    let name = identity_of(certificate).and_then(|identity| identity.common_name);
    let is_from_setup = name.is_some_and(|name| name.starts_with(SETUP_MEMBER_PREFIX));
    let failure = TlsFailure::Rejected { reason: reason.reason(), is_from_setup };
    match reason {
        Rejection::Chain(_, Purpose::Client) => unverifiable_certificate(text, failure),
        _ => rejected_certificate(text, failure),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, GeneralSubtree, IsCa, Issuer, KeyPair, NameConstraints,
    };

    use super::*;

    #[test]
    fn hosts_match_as_in_go_and_within_name_constraints() {
        for (name, host, excluded, is_valid) in [
            ("*.etcd", "etcd-0.etcd", None, true),
            ("*.etcd", "a.b.etcd", None, false),
            ("*.etcd", "etcd-0.etcd", Some("etcd"), false),
            ("a.etcd.", "a.etcd.", None, true),
            ("a.etcd.", "a.etcd.", Some("etcd"), false),
            ("a.etcd", "A.etcd.", Some("other"), true),
            ("::1", "0::1", None, true),
            ("*.0.0.1", "127.0.0.1", None, false),
        ] {
            let [ca_key, key] =
                [(); 2].map(|()| KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
            let mut ca = CertificateParams::default();
            ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            ca.name_constraints = excluded.map(|domain| NameConstraints {
                permitted_subtrees: Vec::new(),
                excluded_subtrees: vec![GeneralSubtree::DnsName(domain.to_owned())],
            });
            let mut trusted = TrustStore::default();
            trusted.add(ca.self_signed(&ca_key).unwrap().into()).unwrap();
            let leaf = CertificateParams::new([name.to_owned()]).unwrap();
            let leaf = leaf.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
            let settings = TlsConfig::default();
            let provider = settings.suites.provider().unwrap();
            let verifier = CertificateVerifier::new(&settings, trusted, Purpose::Server, &provider);
            let host = ServerName::try_from(host).unwrap();
            let result = verifier.unwrap().verify(leaf.der(), &[], Some(&host), UnixTime::now());
            assert_eq!(result.is_ok(), is_valid, "{name} {host:?} {result:?}");
        }
    }
}
