//! The v2 and v3 APIs share one set of users and roles. The v2 role `guest` grants no permissions
//! in any other API.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::{authpb, etcdserverpb as pb};
use prost::Message;
use rustix::process::Signal;
use test_drivers::rpc_samples::put;
use test_support::{
    clock::poll,
    grpc::{Grpc, Status, frame},
    http::{Client, Request},
    server::Server,
};

fn basic(name: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:pw-{name}")))
}

struct Fixture {
    server: Server,
    http: Client,
    grpc: Grpc,
}

impl Fixture {
    fn new() -> Fixture {
        let server = Server::start(&["--bcrypt-cost=4"]);
        let (http, grpc) = (Client::new(server.client_addr()), Grpc::connect(server.client_addr()));
        Fixture { server, http, grpc }
    }

    fn send(
        &mut self,
        method: &str,
        target: &str,
        body: &str,
        user: Option<&str>,
    ) -> (u16, String) {
        let mut request = Request::new(method, target);
        if !body.is_empty() {
            request = request.body(body);
        }
        if let Some(user) = user {
            request = request.header("Authorization", &basic(user));
        }
        let response = self.http.send(&request).unwrap();
        (response.status(), response.text())
    }

    fn call(&self, token: Option<&str>, path: &str, message: &[u8]) -> Result<(), Status> {
        let metadata: Vec<_> = token.into_iter().map(|token| ("token", token)).collect();
        let mut call = self.grpc.stream_with(&metadata, path);
        call.send_bytes(frame(0, message), true);
        call.recv_bytes().map(drop)
    }

    fn login(&self, name: &str) -> String {
        let request = pb::AuthenticateRequest { name: name.into(), password: format!("pw-{name}") };
        let response: pb::AuthenticateResponse =
            self.grpc.unary("/etcdserverpb.Auth/Authenticate", &request).unwrap();
        response.token
    }

    fn put_over_v3(&self, token: Option<&str>, key: &str) -> Result<(), Status> {
        self.call(token, "/etcdserverpb.KV/Put", &put(key).encode_to_vec())
    }
}

const DENIED: &str = "etcdserver: permission denied";

