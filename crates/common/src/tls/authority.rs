//! Creates a private certificate authority (CA), and certificates for members and clients that it signs.
//!
//! Works on PEM texts. The caller reads the clock and writes the files.

use std::{net::IpAddr, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
};
use rustls::pki_types::ServerName;
use x509_parser::prelude::*;

use super::pem;

/// A certificate and its key, as PEM.
#[derive(Clone)]
pub struct CertificateAndKey {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// The period in which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start, in Unix seconds.
    pub now: u64,
    /// The length, in days.
    pub days: u32,
}

/// Why no certificate was created.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthorityError {
    /// The host is neither an address nor a DNS name.
    #[error("{0:?} is not a host; allowed: an address, a DNS name, or *. and a DNS name")]
    Host(String),
    /// The certificate would be valid longer than the one of the CA.
    #[error("the CA certificate expires in {left} days; allowed: at most as many, or a new CA")]
    Outlives {
        /// Whole days until the CA certificate expires.
        left: i64,
    },
    /// The certificate is not one of a CA.
    #[error("the CA certificate may not sign other certificates")]
    NoAuthority,
    /// The key and the certificate of the CA do not belong together.
    #[error("the CA key does not belong to the CA certificate")]
    Mismatch,
    /// The key of the CA is damaged or encrypted.
    #[error("{0}")]
    Key(String),
    /// The certificate of the CA cannot be read, or the new one cannot be created.
    #[error("{0}")]
    Other(String),
}

const DAY_SECONDS: u64 = 86_400;
/// A new certificate is valid from this many seconds before its creation, as clocks differ.
const CLOCK_SKEW_SECONDS: u64 = 3600;

/// Creates a CA. It can sign certificates of members and clients, but not of other CAs.
pub fn new_authority(validity: Validity) -> Result<CertificateAndKey, AuthorityError> {
    let mut params = params("callboard authority", validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().map_err(other)?;
    let certificate = params.self_signed(&key).map_err(other)?;
    Ok(CertificateAndKey { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Creates a certificate for a member. It is valid for a server with any of `hosts`, and for a client.
pub fn for_member(
    authority: &CertificateAndKey,
    name: &str,
    hosts: &[String],
    validity: Validity,
) -> Result<CertificateAndKey, AuthorityError> {
    let mut params = params(name, validity);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.subject_alt_names =
        hosts.iter().map(|host| subject_alt_name(host)).collect::<Result<_, _>>()?;
    sign(authority, params, validity)
}

/// Creates a certificate for the client `name`.
pub fn for_client(
    authority: &CertificateAndKey,
    name: &str,
    validity: Validity,
) -> Result<CertificateAndKey, AuthorityError> {
    let mut params = params(name, validity);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(authority, params, validity)
}

fn sign(
    authority: &CertificateAndKey,
    mut params: CertificateParams,
    validity: Validity,
) -> Result<CertificateAndKey, AuthorityError> {
    let issuer = issuer(authority, validity)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().map_err(other)?;
    let certificate = params.signed_by(&key, &issuer).map_err(other)?;
    Ok(CertificateAndKey { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Reads the CA. Fails if its certificate is not one of a CA, or expires before the certificate to be signed.
fn issuer(
    authority: &CertificateAndKey,
    validity: Validity,
) -> Result<Issuer<'static, KeyPair>, AuthorityError> {
    let key = pem::private_key(authority.key.as_bytes()).map_err(AuthorityError::Key)?;
    let key = KeyPair::try_from(&key).map_err(|error| AuthorityError::Key(error.to_string()))?;
    let der = pem::certificates(authority.certificate.as_bytes()).map_err(other)?.swap_remove(0);
    let (_, parsed) = X509Certificate::from_der(&der).map_err(other)?;
    if !parsed.is_ca() {
        return Err(AuthorityError::NoAuthority);
    }
    if parsed.public_key().raw != rcgen::PublicKeyData::subject_public_key_info(&key) {
        return Err(AuthorityError::Mismatch);
    }
    let left = parsed.validity().not_after.timestamp() - validity.now as i64;
    if left < (u64::from(validity.days) * DAY_SECONDS) as i64 {
        return Err(AuthorityError::Outlives { left: left.div_euclid(DAY_SECONDS as i64) });
    }
    Issuer::from_ca_cert_der(&der, key).map_err(other)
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
    params
}

/// The longest validity: a hundred years.
pub const DAYS_MAX: u32 = 36_500;

/// Converts a host to a subject alternative name.
fn subject_alt_name(host: &str) -> Result<SanType, AuthorityError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let refused = || AuthorityError::Host(host.to_owned());
    let name = host.strip_prefix("*.").unwrap_or(host);
    match ServerName::try_from(name) {
        Ok(ServerName::DnsName(_)) => Ok(SanType::DnsName(host.try_into().map_err(|_| refused())?)),
        _ => Err(refused()),
    }
}

fn other(error: impl ToString) -> AuthorityError {
    AuthorityError::Other(error.to_string())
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
        let authority = new_authority(days(100)).unwrap();
        let hosts = ["127.0.0.1".to_owned(), "::1".into(), "*.a.example".into()];
        let member = for_member(&authority, "n1", &hosts, days(10)).unwrap();
        let identity = identity_of(&der(&member)).unwrap();
        assert_eq!(identity.common_name.as_deref(), Some("n1"));
        assert_eq!(identity.dns_names, ["*.a.example"]);
        assert_eq!(identity.addresses, ["127.0.0.1", "::1"]);
        let left = days_left(&der(&member), NOW as i64).unwrap();
        assert!((9.99..=10.0).contains(&left), "{left}");
        let client = for_client(&authority, "alice", days(10)).unwrap();
        let (_, parsed) = X509Certificate::from_der(der(&client).as_ref().to_vec().leak()).unwrap();
        let usage = parsed.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.client_auth && !usage.server_auth);
        assert!(!parsed.is_ca());
    }

    #[test]
    fn invalid_authorities_and_hosts_are_refused() {
        let authority = new_authority(days(100)).unwrap();
        let another = new_authority(days(100)).unwrap();
        let client = for_client(&authority, "alice", days(10)).unwrap();
        let mixed =
            CertificateAndKey { certificate: authority.certificate.clone(), key: another.key };
        let error = |authority, days| for_client(authority, "b", days).err().unwrap();
        assert_eq!(error(&mixed, days(1)), AuthorityError::Mismatch);
        let keyless =
            CertificateAndKey { certificate: authority.certificate.clone(), key: String::new() };
        assert!(matches!(error(&keyless, days(1)), AuthorityError::Key(_)));
        assert_eq!(error(&client, days(1)), AuthorityError::NoAuthority);
        assert_eq!(error(&authority, days(101)), AuthorityError::Outlives { left: 100 });
        for host in ["", "a b", "*", "a..b", "http://a", "a:1", "a/8", "ä.example"] {
            let result = for_member(&authority, "n", &[host.to_owned()], days(1));
            assert_eq!(result.err(), Some(AuthorityError::Host(host.to_owned())));
        }
    }
}
