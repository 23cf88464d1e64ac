//! A member that needs compacted entries receives a snapshot. Afterward it has the full state:
//! keys, TTLs, leases, alarms, and the users and roles of both APIs.

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::Request,
    json::Json,
};

/// Of `root`, with the password `pw-root`.
const ROOT: &str = "Basic cm9vdDpwdy1yb290";

/// Something of every kind that a snapshot holds: method, target, body.
const CHANGES: [(&str, &str, &str); 15] = [
    ("POST", "/v3/lease/grant", r#"{"ID":"7","TTL":"5000"}"#),
    ("POST", "/v3/kv/put", r#"{"key":"bGVhc2Vk","lease":"7"}"#),
    ("PUT", "/v2/keys/brief?value=v&ttl=5000", ""),
    ("PUT", "/v2/keys/brief-dir?dir=true&ttl=6000", ""),
    ("PUT", "/v2/keys/dir?dir=true", ""),
    ("POST", "/v3/kv/compaction", r#"{"revision":"4"}"#),
    ("PUT", "/v2/auth/users/root", r#"{"user":"root","password":"pw-root"}"#),
    ("PUT", "/v2/auth/users/ann", r#"{"user":"ann","password":"pw-ann","roles":["v2-role"]}"#),
    (
        "PUT",
        "/v2/auth/roles/v2-role",
        r#"{"role":"v2-role","permissions":{"kv":{"read":["/a/*"],"write":["/b"]}}}"#,
    ),
    ("POST", "/v3/auth/role/add", r#"{"name":"v3-role"}"#),
    (
        "POST",
        "/v3/auth/role/grant",
        r#"{"name":"v3-role","perm":{"permType":"READWRITE","key":"L2M="}}"#,
    ),
    ("POST", "/v3/auth/user/add", r#"{"name":"bob","password":"pw-bob"}"#),
    ("POST", "/v3/auth/user/grant", r#"{"user":"bob","role":"v3-role"}"#),
    (
        "POST",
        "/v3/maintenance/alarm",
        r#"{"action":"ACTIVATE","memberID":"404","alarm":"NOSPACE"}"#,
    ),
    ("PUT", "/v2/auth/enable", ""),
];

/// What is compared between members: method, target, body, the field of the response, and a part of
/// its value.
const FACTS: [(&str, &str, &str, &str, &str); 12] = [
    ("POST", "/v3/auth/status", "{}", "enabled", "true"),
    ("POST", "/v3/auth/status", "{}", "authRevision", ""),
    ("GET", "/v2/auth/users", "", "users", r#""user":"ann","roles":[{"role":"v2-role""#),
    ("GET", "/v2/auth/roles", "", "roles", r#""read":["/a/*"],"write":["/b"]"#),
    ("POST", "/v3/auth/user/get", r#"{"name":"bob"}"#, "roles", "v3-role"),
    ("POST", "/v3/auth/role/get", r#"{"role":"v3-role"}"#, "perm", "L2M="),
    ("POST", "/v3/maintenance/alarm", "{}", "alarms", "NOSPACE"),
    ("POST", "/v3/lease/leases", "{}", "leases", r#""7""#),
    ("POST", "/v3/lease/timetolive", r#"{"ID":"7","keys":true}"#, "keys", "bGVhc2Vk"),
    ("GET", "/v2/keys/brief", "", "node.expiration", "T"),
    ("GET", "/v2/keys/brief-dir", "", "node.expiration", "T"),
    ("POST", "/v3/maintenance/hash", "{}", "hash", ""), // of all that is replicated
];

/// Returns a member's responses to [`FACTS`]. For an error, that is the full text.
fn facts(cluster: &Cluster, n: usize, token: &str) -> Vec<String> {
    let mut client = cluster.client(n);
    let facts = FACTS.iter().map(|(method, target, body, field, _)| {
        let credentials = if target.starts_with("/v3/") { token } else { ROOT };
        let request = Request::new(method, target).header("Authorization", credentials).body(*body);
        let text = client.send(&request).unwrap().text();
        let json = Json::parse(text.trim_end());
        let found = field.split('.').fold(json.as_ref(), |json, name| json?.get(name));
        format!("{target} {field}: {}", found.map_or(text.clone(), Json::to_string))
    });
    facts.collect()
}

#[test]
fn a_member_that_got_a_snapshot_knows_what_the_others_know() {
    let flags = ["--snapshot-catchup-entries=10", "--bcrypt-cost=4"];
    let mut cluster = Cluster::start(3, &flags);
    let laggard = (cluster.leader() + 1) % 3;
    cluster.member(laggard).kill();
    let at = cluster.leader();
    // More than the log keeps for members that lag.
    for n in 0..100 {
        cluster.put(at, &format!("/k{}", n % 7), &n.to_string());
    }
    for (method, target, body) in CHANGES {
        let response = cluster.client(at).send(&Request::new(method, target).body(body)).unwrap();
        let (status, text) = (response.status(), response.text());
        assert!(matches!(status, 200 | 201), "{method} {target}: {status} {text}");
    }

    cluster.member(laggard).restart();
    cluster.member(laggard).wait_for_log("received snapshot");
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.member(laggard).restart(); // from its own disk it knows the same
        }
        let login = Request::new("POST", "/v3/auth/authenticate")
            .body(r#"{"name":"root","password":"pw-root"}"#);
        let token = cluster.eventually(at, |client| {
            let response = client.send(&login).ok()?;
            Some(Json::parse(response.text().trim_end())?.get("token")?.as_str()?.to_owned())
        });
        let (mut expected, mut found) = (Vec::new(), Vec::new());
        let is_same = poll(SETTLE, || {
            (expected, found) = (facts(&cluster, at, &token), facts(&cluster, laggard, &token));
            (found == expected).then_some(())
        });
        assert!(is_same.is_some(), "it knows {found:#?}\ninstead of {expected:#?}");
        for (fact, (.., part)) in expected.iter().zip(FACTS) {
            assert!(fact.contains(part), "{fact} has no {part}");
        }
    }
}
