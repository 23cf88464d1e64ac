//! The connections of peers and clients before etcd is locked out.

use std::{
    fs,
    io::{self, Write as _},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use test_support::{
    certs::{self, CertificateSpec, TestCa, VALID},
    clock::poll,
    cluster::Cluster,
    fake::FakeEndpoint,
    server::Server,
};

use super::{
    CALLBOARD, Member, WAIT,
    cluster::{WAITING, keys, start_cluster},
    run,
};

#[test]
fn a_member_refuses_clients_while_etcd_serves_them() {
    let mut members = start_cluster(3, &[]);
    members[0].server.kill();
    members[0].adopt();
    members[0].server.wait_for_log(WAITING);
    poll(WAIT, || TcpStream::connect(members[0].addr()).err()).expect("a TCP check fails");
    members[1].server.kill();
    members[1].adopt();
    members[0].server.wait_ready();
}

/// Starts an HTTP proxy that drops the `Upgrade` header while `is_blocking` is set.
fn start_proxy(target: SocketAddr, is_blocking: Arc<AtomicBool>) -> SocketAddr {
    FakeEndpoint::new().serve(move |mut request| {
        if is_blocking.load(Ordering::Relaxed) {
            request.head.retain(|line| !line.starts_with("upgrade:"));
        }
        thread::spawn(move || -> io::Result<()> {
            let mut member = TcpStream::connect(target)?;
            member.write_all((request.head.join("\r\n") + "\r\n\r\n").as_bytes())?;
            member.write_all(&request.body)?;
            let (mut from, mut to) = (request.stream().try_clone()?, member.try_clone()?);
            thread::spawn(move || io::copy(&mut from, &mut to));
            _ = io::copy(&mut member, request.stream());
            request.stream().shutdown(std::net::Shutdown::Both)
        });
    })
}

#[test]
fn a_proxy_without_upgrades_does_not_lock_etcd_out() {
    let is_blocking = [true, false].map(|it| Arc::new(AtomicBool::new(it)));
    let servers = is_blocking.iter().enumerate().map(|(n, is_blocking)| {
        let server = Server::named(&format!("n{n}"));
        let proxy = start_proxy(server.peer_addr(), Arc::clone(is_blocking));
        server.with([format!("--initial-advertise-peer-urls=http://{proxy}")])
    });
    let servers = Cluster::founded_by(servers).into_members().into_iter();
    let mut members: Vec<Member> = servers.map(|server| Member::new(server, &[])).collect();
    for member in &mut members {
        member.start_etcd(&[]);
    }
    members.iter_mut().for_each(Member::wait_serving);
    members[0].server.terminate();
    let files = members[0].files();
    members[0].adopt();
    assert_eq!(members[0].server.wait_exit().code(), Some(1));
    assert!(members[0].server.log().contains("does not pass on protocol upgrades"));
    assert_eq!(members[0].files(), files);

    // The peers check too, because their route to a member may differ from its own.
    is_blocking[0].store(false, Ordering::Relaxed);
    members[0].adopt();
    members[0].server.wait_for_log(WAITING);
    is_blocking[0].store(true, Ordering::Relaxed);
    members[1].server.kill();
    let files = members[1].files();
    members[1].adopt();
    members[1].server.wait_for_log("does not pass on protocol upgrades");
    assert_eq!(members[1].files(), files);
    is_blocking[0].store(false, Ordering::Relaxed);
    keys(&members[1]);
}

/// Makes a certificate declare SHA-224, which is rejected like SHA-1 and has an ID of equal length.
fn weaken_signature(path: &Path) {
    const ECDSA_WITH_SHA_256: [u8; 8] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
    let mut der =
        callboard_common::tls::pem::blocks(&fs::read(path).unwrap()).remove(0).der.unwrap();
    while let Some(at) = der.windows(8).position(|bytes| bytes == ECDSA_WITH_SHA_256) {
        der[at + 7] = 1;
    }
    fs::write(path, certs::pem("CERTIFICATE", &der)).unwrap();
}

#[test]
fn unusable_certificates_fail_the_check_and_the_adoption() {
    let mut member = Member::single(&[]);
    member.server.kill();
    let (dir, authority) = (member.server.dir().to_owned(), TestCa::new("ca"));
    certs::write_file(&dir, "ca.crt", &authority.pem);
    authority.sign(&dir, "weak", VALID);
    weaken_signature(&dir.join("weak.crt"));
    authority.sign(&dir, "expired", CertificateSpec { until: 2020, ..VALID });
    TestCa::new("another").sign(&dir, "foreign", VALID);
    let (dir, files) = (dir.display(), member.files());
    let (client, peer) = (member.addr(), member.server.peer_addr());
    let running = Server::start(&[]);
    for (prefix, name, has_peers, is_accepted, reason) in [
        ("peer-", "weak", true, false, "unsupported signature algorithm"),
        ("peer-", "expired", true, false, "expired at"),
        ("peer-", "weak", false, true, "unsupported signature algorithm"),
        ("peer-", "foreign", true, true, "the issuer is not trusted"),
        ("", "weak", false, false, "unsupported signature algorithm"),
        ("", "foreign", false, true, "is valid"),
    ] {
        let (port, addr) = if prefix.is_empty() { ("client", client) } else { ("peer", peer) };
        let others = if has_peers { format!(",other=https://{client}") } else { String::new() };
        let flags = [
            format!("--listen-{port}-urls=https://{addr}"),
            format!("--advertise-client-urls=https://{client}"),
            format!("--initial-cluster=default=http://{peer}{others}"),
            format!("--{prefix}cert-file={dir}/{name}.crt"),
            format!("--{prefix}key-file={dir}/{name}.key"),
            format!("--{prefix}trusted-ca-file={dir}/ca.crt"),
            "--adopt-etcd-data".to_owned(),
        ];
        let flags = flags.each_ref().map(String::as_str);
        for (server, expected) in [(&member.server, is_accepted), (&running, true)] {
            let data = format!("--data-dir={}", server.data_dir().display());
            let (is_valid, text) =
                run(CALLBOARD, &[&["serve", "--check-config", &data], &flags[..]].concat());
            assert!(is_valid == expected && text.contains(reason), "{flags:?}: {text}");
        }
        if !is_accepted {
            member.start_callboard(&flags);
            assert_eq!(member.server.wait_exit().code(), Some(1));
            assert!(member.server.log().lines().last().unwrap().contains(reason));
            assert_eq!(member.files(), files);
        }
    }
}
