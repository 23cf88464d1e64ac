//! Creates a private certificate authority (CA) and issues certificates and revocation lists.
//!
//! All inputs and outputs are PEM strings. The caller reads the clock and writes the files.

use std::{net::IpAddr, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, date_time_ymd,
};
use rustls::pki_types::ServerName;
use x509_parser::prelude::*;

use super::{
    pem::{self, PemError},
    summary::Revocations,
};

/// A PEM-encoded certificate and its private key.
#[derive(Clone)]
pub struct CertificateAndKey {
    /// The certificate, in PEM format.
    pub certificate: String,
    /// The private key, in PEM format.
    pub key: String,
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start, in Unix seconds.
    pub now: u64,
    /// The duration, in days.
    pub days: u32,
}

/// An error in creating a certificate.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaError {
    /// The host is neither an IP address nor a DNS name.
    #[error("invalid host {0:?}: expected an IP address or a DNS name, which may start with *.")]
    InvalidHost(String),
    /// The new certificate would outlive the CA certificate.
    #[error(
        "the CA certificate expires in {days_left} days; choose a shorter validity period or \
         create a new CA"
    )]
    OutlivesCa {
        /// Whole days until the CA certificate expires.
        days_left: i64,
    },
    /// The issuer's certificate is not a CA certificate.
    #[error("not a CA certificate: it cannot sign other certificates")]
    NotCa,
    #[error("the CA key does not match the CA certificate")]
    KeyMismatch,
    /// The CA key is missing, encrypted or not valid PEM.
    #[error(transparent)]
    KeyPem(PemError),
    /// The CA key is malformed or of an unsupported type.
    #[error("malformed or unsupported CA key: {0}")]
    UnsupportedKey(rcgen::Error),
    /// The CA certificate is missing or not valid PEM.
    #[error(transparent)]
    CertificatePem(PemError),
    /// The CA certificate cannot be parsed.
    #[error("the CA certificate is malformed")]
    MalformedCertificate,
    /// Key generation or signing failed.
    #[error("cannot create the certificate: {0}")]
    Generate(#[from] rcgen::Error),
}

const DAY_SECONDS: u64 = 86_400;
/// New certificates are backdated by this many seconds to tolerate clock skew.
pub const CLOCK_SKEW_SECONDS: u64 = 3600;

