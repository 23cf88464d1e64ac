//! Certificate revocation lists (CRLs), from `client-crl-file` and `peer-crl-file`.
//!
//! A list applies to the certificates that its issuer has signed. As in etcd, it also applies after the date of its
//! next update.

use std::collections::BTreeSet;

use rustls::{
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, CertificateRevocationListDer},
};
use x509_parser::prelude::*;

use super::{chain::Trusted, signed::check_signature};

/// A parsed revocation list.
#[derive(Debug)]
pub(super) struct RevocationList {
    /// The name of the issuer (DER).
    issuer: Vec<u8>,
    /// The serial numbers of the revoked certificates.
    serials: BTreeSet<Vec<u8>>,
    /// The list itself, if no trusted CA has signed it. Its issuer may be an intermediate CA, whose certificate only
    /// comes with those that it signed: the signature is checked then.
    unverified: Option<CertificateRevocationListDer<'static>>,
}

/// The status of a certificate according to all lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// It is in no list.
    Good,
    /// It is in a list.
    Revoked,
    /// There is a list for its issuer, but the signature of the list is invalid.
    Unknown,
}

impl RevocationList {
    /// Parses a list, and checks its signature if its issuer is one of `trusted`.
    pub(super) fn read(
        list: CertificateRevocationListDer<'static>,
        trusted: &Trusted,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<RevocationList, String> {
        let (_, parsed) = CertificateRevocationList::from_der(&list)
            .map_err(|_| "it is not a list of revoked certificates (CRL)".to_owned())?;
        let is_signed = trusted
            .named(parsed.issuer())
            .any(|issuer| check_signature(&list, issuer.public_key(), algorithms).is_ok());
        let revoked = parsed.iter_revoked_certificates();
        Ok(RevocationList {
            issuer: parsed.issuer().as_raw().to_vec(),
            serials: revoked.map(|certificate| certificate.raw_serial().to_vec()).collect(),
            unverified: (!is_signed).then(|| list.clone()),
        })
    }
}

/// Returns the status of a certificate. `intermediates` are the certificates that the other side sent with it.
pub(super) fn status(
    lists: &[RevocationList],
    certificate: &X509Certificate<'_>,
    intermediates: &[CertificateDer<'_>],
    algorithms: &WebPkiSupportedAlgorithms,
) -> Status {
    let is_signed = |list: &CertificateRevocationListDer<'_>| {
        intermediates
            .iter()
            .filter_map(|der| super::chain::parse(der).ok())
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
