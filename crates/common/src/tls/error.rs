//! TLS configuration errors and descriptions of failed handshakes. Every message is a single line.

use std::{io, path::PathBuf, sync::Arc};

use rustls::{
    AlertDescription, CertificateError, Error, OtherError, PeerMisbehaved, pki_types::ServerName,
};
use serde::{Deserialize, Serialize};

use super::pem::PemError;

/// Why a TLS connection has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TlsFailure {
    /// This side has rejected the other side's certificate.
    Rejected {
        reason: RejectionReason,
        /// Whether it is a member's certificate from `callboard setup`.
        is_from_setup: bool,
    },
    /// The server requires a client certificate.
    CertificateRequired,
    /// The server has revoked the client's certificate, or does not allow its name. Expiry, a wrong
    /// clock and an unknown CA cause other alerts, except on servers that send `bad certificate`
    /// for everything.
    AccessDenied,
    /// The server supports none of the offered application protocols.
    NoApplicationProtocol,
    /// The other side has sent any other alert.
    OtherAlert,
    Other,
}

/// Why this side has rejected a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionReason {
    Expired,
    NotYetValid,
    UnknownIssuer,
    WrongHost,
    Other,
}

impl TlsFailure {
    /// Returns `None` if the connection failed in the network rather than in TLS.
    pub fn of(error: &io::Error) -> Option<TlsFailure> {
        let inner = error.get_ref()?;
        if let Some(rejected) = inner.downcast_ref::<CertificateRejected>() {
            return Some(rejected.failure);
        }
        Some(match inner.downcast_ref()? {
            Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented,
                ..
            }) => {
                let failure = presented.get(1).and_then(|json| serde_json::from_str(json).ok());
                failure.unwrap_or(TlsFailure::Other)
            }
            Error::InvalidCertificate(CertificateError::Other(OtherError(reason))) => {
                let rejected = reason.downcast_ref::<CertificateRejected>();
                rejected.map_or(TlsFailure::Other, |rejected| rejected.failure)
            }
            Error::AlertReceived(alert) => match alert {
                AlertDescription::CertificateRequired => TlsFailure::CertificateRequired,
                AlertDescription::BadCertificate
                | AlertDescription::CertificateRevoked
                | AlertDescription::AccessDenied => TlsFailure::AccessDenied,
                AlertDescription::NoApplicationProtocol => TlsFailure::NoApplicationProtocol,
                _ => TlsFailure::OtherAlert,
            },
            _ => TlsFailure::Other,
        })
    }
}

/// Wraps the message and the kind of a certificate's rejection in a rustls error.
///
/// rustls derives the TLS alert from the error variant. This is the only variant that both sends
/// `bad_certificate`, as Go does, and can carry data, which must be strings. [`handshake_failure`]
/// and [`TlsFailure::of`] extract them.
pub(super) fn rejected_certificate(message: String, failure: TlsFailure) -> Error {
    let expected = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED).to_owned();
    let failure = serde_json::to_string(&failure).expect("the type has no maps");
    Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        expected,
        presented: vec![message, failure],
    })
}

/// Like [`rejected_certificate`], but sends `certificate_unknown`. That tells a client that its access
/// has not been withdrawn: a clock or a CA file may be wrong.
pub(super) fn unverifiable_certificate(message: String, failure: TlsFailure) -> Error {
    let rejected = CertificateRejected { message, failure };
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(rejected))))
}

/// Describes a failed handshake for the log. If this side rejected a certificate, the message says
/// which one and why. If the peer sent an alert, the message matches Go's.
pub fn handshake_failure(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) => presented.first().cloned().unwrap_or_default(),
        Some(Error::InvalidCertificate(CertificateError::Other(reason))) => reason.to_string(),
        Some(Error::AlertReceived(alert)) => format!("remote error: tls: {}", alert_text(*alert)),
        Some(Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName)) => {
            "the client's TLS server name (SNI) is not a host name, and may include a port; \
             upgrade the client, or set its server name"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

/// A certificate rejection by either side, with its log message.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct CertificateRejected {
    message: String,
    failure: TlsFailure,
}

/// Replaces the message of a certificate error or TLS alert with that of [`handshake_failure`].
pub(super) fn with_reason(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    match inner {
        Some(Error::InvalidCertificate(_) | Error::AlertReceived(_)) => {
            let message = handshake_failure(&error);
            let failure = TlsFailure::of(&error).unwrap_or(TlsFailure::Other);
            io::Error::new(error.kind(), CertificateRejected { message, failure })
        }
        _ => error,
    }
}

/// Returns whether a connection failed in TLS rather than in the network.
pub fn is_tls_error(error: &io::Error) -> bool {
    TlsFailure::of(error).is_some()
}

/// Returns Go's message for an alert.
fn alert_text(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        AlertDescription::InternalError => "internal error",
        other => return format!("alert {other:?}"),
    };
    text.to_owned()
}

