//! TLS with rustls: builds the configuration of servers and clients from the settings, and rebuilds it when the
//! certificate files change.
//!
//! All listeners and all outgoing connections use this module, so that they all check certificates in the same way.

pub mod authority;
mod auto;
mod chain;
mod client;
mod dialer;
mod error;
mod files;
mod identity;
mod key_files;
mod origin;
mod own;
pub mod pem;
mod reload;
mod revocation;
mod server;
mod signed;
mod stream;
mod suites;
mod verifier;
mod watch;

pub use auto::{PortCertificates, SelfSigned, SelfSignedConfig, port_certificates, self_signed};
pub use client::client_config;
pub use dialer::{Destination, Dialer, PeerAddress, is_plain_text};
pub use error::{TlsError, handshake_failure, is_tls_error};
pub use identity::{CertificateIdentity, days_left, identity_of};
pub use key_files::{KeyFileError, KeyPairFiles};
pub use origin::is_valid_for_address;
pub use reload::{CertificateMetrics, ReloadableConfig, ReloadingConfig};
pub use server::server_config;
pub use stream::MaybeTlsStream;
pub use suites::{Suites, Version};
pub use watch::{CertificateReloader, watch_certificates};

use std::path::PathBuf;

/// The TLS settings of a server or of a client: `--cert-file` and the settings that belong to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// The certificate chain (PEM).
    pub cert_file: Option<FileSetting>,
    /// The key of the certificate (PEM).
    pub key_file: Option<FileSetting>,
    /// The CAs that sign the other side's certificates (PEM).
    pub ca_file: Option<FileSetting>,
    /// Certificate revocation lists (PEM).
    pub crl_file: Option<FileSetting>,
    /// Clients must present a certificate. Allowed names imply it.
    pub client_cert_auth: bool,
    /// Common names that are accepted. Empty: all.
    pub allowed_cn: Vec<String>,
    /// Host names, one of which the certificate must have. Empty: any.
    pub allowed_hostname: Vec<String>,
    /// Accept any certificate of a server. Only clients use it.
    pub insecure_skip_verify: bool,
    /// Protocol versions and cipher suites.
    pub suites: Suites,
}

/// A path, and the setting that contains it. Errors name both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSetting {
    /// The name of the setting, like `cert-file`.
    pub name: &'static str,
    /// The file.
    pub path: PathBuf,
}
