//! Loads the certificate that a server or client presents, with its key.

use std::sync::Arc;

use rustls::{
    crypto::CryptoProvider,
    sign::{CertifiedKey, SingleCertAndKey},
};

use super::{FileSetting, TlsError, chain::parse, files};

/// Reads a certificate and its key, and checks that they belong together. Accepts X.509 certificates of any version:
/// the other side decides whether they are valid.
pub(super) fn own_certificate(
    cert_file: &FileSetting,
    key_file: &FileSetting,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = files::chain(cert_file)?;
    let mut public_keys = Vec::new();
    for (n, certificate) in chain.iter().enumerate() {
        let parsed = parse(certificate).map_err(|_| {
            files::content(cert_file, format!("its certificate number {} is damaged", n + 1))
        })?;
        public_keys.push(parsed.public_key().raw.to_vec());
    }
    let key = provider.key_provider.load_private_key(files::key(key_file)?).map_err(|_| {
        let allowed = "RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, Ed25519";
        files::content(
            key_file,
            format!("the key is damaged or of an unsupported kind; allowed: {allowed}"),
        )
    })?;
    if let Some(public_key) = key.public_key() {
        match public_keys.iter().position(|key| key == public_key.as_ref()) {
            Some(0) => {}
            Some(_) => {
                let problem =
                    "the certificate of the key must be the first one, before those of its CAs";
                return Err(files::content(cert_file, problem));
            }
            None => {
                let problem = format!(
                    "the key does not belong to the certificate in \"{}\" ({})",
                    cert_file.path.display(),
                    cert_file.name
                );
                return Err(files::content(key_file, problem));
            }
        }
    }
    Ok(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))))
}
