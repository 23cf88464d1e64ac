//! `--applied-by` and `--revert-on-failure`, with `render` and `run` as the named watchers.

use std::fs;

use rustix::process::Signal;
use serde_json::Value;
use test_support::{process::Process, server::Server};

use crate::{
    harness::{BINARY, eventually, run, write_script},
    running,
};

/// Runs the script `hook` once if there is one, and rejects a file that contains `bad`.
const CHECK: &str = r#"#!/bin/sh
if mv hook hook.used 2>/dev/null; then sh hook.used >/dev/null; fi
! grep -q bad "$1" || { printf 'line 1:\n\033[2Jbad value\n' >&2; exit 7; }
"#;

/// Fails immediately if `COLOR` is `bad`.
const PROGRAM: &str = r#"#!/bin/sh
test "$COLOR" != bad || exit 9
echo "serving $COLOR"
exec sleep 600
"#;

const CACHE: &str = "--max-stale=1h --cache=cache";

pub fn start_server(flags: &[&str]) -> Server {
    let server = Server::start(flags);
    write_script(&server, "check", CHECK);
    write_script(&server, "program", PROGRAM);
    write(&server, "color.j2", "color {{ key('/app/color') }}\n");
    write(&server, "app.yaml", "{color: green, size: 1}");
    expect(&server, "apply app.yaml /app/", 0, &[]);
    server
}

pub fn write(server: &Server, name: &str, text: &str) {
    fs::write(server.dir().join(name), text).unwrap();
}

pub fn read(server: &Server, name: &str) -> String {
    fs::read_to_string(server.dir().join(name)).unwrap_or_default()
}

pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs a command, checks its status and parts of its errors, and returns its output.
#[track_caller]
pub fn expect(server: &Server, line: &str, status: i32, errors: &[&str]) -> String {
    let output = run(server, &words(line));
    let has_errors = errors.iter().all(|text| output.stderr.contains(text));
    assert!(output.status == status && has_errors, "{line}: {output:#?}");
    assert!(!output.stderr.contains('\x1b'), "{line}: {output:#?}");
    output.stdout
}

/// Starts a command, and waits until it has confirmed its keys under `name`.
pub fn start_named(server: &Server, name: &str, line: &str) -> Process {
    let (command, rest) = line.split_once(' ').unwrap();
    let process = running::start(server, &words(&format!("{command} --watcher={name} {rest}")));
    wait_for_state(server, name, "applied");
    process
}

pub fn start_render(server: &Server) -> Process {
    start_named(server, "web", "render color.j2 out --check=./check --exec-timeout=0")
}

#[track_caller]
pub fn wait_for_state(server: &Server, name: &str, state: &str) {
    eventually(|| {
        let list = expect(server, "watchers /app/", 0, &[]);
        let is_listed = list.lines().any(|it| it.starts_with(name) && it.contains(state));
        if is_listed { Ok(()) } else { Err(list) }
    });
}

/// Returns the keys and values of the folder, on one line.
pub fn folder(server: &Server) -> String {
    words(&expect(server, "get /app/ --prefix", 0, &[])).join(" ").replace("/app/", "")
}

pub fn revision(server: &Server) -> i64 {
    let response: Value = serde_json::from_str(&expect(server, "get / -w json", 0, &[])).unwrap();
    response["header"]["revision"].as_i64().unwrap()
}

#[test]
fn render_rejects_with_the_error_of_its_template_check_or_reload() {
    let server = start_server(&[]);
    write(&server, "size.j2", "{{ key('/app/color') }} {{ key('/app/size') | int }}");
    write_script(&server, "reload", "#!/bin/sh\n! grep 13 out >&2 && cp out loaded");
    let _render =
        start_named(&server, "web", "render size.j2 out --check=./check --reload=./reload");
    for (key, bad, good, reason) in [
        ("size", "many", "2", "\"many\" is not a number"),
        ("color", "bad", "blue", "--check failed: exit status 7: line 1:\\n"),
        ("size", "13", "3", "--reload failed: exit status 1: blue 13"),
    ] {
        let errors = ["rejected by 1 watcher", "web: ", reason, "has the change nevertheless"];
        expect(&server, &format!("put /app/{key} {bad} --applied-by=1"), 1, &errors);
        assert!(folder(&server).contains(bad));
        assert!(expect(&server, "watchers /app/", 0, &[]).contains(reason));
        expect(&server, &format!("put /app/{key} {good} --applied-by=1"), 0, &["by 1 watcher"]);
        assert!(read(&server, "loaded").contains(good));
    }
}

