//! The three members, configured like those of the Kubernetes manifests, and requests to them.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    sync::{Arc, LazyLock},
    time::Duration,
};

use rustix::process::Signal;
use rustls::ClientConfig;
use serde_json::Value;
use test_support::{
    certs::client_tls_config,
    http::{Client, Request, Response},
};

use crate::{
    sandbox::{self, CLIENT_IP, Daemon, HOSTS, ip, sh},
    timeline::{ensure, expect, fail},
};

pub const ALL: [usize; 3] = [0, 1, 2];
const QUOTA_BYTES: u64 = 128 << 20;
/// The bound in docs/sizing.md.
pub const MEMORY_BYTES_MAX: u64 = QUOTA_BYTES * 3 / 2 + (256 << 20);
/// Small segments and frequent snapshots let light load exercise what heavy load would.
pub const SEGMENT_BYTES: u64 = 2 << 20;
/// The size of the Raft mailbox, which a flood of writes can fill and a burst of lists cannot.
pub const SMALL_MAILBOX: usize = 160;
/// `app:pass`, for clients whose certificate names no user.
pub const APP_AUTHORIZATION: &str = "Basic YXBwOnBhc3M=";
/// Makes a client command act as `app`, with a password.
pub const AS_APP: &str = "export ETCDCTL_USER=app:pass ETCDCTL_CERT=clients/client-anonymous.crt \
    ETCDCTL_KEY=clients/client-anonymous.key";

/// Keeps `status` and `doctor` from taking a busy machine for members that are down.
pub const LONG_TIMEOUTS: &str = "--dial-timeout 10s --command-timeout 10s";

pub static ROOT_TLS: LazyLock<Arc<ClientConfig>> =
    LazyLock::new(|| client_tls_config(Path::new("clients"), "ca", Some("client-root")));

pub struct Members {
    pub daemons: [Daemon; 3],
}

