//! TLS configuration errors and descriptions of failed handshakes. Every message is a single line.

use std::{io, path::PathBuf, sync::Arc};

use rustls::{
    AlertDescription, CertificateError, Error, OtherError, PeerMisbehaved, pki_types::ServerName,
};

use super::pem::PemError;

/// Wraps the message for a rejected certificate in a rustls error.
///
/// rustls derives the TLS alert from the error variant. This is the only variant that both sends
/// `bad_certificate`, as Go does, and can carry a message. [`handshake_failure`] extracts it.
pub(super) fn rejected_certificate(text: String) -> Error {
    let expected = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED).to_owned();
    Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        expected,
        presented: vec![text],
    })
}

/// Like [`rejected_certificate`], but sends `certificate_unknown`. That tells a client that its access
/// has not been withdrawn: a clock or a CA file may be wrong.
pub(super) fn unverifiable_certificate(text: String) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(CertificateRejected(
        text,
    )))))
}

/// Describes a failed handshake for the log. If this side rejected a certificate, the message says
/// which one and why. If the peer sent an alert, the message matches Go's.
pub fn handshake_failure(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) => presented.concat(),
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
#[error("{0}")]
struct CertificateRejected(String);

/// Replaces the message of a certificate error or TLS alert with that of [`handshake_failure`].
pub(super) fn with_reason(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    match inner {
        Some(Error::InvalidCertificate(_) | Error::AlertReceived(_)) => {
            io::Error::new(error.kind(), CertificateRejected(handshake_failure(&error)))
        }
        _ => error,
    }
}

/// Returns whether a connection failed in TLS rather than in the network.
pub fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Error>() || inner.is::<CertificateRejected>())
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
    fn certificate_errors_are_described_as_in_go() {
        let described = |error: Error| with_reason(io::Error::other(error)).to_string();
        let rejected = rejected_certificate("certificate \"a\" was rejected: expired".to_owned());
        let Error::InvalidCertificate(reason) = &rejected else { panic!("{rejected:?}") };
        assert_eq!(AlertDescription::from(reason.clone()), AlertDescription::BadCertificate);
        assert_eq!(described(rejected), "certificate \"a\" was rejected: expired");
        let alert = Error::AlertReceived(AlertDescription::BadCertificate);
        assert_eq!(described(alert), "remote error: tls: bad certificate");
        assert_eq!(described(Error::DecryptError), Error::DecryptError.to_string());
    }
}
