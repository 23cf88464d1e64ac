//! Compares `docs/openapi.yaml` with the routes of a real server, in both directions.

use std::collections::BTreeSet;

use callboard::http::rest::params::PARAMETER_NAMES;
use serde_json::Value;
use test_support::{
    http::{Client, Head, Request, StreamingResponse, TIMEOUT},
    server::Server,
};

const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"];
/// The paths of `/kv`, each with a target that names the key `/d/` and is ready for parameters.
const KEY_PATHS: [(&str, &str); 2] = [("/kv/{key}", "/kv/d/?"), ("/kv", "/kv?key=/d/&")];

struct Spec(Value);

impl Spec {
    fn load() -> Spec {
        Spec(serde_saphyr::from_str(include_str!("../../../docs/openapi.yaml")).unwrap())
    }

    fn paths(&self) -> impl Iterator<Item = &str> {
        self.0["paths"].as_object().unwrap().keys().map(String::as_str)
    }

    fn operation(&self, path: &str, method: &str) -> Option<&Value> {
        self.0["paths"][path].get(method.to_ascii_lowercase())
    }

    /// Returns the parameters of an operation that are in `location`, with references resolved.
    fn parameters(&self, path: &str, method: &str, location: &str) -> Vec<&Value> {
        let owners = [Some(&self.0["paths"][path]), self.operation(path, method)];
        let listed = owners.into_iter().filter_map(|owner| owner?["parameters"].as_array());
        let resolved = listed.flatten().map(|parameter| match parameter["$ref"].as_str() {
            Some(reference) => self.0.pointer(&reference[1..]).expect(reference),
            None => parameter,
        });
        resolved.filter(|parameter| parameter["in"] == location).collect()
    }

    fn names(&self, path: &str, method: &str, location: &str) -> BTreeSet<&str> {
        let parameters = self.parameters(path, method, location).into_iter();
        parameters.map(|parameter| parameter["name"].as_str().unwrap()).collect()
    }

    /// Returns request targets for a path: one for each allowed value of its parameter.
    fn targets(&self, path: &str) -> Vec<String> {
        if let Some((_, target)) = KEY_PATHS.iter().find(|row| row.0 == path) {
            return vec![(*target).to_owned()];
        }
        let Some(prefix) = path.strip_suffix("{check}") else {
            return vec![path.replace("{name}", "web")];
        };
        let checks = self.parameters(path, "GET", "path")[0]["schema"]["enum"].as_array().unwrap();
        checks.iter().map(|check| format!("{prefix}{}", check.as_str().unwrap())).collect()
    }
}

/// Sends a request while the key `/d/` exists.
fn send(server: &Server, request: &Request) -> Head {
    let created = Client::new(server.client_addr()).send(&Request::new("PUT", "/kv/d/").body("v"));
    assert!(matches!(created.unwrap().status(), 200 | 201));
    StreamingResponse::open(server.client_addr(), request, TIMEOUT).unwrap().head.clone()
}

#[test]
fn the_documented_paths_are_the_routes() {
    let spec = Spec::load();
    let (paths, leads_to) = (crate::routes::paths(), crate::routes::leads_to);
    let targets: Vec<String> = spec.paths().flat_map(|path| spec.targets(path)).collect();
    for target in &targets {
        assert!(paths.iter().any(|path| leads_to(target, path)), "{target}");
    }
    for path in paths {
        // The file leaves out etcd's APIs and the dashboard.
        let is_covered =
            path != "/" && !["/v2", "/v3", "/ui"].iter().any(|it| path.starts_with(it));
        assert_eq!(targets.iter().any(|target| leads_to(target, &path)), is_covered, "{path}");
    }
}

#[test]
fn every_operation_has_a_unique_id() {
    let (spec, mut ids) = (Spec::load(), BTreeSet::new());
    for path in spec.paths() {
        for operation in METHODS.iter().filter_map(|method| spec.operation(path, method)) {
            assert!(ids.insert(operation["operationId"].as_str().expect(path)), "{path}");
        }
    }
}

#[test]
fn exactly_the_documented_methods_succeed() {
    let (spec, server) = (Spec::load(), Server::start(&[]));
    for path in spec.paths() {
        for (target, method) in spec.targets(path).iter().flat_map(|it| METHODS.map(|m| (it, m))) {
            let Some(operation) = spec.operation(path, method) else {
                // As in etcd, `/metrics` ignores the method.
                let expected = if path == "/metrics" { 200 } else { 405 };
                let status = send(&server, &Request::new(method, target)).status;
                assert_eq!(status, expected, "{method} {target}");
                continue;
            };
            let target = &format!("{target}{}", if method == "PATCH" { "prefix" } else { "" });
            let example = operation["requestBody"]["content"]["application/json"].get("example");
            let body = example.map_or_default(Value::to_string);
            let status = send(&server, &Request::new(method, target).body(body)).status;
            assert!((200..300).contains(&status), "{method} {target}: {status}");
            let response = operation["responses"].get(status.to_string());
            assert!(response.is_some(), "{method} {target}: {status} is not documented");
        }
    }
}

