//! Starts the server under test, Callboard or etcd, as a separate process with loopback ports and
//! an empty directory. Both get the same flags.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use test_support::{
    cluster::Cluster,
    process::free_addr,
    server::{Server as Member, initial_cluster},
};

use super::{now, pause, process};

/// Which server a program is, in the order of the columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A server that does only the unavoidable part of the work.
    Floor,
    Etcd,
    /// The previous release of Callboard.
    Previous,
    Current,
}

/// The etcd or Callboard binary that a benchmark runs.
#[derive(Clone, Debug)]
pub struct Program {
    /// The name in the tables.
    pub name: String,
    pub path: PathBuf,
    pub kind: Kind,
    /// Flags that follow those of the workload.
    extra_flags: Vec<String>,
}

impl Program {
    /// The binary in `$BENCH_PROGRAM`, or else this package's release binary, with the flags in
    /// `$BENCH_FLAGS`.
    pub fn callboard() -> Program {
        let path = std::env::var_os("BENCH_PROGRAM");
        let path = PathBuf::from(path.unwrap_or_else(|| env!("CARGO_BIN_EXE_callboard").into()));
        let flags = std::env::var("BENCH_FLAGS").unwrap_or_default();
        let extra_flags = flags.split_whitespace().map(str::to_owned).collect();
        Program { name: "Callboard".to_owned(), path, kind: Kind::Current, extra_flags }
    }

    /// The binary in `$PREVIOUS`, or else the one from `tests/scripts/build-programs`, if it can be run.
    pub fn previous() -> Option<Program> {
        let built =
            Path::new(env!("CARGO_TARGET_TMPDIR")).join("../previous-release/release/callboard");
        let path = std::env::var_os("PREVIOUS").map_or(built, PathBuf::from);
        Program::identify(Kind::Previous, path, "Callboard Version: ", "Callboard")
    }

    /// The etcd binary in `$ETCD` or on `$PATH`, if it can be run.
    pub fn etcd() -> Option<Program> {
        let path = PathBuf::from(std::env::var_os("ETCD").unwrap_or_else(|| "etcd".into()));
        Program::identify(Kind::Etcd, path, "etcd Version: ", "etcd")
    }

    /// The column of the servers that the benchmark's own binary provides.
    pub fn floor() -> Program {
        let path = std::env::current_exe().expect("the benchmark's path");
        Program { name: "Floor".to_owned(), path, kind: Kind::Floor, extra_flags: Vec::new() }
    }

    /// Names a program with the version that it prints after `label`.
    fn identify(kind: Kind, path: PathBuf, label: &str, name: &str) -> Option<Program> {
        let output = Command::new(&path).arg("--version").stderr(Stdio::null()).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        let version = text.lines().find_map(|line| line.strip_prefix(label))?;
        Some(Program { name: format!("{name} {version}"), path, kind, extra_flags: Vec::new() })
    }

    pub fn is_etcd(&self) -> bool {
        self.kind == Kind::Etcd
    }

    /// The arguments that precede the common flags.
    fn args(&self) -> &'static [&'static str] {
        if !self.is_etcd() {
            // All clients have the same address.
            &["serve", "--max-connections-per-address=0"]
        } else if self.name.as_str() < "etcd 3.6" {
            &["--logger=zap", "--log-level=error", "--enable-v2=true"]
        } else {
            &["--logger=zap", "--log-level=error"]
        }
    }
}

/// A running server. Dropping it kills the process and removes its directory.
pub struct Server {
    program: Program,
    member: Member,
    flags: Vec<String>,
    /// The process that does the work, which may be below a wrapper script.
    pid: u32,
    tls_address: Option<SocketAddr>,
    /// The other members of its cluster.
    followers: Vec<Server>,
}

/// How long a server may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(120);

impl Server {
    /// Starts the server with an empty directory below `parent`, and waits until it serves
    /// requests.
    pub fn start(program: &Program, parent: &Path, flags: &[String]) -> Server {
        Server::start_cluster(program, parent, 1, flags)
    }

    /// Like [`Server::start_cluster`], with TLS for clients and peers. `flags` must name the
    /// certificates. [`Server::address`] then serves only metrics and health checks.
    pub fn start_with_tls(
        program: &Program,
        parent: &Path,
        size: usize,
        flags: &[String],
    ) -> Server {
        let addresses: Vec<_> = (0..size).map(|_| free_addr()).collect();
        let cluster = Cluster::founded_by(addresses.iter().map(|tls| {
            let member = prepare_member(parent, free_addr());
            let (plain, peer) = (member.client_addr(), member.peer_addr());
            member.with([
                format!("--listen-client-urls=https://{tls}"),
                format!("--advertise-client-urls=https://{tls}"),
                format!("--listen-metrics-urls=http://{plain}"),
                format!("--listen-peer-urls=https://{peer}"),
                format!("--initial-advertise-peer-urls=https://{peer}"),
            ])
        }));
        let members = cluster.into_members().into_iter().zip(addresses).map(|(member, tls)| {
            let mut server = Server::new(program, member, flags);
            server.tls_address = Some(tls);
            server
        });
        Server::start_all(members.collect())
    }

