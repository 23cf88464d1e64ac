//! The hosts of the deployment: namespaces, a network, volumes, memory limits and processes.
//!
//! The run has its own PID, mount and network namespaces, so the kernel removes its processes,
//! mounts, loop devices and interfaces however it ends. Clients run in the run's network namespace.
//! Each host has another one, on the same bridge. Paths are relative to the run's directory.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, OpenOptions},
    io::{BufRead as _, BufReader, Write as _},
    mem::ManuallyDrop,
    os::unix::{fs::symlink, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Mutex,
    thread,
};

use rustix::fs::Access;
use test_support::process::Process;

/// The hosts `n1` to `n3` run the members, and `n4` is a spare.
pub const HOSTS: [&str; 4] = ["n1", "n2", "n3", "n4"];
pub const CLIENT_IP: &str = "10.0.0.100";
/// Names the run's memory cgroup, which contains one for each host.
const CGROUP_VARIABLE: &str = "DEPLOYMENT_CGROUP";

/// Runs its arguments in new namespaces, and then removes the cgroups, which belong to none. The
/// inner shell is PID 1 and reaps orphans.
const LAUNCHER: &str = r#"
    trap 'exec 2> /dev/null; kill -KILL $!
        for _ in {1..100}; do find "$DEPLOYMENT_CGROUP" -type d -delete && break; sleep 0.1; done' EXIT
    mkdir "$DEPLOYMENT_CGROUP" || exit
    unshare --net --mount --pid --mount-proc --kill-child bash -c '"$@"; exit' init "$@" &
    wait $!"#;

pub fn is_inside() -> bool {
    env::var_os(CGROUP_VARIABLE).is_some()
}

/// Returns what this machine lacks for a sandbox, if anything.
pub fn missing_requirement() -> Option<&'static str> {
    let can_unshare = Command::new("unshare").args(["--net", "--mount", "true"]).output();
    if !can_unshare.is_ok_and(|output| output.status.success()) {
        Some("requires root, to create namespaces")
    } else if rustix::fs::access("/dev/loop-control", Access::WRITE_OK).is_err() {
        Some("requires loop devices")
    } else if rustix::fs::access(memory_controller().0, Access::WRITE_OK).is_err() {
        Some("requires a writable memory cgroup")
    } else {
        None
    }
}

/// Returns the directory in which to create a memory cgroup, and the name of the limit's file.
pub fn memory_controller() -> (PathBuf, &'static str) {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    match own.lines().find_map(|line| line.split_once(":memory:")) {
        Some((_, path)) => (format!("/sys/fs/cgroup/memory{path}").into(), "memory.limit_in_bytes"),
        // In version 2, only the root can have both processes and children with limits.
        None => ("/sys/fs/cgroup".into(), "memory.max"),
    }
}

/// Runs the current test again in a sandbox, with these binaries in its `PATH`. Copies its output
/// to standard error and to the file `timeline`, and returns whether it has passed.
pub fn run(directory: &Path, binaries: &[(&str, &Path)]) -> bool {
    for name in ["bin", "logs"] {
        fs::create_dir(directory.join(name)).unwrap();
    }
    for (name, path) in binaries {
        symlink(path.canonicalize().unwrap(), directory.join("bin").join(name)).unwrap();
    }
    let path = format!("{}/bin:{}:/usr/sbin", directory.display(), env::var("PATH").unwrap());
    let mut child = Command::new("setpriv")
        .args(["--pdeathsig=TERM", "bash", "-c", LAUNCHER, "launcher"])
        .arg(env::current_exe().unwrap())
        .args(["--nocapture", "--exact", thread::current().name().unwrap()])
        .env(CGROUP_VARIABLE, memory_controller().0.join(directory.file_name().unwrap()))
        .env("PATH", path)
        .current_dir(directory)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut timeline = append(directory.join("timeline"));
    for line in BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap) {
        eprintln!("{line}");
        writeln!(timeline, "{line}").unwrap();
    }
    child.wait().unwrap().success()
}

fn append(path: impl AsRef<Path>) -> fs::File {
    OpenOptions::new().create(true).append(true).open(path).unwrap()
}

pub fn ip(host: usize) -> String {
    format!("10.0.0.{}", host + 1)
}

/// Creates the hosts. Each has a volume at `volumes/NAME`, which is also mounted at `data/NAME`.
pub fn create_hosts(memory_bytes: u64, volume_bytes: u64) {
    sh(&format!(
        "mount -t tmpfs tmpfs /run; ip link set lo up
        ip link add bridge0 up type bridge; ip address add {CLIENT_IP}/24 dev bridge0"
    ));
    let (cgroup, limit) = (env::var(CGROUP_VARIABLE).unwrap(), memory_controller().1);
    if limit == "memory.max" {
        sh(&format!("echo +memory > {cgroup}/cgroup.subtree_control"));
    }
    for (host, name) in HOSTS.iter().enumerate() {
        // Without barriers, fsync does not wait for the machine's disk, which others may keep busy.
        sh(&format!(
            "ip netns add {name}; ip link add {name} type veth peer name eth0 netns {name}
            ip link set {name} up master bridge0; ip -n {name} address add {ip}/24 dev eth0
            ip -n {name} link set eth0 up; ip -n {name} link set lo up
            mkdir {cgroup}/{name}; echo {memory_bytes} > {cgroup}/{name}/{limit}
            truncate -s {volume_bytes} image; mkfs.ext4 -q -m 0 image
            mkdir -p volumes/{name} data/{name}
            mount -o loop,nobarrier,noinit_itable image volumes/{name}; rm image
            mount --bind volumes/{name} data/{name}",
            ip = ip(host),
        ));
    }
}

