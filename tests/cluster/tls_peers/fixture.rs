//! A cluster of three members that use TLS with client certificates on both ports.

use std::{fs, net::SocketAddr, path::PathBuf, sync::Arc};

use rustix::process::Signal;
use rustls::ClientConfig;

use crate::support::{
    certs::{self, CertificateSpec, TestCa, VALID},
    clock::poll,
    cluster::{FAST, SETTLE, agreed_leader},
    http::Client,
    server::{Server, free_addrs},
};

/// Three running members and their certificates.
pub struct Fixture {
    dir: tempfile::TempDir,
    /// The authority in `ca.crt`.
    pub authority: TestCa,
    members: Vec<Member>,
    client: Arc<ClientConfig>,
}

struct Member {
    server: Server,
    /// The address for clients, by https.
    clients: SocketAddr,
}

/// Where members get the certificates for the peer port.
#[derive(Clone, Copy, PartialEq)]
pub enum Peers {
    /// Each has its own, `n<N>.crt`, and requires one from others.
    Mutual,
    /// Generated with `--peer-auto-tls`.
    Auto,
}

impl Fixture {
    /// Starts three members and waits until each is ready.
    pub fn start(peers: Peers, flags: &[&str]) -> Fixture {
        let mut fixture = Fixture::prepare(peers, flags);
        fixture.members.iter_mut().for_each(|member| member.server.spawn());
        fixture.members.iter_mut().for_each(|member| member.server.wait_ready());
        fixture
    }

    fn prepare(peers: Peers, flags: &[&str]) -> Fixture {
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        let authority = TestCa::new("members");
        certs::write_file(dir.path(), "ca.crt", &authority.pem);
        certs::write_file(dir.path(), "revoked.pem", &authority.revoke(66));
        authority.sign(dir.path(), "server", CertificateSpec { name: "server", ..VALID });
        authority.sign(dir.path(), "client", CertificateSpec { name: "client", ..VALID });
        let client = certs::client_tls_config(dir.path(), "ca", Some("client"));
        let ports: [SocketAddr; 9] = free_addrs();
        let initial_cluster = (0..3).map(|n| format!("n{n}=https://{}", ports[n]));
        let initial_cluster = initial_cluster.collect::<Vec<_>>().join(",");
        let path = |name: &str| dir.path().join(name).display().to_string();
        let members = (0..3).map(|n| {
            let (peer, clients, plain) = (ports[n], ports[3 + n], ports[6 + n]);
            authority.sign(dir.path(), &format!("n{n}"), VALID);
            certs::write_file(dir.path(), &format!("ca-n{n}.crt"), &authority.pem);
            let (cert, key) = (path(&format!("n{n}.crt")), path(&format!("n{n}.key")));
            let server = Server::of_flags(plain, peer, |data_dir| {
                let mut all_flags = vec![
                    "serve".to_owned(),
                    format!("--name=n{n}"),
                    format!("--data-dir={}", data_dir.display()),
                    format!("--listen-client-urls=https://{clients}"),
                    format!("--advertise-client-urls=https://{clients}"),
                    format!("--listen-metrics-urls=http://{plain}"),
                    format!("--listen-peer-urls=https://{peer}"),
                    format!("--initial-advertise-peer-urls=https://{peer}"),
                    format!("--initial-cluster={initial_cluster}"),
                    format!("--cert-file={}", path("server.crt")),
                    format!("--key-file={}", path("server.key")),
                    format!("--trusted-ca-file={}", path("ca.crt")),
                    "--client-cert-auth".to_owned(),
                ];
                match peers {
                    Peers::Auto => all_flags.push("--peer-auto-tls".to_owned()),
                    Peers::Mutual => all_flags.extend([
                        format!("--peer-cert-file={cert}"),
                        format!("--peer-key-file={key}"),
                        format!("--peer-trusted-ca-file={}", path(&format!("ca-n{n}.crt"))),
                        format!("--peer-crl-file={}", path("revoked.pem")),
                        "--peer-client-cert-auth".to_owned(),
                    ]),
                }
                all_flags.extend(FAST.iter().chain(flags).map(ToString::to_string));
                all_flags
            });
            Member { server, clients }
        });
        let members = members.collect();
        Fixture { dir, authority, members, client }
    }

