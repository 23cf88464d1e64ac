//! Members that restart behind the proxy.

use std::time::Duration;

use test_support::{clock::now, cluster::Cluster};

use super::*;

#[test]
fn a_watch_outlasts_rolling_restarts() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "/k", "old");
    cluster.agree();
    let endpoints = [0, 1, 2].map(|n| cluster[n].client_addr());
    let proxy = Proxy::start(&endpoints, &["--proxy-failure-wait=600000"]);
    let mut watch = proxy.open("/v2/keys/k?wait=true");
    for _ in 0..5 {
        let holder = poll(TIMEOUT, || (0..3).find(|&n| watchers(&cluster[n]) == 1));
        let holder = holder.expect("the watch is open on a member");
        // A watch that keeps ending within a second is given up.
        let opened = now();
        poll(TIMEOUT, || (opened.elapsed() > Duration::from_millis(1200)).then_some(()));
        cluster.member(holder).terminate();
        cluster.member(holder).restart();
    }
    assert_eq!(proxy.send(&put("new")).status(), 200);
    let event = String::from_utf8(watch.next_line(TIMEOUT).unwrap().unwrap()).unwrap();
    assert!(event.contains(r#""value":"new""#), "{event}");
}

#[test]
fn requests_reach_an_endpoint_as_soon_as_it_is_back() {
    let mut server = Server::start(&[]);
    let proxy = Proxy::start(&[server.client_addr()], &["--proxy-failure-wait=600000"]);
    for (request, status) in [(put("1"), 201), (Request::new("GET", "/v2/keys/k"), 200)] {
        server.kill();
        assert!(matches!(proxy.get("/v2/keys/k").status(), 502 | 503));
        server.restart();
        assert_eq!(proxy.send(&request).status(), status);
    }
}
