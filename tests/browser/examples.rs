//! Runs `examples/watch.html` and the manual's script.

use std::{path, time::Duration};

use serde_json::json;
use test_support::{
    clock::{now, poll},
    fake::FakeEndpoint,
    http::{Client, Request, escape},
    process::{WAIT, free_addr},
    recipes::documented,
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
    let mut member = Dashboard::start();
    // The listing has two pages.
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

#[test]
fn the_page_pauses_after_every_error() {
    const CORS: &str = "Access-Control-Allow-Origin: *\r\nAccess-Control-Expose-Headers: *";
    let browser = Browser::shared();
    let endpoint = FakeEndpoint::new();
    let page = browser.open(&page_url(&endpoint.addr().to_string()));
    page.allow_problem("network: ");
    let mut listing = endpoint.next();
    for status in ["410 Gone", "503 Service Unavailable", "200 OK"] {
        listing.respond(&format!("200 OK\r\n{CORS}"), r#"{"revision":5,"keys":[]}"#);
        endpoint.next().respond(&format!("204 No Content\r\n{CORS}\r\nCallboard-Revision: 7"), "");
        let (request, start) = (endpoint.next(), now());
        assert!(request.line().ends_with("since=7"), "{}", request.line());
        request.respond(&format!("{status}\r\n{CORS}"), "");
        listing = endpoint.next();
        assert!(now() - start > Duration::from_millis(900), "{status}");
        assert!(!listing.line().contains("since"), "{}", listing.line());
    }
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
