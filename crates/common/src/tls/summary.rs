//! Reads what a CA's operator needs to know about certificates and revocation lists.

use std::{collections::BTreeMap, fmt::Write as _};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{KeyPair, PublicKeyData as _};
use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::prelude::*;

use super::{identity::identity_of, pem};

/// The serial numbers of revoked certificates, in hexadecimal, with the Unix time of each revocation.
pub type Revocations = BTreeMap<String, i64>;

/// The fields of a certificate that decide its renewal and revocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateSummary {
    /// The serial number, in hexadecimal.
    pub serial: String,
    pub common_name: String,
    /// The DNS names and IP addresses.
    pub hosts: Vec<String>,
    /// The start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// The end of the validity period, in Unix seconds.
    pub not_after: i64,
    der: CertificateDer<'static>,
}

impl CertificateSummary {
    /// Parses the certificates in PEM text. Returns `None` if there is none, or one is malformed.
    pub fn parse_all(text: &str) -> Option<Vec<CertificateSummary>> {
        let parse = |der: CertificateDer<'static>| {
            let (identity, (_, parsed)) = (identity_of(&der)?, parse_x509_certificate(&der).ok()?);
            Some(CertificateSummary {
                serial: hexadecimal(parsed.raw_serial()),
                common_name: identity.common_name.unwrap_or_default(),
                hosts: [identity.dns_names, identity.addresses].concat(),
                not_before: parsed.validity().not_before.timestamp(),
                not_after: parsed.validity().not_after.timestamp(),
                der: der.clone(),
            })
        };
        pem::certificates(text.as_bytes()).ok()?.into_iter().map(parse).collect()
    }

    /// Parses the first certificate in PEM text.
    pub fn parse(text: &str) -> Option<CertificateSummary> {
        CertificateSummary::parse_all(text)?.into_iter().next()
    }

    fn parsed(&self) -> X509Certificate<'_> {
        parse_x509_certificate(&self.der).expect("it has been parsed before").1
    }

    /// Returns whether the key of `ca` has signed this certificate. Dates do not matter.
    pub fn is_signed_by(&self, ca: &CertificateSummary) -> bool {
        self.parsed().verify_signature(Some(ca.parsed().public_key())).is_ok()
    }

    /// Returns the identifier of a CA's key in hexadecimal, which its certificates repeat.
    pub fn key_id(&self) -> Option<String> {
        self.parsed().extensions().iter().find_map(|it| match it.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(hexadecimal(id.0)),
            _ => None,
        })
    }

    /// Returns whether the PEM text has this certificate's private key.
    pub fn has_key(&self, text: &str) -> bool {
        let key = pem::private_key(text.as_bytes()).ok();
        let key = key.and_then(|key| KeyPair::try_from(&key).ok());
        key.is_some_and(|key| self.parsed().public_key().raw == key.subject_public_key_info())
    }

    /// Returns whether the certificate is valid for an IP address or a DNS name.
    pub fn is_for(&self, host: &str) -> bool {
        let names =
            webpki::EndEntityCert::try_from(&self.der).ok().zip(ServerName::try_from(host).ok());
        names.is_some_and(|(own, host)| own.verify_is_valid_for_subject_name(&host).is_ok())
    }

    pub fn to_pem(&self) -> String {
        let lines: Vec<_> = self.der.chunks(48).map(|chunk| STANDARD.encode(chunk)).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    }
}

/// Returns the [`CertificateSummary::key_id`] of a certificate's CA, unless it is missing or too
/// long.
pub(super) fn authority_key_id(certificate: &X509Certificate<'_>) -> Option<String> {
    certificate.extensions().iter().find_map(|it| match it.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority
            .key_identifier
            .as_ref()
            .filter(|id| id.0.len() <= 64)
            .map(|id| hexadecimal(id.0)),
        _ => None,
    })
}

/// Parses the revocation lists in PEM text. Returns `None` if there is none, or one is malformed.
pub fn parse_revocations(text: &str) -> Option<Revocations> {
    let mut revocations = Revocations::new();
    for der in pem::revocation_lists(text.into()).ok()? {
        let (_, list) = parse_x509_crl(&der).ok()?;
        for entry in list.iter_revoked_certificates() {
            revocations.insert(hexadecimal(entry.raw_serial()), entry.revocation_date.timestamp());
        }
    }
    Some(revocations)
}

/// Returns whether each revocation list in PEM text is signed by one of the `cas`.
pub fn are_revocations_signed(text: &str, cas: &[CertificateSummary]) -> bool {
    let is_signed = |der: &[u8]| {
        parse_x509_crl(der).is_ok_and(|(_, list)| {
            cas.iter().any(|ca| list.verify_signature(ca.parsed().public_key()).is_ok())
        })
    };
    pem::revocation_lists(text.into()).is_ok_and(|lists| lists.iter().all(|der| is_signed(der)))
}

/// Formats bytes as lowercase hexadecimal digits.
pub fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        _ = write!(text, "{byte:02x}");
        text
    })
}
