//! TLS with rustls: builds server and client configurations, and rebuilds them when certificate
//! files change.
//!
//! All listeners and outgoing connections, except those to S3, use this module, so they verify
//! certificates identically.

mod auto;
pub mod ca;
mod cert_key;
mod chain;
mod client;
mod connections;
mod der;
mod dialer;
mod error;
mod expiry;
mod expiry_log;
mod files;
mod identity;
mod key_files;
mod logins;
pub mod name_revocation;
mod normalize;
mod origin;
pub mod pem;
mod reload;
mod retirement;
mod revocation;
mod self_check;
mod server;
mod signature;
mod stream;
mod suites;
pub mod summary;
mod verifier;
mod watch;

pub use auto::{PortCertificates, SelfSigned, SelfSignedConfig, port_certificates, self_signed};
pub use chain::{Purpose, TrustStore};
pub use client::client_config;
pub use connections::{OpenConnections, TrackedTlsStream};
pub use dialer::{Dialer, HEALTH_CHECK_PROTOCOL, is_plain_text};
pub use error::{
    CipherSuiteError, ContentError, RejectionReason, SettingError, TlsError, TlsFailure,
    handshake_failure, is_tls_error,
};
pub use expiry::{Holder, Lifetime, SETUP_MEMBER_PREFIX};
pub use expiry_log::warn_of_expiry;
pub use identity::{CertificateIdentity, days_left, identity_of};
pub use key_files::{KeyFileError, KeyPairFiles};
pub use logins::CertificateLogin;
pub use origin::is_valid_for_address;
pub use reload::{CertificateMetrics, ReloadableConfig, ReloadingConfig};
pub use self_check::{CertificateDefect, OwnCertificateError, check_own_certificate};
pub use server::server_config;
pub use stream::MaybeTlsStream;
pub use suites::{Suites, Version};
pub use watch::{CertificateReloader, watch_certificates};

use std::path::PathBuf;

pub use crate::dial::{Destination, PeerAddress};

/// The TLS options of a server or client: `--cert-file` and related flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// The certificate chain (PEM).
    pub cert_file: Option<FileSetting>,
    /// The certificate's private key (PEM).
    pub key_file: Option<FileSetting>,
    /// The CAs that are trusted to sign peer certificates (PEM).
    pub ca_file: Option<FileSetting>,
    /// Certificate revocation lists (PEM).
    pub crl_file: Option<FileSetting>,
    /// Whether clients must present a certificate. Implied by `allowed_cn` and `allowed_hostname`.
    pub client_cert_auth: bool,
    /// The accepted common names. Empty means no restriction.
    pub allowed_cn: Vec<String>,
    /// The certificate must be valid for one of these hosts. Empty means no restriction.
    pub allowed_hostname: Vec<String>,
    /// Whether to accept any server certificate. Applies only to clients.
    pub insecure_skip_verify: bool,
    /// Protocol versions and cipher suites.
    pub suites: Suites,
}

/// A path and the option that specified it. Error messages include both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSetting {
    /// The option name, such as `cert-file`.
    pub name: &'static str,
    pub path: PathBuf,
}
