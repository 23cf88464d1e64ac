//! Extracts the names from a certificate and checks them against the allowed names.

use rustls::pki_types::CertificateDer;
use x509_parser::{asn1_rs::Tag, extensions::GeneralName, prelude::*};

use super::TlsConfig;

/// The names in a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateIdentity {
    /// The subject's common name, if any.
    pub common_name: Option<String>,
    /// The DNS names that the certificate is valid for.
    pub dns_names: Vec<String>,
    /// The IP addresses that the certificate is valid for, as text.
    pub addresses: Vec<String>,
}

/// Returns the names in a certificate, or `None` if it cannot be parsed.
pub fn identity_of(certificate: &CertificateDer<'_>) -> Option<CertificateIdentity> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let common_name = common_name_of(&parsed);
    let mut identity = CertificateIdentity { common_name, ..CertificateIdentity::default() };
    if let Ok(Some(names)) = parsed.subject_alternative_name() {
        for name in &names.value.general_names {
            match name {
                GeneralName::DNSName(name) => identity.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => identity.addresses.extend(address(bytes)),
                _ => {}
            }
        }
    }
    Some(identity)
}

pub(super) fn common_name_of(certificate: &X509Certificate<'_>) -> Option<String> {
    // Active Directory lists groups first, as in `CN=Users,CN=alice`. Like Go, use the last CN.
    certificate.subject().iter_common_name().last().and_then(text)
}

/// Decodes a name attribute from any of the X.509 string types.
fn text(name: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = name.attr_value();
    match value.tag() {
        Tag::BmpString => {
            let units = value.data.as_chunks().0.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()
        }
        // In practice this type always contains Latin-1.
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        _ => name.as_str().ok().map(str::to_owned),
    }
}

fn address(bytes: &[u8]) -> Option<String> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(std::net::Ipv4Addr::from(v4).to_string());
    }
    <[u8; 16]>::try_from(bytes).ok().map(|v6| std::net::Ipv6Addr::from(v6).to_string())
}

/// Returns the number of days from `now` (Unix seconds) until a certificate expires. The result is
/// negative if it has expired, and `None` if it cannot be parsed.
pub fn days_left(certificate: &CertificateDer<'_>, now: i64) -> Option<f64> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some((parsed.validity().not_after.timestamp() - now) as f64 / 86_400.0)
}

impl CertificateIdentity {
    /// Returns whether the certificate is valid for any of `names`, which are DNS names or IP
    /// addresses. A leading `*.` in the certificate matches exactly one label.
    pub fn is_for(&self, names: &[String]) -> bool {
        names.iter().any(|name| {
            self.addresses.contains(name)
                || self.dns_names.iter().any(|pattern| matches(pattern, name))
        })
    }
}

/// A certificate has none of the allowed names. The message begins with etcd's text.
#[derive(Debug, thiserror::Error)]
#[error("client certificate authentication failed: expected one of these names: {}", .0.join(", "))]
pub(super) struct NameNotAllowed(Vec<String>);

/// Restricts trusted certificates to certain names, on both servers and clients. If both lists are
/// empty, every name is accepted.
#[derive(Clone, Debug)]
pub(super) struct AllowedNames {
    common_names: Vec<String>,
    host_names: Vec<String>,
}

impl AllowedNames {
    pub(super) fn from_settings(settings: &TlsConfig) -> AllowedNames {
        AllowedNames {
            common_names: settings.allowed_cn.clone(),
            host_names: settings.allowed_hostname.clone(),
        }
    }

    pub(super) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), NameNotAllowed> {
        if self.common_names.is_empty() && self.host_names.is_empty() {
            return Ok(());
        }
        let identity = identity_of(certificate).unwrap_or_default();
        let by_name =
            identity.common_name.as_ref().is_some_and(|name| self.common_names.contains(name));
        let by_host = !self.host_names.is_empty() && identity.is_for(&self.host_names);
        if by_name || by_host {
            return Ok(());
        }
        Err(NameNotAllowed([&*self.common_names, &*self.host_names].concat()))
    }
}

/// Returns whether a DNS name from a certificate matches `name`.
fn matches(pattern: &str, name: &str) -> bool {
    if let Some(parent) = pattern.strip_prefix("*.") {
        return name
            .split_once('.')
            .is_some_and(|(label, rest)| !label.is_empty() && rest.eq_ignore_ascii_case(parent));
    }
    pattern.eq_ignore_ascii_case(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_matches_one_label() {
        for (pattern, name, expected) in [
            ("a.example", "a.example", true),
            ("A.example", "a.Example", true),
            ("*.example", "a.example", true),
            ("*.example", "a.b.example", false),
            ("*.example", "example", false),
            ("*.example", ".example", false),
            ("a.example", "b.example", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }
}