/// Returns a script that runs a command on a host.
pub fn on_host(host: usize, command: &str) -> String {
    let (cgroup, name) = (env::var(CGROUP_VARIABLE).unwrap(), HOSTS[host]);
    format!("echo 0 > {cgroup}/{name}/cgroup.procs; exec nsenter --net=/run/netns/{name} {command}")
}

/// Stops whatever runs on a host, and calls `wait`. Another fault may keep the host frozen after that.
pub fn freeze_host(host: usize, wait: impl FnOnce()) {
    change_freezes(host, 1);
    wait();
    change_freezes(host, -1);
}

fn change_freezes(host: usize, more: i32) {
    static FREEZES: Mutex<[i32; HOSTS.len()]> = Mutex::new([0; HOSTS.len()]);
    let mut freezes = FREEZES.lock().unwrap();
    freezes[host] += more;
    let signal = if freezes[host] == 0 { "CONT" } else { "STOP" };
    let (cgroup, name) = (env::var(CGROUP_VARIABLE).unwrap(), HOSTS[host]);
    sh(&format!("xargs -r kill -{signal} < {cgroup}/{name}/cgroup.procs || :"));
}

/// Silently drops the packets from one host to another, by sending them to a wrong MAC address.
/// `None` stands for the clients.
pub fn drop_packets(from: Option<usize>, to: Option<usize>) {
    change_link(from, to, 1);
}

/// Undoes one call of [`drop_packets`]. Another fault may keep the link cut.
pub fn restore_packets(from: Option<usize>, to: Option<usize>) {
    change_link(from, to, -1);
}

fn change_link(from: Option<usize>, to: Option<usize>, more_cuts: i32) {
    type Link = (Option<usize>, Option<usize>);
    static CUTS: Mutex<BTreeMap<Link, i32>> = Mutex::new(BTreeMap::new());
    let mut cuts = CUTS.lock().unwrap();
    let cuts = cuts.entry((from, to)).or_default();
    *cuts += more_cuts;
    let (namespace, device) =
        from.map_or((String::new(), "bridge0"), |host| (format!("-n {}", HOSTS[host]), "eth0"));
    let to = to.map_or(CLIENT_IP.to_owned(), ip);
    sh(&match cuts {
        0 => format!("ip {namespace} neighbor delete {to} dev {device}"),
        _ => format!("ip {namespace} neighbor replace {to} dev {device} lladdr 2:0:0:0:0:1"),
    });
}

/// Prepares a shell in which the client commands act as `root` on all members.
fn shell(script: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", script]).stdin(Stdio::null()).env_clear().envs([
        ("PATH", &*env::var("PATH").unwrap()),
        ("ETCDCTL_ENDPOINTS", "https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379"),
        ("ETCDCTL_CACERT", "clients/ca.crt"),
        ("ETCDCTL_CERT", "clients/client-root.crt"),
        ("ETCDCTL_KEY", "clients/client-root.key"),
    ]);
    command
}

/// Runs a script up to its first failure. Returns its output, or all that it printed as the error.
pub fn try_sh(script: &str) -> Result<String, String> {
    let output = shell(&format!("set -e; {script}")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text + &String::from_utf8_lossy(&output.stderr))
    }
}

pub fn sh(script: &str) -> String {
    try_sh(script).unwrap_or_else(|error| panic!("{script}: {error}"))
}

/// Returns the contents of a file, which are empty if it does not exist yet.
pub fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// A script that runs in the background, in its own process group, and logs to `logs/NAME`.
pub struct Daemon {
    pub name: String,
    script: String,
    /// Never dropped: the clients run until the sandbox ends, and would report its absence.
    pub process: ManuallyDrop<Process>,
}

impl Daemon {
    pub fn start(name: &str, script: &str) -> Daemon {
        let process = Process::spawn_logged(shell(script).process_group(0), format!("logs/{name}"));
        let process = ManuallyDrop::new(process);
        Daemon { name: name.to_owned(), script: script.to_owned(), process }
    }

    /// Starts the script again after it has ended.
    pub fn restart(&mut self) {
        *self = Daemon::start(&self.name, &self.script);
    }

    pub fn last_log_line(&self) -> String {
        self.process.log().lines().last().unwrap_or_default().to_owned()
    }
}
