//! Generates certificate chains and compares Callboard's verdict on them with webpki's. Shared by
//! the `x509` fuzz target and the differential test.
//!
//! A chain may have quirks: features that Go accepts and webpki does not. Each chain is therefore
//! issued twice, with and without its quirks. Callboard must accept the first exactly if unmodified
//! webpki accepts the second, apart from the additional rules that [`Chain::expected`] lists.

use std::{sync::LazyLock, time::Duration};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use callboard::tls::{Purpose, TrustStore};
use rustls::{
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, UnixTime},
};
use webpki::{EndEntityCert, Error, KeyUsage};

use Feature as F;

/// A property of a generated certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Expired,
    NotYetValid,
    WrongSigner,
    ServerOnly,
    UnknownCriticalExtension,
    NotCa,
    NoKeyCertSign,
    PathLen0,
    PathLen1,
    /// Name constraints that permit only `example.com`.
    DnsConstraint,
    /// Name constraints on directory names, which webpki always treats as violated.
    DirectoryConstraint,
    PermittedName,
    ForbiddenName,
    // The rest are quirks.
    Version1,
    Version2,
    UniqueId,
    ValidBefore1970,
    CriticalPolicy,
    CriticalKeyId,
    CaAsLeaf,
    PathLen300,
    AnyUsage,
}

/// Each feature and its probability, in 256ths, for a leaf and for an issuer.
const FEATURES: [(Feature, u8, u8); 22] = [
    (F::Expired, 8, 4),
    (F::NotYetValid, 8, 4),
    (F::WrongSigner, 8, 6),
    (F::ServerOnly, 12, 6),
    (F::UnknownCriticalExtension, 8, 6),
    (F::NotCa, 0, 6),
    (F::NoKeyCertSign, 0, 6),
    (F::PathLen0, 0, 16),
    (F::PathLen1, 0, 16),
    (F::DnsConstraint, 0, 48),
    (F::DirectoryConstraint, 0, 4),
    (F::PermittedName, 160, 16),
    (F::ForbiddenName, 48, 12),
    (F::Version1, 48, 6),
    (F::Version2, 16, 2),
    (F::UniqueId, 16, 8),
    (F::ValidBefore1970, 16, 8),
    (F::CriticalPolicy, 40, 24),
    (F::CriticalKeyId, 16, 8),
    (F::CaAsLeaf, 64, 0),
    (F::PathLen300, 0, 8),
    (F::AnyUsage, 16, 8),
];

/// The time of verification: January 2027.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
/// The `AlgorithmIdentifier` of Ed25519, whose signatures are fast and deterministic.
const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
/// The index of a key and name that belong to no chain.
const STRANGER: usize = 9;

static KEYS: LazyLock<Vec<Ed25519KeyPair>> = LazyLock::new(|| {
    let key = |index| Ed25519KeyPair::from_seed_unchecked(&[index as u8; 32]).expect("32 bytes");
    (0..=STRANGER).map(key).collect()
});
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms
});

/// Encodes a DER value whose contents are the concatenation of `parts`.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let header = match (contents.len() as u16).to_be_bytes() {
        [0, len @ ..0x80] => vec![tag, len],
        [0, len] => vec![tag, 0x81, len],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [header, contents].concat()
}

fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    der(0x30, parts)
}

fn name(index: usize) -> Vec<u8> {
    let common_name = der(0x0c, &[format!("level {index}").as_bytes()]);
    sequence(&[&der(0x31, &[&sequence(&[b"\x06\x03\x55\x04\x03", &common_name])])])
}

/// Encodes the extension with the OID 2.5.29.`id`.
fn extension(id: u8, is_critical: bool, value: &[u8]) -> Vec<u8> {
    let critical: &[u8] = if is_critical { b"\x01\x01\xff" } else { b"" };
    sequence(&[&[0x06, 3, 0x55, 0x1d, id], critical, &der(0x04, &[value])])
}

/// Signs the fields of a `TBSCertificate` with the key at index `signer`.
pub fn sign(fields: &[u8], signer: usize) -> CertificateDer<'static> {
    let tbs = sequence(&[fields]);
    let signature = der(0x03, &[&[0], KEYS[signer].sign(&tbs).as_ref()]);
    sequence(&[&tbs, ED25519, &signature]).into()
}

/// The description of a certificate.
#[derive(Clone, Debug)]
pub struct Spec {
    /// Selects the subject and key. The leaf has index 0.
    pub index: usize,
    /// The index of the issuer.
    pub issuer: usize,
    pub features: Vec<Feature>,
}

impl Spec {
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    fn has_any(&self, features: &[Feature]) -> bool {
        features.iter().any(|&feature| self.has(feature))
    }

    fn has_extensions(&self) -> bool {
        !self.has_any(&[F::Version1, F::Version2])
    }

