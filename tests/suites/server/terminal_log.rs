//! The log of a member that runs on a terminal.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
    time::Duration,
};

use test_support::{clock::now, server::free_addrs};

/// Runs a member on a new terminal until it prints `last`, and returns its output.
fn output_on_terminal(flags: &str, last: &str) -> (String, String) {
    let dir = tempfile::tempdir().unwrap();
    let [client, peer] = free_addrs();
    let command = format!(
        "exec \"$CALLBOARD\" serve --listen-client-urls=http://{client} --advertise-client-urls=http://{client} \
         --listen-peer-urls=http://{peer} --initial-advertise-peer-urls=http://{peer} {flags}"
    );
    let mut script = Command::new("script");
    script.args(["-qec", &command, "/dev/null"]).env("CALLBOARD", env!("CARGO_BIN_EXE_callboard"));
    script.current_dir(&dir).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut script = script.spawn().unwrap();
    let (mut stdin, stdout) = (script.stdin.take().unwrap(), script.stdout.take().unwrap());
    let mut output = String::new();
    for line in BufReader::new(stdout).lines().map(Result::unwrap) {
        if line.contains(last) {
            stdin.write_all(b"\x03").unwrap(); // Ctrl-C
        }
        output = output + line.trim_end() + "\n";
    }
    assert!(script.wait().unwrap().success(), "{output}");
    (output, format!("http://{client}"))
}

#[test]
fn a_terminal_gets_readable_lines_and_a_command_to_try() {
    let started = now();
    let (output, url) = output_on_terminal("", "Try:");
    let (before, after) = output.split_once("Callboard is ready.").expect(&output);
    // A startup that takes several seconds shows its whole log.
    let is_slow = now() - started > Duration::from_secs(5);
    assert!(is_slow || !before.contains(" INFO "), "{output}");
    assert!(after.contains("ready to serve client requests"), "{output}");
    assert!(after.contains(" INFO  stopped"), "{output}");
    assert!(output.contains(&format!("Dashboard:   {url}/ui/\n")), "{output}");
    assert!(output.contains(&format!("callboard --endpoints {url} put ")), "{output}");
    assert!(!output.contains("{\"level\""), "{output}");
}

#[test]
fn an_explicit_json_format_also_applies_on_a_terminal() {
    let (output, _) = output_on_terminal("--log-format=json", "ready to serve");
    assert!(output.contains("ready to serve"), "{output}");
    assert!(output.lines().all(|line| line.contains("{\"level\"")), "{output}");
}
