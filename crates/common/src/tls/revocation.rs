//! Certificate revocation lists (CRLs), from `client-crl-file` and `peer-crl-file`.
//!
//! A CRL applies to the certificates that its issuer has signed. As in etcd, it stays in effect
//! after its `nextUpdate` time.

use std::collections::BTreeSet;

use rustls::{
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, CertificateRevocationListDer},
};
use x509_parser::prelude::*;

use super::{
    chain::TrustStore, der::parse_certificate, error::ContentError, signature::check_signature,
};

/// A parsed CRL.
#[derive(Debug)]
pub(super) struct RevocationList {
    /// The issuer's name, DER-encoded.
    issuer: Vec<u8>,
    /// The serial numbers of the revoked certificates.
    serials: BTreeSet<Vec<u8>>,
    /// The encoded CRL, if no trusted CA signed it. Its issuer may be an intermediate CA, whose
    /// certificate is only available during a handshake, so the signature is checked then.
    unverified: Option<CertificateRevocationListDer<'static>>,
}

/// The revocation status of a certificate across all CRLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// No CRL lists the certificate.
    Good,
    /// A CRL lists the certificate.
    Revoked,
    /// A CRL names the certificate's issuer, but its signature is invalid.
    Unknown,
}

impl RevocationList {
    /// Parses a CRL, and checks its signature if the issuer is in `trusted`.
    pub(super) fn parse(
        list: CertificateRevocationListDer<'static>,
        trusted: &TrustStore,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<RevocationList, ContentError> {
        let (_, parsed) =
            CertificateRevocationList::from_der(&list).map_err(|_| ContentError::MalformedCrl)?;
        let is_signed = trusted
            .with_subject(parsed.issuer())
            .any(|issuer| check_signature(&list, issuer.public_key(), algorithms).is_ok());
        let revoked = parsed.iter_revoked_certificates();
        Ok(RevocationList {
            issuer: parsed.issuer().as_raw().to_vec(),
            serials: revoked.map(|certificate| certificate.raw_serial().to_vec()).collect(),
            unverified: (!is_signed).then(|| list.clone()),
        })
    }
}

/// Returns a certificate's revocation status. `intermediates` are the other certificates that the
/// peer sent.
pub(super) fn status(
    lists: &[RevocationList],
    certificate: &X509Certificate<'_>,
    intermediates: &[CertificateDer<'_>],
    algorithms: &WebPkiSupportedAlgorithms,
) -> Status {
    let is_signed = |list: &CertificateRevocationListDer<'_>| {
        intermediates
            .iter()
            .filter_map(|der| parse_certificate(der).ok())
            .filter(|issuer| issuer.subject().as_raw() == certificate.issuer().as_raw())
            .any(|issuer| check_signature(list, issuer.public_key(), algorithms).is_ok())
    };
    let mut status = Status::Good;
    for list in lists.iter().filter(|list| list.issuer == certificate.issuer().as_raw()) {
        if list.serials.contains(certificate.raw_serial()) {
            return Status::Revoked;
        }
        if list.unverified.as_ref().is_some_and(|list| !is_signed(list)) {
            status = Status::Unknown;
        }
    }
    status
}
