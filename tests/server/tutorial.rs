//! Runs the shell blocks of `docs/tutorial.md` in order, and checks each command's exit status and
//! the results that the page describes.
//!
//! The blocks run in a temporary copy of the project directory, in which the default ports are
//! replaced with free ones and `target/release/callboard` wraps the binary of this build.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use test_support::{
    clock::poll,
    process::{Process, free_addr},
    programs::require,
};

const TUTORIAL_TIMEOUT: Duration = Duration::from_secs(300);
const DEFAULT_PORTS: [&str; 7] = ["8600", "2379", "2380", "22379", "22380", "32379", "32380"];
/// Surrounds each command's exit status in the output.
const SEPARATOR: char = '\u{1e}';

/// Makes the binary's default addresses explicit, so that they can be replaced. A later flag wins.
const WRAPPER: &str = r#"#!/bin/sh
if [ "$1" = serve ]; then
    shift
    set -- serve --listen-client-urls=http://localhost:2379 \
        --advertise-client-urls=http://localhost:2379 --listen-peer-urls=http://localhost:2380 \
        --initial-advertise-peer-urls=http://localhost:2380 "$@"
fi
case "$*" in
*--endpoints*) ;;
*) export ETCDCTL_ENDPOINTS=http://localhost:2379 ;;
esac
exec "$BINARY" "$@"
"#;

/// Waits until a background watch is open. The page's short sleep is not enough on a busy machine.
const AWAIT_WATCH: &str = "until curl --silent http://localhost:2379/metrics \
    | grep 'under_way{class=\"held\"} [1-9]' > /dev/null || ! kill -0 $!; do sleep 0.05; done";

/// Commands that may fail, identified by a part of their text, with their exit status.
const FAILURES: [(&str, i32); 5] = [
    ("timeout 2 ", 124),
    ("--dry-run", 2), // there are differences
    ("ann:pass get /other", 1),
    ("for url in $A $B $C", 7), // the last member may be the one that was killed
    ("callboard doctor", 1),    // its warnings depend on the machine
];

