//! Rewrites certificates that Go (and therefore etcd) accepts into a form that webpki can process.
//!
//! | certificate | rewrite |
//! |---|---|
//! | X.509 version 1 or 2 | the version becomes 3 |
//! | has an issuer or subject unique ID | the ID is removed |
//! | valid from before 1970 | valid from 1970 |
//! | critical certificate policies or key identifier | removed; they restrict nothing |
//! | leaf with `CA:TRUE` | the basic constraints are removed |
//! | intermediate with a path length above 255 | no limit; webpki allows only 6 anyway |
//!
//! Every other field is copied byte for byte, so webpki's checks apply to what the CA signed. No
//! rewrite turns a certificate into a CA. Signatures are verified against the original bytes: see
//! [`OriginalBytes`].

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::prelude::*;

use super::der::{self, SEQUENCE};

const VERSION_TAG: u8 = 0xa0;
const UNIQUE_ID_TAGS: [u8; 2] = [0x81, 0x82];
const EXTENSIONS_TAG: u8 = 0xa3;
/// The version field of an X.509 v3 certificate.
const VERSION_3: &[u8] = b"\xa0\x03\x02\x01\x02";
/// 1970-01-01 as a `UTCTime`: the earliest time that webpki can represent.
const UNIX_EPOCH: &[u8] = b"\x17\x0d700101000000Z";
/// A basic constraints extension with `CA:TRUE` and no path length.
const UNLIMITED_CA: &[u8] = b"\x30\x0c\x06\x03\x55\x1d\x13\x04\x05\x30\x03\x01\x01\xff";

/// The position of a certificate in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leaf,
    Intermediate,
}

/// A certificate in the form that is passed to webpki, together with the original.
#[derive(Debug)]
pub(super) struct Normalized<'a> {
    /// The rewritten certificate, or the original if no rewrite applies.
    pub der: CertificateDer<'a>,
    original: &'a [u8],
}

impl<'a> Normalized<'a> {
    /// Normalizes a certificate. A malformed one is left unchanged for webpki to judge.
    pub(super) fn new(original: &'a [u8], role: Role) -> Normalized<'a> {
        let der = rewrite(original, role).map_or_else(|| original.into(), CertificateDer::from);
        Normalized { der, original }
    }
}

/// Returns the rewritten certificate, or `None` if it is malformed or needs no rewrite.
fn rewrite(original: &[u8], role: Role) -> Option<Vec<u8>> {
    let parsed = der::parse_certificate(original).ok()?;
    let is_version_allowed = match parsed.version() {
        X509Version::V3 => true,
        // Extensions are not defined before v3, so they must not make such a certificate a CA.
        X509Version::V1 | X509Version::V2 => role == Role::Leaf || parsed.extensions().is_empty(),
        _ => false,
    };
    if !is_version_allowed || !der::has_well_formed_extensions(&parsed) {
        return None;
    }
    let [tbs, algorithm, signature] = der::elements(original)?[..] else { return None };
    let original_fields = der::elements(tbs)?;
    let has_version = original_fields.first()?[0] == VERSION_TAG;
    let (required, optional) = original_fields[usize::from(has_version)..].split_first_chunk()?;
    let [serial, tbs_algorithm, issuer, validity, subject, public_key] = *required;

    let validity = if parsed.validity().not_before.timestamp() < 0 {
        let [_, not_after] = der::elements(validity)?[..] else { return None };
        der::encode(SEQUENCE, &[UNIX_EPOCH, not_after].concat())
    } else {
        validity.to_vec()
    };
    let mut fields =
        [VERSION_3, serial, tbs_algorithm, issuer, &validity, subject, public_key].concat();
    for field in optional {
        match field[0] {
            tag if UNIQUE_ID_TAGS.contains(&tag) => {}
            EXTENSIONS_TAG => fields.extend(rewrite_extensions(field, parsed.extensions(), role)?),
            _ => return None,
        }
    }
    (fields != original_fields.concat()).then(|| {
        let tbs = der::encode(SEQUENCE, &fields);
        der::encode(SEQUENCE, &[&tbs, algorithm, signature].concat())
    })
}

/// Rewrites the extensions field. `parsed` holds the same extensions in the same order.
fn rewrite_extensions(field: &[u8], parsed: &[X509Extension<'_>], role: Role) -> Option<Vec<u8>> {
    let [list] = der::elements(field)?[..] else { return None };
    let encoded = der::elements(list)?;
    if encoded.len() != parsed.len() {
        return None;
    }
    let mut rewritten = Vec::new();
    for (encoded, extension) in encoded.into_iter().zip(parsed) {
        match extension.parsed_extension() {
            ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::AuthorityKeyIdentifier(_)
            | ParsedExtension::SubjectKeyIdentifier(_)
                if extension.critical => {}
            ParsedExtension::BasicConstraints(basic) if basic.ca && role == Role::Leaf => {}
            ParsedExtension::BasicConstraints(basic)
                if basic.ca && basic.path_len_constraint > Some(u8::MAX.into()) =>
            {
                rewritten.extend_from_slice(UNLIMITED_CA);
            }
            _ => rewritten.extend_from_slice(encoded),
        }
    }
    Some(der::encode(EXTENSIONS_TAG, &der::encode(SEQUENCE, &rewritten)))
}

/// Maps the signed part of each normalized certificate in a chain to that of its original.
#[derive(Debug)]
pub(super) struct Originals<'a>(Vec<(der::Signed<'a>, &'a [u8])>);

impl<'a> Originals<'a> {
    /// Indexes a chain. The leaf must come first: lookups return the first match, so no other
    /// certificate can stand in for the one that identifies the peer. Intermediates that normalize
    /// to the same bytes are interchangeable.
    pub(super) fn new(chain: &'a [Normalized<'a>]) -> Originals<'a> {
        let entry = |certificate: &'a Normalized<'a>| {
            let normalized = der::Signed::parse(&certificate.der)?;
            Some((normalized, der::Signed::parse(certificate.original)?.content))
        };
        Originals(chain.iter().filter_map(entry).collect())
    }

    fn find(&self, content: &[u8], signature: &[u8]) -> Option<&'a [u8]> {
        self.0
            .iter()
            .find(|(signed, _)| signed.signature == signature && signed.content == content)
            .map(|(_, original)| *original)
    }
}

/// A signature algorithm that verifies a normalized certificate against the bytes that its issuer
/// actually signed.
#[derive(Debug)]
pub(super) struct OriginalBytes<'a> {
    pub algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub originals: &'a Originals<'a>,
}

impl SignatureVerificationAlgorithm for OriginalBytes<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let original = self.originals.find(message, signature).ok_or(InvalidSignature)?;
        self.algorithm.verify_signature(public_key, original, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