#[test]
fn keys_accept_exactly_the_documented_query_parameters() {
    let (spec, server) = (Spec::load(), Server::start(&[]));
    for (path, target) in KEY_PATHS {
        for method in ["GET", "HEAD", "PUT", "DELETE"] {
            let is_accepted = |name: &&str| {
                let value = match *name {
                    "wait" | "lease" => "0",
                    "key" => "/d/",
                    "values" => "text",
                    _ => "1",
                };
                let target = if (path, *name) == ("/kv", "key") { "/kv?" } else { target };
                // Some parameters apply only to listings, searches, long polls or event streams.
                let modes = [
                    ("", "*/*"),
                    ("prefix&", "*/*"),
                    ("prefix&keys_only&", "*/*"),
                    ("folders&", "*/*"),
                    ("history&", "*/*"),
                    ("wait&since=0&", "*/*"),
                    ("", "text/event-stream"),
                ];
                let modes = match *name {
                    "tag" | "etag" => &[("wait&", "*/*")][..],
                    "rejected" | "stopped" => &[("wait&since=0&watcher=w&", "*/*")],
                    _ => &modes,
                };
                modes.iter().any(|(mode, accept)| {
                    let request = Request::new(method, &format!("{target}{mode}{name}={value}"));
                    send(&server, &request.header("Accept", accept)).status != 400
                })
            };
            let accepted: BTreeSet<&str> =
                PARAMETER_NAMES.into_iter().filter(is_accepted).collect();
            assert_eq!(accepted, spec.names(path, method, "query"), "{method} {path}");
        }
    }
}

#[test]
fn every_documented_request_header_has_its_effect() {
    let (spec, server) = (Spec::load(), Server::start(&[]));
    for (path, target) in KEY_PATHS {
        for method in ["GET", "PUT", "DELETE"] {
            for name in spec.names(path, method, "header") {
                let (value, accept, expected) = match name {
                    "If-Match" => ("\"1\"", "*/*", 412),
                    "If-None-Match" => ("*", "*/*", if method == "GET" { 304 } else { 412 }),
                    "Last-Event-ID" => ("not a revision", "text/event-stream", 400),
                    other => panic!("no test for the header {other}"),
                };
                let request = Request::new(method, target).header("Accept", accept);
                let status = send(&server, &request.header(name, value)).status;
                assert_eq!(status, expected, "{method} {path} {name}");
                let responses = &spec.operation(path, method).unwrap()["responses"];
                assert!(responses.get(status.to_string()).is_some(), "{method} {path}: {status}");
            }
        }
    }
}

#[test]
fn probes_have_the_documented_checks_and_parameters() {
    let (spec, server) = (Spec::load(), Server::start(&[]));
    let mut client = Client::new(server.client_addr());
    for probe in ["/livez", "/readyz"] {
        assert_eq!(spec.names(probe, "GET", "query"), ["exclude", "verbose"].into());
        let documented = spec.targets(&format!("{probe}/{{check}}"));
        let report = client.get(&format!("{probe}?verbose")).unwrap().text();
        let checks =
            report.lines().filter_map(|line| line.strip_prefix("[+]")?.strip_suffix(" ok"));
        let checks: Vec<&str> = checks.collect();
        assert!(!checks.is_empty(), "{report}");
        for check in checks {
            assert!(documented.contains(&format!("{probe}/{check}")), "{probe}/{check}");
            let rest = client.get(&format!("{probe}?verbose&exclude={check}")).unwrap().text();
            assert!(!rest.contains(check), "{rest}");
        }
    }
    assert_eq!(spec.names("/health", "GET", "query"), ["exclude", "serializable"].into());
    let exclude = spec.parameters("/health", "GET", "query")[0];
    let mut excluded = String::new();
    for alarm in exclude["schema"]["enum"].as_array().unwrap() {
        let body = format!(r#"{{"action":"ACTIVATE","memberID":"7","alarm":{alarm}}}"#);
        client.send(&Request::new("POST", "/v3/maintenance/alarm").body(body)).unwrap();
        assert_eq!(client.get(&format!("/health?{excluded}")).unwrap().status(), 503, "{alarm}");
        excluded = format!("{excluded}&exclude={}", alarm.as_str().unwrap());
        assert_eq!(client.get(&format!("/health?{excluded}")).unwrap().status(), 200, "{alarm}");
    }
}
