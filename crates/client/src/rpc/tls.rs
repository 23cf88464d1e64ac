//! Derives the TLS settings from the global options.

use std::path::PathBuf;

use callboard_common::tls::{FileSetting, TlsConfig};

use crate::{rpc::ClientConfigError, settings::GlobalArgs};

/// Returns the TLS settings for connections to members.
pub fn tls_config(settings: &GlobalArgs) -> Result<TlsConfig, ClientConfigError> {
    if settings.cert.is_some() != settings.key.is_some() {
        let (cert, key) = (settings.cert.clone(), settings.key.clone());
        let (cert, key) = (cert.unwrap_or_default(), key.unwrap_or_default());
        return Err(ClientConfigError::IncompleteKeyPair { cert, key });
    }
    let file = |name, path: &Option<PathBuf>| {
        path.as_ref().map(|path| FileSetting { name, path: path.clone() })
    };
    Ok(TlsConfig {
        cert_file: file("cert", &settings.cert),
        key_file: file("key", &settings.key),
        ca_file: file("cacert", &settings.cacert),
        insecure_skip_verify: settings.insecure_skip_tls_verify,
        ..TlsConfig::default()
    })
}

/// Whether endpoints without a scheme use TLS.
pub fn is_secure_by_default(settings: &GlobalArgs) -> bool {
    settings.cacert.is_some() || settings.cert.is_some() || !settings.insecure_transport
}
