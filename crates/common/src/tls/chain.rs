//! Verifies certificate chains that webpki does not support, by the rules of Go's verifier, which etcd uses.
//!
//! These are chains for certificates older than version 3, for CA certificates that a server or client presents as
//! its own, for certificates with critical extensions that webpki does not know, and for trusted certificates
//! themselves. webpki verifies all others.

use std::time::Duration;

use rustls::{
    RootCertStore,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, UnixTime},
};
use webpki::{Error, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage, VerifiedPath};
use x509_parser::{asn1_rs::Any, prelude::*};

use super::signed::check_signature;

/// The use for which a certificate must be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Server authentication.
    Server,
    /// Client authentication.
    Client,
}

impl Purpose {
    fn key_usage(self) -> KeyUsage {
        match self {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        }
    }

    /// Returns the error for a certificate that is not valid for this use.
    fn not_allowed(self) -> Error {
        let (required, present) = (self.key_usage(), Vec::new());
        Error::RequiredEkuNotFoundContext(webpki::RequiredEkuNotFoundContext { required, present })
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    /// Accepts a certificate without extended key usages, and one with the usage `any`.
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        const ANY: &[usize] = &[2, 5, 29, 37, 0];
        let required: Vec<usize> = self.key_usage().oid_values().collect();
        let mut is_empty = true;
        for usage in usages {
            let usage = usage?.to_decoded_oid();
            if usage == required || usage == ANY {
                return Ok(());
            }
            is_empty = false;
        }
        if is_empty { Ok(()) } else { Err(self.not_allowed()) }
    }
}

/// Trusted certificates, as in `trusted-ca-file`.
#[derive(Debug)]
pub(super) struct Trusted {
    certificates: Vec<CertificateDer<'static>>,
    /// Name and key of each certificate, in the same order.
    pub roots: RootCertStore,
}

/// The longest chain that is accepted.
const CHAIN_MAX: usize = 8;
/// The most signatures that are checked for one certificate, as in Go and webpki.
const SIGNATURES_MAX: usize = 100;

/// The state of one search for a chain.
struct Search<'a> {
    /// The certificates that the other side sent with its own.
    intermediates: Vec<X509Certificate<'a>>,
    now: UnixTime,
    purpose: Purpose,
    algorithms: &'a WebPkiSupportedAlgorithms,
    signatures_left: usize,
}

impl Trusted {
    pub(super) fn new() -> Trusted {
        Trusted { certificates: Vec::new(), roots: RootCertStore::empty() }
    }