/// Creates a CA that can issue member and client certificates, but not intermediate CAs.
pub fn create(validity: Validity) -> Result<CertificateAndKey, CaError> {
    let mut params = params("callboard CA", validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.self_signed(&key)?;
    Ok(CertificateAndKey { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Issues a member certificate, valid both as a server certificate for `hosts` and as a client
/// certificate.
pub fn issue_member(
    ca: &CertificateAndKey,
    name: &str,
    hosts: &[String],
    validity: Validity,
) -> Result<CertificateAndKey, CaError> {
    let mut params = params(name, validity);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.subject_alt_names =
        hosts.iter().map(|host| subject_alt_name(host)).collect::<Result<_, _>>()?;
    sign(ca, params, validity)
}

/// Issues a client certificate with the common name `name`.
pub fn issue_client(
    ca: &CertificateAndKey,
    name: &str,
    validity: Validity,
) -> Result<CertificateAndKey, CaError> {
    let mut params = params(name, validity);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(ca, params, validity)
}

/// Signs a revocation list at the Unix time `now`. It is valid for as long as any CA can be.
pub fn revocation_list(
    ca: &CertificateAndKey,
    revocations: &Revocations,
    now: u64,
) -> Result<String, CaError> {
    let time = |seconds| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let entry = |(serial, at): (&String, &i64)| {
        let bytes = (0..serial.len()).step_by(2);
        let bytes = bytes.map(|at| u8::from_str_radix(serial.get(at..at + 2)?, 16).ok());
        Some(RevokedCertParams {
            serial_number: bytes.collect::<Option<Vec<u8>>>()?.into(),
            revocation_time: time(at.unsigned_abs()),
            reason_code: None,
            invalidity_date: None,
        })
    };
    let entries = revocations.iter().map(entry).collect::<Option<_>>();
    let params = CertificateRevocationListParams {
        this_update: time(now.saturating_sub(CLOCK_SKEW_SECONDS)),
        next_update: time(now + u64::from(DAYS_MAX) * DAY_SECONDS),
        crl_number: (revocations.len() as u64 + 1).into(),
        issuing_distribution_point: None,
        revoked_certs: entries.ok_or(CaError::MalformedCertificate)?,
        key_identifier_method: KeyIdMethod::Sha256,
    };
    // An expired CA can still revoke.
    Ok(params.signed_by(&issuer(ca, Validity { now: 0, days: 0 })?)?.pem()?)
}

fn sign(
    ca: &CertificateAndKey,
    mut params: CertificateParams,
    validity: Validity,
) -> Result<CertificateAndKey, CaError> {
    let issuer = issuer(ca, validity)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.signed_by(&key, &issuer)?;
    Ok(CertificateAndKey { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Parses the CA. Fails if its certificate is not a CA certificate or expires within `validity`.
fn issuer(ca: &CertificateAndKey, validity: Validity) -> Result<Issuer<'static, KeyPair>, CaError> {
    let key = pem::private_key(ca.key.as_bytes()).map_err(CaError::KeyPem)?;
    let key = KeyPair::try_from(&key).map_err(CaError::UnsupportedKey)?;
    let der = pem::certificates(ca.certificate.as_bytes());
    let der = der.map_err(CaError::CertificatePem)?.swap_remove(0);
    let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| CaError::MalformedCertificate)?;
    if !parsed.is_ca() {
        return Err(CaError::NotCa);
    }
    if parsed.public_key().raw != rcgen::PublicKeyData::subject_public_key_info(&key) {
        return Err(CaError::KeyMismatch);
    }
    let seconds_left = parsed.validity().not_after.timestamp() - validity.now as i64;
    if seconds_left < (u64::from(validity.days) * DAY_SECONDS) as i64 {
        return Err(CaError::OutlivesCa { days_left: seconds_left.div_euclid(DAY_SECONDS as i64) });
    }
    Ok(Issuer::from_ca_cert_der(&der, key)?)
}

fn params(name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let epoch = date_time_ymd(1970, 1, 1);
    let days = u64::from(validity.days.min(DAYS_MAX));
    params.not_before =
        epoch + Duration::from_secs(validity.now.saturating_sub(CLOCK_SKEW_SECONDS));
    params.not_after = epoch + Duration::from_secs(validity.now + days * DAY_SECONDS);
    if validity.days == APPLE_DAYS_MAX {
        // That limit includes the backdating, and both the first and the last second.
        params.not_after -= Duration::from_secs(CLOCK_SKEW_SECONDS + 1);
    }
    params
}

/// The longest validity period of a server's certificate that Apple's clients accept.
pub const APPLE_DAYS_MAX: u32 = 825;

/// The longest validity period: 100 years.
pub const DAYS_MAX: u32 = 36_500;

/// Converts a host to a subject alternative name.
fn subject_alt_name(host: &str) -> Result<SanType, CaError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let invalid = || CaError::InvalidHost(host.to_owned());
    let name = host.strip_prefix("*.").unwrap_or(host);
    match ServerName::try_from(name) {
        Ok(ServerName::DnsName(_)) => Ok(SanType::DnsName(host.try_into().map_err(|_| invalid())?)),
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::{CertificateDer, pem::PemObject as _};

    use super::*;
    use crate::tls::{days_left, identity_of};

    const NOW: u64 = 1_800_000_000;

    fn days(days: u32) -> Validity {
        Validity { now: NOW, days }
    }

    fn der(pair: &CertificateAndKey) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pair.certificate.as_bytes()).unwrap()
    }

    #[test]
    fn certificates_have_the_requested_names_and_validity() {
        let ca = create(days(100)).unwrap();
        let hosts = ["127.0.0.1".to_owned(), "::1".into(), "*.a.example".into()];
        let member = issue_member(&ca, "n1", &hosts, days(10)).unwrap();
        let identity = identity_of(&der(&member)).unwrap();
        assert_eq!(identity.common_name.as_deref(), Some("n1"));
        assert_eq!(identity.dns_names, ["*.a.example"]);
        assert_eq!(identity.addresses, ["127.0.0.1", "::1"]);
        let left = days_left(&der(&member), NOW as i64).unwrap();
        assert!((9.99..=10.0).contains(&left), "{left}");
        let client = issue_client(&ca, "alice", days(10)).unwrap();
        let (_, parsed) = X509Certificate::from_der(der(&client).as_ref().to_vec().leak()).unwrap();
        let usage = parsed.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.client_auth && !usage.server_auth);
        assert!(!parsed.is_ca());
    }

    /// Handshakes with P-384, the library's default, take several times as long.
    #[test]
    fn keys_use_p256() {
        let ca = create(days(100)).unwrap();
        let member = issue_member(&ca, "n1", &["a.example".to_owned()], days(10)).unwrap();
        for pair in [ca, member] {
            let key = KeyPair::from_pem(&pair.key).unwrap();
            assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
    }

    #[test]
    fn invalid_cas_and_hosts_are_rejected() {
        let ca = create(days(100)).unwrap();
        let other_ca = create(days(100)).unwrap();
        let client = issue_client(&ca, "alice", days(10)).unwrap();
        let mixed = CertificateAndKey { certificate: ca.certificate.clone(), key: other_ca.key };
        let error = |ca, days| issue_client(ca, "b", days).err().unwrap();
        assert_eq!(error(&mixed, days(1)), CaError::KeyMismatch);
        let keyless = CertificateAndKey { certificate: ca.certificate.clone(), key: String::new() };
        assert!(matches!(error(&keyless, days(1)), CaError::KeyPem(_)));
        assert_eq!(error(&client, days(1)), CaError::NotCa);
        assert_eq!(error(&ca, days(101)), CaError::OutlivesCa { days_left: 100 });
        for host in ["", "a b", "*", "a..b", "http://a", "a:1", "a/8", "ä.example"] {
            let result = issue_member(&ca, "n", &[host.to_owned()], days(1));
            assert_eq!(result.err(), Some(CaError::InvalidHost(host.to_owned())));
        }
    }
}
