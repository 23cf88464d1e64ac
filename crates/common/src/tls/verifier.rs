//! Decides whether the certificate of the other side of a connection is accepted.
//!
//! All servers and all clients use it, so that they check certificates in the same way.

use rustls::{
    Error,
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use webpki::{EndEntityCert, Error as ChainError};
use x509_parser::prelude::*;

use super::{
    TlsConfig, TlsError,
    chain::{Purpose, Trusted, parse},
    error::refused_certificate,
    files,
    identity::{AllowedNames, identity_of},
    revocation::{self, RevocationList, Status},
};

/// Verifies certificates for one purpose: those of servers, or those of clients.
#[derive(Debug)]
pub(super) struct CertificateVerifier {
    /// The trusted certificates.
    pub trusted: Trusted,
    revoked: Vec<RevocationList>,
    names: AllowedNames,
    purpose: Purpose,
    /// The signature algorithms that are accepted.
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl CertificateVerifier {
    /// Creates a verifier. Reads the revocation lists that `settings` name.
    pub(super) fn new(
        settings: &TlsConfig,
        trusted: Trusted,
        purpose: Purpose,
        provider: &CryptoProvider,
    ) -> Result<CertificateVerifier, TlsError> {
        let algorithms = provider.signature_verification_algorithms;
        let mut revoked = Vec::new();
        if let Some(crl_file) = &settings.crl_file {
            for list in files::revoked(crl_file)? {
                let list = RevocationList::read(list, &trusted, &algorithms);
                revoked.push(list.map_err(|error| files::content(crl_file, error))?);
            }
        }
        Ok(CertificateVerifier {
            trusted,
            revoked,
            names: AllowedNames::from_settings(settings),
            purpose,
            algorithms,
        })
    }

    /// Verifies a certificate: dates, signatures up to a trusted one, purpose, revocation and names.
    /// `intermediates` are the certificates that the other side sent with it. `server_name` is the host that a
    /// client connects to.
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let refused = |reason: String| refusal(certificate, &reason);
        self.verify_chain(certificate, intermediates, now)
            .map_err(|error| refused(explain(&error, self.purpose)))?;
        if let Some(name) = server_name {
            verify_name(certificate, name).map_err(refused)?;
        }
        if !self.revoked.is_empty() {
            self.check_revocation(certificate, intermediates).map_err(refused)?;
        }
        self.names.check(certificate).map_err(refused)
    }

    /// Checks that neither the certificate nor one of `intermediates` is revoked. The error is the reason to refuse it.
    fn check_revocation(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), String> {
        for der in std::iter::once(certificate).chain(intermediates) {
            let Ok(parsed) = parse(der) else { continue }; // then it is not part of the verified chain
            match revocation::status(&self.revoked, &parsed, intermediates, &self.algorithms) {
                Status::Good => {}
                Status::Revoked => {
                    return Err(format!("number {} is revoked", parsed.raw_serial_as_string()));
                }
                Status::Unknown => {
                    return Err(
                        "the list of revoked certificates (CRL) of its issuer is not signed with that issuer's key"
                            .to_owned(),
                    );
                }
            }
        }
        Ok(())
    }

    fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), ChainError> {
        let verified = EndEntityCert::try_from(certificate).and_then(|parsed| {
            let (algorithms, roots) = (self.algorithms.all, &self.trusted.roots.roots);
            let check =
                |path: &webpki::VerifiedPath<'_>| self.trusted.check_end(path, now, self.purpose);
            let check: &dyn Fn(&webpki::VerifiedPath<'_>) -> Result<(), ChainError> = &check;
            parsed
                .verify_for_usage(
                    algorithms,
                    roots,
                    intermediates,
                    now,
                    self.purpose,
                    None,
                    Some(check),
                )
                .map(|_| ())
        });
        let is_unusual = match &verified {
            Ok(()) => return Ok(()),
            Err(
                ChainError::CaUsedAsEndEntity
                | ChainError::UnsupportedCertVersion
                | ChainError::UnsupportedCriticalExtension,
            ) => true,
            Err(_) => self.trusted.contains(certificate),
        };
        if !is_unusual {
            return verified;
        }
        self.trusted.verify_unusual(certificate, intermediates, now, self.purpose, &self.algorithms)
    }
}

/// Checks that a certificate is valid for a host. As in Go, the common name is not considered.
fn verify_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), String> {
    let identity = identity_of(certificate).unwrap_or_default();
    let is_valid = match EndEntityCert::try_from(certificate) {
        Ok(parsed) => parsed.verify_is_valid_for_subject_name(name).is_ok(),
        Err(_) => identity.is_for(&[name.to_str().into_owned()]),
    };
    if is_valid {
        return Ok(());
    }
    let names = [identity.dns_names, identity.addresses].concat();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    Err(format!("it is not for {:?}; its names (subjectAltName): {names}", name.to_str()))
}

/// Describes why a chain is invalid, as the reason for refusing "it", the certificate.
fn explain(error: &ChainError, purpose: Purpose) -> String {
    let text = match error {
        ChainError::CertExpired { not_after, .. } => {
            return format!("it or a CA above it expired at {}", date(*not_after));
        }
        ChainError::CertNotValidYet { not_before, .. } => {
            return format!("it or a CA above it is not valid before {}", date(*not_before));
        }
        ChainError::UnknownIssuer => "its issuer is not trusted here",
        ChainError::InvalidSignatureForPublicKey => {
            "its signature is invalid: another CA with the same name has signed it, or it was changed"
        }
        ChainError::UnsupportedSignatureAlgorithmContext(_)
        | ChainError::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "its signature algorithm is not accepted; allowed: SHA-256 or better, with RSA of 2048 bits or more, ECDSA or Ed25519"
        }
        ChainError::EndEntityUsedAsCa => {
            "it is signed by a certificate that may not sign others: CA:TRUE or keyCertSign is missing there"
        }
        ChainError::PathLenConstraintViolated => {
            "there are more CAs between it and the trusted one than that one allows (pathlen)"
        }
        ChainError::RequiredEkuNotFoundContext(_) => match purpose {
            Purpose::Client => "its extended key usage has no clientAuth",
            Purpose::Server => "its extended key usage has no serverAuth",
        },
        other => return other.to_string(),
    };
    text.to_owned()
}

fn date(time: UnixTime) -> String {
    let time = jiff::Timestamp::from_second(time.as_secs().cast_signed());
    time.map_or_else(|_| "a date out of range".to_owned(), |time| time.to_string())
}

/// The most characters of a certificate's name in a message. The other side chooses the name.
const NAME_CHARS_MAX: usize = 200;

/// Returns the error of rustls for a refused certificate.
fn refusal(certificate: &CertificateDer<'_>, reason: &str) -> Error {
    let quoted = |name: &X509Name<'_>| {
        let name: String = name.to_string().chars().take(NAME_CHARS_MAX).collect();
        format!("{name:?}")
    };
    let text = match parse(certificate) {
        Ok(parsed) => {
            let (subject, issuer) = (quoted(parsed.subject()), quoted(parsed.issuer()));
            format!("the certificate of {subject}, issued by {issuer}, is refused: {reason}")
        }
        Err(_) => format!("the certificate cannot be read: {reason}"),
    };
    refused_certificate(text)
}
