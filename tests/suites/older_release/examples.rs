//! The example watchers follow members that reject a parameter: `tag` (0.6.0) or `watcher` (0.7.0).

use std::os::unix::process::CommandExt as _;

use test_support::{
    examples::{FILES, program},
    http::Request,
    process::{Process, WAIT},
    server::Server,
};

use super::older_release;

fn assert_follows(file: &str, release: &str, name: Option<&str>) {
    let mut server = Server::prepare(&[]);
    server.set_binary(&older_release(release));
    let server = server.started();
    let mut command = program(file);
    command.args([&format!("http://{}", server.client_addr()), "/app/"]);
    command.envs(name.map(|name| ("CALLBOARD_WATCHER", name)));
    let watcher = Process::spawn_piped(command.process_group(0));
    for value in ["1", "2", "3"] {
        server.client().send(&Request::new("PUT", "/kv/app/k").body(value)).unwrap();
        let line = watcher.next_line(WAIT);
        assert_eq!(line, Some(format!("put /app/k \"{value}\"")), "{file}");
    }
}

#[test]
fn the_watchers_follow_a_member_without_the_tag_parameter() {
    for file in ["watch.sh", "watch.py", "watch.mjs"] {
        assert_follows(file, "0.6.0", None);
    }
}

#[test]
fn named_watchers_follow_a_member_without_the_watcher_parameter() {
    for file in FILES {
        assert_follows(file, "0.7.0", Some("web-1"));
    }
}
