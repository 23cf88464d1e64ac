//! Connections that the peer port rejects, and how a cluster handles a member with a bad
//! certificate.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use test_support::{
    certs::{self, CertificateSpec, TestCa, VALID},
    clock::poll,
    cluster::SETTLE,
    http::{Client, Request},
    server::{Server, free_addrs},
};

use crate::tls_peers::fixture::{Fixture, Peers};

/// How long a rejected member is watched; long enough for many elections.
const REJECTED_FOR: Duration = Duration::from_secs(3);

/// All routes of the peer port.
const ROUTES: [&str; 5] =
    ["/version", "/members", "/raft/probing", "/raft/stream", "/raft/snapshot/x"];

#[test]
fn peers_without_a_valid_certificate_are_rejected() {
    let mut fixture = Fixture::start(Peers::Mutual, &["--peer-cert-allowed-cn=member,guest"]);
    let (dir, other_authority) = (fixture.dir(), TestCa::new("members")); // the same common name
    let authority = &fixture.authority;
    other_authority.sign(&dir, "theirs", VALID);
    authority.sign(&dir, "guest", CertificateSpec { name: "guest", ..VALID });
    authority.sign(&dir, "expired", CertificateSpec { until: 2020, ..VALID });
    authority.sign(&dir, "other-name", CertificateSpec { name: "other", ..VALID });
    authority.sign(&dir, "revoked", CertificateSpec { serial: 66, ..VALID });
    authority.sign(
        &dir,
        "elsewhere",
        CertificateSpec { hosts: &["127.0.0.9", "a.invalid"], ..VALID },
    );
    authority.sign(&dir, "anywhere", CertificateSpec { hosts: &[], ..VALID });
    authority.sign(&dir, "version-1", CertificateSpec { is_version_1: true, ..VALID });
    authority.sign(
        &dir,
        "version-1-revoked",
        CertificateSpec { is_version_1: true, serial: 66, ..VALID },
    );
    authority.sign(&dir, "authority", CertificateSpec { is_ca: true, ..VALID });
    for (certificate, is_accepted) in [
        (Some("n0"), true),
        (Some("guest"), true),
        (Some("anywhere"), true),
        (Some("version-1"), true),
        (Some("authority"), true),
        (None, false),
        (Some("theirs"), false),
        (Some("expired"), false),
        (Some("other-name"), false),
        (Some("revoked"), false),
        (Some("version-1-revoked"), false),
        (Some("elsewhere"), false),
    ] {
        let config = certs::client_tls_config(&dir, "ca", certificate);
        for route in ROUTES {
            let response =
                certs::send_request(&config, fixture.cluster[0].peer_addr(), "GET", route, "");
            assert_eq!(response.is_ok(), is_accepted, "{certificate:?} {route}: {response:?}");
        }
    }
    let plain = Client::new(fixture.cluster[0].peer_addr()).send(&Request::new("GET", "/version"));
    assert!(plain.is_ok_and(|response| response.status() == 400), "plain text at a TLS port");

    // A member with such a certificate is rejected and does not disturb the others.
    let leader = fixture.cluster.leader_among(&[0, 1, 2]);
    let (rejected, other) = ((leader + 1) % 3, (leader + 2) % 3);
    fixture.cluster[rejected].kill();
    for (round, name) in ["theirs", "expired", "other-name"].into_iter().enumerate() {
        let rejections = |fixture: &mut Fixture| {
            fixture.cluster[leader].log().matches("rejected a peer connection").count()
        };
        let before = rejections(&mut fixture);
        let sign = match name {
            "theirs" => (&other_authority, VALID),
            "expired" => (&fixture.authority, CertificateSpec { until: 2020, ..VALID }),
            _ => (&fixture.authority, CertificateSpec { name: "other", ..VALID }),
        };
        sign.0.sign(&dir, &format!("n{rejected}"), sign.1);
        fixture.cluster[rejected].spawn();
        let is_rejected = poll(SETTLE, || (rejections(&mut fixture) > before).then_some(()));
        assert!(is_rejected.is_some(), "{name}: the member is not refused");
        let alert =
            if name == "other-name" { "tls: bad certificate" } else { "tls: unknown certificate" };
        let logged = poll(SETTLE, || fixture.cluster[rejected].log().contains(alert).then_some(()));
        assert!(logged.is_some(), "{name}: the member does not log the reason");
        let value = round.to_string();
        fixture.cluster.put(leader, "/goes-on", &value);
        fixture.wait_for_value(other, "/goes-on", &value);
        // A member calls its peers before it serves its metrics.
        let serves = poll(SETTLE, || fixture.metric(rejected, "etcd_server_has_leader"));
        assert_eq!(serves, Some(0), "{name}");
        let is_accepted = || {
            let has_leader = fixture.metric(rejected, "etcd_server_has_leader");
            has_leader.is_none_or(|has_leader| has_leader > 0).then_some(has_leader)
        };
        assert_eq!(poll(REJECTED_FOR, is_accepted), None, "{name}");
        if name != "other-name" {
            fixture.cluster[rejected].kill();
        }
    }
    // With a good certificate the running member is accepted; no restart is needed.
    fixture.authority.sign(&dir, &format!("n{rejected}"), VALID);
    fixture.wait_for_value(rejected, "/goes-on", "2");
}

