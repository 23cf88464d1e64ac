//! What a member tells systemd, and an administrator whose unit lacks a capability.

use std::{
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    process::Command,
};

use test_support::{
    http::TIMEOUT,
    server::{Server, free_addrs},
};

#[test]
fn readiness_is_sent_to_both_kinds_of_sockets() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify").display().to_string();
    for (variable, address) in [
        (path.clone(), SocketAddr::from_pathname(&path)),
        (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
    ] {
        let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let receive = || {
            let mut buffer = [0; 64];
            let length = socket.recv(&mut buffer).expect(&variable);
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        let mut server = Server::prepare(&[]);
        server.spawn_with_variables(&[("NOTIFY_SOCKET", variable.clone())]);
        assert_eq!(receive(), "READY=1\n");
        server.terminate();
        assert_eq!(receive(), "STOPPING=1\n");
    }
}

#[test]
fn a_privileged_port_names_the_capability() {
    let (dir, [client, peer]) = (tempfile::tempdir().unwrap(), free_addrs());
    // In a new network namespace, low ports are privileged whatever this machine's setting is.
    let script = format!(
        "exec setpriv --bounding-set=-net_bind_service \"$0\" serve --listen-dns=0.0.0.0:53 \
         --listen-client-urls=http://0.0.0.0:{} --advertise-client-urls=http://{client} \
         --listen-peer-urls=http://0.0.0.0:{}",
        client.port(),
        peer.port()
    );
    let mut command = Command::new("unshare");
    command.args([
        "--map-root-user",
        "--net",
        "sh",
        "-c",
        &script,
        env!("CARGO_BIN_EXE_callboard"),
    ]);
    let output = command.current_dir(&dir).output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(log.contains("listen-dns") && log.contains("CAP_NET_BIND_SERVICE"), "{log}");
}