    /// Starts a cluster and returns the leader, whose CPU time and memory figures include the
    /// followers'.
    pub fn start_cluster(
        program: &Program,
        parent: &Path,
        size: usize,
        flags: &[String],
    ) -> Server {
        let cluster = Cluster::founded_by((0..size).map(|_| prepare_member(parent, free_addr())));
        let new = |member| Server::new(program, member, flags);
        Server::start_all(cluster.into_members().into_iter().map(new).collect())
    }

    fn start_all(mut members: Vec<Server>) -> Server {
        members.iter_mut().for_each(Server::spawn);
        members.iter_mut().for_each(Server::wait_until_serving);
        let leader = members.iter().position(|member| member.metric("etcd_server_is_leader") > 0.0);
        let mut leader = members.remove(leader.expect("a leader"));
        leader.followers = members;
        leader
    }

    /// Starts a member that has been added to this server's cluster, without waiting for it.
    pub fn spawn_joiner(&self, parent: &Path, peer: SocketAddr) -> Server {
        self.spawn_added(prepare_member(parent, peer))
    }

    fn spawn_added(&self, member: Member) -> Server {
        let followers = self.followers.iter().map(|follower| &follower.member);
        let cluster = initial_cluster(followers.chain([&self.member, &member]));
        let flags = [&format!("--initial-cluster={cluster}"), "--initial-cluster-state=existing"];
        let mut joiner = Server::new(&self.program, member.with(flags), &self.flags);
        joiner.spawn();
        joiner
    }

    /// Adds and starts a replica. `advertise` returns the address at which the other members reach a
    /// peer port.
    pub fn start_replica(
        &self,
        parent: &Path,
        advertise: impl FnOnce(SocketAddr) -> SocketAddr,
    ) -> Server {
        let peer = free_addr();
        let url = format!("http://{}", advertise(peer));
        let body = format!(r#"{{"peer_urls":["{url}"]}}"#);
        let add = format!(
            "POST /v3/replicas/add HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let started = now();
        while !exchange(self.address(), &add).is_some_and(|it| it.contains("200 OK")) {
            assert!(started.elapsed() < START_TIMEOUT, "the replica is not added");
            pause(Duration::from_millis(200));
        }
        let member =
            prepare_member(parent, peer).with([format!("--initial-advertise-peer-urls={url}")]);
        let mut replica = self.spawn_added(member);
        replica.wait_until_serving();
        replica
    }

    /// Stops the process with SIGSTOP, or lets it continue.
    pub fn set_frozen(&self, is_frozen: bool) {
        self.signal(if is_frozen { Signal::STOP } else { Signal::CONT });
    }

    fn new(program: &Program, member: Member, flags: &[String]) -> Server {
        let (program, flags) = (program.clone(), flags.to_vec());
        Server { program, member, flags, pid: 0, tls_address: None, followers: Vec::new() }
    }

    /// Starts the server again after [`Server::kill`]. Returns the time until it served a
    /// linearizable read.
    pub fn restart(&mut self) -> Duration {
        let started = now();
        self.spawn();
        self.wait_until_serving();
        started.elapsed()
    }

    /// Starts the process, without waiting for it.
    pub fn spawn(&mut self) {
        self.member.set_command(&self.program.path, self.program.args());
        let flags = self.flags.iter().chain(&self.program.extra_flags);
        self.member.spawn_with(&flags.map(String::as_str).collect::<Vec<_>>());
        self.pid = self.member.pid();
    }

    /// Kills etcd if it is running, and starts Callboard on its data.
    pub fn replace_etcd(&mut self) {
        self.kill();
        self.program = Program::callboard();
        self.flags.push("--adopt-etcd-data".to_owned());
        self.spawn();
    }

    /// Waits until the log contains `text`.
    pub fn wait_for_log(&self, text: &str) {
        let started = now();
        while !self.member.log().contains(text) {
            assert!(started.elapsed() < START_TIMEOUT, "{text:?} is not logged");
            pause(Duration::from_millis(20));
        }
    }

    /// Waits until the server responds to a linearizable read.
    pub fn wait_until_serving(&mut self) {
        let (started, name) = (now(), &self.program.name);
        while !self.is_serving() {
            assert_eq!(self.member.exited(), None, "{name} exited before serving requests");
            assert!(started.elapsed() < START_TIMEOUT, "{name} is not serving requests");
            pause(Duration::from_millis(2));
        }
        self.pid = process::innermost(self.pid);
    }

    fn is_serving(&self) -> bool {
        const RANGE: &str =
            "POST /v3/kv/range HTTP/1.0\r\nContent-Length: 14\r\n\r\n{\"key\":\"eA==\"}";
        let response = match self.tls_address {
            Some(_) => get(self.address(), "/health"),
            None => exchange(self.address(), RANGE),
        };
        response.is_some_and(|response| response.contains("200 OK"))
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.member.client_addr()
    }

    /// The address for clients with TLS.
    pub fn tls_address(&self) -> SocketAddr {
        self.tls_address.expect("a TLS listener")
    }

    /// This member's process ID.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// CPU seconds so far.
    pub fn cpu(&self) -> f64 {
        process::cpu(self.pid) + self.followers.iter().map(Server::cpu).sum::<f64>()
    }

    /// The CPU seconds so far of each thread of all members. They are more precise than [`Self::cpu`].
    pub fn thread_times(&self) -> BTreeMap<u32, f64> {
        let followers = self.followers.iter().flat_map(Server::thread_times);
        process::thread_times(self.pid).chain(followers).collect()
    }

    /// The CPU seconds of all members since `before`, a result of [`Self::thread_times`].
    pub fn cpu_since(&self, before: &BTreeMap<u32, f64>) -> f64 {
        let after = self.thread_times();
        after.iter().map(|(thread, time)| time - before.get(thread).unwrap_or(&0.0)).sum()
    }

    /// Resident memory in bytes.
    pub fn resident(&self) -> u64 {
        process::resident(&self.pid.to_string())
            + self.followers.iter().map(Server::resident).sum::<u64>()
    }

    /// This member's highest resident memory so far, in bytes.
    pub fn peak_resident(&self) -> u64 {
        process::peak_resident(self.pid)
    }

    /// The size of this member's files, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        fn size(path: &Path) -> u64 {
            match std::fs::read_dir(path) {
                Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
                Err(_) => path.metadata().map_or(0, |file| file.len()),
            }
        }
        size(&self.member.data_dir())
    }

