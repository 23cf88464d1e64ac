//! Verifies handshake signatures with the algorithms of the rustls crypto provider.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved,
    client::danger::HandshakeSignatureValid,
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, SubjectPublicKeyInfoDer},
};
use x509_parser::prelude::*;

/// Returns whether rustls can extract the public key from a certificate. It cannot if, for example,
/// the certificate predates v3 or has a critical extension that webpki does not know.
fn is_parsed_by_webpki(certificate: &CertificateDer<'_>) -> bool {
    webpki::EndEntityCert::try_from(certificate).is_ok()
}

fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let (_, certificate) = X509Certificate::from_der(certificate)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    Ok(SubjectPublicKeyInfoDer::from(certificate.public_key().raw.to_vec()))
}

/// Verifies that the peer of a TLS 1.2 handshake holds its certificate's private key. Unlike
/// rustls, this supports certificates that webpki cannot parse.
pub(super) fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    if is_parsed_by_webpki(certificate) {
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
    if is_parsed_by_webpki(certificate) {
        return crypto::verify_tls13_signature(message, certificate, signed, algorithms);
    }
    let public_key = public_key(certificate)?;
    crypto::verify_tls13_signature_with_raw_key(message, &public_key, signed, algorithms)
}
