//! Starts servers in temporary directories, and runs commands against them.

use std::{
    env,
    ffi::OsStr,
    fmt::{Debug, Write as _},
    fs::{self, Permissions},
    io::Write as _,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use test_support::{clock::poll, cluster::Cluster, process::WAIT, server::Server};

/// The binary of this build.
pub const BINARY: &str = env!("CARGO_BIN_EXE_callboard");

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

/// Starts the members `n1`, `n2`, … of a cluster, and waits until all are ready.
pub fn start_cluster<const N: usize>(flags: &[&str]) -> [Server; N] {
    let members = (1..=N).map(|number| Server::named(&format!("n{number}")).with(flags));
    Cluster::founded_by(members).started().into_members().try_into().unwrap()
}

/// Replaces the data of a single-member cluster with a snapshot or with a copy of etcd's data
/// directory, and starts the server again. The revisions and the history are those of the source.
pub fn restore_from(server: &mut Server, source: &str) {
    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    let peer_urls = format!("--initial-advertise-peer-urls={}", server.peer_url());
    let args = ["restore", source, "data", "--name=n1", "--bump-revision=0", &peer_urls];
    let restored = run(server, &args);
    assert_eq!(restored.status, 0, "{}", restored.stderr);
    server.restart();
}

pub fn run(server: &Server, args: &[&str]) -> Output {
    output_of(&mut command(server, args), b"")
}

/// Runs a command whose arguments are separated by spaces, and checks that it succeeds.
#[track_caller]
pub fn succeed(server: &Server, line: &str) -> Output {
    let output = run_line(server, line);
    assert_eq!(output.status, 0, "{line}: {output:?}");
    output
}

/// Runs a command whose arguments are separated by spaces.
pub fn run_line(server: &Server, line: &str) -> Output {
    run(server, &line.split(' ').collect::<Vec<_>>())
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
/// more digits vary between runs and are replaced with `ID`. So are the times of `history`, with `TIME`.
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
        let source = format!("reported by {}", server.client_addr());
        let printed = output.stdout.replace(&source, "reported by MEMBER");
        let printed = printed.split_inclusive('\n');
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
    let path = server.dir().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

fn without_ids(line: &str) -> String {
    let is_time = |word: &&str| word.len() == 27 && word.ends_with('Z') && word.contains('T');
    let time = line.split_whitespace().find(is_time);
    let line = time.map_or(line.to_owned(), |time| line.replace(time, "TIME"));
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
    let link = server.dir().join("etcdctl");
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
        .current_dir(server.dir())
        .env_clear()
        .env("PATH", env::var_os("PATH").unwrap_or_default())
        .env("HOME", server.dir())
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
