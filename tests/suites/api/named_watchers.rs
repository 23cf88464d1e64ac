//! Polls with `watcher` and `rejected`, and what `/watchers` concludes from them.

use std::{
    io::Write as _,
    net::{SocketAddr, TcpStream},
};

use callboard_common::{activity::WatchersReport, named_watchers::NamedWatcher};
use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::{Request, Response},
    server::Server,
};

use crate::rest_ttl::{as_user, enable_auth, get, json_of, put, rpc, send};

/// Returns `name=state` for each named watcher, with any reason after a colon.
fn states_in(response: &Response) -> String {
    let report: WatchersReport = serde_json::from_value(json_of(response)).unwrap();
    let state = |NamedWatcher { name, state, reason, .. }| {
        format!("{name}={}{}", state.name(), reason.map_or_default(|it| format!(":{it}")))
    };
    report.named.watchers.into_iter().map(state).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn expect(addr: SocketAddr, query: &str, expected: &str) {
    let states = || states_in(&get(addr, &format!("/watchers?{query}")));
    if poll(SETTLE, || (states() == expected).then_some(())).is_none() {
        assert_eq!(states(), expected, "{query}");
    }
}

/// Sends a poll, which stays open as long as the result exists.
fn hold(addr: SocketAddr, target: &str) -> TcpStream {
    let mut stream = TcpStream::connect(addr).unwrap();
    write!(stream, "GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    stream
}

fn header(response: &Response, name: &str) -> String {
    response.header(name).unwrap().replace("W/", "").replace('"', "")
}

#[test]
fn each_kind_of_poll_confirms_only_the_state_that_it_names() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let kinds = [
        ("/kv/services/a/1?wait&etag=", "ETag"),
        ("/kv/services/b/?prefix&wait&etag=", "ETag"),
        ("/kv/services/c/?prefix&wait&since=", "Callboard-Revision"),
        ("/services/d?wait&etag=", "ETag"),
        ("/services/e?wait&since=", "Callboard-Revision"),
    ];
    for ((target, position), service) in kinds.into_iter().zip(["a", "b", "c", "d", "e"]) {
        let write = |port: u16| {
            let written = put(addr, &format!("/kv/services/{service}/1"), &format!("host:{port}"));
            format!("prefix=/services/{service}/&revision={}", header(&written, "ETag"))
        };
        let named = |state: &str, more: &str| format!("{target}{state}&watcher=w{more}");
        let first = write(1);
        let state = header(&get(addr, &named("0", "")), position);
        expect(addr, &first, "w=pending");
        let held = hold(addr, &named(&state, ""));
        expect(addr, &first, "w=applied");

        // It has been sent the next change, but has not said what became of it.
        let second = write(2);
        drop(held);
        let state = header(&get(addr, &named(&state, "")), position);
        expect(addr, &second, "w=pending");
        let held = hold(addr, &named(&state, "&rejected=bad+port"));
        expect(addr, &second, "w=rejected:bad port");

        // The rejection is not one of the change that follows it.
        let third = write(3);
        expect(addr, &third, "w=pending:bad port");
        drop(held);
        let state = header(&get(addr, &named(&state, "&rejected=bad+port")), position);
        let _held = hold(addr, &named(&state, ""));
        expect(addr, &third, "w=applied");
    }
}

#[test]
fn a_poll_without_a_valid_state_confirms_nothing() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/services/web/1", "host:1");
    let _held = ["/kv/services/?prefix&wait&watcher=a", "/services/web?wait&watcher=b"]
        .map(|target| hold(addr, target));
    let any = Request::new("GET", "/kv/services/web/1?wait&timeout=1&watcher=c");
    assert_eq!(send(addr, &any.header("If-None-Match", "*")).status(), 304);
    // These are from before a restore.
    assert_eq!(get(addr, "/kv/services/?prefix&wait&since=9&watcher=d").status(), 410);
    assert_eq!(get(addr, "/kv/services/web/1?wait&etag=9&watcher=e").status(), 200);
    assert_eq!(get(addr, "/services/web?wait&since=9&watcher=f").status(), 200);
    expect(addr, "", "a=pending b=pending c=pending e=pending f=pending");
}

#[test]
fn a_watcher_of_unchanged_keys_counts_while_it_runs() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/app/a", "1");
    let held = hold(addr, "/kv/app/a?wait&etag=2&watcher=good");
    let _held = hold(addr, "/kv/app/a?wait&etag=2&watcher=bad&rejected=");
    expect(addr, "prefix=/app/", "bad=rejected:no reason given good=applied");
    put(addr, "/kv/app/b", "1");
    assert_eq!(send(addr, &Request::new("DELETE", "/kv/app/b")).status() / 100, 2);
    rpc(addr, "kv/compaction", &json!({"revision": 4}));
    put(addr, "/kv/app/b", "2");
    let change = "prefix=/app/&revision=5&changed_after=4&disconnected_within=1ms";
    expect(addr, change, "bad=pending:no reason given good=applied");

    let metrics = get(addr, "/metrics").text();
    for line in [r#"{state="applied"} 1"#, r#"{state="pending"} 0"#, r#"{state="rejected"} 1"#] {
        assert!(metrics.contains(&format!("callboard_named_watchers{line}")), "{line}");
    }
    drop(held);
    expect(
        addr,
        &change.replace("revision=5", "revision=2"),
        "bad=pending:no reason given good=pending",
    );
}

