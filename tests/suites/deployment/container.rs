//! A member on loopback ports, in a dedicated memory cgroup.

use std::{
    fs,
    net::SocketAddr,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use tempfile::TempDir;
use test_support::{
    clock::poll,
    http::Client,
    process::{Process, free_addr},
    programs::{fail_prerequisite, path_in},
};

use crate::sandbox::memory_controller;

/// Gigabytes take long to load and to back up on a busy machine.
pub const WAIT: Duration = Duration::from_mins(15);

/// Returns the binary under test.
pub fn binary() -> PathBuf {
    path_in("CALLBOARD_BINARY").unwrap_or(env!("CARGO_BIN_EXE_callboard").into())
}

pub struct Container {
    pub name: String,
    pub client: SocketAddr,
    pub peer_url: String,
    pub flags: Vec<String>,
    pub directory: TempDir,
    process: Option<Process>,
    cgroup: PathBuf,
}

impl Container {
    /// Prepares the members of a cluster, with these limits in MiB.
    pub fn cluster(limits: &[u64]) -> Vec<Container> {
        let mut members: Vec<_> =
            (1..).zip(limits).map(|(n, &mib)| Container::new(n, mib)).collect();
        let peers: Vec<_> =
            members.iter().map(|it| format!("{}={}", it.name, it.peer_url)).collect();
        for member in &mut members {
            member.flags.push(format!("--initial-cluster={}", peers.join(",")));
        }
        members
    }

    fn new(number: u32, mib: u64) -> Container {
        let directory = tempfile::Builder::new().prefix("callboard-capacity-").tempdir().unwrap();
        let cgroup = memory_controller().0.join(directory.path().file_name().unwrap());
        if fs::create_dir(&cgroup).is_err() {
            fail_prerequisite("requires a writable memory cgroup");
        }
        let (name, client) = (format!("n{number}"), free_addr());
        let peer_url = format!("http://{}", free_addr());
        let flags = vec![
            format!("--name={name}"),
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
        ];
        let member = Container { name, client, peer_url, flags, directory, process: None, cgroup };
        member.set_limit(mib);
        member
    }

    pub fn set_limit(&self, mib: u64) {
        // Each version of cgroups has one of the two files for swap space, if it is accounted.
        let with_swap = self.cgroup.join("memory.memsw.limit_in_bytes");
        _ = fs::write(&with_swap, "-1");
        fs::write(self.cgroup.join(memory_controller().1), (mib << 20).to_string()).unwrap();
        _ = fs::write(&with_swap, (mib << 20).to_string());
        _ = fs::write(self.cgroup.join("memory.swap.max"), "0");
    }

    /// Limits the running member to a share of one core.
    pub fn set_cpu_percent(&mut self, percent: u64) {
        let quota = (percent * 1000).to_string(); // of the default period of 100 ms
        if memory_controller().1 == "memory.max" {
            return fs::write(self.cgroup.join("cpu.max"), quota).expect("the CPU controller");
        }
        let group = self.cpu_cgroup();
        fs::create_dir_all(&group).expect("the CPU controller");
        fs::write(group.join("cpu.cfs_quota_us"), quota).unwrap();
        fs::write(group.join("cgroup.procs"), self.process().pid().to_string()).unwrap();
    }

    /// Returns the separate group that version 1 of cgroups needs for that.
    fn cpu_cgroup(&self) -> PathBuf {
        Path::new("/sys/fs/cgroup/cpu").join(self.cgroup.file_name().unwrap())
    }

    /// Returns a command that runs `binary` in the cgroup.
    pub fn command(&self, binary: &Path) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", r#"echo 0 > "$0/cgroup.procs" && exec "$@""#]).arg(&self.cgroup);
        command.arg(binary.canonicalize().unwrap()).env_clear().current_dir(&self.directory);
        command
    }

    pub fn start(&mut self, binary: &Path) {
        let command = ["serve", "--data-dir=data"].map(str::to_owned);
        self.spawn(binary, &[&command, &self.flags[..]].concat());
    }

    /// Starts `callboard gateway` instead of a member.
    pub fn start_gateway(&mut self, endpoint: SocketAddr) {
        let listen = format!("--listen-addr={}", self.client);
        self.spawn(&binary(), &["gateway".to_owned(), listen, format!("--endpoints={endpoint}")]);
    }

    fn spawn(&mut self, binary: &Path, args: &[String]) {
        // Cached pages count toward the group that reads them first, and a debug build's code would
        // not fit in the smallest groups.
        fs::read(binary).unwrap();
        let mut command = self.command(binary);
        command.args(args).process_group(0);
        self.process = Some(Process::spawn_logged(&mut command, self.directory.path().join("log")));
    }

    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }

    /// Checks that the kernel has killed nothing, and then kills the member.
    pub fn kill(&mut self) {
        assert_eq!(self.kills(), 0, "{} ran out of memory", self.name);
        self.process = None;
    }

    /// Returns the group's anonymous memory and the socket buffers that count toward its limit.
    pub fn used_mib(&self) -> u64 {
        let statistics = fs::read_to_string(self.cgroup.join("memory.stat")).unwrap();
        let lines = statistics.lines().filter_map(|line| line.split_once(' '));
        let used = lines.filter(|(name, _)| ["rss", "anon", "sock"].contains(name));
        used.map(|(_, bytes)| bytes.parse::<u64>().unwrap()).sum::<u64>() >> 20
    }

    fn kills(&self) -> u64 {
        let read = |name| fs::read_to_string(self.cgroup.join(name));
        let events = read("memory.events").or_else(|_| read("memory.oom_control")).unwrap();
        events.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap()
    }

    /// Waits until the member serves linearizable reads.
    pub fn wait_ready(&mut self) {
        let address = self.client;
        let is_ready = || Client::new(address).get("/readyz").is_ok_and(|it| it.status() == 200);
        self.process().wait_until("ready", WAIT, is_ready);
    }

    pub fn metric(&self, name: &str) -> u64 {
        let page = Client::new(self.client).timeout(WAIT).get("/metrics").unwrap().text();
        page.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
            .unwrap()
    }

    /// Runs a client command from outside the cgroup. Returns whether it succeeded, and its output.
    pub fn ctl(&self, args: &[&str]) -> (bool, String) {
        let mut command = Command::new(binary());
        command
            .env_clear()
            .arg(format!("--endpoints={}", self.client))
            .arg("--command-timeout=15m");
        let output = command.args(args).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if self.kills() > 0 {
            eprintln!("{} ran out of memory", self.name);
        }
        self.process = None;
        poll(Duration::from_secs(30), || fs::remove_dir(&self.cgroup).ok());
        _ = fs::remove_dir(self.cpu_cgroup()); // most members have none
    }
}
