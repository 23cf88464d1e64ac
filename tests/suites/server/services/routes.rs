//! The `/services` routes: formats, entity tags, long polls, permissions and invalid values.

use std::thread;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;
use test_support::{
    clock::poll,
    http::{Request, Response, TIMEOUT},
    server::Server,
};

use super::{command, enable_auth, get, json, metric, register, register_many, send, try_command};

const HELD: &str = r#"callboard_requests_under_way{class="held"}"#;

fn with_etag(target: &str, response: &Response) -> Request {
    Request::new("GET", target).header("If-None-Match", response.header("ETag").unwrap())
}

pub fn as_ann(target: &str) -> Request {
    Request::new("GET", target)
        .header("Authorization", &format!("Basic {}", BASE64_STANDARD.encode("ann:ann")))
}

/// Sends a long poll, runs `change` once it is waiting, and returns the response.
pub fn during_poll(server: &Server, request: &Request, change: impl FnOnce()) -> Response {
    let await_held =
        |count| poll(TIMEOUT, || (metric(server, HELD) == count).then_some(())).unwrap();
    await_held(0);
    thread::scope(|scope| {
        let response = scope.spawn(|| send(server, request));
        await_held(1);
        change();
        response.join().unwrap()
    })
}

#[test]
fn instances_are_listed_in_every_format() {
    let server = Server::start(&[]);
    register(&server, "web/a", "10.0.0.1:80\n");
    register(
        &server,
        "web/b",
        r#"{"Addr":"https://[::1]","weight":3,"tags":["v2","eu"],"meta":{"a-b":"\""}}"#,
    );
    register(&server, "db/a", r#"{"host":"db.example","port":"5432"}"#);

    let services = [json!({"name": "db", "instances": 1}), json!({"name": "web", "instances": 2})];
    assert_eq!(
        json(&get(&server, "/services")),
        json!({"revision": 4, "prefix": "/services/", "services": services})
    );
    let a = json!({"id": "a", "host": "10.0.0.1", "port": 80, "weight": 1, "tags": [], "meta": {}});
    let b = json!({"id": "b", "host": "::1", "port": 443, "scheme": "https", "weight": 3,
        "tags": ["v2", "eu"], "meta": {"a-b": "\""}});
    for (target, instances) in [
        ("/services/web", json!([a, b])),
        ("/services/web/?tag=&serializable", json!([a, b])),
        ("/services/web?tag=V2&tag=eu", json!([b])),
        ("/services/web?tag=v2&tag=us", json!([])),
        ("/services/web?tag=V2,%20eu,", json!([b])),
        ("/services/web?tag=v2,us", json!([])),
        ("/services/we", json!([])),
    ] {
        assert_eq!(
            json(&get(&server, target)),
            json!({"revision": 4, "instances": instances}),
            "{target}"
        );
    }
    let labels = json!({
        "__meta_callboard_service": "web", "__meta_callboard_id": "b", "__meta_callboard_host": "::1",
        "__meta_callboard_port": "443", "__meta_callboard_scheme": "https", "__meta_callboard_weight": "3",
        "__meta_callboard_tags": ",v2,eu,", "__meta_callboard_meta_a_b": "\"",
    });
    let groups = json(&get(&server, "/services?format=prometheus&tag=v2"));
    assert_eq!(groups, json!([{"targets": ["[::1]:443"], "labels": labels}]));
    let traefik = json(&get(&server, "/services?format=traefik"));
    let servers = json!([{"url": "http://10.0.0.1:80"}, {"url": "https://[::1]:443", "weight": 3}]);
    assert_eq!(traefik["http"]["services"]["web"]["loadBalancer"]["servers"], servers);
}

#[test]
fn large_services_under_a_custom_prefix_survive_a_restart() {
    let mut server = Server::start(&["--services-prefix=/services/prod", "--unsafe-no-fsync"]);
    (0..450).for_each(|id| register(&server, &format!("prod/web/{id}"), "10.0.0.1:80"));
    register(&server, "web/outside", "10.0.0.1:80");
    assert_eq!(json(&get(&server, "/services/web"))["instances"].as_array().unwrap().len(), 450);
    server.terminate();
    server.restart();
    poll(TIMEOUT, || (metric(&server, "callboard_services_instances") == 450).then_some(()))
        .unwrap();
}

#[test]
fn invalid_requests_name_the_cause() {
    let server = Server::start(&[]);
    for (method, target, status, text) in [
        ("GET", "/services?format=xml", 400, "json, prometheus or traefik"),
        ("GET", "/services?tags=a", 400, "unknown parameter"),
        ("GET", "/services?wait&wait", 400, "duplicate"),
        ("GET", "/services?timeout=5", 400, "require the parameter wait"),
        ("GET", "/services?wait&timeout=1h", 400, "between 1s and 10m"),
        ("GET", "/services?wait&since=-1", 400, "a revision"),
        ("GET", "/services?format=traefik&all", 400, "only to format=json"),
        ("GET", "/services?format=traefik&service=a@b", 400, "does not accept"),
        ("GET", "/services/web?service=db", 400, "only to /services"),
        ("GET", "/services/%ff", 400, "UTF-8"),
        ("GET", "/services/web/a", 404, "/kv"),
        ("PUT", "/services/web/a", 405, "PUT /kv/services/NAME/ID"),
    ] {
        let response = send(&server, &Request::new(method, target));
        assert_eq!(response.status(), status, "{target}");
        assert!(response.text().contains(text), "{target}: {}", response.text());
    }
}

#[test]
fn a_poll_with_an_etag_returns_only_when_the_result_changes() {
    let server = Server::start(&[]);
    register(&server, "web/a", "10.0.0.1:80");
    let first = get(&server, "/services/web");
    assert_eq!(send(&server, &with_etag("/services/web", &first)).status(), 304);
    let timed_out = send(&server, &with_etag("/services/web?wait&timeout=1", &first));
    assert_eq!((timed_out.status(), timed_out.header("ETag")), (304, first.header("ETag")));

    let second = during_poll(&server, &with_etag("/services/web?wait", &first), || {
        register(&server, "db/a", "10.0.0.9:80");
        register(&server, "web/a", "10.0.0.1:80\n");
        command(&server, "compact 4");
        command(&server, "del /services/web/a");
    });
    assert_eq!(json(&second), json!({"revision": 5, "instances": []}));
    assert_eq!(send(&server, &with_etag("/services/web?wait", &first)).body, second.body);
}

#[test]
fn conditions_follow_rfc_9110() {
    let server = Server::start(&[]);
    register(&server, "web/a", "10.0.0.1:80");
    // Only Callboard's own format contains the revision, so only its tags are weak.
    for (target, is_weak) in [("/services/web", true), ("/services/web?format=traefik", false)] {
        let etag = get(&server, target).header("ETag").unwrap().to_owned();
        assert_eq!(etag.starts_with("W/"), is_weak);
        for (if_match, if_none_match, status) in [
            (&*etag, "\"x\"", if is_weak { 412 } else { 200 }),
            ("\"x\"", &etag, 412),
            ("*", "\"x\"", 200),
            ("*", &format!("\"x\", {etag}"), 304),
        ] {
            let request = Request::new("GET", target)
                .header("If-Match", if_match)
                .header("If-None-Match", if_none_match);
            assert_eq!(send(&server, &request).status(), status, "{if_match} {if_none_match}");
        }
    }
}

#[test]
fn polls_for_the_same_result_share_a_subscription() {
    const POLLS: usize = 10;
    let server = Server::start(&["--http-workers=1", "--max-requests-held=30"]);
    register_many(&server, "web", 1000);
    let targets =
        ["/services/web?wait&tag=new", "/services?wait&tag=new", "/kv/services/web/z?wait"];
    thread::scope(|scope| {
        let mut polls = Vec::new();
        // They fill the limit on held requests, which must not keep them from getting the result.
        for target in targets.repeat(POLLS) {
            polls.push(scope.spawn(|| get(&server, target)));
            let waiting = || metric(&server, "etcd_debugging_mvcc_watcher_total");
            poll(TIMEOUT, || (waiting() == polls.len() as u64).then_some(())).unwrap();
        }
        let events = || metric(&server, "etcd_debugging_mvcc_events_total");
        let before = events();
        register(&server, "web/untagged", "10.0.0.1:80");
        assert!(events() - before <= 2);
        register(&server, "web/z", r#"{"Addr":"10.0.0.2:80","tags":"new"}"#);
        for poll in polls {
            assert_eq!(json(&poll.join().unwrap())["revision"], 13);
        }
        assert!(events() - before <= 5);
    });
    let large = json(&get(&server, "/services/web"));
    assert_eq!(large["instances"].as_array().unwrap().len(), 1002);
}

#[test]
fn a_missing_password_is_challenged_except_in_scripts_of_pages() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    enable_auth(&server);
    for target in ["/services/web", "/kv/services/web/?prefix"] {
        for (name, value, scheme) in [
            ("Accept", "*/*", "Basic"),
            ("Authorization", "Basic YW5uOng=", "Basic"),
            ("Sec-Fetch-Mode", "navigate", "Basic"),
            ("Sec-Fetch-Mode", "cors", "Bearer"),
            ("X-Requested-With", "XMLHttpRequest", "Bearer"),
        ] {
            let response = send(&server, &Request::new("GET", target).header(name, value));
            let challenge = response.header("WWW-Authenticate").and_then(|it| it.split(' ').next());
            assert_eq!((response.status(), challenge), (401, Some(scheme)), "{target} {name}");
        }
    }
}

#[test]
fn a_poll_with_a_revision_misses_no_change() {
    let server = Server::start(&[]);
    register(&server, "web/a", "10.0.0.1:80");
    register(&server, "db/a", "10.0.0.9:80");
    let timed_out = get(&server, "/services/web?wait&timeout=1s&since=2");
    assert_eq!((timed_out.status(), timed_out.header("Callboard-Revision")), (204, Some("3")));
    let added = during_poll(&server, &Request::new("GET", "/services?wait"), || {
        register(&server, "web/b", "10.0.0.2:80");
    });
    assert_eq!(json(&added)["services"][1], json!({"name": "web", "instances": 2}));

    command(&server, "del /services/web/b");
    assert_eq!(json(&get(&server, "/services/web?wait&since=4"))["revision"], 5, "a deletion");
    command(&server, "compact 5");
    assert_eq!(json(&get(&server, "/services/web?wait&since=4"))["revision"], 5, "compacted");
}

#[test]
fn users_see_only_the_services_that_they_may_read() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for (instance, value) in [("web/a", "10.0.0.1:80"), ("db/a", "10.0.0.9:80"), ("db/secret", "?")]
    {
        register(&server, instance, value);
    }
    enable_auth(&server);
    assert_eq!(get(&server, "/services").status(), 401);
    assert_eq!(send(&server, &as_ann("/services/db")).status(), 403);
    let listed = json(&send(&server, &as_ann("/services")));
    assert_eq!(listed["services"], json!([{"name": "web", "instances": 1}]));
    assert_eq!(listed.get("skipped"), None);
    assert!(!try_command(&server, "--user=ann:ann doctor").1.contains("secret"));
    assert!(try_command(&server, "--user=root:root doctor").1.contains("/services/db/secret"));

    let as_root = |arguments: &str| command(&server, &format!("--user=root:root {arguments}"));
    let poll = as_ann("/services?wait");
    let changed = during_poll(&server, &poll, || as_root("put /services/web/b 10.0.0.2:80"));
    assert_eq!(json(&changed)["services"], json!([{"name": "web", "instances": 2}]));
    let granted = during_poll(&server, &poll, || {
        as_root("role grant-permission readers read /services/db/ --prefix");
    });
    assert_eq!(json(&granted)["services"][0]["name"], "db");
    let revoked = during_poll(&server, &as_ann("/services/web?wait"), || {
        as_root("user revoke-role ann readers");
    });
    assert_eq!(revoked.status(), 403);
}

#[test]
fn invalid_values_are_skipped_counted_and_named() {
    let server = Server::start(&[]);
    register(&server, "web/good", "10.0.0.1:80");
    register(&server, "web/no-port", "10.0.0.2");
    register(&server, "web/huge", &format!("{:5000}", "10.0.0.3:80"));
    let listed = json(&get(&server, "/services/web"));
    assert_eq!(
        (listed["instances"].as_array().unwrap().len(), &listed["skipped"]["count"]),
        (1, &json!(2))
    );
    assert_eq!(metric(&server, "callboard_services_skipped_keys"), 2);
    let (_, report) = try_command(&server, "doctor");
    for text in ["2 invalid keys", "/services/web/no-port", "/services/web/huge", "5000"] {
        assert!(report.contains(text), "{text} is missing in:\n{report}");
    }
    register(&server, "web/no-port", "10.0.0.2:80");
    command(&server, "del /services/web/huge");
    assert_eq!(metric(&server, "callboard_services_skipped_keys"), 0);
    assert_eq!(metric(&server, "callboard_services_instances"), 2);
}
