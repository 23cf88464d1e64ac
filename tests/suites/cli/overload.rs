//! Long-running commands outlast a member that rejects their requests for a while.

use std::{fs, net::SocketAddr};

use test_support::{
    http::{Client, Request},
    process::Process,
    server::Server,
};

use crate::harness::{command, eventually, run};

#[test]
fn long_running_commands_retry_a_throttled_login() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for line in ["put /app/a 1", "user add root:pw", "user grant-role root root", "auth enable"] {
        assert_eq!(run(&server, &line.split(' ').collect::<Vec<_>>()).status, 0);
    }
    fs::write(server.dir().join("a.j2"), r#"{{ key("/app/a") }}"#).unwrap();
    // Each wrong password beyond ten doubles the time for which logins from here are rejected.
    let mut client = Client::new(server.endpoint().parse::<SocketAddr>().unwrap());
    for guess in 0..12 {
        let body = format!(r#"{{"name":"root","password":"{guess}"}}"#);
        let login = Request::new("POST", "/v3/auth/authenticate").body(body);
        eventually(|| match client.send(&login).unwrap().status() {
            429 => Err("throttled"),
            _ => Ok(()),
        });
    }
    let commands = [
        ("watch /app/a --rev=2", "/app/a"),
        ("lock /lock echo locked", "locked"),
        ("elect /election first", "first"),
        ("run /app/ -- echo started", "started"),
        ("render a.j2 a.txt", "wrote"),
        ("register web 10.0.0.1:80", "registered"),
    ];
    let running = commands.map(|(line, expected)| {
        let log = server.dir().join(format!("{}.log", &line[..3]));
        let arguments: Vec<&str> = ["--user=root:pw"].into_iter().chain(line.split(' ')).collect();
        (Process::spawn_logged(&mut command(&server, &arguments), log), expected)
    });
    for (process, expected) in &running {
        eventually(|| match process.log() {
            text if text.contains(expected) => Ok(()),
            text => Err((expected, text)),
        });
    }
}
