//! The TLS configuration of a port. The certificate files are read when the port is opened.

use std::{path::PathBuf, sync::Arc};

use super::url::Url;
use crate::tls::{Dialer, SelfSignedConfig, TlsConfig, TlsError};

/// The TLS options of one port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortTls {
    /// The server side of the port.
    pub serving: TlsConfig,
    /// Generate a certificate if none is configured (`auto-tls`, `peer-auto-tls`).
    pub auto: bool,
    /// Validity of the generated certificate, in years.
    pub self_signed_years: u32,
}

/// The TLS options for connections between members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerTls {
    pub port: PortTls,
    /// Connections to other members.
    pub outgoing: TlsConfig,
    /// The name required in peer certificates, if it differs from the host in the peer URLs.
    pub server_name: Option<String>,
    /// Whether a connecting member's certificate must be valid for its source address.
    pub checks_address: bool,
}

impl PortTls {
    /// Whether this process generates the certificate of the port.
    pub fn is_self_signed(&self) -> bool {
        self.auto && self.serving.cert_file.is_none()
    }

    /// Returns the parameters for generating a certificate in `dir` for the hosts of `urls`, or
    /// `None` if none is to be generated. `name` is the option to name in messages. `clock` returns
    /// Unix seconds.
    pub fn self_signed(
        &self,
        name: &'static str,
        dir: PathBuf,
        urls: &[&Url],
        clock: fn() -> i64,
    ) -> Option<SelfSignedConfig> {
        let host =
            |url: &&Url| if url.scheme().is_unix() { "localhost" } else { url.host() }.into();
        let hosts = urls.iter().map(host).collect();
        let years = self.self_signed_years;
        self.is_self_signed().then_some(SelfSignedConfig {
            setting: name,
            dir,
            hosts,
            years,
            clock,
        })
    }

    /// Returns the configuration that a proxy uses to connect to the same port on members, or
    /// `None` if no TLS option applies.
    pub fn outgoing(&self) -> Option<TlsConfig> {
        let Self { serving, auto, .. } = self;
        let insecure_skip_verify = *auto && serving.ca_file.is_none();
        let has_files = serving.cert_file.is_some() || serving.ca_file.is_some();
        (has_files || insecure_skip_verify).then(|| TlsConfig {
            cert_file: serving.cert_file.clone(),
            key_file: serving.key_file.clone(),
            ca_file: serving.ca_file.clone(),
            crl_file: serving.crl_file.clone(),
            suites: serving.suites.clone(),
            insecure_skip_verify,
            ..TlsConfig::default()
        })
    }
}

impl PeerTls {
    /// Creates the dialer for connections to other members.
    pub fn dialer(&self) -> Result<Arc<Dialer>, TlsError> {
        Dialer::new(self.outgoing.clone(), self.server_name.clone())
    }
}