/// Results that the page describes, as a part of a command and a part of that command's output.
/// Comments with a v2 error code or a number are checked without an entry here.
const RESULTS: &[(&str, &str)] = &[
    ("/readyz", "ok"),
    ("get /app/message --write-out=json", r#""mod_revision":2"#),
    ("get --prefix / --keys-only", "/app/message"),
    ("lease timetolive", "/app/worker"),
    ("callboard txn", "SUCCESS"),
    ("watch --prefix /app/ --rev=2", "Hello Callboard"),
    ("callboard lock", "locked"),
    ("/kv/app/mode?wait&timeout=30s", r#""value":"maintenance""#),
    ("values=text&since=1", r#""value":"Hello Callboard""#),
    ("2379/services/web", r#""host":"10.0.0.2""#),
    ("+short web.service", "10.0.0.1"),
    ("v2.web.service", "8080 0a000002.addr.callboard."),
    ("/services/web?wait", r#""instances":[{"id":"b""#),
    ("ls -l /app/", "db-test"),
    ("history /app/db/", "5433"),
    ("export /app/db/", "10.0.0.7"),
    ("--dry-run", "6000"),
    ("callboard run", "connecting to 10.0.0.7:6000"),
    ("render --once", "server 10.0.0.7:6000;"),
    ("CALLBOARD_EVENT_KEY", "/app/message is now Hello Callboard"),
    ("?prefix&keys_only", "/app/config"),
    ("text/event-stream", "green"),
    ("/v2/keys/app/colo", r#""value":"green""#),
    ("/v3/kv/range", r#""value":"eWVz""#),
    ("curl -i $KEYS/message", "Hello Callboard"),
    ("prevValue=alice", "compareAndSwap"),
    ("queue?recursive=true&sorted=true", "job2"),
    ("config?wait=true", r#""value":"green""#),
    ("waitIndex=1", "job1"),
    ("clock?wait=true", r#""value":"1""#),
    ("/health", r#""health":"true""#),
    ("/metrics", "etcd_server_has_leader 1"),
    ("last-words", "acknowledged"),
    ("ls -l default.etcd/member/snap", ".snap"),
    ("$C/v2/keys/colo", r#""value":"blue""#),
    ("for url in $A $B $C", r#""value":"green""#),
    ("ann:pass put", "OK"),
    ("ann:pass get /other", "permission denied"),
    ("curl -u ann:pass", "written by ann"),
    ("/version", "etcdserver"),
    ("cert.pem get --prefix /app/", "written by ann"),
];

/// Returns the commands of the page's `sh` blocks: one per line, or per here-document.
fn commands(page: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for block in page.split("```sh\n").skip(1) {
        let mut lines = block.split("```").next().unwrap().lines();
        while let Some(line) = lines.next() {
            let mut command = line.to_owned();
            if let Some((_, delimiter)) = line.split_once("<<") {
                let delimiter = delimiter.trim_matches('\'');
                for line in lines.by_ref().take_while(|line| *line != delimiter) {
                    write!(command, "\n{line}").unwrap();
                }
                write!(command, "\n{delimiter}").unwrap();
            }
            commands.extend(Some(command).filter(|command| !command.is_empty()));
        }
    }
    commands
}

fn is_background(command: &str) -> bool {
    command.ends_with('&')
}

/// A temporary project directory and the shells that run in it.
struct Sandbox {
    shells: Vec<Process>,
    dir: tempfile::TempDir,
    ports: BTreeMap<&'static str, u16>,
}

impl Sandbox {
    fn new() -> Sandbox {
        let ports = DEFAULT_PORTS.map(|port| (port, free_addr().port())).into();
        let sandbox = Sandbox { dir: tempfile::tempdir().unwrap(), ports, shells: Vec::new() };
        sandbox.write("target/release/callboard", WRAPPER);
        for path in ["config/three-members.sh", "config/single-member.toml"] {
            sandbox.write(path, &read(path));
        }
        sandbox
    }

    /// Writes an executable file in which the default ports are replaced.
    fn write(&self, name: &str, text: &str) {
        let mut replaced = String::new();
        for word in text.split_inclusive(|c: char| !c.is_ascii_digit()) {
            let number = word.trim_end_matches(|c: char| !c.is_ascii_digit());
            match self.ports.get(number) {
                Some(port) => write!(replaced, "{port}{}", &word[number.len()..]).unwrap(),
                None => replaced.push_str(word),
            }
        }
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, replaced).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Starts a shell in a new process group. Returns the path of its output.
    fn start_shell(&mut self, name: &str, script: &str) -> PathBuf {
        self.write(name, script);
        let path = self.dir.path().join(name).with_extension("out");
        let mut shell = Command::new("bash");
        shell
            .arg(name)
            .current_dir(self.dir.path())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("BINARY", env!("CARGO_BIN_EXE_callboard"))
            .process_group(0);
        self.shells.push(Process::spawn_logged(&mut shell, &path));
        path
    }
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// Runs the commands, the first one in a separate shell as the page instructs. Returns the output
/// and exit status of the others.
fn run(server: &str, commands: &[String]) -> Vec<(String, i32)> {
    let mut sandbox = Sandbox::new();
    let arguments = server.strip_prefix("cargo run --release -- ").expect("the first command");
    sandbox.start_shell("first", &format!("target/release/callboard {arguments}\n"));

    let mut script = String::new();
    for command in commands {
        writeln!(script, "{command}\nprintf '{SEPARATOR}%s{SEPARATOR}' $?").unwrap();
        if command.starts_with("curl") && is_background(command) {
            writeln!(script, "{AWAIT_WATCH}").unwrap();
        }
    }
    let path = sandbox.start_shell("second", &script);
    let output = || String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
    let is_done = || (output().matches(SEPARATOR).count() == 2 * commands.len()).then_some(());
    assert!(poll(TUTORIAL_TIMEOUT, is_done).is_some(), "the tutorial hangs:\n{}", output());
    let output = output();
    let parts: Vec<&str> = output.split(SEPARATOR).collect();
    let pairs = parts.as_chunks::<2>().0.iter();
    pairs.map(|[output, status]| ((*output).to_owned(), status.parse().unwrap())).collect()
}

/// Returns whether the output agrees with the command's trailing comment, if that states a result.
fn matches_comment(command: &str, output: &str) -> bool {
    let Some((_, comment)) = command.split_once("  # ") else { return true };
    let result = comment.split(':').next().unwrap();
    match result.strip_prefix("errorCode ") {
        Some(code) => output.contains(&format!(r#""errorCode":{code},"#)),
        // curl prints only the body, which names the revision of the existing key.
        None if result == "412" => output.contains("revision"),
        None if result.parse::<u32>().is_ok() => output.contains(result),
        None if result == "deleted" => output.is_empty() || output.contains(r#""errorCode":100"#),
        None => true,
    }
}

#[test]
fn the_tutorial_works_as_written() {
    let all = commands(&read("docs/tutorial.md"));
    for (part, _) in RESULTS {
        assert!(all.iter().any(|command| command.contains(part)), "no command has {part:?}");
    }
    require("dig");
    let (server, commands) = all.split_first().unwrap();
    let results = run(server, commands);

    let mut failures = Vec::new();
    for (index, (command, (output, status))) in commands.iter().zip(&results).enumerate() {
        // A background command prints while later ones run.
        let end = if is_background(command) { results.len() } else { index + 1 };
        let length = commands[index..end].iter().take_while(|command| *command != "wait").count();
        let outputs = results[index..end].iter().take(length + 1);
        let all_output: String = outputs.map(|(output, _)| output.as_str()).collect();

        let mut expected = RESULTS.iter().filter(|(part, _)| command.contains(part));
        let may_fail = FAILURES.iter().any(|(part, code)| command.contains(part) && code == status);
        let is_ok = (*status == 0 || may_fail)
            && matches_comment(command, output)
            && expected.all(|(_, text)| all_output.contains(text));
        if !is_ok {
            failures.push(format!("$ {command}\n{all_output}[exit status {status}]"));
        }
    }
    assert!(failures.is_empty(), "unexpected results:\n\n{}", failures.join("\n\n"));
}
