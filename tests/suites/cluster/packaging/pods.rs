//! Runs the pods of `packaging/kubernetes/statefulset.yaml` as processes on loopback.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
};

use rustls::ClientConfig;
use serde_json::Value;
use test_support::{
    certs::{self, TestCa, VALID},
    cluster::Cluster,
    programs::callboard_command,
    server::{Server, free_addrs},
};

use super::{list, text, yaml};

/// Three running pods, with the extra options that some metrics require.
pub struct Pods {
    secrets: tempfile::TempDir,
    addresses: [Addresses; 3],
    /// Indexed by ordinal, and killed when dropped.
    pub processes: Cluster,
}

#[derive(Clone, Copy)]
struct Addresses {
    clients: SocketAddr,
    peers: SocketAddr,
    metrics: SocketAddr,
}

impl Pods {
    /// Starts the pods and waits until each is ready.
    pub fn start() -> Pods {
        let secrets = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        for secret in ["clients", "members"] {
            let dir = secrets.path().join(secret);
            fs::create_dir(&dir).unwrap();
            let ca = TestCa::new(secret);
            certs::write_file(&dir, "ca.crt", &ca.pem);
            ca.sign(&dir, "tls", VALID);
        }
        let config = secrets.path().join("config");
        fs::create_dir(&config).unwrap();
        let config_map = yaml("packaging/kubernetes/config.yaml");
        fs::write(config.join("callboard.toml"), text(&config_map["data"]["callboard.toml"]))
            .unwrap();
        let addresses = [(); 3].map(|()| {
            let [clients, peers, metrics] = free_addrs();
            Addresses { clients, peers, metrics }
        });
        let manifest = yaml("packaging/kubernetes/statefulset.yaml");
        let container = &manifest["spec"]["template"]["spec"]["containers"][0];
        let pods = (0..3).map(|pod| {
            let own = addresses[pod];
            Server::of_flags(own.metrics, own.peers, |data_dir| {
                flags(container, pod, &addresses, secrets.path(), data_dir)
            })
        });
        let processes = Cluster::of(pods).started();
        Pods { secrets, addresses, processes }
    }

    /// Returns the equivalent of `kubectl exec callboard-POD -- callboard`.
    pub fn exec(&self, pod: usize) -> Command {
        let secret = |name| self.secrets.path().join("clients").join(name);
        let mut command = callboard_command();
        command
            .env_clear()
            .env("ETCDCTL_ENDPOINTS", format!("https://{}", self.clients(pod)))
            .env("ETCDCTL_CACERT", secret("ca.crt"))
            .env("ETCDCTL_CERT", secret("tls.crt"))
            .env("ETCDCTL_KEY", secret("tls.key"))
            .stdin(Stdio::null());
        command
    }

    /// Returns a pod's https address for clients.
    pub fn clients(&self, pod: usize) -> SocketAddr {
        self.addresses[pod].clients
    }

    /// Returns a pod's address for probes and metrics.
    pub fn metrics(&self, pod: usize) -> SocketAddr {
        self.addresses[pod].metrics
    }

    /// Returns the TLS configuration of a client with a valid certificate.
    pub fn tls_client(&self) -> Arc<ClientConfig> {
        certs::client_tls_config(&self.secrets.path().join("clients"), "ca", Some("tls"))
    }
}

/// Converts a container's variables to flags, with loopback addresses and temporary directories.
fn flags(
    container: &Value,
    pod: usize,
    addresses: &[Addresses; 3],
    secrets: &Path,
    data_dir: &Path,
) -> Vec<String> {
    let mut variables: Vec<(&str, String)> = Vec::new();
    for variable in list(&container["env"]) {
        let mut value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => format!("callboard-{pod}"),
            Some("metadata.namespace") => "default".to_owned(),
            _ => text(&variable["value"]).to_owned(),
        };
        for (name, earlier) in &variables {
            value = value.replace(&format!("$({name})"), earlier);
        }
        variables.push((text(&variable["name"]), value));
    }
    let mut substitutions = vec![
        ("/etc/callboard".to_owned(), secrets.display().to_string()),
        ("/var/lib/callboard".to_owned(), data_dir.display().to_string()),
        ("0.0.0.0:2379".to_owned(), addresses[pod].clients.to_string()),
        ("0.0.0.0:2380".to_owned(), addresses[pod].peers.to_string()),
        ("0.0.0.0:2381".to_owned(), addresses[pod].metrics.to_string()),
    ];
    for (other, address) in addresses.iter().enumerate() {
        let host = format!("callboard-{other}.callboard-members.default.svc");
        substitutions.push((format!("{host}:2379"), address.clients.to_string()));
        substitutions.push((format!("{host}:2380"), address.peers.to_string()));
    }
    let settings = variables.iter().filter_map(|(name, value)| {
        let name = name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-");
        let value =
            substitutions.iter().fold(value.clone(), |value, (from, to)| value.replace(from, to));
        Some(format!("--{name}={value}"))
    });
    let for_metrics = [
        "--metrics=extensive".to_owned(),
        format!("--audit-log={}", data_dir.with_extension("audit").display()),
    ];
    settings.chain(for_metrics).collect()
}
