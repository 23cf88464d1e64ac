//! The listeners of a real process: Unix sockets for clients and peers, http and https on one port,
//! ephemeral ports, and the logging of rejected connections.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::{
        fs::{FileTypeExt as _, PermissionsExt as _},
        net::UnixStream,
    },
    path::{Path, PathBuf},
};

use callboard::tls::{FileSetting, TlsConfig, client_config};
use rustls::pki_types::ServerName;
use test_support::{
    certs::{self, TestCa, VALID},
    clock::poll,
    cluster::SETTLE,
    http::{Client, Request},
    server::{Server, free_addrs},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;

/// Prepares a member that also listens on two Unix sockets, one of them with TLS.
fn prepare_member(dir: &Path, flags: &[&str]) -> Server {
    let [client, peer] = free_addrs();
    let (plain, secure) = (plain_socket(dir), tls_socket(dir));
    let (plain, secure) = (plain.display(), secure.display());
    let urls = format!("--listen-client-urls=http://{client},unix://{plain},unixs://{secure}");
    Server::at([client, peer]).alone().with([&urls, "--auto-tls"]).with(flags)
}

fn plain_socket(dir: &Path) -> PathBuf {
    dir.join("plain.sock")
}

fn tls_socket(dir: &Path) -> PathBuf {
    dir.join("secure.sock")
}

fn temporary_dir() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap()
}

const PUT: &[u8] = b"PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
    Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 7\r\n\r\nvalue=1";
const GET: &[u8] = b"GET /v2/keys/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";

