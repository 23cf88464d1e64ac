//! `migrate-v2`.

use std::{
    process::{Child, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::{Output, Server, command, command_as_etcdctl, output_of, run};

/// Runs a command of the v2 API.
fn v2(server: &Server, line: &str) -> Output {
    let args: Vec<&str> = line.split(' ').collect();
    output_of(command_as_etcdctl(server, &args).env("ETCDCTL_API", "2"), b"")
}

/// Runs a command of the v2 API until it prints `expected`.
fn expect(server: &Server, line: &str, expected: &str) {
    let started = Instant::now();
    loop {
        let stdout = v2(server, line).stdout;
        if stdout == expected {
            return;
        }
        assert!(started.elapsed() < Duration::from_secs(30), "{line}: {stdout:?}");
        sleep(Duration::from_millis(50));
    }
}

/// Starts the migration. It is killed when the result is dropped.
fn start(old: &Server, new: &Server, options: &[&str]) -> Migration {
    let from = format!("--from={}", old.endpoint());
    let args = [&["migrate-v2", &from], options].concat();
    Migration(command(new, &args).stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

struct Migration(Child);

impl Drop for Migration {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

#[test]
fn each_change_is_copied_with_its_index() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    let verify = |options: &[&str]| {
        let from = format!("--from={}", old.endpoint());
        run(&new, &[&["migrate-v2", "--verify", &from], options].concat())
    };
    for line in ["set /app/port 80", "mkdir /empty", "mk --in-order /queue job", "set /_own/key 1"]
    {
        assert_eq!(v2(&old, line).status, 0, "{line}");
    }
    let output = verify(&[]);
    assert_eq!(output.status, 1);
    assert!(output.stdout.contains("/app/port: only in the old cluster\n"), "{}", output.stdout);

    let migration = start(&old, &new, &["--hidden=/_own"]);
    expect(&new, "get /app/port", "80\n");
    expect(&new, "get /queue/00000000000000000004", "job\n");
    expect(&new, "get /_own/key", "1\n");
    for line in [
        "set /app/port 81",
        "rm --recursive /queue",
        "set --ttl 500 /app/ttl x",
        "mkdir /empty/not",
    ] {
        assert_eq!(v2(&old, line).status, 0, "{line}");
    }
    expect(&new, "ls --sort --recursive -p", "/app/\n/app/port\n/app/ttl\n/empty/\n/empty/not/\n");
    assert_eq!(v2(&new, "get /app/port").stdout, "81\n");
    drop(migration);

    // It goes on after an interruption, also with what was deleted meanwhile.
    v2(&old, "rm /app/port");
    v2(&old, "set /app/last 1");
    let _migration = start(&old, &new, &["--hidden=/_own"]);
    expect(&new, "ls --sort /app", "/app/last\n/app/ttl\n");
    let output = verify(&["--hidden=/_own"]);
    assert_eq!(output.status, 0, "{}{}", output.stdout, output.stderr);
    assert!(output.stdout.contains(" 0 differ"), "{}", output.stdout);
}

#[test]
fn other_data_is_not_overwritten() {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    v2(&old, "set /a old");
    for value in ["new", "newer"] {
        v2(&new, &format!("set /a {value}"));
    }
    let from = format!("--from={}", old.endpoint());
    let output = run(&new, &["migrate-v2", &from]);
    assert_eq!(output.status, 1);
    assert!(output.stderr.contains("has other keys than"), "{}", output.stderr);
    assert_eq!(v2(&new, "get /a").stdout, "newer\n");
    let _migration = start(&old, &new, &["--overwrite"]);
    expect(&new, "get /a", "old\n");
}
