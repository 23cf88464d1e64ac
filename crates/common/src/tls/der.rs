//! DER helpers for certificates.

use webpki::Error;
use x509_parser::{asn1_rs::Any, prelude::*};

/// The tag of a `SEQUENCE`.
pub(super) const SEQUENCE: u8 = 0x30;

/// Parses a certificate of any X.509 version. Trailing bytes are an error.
pub(super) fn parse_certificate(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match X509Certificate::from_der(der) {
        Ok(([], parsed)) => Ok(parsed),
        _ => Err(Error::BadDer),
    }
}

/// Returns whether every extension parses and none is repeated.
pub(super) fn has_well_formed_extensions(certificate: &X509Certificate<'_>) -> bool {
    let is_malformed = |extension: &X509Extension<'_>| {
        matches!(extension.parsed_extension(), ParsedExtension::ParseError { .. })
    };
    certificate.extensions_map().is_ok() && !certificate.extensions().iter().any(is_malformed)
}

/// Splits a constructed value into its elements, each including its tag and length.
pub(super) fn elements(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = contents(der)?;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).ok()?;
        elements.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Some(elements)
}

/// Returns a value without its tag and length.
pub(super) fn contents(der: &[u8]) -> Option<&[u8]> {
    Any::from_der(der).ok().map(|(_, value)| value.data)
}

/// Prepends a tag and a length to `contents`.
pub(super) fn encode(tag: u8, contents: &[u8]) -> Vec<u8> {
    let len = contents.len();
    if len < 0x80 {
        return [&[tag, len as u8], contents].concat();
    }
    let digits = &len.to_be_bytes()[len.leading_zeros() as usize / 8..];
    [&[tag, 0x80 | digits.len() as u8], digits, contents].concat()
}

/// The outer structure of a certificate: `SEQUENCE { content, algorithm, signature }`.
#[derive(Debug)]
pub(super) struct Signed<'a> {
    /// The bytes that the signature covers.
    pub content: &'a [u8],
    pub signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Signed<'a>> {
        let [content, _algorithm, signature] = elements(der)?[..] else { return None };
        // The first byte of a BIT STRING counts its unused bits. A signature has none.
        let signature = contents(signature)?.strip_prefix(&[0])?;
        Some(Signed { content, signature })
    }
}
