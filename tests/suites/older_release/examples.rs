//! The example watchers send their tag in a header if a member rejects the parameter `tag`.

use std::{os::unix::process::CommandExt as _, path, process::Command};

use test_support::{
    http::Request,
    process::{Process, WAIT},
    server::Server,
};

use super::older_release;

#[test]
fn the_watchers_follow_a_member_without_the_tag_parameter() {
    for file in ["watch.sh", "watch.py", "watch.mjs"] {
        let mut server = Server::prepare(&[]);
        server.set_binary(&older_release("0.6.0"));
        let server = server.started();
        let mut command = Command::new(path::absolute(format!("examples/{file}")).unwrap());
        command.args([&format!("http://{}", server.client_addr()), "/app/"]);
        let watcher = Process::spawn_piped(command.env("no_proxy", "*").process_group(0));
        for value in ["1", "2", "3"] {
            server.client().send(&Request::new("PUT", "/kv/app/k").body(value)).unwrap();
            let line = watcher.next_line(WAIT);
            assert_eq!(line, Some(format!("put /app/k \"{value}\"")), "{file}");
        }
    }
}