#[test]
fn a_name_is_one_watcher_on_all_members_and_waits_for_all_its_loops() {
    let cluster = Cluster::start(2, &[]);
    let [first, second] = [0, 1].map(|n| cluster.client(n).addr());
    put(first, "/kv/app/a", "1");
    let _held = [
        hold(first, "/kv/app/a?wait&etag=2&watcher=w&rejected=old"),
        hold(first, "/kv/app/b?wait&etag=0&watcher=w"),
    ];
    expect(second, "prefix=/app/", "w=rejected:old");
    put(first, "/kv/app/a", "2");
    expect(second, "prefix=/app/", "w=pending:old");
    let _moved = hold(second, "/kv/app/a?wait&etag=3&watcher=w");
    expect(first, "prefix=/app/", "w=applied");
}

#[test]
fn a_confirmation_ends_with_its_connection() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/app/a", "1");
    let held = hold(addr, "/kv/app/a?wait&etag=2&watcher=w");
    expect(addr, "prefix=/app/", "w=applied");
    let open = || json_of(&get(addr, "/watchers"))["watchers"][0]["state"] == "open";
    drop(held);
    assert!(poll(SETTLE, || (!open()).then_some(())).is_some());
    assert_eq!(states_in(&get(addr, "/watchers")), "w=pending");
}

#[test]
fn a_quick_poller_does_not_confirm_for_another_with_its_name() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/app/a", "1");
    let _earlier = [(); 2].map(|()| hold(addr, "/kv/app/a?wait&etag=2&watcher=w"));
    let have_overlapped = || {
        let report = json_of(&get(addr, "/watchers"));
        (0..2).all(|index| report["watchers"][index]["age_seconds"].as_f64() > Some(1.5))
    };
    assert!(poll(SETTLE, || have_overlapped().then_some(())).is_some());
    put(addr, "/kv/app/a", "2");
    let behind = || json_of(&get(addr, "/watchers"))["behind"] != 0;
    assert!(poll(SETTLE, || (!behind()).then_some(())).is_some());
    let _quick = hold(addr, "/kv/app/a?wait&etag=3&watcher=w");
    let has_returned = || get(addr, "/watchers").text().contains(r#""state":"open""#);
    assert!(poll(SETTLE, || has_returned().then_some(())).is_some());
    assert_eq!(states_in(&get(addr, "/watchers")), "w=pending");
    let _slow = hold(addr, "/kv/app/a?wait&etag=3&watcher=w");
    expect(addr, "", "w=applied");
}

#[test]
fn a_poller_leaves_by_saying_so() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    put(addr, "/kv/services/web/1", "host:1");
    for target in ["/kv/services/?prefix&wait&since=1", "/services/web?wait&since=1"] {
        assert_eq!(get(addr, &format!("{target}&watcher=w")).status(), 200);
        expect(addr, "", "w=pending");
        assert_eq!(get(addr, &format!("{target}&stopped")).status(), 400);
        assert_eq!(get(addr, &format!("{target}&watcher=w&stopped")).status(), 204);
        expect(addr, "", "");
    }
}

#[test]
fn the_other_members_know_the_names_on_one_that_is_down() {
    let mut cluster = Cluster::start(3, &[]);
    let [first, second] = [0, 1].map(|n| cluster.client(n).addr());
    put(first, "/kv/app/a", "1");
    let _held = hold(first, "/kv/app/a?wait&etag=2&watcher=w");
    expect(second, "prefix=/app/", "w=applied");
    let report = |prefix| {
        let response = get(second, &format!("/watchers?prefix={prefix}"));
        (states_in(&response), json_of(&response)["named"]["unknown_members"].clone())
    };
    // Nothing shows that the names have been passed on, except a report while the member is frozen.
    let is_known = poll(SETTLE, || {
        cluster.member(0).signal(Signal::STOP);
        if report("/app/") == ("w=pending".to_owned(), json!([])) {
            return Some(());
        }
        cluster.member(0).signal(Signal::CONT);
        expect(second, "prefix=/app/", "w=applied");
        None
    });
    assert!(is_known.is_some());
    assert_eq!(report("/other/"), (String::new(), json!([])));
}

