//! Runs `examples/watch.html` and the manual's script.

use std::{path, time::Duration};

use serde_json::json;
use test_support::{
    clock::{now, poll},
    fake::{FakeEndpoint, ReceivedRequest},
    http::{Client, Request, escape},
    process::{WAIT, free_addr},
    recipes::documented,
    server::Server,
};

use super::{browser::Browser, dashboard::Dashboard, page::Page};

fn page_url(endpoint: &str) -> String {
    let file = path::absolute("examples/watch.html").unwrap();
    format!("file://{}?server=http://{endpoint}&prefix={}", file.display(), escape("/ä/"))
}

fn wait_for_keys(page: &Page<'_>, lines: &[&str]) {
    let text = json!(lines.join("\n"));
    page.wait_until(&format!("document.getElementById('keys').textContent === {text}"));
}

#[test]
fn the_page_keeps_watching() {
    let browser = Browser::shared();
    let mut member = Dashboard::of(Server::start(&["--cors=*"]));
    // This is more than the default page of a list.
    member.put_all((0..=1000).map(|number| (format!("/ä/{number:04}"), "")));
    let page = browser.open(&page_url(&member.server.endpoint()));
    page.allow_problem("network: ");
    page.wait_text("/ä/0000");
    page.wait_text("/ä/1000");
    member.call("kv/deleterange", &json!({"key": "AA==", "range_end": "AA=="}));
    member.put("/ä/größe", "<b>Grüße € 🎉");
    wait_for_keys(&page, &[r#"/ä/größe "<b>Grüße € 🎉""#]);

    member.server.terminate();
    page.wait_text("retrying");
    member.server.restart();
    page.wait_text("at revision 4");

    // The member runs at another address while a key is deleted and the history is compacted.
    member.server.kill();
    let addr = free_addr();
    member.server.spawn_with(&[&format!("--listen-client-urls=http://{addr}")]);
    let mut client = Client::new(addr);
    poll(WAIT, || client.get("/readyz").ok().filter(|it| it.status() == 200)).unwrap();
    for request in [
        Request::new("DELETE", "/kv/?prefix"),
        Request::new("PUT", "/kv/%C3%A4/%FF").body([0xff]),
        Request::new("POST", "/v3/kv/compaction").body(r#"{"revision":6}"#),
    ] {
        assert!(client.send(&request).unwrap().status() < 300);
    }
    member.server.restart();
    let binary = "/%C3%A4/%FF base64:/w==";
    wait_for_keys(&page, &[binary]);
    member.put("/ä/last", "x");
    wait_for_keys(&page, &[binary, r#"/ä/last "x""#]);
}

/// Returns the next request of the page other than a preflight.
fn next_get(endpoint: &FakeEndpoint) -> ReceivedRequest {
    loop {
        let request = endpoint.next();
        if request.line().starts_with("GET") {
            return request;
        }
        respond(request, "200 OK\r\nAccess-Control-Allow-Headers: *", "");
    }
}

fn respond(request: ReceivedRequest, status: &str, body: &str) {
    const CORS: &str = "Access-Control-Allow-Origin: *\r\nAccess-Control-Expose-Headers: *";
    request.respond(&format!("{status}\r\n{CORS}"), body);
}

#[test]
fn the_page_pauses_and_changes_the_server_after_every_error() {
    let browser = Browser::shared();
    let mut servers = [FakeEndpoint::new(), FakeEndpoint::new()];
    let endpoints = format!("{},http://{}", servers[0].addr(), servers[1].addr());
    let page = browser.open(&page_url(&endpoints));
    page.allow_problem("network: ");
    let mut first = next_get(&servers[0]);
    assert!(first.line().contains("max_stale=24h"));
    for status in ["410 Gone", "503 Service Unavailable", "200 OK"] {
        assert!(first.line().ends_with("tag=%220%22"));
        respond(first, "200 OK\r\nETag: W/\"a\"", r#"{"revision":5,"keys":[]}"#);
        respond(next_get(&servers[0]), "204 No Content\r\nETag: W/\"a\"", "");
        let (request, start) = (next_get(&servers[0]), now());
        assert!(request.line().ends_with("timeout=30s&tag=W%2F%22a%22"));
        respond(request, status, "");
        servers.reverse();
        first = next_get(&servers[0]);
        assert!(now() - start > Duration::from_millis(900), "{status}");
    }

    respond(first, "200 OK\r\nCallboard-Stale: 9", r#"{"revision":7,"keys":[]}"#);
    page.wait_text("at revision 7, current 9 seconds ago");
}

#[test]
fn a_named_page_confirms_and_rejects() {
    let (browser, member) = (Browser::shared(), FakeEndpoint::new());
    let page = browser.open(&(page_url(&member.addr().to_string()) + "&watcher=tv"));
    page.allow_problem("network: "); // the last poll gets no response
    let mut request = next_get(&member);
    for (port, report, shown) in [
        ("80", "", "80"),
        ("http", "&rejected=Error%3A+%2Fport+is+not+a+number", "80"),
        ("81", "", "81"),
    ] {
        let body = json!({"revision": 5, "keys": [{"key": "/port", "value": port}]});
        respond(request, &format!("200 OK\r\nETag: {port}"), &body.to_string());
        request = next_get(&member);
        let line = request.line();
        assert!(line.ends_with(&format!("&watcher=tv{report}&tag={port}")), "{line}");
        wait_for_keys(&page, &[&format!("/port \"{shown}\"")]);
    }
}

#[test]
fn the_documented_script_discards_an_interrupted_list() {
    let (browser, member) = (Browser::shared(), FakeEndpoint::new());
    let page = browser.open(&page_url(&free_addr().to_string()));
    page.allow_problem("network: ");
    page.eval(&documented("new EventSource").replace("127.0.0.1:2379", &member.addr().to_string()));
    let put = |key: &str| format!("event: put\ndata: {}\n\n", json!({"key": key, "value": ""}));
    for events in [put("deleted"), put("kept") + "event: synced\nid: 5\ndata: {}\n\n"] {
        respond(next_get(&member), "200 OK\r\nContent-Type: text/event-stream", &events);
    }
    page.wait_until("[...keys.keys()].join() === 'kept'");
}

#[test]
fn the_page_asks_for_a_password() {
    let browser = Browser::shared();
    let site = FakeEndpoint::new().serve(|request| {
        if request.line().starts_with("GET /?") {
            let html = include_str!("../../../examples/watch.html");
            request.respond("200 OK\r\nContent-Type: text/html", html);
        }
    });
    let flags = ["--bcrypt-cost=4", &format!("--cors=http://{site}")];
    let mut member = Dashboard::of(Server::start(&flags));
    member.put("/app/k", "x");
    member.enable_authentication(&[("READ", "/app/")]);
    let endpoint = member.server.endpoint();
    let page = browser.open(&format!("http://{site}/?server=http://ann:secret@{endpoint}"));
    page.allow_problem("network: ");
    page.wait_text("401");
    assert!(!page.text().contains("secret"));
    page.eval("document.forms.login.user.focus()");
    for (text, key) in [("ann", "Tab"), ("secret", "Enter")] {
        page.type_text(text);
        page.press(key);
    }
    wait_for_keys(&page, &[r#"/app/k "x""#]);
    page.wait_until("document.forms.login.hidden");
}

#[test]
fn the_documented_script_preserves_non_ascii_text() {
    let browser = Browser::shared();
    let member = Dashboard::start();
    member.put("/app/größe", "Grüße €");
    let page = browser.open(&member.url(""));
    let script = documented("new EventSource").replace("http://127.0.0.1:2379", "");
    page.eval(&script);
    page.wait_until("keys.get('/app/größe') === 'Grüße €'");
    member.delete("/app/größe");
    page.wait_until("keys.size === 0");
}
