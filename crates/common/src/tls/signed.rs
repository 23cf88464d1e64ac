//! Verifies the signatures of certificates, revocation lists and handshakes, with the algorithms that rustls' crypto
//! provider supports.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved,
    client::danger::HandshakeSignatureValid,
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, SubjectPublicKeyInfoDer},
};
use webpki::Error as ChainError;
use x509_parser::{asn1_rs::Any, prelude::*};

/// The common structure of certificates and revocation lists: `SEQUENCE { content, algorithm, signature }`.
struct Signed<'a> {
    content: &'a [u8],
    /// The algorithm identifier, without tag and length.
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    fn parse(der: &'a [u8]) -> Option<Signed<'a>> {
        let (_, whole) = Any::from_der(der).ok()?;
        let (rest, _) = Any::from_der(whole.data).ok()?;
        let content = &whole.data[..whole.data.len() - rest.len()];
        let (rest, algorithm) = Any::from_der(rest).ok()?;
        let (_, signature) = Any::from_der(rest).ok()?;
        let (0, signature) = signature.data.split_first().map(|(unused, bits)| (*unused, bits))?
        else {
            return None; // a signature has no unused bits
        };
        Some(Signed { content, algorithm: algorithm.data, signature })
    }
}

/// Checks that the owner of a public key signed this certificate or revocation list.
pub(super) fn check_signature(
    der: &[u8],
    public_key: &SubjectPublicKeyInfo<'_>,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<(), ChainError> {
    let signed = Signed::parse(der).ok_or(ChainError::BadDer)?;
    let public_key = SubjectPublicKeyInfoDer::from(public_key.raw);
    let public_key = webpki::RawPublicKeyEntity::try_from(&public_key)?;
    let mut candidates = algorithms
        .all
        .iter()
        .filter(|algorithm| algorithm.signature_alg_id().as_ref() == signed.algorithm)
        .peekable();
    if candidates.peek().is_none() {
        return Err(ChainError::UnsupportedSignatureAlgorithmContext(
            webpki::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: signed.algorithm.to_vec(),
                supported_algorithms: Vec::new(),
            },
        ));
    }
    // There can be several, as an ECDSA signature does not name its curve.
    let is_valid = candidates.any(|algorithm| {
        public_key.verify_signature(*algorithm, signed.content, signed.signature).is_ok()
    });
    if is_valid { Ok(()) } else { Err(ChainError::InvalidSignatureForPublicKey) }
}

/// Whether webpki cannot read a certificate although it may be valid, because it is older than version 3 or has a
/// critical extension that webpki does not know.
pub(super) fn is_unusual(certificate: &CertificateDer<'_>) -> bool {
    matches!(
        webpki::EndEntityCert::try_from(certificate),
        Err(ChainError::UnsupportedCertVersion | ChainError::UnsupportedCriticalExtension)
    )
}

fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let (_, certificate) = X509Certificate::from_der(certificate)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    Ok(SubjectPublicKeyInfoDer::from(certificate.public_key().raw.to_vec()))
}

/// Verifies that the other side of a TLS 1.2 handshake has the key of its certificate. Unlike rustls, it also supports
/// certificates that webpki cannot read.
pub(super) fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    if !is_unusual(certificate) {
        return crypto::verify_tls12_signature(message, certificate, signed, algorithms);
    }
    let public_key = public_key(certificate)?;
    let public_key = webpki::RawPublicKeyEntity::try_from(&public_key)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    let (_, candidates) = algorithms
        .mapping
        .iter()
        .find(|(scheme, _)| *scheme == signed.scheme)
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    let is_valid = candidates.iter().any(|algorithm| {
        public_key.verify_signature(*algorithm, message, signed.signature()).is_ok()
    });
    if is_valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(Error::InvalidCertificate(CertificateError::BadSignature))
    }
}

/// Like [`verify_tls12`], for TLS 1.3.
pub(super) fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    if !is_unusual(certificate) {
        return crypto::verify_tls13_signature(message, certificate, signed, algorithms);
    }
    let public_key = public_key(certificate)?;
    crypto::verify_tls13_signature_with_raw_key(message, &public_key, signed, algorithms)
}
