//! Builds the TLS configuration for outgoing connections to members, endpoints and discovery
//! servers.

use std::sync::Arc;

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use super::{
    SettingError, TlsConfig, TlsError, cert_key::load_cert_and_key, chain::Purpose, files,
    signature, verifier::CertificateVerifier,
};

/// Builds a client configuration that offers the given ALPN protocols.
///
/// The client presents the configured certificate, if any. It trusts the CAs in `ca_file`, or else
/// the system's CAs. With `insecure_skip_verify` it accepts any server, as etcd does with automatic
/// TLS: the connection is encrypted, but the server is not authenticated.
pub fn client_config(
    settings: &TlsConfig,
    protocols: &[&[u8]],
) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = settings.suites.provider()?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&settings.suites.versions()?)
        .map_err(|error| TlsError::Setting {
            setting: "cipher-suites",
            error: SettingError::Unsupported(error),
        })?;
    let verifier = if settings.insecure_skip_verify {
        None
    } else {
        let trusted = settings.ca_file.as_ref().map_or_else(files::system_roots, files::trusted)?;
        Some(CertificateVerifier::new(settings, trusted, Purpose::Server, &provider)?)
    };
    let algorithms = provider.signature_verification_algorithms;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier { verifier, algorithms }));
    let mut config = match (&settings.cert_file, &settings.key_file) {
        (Some(cert_file), Some(key_file)) => {
            builder.with_client_cert_resolver(load_cert_and_key(cert_file, key_file, &provider)?)
        }
        _ => builder.with_no_client_auth(),
    };
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    Ok(Arc::new(config))
}

/// Adapts [`CertificateVerifier`] to the rustls interface for server certificates.
#[derive(Debug)]
struct ServerVerifier {
    /// `None` accepts any certificate, provided that the server holds its private key.
    verifier: Option<CertificateVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(verifier) = &self.verifier {
            verifier.verify(end_entity, intermediates, Some(server_name), now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls12(message, cert, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls13(message, cert, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
