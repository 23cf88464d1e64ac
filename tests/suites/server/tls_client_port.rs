//! TLS on the client port of a real process: mutual authentication, protocol mismatches, and
//! certificate reloading.

use std::{fs, io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use callboard::tls::{FileSetting, TlsConfig, client_config};
use futures_util::{FutureExt as _, future::join_all};
use rustix::process::Signal;
use rustls::{ClientConfig, ClientConnection, pki_types::ServerName};
use test_support::{
    certs::{CertificateSpec, TestCa, VALID, write_file},
    clock::poll,
    http::{Client, Request},
    programs::callboard_command,
    server::Server,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A server with an http and an https listener, and the directory of its certificates.
struct Fixture {
    dir: tempfile::TempDir,
    server: Server,
    tls: SocketAddr,
    plain: SocketAddr,
}

impl Fixture {
    fn new(ca: &TestCa, flags: &[&str]) -> Fixture {
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        write_file(dir.path(), "ca.crt", &ca.pem);
        ca.sign(dir.path(), "server", CertificateSpec { name: "server", ..VALID });
        let file =
            |setting: &str, name: &str| format!("--{setting}={}", dir.path().join(name).display());
        let files = [file("cert-file", "server.crt"), file("key-file", "server.key")];
        let requires_certificates = flags.contains(&"--client-cert-auth");
        let ca = requires_certificates.then(|| file("trusted-ca-file", "ca.crt"));
        let flags = flags.iter().map(ToString::to_string);
        Fixture::with_tls_flags(dir, files.into_iter().chain(ca).chain(flags).collect())
    }

    /// Starts a server with these TLS flags.
    fn with_tls_flags(dir: tempfile::TempDir, flags: Vec<String>) -> Fixture {
        let (server, tls) = Server::start_with_tls(flags);
        let plain = server.client_addr();
        Fixture { dir, server, tls, plain }
    }

    #[allow(clippy::unnecessary_wraps, reason = "the configuration needs an Option")]
    fn file(&self, name: &'static str, file: &str) -> Option<FileSetting> {
        Some(FileSetting { name, path: self.dir.path().join(file) })
    }

    /// Returns the TLS configuration of a client that trusts the CA and presents `certificate`, if
    /// any.
    fn client(&self, certificate: Option<&str>) -> Arc<ClientConfig> {
        let settings = TlsConfig {
            ca_file: self.file("ca", "ca.crt"),
            cert_file: certificate.and_then(|name| self.file("cert", &format!("{name}.crt"))),
            key_file: certificate.and_then(|name| self.file("key", &format!("{name}.key"))),
            ..TlsConfig::default()
        };
        client_config(&settings, &[b"http/1.1"]).unwrap()
    }

    async fn connect(&self, config: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
        let tcp = TcpStream::connect(self.tls).await?;
        let host = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(config).connect(host, tcp).await
    }

    /// Sends one request on a new connection and returns the status line.
    async fn health(&self, config: Arc<ClientConfig>) -> io::Result<String> {
        let mut stream = self.connect(config).await?;
        request_health(&mut stream).await
    }
}

async fn request_health(stream: &mut TlsStream<TcpStream>) -> io::Result<String> {
    stream.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
    let mut response = Vec::new();
    while !response.ends_with(b"}") {
        if stream.read_buf(&mut response).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let text = String::from_utf8_lossy(&response).into_owned();
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

#[tokio::test]
async fn each_port_accepts_only_its_protocol_and_valid_certificates() {
    let (ca, other_ca) = (TestCa::new("ours"), TestCa::new("theirs"));
    let fixture = Fixture::new(&ca, &["--client-cert-auth"]);
    let dir: PathBuf = fixture.dir.path().to_owned();
    ca.sign(&dir, "anna", CertificateSpec { name: "anna", ..VALID });
    other_ca.sign(&dir, "mallory", CertificateSpec { name: "mallory", ..VALID });
    let health_with = async |name| fixture.health(fixture.client(name)).await;
    assert_eq!(health_with(Some("anna")).await.unwrap(), "HTTP/1.1 200 OK");
    assert!(health_with(None).await.is_err(), "no certificate");
    assert!(health_with(Some("mallory")).await.is_err(), "signed by another CA");

    let mut plain = Client::new(fixture.plain);
    assert_eq!(plain.send(&Request::new("GET", "/health")).unwrap().status(), 200);
    let mut wrong = Client::new(fixture.tls);
    let failed = wrong.send(&Request::new("GET", "/health"));
    assert!(failed.is_ok_and(|response| response.status() == 400), "plain text at an https port");
    let tcp = TcpStream::connect(fixture.plain).await.unwrap();
    let host = ServerName::try_from("localhost").unwrap();
    let config = fixture.client(Some("anna"));
    let handshake = TlsConnector::from(config).connect(host, tcp);
    assert!(handshake.await.is_err(), "TLS at an http port");
    let health = health_with(Some("anna")).await;
    assert_eq!(health.unwrap(), "HTTP/1.1 200 OK", "the server survives the failed handshakes");
}

/// Runs `callboard cert` and returns its output.
fn cert(args: &[&str]) -> String {
    let output = callboard_command().arg("cert").args(args).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn the_cert_command_sets_up_mutual_tls() {
    let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
    let path = dir.path().display().to_string();
    cert(&["ca", "--dir", &path]);
    let hosts = "localhost,127.0.0.1";
    let printed = cert(&["member", "--dir", &path, "--name", "n1", "--host", hosts]);
    cert(&["client", "--dir", &path, "--name", "alice"]);
    let flags = printed.split_whitespace().filter(|word| word.starts_with("--"));
    let flags = flags.filter(|flag| !flag.starts_with("--peer-")); // these are from another CA
    let fixture = Fixture::with_tls_flags(dir, flags.map(str::to_owned).collect());

    let health_with = async |name| fixture.health(fixture.client(name)).await;
    assert_eq!(health_with(Some("client-alice")).await.unwrap(), "HTTP/1.1 200 OK");
    assert_eq!(
        health_with(Some("member-n1")).await.unwrap(),
        "HTTP/1.1 200 OK",
        "members are clients too"
    );
    assert!(health_with(None).await.is_err(), "no certificate");
    let other = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
    let other_path = other.path().display().to_string();
    cert(&["ca", "--dir", &other_path]);
    cert(&["client", "--dir", &other_path, "--name", "mallory"]);
    for file in ["client-mallory.crt", "client-mallory.key"] {
        fs::copy(other.path().join(file), fixture.dir.path().join(file)).unwrap();
    }
    assert!(health_with(Some("client-mallory")).await.is_err(), "signed by another CA");
}

#[tokio::test]
async fn certificates_are_reloaded_without_closing_connections() {
    let (before, after) = (TestCa::new("before"), TestCa::new("after"));
    let fixture = Fixture::new(&before, &[]);
    let mut kept = fixture.connect(fixture.client(None)).await.unwrap();
    assert_eq!(request_health(&mut kept).await.unwrap(), "HTTP/1.1 200 OK");

    // A broken file is ignored.
    write_file(fixture.dir.path(), "server.key", "no key");
    let count = |name: &str| {
        let mut client = Client::new(fixture.plain);
        let text = client.get("/metrics").unwrap().text();
        let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
        line.rsplit(' ').next().unwrap_or_default().parse::<u64>().unwrap_or_default()
    };
    let failed = || (count("callboard_tls_reload_failures_total") > 0).then_some(());
    poll(TIMEOUT, failed).expect("the failed reload is counted");
    assert_eq!(fixture.health(fixture.client(None)).await.unwrap(), "HTTP/1.1 200 OK");

    after.sign(fixture.dir.path(), "server", CertificateSpec { name: "server", ..VALID });
    write_file(fixture.dir.path(), "ca.crt", &after.pem);
    let reloaded = || (count("callboard_tls_reloads_total") > 0).then_some(());
    poll(TIMEOUT, reloaded).expect("the new files are loaded");
    let settings = TlsConfig { ca_file: fixture.file("ca", "ca.crt"), ..TlsConfig::default() };
    let config = client_config(&settings, &[b"http/1.1"]).unwrap();
    assert_eq!(fixture.health(config).await.unwrap(), "HTTP/1.1 200 OK");
    assert_eq!(
        request_health(&mut kept).await.unwrap(),
        "HTTP/1.1 200 OK",
        "open connections stay open"
    );
}

/// The common name of an accepted certificate is logged, and that of a rejected one is not.
#[tokio::test]
async fn the_audit_log_has_certificates_and_rejected_handshakes() {
    let (ca, other_ca) = (TestCa::new("ours"), TestCa::new("theirs"));
    let logs = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
    let path = logs.path().join("audit.log");
    let flag = format!("--audit-log={}", path.display());
    let fixture = Fixture::new(&ca, &["--client-cert-auth", &flag]);
    ca.sign(fixture.dir.path(), "anna", CertificateSpec { name: "anna", ..VALID });
    other_ca.sign(fixture.dir.path(), "mallory", CertificateSpec { name: "mallory", ..VALID });
    let wait_for_line = |parts: [&str; 2]| {
        poll(TIMEOUT, || {
            let text = fs::read_to_string(&path).unwrap();
            let line = text.lines().find(|line| parts.iter().all(|part| line.contains(part)));
            line.map(str::to_owned)
        })
        .unwrap_or_else(|| panic!("no {parts:?} in {}", fs::read_to_string(&path).unwrap()))
    };
    assert!(fixture.health(fixture.client(None)).await.is_err());
    wait_for_line([r#""op":"handshake""#, r#""result":"no certificate""#]);
    assert!(fixture.health(fixture.client(Some("mallory"))).await.is_err());
    let line = wait_for_line([r#""op":"handshake""#, r#""result":"bad certificate""#]);
    assert!(line.contains(r#""remote":"127.0.0.1:"#) && !line.contains("mallory"), "{line}");
    let mut stream = fixture.connect(fixture.client(Some("anna"))).await.unwrap();
    let put = "PUT /kv/key HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv";
    stream.write_all(put.as_bytes()).await.unwrap();
    wait_for_line([r#""certificate":"anna""#, r#""key":"/key""#]);
    let http2 = {
        let settings = client_config(
            &TlsConfig {
                ca_file: fixture.file("ca", "ca.crt"),
                cert_file: fixture.file("cert", "anna.crt"),
                key_file: fixture.file("key", "anna.key"),
                ..TlsConfig::default()
            },
            &[b"h2"],
        );
        fixture.connect(settings.unwrap()).await.unwrap()
    };
    let (mut requests, connection) = h2::client::handshake(http2).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::put("https://localhost/v2/keys/over-http2?value=1");
    let (response, _) = requests.send_request(request.body(()).unwrap(), true).unwrap();
    assert_eq!(response.await.unwrap().status(), 201);
    wait_for_line([r#""certificate":"anna""#, r#""key":"/over-http2""#]);

    // Without a password or token, the certificate's common name is the user.
    let mut http = Client::new(fixture.plain);
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name":"anna","options":{"no_password":true}}"#),
        ("/v3/auth/user/add", r#"{"name":"root","password":"x"}"#),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        let response = http.send(&Request::new("POST", path).body(body)).unwrap();
        assert_eq!(response.status(), 200, "{}", response.text());
    }
    let request = http::Request::put("https://localhost/v2/keys/as-anna?value=1");
    let (response, _) = requests.send_request(request.body(()).unwrap(), true).unwrap();
    assert_eq!(response.await.unwrap().status(), 401);
    wait_for_line([r#""user":"anna""#, r#""key":"/as-anna""#]);
}

/// Some clients send a TLS `close_notify`; others only close the TCP connection.
#[tokio::test]
async fn a_half_closed_tls_connection_gets_its_response() {
    const PUT: &[u8] = b"PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let ca = TestCa::new("ours");
    for flags in [&[][..], &["--tls-max-version=TLS1.2"]] {
        let fixture = Fixture::new(&ca, flags);
        for is_abrupt in [false, true] {
            let mut stream = fixture.connect(fixture.client(None)).await.unwrap();
            stream.write_all(PUT).await.unwrap();
            if is_abrupt {
                stream.get_mut().0.shutdown().await.unwrap();
            } else {
                stream.shutdown().await.unwrap();
            }
            let mut response = Vec::new();
            _ = stream.read_to_end(&mut response).await;
            let response = String::from_utf8_lossy(&response);
            assert!(response.starts_with("HTTP/1.1 20"), "{flags:?}, {is_abrupt}: {response:?}");
        }
    }
}

#[tokio::test]
async fn a_herd_costs_no_handshakes_for_clients_that_have_left() {
    const HERD: usize = 300;
    let fixture = Fixture::new(&TestCa::new("ca"), &["--http-workers=1"]);
    let config = fixture.client(None);
    fixture.server.signal(Signal::STOP);
    let (mut left, mut waiting) = (Vec::new(), Vec::new());
    for _ in 0..HERD {
        let (host, mut hello) = (ServerName::try_from("localhost").unwrap(), Vec::new());
        let mut session = ClientConnection::new(Arc::clone(&config), host.clone()).unwrap();
        session.write_tls(&mut hello).unwrap();
        let mut tcp = TcpStream::connect(fixture.tls).await.unwrap();
        tcp.write_all(&hello).await.unwrap();
        tcp.shutdown().await.unwrap();
        left.push(tcp);
        let tcp = TcpStream::connect(fixture.tls).await.unwrap();
        let mut handshake = TlsConnector::from(Arc::clone(&config)).connect(host, tcp);
        assert!((&mut handshake).now_or_never().is_none()); // sends the hello
        waiting.push(handshake);
    }
    fixture.server.signal(Signal::CONT);

    for stream in timeout(3 * TIMEOUT, join_all(waiting)).await.unwrap() {
        stream.unwrap();
    }
    let mut answered = 0;
    for mut tcp in left {
        answered += timeout(TIMEOUT, tcp.read(&mut [0])).await.unwrap().unwrap_or(0);
    }
    assert!(answered < HERD / 2, "{answered} clients that had left got a handshake");
}
