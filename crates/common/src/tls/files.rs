//! Reads the certificate, key and revocation files that settings name, and the CAs of the system.

use std::{fs, path::PathBuf};

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::{FileSetting, TlsError, chain::Trusted, pem};

/// The largest file that is read.
const BYTES_MAX: u64 = 16 << 20;

fn read(setting: &FileSetting) -> Result<Vec<u8>, TlsError> {
    let failed =
        |error| TlsError::File { setting: setting.name, path: setting.path.clone(), error };
    let bytes = fs::metadata(&setting.path).map_err(failed)?.len();
    if bytes > BYTES_MAX {
        return Err(content(setting, format!("{bytes} bytes are more than {BYTES_MAX}")));
    }
    fs::read(&setting.path).map_err(failed)
}

/// Returns the error for a file with invalid content.
pub(super) fn content(setting: &FileSetting, what: impl ToString) -> TlsError {
    TlsError::Content { setting: setting.name, path: setting.path.clone(), what: what.to_string() }
}

/// Reads a certificate chain, which begins with the certificate itself.
pub fn chain(setting: &FileSetting) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(&read(setting)?).map_err(|error| content(setting, error))
}

/// Reads a private key in PKCS#8, PKCS#1 or SEC1.
pub fn key(setting: &FileSetting) -> Result<PrivateKeyDer<'static>, TlsError> {
    pem::private_key(&read(setting)?).map_err(|error| content(setting, error))
}

/// Reads trusted certificates: CAs, and others that are trusted directly.
pub fn trusted(setting: &FileSetting) -> Result<Trusted, TlsError> {
    let mut trusted = Trusted::new();
    for certificate in chain(setting)? {
        trusted.add(certificate).map_err(|error| content(setting, error))?;
    }
    Ok(trusted)
}

/// The files in which Linux distributions keep the trusted CAs.
const SYSTEM_ROOTS: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Returns the file with the CAs that the system trusts: `SSL_CERT_FILE`, or the first existing one of the usual
/// files.
pub fn system_bundle() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let paths = match named {
        Some(path) => vec![path.into()],
        None => SYSTEM_ROOTS.map(PathBuf::from).to_vec(),
    };
    paths.into_iter().find(|path| path.exists())
}

/// Reads the CAs that the system trusts. Invalid certificates among them are ignored, as users cannot repair the
/// files of a distribution.
pub fn system_roots() -> Result<Trusted, TlsError> {
    let name = "SSL_CERT_FILE";
    let Some(path) = system_bundle() else {
        return Err(TlsError::Setting {
            setting: name,
            what: "the system has no CA certificates, and no trusted-ca-file is set".to_owned(),
        });
    };
    let setting = FileSetting { name, path };
    let mut trusted = Trusted::new();
    for block in pem::blocks(&read(&setting)?).into_iter().filter(|b| b.label == "CERTIFICATE") {
        _ = block.der.and_then(|der| trusted.add(der.into()));
    }
    if trusted.roots.is_empty() {
        return Err(content(&setting, "it has no CA certificate"));
    }
    Ok(trusted)
}

/// Reads certificate revocation lists.
pub fn revoked(
    setting: &FileSetting,
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    pem::revocation_lists(read(setting)?).map_err(|error| content(setting, error))
}
