//! A Consul server, and the requests for its blocking queries, which are its long polls.

use std::{
    env,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::json;
use tempfile::TempDir;
use test_support::process::{Process, WAIT, free_addr};

use super::VALUE_BYTES;
use crate::support::{http::Connection, server};

/// The Consul binary.
pub struct Consul {
    /// The name in the tables.
    pub name: String,
    path: PathBuf,
    /// Consul 1.14 and later listen on this port by default, and earlier versions reject the option.
    has_grpc_tls_port: bool,
}

/// A running Consul server. Dropping it kills the process and removes its directory.
pub struct Agent {
    pub address: SocketAddr,
    pub process: Process,
    _directory: TempDir,
}

impl Consul {
    /// Returns the binary in `$CONSUL` or on `$PATH`, if it can be run.
    pub fn find() -> Option<Consul> {
        let path = PathBuf::from(env::var_os("CONSUL").unwrap_or_else(|| "consul".into()));
        let text = String::from_utf8(command(&path).arg("version").output().ok()?.stdout).ok()?;
        let version = text.lines().find_map(|line| line.strip_prefix("Consul "))?;
        let version = version.trim_start_matches('v');
        let has_grpc_tls_port =
            version.split('.').map_while(|part| part.parse::<u32>().ok()).ge([1, 14]);
        Some(Consul { name: format!("Consul {version}"), path, has_grpc_tls_port })
    }

    /// Starts a single server with an empty directory below `parent`, and waits until it is the
    /// leader.
    pub fn start(&self, parent: &Path) -> Agent {
        let (directory, address) = (TempDir::new_in(parent).expect("a directory"), free_addr());
        let mut config = json!({
            "node_name": "bench",
            "bootstrap_expect": 1,
            "data_dir": directory.path().join("data"),
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "ports": {
                "http": address.port(),
                "server": free_addr().port(),
                "serf_lan": free_addr().port(),
                "serf_wan": -1,
                "dns": -1,
                "grpc": -1,
            },
            "connect": { "enabled": false },
            "disable_update_check": true,
            // All clients have the same address, and the default is 200.
            "limits": { "http_max_conns_per_client": 2000 },
            // Consul's recommendation for production. It shortens the first election.
            "performance": { "raft_multiplier": 1 },
            "log_level": "error",
        });
        if self.has_grpc_tls_port {
            config["ports"]["grpc_tls"] = json!(-1);
        }
        let file = directory.path().join("config.json");
        std::fs::write(&file, config.to_string()).expect("the configuration is written");
        let mut process = Process::spawn_logged(
            command(&self.path).args(["agent", "-server", "-config-file"]).arg(file),
            directory.path().join("log"),
        );
        process.wait_until("the leader", WAIT, || {
            server::get(address, "/v1/catalog/nodes?consistent")
                .is_some_and(|response| response.contains("\"Node\":\"bench\""))
        });
        Agent { address, process, _directory: directory }
    }
}

/// Returns a command for Consul that does not check for updates.
fn command(path: &Path) -> Command {
    let mut command = Command::new(path);
    command.env("CHECKPOINT_DISABLE", "1");
    command
}

/// A request that gets the key at `path` once its `ModifyIndex` exceeds `index`.
pub fn get_after(path: &str, index: u64) -> Vec<u8> {
    format!("GET /v1/kv{path}?index={index} HTTP/1.1\r\nHost: localhost\r\n\r\n").into_bytes()
}

/// Sets the key at `path`, and returns its `ModifyIndex`.
///
/// Consul ignores a write that changes nothing, and its indexes have gaps. The key's flags
/// therefore hold its `previous` index, which also shows that a poll has missed no write.
pub async fn set(connection: &mut Connection, path: &str, previous: u64) -> u64 {
    let request = format!(
        "PUT /v1/kv{path}?flags={previous} HTTP/1.1\r\nHost: localhost\r\n\
         Content-Length: {VALUE_BYTES}\r\n\r\n{}",
        "v".repeat(VALUE_BYTES)
    );
    let response = connection.call(request.as_bytes()).await.expect("a response");
    assert_eq!(response.status, 200, "{}", connection.body_of(&response).escape_ascii());
    connection.send(&get_after(path, previous)).await.expect("an open connection");
    receive(connection, path, previous).await
}

/// Reads a response, and checks that it has the write that follows the index `previous`. Returns
/// the key's `ModifyIndex`.
pub async fn receive(connection: &mut Connection, path: &str, previous: u64) -> u64 {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Entry<'a> {
        key: &'a str,
        value: &'a str,
        flags: u64,
        modify_index: u64,
    }
    static VALUE: LazyLock<String> = LazyLock::new(|| STANDARD.encode([b'v'; VALUE_BYTES]));

    let response = connection.read_response().await.expect("a response");
    let body = connection.body_of(&response);
    let [entry]: [Entry; 1] = serde_json::from_slice(body)
        .unwrap_or_else(|_| panic!("status {}: {}", response.status, body.escape_ascii()));
    assert_eq!((entry.key, entry.value, entry.flags), (&path[1..], VALUE.as_str(), previous));
    entry.modify_index
}