fn send(path: &Path, request: &[u8]) -> String {
    let mut stream = UnixStream::connect(path).unwrap();
    stream.write_all(request).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Opens HTTP/2 and checks that the server's first frame is SETTINGS.
fn assert_http2(mut stream: impl Read + Write) {
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    let mut head = [0; 9];
    stream.read_exact(&mut head).unwrap();
    assert_eq!(head[3], 4, "a SETTINGS frame");
}

async fn send_with_tls(server: &Server, path: &Path, request: &[u8]) -> String {
    let file = server.data_dir().join("fixtures/client/cert.pem");
    let ca_file = Some(FileSetting { name: "ca", path: file });
    let config = client_config(&TlsConfig { ca_file, ..TlsConfig::default() }, &[b"http/1.1"]);
    let unix = tokio::net::UnixStream::connect(path).await.unwrap();
    let host = ServerName::try_from("localhost").unwrap();
    let mut stream = TlsConnector::from(config.unwrap()).connect(host, unix).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut response = Vec::new();
    _ = stream.read_to_end(&mut response).await; // it may close without close_notify
    String::from_utf8(response).unwrap()
}

async fn check_sockets(flags: &[&str]) {
    let dir = temporary_dir();
    let mut server = prepare_member(dir.path(), flags);
    server.spawn();
    server.wait_ready();
    for path in [plain_socket(dir.path()), tls_socket(dir.path())] {
        let file = fs::symlink_metadata(&path).unwrap();
        assert!(file.file_type().is_socket());
        assert_eq!(file.permissions().mode() & 0o777, 0o660);
    }
    let response = send(&plain_socket(dir.path()), PUT);
    assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
    assert_http2(UnixStream::connect(plain_socket(dir.path())).unwrap());
    let response = send_with_tls(&server, &tls_socket(dir.path()), GET).await;
    assert!(
        response.starts_with("HTTP/1.1 200 ") && response.contains(r#""value":"1""#),
        "{response}"
    );
    let mut wrong = UnixStream::connect(tls_socket(dir.path())).unwrap();
    wrong.write_all(GET).unwrap();
    let mut response = Vec::new();
    _ = wrong.read_to_end(&mut response);
    assert!(response.starts_with(b"HTTP/1.0 400 "), "plain text at a TLS socket");

    server.kill();
    assert!(plain_socket(dir.path()).exists(), "a killed server leaves its socket");
    server.spawn();
    server.wait_ready();
    assert!(send(&plain_socket(dir.path()), GET).starts_with("HTTP/1.1 200 "));
    assert!(server.terminate().success());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "a graceful shutdown removes them");
}

#[tokio::test]
async fn unix_sockets_work_with_one_http_worker() {
    check_sockets(&["--http-workers=1"]).await;
}

#[tokio::test]
async fn unix_sockets_work_with_several_http_workers() {
    check_sockets(&["--http-workers=2"]).await;
}

#[test]
fn a_file_at_the_sockets_path_is_not_overwritten() {
    let dir = temporary_dir();
    fs::write(plain_socket(dir.path()), "foreign file").unwrap();
    let mut server = prepare_member(dir.path(), &[]);
    server.spawn();
    assert_eq!(server.wait_exit().code(), Some(1));
    assert!(server.log().contains("the file exists and is not a socket"), "{}", server.log());
    assert_eq!(fs::read(plain_socket(dir.path())).unwrap(), b"foreign file");
}

/// Writes a certificate for the server and returns the flags that use it on both ports.
fn write_certificate(dir: &Path) -> Vec<String> {
    let ca = TestCa::new("ours");
    certs::write_file(dir, "ca.crt", &ca.pem);
    ca.sign(dir, "n", VALID);
    let path = |name: &str| dir.join(name).display().to_string();
    let flag = |(name, file): (&str, &str)| format!("--{name}={}", path(file));
    let files = [("cert-file", "n.crt"), ("key-file", "n.key")];
    let peer_files = [("peer-cert-file", "n.crt"), ("peer-key-file", "n.key")];
    files.into_iter().chain(peer_files).map(flag).collect()
}

/// Sends `GET /version` in plain text and returns the response.
fn get_version(address: SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /version HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// One port may serve http and https, as during a migration to TLS.
#[test]
fn one_port_can_serve_http_and_https() {
    let dir = temporary_dir();
    let [grpc, http, probes, peers] = free_addrs();
    let both_urls =
        |address: SocketAddr| format!("http://{address},https://localhost:{}", address.port());
    for workers in [1, 2] {
        let server = Server::at([http, peers]).alone().with(write_certificate(dir.path())).with([
            format!("--listen-client-urls={}", both_urls(grpc)),
            format!("--listen-client-http-urls={}", both_urls(http)),
            format!("--listen-metrics-urls={}", both_urls(probes)),
            format!("--listen-peer-urls={}", both_urls(peers)),
            format!("--advertise-client-urls={}", both_urls(http)),
            format!("--http-workers={workers}"),
        ]);
        let server = server.started();
        let config = certs::client_tls_config(dir.path(), "ca", None);
        for address in [http, probes, peers] {
            let response = get_version(address);
            assert!(response.starts_with("HTTP/1.1 200 "), "{address}: {response}");
            assert_eq!(
                certs::send_request(&config, address, "GET", "/version", "").unwrap().0,
                200,
                "{address}"
            );
        }
        assert_http2(TcpStream::connect(grpc).unwrap());
        assert_http2(certs::connect(&config, grpc).unwrap());
        assert!(!server.log().contains("rejected a "), "{}", server.log());
    }
}

/// The log gives the reason for each rejected connection. A connection that closes without sending
/// data, such as a port check, is not logged.
#[test]
fn rejected_connections_are_logged() {
    let dir = temporary_dir();
    let [plain, secure, peers, secure_peers] = free_addrs();
    let server = Server::at([plain, peers]).alone().with(write_certificate(dir.path())).with([
        format!("--listen-client-urls=http://{plain},https://{secure}"),
        format!("--listen-peer-urls=http://{peers},https://{secure_peers}"),
    ]);
    let server = server.started();
    certs::write_file(dir.path(), "other.crt", &TestCa::new("other").pem);
    let (trusting, not_trusting) = (
        certs::client_tls_config(dir.path(), "ca", None),
        certs::client_tls_config(dir.path(), "other", None),
    );
    for address in [plain, secure, peers, secure_peers] {
        drop(TcpStream::connect(address).unwrap());
    }
    for (message, address, secure_at) in [
        ("rejected a client connection", plain, secure),
        ("rejected a peer connection", peers, secure_peers),
    ] {
        let response = get_version(secure_at);
        let expected =
            "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
        assert_eq!(response, expected, "{secure_at}");
        assert!(certs::connect(&trusting, address).is_err(), "TLS at an http port");
        assert!(
            certs::connect(&not_trusting, secure_at).is_err(),
            "a client that does not trust the certificate"
        );
        for reason in [
            "received a plaintext request on an https port",
            "received a TLS handshake on an http port",
            "no TLS handshake: remote error: tls: ",
        ] {
            let find_line = || {
                let log = server.log();
                let line =
                    log.lines().find(|line| line.contains(message) && line.contains(reason))?;
                Some(line.to_owned())
            };
            let line = poll(SETTLE, find_line).unwrap_or_else(|| panic!("{message}: {reason}"));
            assert!(line.contains("127.0.0.1:"), "{line}");
        }
    }
    let log = server.log();
    assert_eq!(log.matches("rejected a ").count(), 6, "{log}");
}

/// Each added member receives the data that was written before it joined.
#[test]
fn members_can_communicate_over_unix_sockets() {
    let dir = temporary_dir();
    let clients: [SocketAddr; 3] = free_addrs();
    let schemes = ["unix", "unixs", "unix"];
    let url = |n: usize| format!("{}://{}", schemes[n], dir.path().join(format!("m{n}")).display());
    let start = |n: usize, state: &str| {
        let cluster = (0..=n).map(|n| format!("n{n}={}", url(n))).collect::<Vec<_>>();
        let server = Server::at([clients[n]; 2]).with([
            format!("--name=n{n}"),
            format!("--listen-peer-urls={}", url(n)),
            format!("--initial-advertise-peer-urls={}", url(n)),
            format!("--initial-cluster={}", cluster.join(",")),
            format!("--initial-cluster-state={state}"),
            "--peer-auto-tls".to_owned(),
        ]);
        server.started()
    };
    let mut members = vec![start(0, "new")];
    for n in 1..3 {
        let put = poll(SETTLE, || {
            let response = Client::new(clients[0]).put("/before", &[("value", &n.to_string())]);
            response.ok().filter(|response| matches!(response.status(), 200 | 201))
        });
        assert!(put.is_some());
        let added = poll(SETTLE, || {
            let request = Request::new("POST", "/v2/members")
                .header("Content-Type", "application/json")
                .body(format!(r#"{{"peerURLs":["{}"]}}"#, url(n).replacen("unix", "UNIX", 1)));
            Client::new(clients[0]).send(&request).ok().filter(|response| response.status() == 201)
        });
        assert!(added.is_some(), "{}", members[0].log());
        members.push(start(n, "existing"));
        let found = poll(SETTLE, || {
            let response = Client::new(clients[n]).get("/v2/keys/before").ok()?;
            response.text().contains(&format!(r#""value":"{n}""#)).then_some(())
        });
        assert!(found.is_some(), "{}", members[n].log());
    }
    assert!(members[1].terminate().success());
    assert!(!dir.path().join("m1").exists(), "a graceful shutdown removes its socket");
}

/// With port 0, both schemes share one port, which appears in the advertised URLs.
#[test]
fn port_zero_lets_the_system_choose() {
    let dir = temporary_dir();
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut server = Server::at([any_port; 2]).with(write_certificate(dir.path())).with([
        "--listen-client-urls=http://127.0.0.1:0,https://127.0.0.1:0",
        "--listen-peer-urls=HTTP://0.0.0.0:0",
        "--initial-advertise-peer-urls=http://localhost:0",
        "--initial-cluster=default=http://localhost:0",
    ]);
    server.spawn();
    let port = |log: &str, message: &str| -> Option<u16> {
        let line = log.lines().find(|line| line.contains(message))?;
        let (_, address) = line.split_once(r#""address":""#)?;
        address.split('"').next()?.rsplit(':').next()?.parse().ok()
    };
    let found = poll(SETTLE, || {
        let log = server.log();
        Some((port(&log, "serving HTTP")?, port(&log, "serving peers")?))
    });
    let (client, peer) = found.unwrap_or_else(|| panic!("{}", server.log()));
    let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let config = certs::client_tls_config(dir.path(), "ca", None);
    assert_eq!(
        certs::send_request(&config, address(client), "GET", "/version", "").unwrap().0,
        200
    );
    assert!(get_version(address(peer)).starts_with("HTTP/1.1 200 "));
    let members = Client::new(address(client)).get("/v2/members").unwrap().text();
    let urls = [format!("http://127.0.0.1:{client}"), format!("http://localhost:{peer}")];
    assert!(urls.iter().all(|url| members.contains(url)), "{urls:?}: {members}");
}