impl Members {
    /// Founds the cluster with the previous release, and enables authentication.
    pub fn start() -> Members {
        // The manifests allow 256 MiB more than the bound, and four times the quota plus 1 GiB.
        sandbox::create_hosts(MEMORY_BYTES_MAX + (256 << 20), 4 * QUOTA_BYTES + (1 << 30));
        sh(&format!(
            "callboard cert ca --dir clients; callboard cert ca --dir members
            for name in root app anonymous; do callboard cert client --dir clients --name $name; done
            callboard cert member --dir clients --name kubernetes --host {CLIENT_IP}
            mkdir backup; mount -t tmpfs tmpfs backup"
        ));
        issue_certificates();
        let daemons = ALL.map(|member| {
            configure(member, member, "");
            sh(&format!("ln -s previous bin/{}", HOSTS[member]));
            Daemon::start(HOSTS[member], &serve_script(member))
        });
        ALL.into_iter().for_each(wait_ready);
        sh("callboard user add root:secret; callboard user grant-role root root
            callboard user add app:pass; callboard role add app; callboard user grant-role app app
            callboard role grant-permission --prefix app readwrite /app/
            callboard role grant-permission --prefix app readwrite /locks/
            callboard role grant-permission app readwrite /command
            callboard role grant-permission --prefix app readwrite /services/
            callboard user add dns --no-password; callboard role add dns
            callboard role grant-permission dns read /services/ --prefix
            callboard user grant-role dns dns; callboard auth enable");
        Members { daemons }
    }

    /// Stops a member gracefully.
    pub fn terminate(&mut self, member: usize) {
        let daemon = &mut self.daemons[member];
        daemon.process.signal(Signal::TERM);
        match expect("a member shuts down", || daemon.process.exited().ok_or("it runs".into())) {
            Some(status) if status.success() => {}
            Some(status) => fail("a member shuts down", status),
            None => daemon.process.kill(),
        }
    }
}

/// Issues or renews the members' certificates.
pub fn issue_certificates() {
    for member in ALL {
        sh(&format!(
            "for dir in clients members; do
                callboard cert member --force --dir $dir --name {} --host {},localhost
            done",
            HOSTS[member],
            ip(member)
        ));
    }
}

/// Writes a member's configuration file for a host, with `more` in the table of mailboxes.
pub fn configure(member: usize, host: usize, more: &str) {
    let (name, ip, host) = (HOSTS[member], ip(member), HOSTS[host]);
    let text = format!(
        r#"name = "{name}"
data-dir = "data/{host}"
listen-client-urls = "https://0.0.0.0:2379"
advertise-client-urls = "https://{ip}:2379"
cert-file = "clients/member-{name}.crt"
key-file = "clients/member-{name}.key"
trusted-ca-file = "clients/ca.crt"
client-cert-auth = true
cors = "none"
listen-peer-urls = "https://0.0.0.0:2380"
initial-advertise-peer-urls = "https://{ip}:2380"
peer-cert-file = "members/member-{name}.crt"
peer-key-file = "members/member-{name}.key"
peer-trusted-ca-file = "members/ca.crt"
peer-client-cert-auth = true
peer-skip-client-san-verification = true
initial-cluster = "n1=https://10.0.0.1:2380,n2=https://10.0.0.2:2380,n3=https://10.0.0.3:2380"
auto-rejoin = true
listen-metrics-urls = "http://0.0.0.0:2381"
listen-dns = "0.0.0.0:8600"
dns-user = "dns"
bcrypt-cost = 4
quota-backend-bytes = {QUOTA_BYTES}
backup-to = "{directory}/backup"
backup-interval = "2s"
backup-full-interval = "3m"
backup-keep = "10m"
scrub-interval = "10s"
wal-segment-bytes = {SEGMENT_BYTES}
snapshot-wal-bytes-min = {SEGMENT_BYTES}
snapshot-count = 1000
snapshot-catchup-entries = 100
[mailbox]
raft-node = {SMALL_MAILBOX}
{more}
"#,
        directory = std::env::current_dir().unwrap().display(),
    );
    fs::write(format!("{host}.toml"), text).unwrap();
}

/// Returns the script that runs a host's binary with its configuration.
pub fn serve_script(host: usize) -> String {
    let name = HOSTS[host];
    sandbox::on_host(host, &format!("env -i bin/{name} serve --config-file {name}.toml"))
}

pub fn address(host: usize, port: u16) -> SocketAddr {
    SocketAddr::new(ip(host).parse().unwrap(), port)
}

/// Returns a client of one member that acts as `root`.
pub fn client(member: usize) -> Client {
    Client::new(address(member, 2379)).tls(Arc::clone(&ROOT_TLS)).timeout(Duration::from_secs(5))
}

/// Sends a request. A status other than 2xx and those in `accepted` is an error.
pub fn send(client: &mut Client, request: &Request, accepted: &[u16]) -> Result<Response, String> {
    let response = client.send(request).map_err(|error| error.to_string())?;
    let status = response.status();
    if status < 300 || accepted.contains(&status) {
        return Ok(response);
    }
    Err(format!("{status} {}", response.text().lines().next().unwrap_or_default()))
}

/// Whether an error of [`send`] tells the client not to repeat its request.
pub fn is_permanent(error: &str) -> bool {
    error.starts_with('4') && !error.starts_with("429")
}

pub fn json(response: &Response) -> Result<Value, String> {
    serde_json::from_slice(&response.body).map_err(|error| error.to_string())
}

pub fn get_json(client: &mut Client, target: &str) -> Result<Value, String> {
    json(&send(client, &Request::new("GET", target), &[])?)
}

/// Requests a path from a member's metrics port.
pub fn probe(member: usize, target: &str) -> Result<String, String> {
    let mut client = Client::new(address(member, 2381)).timeout(Duration::from_secs(2));
    Ok(send(&mut client, &Request::new("GET", target), &[])?.text())
}

/// Runs the readiness probe of the manifests.
pub fn readiness(member: usize) -> Result<(), String> {
    probe(member, "/readyz?exclude=data_corruption").map(drop)
}

pub fn wait_ready(member: usize) {
    let ready = expect(&format!("{} becomes ready", HOSTS[member]), || readiness(member));
    ready.expect("the run cannot continue");
}

/// Waits until there are three voters, and returns their IDs and the leader.
pub fn wait_for_voters() -> ([String; 3], usize) {
    let voters = expect("the cluster returns to three voters", || {
        let status: Value = serde_json::from_str(&sandbox::try_sh(&format!(
            "callboard status {LONG_TIMEOUTS} -w json || :"
        ))?)
        .map_err(|error| error.to_string())?;
        let mut members = status["members"].as_array().cloned().unwrap_or_default();
        members.sort_by_key(|member| member["name"].to_string());
        let is_voter = |member: &Value| member["role"] == "leader" || member["role"] == "follower";
        ensure(members.len() == 3 && members.iter().all(is_voter), &status)?;
        let leader = members.iter().position(|member| member["role"] == "leader");
        Ok((ALL.map(|member| members[member]["id"].to_string()), leader.ok_or("no leader")?))
    });
    voters.expect("the run cannot continue")
}
