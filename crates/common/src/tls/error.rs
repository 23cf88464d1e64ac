//! Errors in TLS settings and in the files that they name. Each message is one line and names the setting.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, pki_types::ServerName};

/// Returns rustls's error for a certificate that is refused, with our text.
///
/// rustls derives the alert for the other side from the variant. Only this one sends `bad_certificate`, as Go does, and
/// has room for a text. [`handshake_failure`] reads it.
pub(super) fn refused_certificate(text: String) -> Error {
    let expected = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED).to_owned();
    Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        expected,
        presented: vec![text],
    })
}

/// Describes a failed handshake for the log. If a certificate was refused, the text says which one and why; if the other
/// side refused ours, it is the text of Go's servers and clients.
pub fn handshake_failure(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) => presented.concat(),
        Some(Error::AlertReceived(alert)) => format!("remote error: tls: {}", alert_text(*alert)),
        _ => error.to_string(),
    }
}

/// A refused certificate, ours or that of the other side, with the text for the log.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CertificateRefused(String);

/// Gives an error that is about certificates the text for the log.
pub(super) fn with_reason(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    match inner {
        Some(Error::InvalidCertificate(_) | Error::AlertReceived(_)) => {
            io::Error::new(error.kind(), CertificateRefused(handshake_failure(&error)))
        }
        _ => error,
    }
}

/// Whether a connection failed because of TLS, and not because of the network.
pub fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Error>() || inner.is::<CertificateRefused>())
}

/// Go's text for an alert.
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

/// An error in the TLS settings or in a file that they name.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or written.
    #[error("setting {setting}: {path:?}: {error}")]
    File {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: std::path::PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The content of a file is invalid.
    #[error("setting {setting}: {path:?}: {what}")]
    Content {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: std::path::PathBuf,
        /// The problem.
        what: String,
    },
    /// A setting is invalid or missing, like the key of a certificate.
    #[error("setting {setting}: {what}")]
    Setting {
        /// The setting.
        setting: &'static str,
        /// The problem.
        what: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_errors_are_described_as_in_go() {
        let described = |error: Error| with_reason(io::Error::other(error)).to_string();
        let refused =
            refused_certificate("the certificate of \"a\" is refused: expired".to_owned());
        let Error::InvalidCertificate(reason) = &refused else { panic!("{refused:?}") };
        assert_eq!(AlertDescription::from(reason.clone()), AlertDescription::BadCertificate);
        assert_eq!(described(refused), "the certificate of \"a\" is refused: expired");
        let alert = Error::AlertReceived(AlertDescription::BadCertificate);
        assert_eq!(described(alert), "remote error: tls: bad certificate");
        assert_eq!(described(Error::DecryptError), Error::DecryptError.to_string());
    }
}