/// An error in a TLS option or in a file that it refers to. The message names the option.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or written.
    #[error("{setting}: {path:?}: {error}")]
    File {
        /// The option that specifies the file.
        setting: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    /// A file has invalid contents.
    #[error("{setting}: {path:?}: {error}")]
    Content {
        /// The option that specifies the file.
        setting: &'static str,
        path: PathBuf,
        error: ContentError,
    },
    /// An option is invalid or missing.
    #[error("{setting}: {error}")]
    Setting {
        /// The option name.
        setting: &'static str,
        error: SettingError,
    },
}

/// A problem with the contents of a certificate, key or CRL file.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    #[error("the file size of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge {
        /// The file size.
        bytes: u64,
        bytes_max: u64,
    },
    /// The file is not valid PEM or lacks the expected block.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// The certificate at this position, counted from 1, cannot be parsed.
    #[error("certificate {0} in the file is malformed")]
    MalformedCertificate(usize),
    /// A CRL cannot be parsed.
    #[error("not a valid certificate revocation list (CRL)")]
    MalformedCrl,
    /// The system's CA bundle has no usable certificate.
    #[error("no CA certificate found")]
    NoCa,
    /// The private key cannot be loaded.
    #[error(
        "malformed or unsupported key: expected RSA (2048 to 8192 bits), ECDSA (P-256, P-384 or \
         P-521) or Ed25519"
    )]
    UnsupportedKey,
    /// The key matches a certificate in the chain other than the first.
    #[error("the certificate that matches the key must come first, followed by its CAs")]
    LeafNotFirst,
    /// The key matches no certificate in the chain.
    #[error("the key does not match the certificate in {cert_path:?} ({cert_setting})")]
    KeyMismatch {
        /// The option that specifies the certificate file.
        cert_setting: &'static str,
        cert_path: PathBuf,
    },
}

/// A problem with the value of a TLS option.
#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    /// The certificate or its key is missing. The field names the other option of the pair.
    #[error("required for https, together with {0}")]
    IncompleteKeyPair(&'static str),
    /// Client certificates are required, but no CA is configured to verify them.
    #[error("required when clients must present a certificate")]
    MissingClientCa,
    /// No CA is configured and the system has no CA bundle.
    #[error("no system CA certificates found, and trusted-ca-file is not set")]
    NoSystemCa,
    /// The maximum TLS version is below the minimum.
    #[error("must not be lower than tls-min-version")]
    EmptyVersionRange,
    /// The cipher suite list is invalid.
    #[error("expected {0}")]
    CipherSuites(CipherSuiteError),
    /// rustls does not support the combination of versions and cipher suites.
    #[error(transparent)]
    Unsupported(Error),
    /// A self-signed certificate cannot be generated.
    #[error("cannot generate a certificate: {0}")]
    Generate(rcgen::Error),
}

/// An invalid `cipher-suites` list. The message describes the valid values, so it reads as a
/// continuation of "expected".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CipherSuiteError {
    /// A suite is spelled in lowercase or in OpenSSL's notation.
    #[error("{correct} instead of {name}")]
    Misspelled {
        /// The configured name.
        name: String,
        /// The IANA name.
        correct: &'static str,
    },
    #[error("{}; {name} is not a known cipher suite", .supported.join(", "))]
    Unknown {
        /// The configured name.
        name: String,
        supported: Vec<&'static str>,
    },
    /// None of the listed suites is supported.
    #[error("at least one of {}", .supported.join(", "))]
    NoneSupported { supported: Vec<&'static str> },
}

/// Lets configuration errors embed the description of the valid values.
impl From<CipherSuiteError> for String {
    fn from(error: CipherSuiteError) -> String {
        error.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_errors_are_described_as_in_go_and_keep_their_kind() {
        let message = "certificate \"a\" was rejected: expired";
        let expired =
            TlsFailure::Rejected { reason: RejectionReason::Expired, is_from_setup: true };
        let rejected = rejected_certificate(message.to_owned(), expired);
        let Error::InvalidCertificate(reason) = &rejected else { panic!("{rejected:?}") };
        assert_eq!(AlertDescription::from(reason.clone()), AlertDescription::BadCertificate);
        for (error, message, failure) in [
            (rejected, message, expired),
            (unverifiable_certificate(message.to_owned(), expired), message, expired),
            (
                Error::AlertReceived(AlertDescription::BadCertificate),
                "remote error: tls: bad certificate",
                TlsFailure::AccessDenied,
            ),
            (
                Error::AlertReceived(AlertDescription::UnknownCA),
                "remote error: tls: unknown certificate authority",
                TlsFailure::OtherAlert,
            ),
            (Error::DecryptError, &Error::DecryptError.to_string(), TlsFailure::Other),
        ] {
            let error = with_reason(io::Error::other(error));
            assert_eq!(error.to_string(), message);
            assert_eq!(TlsFailure::of(&error), Some(failure), "{message}");
        }
        assert_eq!(TlsFailure::of(&io::Error::other("remote error: tls: bad certificate")), None);
    }
}
