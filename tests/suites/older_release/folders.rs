//! The folder commands with a member that reports the TTLs of directories only through the v2 API.

use std::{fs, process::Command};

use test_support::{gate, server::Server};

use super::{CURRENT, older_release};

#[test]
fn keys_are_deleted_only_after_their_directories_have_been_read() {
    let mut server = Server::prepare(&[]);
    server.set_binary(&older_release("0.4.0"));
    let server = server.started();
    let mut client = server.client();
    client.put("/app/ttl", &[("dir", "true"), ("ttl", "600")]).unwrap();
    let keys = ["/app/ttl/a", "/app/plain/b"];
    for key in keys {
        client.put(key, &[("value", "x")]).unwrap();
    }
    fs::write(server.dir().join("app.yaml"), "mode: a").unwrap();
    let stalled = gate::start(server.client_addr().to_string(), |it| it.starts_with(b"GET /v2/"));
    for (endpoint, message, statuses) in [
        (stalled, "cannot read the directory /app", [200, 200]),
        (server.endpoint(), "in a directory with a TTL: 1", [200, 404]),
    ] {
        let mut apply = Command::new(CURRENT);
        apply.args(["apply", "app.yaml", "/app/", "--prune", "--endpoints", &endpoint]);
        let output = apply.env_clear().current_dir(server.dir()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
        let status = |key| server.client().get(&format!("/kv{key}")).unwrap().status();
        assert_eq!(keys.map(status), statuses);
    }
}
