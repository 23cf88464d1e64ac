//! Runs the `etcd-client` crate against a real server. The calls are in a separate program
//! (tests/etcd-client) because the crate needs protoc to build: a small replacement for protoc is
//! built first. The program also passes against etcd 3.5.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::server::Server;

/// Builds a program of tests/etcd-client and returns its path.
fn build(program: &str, protoc: Option<&Path>) -> PathBuf {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let mut cargo = Command::new(env!("CARGO"));
    // The selection gives libraries the features that they have in `cargo test --workspace`, which
    // has built them.
    cargo.args(["build", "--quiet", "--locked", "--workspace", "--bin", program]);
    cargo.arg("--target-dir").arg(target);
    if let Some(protoc) = protoc {
        cargo.args(["--features", "etcd-client"]).env("PROTOC", protoc);
    }
    let built = cargo.output().unwrap();
    assert!(built.status.success(), "{program}: {}", String::from_utf8_lossy(&built.stderr));
    target.join("debug").join(program)
}

#[test]
fn the_etcd_client_crate_works() {
    let protoc = build("protoc-replacement", None);
    let client = build("etcd-client-calls", Some(&protoc));
    let server = Server::start(&[]);
    let output = Command::new(client).arg(server.client_addr().to_string()).output().unwrap();
    assert!(
        output.status.success(),
        "{}\n{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