/// Otherwise it would start a new cluster under an id that has already voted.
#[test]
fn a_rejected_member_without_data_does_not_start_a_new_cluster() {
    let mut fixture = Fixture::start(Peers::Mutual, &[]);
    let (dir, other_authority) = (fixture.dir(), TestCa::new("members"));
    fixture.cluster[2].kill();
    std::fs::remove_dir_all(fixture.cluster[2].data_dir()).unwrap();
    let waits = |fixture: &mut Fixture, reason: &str| {
        let before = fixture.cluster[2].log().len();
        fixture.cluster[2].spawn();
        let log = poll(SETTLE, || {
            let log = fixture.cluster[2].log().split_off(before);
            log.contains("is waiting for these peers").then_some(log)
        });
        assert!(log.as_ref().is_some_and(|log| log.contains(reason)), "{reason}: {log:?}");
        assert!(!fixture.cluster[2].data_dir().exists());
    };
    other_authority.sign(&dir, "n2", VALID); // the others do not accept it
    waits(&mut fixture, "remote error: tls:");
    fixture.cluster[2].kill();
    fixture.authority.sign(&dir, "n2", VALID);
    certs::write_file(&dir, "ca-n2.crt", &other_authority.pem); // it does not trust the others
    waits(&mut fixture, "certificate");
    // The waiting process picks up the corrected file.
    certs::write_file(&dir, "ca-n2.crt", &fixture.authority.pem);
    assert!(!fixture.cluster[2].wait_exit().success());
    assert!(
        fixture.cluster[2].log().contains("has already been bootstrapped: it has lost its data")
    );
}

/// Starts a single member whose peer port accepts both http and https, at two addresses.
fn start_with_http_and_https(dir: &tempfile::TempDir) -> (Server, SocketAddr, SocketAddr) {
    let [client, plain, tls] = free_addrs();
    let authority = TestCa::new("members");
    certs::write_file(dir.path(), "ca.crt", &authority.pem);
    authority.sign(dir.path(), "n", VALID);
    let path = |name: &str| dir.path().join(name).display().to_string();
    let server = Server::at([client, plain]).with([
        format!("--listen-peer-urls=http://{plain},https://{tls}"),
        format!("--initial-advertise-peer-urls=https://{tls}"),
        format!("--peer-cert-file={}", path("n.crt")),
        format!("--peer-key-file={}", path("n.key")),
        format!("--peer-trusted-ca-file={}", path("ca.crt")),
    ]);
    (server.alone().started(), plain, tls)
}

