//! Fuzzes certificate path validation, with webpki as the reference.

use callboard::tls::identity_of;
use rustls::pki_types::CertificateDer;
use webpki::Error;

use super::{
    Input, chunks,
    x509_chains::{Chain, Feature, Spec, callboard_verdict, sign, webpki_verdict},
};

/// The first byte selects how the rest is interpreted: as the choices of the chain generator, as
/// the certificates that a client sends, or as the fields of a leaf that the root then signs.
pub fn run(data: &[u8]) {
    let mut input = Input(data);
    match input.byte() % 3 {
        0 => _ = Chain::generate(input.0).compare(),
        1 => check_sent_certificates(&mut input),
        _ => check_signed_fields(input.0),
    }
}

fn root() -> Spec {
    Spec { index: 2, issuer: 2, features: vec![Feature::DnsConstraint] }
}

fn intermediate() -> Spec {
    Spec { index: 1, issuer: 2, features: vec![Feature::CriticalPolicy, Feature::PathLen300] }
}

/// Returns valid leaves with every kind of quirk.
fn leaves(issuer: usize) -> [Spec; 5] {
    [
        vec![Feature::PermittedName],
        vec![Feature::Version1],
        vec![Feature::Version2, Feature::UniqueId, Feature::ValidBefore1970],
        vec![Feature::CaAsLeaf, Feature::PermittedName],
        vec![Feature::CriticalPolicy, Feature::CriticalKeyId, Feature::PermittedName],
    ]
    .map(|features| Spec { index: 0, issuer, features })
}

/// Checks that a client without a CA key cannot get a modified certificate accepted.
fn check_sent_certificates(input: &mut Input<'_>) {
    let mut sent = vec![CertificateDer::from(input.chunk())];
    while !input.is_empty() {
        sent.push(input.chunk().into());
    }
    _ = identity_of(&sent[0]);
    if callboard_verdict(&[root().issue(true)], &sent).is_ok() {
        let is_issued = leaves(1).iter().chain(&[intermediate(), root()]).any(|spec| {
            let fields = spec.fields(true);
            sent[0].windows(fields.len()).any(|window| window == fields)
        });
        assert!(is_issued, "accepted a certificate that no CA issued");
    }
}

/// Checks that webpki's verdict stands for an arbitrary leaf with a valid signature.
fn check_signed_fields(fields: &[u8]) {
    let (root, sent) = (root().issue(true), [sign(fields, 2)]);
    _ = identity_of(&sent[0]);
    let reference = webpki_verdict(&root, &sent);
    if sent[0] == root {
        return; // a pinned certificate needs no path
    }
    let verdict = callboard_verdict(&[root], &sent);
    match reference {
        Ok(()) => assert_eq!(verdict, Ok(()), "rejected a certificate that webpki accepts"),
        // A quirk can cause these errors, and `anyExtendedKeyUsage` the last one.
        Err(
            Error::UnsupportedCertVersion
            | Error::UnsupportedCriticalExtension
            | Error::CaUsedAsEndEntity
            | Error::BadDerTime
            | Error::BadDer
            | Error::TrailingData(_)
            | Error::RequiredEkuNotFoundContext(_),
        ) => {}
        Err(error) => assert!(verdict.is_err(), "overruled webpki's {error:?}"),
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let generated = (0..5u8).map(|seed| {
        let choices = (1..=u8::MAX).map(|n| n.wrapping_mul(37 + 22 * seed).wrapping_add(seed));
        std::iter::once(0).chain(choices).collect()
    });
    let sent = leaves(1).map(|leaf| {
        let chain = [leaf.issue(true), intermediate().issue(true)];
        assert_eq!(callboard_verdict(&[root().issue(true)], &chain), Ok(()), "{leaf:?}");
        chunks(&[1], [&*chain[0], &*chain[1]])
    });
    let signed = leaves(2).map(|leaf| [vec![2], leaf.fields(true)].concat());
    generated.chain(sent).chain(signed).collect()
}
