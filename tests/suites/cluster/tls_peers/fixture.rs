//! A cluster of three members that use TLS with client certificates on both ports.

use std::{fs, path::PathBuf, sync::Arc};

use rustix::process::Signal;
use rustls::ClientConfig;
use test_support::{
    certs::{self, CertificateSpec, TestCa, VALID},
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::Client,
    server::Server,
};

/// Three running members and their certificates.
pub struct Fixture {
    pub cluster: Cluster,
    dir: tempfile::TempDir,
    /// The authority in `ca.crt`.
    pub authority: TestCa,
    client: Arc<ClientConfig>,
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
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        let authority = TestCa::new("members");
        certs::write_file(dir.path(), "ca.crt", &authority.pem);
        certs::write_file(dir.path(), "revoked.pem", &authority.revoke(66));
        authority.sign(dir.path(), "server", CertificateSpec { name: "server", ..VALID });
        authority.sign(dir.path(), "client", CertificateSpec { name: "client", ..VALID });
        let client = certs::client_tls_config(dir.path(), "ca", Some("client"));
        let path = |name: &str| dir.path().join(name).display().to_string();
        let members = (0..3).map(|n| {
            authority.sign(dir.path(), &format!("n{n}"), VALID);
            certs::write_file(dir.path(), &format!("ca-n{n}.crt"), &authority.pem);
            let member = Server::named(&format!("n{n}")).with_https(Arc::clone(&client)).with([
                format!("--cert-file={}", path("server.crt")),
                format!("--key-file={}", path("server.key")),
                format!("--trusted-ca-file={}", path("ca.crt")),
                "--client-cert-auth".to_owned(),
            ]);
            let member = match peers {
                Peers::Auto => member.with(["--peer-auto-tls"]),
                Peers::Mutual => member.with([
                    format!("--peer-cert-file={}", path(&format!("n{n}.crt"))),
                    format!("--peer-key-file={}", path(&format!("n{n}.key"))),
                    format!("--peer-trusted-ca-file={}", path(&format!("ca-n{n}.crt"))),
                    format!("--peer-crl-file={}", path("revoked.pem")),
                    "--peer-client-cert-auth".to_owned(),
                ]),
            };
            member.with(flags)
        });
        Fixture { cluster: Cluster::founded_by(members).started(), dir, authority, client }
    }

    /// Returns the directory of the certificates.
    pub fn dir(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    /// Returns the TLS settings of a client with a valid certificate.
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client)
    }

    /// Waits until local reads of a member return this value.
    pub fn wait_for_value(&self, n: usize, key: &str, value: &str) {
        let target = format!("/v2/keys{key}");
        let expected = format!(r#""value":"{value}""#);
        let has_value = |client: &mut Client| client.get(&target).ok()?.text().find(&expected);
        self.cluster.eventually(n, has_value);
    }

    /// Returns a value of a member's `/metrics`.
    pub fn metric(&self, n: usize, name: &str) -> Option<u64> {
        let text = Client::new(self.cluster[n].client_addr()).get("/metrics").ok()?.text();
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
        self.cluster.iter().for_each(|member| member.signal(Signal::HUP));
    }

    /// Returns the path of the certificate that a member has generated.
    pub fn own_certificate(&self, n: usize) -> PathBuf {
        self.cluster[n].data_dir().join("fixtures").join("peer").join("cert.pem")
    }
}

/// Reads a file.
pub fn bytes(path: &PathBuf) -> Vec<u8> {
    fs::read(path).unwrap()
}
