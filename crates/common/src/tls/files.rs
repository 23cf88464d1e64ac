//! Reads the configured certificate, key and CRL files, and the system's CA bundle.

use std::{fs, path::PathBuf};

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::{
    FileSetting,
    chain::TrustStore,
    error::{ContentError, SettingError, TlsError},
    pem,
};

/// The size limit for each file.
const BYTES_MAX: u64 = 16 << 20;

fn read(setting: &FileSetting) -> Result<Vec<u8>, TlsError> {
    let failed =
        |error| TlsError::File { setting: setting.name, path: setting.path.clone(), error };
    let bytes = fs::metadata(&setting.path).map_err(failed)?.len();
    if bytes > BYTES_MAX {
        return Err(content_error(setting, ContentError::TooLarge { bytes, bytes_max: BYTES_MAX }));
    }
    fs::read(&setting.path).map_err(failed)
}

/// Returns the error for a file with invalid contents.
pub(super) fn content_error(setting: &FileSetting, error: impl Into<ContentError>) -> TlsError {
    TlsError::Content { setting: setting.name, path: setting.path.clone(), error: error.into() }
}

/// Reads a certificate chain, leaf first.
pub fn chain(setting: &FileSetting) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(&read(setting)?).map_err(|error| content_error(setting, error))
}

/// Reads a private key in PKCS#8, PKCS#1 or SEC1 format.
pub fn key(setting: &FileSetting) -> Result<PrivateKeyDer<'static>, TlsError> {
    pem::private_key(&read(setting)?).map_err(|error| content_error(setting, error))
}

/// Reads trusted certificates: CAs and pinned leaf certificates.
pub fn trusted(setting: &FileSetting) -> Result<TrustStore, TlsError> {
    let mut trusted = TrustStore::default();
    for (index, certificate) in chain(setting)?.into_iter().enumerate() {
        trusted
            .add(certificate)
            .map_err(|_| content_error(setting, ContentError::MalformedCertificate(index + 1)))?;
    }
    Ok(trusted)
}

/// The locations of the CA bundle on common Linux distributions.
const SYSTEM_ROOTS: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Returns the path of the system's CA bundle: `SSL_CERT_FILE` if set, otherwise the first standard
/// location that exists.
pub fn system_bundle() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let paths = match named {
        Some(path) => vec![path.into()],
        None => SYSTEM_ROOTS.map(PathBuf::from).to_vec(),
    };
    paths.into_iter().find(|path| path.exists())
}

/// Reads the system's CA bundle and the files in the directories of `SSL_CERT_DIR`. Invalid
/// certificates are skipped, because users cannot fix their distribution's files.
pub fn system_roots() -> Result<TrustStore, TlsError> {
    let name = "SSL_CERT_FILE";
    let bundle = system_bundle().map(|path| FileSetting { name, path });
    let dirs = std::env::var_os("SSL_CERT_DIR").unwrap_or_default();
    let entries = std::env::split_paths(&dirs).flat_map(fs::read_dir).flatten().flatten();
    let files = entries.map(|entry| entry.path()).filter(|path| path.is_file());
    let others = files.filter_map(|path| read(&FileSetting { name, path }).ok());
    let mut trusted = TrustStore::default();
    for text in bundle.as_ref().map(read).transpose()?.into_iter().chain(others) {
        for block in pem::blocks(&text).into_iter().filter(|b| b.label == "CERTIFICATE") {
            if let Ok(der) = block.der {
                _ = trusted.add(der.into());
            }
        }
    }
    match bundle {
        _ if !trusted.is_empty() => Ok(trusted),
        Some(bundle) => Err(content_error(&bundle, ContentError::NoCa)),
        None => Err(TlsError::Setting { setting: name, error: SettingError::NoSystemCa }),
    }
}

pub fn crls(setting: &FileSetting) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    pem::revocation_lists(read(setting)?).map_err(|error| content_error(setting, error))
}
