//! Handshakes with certificates on which Go and webpki differ. Callboard follows Go, as etcd does.

use std::fs;

use callboard::tls::{FileSetting, Suites, TlsConfig, Version, identity_of, pem};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    SanType,
};
use test_support::certs::{self, CertificateSpec, VALID};

use super::{CaFixture, dir, handshake_results, key_files::openssl, with_certificate, write};

#[tokio::test]
async fn version_1_and_ca_certificates_are_accepted_as_in_go() {
    const V1: CertificateSpec<'_> = CertificateSpec { is_version_1: true, ..VALID };
    const CA: CertificateSpec<'_> = CertificateSpec { is_ca: true, ..VALID };
    const FOR_SERVERS: &[ExtendedKeyUsagePurpose] = &[ExtendedKeyUsagePurpose::ServerAuth];
    const FOR_ANY: &[ExtendedKeyUsagePurpose] = &[ExtendedKeyUsagePurpose::Any];
    let dir = dir();
    let any = || IsCa::Ca(BasicConstraints::Unconstrained);
    let with_dir = |issuer| CaFixture { dir: dir.path().to_owned(), issuer };
    let ca = CaFixture::new(dir.path(), "ours");
    let (same_name_ca, other_ca) =
        (CaFixture::new(dir.path(), "ours"), CaFixture::new(dir.path(), "theirs"));
    let without_intermediates = with_dir(certs::TestCa::with_limits(
        "flat",
        IsCa::Ca(BasicConstraints::Constrained(0)),
        3000,
    ));
    let expired_ca = with_dir(certs::TestCa::with_limits("expired", any(), 2020));
    let trusted_leaf = with_dir(certs::TestCa::with_limits("pinned", IsCa::NoCa, 3000));
    let intermediate = |issuer: &CaFixture, is_ca, until| {
        with_dir(issuer.issuer.intermediate("intermediate", is_ca, until))
    };
    let trusted = [&ca, &without_intermediates, &expired_ca, &trusted_leaf]
        .map(|trusted| &*trusted.issuer.pem)
        .concat();
    let ca_file = write(dir.path(), "trusted-ca-file", &trusted);
    let requiring_certificate =
        TlsConfig { ca_file, client_cert_auth: true, ..with_certificate(ca.sign(VALID)) };
    let revoking = |list: &str| TlsConfig {
        crl_file: write(dir.path(), "client-crl-file", list),
        ..requiring_certificate.clone()
    };
    let revoking_v1 = revoking(&ca.issuer.revoke_in_version_1(66));
    let revoking_v2 = revoking(&ca.issuer.revoke(66));
    let unsigned = revoking(&same_name_ca.issuer.revoke(66));
    let named = |name: &str| TlsConfig {
        allowed_cn: vec![name.to_owned()],
        ..requiring_certificate.clone()
    };
    let ca_pair = |ca: &CaFixture| {
        let name = format!("ca-{}", fs::read_dir(dir.path()).unwrap().count());
        ca.issuer.write_ca_pair(dir.path(), &name);
        let file = |name, file: String| Some(FileSetting { name, path: dir.path().join(file) });
        (file("cert-file", format!("{name}.crt")), file("key-file", format!("{name}.key")))
    };
    // Writes a certificate followed by its issuer's certificate.
    let chained = |ca: &CaFixture, spec| {
        let files = ca.sign(spec);
        let path = &files.0.as_ref().unwrap().path;
        let leaf_pem = fs::read_to_string(path).unwrap();
        fs::write(path, leaf_pem + &ca.issuer.pem).unwrap();
        files
    };
    let changed = |files: (Option<FileSetting>, Option<FileSetting>)| {
        let path = &files.0.as_ref().unwrap().path;
        let mut der = pem::blocks(&fs::read(path).unwrap()).remove(0).der.unwrap();
        let at = der.windows(6).rposition(|bytes| bytes == b"member").unwrap();
        der[at..at + 6].copy_from_slice(b"master");
        fs::write(path, certs::pem("CERTIFICATE", &der)).unwrap();
        files
    };
    let rejected = Err::<(), _>;
    let intermediate_ca = intermediate(&ca, any(), 3000);
    let revoking_intermediate = revoking(&intermediate_ca.issuer.revoke_in_version_1(66));
    let leaf = || intermediate(&ca, IsCa::ExplicitNoCa, 3000);
    for (name, server, presented, expected) in [
        ("version 1", &requiring_certificate, ca.sign(V1), Ok(())),
        (
            "version 1, expired",
            &requiring_certificate,
            ca.sign(CertificateSpec { until: 2020, ..V1 }),
            rejected("expired at 2020-12-31T"),
        ),
        (
            "version 1, not valid yet",
            &requiring_certificate,
            ca.sign(CertificateSpec { from: 2999, ..V1 }),
            rejected("not valid before 2999-"),
        ),
        (
            "version 1, other key",
            &requiring_certificate,
            same_name_ca.sign(V1),
            rejected("a different CA with the same name"),
        ),
        (
            "version 1, other name",
            &requiring_certificate,
            other_ca.sign(V1),
            rejected("CN=theirs\" was rejected: the issuer is not trusted"),
        ),
        (
            "version 1, modified after signing",
            &requiring_certificate,
            changed(ca.sign(V1)),
            rejected("or modified after signing"),
        ),
        ("version 1, right name", &named("member"), ca.sign(V1), Ok(())),
        ("version 1, wrong name", &named("other"), ca.sign(V1), rejected("names: other")),
        (
            "version 1, revoked",
            &revoking_v1,
            ca.sign(CertificateSpec { serial: 66, ..V1 }),
            rejected("number 42 is revoked"),
        ),
        (
            "version 1, revoked by a version 2 list",
            &revoking_v2,
            ca.sign(CertificateSpec { serial: 66, ..V1 }),
            rejected("is revoked"),
        ),
        ("version 1, not revoked", &revoking_v1, ca.sign(V1), Ok(())),
        (
            "version 3, revoked by a version 1 list",
            &revoking_v1,
            ca.sign(CertificateSpec { serial: 66, ..VALID }),
            rejected("is revoked"),
        ),
        ("a revocation list of another CA with the same name", &unsigned, ca.sign(VALID), Ok(())),
        (
            "revoked by another CA with the same name",
            &unsigned,
            ca.sign(CertificateSpec { serial: 66, ..VALID }),
            rejected("is revoked"),
        ),
        (
            "from an intermediate CA, not revoked",
            &revoking_intermediate,
            chained(&intermediate_ca, VALID),
            Ok(()),
        ),
        (
            "from an intermediate CA, revoked",
            &revoking_intermediate,
            chained(&intermediate_ca, CertificateSpec { serial: 66, ..V1 }),
            rejected("is revoked"),
        ),
        ("version 3, not revoked", &revoking_v1, ca.sign(VALID), Ok(())),
        (
            "version 1, from an intermediate CA",
            &requiring_certificate,
            chained(&intermediate(&ca, any(), 3000), V1),
            Ok(()),
        ),
        (
            "version 1, from an intermediate CA beyond the path length",
            &requiring_certificate,
            chained(&intermediate(&without_intermediates, any(), 3000), V1),
            rejected("(pathlen)"),
        ),
        (
            "version 3, from an intermediate CA beyond the path length",
            &requiring_certificate,
            chained(&intermediate(&without_intermediates, any(), 3000), VALID),
            rejected("(pathlen)"),
        ),
        (
            "version 1, from an expired intermediate CA",
            &requiring_certificate,
            chained(&intermediate(&ca, any(), 2020), V1),
            rejected("expired at 2020"),
        ),
        (
            "version 1, issued by a leaf",
            &requiring_certificate,
            chained(&leaf(), V1),
            rejected("CA:TRUE or keyCertSign is missing"),
        ),
        (
            "version 3, issued by a leaf",
            &requiring_certificate,
            chained(&leaf(), VALID),
            rejected("CA:TRUE or keyCertSign is missing"),
        ),
        ("a CA certificate", &requiring_certificate, ca.sign(CA), Ok(())),
        (
            "a CA certificate from an intermediate CA",
            &requiring_certificate,
            chained(&intermediate(&ca, any(), 3000), CA),
            Ok(()),
        ),
        (
            "a CA certificate, expired",
            &requiring_certificate,
            ca.sign(CertificateSpec { until: 2020, ..CA }),
            rejected("expired at"),
        ),
        (
            "a CA certificate, modified after signing",
            &requiring_certificate,
            changed(ca.sign(CA)),
            rejected("or modified after signing"),
        ),
        (
            "a CA certificate, other key",
            &requiring_certificate,
            same_name_ca.sign(CA),
            rejected("a different CA with the same name"),
        ),
        (
            "a CA certificate, for servers",
            &requiring_certificate,
            ca.sign(CertificateSpec { usages: FOR_SERVERS, ..CA }),
            rejected("does not include clientAuth"),
        ),
        (
            "for servers",
            &requiring_certificate,
            ca.sign(CertificateSpec { usages: FOR_SERVERS, ..VALID }),
            rejected("does not include clientAuth"),
        ),
        (
            "for any usage",
            &requiring_certificate,
            ca.sign(CertificateSpec { usages: FOR_ANY, ..VALID }),
            Ok(()),
        ),
        ("the trusted CA's own certificate", &requiring_certificate, ca_pair(&ca), Ok(())),
        (
            "the certificate of another CA with the same name",
            &requiring_certificate,
            ca_pair(&same_name_ca),
            rejected("a different CA with the same name"),
        ),
        (
            "a trusted CA's own certificate, expired",
            &requiring_certificate,
            ca_pair(&expired_ca),
            rejected("expired at"),
        ),
        (
            "from an expired CA",
            &requiring_certificate,
            expired_ca.sign(VALID),
            rejected("expired at 2020-12-31T"),
        ),
        ("a trusted leaf", &requiring_certificate, ca_pair(&trusted_leaf), Ok(())),
        (
            "issued by a trusted leaf",
            &requiring_certificate,
            trusted_leaf.sign(VALID),
            rejected("CA:TRUE or keyCertSign is missing"),
        ),
        (
            "version 1, issued by a trusted leaf",
            &requiring_certificate,
            trusted_leaf.sign(V1),
            rejected("CA:TRUE or keyCertSign is missing"),
        ),
    ] {
        for version in [Version::Tls12, Version::Tls13] {
            let suites = Suites { min: version, max: version, names: Vec::new() };
            let client = TlsConfig {
                insecure_skip_verify: true,
                suites,
                ..with_certificate(presented.clone())
            };
            let (server_result, client_result) =
                handshake_results(server, &client, "localhost").await.unwrap();
            assert_eq!(
                server_result.is_ok(),
                expected.is_ok(),
                "{name}, {version:?}: {server_result:?}"
            );
            if let (Err(message), Err(part)) = (server_result, expected) {
                assert!(
                    message.starts_with("certificate \"") && !message.contains('\n'),
                    "{message}"
                );
                assert!(message.contains(part), "{name}: {message}");
                assert!(client_result.is_err(), "{name}");
            }
        }
    }
    // Clients apply the same rules to a server's certificate, and check the host name.
    let client_config = TlsConfig {
        client_cert_auth: false,
        cert_file: None,
        key_file: None,
        ..requiring_certificate
    };
    for (name, presented, host, expected) in [
        ("version 1", ca.sign(V1), "localhost", rejected("(subjectAltName: none)")),
        ("a CA certificate", ca.sign(CA), "localhost", Ok(())),
        ("a CA certificate", ca.sign(CA), "127.0.0.1", Ok(())),
        (
            "a CA certificate",
            ca.sign(CA),
            "member",
            rejected("(subjectAltName: localhost, 127.0.0.1)"),
        ),
        (
            "a CA certificate, expired",
            ca.sign(CertificateSpec { until: 2020, ..CA }),
            "localhost",
            rejected("expired at"),
        ),
        ("the trusted CA's own certificate", ca_pair(&ca), "localhost", Ok(())),
        (
            "the trusted CA's own certificate",
            ca_pair(&ca),
            "ours",
            rejected("not valid for \"ours\""),
        ),
        (
            "the certificate of another CA with the same name",
            ca_pair(&same_name_ca),
            "localhost",
            rejected("a different CA with the same name"),
        ),
    ] {
        let (_, client_result) =
            handshake_results(&with_certificate(presented), &client_config, host).await.unwrap();
        assert_eq!(client_result.is_ok(), expected.is_ok(), "{name}, {host}: {client_result:?}");
        if let (Err(message), Err(part)) = (client_result, expected) {
            assert!(message.contains(part), "{name}, {host}: {message}");
        }
    }
}

