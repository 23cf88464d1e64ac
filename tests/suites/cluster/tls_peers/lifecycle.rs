//! Clusters whose members use TLS: killed leaders, snapshots, certificate changes, migration from
//! http.

use std::{
    net::{SocketAddr, TcpStream},
    os::unix::fs::PermissionsExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use test_support::{
    certs::{self, TestCa, VALID},
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::{Client, Request},
    json::Json,
    server::{Server, free_addrs},
};

use crate::tls_peers::fixture::{Fixture, Peers, bytes};

#[test]
fn a_tls_cluster_replaces_a_killed_leader_and_sends_it_a_snapshot() {
    let mut fixture = Fixture::start(Peers::Mutual, &["--snapshot-catchup-entries=10"]);
    for n in 0..3 {
        fixture.cluster.put(n, &format!("/from-n{n}"), "here"); // followers forward it
    }
    for n in 0..3 {
        (0..3).for_each(|from| fixture.wait_for_value(n, &format!("/from-n{from}"), "here"));
    }

    let first = fixture.cluster.leader_among(&[0, 1, 2]);
    fixture.cluster[first].kill();
    let others: Vec<usize> = (0..3).filter(|&n| n != first).collect();
    let second = fixture.cluster.leader_among(&others);
    let large = "x".repeat(20_000);
    for n in 0..60 {
        fixture.cluster.put(others[n % 2], &format!("/k{n}"), &large);
    }
    fixture.cluster.put(second, "/while-it-was-away", "yes");
    fixture.cluster[first].restart();
    fixture.wait_for_value(first, "/while-it-was-away", "yes");
    fixture.cluster[second].wait_for_log("sent snapshot");
    fixture.cluster.put(first, "/after", "it");
    (0..3).for_each(|n| fixture.wait_for_value(n, "/after", "it"));
}

/// Starts a thread that writes to a member, each time on a new connection, until `stop` is set or a
/// write fails. It returns the number of writes.
fn writer(
    fixture: &Fixture,
    n: usize,
    stop: &Arc<AtomicBool>,
) -> thread::JoinHandle<Result<u64, String>> {
    let (config, ports_of, stop) =
        (fixture.client(), fixture.cluster.client(n).addr(), Arc::clone(stop));
    thread::spawn(move || {
        let mut write = 0;
        while !stop.load(Ordering::Relaxed) {
            let form = format!("value={write}");
            match certs::send_request(&config, ports_of, "PUT", &format!("/v2/keys/w{n}"), &form) {
                Ok((200 | 201, _)) => write += 1,
                other => return Err(format!("n{n}, write {write}: {other:?}")),
            }
        }
        Ok(write)
    })
}

/// Number of certificate rotations; `CALLBOARD_ROTATIONS` sets it.
fn rotations() -> usize {
    std::env::var("CALLBOARD_ROTATIONS").ok().and_then(|text| text.parse().ok()).unwrap_or(3)
}

/// Rotates the CA under load without a restart: all members first trust both CAs, then get new
/// certificates, and finally trust only the new CA.
#[test]
fn certificates_can_be_replaced_under_load() {
    let mut fixture = Fixture::start(Peers::Mutual, &[]);
    let leader = fixture.cluster.leader_among(&[0, 1, 2]);
    let (follower, restarted) = ((leader + 1) % 3, (leader + 2) % 3);
    let stop = Arc::new(AtomicBool::new(false));
    let writers = [leader, follower].map(|n| writer(&fixture, n, &stop));

    let (dir, new_authority) = (fixture.dir(), TestCa::new("after"));
    let set_trusted =
        |pem: &str| (0..3).for_each(|n| certs::write_file(&dir, &format!("ca-n{n}.crt"), pem));
    fixture.change_certificates(|| {
        set_trusted(&format!("{}{}", fixture.authority.pem, new_authority.pem));
    });
    for _ in 0..rotations() {
        fixture.change_certificates(|| {
            (0..3).for_each(|n| fixture.authority.sign(&dir, &format!("n{n}"), VALID));
            fixture.send_sighup();
        });
        let config = certs::client_tls_config(&dir, "ca", Some("n0"));
        for n in 0..3 {
            let response =
                certs::send_request(&config, fixture.cluster[n].peer_addr(), "GET", "/version", "");
            assert_eq!(response.expect("a connection between new certificates").0, 200);
        }
    }
    fixture.change_certificates(|| {
        (0..3).for_each(|n| new_authority.sign(&dir, &format!("n{n}"), VALID));
    });
    fixture.change_certificates(|| set_trusted(&new_authority.pem));
    // A member that starts now knows only the new CA. Connections must work in both directions.
    fixture.cluster[restarted].restart();
    fixture.cluster.put(leader, "/after", "all");
    fixture.wait_for_value(restarted, "/after", "all");
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        let write = writer.join().unwrap().expect("no request fails");
        assert!(write > 20, "{write} writes");
    }
    fixture.authority.sign(&dir, "old", VALID);
    certs::write_file(&dir, "after.crt", &new_authority.pem);
    let version = |certificate| {
        let config = certs::client_tls_config(&dir, "after", Some(certificate));
        certs::send_request(&config, fixture.cluster[leader].peer_addr(), "GET", "/version", "")
    };
    assert_eq!(version("n0").unwrap().0, 200);
    assert!(version("old").is_err(), "the old authority is no longer trusted");
}

