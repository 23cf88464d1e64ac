//! Loads the certificate and private key that a server or client presents.

use std::sync::Arc;

use rustls::{
    crypto::CryptoProvider,
    sign::{CertifiedKey, SingleCertAndKey},
};

use super::{
    FileSetting,
    der::parse_certificate,
    error::{ContentError, TlsError},
    files::{self, content_error},
};

/// Loads a certificate chain and its key, and checks that they match. Any X.509 version is
/// accepted: it is up to the peer to decide whether the certificate is valid.
pub(super) fn load_cert_and_key(
    cert_file: &FileSetting,
    key_file: &FileSetting,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = files::chain(cert_file)?;
    let mut public_keys = Vec::new();
    for (index, certificate) in chain.iter().enumerate() {
        let parsed = parse_certificate(certificate)
            .map_err(|_| content_error(cert_file, ContentError::MalformedCertificate(index + 1)))?;
        public_keys.push(parsed.public_key().raw.to_vec());
    }
    let key = provider
        .key_provider
        .load_private_key(files::key(key_file)?)
        .map_err(|_| content_error(key_file, ContentError::UnsupportedKey))?;
    if let Some(public_key) = key.public_key() {
        match public_keys.iter().position(|key| key == public_key.as_ref()) {
            Some(0) => {}
            Some(_) => return Err(content_error(cert_file, ContentError::LeafNotFirst)),
            None => {
                let (cert_setting, cert_path) = (cert_file.name, cert_file.path.clone());
                let error = ContentError::KeyMismatch { cert_setting, cert_path };
                return Err(content_error(key_file, error));
            }
        }
    }
    Ok(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))))
}