#[test]
fn a_rejected_change_is_reverted_in_one_revision_without_the_history() {
    let server = start_server(&[]);
    write(&server, "size.j2", "{{ key('/app/size', 0) }}");
    let _renders = [start_render(&server), start_named(&server, "db", "render size.j2 size")];
    let apply = "apply app.yaml /app/ --prune --applied-by=2 --revert-on-failure";
    // A watcher counts although its key does not change, and also if nothing does.
    write(&server, "app.yaml", "{color: blue, size: 1}");
    expect(&server, apply, 0, &["revision 3 has been applied by 2 watchers"]);
    assert_eq!(read(&server, "out"), "color blue\n");
    expect(&server, apply, 0, &["no differences", "applied by 2 watchers"]);

    write(&server, "app.yaml", "{color: bad, new: 1}");
    write(&server, "hook", &format!("{BINARY} compaction 4"));
    expect(&server, apply, 1, &["revision 4 was rejected", "web: ", "reverted: revision 5 has"]);
    expect(&server, "get /app/color --rev=3", 1, &["compacted"]);
    assert_eq!((folder(&server), revision(&server)), ("color blue size 1".to_owned(), 5));

    // The repetition of a change that has stayed in the store does not succeed either.
    expect(&server, "apply app.yaml /app/ --prune --applied-by=2", 1, &["rejected"]);
    expect(&server, apply, 1, &["rejected", "this command has changed nothing"]);
}

#[test]
fn put_restores_the_value_and_its_lease() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    expect(&server, "put /app/color blue --ttl=1h --applied-by=1", 0, &[]);
    let lease = || {
        let fields = expect(&server, "get /app/color -w fields", 0, &[]);
        fields.lines().find(|line| line.contains("Lease")).unwrap().to_owned()
    };
    let before = lease();
    let put = "put /app/color bad --applied-by=1 --revert-on-failure";
    assert_eq!(expect(&server, put, 1, &["reverted: revision"]), "OK\n");
    assert_eq!((folder(&server), lease()), ("color blue size 1".to_owned(), before));
}

#[test]
fn a_concurrent_change_is_neither_overwritten_nor_taken_for_success() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    // The bad color comes last, because its check is repeated and would use up the next hook.
    for (color, size) in [("blue", 2), ("bad", 3)] {
        write(&server, "app.yaml", &format!("{{color: {color}, size: {size}}}"));
        write(&server, "hook", &format!("{BINARY} put /app/size other"));
        let before = revision(&server);
        let apply = "apply app.yaml /app/ --applied-by=1 --revert-on-failure";
        // The rest of the error depends on whether the job first sees the verdict or the write.
        expect(&server, apply, 1, &["not reverted: /app/size", "values of its other keys"]);
        assert_eq!(folder(&server), "color green size other");
        assert_eq!(revision(&server), before + 3);
        eventually(|| (read(&server, "out") == "color green\n").then_some(()).ok_or("not green"));
    }
}

#[test]
fn a_change_to_a_key_without_a_difference_is_not_taken_for_success() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    write(&server, "app.yaml", "{color: blue, size: 1}");
    write(&server, "hook", &format!("{BINARY} put /app/size other"));
    expect(&server, "apply app.yaml /app/ --applied-by=1", 1, &["/app/size", "may have applied"]);
}

#[test]
fn a_timeout_names_the_pending_watchers_and_reverts() {
    let server = start_server(&[]);
    let flags = "--applied-by=1 --revert-on-failure --timeout=1s";
    // A watcher without a name does not count.
    let unnamed = running::start(&server, &words("render color.j2 unnamed"));
    unnamed.wait_for_line("wrote");
    expect(&server, &format!("put /app/color blue {flags}"), 1, &["timed out", "reverted: "]);
    expect(&server, &format!("put /app/new 1 {flags}"), 1, &["timed out", "reverted: "]);

    let _render = start_render(&server);
    write(&server, "hook", "sleep 600");
    expect(&server, &format!("put /app/color blue {flags}"), 1, &["web: pending", "reverted: "]);
    assert_eq!(folder(&server), "color green size 1");
}

#[test]
fn nothing_is_written_if_the_options_cannot_be_honored() {
    let server = start_server(&["--max-request-bytes=20000"]);
    for key in ["color", "size"] {
        expect(&server, &format!("put /app/{key} {}", "x".repeat(12_000)), 0, &[]);
    }
    write(&server, "all.yaml", "{/a/x: 1, /b/x: 1}");
    write(&server, "large.yaml", &format!("{{a: {0}, b: {0}}}", "x".repeat(12_000)));
    for (line, status, error) in [
        ("put /a 1 --revert-on-failure", 2, "--applied-by"),
        ("put /a 1 --applied-by=0", 2, "--applied-by"),
        ("put /a 1 --applied-by=1 --at-least=1", 2, "--at-least"),
        ("put /a 1 --applied-by=1 --wait-for-watchers", 2, "--wait-for-watchers"),
        ("put /a 1 --applied-by=1 --revert-on-failure --ttl=9", 2, "--ttl"),
        ("apply app.yaml /app/ --applied-by=1 --dry-run", 2, "--dry-run"),
        ("apply all.yaml --applied-by=1", 128, "in one folder"),
        ("apply app.yaml /app/ --applied-by=1 --revert-on-failure", 1, "nothing was written"),
        ("apply large.yaml /app/ --applied-by=1", 1, "--in-parts"),
        ("apply large.yaml /app/ --applied-by=1 --in-parts --revert-on-failure", 1, "one revision"),
        ("render color.j2 out --watcher=w --once", 2, "--once"),
        ("render color.j2 - --watcher=w", 128, "needs a file"),
        ("run /app/ --watcher=w -- true", 2, "--restart"),
    ] {
        expect(&server, line, status, &[error]);
    }
    assert_eq!(revision(&server), 4);
}

