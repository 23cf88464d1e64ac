//! Certificate path validation against a set of trusted certificates.
//!
//! webpki builds and validates every path: signatures, validity periods, basic constraints, path
//! lengths, name constraints and extended key usage. Certificates that etcd accepts but webpki
//! cannot process are first rewritten by the `normalize` module; there is no second
//! validator that could overrule webpki.
//!
//! This module adds two rules of Go's verifier, which etcd uses:
//!
//! - The root must itself be a currently valid CA, and every issuer's key usage must allow
//!   certificate signing. webpki checks neither.
//! - A leaf that is itself in the trust store (a pinned certificate) needs no path.

use std::{iter::once, time::Duration};

use rustls::{
    DistinguishedName, RootCertStore,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime},
};
use webpki::{
    EndEntityCert, Error, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage,
    VerifiedPath,
};
use x509_parser::prelude::*;

use super::{
    der::{self, parse_certificate},
    normalize::{Normalized, OriginalBytes, Originals, Role},
};

/// The extended key usage that a certificate must allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The certificate identifies a server.
    Server,
    /// The certificate identifies a client.
    Client,
}

impl Purpose {
    /// Returns the error for a certificate that does not allow this purpose.
    fn not_allowed(self) -> Error {
        let required = match self {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        let present = Vec::new();
        Error::RequiredEkuNotFoundContext(webpki::RequiredEkuNotFoundContext { required, present })
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    /// Like Go, also accepts `anyExtendedKeyUsage` and certificates without the extension.
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        let any = KeyPurposeId::new(b"\x55\x1d\x25\x00"); // 2.5.29.37.0
        let required = KeyPurposeId::new(match self {
            Purpose::Server => b"\x2b\x06\x01\x05\x05\x07\x03\x01", // 1.3.6.1.5.5.7.3.1
            Purpose::Client => b"\x2b\x06\x01\x05\x05\x07\x03\x02", // 1.3.6.1.5.5.7.3.2
        });
        let mut is_empty = true;
        for usage in usages {
            let usage = usage?;
            if usage == required || usage == any {
                return Ok(());
            }
            is_empty = false;
        }
        if is_empty { Ok(()) } else { Err(self.not_allowed()) }
    }
}

/// A set of trusted certificates, such as the contents of `trusted-ca-file`.
#[derive(Debug)]
pub struct TrustStore {
    certificates: Vec<CertificateDer<'static>>,
    /// The trust anchor of each certificate, in the same order.
    roots: RootCertStore,
}

impl Default for TrustStore {
    fn default() -> TrustStore {
        TrustStore { certificates: Vec::new(), roots: RootCertStore::empty() }
    }
}

impl TrustStore {
    /// Adds a certificate. Fails if it is malformed.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        parse_certificate(&certificate)?;
        self.roots.add(certificate.clone()).map_err(|_| Error::BadDer)?;
        self.certificates.push(certificate);
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// Returns the subjects of all trusted certificates.
    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        self.roots.subjects()
    }

    /// Verifies that `leaf` is trusted for `purpose` at time `now`. `intermediates` are the other
    /// certificates that the peer sent, in any order. Host names and revocation are not checked.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let result = self.verify_path(leaf, intermediates, now, purpose, algorithms);
        if result.is_err() && self.certificates.iter().any(|pinned| pinned[..] == leaf[..]) {
            return check_pinned(&parse_certificate(leaf)?, now, purpose);
        }
        result
    }

    /// Uses webpki to find a valid path from `leaf` to a trusted certificate.
    fn verify_path(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let intermediates =
            intermediates.iter().map(|der| Normalized::new(der, Role::Intermediate));
        let chain: Vec<_> = once(Normalized::new(leaf, Role::Leaf)).chain(intermediates).collect();
        let intermediates: Vec<_> =
            chain[1..].iter().map(|certificate| CertificateDer::from(&*certificate.der)).collect();

        let originals = Originals::new(&chain);
        let algorithms: Vec<_> = algorithms
            .all
            .iter()
            .map(|&algorithm| OriginalBytes { algorithm, originals: &originals })
            .collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();

        let check_issuers = |path: &VerifiedPath<'_>| self.check_issuers(path, now, purpose);
        EndEntityCert::try_from(&chain[0].der)?
            .verify_for_usage(
                &algorithms,
                &self.roots.roots,
                &intermediates,
                now,
                purpose,
                None,
                Some(&check_issuers),
            )
            .map(|_| ())
    }

    /// Applies the checks that webpki omits to a path that it has accepted.
    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), Error> {
        for intermediate in path.intermediate_certificates() {
            check_key_cert_sign(&parse_certificate(&intermediate.der())?)?;
        }
        let intermediate_count = path.intermediate_certificates().count();
        let mut result = Err(Error::UnknownIssuer);
        for (certificate, anchor) in self.certificates.iter().zip(&self.roots.roots) {
            // A renewed CA certificate has the same anchor as the old one. Either may be valid.
            if result.is_err() && anchor == path.anchor() {
                let root = parse_certificate(certificate)?;
                result = check_root(&root, intermediate_count, now, purpose);
            }
        }
        result
    }
}

