//! Compares Callboard's certificate path validation with webpki's on randomly generated chains.
//!
//! `CALLBOARD_CHAINS` sets the number of chains, and `CALLBOARD_SEED` the seed of the first.

use std::{collections::BTreeMap, env};

use test_support::random::Random;

use crate::fuzz::x509_chains::{Chain, Feature, Spec, callboard_verdict};

const CHAINS_DEFAULT: u64 = 4000;

fn env_number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn verdicts_agree_with_webpki() {
    let first_seed = env_number("CALLBOARD_SEED", 1);
    let chains = env_number("CALLBOARD_CHAINS", CHAINS_DEFAULT);
    let mut counts = BTreeMap::<(String, bool), u64>::new();
    for seed in first_seed..first_seed + chains {
        let mut random = Random(seed);
        let choices: Vec<u8> = (0..256).map(|_| random.next() as u8).collect();
        let (verdict, has_quirks) =
            std::panic::catch_unwind(|| Chain::generate(&choices).compare())
                .unwrap_or_else(|_| panic!("replay with CALLBOARD_SEED={seed} CALLBOARD_CHAINS=1"));
        let verdict = verdict.map_or_else(|error| format!("{error:?}"), |()| "Ok".into());
        let variant = verdict.chars().take_while(char::is_ascii_alphabetic).collect();
        *counts.entry((variant, has_quirks)).or_default() += 1;
    }
    eprintln!("{counts:?}");
    if chains < CHAINS_DEFAULT {
        return;
    }
    // The comparison proves little unless the generator reaches every verdict.
    for verdict in [
        "Ok",
        "CertExpired",
        "CertNotValidYet",
        "InvalidSignatureForPublicKey",
        "RequiredEkuNotFoundContext",
        "NameConstraintViolation",
        "PathLenConstraintViolated",
        "EndEntityUsedAsCa",
        "UnsupportedCriticalExtension",
        "UnknownIssuer",
    ] {
        for has_quirks in [false, true] {
            assert!(counts.contains_key(&(verdict.to_owned(), has_quirks)), "no {verdict}");
        }
    }
}

/// Returns a root with `root_features`, and a leaf below `count` intermediates.
fn chain(root_features: &[Feature], count: usize, leaf_features: &[Feature]) -> (Spec, Vec<Spec>) {
    let spec =
        |index, issuer, features: &[Feature]| Spec { index, issuer, features: features.into() };
    let mut path = vec![spec(0, 1, leaf_features)];
    path.extend((1..=count).map(|index| spec(index, index + 1, &[])));
    (spec(count + 1, count + 1, root_features), path)
}

fn verdict(root: &Spec, sent: &[Spec]) -> Result<(), webpki::Error> {
    let sent: Vec<_> = sent.iter().map(|spec| spec.issue(true)).collect();
    callboard_verdict(&[root.issue(true)], &sent)
}

#[test]
fn an_unrelated_v1_certificate_does_not_lift_a_rejection() {
    for (root_features, count, is_valid) in
        [(&[][..], 6, true), (&[], 7, false), (&[Feature::DirectoryConstraint], 0, false)]
    {
        let (root, mut sent) = chain(root_features, count, &[]);
        sent.insert(1, Spec { index: 9, issuer: 9, features: vec![Feature::Version1] });
        assert_eq!(verdict(&root, &sent).is_ok(), is_valid, "{root:?}, {count} intermediates");
    }
}

#[test]
fn name_constraints_apply_to_a_leaf_with_quirks() {
    for quirk in [Feature::CaAsLeaf, Feature::CriticalPolicy] {
        for (name, expected) in [
            (Feature::PermittedName, Ok(())),
            (Feature::ForbiddenName, Err(webpki::Error::NameConstraintViolation)),
        ] {
            let (root, sent) = chain(&[Feature::DnsConstraint], 1, &[quirk, name]);
            assert_eq!(verdict(&root, &sent), expected, "{quirk:?}");
        }
    }
}

#[test]
fn an_intermediate_needs_key_cert_sign() {
    let (root, mut sent) = chain(&[], 1, &[]);
    assert_eq!(verdict(&root, &sent), Ok(()));
    sent[1].features.push(Feature::NoKeyCertSign);
    assert_eq!(verdict(&root, &sent), Err(webpki::Error::EndEntityUsedAsCa));
}

/// The forged leaf normalizes to the same bytes as the genuine one, and has its signature.
#[test]
fn a_signature_covers_the_parts_that_are_rewritten() {
    let (root, genuine) = chain(&[], 0, &[Feature::PermittedName]);
    let (_, forged) = chain(&[], 0, &[Feature::PermittedName, Feature::CaAsLeaf]);
    let (genuine, mut forged) = (genuine[0].issue(true), forged[0].issue(true).to_vec());
    let signature_start = forged.len() - 64;
    forged[signature_start..].copy_from_slice(&genuine[genuine.len() - 64..]);
    assert_eq!(
        callboard_verdict(&[root.issue(true)], &[forged.into(), genuine]),
        Err(webpki::Error::InvalidSignatureForPublicKey)
    );
}