#[test]
fn run_goes_back_to_the_last_good_values_only_with_a_name() {
    let server = start_server(&[]);
    let mut unnamed = running::start(&server, &words("run /app/ --restart -- ./program"));
    unnamed.wait_for_line("serving green");
    let line = format!("run /app/ --restart {CACHE} -- ./program");
    let mut named = start_named(&server, "job", &line);
    named.wait_for_line("serving green");

    expect(&server, "put /app/color bad --applied-by=1", 1, &["job: ./program ended", "status 9"]);
    named.wait_for_line("serving green");
    assert_eq!(unnamed.wait_exit().code(), Some(9));

    // After a restart, the cache has the last good values.
    named.signal(Signal::TERM);
    named.wait_exit();
    let named =
        running::start(&server, &words(&line.replace("--restart", "--restart --watcher=b")));
    named.wait_for_line("serving green");
    wait_for_state(&server, "b", "rejected");
    expect(&server, "put /app/color blue --applied-by=1", 0, &[]);
    named.wait_for_line("serving blue");

    write(&server, "app.yaml", &format!("bundle: {}", "x".repeat(140_000)));
    expect(
        &server,
        "apply app.yaml /app/ --applied-by=1",
        1,
        &["b: /app/bundle: its value is too"],
    );
}

#[test]
fn run_leaves_out_a_key_only_on_request() {
    let server = start_server(&[]);
    expect(&server, "put /app/ placeholder", 0, &[]);
    expect(&server, "run /app/ -- true", 0, &[]);
    for (name, value) in [("2fa", "on".to_owned()), ("bundle", "x".repeat(140_000))] {
        write(&server, "app.yaml", &format!("{{color: green, {name}: '{value}'}}"));
        expect(&server, &format!("import app.yaml /{name}/"), 0, &[]);
        expect(&server, &format!("run /{name}/ -- true"), 3, &["--allow-skipped"]);
        expect(&server, &format!("run /{name}/ --restart -- true"), 3, &["--allow-skipped"]);
        expect(&server, &format!("run /{name}/ --allow-skipped -- true"), 0, &["skipped"]);
    }
}

#[test]
fn run_confirms_nothing_before_the_minimum_uptime() {
    let server = start_server(&[]);
    let line = "run /app/ --restart --watcher=job --min-uptime=1h -- ./program";
    let mut named = running::start(&server, &words(line));
    named.wait_for_line("serving green");
    expect(&server, "put /app/color blue --applied-by=1 --timeout=2s", 1, &["timed out"]);
    named.wait_for_line("serving blue");
    // No values have proved good.
    expect(&server, "put /app/color bad", 0, &[]);
    assert_eq!(named.wait_exit().code(), Some(9));
}

#[test]
fn a_cache_keeps_the_last_accepted_state_without_a_name() {
    let mut server = start_server(&[]);
    let render = format!("render color.j2 out --check=./check {CACHE}-render");
    let processes = [&render, &format!("run /app/ --restart {CACHE} -- sleep 600")]
        .map(|line| running::start(&server, &words(line)));
    let wait_for_cache = |name, color| {
        let has_color = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(color);
        eventually(|| {
            fs::read(server.dir().join(name)).is_ok_and(has_color).then_some(()).ok_or(name)
        });
    };
    wait_for_cache("cache-render", "green");
    wait_for_cache("cache", "green");
    expect(&server, "put /app/color bad", 0, &[]);
    processes[0].wait_for_line("--check failed");
    wait_for_cache("cache", "bad");
    expect(&server, "del /app/ --prefix", 0, &[]);
    processes[0].wait_for_line("there is no key");
    processes[1].wait_for_line("no valid variables");
    drop(processes);
    server.kill();

    fs::remove_file(server.dir().join("out")).unwrap();
    expect(&server, &format!("{render} --once"), 0, &["using the cache"]);
    assert_eq!(read(&server, "out"), "color green\n");
    assert_eq!(expect(&server, &format!("run /app/ {CACHE} -- printenv COLOR"), 0, &[]), "bad\n");
}
