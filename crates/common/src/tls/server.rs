//! Builds the TLS configuration for listeners.

use std::sync::Arc;

use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::{
        NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use super::{
    SettingError, TlsConfig, TlsError, cert_key::load_cert_and_key, chain::Purpose, files,
    signature, verifier::CertificateVerifier,
};

/// Builds a server configuration that supports the given ALPN protocols, in order of preference.
pub fn server_config(
    settings: &TlsConfig,
    protocols: &[&[u8]],
) -> Result<Arc<ServerConfig>, TlsError> {
    let missing = |setting, other| TlsError::Setting {
        setting,
        error: SettingError::IncompleteKeyPair(other),
    };
    let cert_file = settings.cert_file.as_ref().ok_or_else(|| missing("cert-file", "key-file"))?;
    let key_file = settings.key_file.as_ref().ok_or_else(|| missing("key-file", "cert-file"))?;
    let provider = settings.suites.provider()?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&settings.suites.versions()?)
        .map_err(|error| TlsError::Setting {
            setting: "cipher-suites",
            error: SettingError::Unsupported(error),
        })?;
    let is_required = settings.client_cert_auth
        || !settings.allowed_cn.is_empty()
        || !settings.allowed_hostname.is_empty();
    let builder = match &settings.ca_file {
        None if is_required => {
            return Err(TlsError::Setting {
                setting: "trusted-ca-file",
                error: SettingError::MissingClientCa,
            });
        }
        None => builder.with_no_client_auth(),
        Some(ca_file) => {
            let trusted = files::trusted(ca_file)?;
            let subjects = trusted.subjects();
            let verifier = CertificateVerifier::new(settings, trusted, Purpose::Client, &provider)?;
            // Even when a certificate is optional, an invalid one is rejected.
            builder.with_client_cert_verifier(Arc::new(ClientVerifier {
                verifier,
                subjects,
                is_required,
            }))
        }
    };
    let mut config = builder.with_cert_resolver(load_cert_and_key(cert_file, key_file, &provider)?);
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    if settings.ca_file.is_some() {
        // A resumed session would not notice that the client's certificate has expired.
        config.session_storage = Arc::new(NoServerSessionStorage {});
    }
    Ok(Arc::new(config))
}

/// Adapts [`CertificateVerifier`] to the rustls interface for client certificates.
#[derive(Debug)]
struct ClientVerifier {
    verifier: CertificateVerifier,
    /// The subjects of the trusted CAs. A client with several certificates uses them to choose one.
    subjects: Vec<DistinguishedName>,
    is_required: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier.verify(end_entity, intermediates, None, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls12(message, cert, signed, &self.verifier.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls13(message, cert, signed, &self.verifier.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.algorithms.supported_schemes()
    }
}