    /// Returns the directory of the certificates.
    pub fn dir(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    pub fn member(&mut self, n: usize) -> &mut Server {
        &mut self.members[n].server
    }

    /// Returns the address for clients, by https.
    pub fn clients(&self, n: usize) -> SocketAddr {
        self.members[n].clients
    }

    /// Returns the address of the peer port.
    pub fn peers(&self, n: usize) -> SocketAddr {
        self.members[n].server.peer_addr()
    }

    /// Returns the TLS settings of a client with a valid certificate.
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client)
    }

    /// Writes a key through a member, and retries until that succeeds.
    pub fn put(&self, n: usize, key: &str, value: &str) {
        let target = format!("/v2/keys{key}");
        let written = poll(SETTLE, || {
            let response = certs::send_request(
                &self.client,
                self.clients(n),
                "PUT",
                &target,
                &format!("value={value}"),
            );
            response.ok().filter(|(status, _)| matches!(status, 200 | 201))
        });
        assert!(written.is_some(), "n{n} does not accept {key}");
    }

    /// Waits until local reads of a member return this value.
    pub fn wait_for_value(&self, n: usize, key: &str, value: &str) {
        let target = format!("/v2/keys{key}");
        let expected = format!(r#""value":"{value}""#);
        let found = poll(SETTLE, || {
            let response = certs::send_request(&self.client, self.clients(n), "GET", &target, "");
            response.ok().filter(|(_, body)| body.contains(&expected))
        });
        assert!(found.is_some(), "n{n} has no {key}={value}");
    }

    /// Waits until all members in `among` name the same one of them as leader, and returns it.
    pub fn leader_among(&self, among: &[usize]) -> usize {
        agreed_leader(among, |n, target| {
            let response = certs::send_request(&self.client, self.clients(n), "GET", target, "");
            Some(response.ok()?.1)
        })
    }

    /// Returns a value of a member's `/metrics`.
    pub fn metric(&self, n: usize, name: &str) -> Option<u64> {
        let text = Client::new(self.members[n].server.client_addr()).get("/metrics").ok()?.text();
        let line = text.lines().find(|line| line.starts_with(name))?;
        line.rsplit(' ').next()?.parse::<f64>().ok().map(|value| value as u64)
    }

    /// Changes certificate files, and waits until all members have reloaded them for both
    /// directions.
    pub fn change_certificates(&self, change_files: impl FnOnce()) {
        const DIRECTIONS: [&str; 2] = ["peer", "peer-calls"];
        let reloads = |(n, direction): (usize, &str)| {
            self.metric(n, &format!("callboard_tls_reloads_total{{of=\"{direction}\"}}"))
        };
        let all = || (0..3).flat_map(|n| DIRECTIONS.map(|direction| (n, direction)));
        let before: Vec<_> = all().map(reloads).collect();
        change_files();
        for (direction, before) in all().zip(before) {
            let reloaded = poll(SETTLE, || (reloads(direction)? > before?).then_some(()));
            assert!(reloaded.is_some(), "the new files are not loaded: {direction:?}");
        }
    }

    /// Sends SIGHUP to all members, which makes them reload their files.
    pub fn send_sighup(&self) {
        self.members.iter().for_each(|member| member.server.signal(Signal::HUP));
    }

    /// Returns the path of the certificate that a member has generated.
    pub fn own_certificate(&self, n: usize) -> PathBuf {
        self.members[n].server.data_dir().join("fixtures").join("peer").join("cert.pem")
    }
}

/// Reads a file.
pub fn bytes(path: &PathBuf) -> Vec<u8> {
    fs::read(path).unwrap()
}