#[test]
fn names_belong_to_users_and_writers_see_only_their_own_keys() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let addr = server.client_addr();
    put(addr, "/kv/in/a", "1");
    enable_auth(addr, &[("ann", "READWRITE"), ("bob", "READ")]);
    let get_as = |user, target: &str| send(addr, &as_user(Request::new("GET", target), user));
    get_as("bob", "/kv/in/a?wait&etag=2&timeout=1&watcher=w&rejected=no");
    get_as("ann", "/kv/in/a?wait&etag=2&timeout=1&watcher=w");
    get_as("root", "/kv/out?wait&etag=1&watcher=other");
    assert_eq!(get_as("bob", "/kv/out?wait&etag=1&watcher=denied").status(), 403);
    assert_eq!(states_in(&get_as("ann", "/watchers?prefix=/in/")), "w=rejected:no w=applied");
    assert_eq!(states_in(&get_as("root", "/watchers?key=/out")), "other=pending");
    // A reason may quote any key of its watcher.
    get_as("root", "/kv/i?prefix&wait&since=2&timeout=1&watcher=wide&rejected=secret");
    let shown = |user| states_in(&get_as(user, "/watchers?prefix=/in/"));
    assert!(shown("root").contains("wide=rejected:secret"), "{}", shown("root"));
    assert!(shown("ann").contains("wide=rejected:the reason is hidden"), "{}", shown("ann"));
    for (user, query) in [("bob", "prefix=/in/"), ("ann", "prefix=/i"), ("ann", "key=/out")] {
        assert_eq!(get_as(user, &format!("/watchers?{query}")).status(), 403, "{user} {query}");
    }
}

#[test]
fn names_and_reasons_are_bounded_and_stay_text() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let long = format!("watcher={}", "n".repeat(129));
    for route in ["/kv/a?", "/services?"] {
        for query in ["watcher=", "watcher=a%0Ab", "watcher=%ff", &long, "rejected=why"] {
            assert_eq!(get(addr, &format!("{route}wait&{query}")).status(), 400, "{route}{query}");
        }
        assert_eq!(get(addr, &format!("{route}watcher=w")).status(), 400, "{route}");
    }
    let reason = format!("a%1B%0A{}", "%C3%A4".repeat(300));
    let _held = hold(addr, &format!("/kv/a?wait&etag=0&watcher=w&rejected={reason}"));
    expect(addr, "", &format!("w=rejected:a\x1b\n{}", "ä".repeat(254)));
    let log = poll(SETTLE, || Some(server.log()).filter(|log| log.contains("rejects a change")));
    // A reason can quote values.
    assert!(log.is_some_and(|log| !log.contains("u{1b}") && !log.contains(['\x1b', 'ä'])));
}

#[test]
fn a_rejection_is_logged_with_its_revision_and_reported_with_the_last_applied_one() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    for value in ["good", "bad", "worse"] {
        put(addr, "/kv/a", value);
    }
    get(addr, "/kv/a?prefix&wait&since=2&watcher=w");
    let _held = hold(addr, "/kv/a?prefix&wait&since=4&watcher=w&rejected=secret");
    expect(addr, "", "w=rejected:secret");
    assert_eq!(json_of(&get(addr, "/watchers"))["named"]["watchers"][0]["applied_revision"], 2);
    let is_rejection = |line: &&str| line.contains("rejects a change");
    let line = poll(SETTLE, || server.log().lines().find(is_rejection).map(str::to_owned)).unwrap();
    assert!(line.replace("\":", "=").contains("revision=4") && !line.contains("secret"), "{line}");
}

#[test]
fn a_poller_does_not_confirm_for_one_with_the_same_name_at_another_address() {
    let server = Server::start(&[]);
    let addr = server.client_addr();
    let poll_from = |address: &str, since: u64| {
        let mut stream = TcpStream::connect(addr).unwrap();
        let target = format!("/kv/a?prefix&wait&since={since}&watcher=w");
        let headers = format!("Host: localhost\r\nX-Forwarded-For: {address}");
        write!(stream, "GET {target} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        stream
    };
    let wait_for_open_polls = |count: usize| {
        let is_open = |watcher: &&Value| watcher["state"] == "open";
        let open = || {
            let report = json_of(&get(addr, "/watchers"));
            report["watchers"].as_array().unwrap().iter().filter(is_open).count()
        };
        assert!(poll(SETTLE, || (open() == count).then_some(())).is_some());
    };
    // These polls do not overlap, so they may be those of one poller whose address changes.
    for (address, since) in [("10.0.0.2", 1), ("10.0.0.1", 2)] {
        let _poll = poll_from(address, since);
        wait_for_open_polls(1);
        expect(addr, &format!("revision={since}"), "w=applied");
        assert_eq!(json_of(&get(addr, "/watchers"))["watchers"].as_array().unwrap().len(), 1);
        put(addr, "/kv/a", "1");
        wait_for_open_polls(0);
    }
    let _first = poll_from("10.0.0.1", 3);
    wait_for_open_polls(1);
    let _second = poll_from("10.0.0.2", 3);
    wait_for_open_polls(2);
    put(addr, "/kv/a", "2");
    wait_for_open_polls(0);
    let _quick = poll_from("10.0.0.1", 4);
    wait_for_open_polls(1);
    assert_eq!(states_in(&get(addr, "/watchers?revision=4")), "w=pending");
    // A poller that arrives from another member does not take the place of the slow one.
    let _moved = poll_from("10.0.0.3", 4);
    wait_for_open_polls(2);
    assert_eq!(states_in(&get(addr, "/watchers?revision=4")), "w=pending");
    let _slow = poll_from("10.0.0.2", 4);
    expect(addr, "revision=4", "w=applied");
}