#[test]
fn http_and_https_peer_ports_reject_the_other_protocol() {
    let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
    let (mut server, plain, tls) = start_with_http_and_https(&dir);
    let mut silent = TcpStream::connect(tls).unwrap();
    silent.write_all(&[0x16, 3]).unwrap(); // begins a handshake and then sends nothing
    let config = certs::client_tls_config(dir.path(), "ca", Some("n"));
    let by_tls =
        |at| certs::send_request(&config, at, "GET", "/members", "").map(|(status, _)| status);
    let by_text = |at| Client::new(at).get("/members").map(|response| response.status());
    assert_eq!(by_tls(tls).unwrap(), 200);
    assert_eq!(by_text(plain).unwrap(), 200);
    assert!(by_tls(plain).is_err());
    assert_eq!(by_text(tls).unwrap(), 400);
    let no_certificate = certs::client_tls_config(dir.path(), "ca", None);
    let response = certs::send_request(&no_certificate, tls, "GET", "/members", "");
    assert!(response.is_err(), "as in etcd, a trusted CA makes client certificates required");
    silent.set_read_timeout(Some(SETTLE)).unwrap();
    assert_eq!(silent.read(&mut [0; 64]).unwrap(), 0, "a stalled handshake is disconnected");
    assert!(server.exited().is_none());
    server.wait_for_log("some URLs are http");
}

/// Connections that never finish their handshake must not block members.
#[test]
fn unfinished_handshakes_do_not_block_members() {
    let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
    let (server, plain, tls) = start_with_http_and_https(&dir);
    let silent: Vec<TcpStream> = (0..600).map(|_| TcpStream::connect(tls).unwrap()).collect();
    let config = certs::client_tls_config(dir.path(), "ca", Some("n"));
    let response = certs::send_request(&config, tls, "GET", "/members", "");
    assert_eq!(response.unwrap().0, 200);
    let rejected = |beyond: &str| {
        let route = Client::new(server.client_addr()).get("/metrics").unwrap().text();
        let name = format!("callboard_peer_connections_refused_total{{beyond=\"{beyond}\"}} ");
        let line = route.lines().find_map(|line| line.strip_prefix(&name)).map(str::to_owned);
        line.and_then(|figure| figure.parse::<u64>().ok()).expect(beyond)
    };
    assert!(rejected("handshakes") >= 600 - 128, "{}", rejected("handshakes"));
    assert_eq!(rejected("places"), 0);
    server.wait_for_log("too many pending handshakes");
    drop(silent);

    // Without TLS there is no handshake, so only the limit of connections per address applies.
    let connections: Vec<TcpStream> =
        (0..513).map(|_| TcpStream::connect(plain).unwrap()).collect();
    let full = poll(SETTLE, || (rejected("places") > 0).then_some(()));
    assert!(full.is_some(), "{} connections", connections.len());
    server.wait_for_log("too many connections");
}

/// A server that accepts connections but never responds must not block the start of a member or its
/// connections.
#[test]
fn a_stalled_tls_handshake_times_out() {
    let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
    let authority = TestCa::new("members");
    certs::write_file(dir.path(), "ca.crt", &authority.pem);
    authority.sign(dir.path(), "n", VALID);
    let path = |name: &str| dir.path().join(name).display().to_string();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let [client, peer] = free_addrs();
    let mut server = Server::at([client, peer]).with([
        format!("--listen-peer-urls=https://{peer}"),
        format!("--initial-advertise-peer-urls=https://{peer}"),
        format!(
            "--initial-cluster=default=https://{peer},silent=https://{}",
            silent.local_addr().unwrap()
        ),
        format!("--peer-cert-file={}", path("n.crt")),
        format!("--peer-key-file={}", path("n.key")),
        format!("--peer-trusted-ca-file={}", path("ca.crt")),
    ]);
    server.spawn();
    let timed_out = || server.log().contains("cannot query a peer").then_some(());
    assert!(poll(SETTLE, timed_out).is_some(), "the connection attempt does not time out");
}
