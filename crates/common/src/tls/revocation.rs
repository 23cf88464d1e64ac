//! Certificate revocation lists (CRLs), from `client-crl-file` and `peer-crl-file`.
//!
//! A CRL applies to the certificates with its issuer's name. As in etcd, it stays in effect after
//! its `nextUpdate` time, and its signature is not checked: the file is trusted configuration, and
//! after a rotation it may hold the list of a former CA with the same name.

use x509_parser::prelude::*;

use super::{
    FileSetting, TlsError,
    error::ContentError,
    files,
    identity::common_name_of,
    name_revocation,
    summary::{Revocations, hexadecimal},
};

/// The fields by which a CRL identifies a certificate.
#[derive(Debug)]
pub(super) struct CertificateId {
    issuer: Vec<u8>,
    serial: String,
    common_name: String,
    not_before: i64,
}

impl CertificateId {
    pub(super) fn of(certificate: &X509Certificate<'_>) -> CertificateId {
        CertificateId {
            issuer: certificate.issuer().as_raw().to_vec(),
            serial: hexadecimal(certificate.raw_serial()),
            common_name: common_name_of(certificate).unwrap_or_default(),
            not_before: certificate.validity().not_before.timestamp(),
        }
    }
}

/// A parsed CRL.
#[derive(Debug)]
pub(super) struct RevocationList {
    /// The issuer's name, DER-encoded.
    issuer: Vec<u8>,
    revocations: Revocations,
}

impl RevocationList {
    /// Reads the lists in a file, if there is one.
    pub(super) fn read(file: Option<&FileSetting>) -> Result<Vec<RevocationList>, TlsError> {
        let Some(file) = file else { return Ok(Vec::new()) };
        let lists: Result<_, _> = files::crls(file)?.iter().map(|der| Self::parse(der)).collect();
        lists.map_err(|error| files::content_error(file, error))
    }

    /// Parses a DER-encoded CRL.
    fn parse(der: &[u8]) -> Result<RevocationList, ContentError> {
        let (_, parsed) =
            CertificateRevocationList::from_der(der).map_err(|_| ContentError::MalformedCrl)?;
        let revoked = parsed.iter_revoked_certificates();
        Ok(RevocationList {
            issuer: parsed.issuer().as_raw().to_vec(),
            revocations: revoked
                .map(|entry| (hexadecimal(entry.raw_serial()), entry.revocation_date.timestamp()))
                .collect(),
        })
    }

    /// Returns whether this list revokes a certificate.
    pub(super) fn contains(&self, certificate: &CertificateId) -> bool {
        let CertificateId { issuer, serial, common_name, not_before } = certificate;
        self.issuer == *issuer
            && (self.revocations.contains_key(serial)
                || name_revocation::applies(&self.revocations, common_name, *not_before))
    }
}
