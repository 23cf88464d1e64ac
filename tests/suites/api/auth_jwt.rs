//! Tokens of `--auth-token=jwt,…`: every member accepts them, and they survive restarts.

use std::{fs, path::Path, time::Duration};

use callboard::{clock::wall_clock, http::v3::pb::etcdserverpb as pb, service::auth::jwt::Jwt};
use prost::Message;
use rcgen::{KeyPair, PKCS_ECDSA_P521_SHA512, PKCS_RSA_SHA256, SignatureAlgorithm};
use test_support::{
    clock::poll,
    grpc::{Grpc, Status},
    server::Server,
};

const BAD_TOKEN: &str = "etcdserver: invalid auth token";

fn call<Req: Message, Res: Message + Default>(
    grpc: &Grpc,
    token: &str,
    path: &str,
    request: &Req,
) -> Result<Res, Status> {
    grpc.unary_with(&[("token", token)], path, request)
}

fn read(grpc: &Grpc, token: &str) -> Result<pb::RangeResponse, Status> {
    let request = pb::RangeRequest { key: "k".into(), ..pb::RangeRequest::default() };
    call(grpc, token, "/etcdserverpb.KV/Range", &request)
}

fn login(grpc: &Grpc) -> String {
    let request = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let response: pb::AuthenticateResponse =
        grpc.unary("/etcdserverpb.Auth/Authenticate", &request).expect("the password is correct");
    response.token
}

/// Creates the user root with the role root, and enables authentication.
fn enable(grpc: &Grpc) {
    let user = pb::AuthUserAddRequest {
        name: "root".into(),
        password: "secret".into(),
        ..pb::AuthUserAddRequest::default()
    };
    let _: pb::AuthUserAddResponse = grpc.unary("/etcdserverpb.Auth/UserAdd", &user).unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    let _: pb::AuthUserGrantRoleResponse =
        grpc.unary("/etcdserverpb.Auth/UserGrantRole", &grant).unwrap();
    let on = pb::AuthEnableRequest {};
    let _: pb::AuthEnableResponse = grpc.unary("/etcdserverpb.Auth/AuthEnable", &on).unwrap();
}

/// Starts a member that signs tokens with this method. Also returns the directory of its keys.
fn member(method: &str, kind: &'static SignatureAlgorithm) -> (Server, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let pair = KeyPair::generate_for(kind).unwrap();
    let (public, private) = (dir.path().join("public.pem"), dir.path().join("private.pem"));
    fs::write(&public, pair.public_key_pem()).unwrap();
    fs::write(&private, pair.serialize_pem()).unwrap();
    let tokens = format!(
        "--auth-token=jwt,sign-method={method},pub-key={},priv-key={},ttl=10m",
        public.display(),
        private.display()
    );
    (Server::start(&["--bcrypt-cost=4", &tokens]), dir)
}

#[test]
fn a_token_survives_a_crash_but_not_a_change_of_roles() {
    for (method, kind) in [("ES512", &PKCS_ECDSA_P521_SHA512), ("RS256", &PKCS_RSA_SHA256)] {
        let (mut server, _keys) = member(method, kind);
        let grpc = Grpc::connect(server.client_addr());
        enable(&grpc);
        let token = login(&grpc);
        assert_eq!(token.split('.').count(), 3, "{method}: {token}");
        read(&grpc, &token).unwrap();

        server.kill();
        server.restart();
        let grpc = Grpc::connect(server.client_addr());
        read(&grpc, &token).unwrap_or_else(|status| panic!("{method}: {status:?}"));

        let (signed, _) = token.rsplit_once('.').unwrap();
        for forged in ["", "x.y.z", signed, &format!("{signed}."), &format!("{token}A")] {
            let rejected = read(&grpc, forged).unwrap_err();
            assert!(rejected.is(16, BAD_TOKEN), "{method}: {forged}: {rejected:?}");
        }

        let role = pb::AuthRoleAddRequest { name: "another".into() };
        let _: pb::AuthRoleAddResponse =
            call(&grpc, &token, "/etcdserverpb.Auth/RoleAdd", &role).unwrap();
        let old = read(&grpc, &token).unwrap_err();
        assert!(old.message.ends_with("revision of auth store is old"), "{method}: {old:?}");
        let lease = pb::LeaseGrantRequest { id: 0, ttl: 60 };
        let _: pb::LeaseGrantResponse =
            call(&grpc, &token, "/etcdserverpb.Lease/LeaseGrant", &lease).unwrap();
        read(&grpc, &login(&grpc)).unwrap();
    }
}

