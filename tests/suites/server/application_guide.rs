//! Runs the scripts in `examples/python` against members that fail.

use std::process::{Command, Stdio};

use test_support::{
    fake::FakeEndpoint,
    process::{Process, WAIT},
    programs::require,
};

/// Runs Python code in the directory of the scripts.
fn start(members: &[&FakeEndpoint], code: &str) -> Process {
    let urls: Vec<_> = members.iter().map(|it| format!("http://{}", it.addr())).collect();
    let mut command = Command::new(require("python3"));
    command.args(["-B", "-u", "-c", code]).current_dir("examples/python").stdin(Stdio::null());
    command.env("KV_URLS", urls.join(",")).env("no_proxy", "*");
    Process::spawn_piped(&mut command)
}

#[test]
fn a_late_failure_does_not_return_to_a_lost_member() {
    const CODE: &str = "
import kv, threading
def read():
    print(kv.send('GET', '/k', timeout=600)[0])
    kv.send('GET', '/k', timeout=600)
for _ in range(2):
    threading.Thread(target=read).start()";
    let (lost, healthy) = (FakeEndpoint::new(), FakeEndpoint::new());
    let script = start(&[&lost, &healthy], CODE);
    for request in [lost.next(), lost.next()] {
        request.respond("503 Service Unavailable", "");
        assert_eq!(script.next_line(WAIT).as_deref(), Some("503"));
        healthy.next().respond("200 OK", "");
    }
}

#[test]
fn the_poller_keeps_its_bound_and_looks_for_a_current_member() {
    let (first, second) = (FakeEndpoint::new(), FakeEndpoint::new());
    let _script = start(&[&first, &second], "import follow");
    for (member, tag, status, body) in [
        (&first, "0", "200 OK\r\nETag: a\r\nCallboard-Stale: 9", r#"{"keys":[]}"#),
        (&second, "a", "200 OK\r\nETag: b", r#"{"keys":[]}"#),
        (&second, "b", "204 No Content\r\nCallboard-Stale: 3", ""),
        (&first, "b", "204 No Content", ""),
    ] {
        let request = member.next();
        let line = request.line();
        assert!(line.ends_with(&format!("&etag={tag}&max_stale=24h")), "{line}");
        request.respond(status, body);
    }
}