    /// Returns whether the validity period and the extended key usage allow a client to use it.
    fn is_usable(&self) -> bool {
        let is_for_clients =
            !self.has_extensions() || !self.has(F::ServerOnly) || self.has(F::AnyUsage);
        is_for_clients && !self.has_any(&[F::Expired, F::NotYetValid])
    }

    /// Encodes the fields of the `TBSCertificate`.
    pub fn fields(&self, with_quirks: bool) -> Vec<u8> {
        let quirk = |feature| with_quirks && self.has(feature);
        let version: &[u8] = match (quirk(F::Version1), quirk(F::Version2)) {
            (true, _) => b"",
            (_, true) => b"\xa0\x03\x02\x01\x01",
            _ => b"\xa0\x03\x02\x01\x02",
        };
        let time = |year: &str| der(0x17, &[year.as_bytes(), b"0101000000Z"]);
        let not_before = match (self.has(F::NotYetValid), quirk(F::ValidBefore1970)) {
            (true, _) => "30",
            (_, true) => "60",
            _ => "10",
        };
        let not_after = if self.has(F::Expired) { "20" } else { "40" };
        let public_key = der(0x03, &[&[0], KEYS[self.index].public_key().as_ref()]);
        let mut fields = [
            version,
            b"\x02\x01\x07",
            ED25519,
            &name(self.issuer),
            &sequence(&[&time(not_before), &time(not_after)]),
            &name(self.index),
            &sequence(&[ED25519, &public_key]),
        ]
        .concat();
        if quirk(F::UniqueId) && !self.has(F::Version1) {
            fields.extend(b"\x82\x02\x00\x2a");
        }
        let extensions = self.extensions(with_quirks).concat();
        if self.has_extensions() && !extensions.is_empty() {
            fields.extend(der(0xa3, &[&sequence(&[&extensions])]));
        }
        fields
    }

    fn extensions(&self, with_quirks: bool) -> Vec<Vec<u8>> {
        const SERVER_AUTH: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x01";
        const CLIENT_AUTH: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x02";
        const ANY_USAGE: &[u8] = b"\x06\x04\x55\x1d\x25\x00";
        let quirk = |feature| with_quirks && self.has(feature);
        let mut all = Vec::new();
        if (self.index > 0 && !self.has(F::NotCa)) || quirk(F::CaAsLeaf) {
            let path_len: &[u8] = match (self.path_len(), quirk(F::PathLen300)) {
                (Some(len), _) => &[0x02, 1, len],
                (None, true) => b"\x02\x02\x01\x2c",
                (None, false) => b"",
            };
            all.push(extension(19, true, &sequence(&[b"\x01\x01\xff", path_len])));
        }
        if self.index > 0 {
            // Either `digitalSignature` or `keyCertSign`.
            let bits = if self.has(F::NoKeyCertSign) { [7, 0x80] } else { [2, 0x04] };
            all.push(extension(15, true, &der(0x03, &[&bits])));
        }
        if self.has(F::AnyUsage) {
            let usage = if with_quirks { ANY_USAGE } else { CLIENT_AUTH };
            all.push(extension(37, false, &sequence(&[SERVER_AUTH, usage])));
        } else if self.has(F::ServerOnly) {
            all.push(extension(37, false, &sequence(&[SERVER_AUTH])));
        }
        if self.has_any(&[F::DnsConstraint, F::DirectoryConstraint]) {
            let base = if self.has(F::DnsConstraint) {
                der(0x82, &[b"example.com"])
            } else {
                der(0xa4, &[&name(STRANGER)])
            };
            all.push(extension(30, true, &sequence(&[&der(0xa0, &[&sequence(&[&base])])])));
        }
        if self.has_any(&[F::PermittedName, F::ForbiddenName]) {
            let host = if self.has(F::ForbiddenName) { b"a.example.org" } else { b"a.example.com" };
            all.push(extension(17, false, &sequence(&[&der(0x82, &[host])])));
        }
        if self.has(F::CriticalPolicy) {
            all.push(extension(32, with_quirks, &sequence(&[&sequence(&[b"\x06\x02\x2a\x03"])])));
        }
        if self.has(F::CriticalKeyId) {
            all.push(extension(14, with_quirks, b"\x04\x01\x2a"));
        }
        if self.has(F::UnknownCriticalExtension) {
            all.push(extension(99, true, b"\x05\x00"));
        }
        all
    }

    fn path_len(&self) -> Option<u8> {
        self.has(F::PathLen0).then_some(0).or(self.has(F::PathLen1).then_some(1))
    }

    pub fn issue(&self, with_quirks: bool) -> CertificateDer<'static> {
        let signer = if self.has(F::WrongSigner) { STRANGER } else { self.issuer };
        sign(&self.fields(with_quirks), signer)
    }
}