/// Checks that a trusted certificate is currently valid and may be the root of a path with
/// `intermediate_count` intermediates.
fn check_root(
    root: &X509Certificate<'_>,
    intermediate_count: usize,
    now: UnixTime,
    purpose: Purpose,
) -> Result<(), Error> {
    check_validity(root, now)?;
    check_purpose(root, purpose)?;
    let constraints = root.basic_constraints().map_err(|_| Error::BadDer)?;
    match constraints.map(|extension| extension.value) {
        Some(constraints) if constraints.ca => {
            if constraints.path_len_constraint.is_some_and(|max| intermediate_count > max as usize)
            {
                return Err(Error::PathLenConstraintViolated);
            }
        }
        // Before v3 there are no extensions, so being trusted is what makes a certificate a CA.
        None if root.version() != X509Version::V3 => {}
        _ => return Err(Error::EndEntityUsedAsCa),
    }
    check_key_cert_sign(root)
}

/// Checks a leaf that is itself in the trust store. The operator has vouched for these exact bytes,
/// so its issuer and signature are irrelevant.
fn check_pinned(leaf: &X509Certificate<'_>, now: UnixTime, purpose: Purpose) -> Result<(), Error> {
    check_validity(leaf, now)?;
    check_purpose(leaf, purpose)?;
    if !der::has_well_formed_extensions(leaf) {
        return Err(Error::MalformedExtensions);
    }
    // These are the extensions that Go handles. Each is either checked or irrelevant for a leaf.
    let is_known = |extension: &X509Extension<'_>| {
        matches!(
            extension.parsed_extension(),
            ParsedExtension::KeyUsage(_)
                | ParsedExtension::ExtendedKeyUsage(_)
                | ParsedExtension::BasicConstraints(_)
                | ParsedExtension::SubjectAlternativeName(_)
                | ParsedExtension::NameConstraints(_)
                | ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::CRLDistributionPoints(_)
                | ParsedExtension::AuthorityKeyIdentifier(_)
                | ParsedExtension::SubjectKeyIdentifier(_)
        )
    };
    if leaf.extensions().iter().any(|extension| extension.critical && !is_known(extension)) {
        return Err(Error::UnsupportedCriticalExtension);
    }
    Ok(())
}

/// Checks that an issuer's key usage includes `keyCertSign`. As in Go, an absent or empty key usage
/// allows everything.
fn check_key_cert_sign(issuer: &X509Certificate<'_>) -> Result<(), Error> {
    let usage = issuer.key_usage().map_err(|_| Error::BadDer)?;
    if usage.is_some_and(|usage| usage.value.flags != 0 && !usage.value.key_cert_sign()) {
        return Err(Error::EndEntityUsedAsCa);
    }
    Ok(())
}

fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let unix_time = |time: ASN1Time| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().max(0) as u64))
    };
    let validity = certificate.validity();
    let (not_before, not_after) = (unix_time(validity.not_before), unix_time(validity.not_after));
    if now < not_before {
        return Err(Error::CertNotValidYet { time: now, not_before });
    }
    if now > not_after {
        return Err(Error::CertExpired { time: now, not_after });
    }
    Ok(())
}

fn check_purpose(certificate: &X509Certificate<'_>, purpose: Purpose) -> Result<(), Error> {
    let usage = certificate.extended_key_usage().map_err(|_| Error::BadDer)?;
    let is_allowed = usage.is_none_or(|usage| {
        usage.value.any
            || match purpose {
                Purpose::Server => usage.value.server_auth,
                Purpose::Client => usage.value.client_auth,
            }
    });
    if is_allowed { Ok(()) } else { Err(purpose.not_allowed()) }
}
