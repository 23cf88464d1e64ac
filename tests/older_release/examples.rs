//! The watchers in `examples/` work with a release that rejects `limit` in a poll.

use std::{os::unix::process::CommandExt as _, process::Command};

use test_support::{
    process::{Process, WAIT},
    programs::require,
    server::Server,
};

use super::{commands::expect, older_release};

#[test]
fn the_watchers_follow_a_release_without_batches() {
    let mut server = Server::prepare(&[]);
    server.set_binary(&older_release("0.5.0"));
    let server = server.started();
    let url = format!("http://{}", server.client_addr());
    for (program, file) in [("bash", "watch.sh"), ("python3", "watch.py"), ("node", "watch.mjs")] {
        let mut command = Command::new(require(program));
        command.args([&format!("examples/{file}"), &url, &format!("/{file}/")]);
        let watcher = Process::spawn_piped(command.env("no_proxy", "*").process_group(0));
        for value in 1..=3 {
            expect(&server, &format!("put /{file}/k {value}"), "OK");
            assert_eq!(watcher.next_line(WAIT), Some(format!("put /{file}/k \"{value}\"")));
        }
    }
}
