//! Other connections by https: discovery, directly or through an HTTP proxy, and `callboard proxy`.

use std::{
    io::{Read as _, Write as _, copy},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use test_support::{
    certs::{self, CertificateSpec, TestCa, VALID},
    clock::poll,
    cluster::SETTLE,
    http::Client,
    process::Process,
    programs::callboard_command,
    server::{Server, free_addrs},
};

/// Starts a single member whose client port uses TLS, and requires certificates with
/// `--client-cert-auth`. Returns it with its https and http addresses.
fn start_member(dir: &Path, flags: &[&str]) -> (Server, SocketAddr, SocketAddr) {
    let [clients, plain, peer] = free_addrs();
    let path = |name: &str| dir.join(name).display().to_string();
    let server = Server::at([plain, peer]).with([
        format!("--listen-client-urls=https://{clients},http://{plain}"),
        format!("--advertise-client-urls=https://{clients}"),
        format!("--listen-peer-urls=https://{peer}"),
        format!("--initial-advertise-peer-urls=https://{peer}"),
        format!("--cert-file={}", path("server.crt")),
        format!("--key-file={}", path("server.key")),
        format!("--peer-cert-file={}", path("server.crt")),
        format!("--peer-key-file={}", path("server.key")),
        format!("--peer-trusted-ca-file={}", path("ca.crt")),
    ]);
    let requires_certificates = flags.contains(&"--client-cert-auth");
    let authority = requires_certificates.then(|| format!("--trusted-ca-file={}", path("ca.crt")));
    (server.alone().with(authority).with(flags).started(), clients, plain)
}

fn make_certificates() -> (tempfile::TempDir, TestCa) {
    let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
    let authority = TestCa::new("members");
    certs::write_file(dir.path(), "ca.crt", &authority.pem);
    authority.sign(dir.path(), "server", VALID);
    authority.sign(dir.path(), "client", CertificateSpec { name: "client", ..VALID });
    (dir, authority)
}

/// Starts an HTTP proxy that only supports CONNECT, and counts the connections.
fn connect_proxy(count: &Arc<AtomicUsize>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let count = Arc::clone(count);
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let count = Arc::clone(&count);
            thread::spawn(move || {
                let mut head = Vec::new();
                let mut byte = [0];
                while !head.ends_with(b"\r\n\r\n") && client.read(&mut byte).unwrap_or(0) == 1 {
                    head.push(byte[0]);
                }
                let head = String::from_utf8_lossy(&head).into_owned();
                let Some(target) = head.strip_prefix("CONNECT ") else { return };
                let target = target.split(' ').next().unwrap_or_default();
                let Ok(server) = TcpStream::connect(target) else { return };
                count.fetch_add(1, Ordering::Relaxed);
                _ = client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n");
                let mut reverse = (server.try_clone().unwrap(), client.try_clone().unwrap());
                thread::spawn(move || _ = copy(&mut reverse.0, &mut reverse.1));
                let mut server = server;
                _ = copy(&mut client, &mut server);
            });
        }
    });
    address
}

#[test]
fn discovery_works_over_https() {
    let (dir, _) = make_certificates();
    let (_server, clients, plain) = start_member(dir.path(), &[]);
    let mut client = Client::new(plain);
    let size = "/_etcd/registry/T/_config/size";
    assert_eq!(client.put(size, &[("value", "1")]).unwrap().status(), 201);
    assert_eq!(
        client.put("/_etcd/registry/T2/_config/size", &[("value", "1")]).unwrap().status(),
        201
    );
    let path = |name: &str| dir.path().join(name).display().to_string();
    let proxied = Arc::new(AtomicUsize::new(0));
    let proxy = connect_proxy(&proxied);
    let url = |token: &str| format!("--discovery=https://{clients}/v2/keys/_etcd/registry/{token}");
    let variants: [Vec<String>; 3] = [
        vec![url("T")],
        vec![url("T2"), format!("--discovery-proxy=http://{proxy}")],
        vec![
            "--discovery-token=T3".to_owned(),
            format!("--discovery-endpoints=https://{clients}"),
            format!("--discovery-cacert={}", path("ca.crt")),
        ],
    ];
    // The same key through the v3 API.
    let put = r#"{"key":"L19ldGNkL3JlZ2lzdHJ5L1QzL19jb25maWcvc2l6ZQ==","value":"MQ=="}"#;
    let config = certs::client_tls_config(dir.path(), "ca", None);
    assert_eq!(certs::send_request(&config, clients, "POST", "/v3/kv/put", put).unwrap().0, 200);
    for (n, variant) in variants.into_iter().enumerate() {
        let mut member = Server::named(&format!("m{n}")).with(variant);
        // The CA file counts as part of the system's trusted authorities.
        let ca = if n < 2 { path("ca.crt") } else { String::new() };
        member.spawn_with_variables(&[("SSL_CERT_FILE", ca)]);
        member.wait_ready();
    }
    assert!(proxied.load(Ordering::Relaxed) > 0, "a connection went through the proxy");
}