    /// Adds a certificate. Fails if it cannot be parsed.
    pub(super) fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), String> {
        let is_valid = parse(&certificate).is_ok() && self.roots.add(certificate.clone()).is_ok();
        if !is_valid {
            return Err(format!(
                "its certificate number {} is damaged",
                self.certificates.len() + 1
            ));
        }
        self.certificates.push(certificate);
        Ok(())
    }

    /// Whether exactly this certificate is trusted.
    pub(super) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|trusted| trusted.as_ref() == certificate.as_ref())
    }

    /// Returns the trusted certificates with this subject.
    pub(super) fn named<'a>(
        &'a self,
        subject: &X509Name<'_>,
    ) -> impl Iterator<Item = X509Certificate<'a>> + use<'a> {
        // `roots` has the subjects without tag and length. Comparing them first avoids parsing all certificates.
        let subject = Any::from_der(subject.as_raw()).ok().map(|(_, name)| name.data.to_vec());
        let all = self.certificates.iter().zip(&self.roots.roots);
        all.filter(move |(_, root)| Some(root.subject.as_ref()) == subject.as_deref())
            .filter_map(|(certificate, _)| parse(certificate).ok())
    }

    /// Checks what webpki does not check for the trusted certificate at the end of a chain: that it is valid now and
    /// may sign other certificates, with this number of CAs below it.
    pub(super) fn check_end(
        &self,
        path: &VerifiedPath<'_>,
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), Error> {
        let below = path.intermediate_certificates().count();
        let mut result = Err(Error::UnknownIssuer);
        for (certificate, root) in self.certificates.iter().zip(&self.roots.roots) {
            // A renewed CA certificate has the same name and key as the old one. One of them must be valid.
            if result.is_err() && root == path.anchor() {
                result = check_issuer(&parse(certificate)?, true, below, now, purpose);
            }
        }
        result
    }

    /// Verifies a certificate that webpki does not support. `intermediates` are the certificates that the other side
    /// sent with it.
    pub(super) fn verify_unusual(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let parsed = parse(certificate)?;
        check_dates(&parsed, now)?;
        check_extensions(&parsed, purpose)?;
        if self.contains(certificate) {
            return Ok(());
        }
        let intermediates =
            intermediates.iter().take(CHAIN_MAX).filter_map(|der| parse(der).ok()).collect();
        let mut search =
            Search { intermediates, now, purpose, algorithms, signatures_left: SIGNATURES_MAX };
        let has_names = parsed.subject_alternative_name().map_err(|_| Error::BadDer)?.is_some();
        self.find_issuer(&parsed, 0, has_names, &mut search)
    }

    /// Searches for a chain from `certificate` to a trusted one, recursively. `below` is the number of CAs between
    /// `certificate` and the one to be verified.
    fn find_issuer(
        &self,
        certificate: &X509Certificate<'_>,
        below: usize,
        has_names: bool,
        search: &mut Search<'_>,
    ) -> Result<(), Error> {
        let mut last_error = Error::UnknownIssuer;
        for issuer in self.named(certificate.issuer()) {
            match check_step(certificate, &issuer, true, below, has_names, search) {
                Ok(()) => return Ok(()),
                Err(error) => last_error = error,
            }
        }
        if below >= CHAIN_MAX {
            return Err(Error::MaximumPathDepthExceeded);
        }
        for issuer in search.intermediates.clone() {
            if issuer.subject().as_raw() != certificate.issuer().as_raw() {
                continue;
            }
            let result = check_step(certificate, &issuer, false, below, has_names, search)
                .and_then(|()| self.find_issuer(&issuer, below + 1, has_names, search));
            match result {
                Ok(()) => return Ok(()),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

/// Checks that `issuer` was allowed to sign `certificate`, and signed it.
fn check_step(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
    is_trusted: bool,
    below: usize,
    has_names: bool,
    search: &mut Search<'_>,
) -> Result<(), Error> {
    search.signatures_left =
        search.signatures_left.checked_sub(1).ok_or(Error::MaximumSignatureChecksExceeded)?;
    check_issuer(issuer, is_trusted, below, search.now, search.purpose)?;
    // Only webpki supports name constraints. Here a CA that has them cannot sign certificates with names.
    if has_names && issuer.name_constraints().map_err(|_| Error::BadDer)?.is_some() {
        return Err(Error::NameConstraintViolation);
    }
    if certificate.signature_algorithm != certificate.tbs_certificate.signature {
        return Err(Error::SignatureAlgorithmMismatch);
    }
    check_signature(certificate.as_raw(), issuer.public_key(), search.algorithms)
}

/// Checks that a certificate is valid now and may sign others, with `below` CAs below it. One that is older than
/// version 3 has no extensions to allow it, and must itself be trusted.
fn check_issuer(
    issuer: &X509Certificate<'_>,
    is_trusted: bool,
    below: usize,
    now: UnixTime,
    purpose: Purpose,
) -> Result<(), Error> {
    check_dates(issuer, now)?;
    check_purpose(issuer, purpose)?;
    let constraints = issuer.basic_constraints().map_err(|_| Error::BadDer)?;
    match constraints.map(|extension| extension.value) {
        Some(constraints) if constraints.ca => {
            if constraints.path_len_constraint.is_some_and(|max| below > max as usize) {
                return Err(Error::PathLenConstraintViolated);
            }
        }
        None if is_trusted && issuer.version() != X509Version::V3 => {}
        _ => return Err(Error::EndEntityUsedAsCa),
    }
    let usage = issuer.key_usage().map_err(|_| Error::BadDer)?;
    if usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err(Error::EndEntityUsedAsCa);
    }
    if is_trusted { Ok(()) } else { check_extensions(issuer, purpose) }
}

fn check_dates(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let at = |time: ASN1Time| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().max(0) as u64))
    };
    let validity = certificate.validity();
    let (not_before, not_after) = (at(validity.not_before), at(validity.not_after));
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
    let is_for = usage.is_none_or(|usage| {
        usage.value.any
            || match purpose {
                Purpose::Server => usage.value.server_auth,
                Purpose::Client => usage.value.client_auth,
            }
    });
    if is_for { Ok(()) } else { Err(purpose.not_allowed()) }
}

/// Checks the purpose, and that there are no unknown critical extensions.
fn check_extensions(certificate: &X509Certificate<'_>, purpose: Purpose) -> Result<(), Error> {
    check_purpose(certificate, purpose)?;
    certificate.extensions_map().map_err(|_| Error::MalformedExtensions)?; // fails if one is repeated
    for extension in certificate.extensions() {
        let parsed = extension.parsed_extension();
        if matches!(parsed, ParsedExtension::ParseError { .. }) {
            return Err(Error::MalformedExtensions);
        }
        // The same extensions as in Go. They are either checked, or allow nothing that would be forbidden otherwise.
        let is_known = matches!(
            parsed,
            ParsedExtension::KeyUsage(_)
                | ParsedExtension::ExtendedKeyUsage(_)
                | ParsedExtension::BasicConstraints(_)
                | ParsedExtension::SubjectAlternativeName(_)
                | ParsedExtension::NameConstraints(_)
                | ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::CRLDistributionPoints(_)
                | ParsedExtension::AuthorityKeyIdentifier(_)
                | ParsedExtension::SubjectKeyIdentifier(_)
        );
        if extension.critical && !is_known {
            return Err(Error::UnsupportedCriticalExtension);
        }
    }
    Ok(())
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match X509Certificate::from_der(certificate) {
        Ok(([], parsed)) => Ok(parsed),
        _ => Err(Error::BadDer),
    }
}
