//! Verifies the certificate that a process presents, as a peer with the same trusted CAs would.

use std::path::PathBuf;

use rustls::pki_types::UnixTime;
use webpki::Error as ChainError;

use super::{Purpose, TlsConfig, files, verifier::describe};

/// A configured certificate that the configured CAs do not validate.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: {path:?}: {reason}")]
pub struct OwnCertificateError {
    setting: &'static str,
    path: PathBuf,
    reason: String,
    pub defect: CertificateDefect,
}

/// The kind of an [`OwnCertificateError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateDefect {
    /// It is from another CA, which the other side may trust.
    UnknownIssuer,
    /// A trusted CA has signed it with an unsupported algorithm, such as SHA-1.
    Algorithm,
    /// Its extended key usage lacks `serverAuth` or `clientAuth`.
    KeyUsage,
    Expired,
    NotYetValid,
    /// Its issuer has the name of a trusted CA, but another key.
    Signature,
    /// It is invalid for another reason.
    Invalid,
}

impl CertificateDefect {
    const NAMES: [(CertificateDefect, &str); 7] = [
        (Self::UnknownIssuer, "unknown_issuer"),
        (Self::Algorithm, "algorithm"),
        (Self::KeyUsage, "key_usage"),
        (Self::Expired, "expired"),
        (Self::NotYetValid, "not_yet_valid"),
        (Self::Signature, "signature"),
        (Self::Invalid, "invalid"),
    ];

    /// Returns the label value in the metrics.
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(defect, _)| *defect == self).map_or_default(|(_, name)| *name)
    }

    /// Parses a label value. One of a later release counts as [`Self::Invalid`].
    pub fn from_name(name: &str) -> CertificateDefect {
        Self::NAMES.iter().find(|(_, it)| *it == name).map_or(Self::Invalid, |(defect, _)| *defect)
    }
}

/// Verifies the chain in `cert_file` against `ca_file`. Returns `None` unless both can be read.
/// Names and revocation are not checked. Blocks on file I/O.
pub fn check_own_certificate(
    settings: &TlsConfig,
    purpose: Purpose,
) -> Option<Result<(), OwnCertificateError>> {
    let (cert_file, ca_file) = (settings.cert_file.as_ref()?, settings.ca_file.as_ref()?);
    if !cert_file.path.is_file() || !ca_file.path.is_file() {
        return None; // a pipe can be read only once
    }
    let (chain, trusted) = (files::chain(cert_file).ok()?, files::trusted(ca_file).ok()?);
    let (leaf, intermediates) = chain.split_first()?;
    let algorithms = settings.suites.provider().ok()?.signature_verification_algorithms;
    let result = trusted.verify(leaf, intermediates, UnixTime::now(), purpose, &algorithms);
    Some(result.map_err(|error| OwnCertificateError {
        setting: cert_file.name,
        path: cert_file.path.clone(),
        reason: describe(&error, purpose),
        defect: match error {
            ChainError::UnknownIssuer => CertificateDefect::UnknownIssuer,
            ChainError::UnsupportedSignatureAlgorithmContext(_)
            | ChainError::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
                CertificateDefect::Algorithm
            }
            ChainError::RequiredEkuNotFoundContext(_) => CertificateDefect::KeyUsage,
            ChainError::CertExpired { .. } => CertificateDefect::Expired,
            ChainError::CertNotValidYet { .. } => CertificateDefect::NotYetValid,
            ChainError::InvalidSignatureForPublicKey => CertificateDefect::Signature,
            _ => CertificateDefect::Invalid,
        },
    }))
}
