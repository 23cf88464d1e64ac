//! Service discovery: the `/services` routes, DNS, and the programs that consume them.

mod consumers;
mod deploy;
mod dns;
mod drains;
mod forwarders;
mod partitions;
pub mod programs;
mod routes;

use std::net::SocketAddr;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::Value;
use test_support::{
    http::{Client, Request, Response},
    process::free_addr,
    programs::callboard_command,
    server::Server,
};

/// Starts a member with DNS enabled. Returns it and its DNS address.
fn start_with_dns(flags: &[&str]) -> (Server, SocketAddr) {
    let dns = free_addr();
    let listen = format!("--listen-dns={dns}");
    // Host names of instances must not be sent to the machine's name servers.
    let resolvers = format!("--dns-resolvers={}", free_addr());
    (Server::start(&[&[listen.as_str(), &resolvers], flags].concat()), dns)
}

fn send(server: &Server, request: &Request) -> Response {
    Client::new(server.client_addr()).send(request).unwrap()
}

fn get(server: &Server, target: &str) -> Response {
    send(server, &Request::new("GET", target))
}

fn json(response: &Response) -> Value {
    assert_eq!(response.status(), 200, "{}", response.text());
    serde_json::from_slice(&response.body).unwrap()
}

/// Writes the key `/services/{instance}`.
fn register(server: &Server, instance: &str, value: &str) {
    let response =
        send(server, &Request::new("PUT", &format!("/kv/services/{instance}")).body(value));
    assert!(matches!(response.status(), 200 | 201), "{}", response.text());
}

/// Registers the instances `{name}/N`, at `127.1.0.N:80` and so on.
fn register_many(server: &Server, name: &str, count: usize) {
    let puts = (0..count).map(|n| {
        let key = BASE64_STANDARD.encode(format!("/services/{name}/{n}"));
        let value = BASE64_STANDARD.encode(format!("127.1.{}.{}:80", n / 250, n % 250 + 1));
        serde_json::json!({"requestPut": {"key": key, "value": value}})
    });
    for puts in puts.collect::<Vec<_>>().chunks(100) {
        let txn = Request::new("POST", "/v3/kv/txn")
            .body(serde_json::json!({"success": puts}).to_string());
        assert_eq!(send(server, &txn).status(), 200);
    }
}

/// Returns the value of a metric, given with its labels.
fn metric(server: &Server, name: &str) -> u64 {
    let page = get(server, "/metrics").text();
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("{name} is missing")).parse().unwrap()
}

/// Runs a client command, whose arguments are separated by spaces. Returns whether it succeeded,
/// and its output.
fn try_command(server: &Server, arguments: &str) -> (bool, String) {
    let output = callboard_command()
        .arg(format!("--endpoints=http://{}", server.client_addr()))
        .args(["--command-timeout=30s", "--dial-timeout=30s"])
        .args(arguments.split(' '))
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

fn command(server: &Server, arguments: &str) {
    let (is_success, output) = try_command(server, arguments);
    assert!(is_success, "{arguments}: {output}");
}

/// Enables authentication, with the users `root:root` and `ann:ann`. Ann may read only `web`.
fn enable_auth(server: &Server) {
    for arguments in [
        "user add root:root",
        "user grant-role root root",
        "user add ann:ann",
        "role add readers",
        "role grant-permission readers read /services/web/ --prefix",
        "user grant-role ann readers",
        "auth enable",
    ] {
        command(server, arguments);
    }
}