#[test]
fn auto_tls_certificates_are_generated_once() {
    let mut fixture = Fixture::start(Peers::Auto, &[]);
    for n in 0..3 {
        let reloads = fixture.metric(n, "callboard_tls_reloads_total{of=\"peer-calls\"}");
        assert_eq!(reloads, Some(0), "the certificate exists from the start");
        let expiry = "callboard_tls_certificate_not_after_seconds{of=\"peer-calls\"}";
        assert_eq!(fixture.metric(n, expiry), None, "calls present no certificate");
    }
    fixture.cluster.put(0, "/k", "one");
    let before = bytes(&fixture.own_certificate(0));
    let key = fixture.own_certificate(0).with_file_name("key.pem");
    assert_eq!(std::fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    fixture.cluster[0].wait_for_log("ready to serve client requests");
    let log = fixture.cluster[0].log();
    assert_eq!(log.matches("certificates are not verified").count(), 1, "one warning");

    let leader = fixture.cluster.leader_among(&[0, 1, 2]);
    fixture.cluster[leader].kill();
    let others: Vec<usize> = (0..3).filter(|&n| n != leader).collect();
    fixture.cluster.leader_among(&others);
    fixture.cluster.put(others[0], "/k", "two");
    fixture.cluster[leader].restart();
    fixture.wait_for_value(leader, "/k", "two");
    fixture.cluster[0].restart();
    assert_eq!(bytes(&fixture.own_certificate(0)), before, "the certificate is kept");
}

/// Follows the documentation: first both http and https on each member, then the new URLs, then
/// https only.
#[test]
fn a_cluster_can_migrate_from_http_to_https() {
    let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
    let authority = TestCa::new("members");
    certs::write_file(dir.path(), "ca.crt", &authority.pem);
    authority.sign(dir.path(), "member", VALID);
    let path = |name: &str| dir.path().join(name).display().to_string();
    let files = [
        format!("--peer-cert-file={}", path("member.crt")),
        format!("--peer-key-file={}", path("member.key")),
        format!("--peer-trusted-ca-file={}", path("ca.crt")),
    ];
    let ports: [[SocketAddr; 3]; 3] = [free_addrs(), free_addrs(), free_addrs()];
    let mut members =
        Cluster::founded_by(ports.iter().enumerate().map(|(n, &[client, plain, _])| {
            Server::at([client, plain]).with([format!("--name=n{n}")])
        }))
        .started();
    let write = |ports_of: usize, value: &str| {
        let write = poll(SETTLE, || {
            let response = Client::new(ports[ports_of][0]).put("/k", &[("value", value)]).ok()?;
            matches!(response.status(), 200 | 201).then_some(())
        });
        assert!(write.is_some(), "n{ports_of} does not accept {value}");
    };
    write(0, "http");
    let restart_with = |member: &mut Server, listen: String, more: &[&str]| {
        assert!(member.terminate().success());
        let files = files.iter().map(String::as_str);
        let flags: Vec<&str> = files.chain([listen.as_str()]).chain(more.iter().copied()).collect();
        member.spawn_with(&flags);
        member.wait_ready();
    };
    for (n, [_, plain, tls]) in ports.into_iter().enumerate() {
        let both = format!("--listen-peer-urls=http://{plain},https://{tls}");
        restart_with(&mut members[n], both, &[]);
        write(n, "both");
    }
    for (n, [client, _, tls]) in ports.into_iter().enumerate() {
        let updated = poll(SETTLE, || {
            let listed = Client::new(client).get("/v2/members").ok()?;
            let json = Json::parse(listed.text().trim_end())?;
            let Some(Json::Array(listed)) = json.get("members") else { return None };
            let name = format!("n{n}");
            let is_member = |it: &&Json| it.get("name").and_then(Json::as_str) == Some(&*name);
            let id = listed.iter().find(is_member)?.get("id")?.as_str()?.to_owned();
            let request = Request::new("PUT", &format!("/v2/members/{id}"))
                .header("Content-Type", "application/json")
                .body(format!(r#"{{"peerURLs":["https://{tls}"]}}"#));
            Client::new(client).send(&request).ok().filter(|response| response.status() == 204)
        });
        assert!(updated.is_some(), "n{n} cannot change its URL");
        write((n + 1) % 3, "moving");
    }
    for (n, [_, plain, tls]) in ports.into_iter().enumerate() {
        let https_only = format!("--listen-peer-urls=https://{tls}");
        restart_with(&mut members[n], https_only, &["--peer-client-cert-auth"]);
        write(n, "https");
        assert!(TcpStream::connect(plain).is_err());
    }
}

/// etcd's procedure. The members that have not switched yet cannot connect to those that have.
#[test]
fn members_can_switch_to_https_with_one_restart_each() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), TestCa::new("members"));
    certs::write_file(dir.path(), "ca.crt", &authority.pem);
    authority.sign(dir.path(), "member", VALID);
    let path = dir.path().display();
    let members = (0..3).map(|n| Server::named(&format!("n{n}")));
    let mut cluster = Cluster::founded_by(members).started();
    for n in 0..3 {
        let url = format!("https://{}", cluster[n].peer_addr());
        let update = Request::new("PUT", &format!("/v2/members/{}", cluster.id(n)))
            .header("Content-Type", "application/json")
            .body(format!(r#"{{"peerURLs":["{url}"]}}"#));
        cluster.eventually(n, |client| client.send(&update).ok().filter(|it| it.status() == 204));
        cluster[n].terminate();
        cluster[n].spawn_with(&[
            &format!("--listen-peer-urls={url}"),
            &format!("--peer-cert-file={path}/member.crt"),
            &format!("--peer-key-file={path}/member.key"),
            &format!("--peer-trusted-ca-file={path}/ca.crt"),
            "--peer-client-cert-auth",
        ]);
        for via in 0..3 {
            cluster.put(via, "/switched", &url);
        }
    }
}

#[test]
fn a_bad_renewal_is_reported_until_it_is_corrected() {
    let fixture = Fixture::start(Peers::Mutual, &[]);
    let dir = fixture.dir();
    let wait_for = |name: &str, value| {
        for of in ["peer", "peer-calls"] {
            let name = format!("callboard_tls_{name}{{of=\"{of}\"}}");
            poll(SETTLE, || fixture.metric(0, &name).filter(|it| *it == value)).expect(&name);
        }
    };
    TestCa::new("another").sign(&dir, "n0", VALID);
    wait_for("certificate_untrusted", 1);
    fixture.cluster[0].wait_for_log("the issuer is not trusted");
    let usages = &[rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    fixture.authority.sign(&dir, "n0", certs::CertificateSpec { usages, ..VALID });
    let defect = r#"callboard_tls_certificate_defect{of="peer-calls",reason="key_usage"}"#;
    poll(SETTLE, || fixture.metric(0, defect)).expect(defect);
    certs::write_file(&dir, "n0.crt", "truncated");
    wait_for("last_reload_failed", 1);
    fixture.authority.sign(&dir, "n0", VALID);
    wait_for("certificate_untrusted", 0);
    wait_for("last_reload_failed", 0);
}

#[test]
fn revocation_reconnects_renewed_members_and_disconnects_the_others() {
    const CLOSED: &str = "closed the connections of a revoked certificate";
    let fixture = Fixture::start(Peers::Mutual, &["--election-timeout=2000"]);
    let (cluster, dir, ca) = (&fixture.cluster, fixture.dir(), &fixture.authority);
    let leader = cluster.leader();
    let serial = |n: usize| 100 + n as u64;
    fixture.change_certificates(|| {
        for n in 0..3 {
            ca.sign(&dir, &format!("n{n}"), certs::CertificateSpec { serial: serial(n), ..VALID });
        }
    });
    let term = |n| cluster.put(n, "/k", "v").header("X-Raft-Term").unwrap().to_owned();
    let before = term(leader);
    fixture
        .change_certificates(|| certs::write_file(&dir, "revoked.pem", &ca.revoke(VALID.serial)));
    let has_closed = || cluster.iter().any(|member| member.log().contains(CLOSED)).then_some(());
    poll(SETTLE, has_closed).expect("the old connections are closed");
    for n in 0..3 {
        cluster[n].wait_for_log_count("peer became active", 4);
        assert_eq!(term(n), before, "there is no election");
    }

    // The revoked member has no reason to close a connection, so the leader must close both.
    let (revoked, closed) = ((leader + 1) % 3, cluster[leader].log().matches(CLOSED).count());
    certs::write_file(&dir, "revoked.pem", &ca.revoke(serial(revoked)));
    cluster[leader].wait_for_log_count(CLOSED, closed + 2);
    let is_cut_off = || fixture.metric(revoked, "etcd_server_has_leader").filter(|&has| has == 0);
    poll(SETTLE, is_cut_off).expect("the revoked member loses its leader");
    assert_eq!(term(leader), before);
}