#[test]
fn a_token_expires_on_a_connection_that_keeps_using_it() {
    let (server, keys) = member("RS256", &PKCS_RSA_SHA256);
    let grpc = Grpc::connect(server.client_addr());
    enable(&grpc);
    let key = fs::read(keys.path().join("private.pem")).unwrap();
    let jwt = Jwt::new("RS256", None, Some(&key), Duration::from_secs(4)).unwrap();
    let revision = jwt.verify(&login(&grpc)).unwrap().revision;
    let token = jwt.sign("root", revision, wall_clock().0 / 1_000_000_000).unwrap();
    read(&grpc, &token).unwrap();
    let expired = poll(Duration::from_secs(20), || read(&grpc, &token).err()).unwrap();
    assert!(expired.is(16, BAD_TOKEN), "{expired:?}");
}

#[test]
fn every_supported_key_format_signs_and_verifies() {
    const TTL: Duration = Duration::from_secs(60);
    const EXPIRY: u64 = 1 << 40;
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/keys");
    let read = |name: &&str| fs::read(dir.join(name)).unwrap();
    let (rsa, rsa_public) = (
        &["rsa.pkcs1.pem", "rsa.pkcs8.pem"][..],
        &["rsa.pkcs1.pub.pem", "rsa.pub.pem", "rsa.crt"][..],
    );
    for (methods, private, public) in [
        (&["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"][..], rsa, rsa_public),
        (
            &["ES256"],
            &["prime256v1.sec1.pem", "prime256v1.pkcs8.pem"],
            &["prime256v1.pub.pem", "prime256v1.crt"],
        ),
        (
            &["ES384"],
            &["secp384r1.sec1.pem", "secp384r1.pkcs8.pem"],
            &["secp384r1.pub.pem", "secp384r1.crt"],
        ),
        (
            &["ES512"],
            &["secp521r1.sec1.pem", "secp521r1.pkcs8.pem"],
            &["secp521r1.pub.pem", "secp521r1.crt"],
        ),
        (&["EdDSA"], &["ed25519.pkcs8.pem"], &["ed25519.pub.pem", "ed25519.crt"]),
    ] {
        for method in methods {
            for key in private {
                let signer = Jwt::new(method, None, Some(&read(key)), TTL);
                let signer = signer.unwrap_or_else(|error| panic!("{method} {key}: {error}"));
                let token = signer.sign("alice", 7, EXPIRY).unwrap();
                assert_eq!(signer.verify(&token).unwrap().username, "alice", "{method} {key}");
                for other in public {
                    let both = Jwt::new(method, Some(&read(other)), Some(&read(key)), TTL).unwrap();
                    let verifying = Jwt::new(method, Some(&read(other)), None, TTL).unwrap();
                    for jwt in [both, verifying] {
                        let claims = jwt.verify(&token).unwrap();
                        assert_eq!(claims.revision, 7, "{method} {key} {other}");
                    }
                }
            }
        }
    }
    for encrypted in ["rsa.encrypted.pem", "rsa.encrypted-old.pem"] {
        let error = Jwt::new("RS256", None, Some(&read(&encrypted)), TTL).unwrap_err().to_string();
        assert!(error.starts_with("priv-key: the key is encrypted with a passphrase"), "{error}");
    }
}
