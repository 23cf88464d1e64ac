//! Starts servers in temporary directories, and runs commands against them.

use std::{
    env,
    ffi::OsStr,
    fmt::{Debug, Write as _},
    fs::{self, File, Permissions},
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{clock::poll, process::free_addr};

/// The binary of this build.
pub const BINARY: &str = env!("CARGO_BIN_EXE_callboard");

/// How long a test waits for an event before it fails.
const WAIT: Duration = Duration::from_secs(30);

/// A server with a dedicated directory. It is killed when dropped.
pub struct Server {
    folder: tempfile::TempDir,
    args: Vec<String>,
    client_port: u16,
    child: Option<Child>,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// The exit status, or -1 after a signal.
    pub status: i32,
    /// Standard output. Invalid UTF-8 is replaced.
    pub stdout: String,
    /// Standard error. Invalid UTF-8 is replaced.
    pub stderr: String,
}

impl Server {
    /// Starts a server with additional arguments, and waits until it is ready.
    pub fn start(args: &[&str]) -> Server {
        let [server] = Server::start_cluster(args);
        server
    }

    /// Starts a server that also listens for clients on `urls`.
    pub fn start_with_listeners(urls: &[String], args: &[&str]) -> Server {
        let mut server = Server::start(&[]);
        let urls = format!("http://{},{}", server.endpoint(), urls.join(","));
        server.args.push(format!("--listen-client-urls={urls}"));
        server.args.extend(args.iter().map(ToString::to_string));
        server.restart();
        server
    }

    /// Starts the members `n1`, `n2`, … of a cluster, and waits until all are ready.
    pub fn start_cluster<const N: usize>(args: &[&str]) -> [Server; N] {
        let ports = [(); N].map(|()| (free_addr().port(), free_addr().port()));
        let cluster: Vec<String> = (1..)
            .zip(&ports)
            .map(|(number, (_, peer))| format!("n{number}=http://127.0.0.1:{peer}"))
            .collect();
        let mut number = 0;
        let mut servers = ports.map(|(client_port, peer_port)| {
            number += 1;
            let folder = tempfile::Builder::new().prefix("callboard-cli-").tempdir().unwrap();
            let mut all = vec![
                "serve".to_owned(),
                format!("--name=n{number}"),
                format!("--data-dir={}", folder.path().join("data").display()),
                format!("--listen-client-urls=http://127.0.0.1:{client_port}"),
                format!("--advertise-client-urls=http://127.0.0.1:{client_port}"),
                format!("--listen-peer-urls=http://127.0.0.1:{peer_port}"),
                format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer_port}"),
                format!("--initial-cluster={}", cluster.join(",")),
            ];
            all.extend(args.iter().map(ToString::to_string));
            let mut server = Server { folder, args: all, client_port, child: None };
            server.spawn();
            server
        });
        servers.iter_mut().for_each(Server::wait_ready);
        servers
    }

    /// Returns the address for clients, as `host:port`.
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// Returns the server's directory. Its data is in `data`; tests may put files next to that.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn send(&self, signal: Signal) {
        kill_process(Pid::from_child(self.child.as_ref().expect("it runs")), signal).unwrap();
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            _ = child.kill();
            _ = child.wait();
        }
    }

    /// Starts the server again, with the same ports and data.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn();
        self.wait_ready();
    }

    /// Replaces the data of a single-member cluster with a snapshot or with a copy of etcd's data
    /// directory, and starts the server again.
    pub fn restore_from(&mut self, source: &str) {
        self.kill();
        fs::remove_dir_all(self.folder().join("data")).unwrap();
        let peer_urls =
            self.args.iter().find(|arg| arg.starts_with("--initial-advertise-peer-urls"));
        let restored = run(self, &["restore", source, "data", "--name=n1", peer_urls.unwrap()]);
        assert_eq!(restored.status, 0, "{}", restored.stderr);
        self.restart();
    }

    fn spawn(&mut self) {
        let log = File::options().create(true).append(true).open(self.log_path()).unwrap();
        let mut command = Command::new(BINARY);
        command.args(&self.args).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(command.spawn().unwrap());
    }

    fn wait_ready(&mut self) {
        let is_ready = poll(WAIT, || {
            let has_exited = self.child.as_mut()?.try_wait().unwrap().is_some();
            if has_exited { Some(false) } else { self.is_ready().then_some(true) }
        });
        let log = || fs::read_to_string(self.log_path()).unwrap_or_default();
        assert_eq!(is_ready, Some(true), "the server is not ready\n{}", log());
    }

    fn is_ready(&self) -> bool {
        let Ok(mut stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, self.client_port)) else {
            return false;
        };
        let request = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let mut response = Vec::new();
        _ = stream.write_all(request).and_then(|()| stream.read_to_end(&mut response));
        response.starts_with(b"HTTP/1.1 200 ")
    }

    fn log_path(&self) -> PathBuf {
        self.folder().join("log")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

pub fn run(server: &Server, args: &[&str]) -> Output {
    output_of(&mut command(server, args), b"")
}

/// Runs a command with standard input.
pub fn run_with_input(server: &Server, args: &[&str], input: impl AsRef<[u8]>) -> Output {
    output_of(&mut command(server, args), input.as_ref())
}

/// Runs a command under the name `etcdctl`.
pub fn run_as_etcdctl(server: &Server, args: &[&str]) -> Output {
    output_of(&mut command_as_etcdctl(server, args), b"")
}

/// Returns an unstarted command, for setting variables or reading its output while it runs.
pub fn command(server: &Server, args: &[&str]) -> Command {
    prepared(BINARY, server, args)
}

/// Returns a command under the name `etcdctl` that is not started yet.
pub fn command_as_etcdctl(server: &Server, args: &[&str]) -> Command {
    prepared(etcdctl(server), server, args)
}

/// Runs the shell commands of a session and compares their output. In `text`, each command follows
/// `$ `, continues on lines that begin with `> `, and is followed by its output. Numbers with 16 or
/// more digits vary between runs and are replaced with `ID`.
///
/// To record a session from another `etcdctl`, set `GOLDEN_ETCDCTL` to its path: the test prints
/// its output.
pub fn check_session(server: &Server, text: &str) {
    let etcdctl = etcdctl(server);
    let folders =
        [&etcdctl, Path::new(BINARY)].map(|path| path.parent().unwrap().display().to_string());
    let path = format!("{}:{}", folders.join(":"), env::var("PATH").unwrap());
    let mut actual = String::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let Some(first) = line.strip_prefix("$ ") else { continue };
        let mut script = first.to_owned();
        _ = writeln!(actual, "$ {first}");
        while let Some(next) = lines.peek().and_then(|line| line.strip_prefix('>')) {
            _ = write!(script, "\n{}", next.strip_prefix(' ').unwrap_or(next));
            _ = writeln!(actual, ">{next}");
            lines.next();
        }
        let script = format!("{{ {script}\n}} 2>&1");
        let output = output_of(prepared("sh", server, &["-c", &script]).env("PATH", &path), b"");
        let printed = output.stdout.split_inclusive('\n');
        actual.extend(printed.filter(|line| !line.starts_with("{\"level\":")).map(without_ids));
        if output.status != 0 {
            _ = writeln!(actual, "[exit status {}]", output.status);
        }
    }
    assert!(!actual.is_empty(), "the session has no commands");
    assert!(actual == text, "the session is now:\n{actual}");
}