#[test]
fn ssl_cert_dir_adds_to_the_system_trust_store() {
    let (dir, _) = make_certificates();
    let (_server, clients, _) = start_member(dir.path(), &[]);
    for (dirs, is_trusted) in
        [(format!("missing:{}", dir.path().display()), true), (String::new(), false)]
    {
        let mut command = callboard_command();
        command.args(["get", "a", &format!("--endpoints=https://{clients}")]);
        let output = command.env("SSL_CERT_DIR", dirs).output().unwrap();
        assert_eq!(output.status.success(), is_trusted, "{output:?}");
    }
}

#[test]
fn the_proxy_uses_tls_on_both_sides() {
    let (dir, _) = make_certificates();
    let (server, clients, _) = start_member(dir.path(), &["--client-cert-auth"]);
    let path = |name: &str| dir.path().join(name).display().to_string();
    let [by_endpoints, by_peers] = free_addrs();
    let tls = |prefix: &str| {
        [
            format!("--{prefix}cert-file={}", path("server.crt")),
            format!("--{prefix}key-file={}", path("server.key")),
            format!("--{prefix}trusted-ca-file={}", path("ca.crt")),
        ]
    };
    let start = |flags: Vec<String>| {
        let args: Vec<&str> = flags.iter().map(String::as_str).collect();
        Process::callboard(dir.path(), &args)
    };
    let mut flags = vec![
        "proxy".to_owned(),
        format!("--endpoints=https://{clients}"),
        format!("--listen-client-urls=https://{by_endpoints}"),
    ];
    flags.extend(tls(""));
    let mut first = start(flags);
    let mut flags = vec![
        "serve".to_owned(),
        "--proxy=on".to_owned(),
        format!("--data-dir={}", path("proxy")),
        format!("--initial-cluster=default=https://{}", server.peer_addr()),
        format!("--listen-client-urls=https://{by_peers}"),
    ];
    flags.extend(tls("").into_iter().chain(tls("peer-")));
    let mut second = start(flags);
    first.wait_listening(by_endpoints);
    second.wait_listening(by_peers);
    let config = certs::client_tls_config(dir.path(), "ca", None);
    let with_certificate = certs::client_tls_config(dir.path(), "ca", Some("client"));
    for address in [by_endpoints, by_peers] {
        let written = poll(SETTLE, || {
            let response =
                certs::send_request(&with_certificate, address, "PUT", "/v2/keys/k", "value=here");
            response.ok().filter(|(status, _)| matches!(status, 200 | 201))
        });
        assert!(written.is_some(), "by {address}");
    }
    // The proxy requires certificates, as the member does, and shows its own to the member.
    let response = certs::send_request(&config, by_endpoints, "GET", "/v2/keys/k", "");
    assert!(response.is_err(), "without a certificate: {response:?}");
    let response = certs::send_request(&config, clients, "GET", "/v2/keys/k", "");
    assert!(response.is_err(), "without a certificate: {response:?}");
    // A proxy that admits clients without a certificate does not lend them its own.
    let [open] = free_addrs();
    let mut flags = vec![
        "proxy".to_owned(),
        format!("--endpoints=https://{clients}"),
        format!("--listen-client-urls=https://{open}"),
        "--client-cert-optional".to_owned(),
    ];
    flags.extend(tls(""));
    let mut third = start(flags);
    third.wait_listening(open);
    assert_eq!(certs::send_request(&config, open, "GET", "/v2/keys/k", "").unwrap().0, 503);
    drop(server);
}