#[test]
fn users_and_roles_created_by_v2_apply_to_v3() {
    let mut fixture = Fixture::new();
    for (target, body, status) in [
        ("users/root", r#"{"user":"root","password":"pw-root"}"#, 201),
        ("users/ann", r#"{"user":"ann","password":"pw-ann","roles":["r"]}"#, 200),
        (
            "roles/r",
            r#"{"role":"r","permissions":{"kv":{"read":["/a/*","/one"],"write":["/a/*"]}}}"#,
            201,
        ),
        ("enable", "", 200),
    ] {
        let (found, text) = fixture.send("PUT", &format!("/v2/auth/{target}"), body, None);
        assert_eq!(found, status, "{target}: {text}");
    }
    let ann = fixture.login("ann");
    for (key, allowed) in [("/a/k", true), ("/a", false), ("/one", false), ("a", false)] {
        let result = fixture.put_over_v3(Some(&ann), key);
        assert_eq!(result.is_ok(), allowed, "{key}: {result:?}");
    }
    let root = fixture.login("root");
    let get = pb::AuthRoleGetRequest { role: "r".into() };
    let role: pb::AuthRoleGetResponse =
        fixture.grpc.unary_with(&[("token", &root)], "/etcdserverpb.Auth/RoleGet", &get).unwrap();
    let shown: Vec<_> =
        role.perm.iter().map(|perm| (perm.perm_type, &perm.key[..], &perm.range_end[..])).collect();
    assert_eq!(shown, [(2, &b"/a/"[..], &b"/a0"[..]), (0, b"/one", b"")]);
    // The guest may do everything over v2, but has no user name elsewhere.
    assert_eq!(fixture.send("PUT", "/v2/keys/g?value=v", "", None).0, 201);
    let nobody = fixture.put_over_v3(None, "/g").unwrap_err();
    assert_eq!(nobody.message, "etcdserver: user name is empty");
    for target in ["/kv/g", "/kv?prefix"] {
        assert_eq!(fixture.send("GET", target, "", None).0, 401, "{target}");
    }
    let body = format!(r#"{{"key":"{}"}}"#, STANDARD.encode("/g"));
    assert_eq!(fixture.send("POST", "/v3/kv/range", &body, None).0, 400);
    // A deleted role is removed from its users, and recreating it does not restore it to them.
    assert_eq!(fixture.send("DELETE", "/v2/auth/roles/r", "", Some("root")).0, 200);
    assert_eq!(fixture.put_over_v3(Some(&ann), "/a/k").unwrap_err().message, DENIED);
    let body = r#"{"role":"r","permissions":{"kv":{"write":["*"]}}}"#;
    assert_eq!(fixture.send("PUT", "/v2/auth/roles/r", body, Some("root")).0, 201);
    assert_eq!(fixture.put_over_v3(Some(&ann), "/a/k").unwrap_err().message, DENIED);
    let body = r#"{"user":"ann","grant":["r"]}"#;
    assert_eq!(fixture.send("PUT", "/v2/auth/users/ann", body, Some("root")).0, 200);
    fixture.put_over_v3(Some(&ann), "any key").unwrap();
    // A password change over v2 invalidates v3 tokens.
    let body = r#"{"user":"ann","password":"another"}"#;
    assert_eq!(fixture.send("PUT", "/v2/auth/users/ann", body, Some("root")).0, 200);
    let ended = fixture.put_over_v3(Some(&ann), "any key").unwrap_err();
    assert_eq!(ended.message, "etcdserver: invalid auth token");
    // So does disabling authentication. Enabling it again over v3 creates no guest role.
    assert_eq!(fixture.send("DELETE", "/v2/auth/roles/guest", "", Some("root")).0, 200);
    assert_eq!(fixture.send("DELETE", "/v2/auth/enable", "", Some("root")).0, 200);
    fixture.put_over_v3(None, "/g").unwrap();
    fixture.call(None, "/etcdserverpb.Auth/AuthEnable", &[]).unwrap();
    assert_eq!(fixture.put_over_v3(Some(&root), "/g").unwrap_err().message, ended.message);
    assert_eq!(fixture.send("GET", "/v2/keys/g", "", None).0, 401);
    assert_eq!(fixture.send("GET", "/v2/auth/roles/guest", "", Some("root")).0, 404);
}

#[test]
fn users_and_roles_created_by_v3_are_shown_and_changed_by_v2() {
    let mut fixture = Fixture::new();
    let auth = |method: &str, message: Vec<u8>| {
        fixture.call(None, &format!("/etcdserverpb.Auth/{method}"), &message).unwrap();
    };
    for name in ["root", "ann"] {
        let (name, password) = (name.to_owned(), format!("pw-{name}"));
        let user = pb::AuthUserAddRequest { name, password, ..Default::default() };
        auth("UserAdd", user.encode_to_vec());
    }
    let options = authpb::UserAddOptions { no_password: true };
    let user = pb::AuthUserAddRequest {
        name: "by-certificate".into(),
        options: Some(options),
        ..Default::default()
    };
    auth("UserAdd", user.encode_to_vec());
    auth("RoleAdd", pb::AuthRoleAddRequest { name: "r".into() }.encode_to_vec());
    for (perm_type, key, range_end) in [
        (0, "/b/", "/b0"),
        (1, "/one", ""),
        (2, "\0", "\0"),
        (0, "/k", "/z"),   // has no equivalent pattern in v2
        (0, "/star*", ""), // a single key; as a v2 pattern it would match many
    ] {
        let (key, range_end) = (key.into(), range_end.into());
        let perm = Some(authpb::Permission { perm_type, key, range_end });
        let grant = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm };
        auth("RoleGrantPermission", grant.encode_to_vec());
    }
    let grant = pb::AuthUserGrantRoleRequest { user: "ann".into(), role: "r".into() };
    auth("UserGrantRole", grant.encode_to_vec());
    let role = r#"{"role":"r","permissions":{"kv":{"read":["*","/b/*"],"write":["*","/one"]}}}"#;
    let (_, shown) = fixture.send("GET", "/v2/auth/roles/r", "", None);
    assert_eq!(shown.trim_end(), role);
    let (_, shown) = fixture.send("GET", "/v2/auth/users", "", None);
    let expected = format!(
        r#"{{"users":[{{"user":"ann","roles":[{role}]}},{{"user":"by-certificate"}},{{"user":"root"}}]}}"#
    );
    assert_eq!(shown.trim_end(), expected);
    // Enabling authentication over v2 gives `root` its role.
    assert_eq!(fixture.send("PUT", "/v2/auth/enable", "", None).0, 200);
    let body = r#"{"role":"r","revoke":{"kv":{"read":["*","/b/*"],"write":["*"]}}}"#;
    let (status, shown) = fixture.send("PUT", "/v2/auth/roles/r", body, Some("root"));
    let remaining = r#"{"role":"r","permissions":{"kv":{"read":[],"write":["/one"]}}}"#;
    assert_eq!((status, shown.trim_end()), (200, remaining));
    let ann = fixture.login("ann");
    let range = |key: &str| pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    for (key, allowed) in [("/kept", true), ("/star*", true), ("/star", true), ("/a", false)] {
        let message = range(key).encode_to_vec();
        let result = fixture.call(Some(&ann), "/etcdserverpb.KV/Range", &message);
        assert_eq!(result.is_ok(), allowed, "{key}: {result:?}");
    }
    assert_eq!(
        fixture.send("GET", "/v2/keys/kept", "", Some("ann")).0,
        404,
        "authorized, but not found"
    );
    assert_eq!(fixture.send("GET", "/v2/keys/a", "", Some("ann")).0, 401);
    // A user without a password cannot log in until v2 sets one.
    assert_eq!(fixture.send("GET", "/v2/keys/kept", "", Some("by-certificate")).0, 401);
    let body = r#"{"user":"by-certificate","password":"pw-by-certificate","grant":["r"]}"#;
    assert_eq!(fixture.send("PUT", "/v2/auth/users/by-certificate", body, Some("root")).0, 200);
    assert_eq!(fixture.send("GET", "/v2/keys/kept", "", Some("by-certificate")).0, 404);
}

/// Permission on a key does not include the keys below it, or vice versa. A path that ends
/// with a slash is covered by the permission on what is below it.
#[test]
fn a_directory_and_its_children_need_separate_permissions() {
    let mut fixture = Fixture::new();
    for (target, body) in [
        ("keys/one/child", "value=v"),
        ("keys/t", "value=secret"),
        ("keys/d/x", "value=v"),
        ("auth/users/root", r#"{"user":"root","password":"pw-root"}"#),
        ("auth/users/ann", r#"{"user":"ann","password":"pw-ann","roles":["r"]}"#),
        (
            "auth/roles/r",
            r#"{"role":"r","permissions":{"kv":{"read":["/one","/t/*","/d/*"],"write":["/one","/t/*","/d/*"]}}}"#,
        ),
        ("auth/enable", ""),
        ("auth/roles/guest", r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#),
    ] {
        let target = if target.starts_with("keys") {
            format!("/v2/{target}?{body}")
        } else {
            format!("/v2/{target}")
        };
        let body = if target.contains('?') { "" } else { body };
        let (status, text) = fixture.send("PUT", &target, body, Some("root"));
        assert!(status == 200 || status == 201, "{target}: {status} {text}");
    }
    for (method, target, status) in [
        // When a directory expires, everything below it is deleted.
        ("PUT", "one?prevExist=true&ttl=1", 401),
        ("PUT", "one?prevExist=true&ttl=1&refresh=true", 401),
        ("DELETE", "one?dir=true", 401),
        ("GET", "one", 401),
        ("GET", "t", 401),
        ("GET", "t?wait=true&waitIndex=1", 401),
        ("PUT", "t?value=v", 401),
        ("DELETE", "t", 401),
        ("GET", "t/", 200),
        ("GET", "t/?quorum=true", 200),
        ("GET", "t/?recursive=true", 200),
        ("GET", "t/?wait=true&waitIndex=1", 200),
        ("PUT", "t/?prevValue=secret&value=v", 200),
        ("PUT", "t/?value=w", 200),
        ("DELETE", "t/", 200),
        ("GET", "d", 401),
        ("GET", "d/", 200),
        ("GET", "d/?recursive=true", 200),
        ("POST", "d/?value=v", 201),
        ("PUT", "d/x?value=v", 200),
        ("PUT", "d?dir=true&prevExist=true&ttl=100", 401),
        ("PUT", "d/?dir=true&prevExist=true&ttl=100", 200),
        ("DELETE", "d?recursive=true", 401),
        ("DELETE", "d/?recursive=true", 200),
        ("PUT", "one/child?value=v", 401),
    ] {
        let (found, text) = fixture.send(method, &format!("/v2/keys/{target}"), "", Some("ann"));
        assert_eq!(found, status, "{method} {target}: {text}");
    }
    let (status, text) = fixture.send("GET", "/v2/keys/one/child", "", Some("root"));
    assert_eq!(status, 200, "{text}");
}

/// Requested paths, each with the index of the same path without its final slash.
const PATHS: [(&str, Option<usize>); 7] = [
    ("/foo", None),
    ("/foo/", Some(0)),
    ("/foo/bar", None),
    ("/foo/bar/", Some(2)),
    ("/foobar", None),
    ("/", None),
    ("", Some(5)),
];

/// What etcd 3.4.23 allows, for each of [`PATHS`], to a user with one pattern to read and write:
/// nothing (`-`), all requests that are not recursive (`1`), or all (`*`). It does so for every
/// method, and for files as for directories.
const ETCD_ALLOWS: [(&str, &[u8; 7]); 11] = [
    ("/foo", b"1------"),
    ("/foo/", b"-1-----"),
    ("/foo*", b"*****--"),
    ("/foo/*", b"-***---"),
    ("/foo/bar", b"--1----"),
    ("/*", b"******-"),
    ("*", b"*******"),
    ("/", b"-----1-"),
    ("foo", b"-------"),
    ("foo*", b"-------"),
    ("foo/*", b"-------"),
];

/// The rules are etcd's, except that permission on one key never opens a directory, because that
/// shows or deletes the keys below it, and that a final slash in the requested path makes no
/// difference.
#[test]
fn patterns_cover_the_same_paths_as_in_etcd() {
    let mut fixture = Fixture::new();
    for (target, body) in [
        ("users/root", r#"{"user":"root","password":"pw-root"}"#),
        ("users/ann", r#"{"user":"ann","password":"pw-ann"}"#),
        ("enable", ""),
    ] {
        let (status, text) = fixture.send("PUT", &format!("/v2/auth/{target}"), body, Some("root"));
        assert!(status == 200 || status == 201, "{target}: {status} {text}");
    }
    assert_eq!(fixture.send("DELETE", "/v2/auth/roles/guest", "", Some("root")).0, 200);
    for (file, directory) in [("/foo", "/"), ("/foo/bar", "/foo")] {
        let is_directory = |path: &str| path.is_empty() || path == "/" || path == directory;
        fixture.send("DELETE", "/v2/keys/foo?recursive=true", "", Some("root"));
        for (pattern, allowed) in ETCD_ALLOWS {
            let role = format!(
                r#"{{"role":"r","permissions":{{"kv":{{"read":["{pattern}"],"write":["{pattern}"]}}}}}}"#
            );
            assert_eq!(fixture.send("PUT", "/v2/auth/roles/r", &role, Some("root")).0, 201);
            let grant = r#"{"user":"ann","grant":["r"]}"#;
            assert_eq!(fixture.send("PUT", "/v2/auth/users/ann", grant, Some("root")).0, 200);
            for (at, &(path, without_slash)) in PATHS.iter().enumerate() {
                for (method, query) in [
                    ("GET", ""),
                    ("HEAD", ""),
                    ("GET", "?recursive=true"),
                    ("PUT", "?value=v"),
                    ("DELETE", "?prevIndex=99999999"),
                    ("DELETE", "?recursive=true"),
                ] {
                    fixture.send("PUT", &format!("/v2/keys{file}?value=v"), "", Some("root"));
                    let is_allowed = |at: usize| match allowed[at] {
                        b'*' => true,
                        b'1' => {
                            !query.contains("recursive")
                                && !is_directory(path.strip_suffix('/').unwrap_or(path))
                        }
                        _ => false,
                    };
                    let expected = is_allowed(at) || without_slash.is_some_and(is_allowed);
                    let target = format!("/v2/keys{path}{query}");
                    let (status, text) = fixture.send(method, &target, "", Some("ann"));
                    let found = status != 401;
                    assert_eq!(found, expected, "{pattern}: {method} {target}: {status} {text}");
                }
            }
            let double_slash = fixture.send("GET", "/v2/keys/foo//bar", "", Some("ann"));
            assert_eq!(double_slash.0, 301, "a redirect for all callers, as in etcd");
            assert_eq!(fixture.send("DELETE", "/v2/auth/roles/r", "", Some("root")).0, 200);
        }
    }
}

/// Users and roles that v2 created are part of snapshots.
#[test]
fn users_created_by_v2_are_restored_from_a_snapshot() {
    let mut fixture = Fixture::new();
    for (target, body) in [
        ("users/root", r#"{"user":"root","password":"pw-root"}"#),
        ("users/ann", r#"{"user":"ann","password":"pw-ann","roles":["r"]}"#),
        ("roles/r", r#"{"role":"r","permissions":{"kv":{"write":["/a/*"]}}}"#),
        ("enable", ""),
    ] {
        let (status, text) = fixture.send("PUT", &format!("/v2/auth/{target}"), body, None);
        assert!(status == 200 || status == 201, "{target}: {status} {text}");
    }
    fixture.server.signal(Signal::USR1);
    let saved = || fixture.server.log().contains("saved snapshot").then_some(());
    poll(Duration::from_secs(20), saved).expect("a snapshot");
    fixture.server.restart();
    fixture.http = Client::new(fixture.server.client_addr());
    assert_eq!(fixture.send("PUT", "/v2/keys/a/k?value=v", "", Some("ann")).0, 201);
    assert_eq!(fixture.send("PUT", "/v2/keys/b?value=v", "", Some("ann")).0, 401);
    assert_eq!(fixture.send("GET", "/v2/auth/users", "", Some("root")).0, 200);
}

#[test]
fn a_password_longer_than_bcrypt_can_hash_is_rejected() {
    let mut fixture = Fixture::new();
    let long = "x".repeat(73);
    let body = format!(r#"{{"user":"ann","password":"{long}"}}"#);
    let (status, text) = fixture.send("PUT", "/v2/auth/users/ann", &body, None);
    assert_eq!(
        (status, &text[..]),
        (400, r#"{"message":"auth: password length exceeds 72 bytes"}"#)
    );
    let body = r#"{"role":"r","permissions":{"kv":{"read":[""]}}}"#;
    let (status, text) = fixture.send("PUT", "/v2/auth/roles/r", body, None);
    assert_eq!((status, &text[..]), (400, r#"{"message":"auth: Empty key pattern"}"#));
    // The same applies to a body that is too large to read.
    let body = format!(r#"{{"user":"ann","password":"{}"}}"#, "x".repeat(3 << 20));
    assert_eq!(fixture.send("PUT", "/v2/auth/users/ann", &body, None).0, 400);
}