/// Writes a script to the server's directory, in which sessions run.
pub fn write_script(server: &Server, name: &str, text: &str) {
    let path = server.folder().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

fn without_ids(line: &str) -> String {
    let mut text = String::new();
    for part in line.split_inclusive(|c: char| !c.is_ascii_digit()) {
        let digits = part.trim_end_matches(|c: char| !c.is_ascii_digit());
        text += if digits.len() < 16 { digits } else { "ID" };
        text += &part[digits.len()..];
    }
    text
}

/// Returns a link named `etcdctl` to the binary under test, or to `$GOLDEN_ETCDCTL`.
fn etcdctl(server: &Server) -> PathBuf {
    let binary = env::var_os("GOLDEN_ETCDCTL").unwrap_or_else(|| BINARY.into());
    let link = server.folder().join("etcdctl");
    if let Err(error) = symlink(binary, &link) {
        assert!(link.exists(), "cannot create a link: {error}");
    }
    link
}

/// Calls `check` until it returns `Ok`. Panics with the last error if that takes too long.
#[track_caller]
pub fn eventually<T, E: Debug>(mut check: impl FnMut() -> Result<T, E>) -> T {
    let mut last_error = None;
    let value = poll(WAIT, || check().map_err(|error| last_error = Some(error)).ok());
    value.unwrap_or_else(|| panic!("timed out; the last result was {last_error:#?}"))
}

/// Runs a command until it succeeds and prints exactly `expected`.
#[track_caller]
pub fn wait_for_output(server: &Server, args: &[&str], expected: &str) {
    eventually(|| match run(server, args) {
        output if output.status == 0 && output.stdout == expected => Ok(()),
        output => Err((args, expected, output)),
    });
}

/// A background process that is killed when it is dropped.
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// Runs a command created by [`command`] and waits for it to exit.
pub fn output_of(command: &mut Command, input: &[u8]) -> Output {
    let streams = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = streams.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let output = thread::scope(|scope| {
        // A command may exit without reading its input.
        scope.spawn(move || stdin.write_all(input));
        child.wait_with_output().unwrap()
    });
    Output {
        status: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Isolates a command from the environment and home directory of whoever runs the tests.
pub fn prepared(program: impl AsRef<OsStr>, server: &Server, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command
        .args(args)
        .current_dir(server.folder())
        .env_clear()
        .env("PATH", env::var_os("PATH").unwrap_or_default())
        .env("HOME", server.folder())
        .env("ETCDCTL_ENDPOINTS", server.endpoint());
    command
}

#[test]
fn a_value_survives_a_restart() {
    let mut server = Server::start(&[]);
    for run in [run, run_as_etcdctl] {
        let output = run(&server, &["put", "key", "value"]);
        assert_eq!(output, Output { status: 0, stdout: "OK\n".into(), stderr: String::new() });
        server.restart();
    }
}