/// webpki cannot parse a certificate with critical policies, so Callboard matches its names itself.
#[tokio::test]
async fn an_ip_address_matches_only_an_ip_address_name() {
    let dir = dir();
    for (name, is_valid) in [
        (SanType::IpAddress([127, 0, 0, 1].into()), true),
        (SanType::DnsName("127.0.0.1".try_into().unwrap()), false),
    ] {
        let policies = b"\x30\x06\x30\x04\x06\x02\x2a\x03".to_vec();
        let mut policies = CustomExtension::from_oid_content(&[2, 5, 29, 32], policies);
        policies.set_criticality(true);
        let mut params = CertificateParams::default();
        params.custom_extensions.push(policies);
        params.subject_alt_names.push(name);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = write(dir.path(), "cert-file", &params.self_signed(&key).unwrap().pem());
        let key = write(dir.path(), "key-file", &key.serialize_pem());
        let client = TlsConfig { ca_file: certificate.clone(), ..TlsConfig::default() };
        let server = with_certificate((certificate, key));
        let (_, result) = handshake_results(&server, &client, "127.0.0.1").await.unwrap();
        assert_eq!(result.is_ok(), is_valid, "{result:?}");
    }
}

#[test]
fn the_last_common_name_is_used_in_any_encoding() {
    for (file, expected) in
        [("two-names.crt", "alice"), ("name-in-utf16.crt", "Zoë"), ("name-in-latin1.crt", "Zoë")]
    {
        let certificate = pem::certificates(openssl(file).as_bytes()).unwrap().remove(0);
        let identity = identity_of(&certificate).unwrap();
        assert_eq!(identity.common_name.as_deref(), Some(expected), "{file}");
    }
}
