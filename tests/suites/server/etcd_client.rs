//! Runs the `etcd-client` crate against a real server. The calls are in a separate program
//! (tests/crates/etcd-client) because the crate needs protoc to build. The program also passes against
//! etcd 3.5.

use std::process::Command;

use test_support::{programs::require_built, server::Server};

#[test]
fn the_etcd_client_crate_works() {
    let client = require_built("etcd-client", "debug/etcd-client-calls");
    let server = Server::start(&[]);
    let output = Command::new(client).arg(server.client_addr().to_string()).output().unwrap();
    assert!(
        output.status.success(),
        "{}\n{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
