//! Runs this build's client commands against a member of any release.

use std::process::Command;

use crate::{clock::poll, cluster::SETTLE, programs, server::Server};

/// Runs a client command, and returns all of its output.
pub fn run(server: &Server, line: &str) -> String {
    let mut command = Command::new(programs::callboard());
    command.env_clear().current_dir(server.dir()).env("CALLBOARD_ENDPOINTS", server.endpoint());
    let output = command.args(line.split_whitespace()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[track_caller]
pub fn expect(server: &Server, line: &str, expected: &str) {
    let output = run(server, line);
    assert!(output.contains(expected), "{line}: {output}");
}

/// Repeats a command whose output depends on timing.
#[track_caller]
pub fn wait_for(server: &Server, line: &str, expected: &str) {
    if poll(SETTLE, || run(server, line).contains(expected).then_some(())).is_none() {
        expect(server, line, expected);
    }
}

/// Restarts a member with this build.
pub fn upgrade(server: &mut Server) {
    server.set_binary(&programs::callboard());
    server.restart();
}