    /// Has Callboard take a snapshot, and returns the seconds that it took.
    pub async fn snapshot(&self) -> f64 {
        let taken = || self.metric("etcd_debugging_snap_save_total_duration_seconds_count");
        let (before, started) = (taken(), now());
        self.signal(Signal::USR1);
        while taken() <= before {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        started.elapsed().as_secs_f64()
    }

    /// Kills all members and starts them again. Returns the time until they all serve requests.
    pub fn restart_cluster(&mut self) -> Duration {
        self.followers.iter_mut().for_each(Server::kill);
        self.kill();
        let started = now();
        self.followers.iter_mut().for_each(Server::spawn);
        self.restart();
        self.followers.iter_mut().for_each(Server::wait_until_serving);
        started.elapsed()
    }

    /// The other members of the cluster.
    pub fn followers(&self) -> &[Server] {
        &self.followers
    }

    /// The other members of the cluster.
    pub fn followers_mut(&mut self) -> &mut [Server] {
        &mut self.followers
    }

    /// The sum of all samples of a metric, or 0 if it does not exist.
    pub fn metric(&self, name: &str) -> f64 {
        let page = get(self.address(), "/metrics").unwrap_or_default();
        page.lines()
            .filter_map(|line| line.strip_prefix(name))
            .filter_map(|rest| rest.rsplit_once(' '))
            .filter(|(labels, _)| labels.is_empty() || labels.starts_with('{'))
            .filter_map(|(_, value)| value.parse::<f64>().ok())
            .sum()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if self.member.is_running() {
            self.signal(Signal::KILL);
            self.member.kill();
        }
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid as i32).expect("the process ID of a started server");
        _ = kill_process(pid, signal); // fails if the process has already ended
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // An instrumented binary built by `packaging/train` writes its profile only on a clean
        // exit.
        if std::env::var_os("LLVM_PROFILE_FILE").is_some() && self.member.is_running() {
            self.signal(Signal::TERM);
            self.member.wait_exit();
        }
        self.kill();
    }
}

fn prepare_member(parent: &Path, peer: SocketAddr) -> Member {
    Member::in_dir(parent, [free_addr(), peer]).with([format!("--name=n{}", peer.port())])
}

/// Sends one request on a new connection and returns head and body. It uses HTTP/1.0, so the
/// response is not chunked.
pub fn get(address: SocketAddr, target: &str) -> Option<String> {
    exchange(address, &format!("GET {target} HTTP/1.0\r\nHost: localhost\r\n\r\n"))
}

fn exchange(address: SocketAddr, request: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;

    stream.write_all(request.as_bytes()).ok()?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).ok()?;
    Some(String::from_utf8_lossy(&response).into_owned())
}