/// Returns Callboard's verdict on a client's certificates, leaf first.
pub fn callboard_verdict(
    trusted: &[CertificateDer<'static>],
    sent: &[CertificateDer<'_>],
) -> Result<(), Error> {
    let mut store = TrustStore::default();
    for certificate in trusted {
        store.add(certificate.clone()).expect("a well-formed trusted certificate");
    }
    store.verify(&sent[0], &sent[1..], NOW, Purpose::Client, &ALGORITHMS)
}

/// Returns the verdict of unmodified webpki on a client's certificates, leaf first.
pub fn webpki_verdict(root: &CertificateDer<'_>, sent: &[CertificateDer<'_>]) -> Result<(), Error> {
    let anchors = [webpki::anchor_from_trusted_cert(root).expect("a well-formed root")];
    let usage = KeyUsage::client_auth();
    EndEntityCert::try_from(&sent[0])?
        .verify_for_usage(ALGORITHMS.all, &anchors, &sent[1..], NOW, usage, None, None)
        .map(|_| ())
}

/// A trusted root and the certificates that a client sends.
#[derive(Debug)]
pub struct Chain {
    root: Spec,
    /// The leaf and its intermediates, in path order.
    path: Vec<Spec>,
    /// Certificates that the client also sends although the path does not need them.
    extra: Vec<Spec>,
    is_reversed: bool,
    /// Whether the leaf is itself in the trust store.
    is_pinned: bool,
}

impl Chain {
    /// Builds a chain from arbitrary bytes. Zeros and missing bytes select a plain, valid chain.
    pub fn generate(choices: &[u8]) -> Chain {
        let mut choices = choices.iter().copied();
        let mut chance = |in_256: u8| choices.next().unwrap_or(0) > u8::MAX - in_256;
        // webpki allows six intermediates, so long chains straddle its limit.
        let intermediates = if chance(16) {
            6 + usize::from(chance(128))
        } else {
            (0..3).filter(|_| chance(100)).count()
        };
        let mut spec = |index, issuer| {
            let features = FEATURES
                .iter()
                .filter(|(_, leaf, ca)| chance(if index == 0 { *leaf } else { *ca }))
                .map(|(feature, ..)| *feature);
            Spec { index, issuer, features: features.collect() }
        };
        let mut path: Vec<_> = (0..=intermediates).map(|index| spec(index, index + 1)).collect();
        let mut root = spec(intermediates + 1, intermediates + 1);
        // A trust store cannot hold certificates with these features.
        let untrustable = [F::Version2, F::UniqueId];
        root.features.retain(|feature| !untrustable.contains(feature));
        let is_pinned = chance(12) && !path[0].has_any(&untrustable);
        let mut extra = Vec::new();
        if chance(32) {
            extra.push(root.clone());
        }
        if chance(32) {
            extra.push(Spec { index: STRANGER, issuer: STRANGER, features: vec![F::Version1] });
        }
        if chance(8) && path.len() > 1 {
            path.pop();
        }
        Chain { root, path, extra, is_reversed: chance(64), is_pinned }
    }

    fn sent(&self, with_quirks: bool) -> Vec<CertificateDer<'static>> {
        let path = self.path.iter().map(|spec| spec.issue(with_quirks));
        let mut sent: Vec<_> = path.chain(self.extra.iter().map(|spec| spec.issue(true))).collect();
        if self.is_reversed {
            sent[1..].reverse();
        }
        sent
    }

    /// Returns whether Callboard must accept the chain, given webpki's verdict without quirks.
    fn expected(&self, is_accepted_by_webpki: bool) -> bool {
        let (leaf, intermediates, root) = (&self.path[0], &self.path[1..], &self.root);
        if self.is_pinned {
            let is_unsupported = leaf.has_extensions() && leaf.has(F::UnknownCriticalExtension);
            return leaf.is_usable() && !is_unsupported;
        }
        // Go applies these rules and webpki does not.
        let root_may_issue = !root.has_extensions()
            || (!root.has_any(&[F::NotCa, F::NoKeyCertSign])
                && root.path_len().is_none_or(|max| intermediates.len() <= usize::from(max)));
        is_accepted_by_webpki
            && root.is_usable()
            && root_may_issue
            && !intermediates.iter().any(|spec| spec.has(F::NoKeyCertSign))
    }

    /// Verifies the chain with both validators, and panics if they disagree. Returns Callboard's
    /// verdict, and whether the quirks changed any certificate that the client sent.
    pub fn compare(&self) -> (Result<(), Error>, bool) {
        let (sent, standard) = (self.sent(true), self.sent(false));
        let mut trusted = vec![self.root.issue(true)];
        trusted.extend(self.is_pinned.then(|| sent[0].clone()));
        let reference = webpki_verdict(&trusted[0], &standard);
        let verdict = callboard_verdict(&trusted, &sent);
        assert_eq!(
            verdict.is_ok(),
            self.expected(reference.is_ok()),
            "Callboard: {verdict:?}, webpki: {reference:?}, {self:?}"
        );
        (verdict, sent != standard)
    }
}
