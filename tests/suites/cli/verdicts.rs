//! Deployments on a bad day: jobs that are canceled or lose a response, watchers that come and
//! go, and members that fail.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    os::unix::process::ExitStatusExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

use rustix::process::Signal;
use test_support::{
    clock::poll,
    cluster::Cluster,
    http::{Client, Request},
    process::{Process, WAIT},
    server::Server,
};

use crate::{
    deployments::{
        expect, folder, read, revision, start_named, start_render, start_server, wait_for_state,
        words, write,
    },
    harness::{BINARY, eventually, prepared, run_line, write_script},
};

pub const DEPLOY: &str = "--applied-by=all --revert-on-failure --timeout=5m";
/// A hook that delays the verdict for as long as the file `hold` exists.
const HOLD: &str = "touch held; while test -e hold; do sleep 0.05; done";

/// Starts a command that logs to the file `log`.
pub fn start_logged(server: &Server, log: &str, line: &str) -> Process {
    let mut command = prepared("env", server, &["--default-signal", BINARY]);
    Process::spawn_logged(command.args(words(line)), server.dir().join(log)).terminate_on_drop()
}

/// Starts a job, and waits until the check of its change is being held.
pub fn start_held(server: &Server, line: &str) -> Process {
    for name in ["held", "first.log"] {
        _ = fs::remove_file(server.dir().join(name));
    }
    write(server, "hold", "");
    write(server, "hook", HOLD);
    let mut job = start_logged(server, "first.log", line);
    job.wait_until("held", WAIT, || server.dir().join("held").exists());
    job
}

pub fn release(server: &Server) {
    fs::remove_file(server.dir().join("hold")).unwrap();
}

#[track_caller]
pub fn wait_for_log(job: &Process, text: &str) {
    assert!(poll(2 * WAIT, || job.log().contains(text).then_some(())).is_some(), "{}", job.log());
}

#[track_caller]
pub fn expect_end(job: &mut Process, status: i32, text: &str) {
    let code = poll(4 * WAIT, || job.exited()).and_then(|status| status.code());
    assert!(code == Some(status) && job.log().contains(text), "{code:?}: {}", job.log());
}

/// Waits until `/watchers` has a text.
#[track_caller]
fn wait_for_report(server: &Server, text: &str) {
    eventually(|| {
        let report = expect(server, "watchers /app/ -w json", 0, &[]);
        if report.contains(text) { Ok(()) } else { Err(report) }
    });
}

#[test]
fn a_signal_reverts_an_unconfirmed_change_and_then_ends_the_command() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    write(&server, "app.yaml", "{color: blue, new: 1}");
    for (signal, line) in
        [(Signal::TERM, "put /app/color blue"), (Signal::INT, "apply app.yaml /app/")]
    {
        let mut job = start_held(&server, &format!("{line} {DEPLOY}"));
        job.signal(signal);
        assert_eq!(job.wait_exit().signal(), Some(signal.as_raw()));
        assert!(job.log().contains("reverted: revision"), "{}", job.log());
        assert_eq!(folder(&server), "color green size 1");
        release(&server);
        wait_for_state(&server, "web", "applied");
    }
}

/// Starts a proxy that breaks the first connection on which `value` is sent. With `is_applied`, it does
/// that after the server has stored the value, and otherwise before.
fn losing_proxy(server: &Server, value: &'static str, is_applied: bool) -> String {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.client_addr());
    let address = listener.local_addr().unwrap().to_string();
    let has_broken = Arc::new(AtomicBool::new(false));
    let serve = move |mut client: TcpStream| -> io::Result<()> {
        let mut member = TcpStream::connect(target)?;
        let (mut responses, mut receiver) = (member.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut responses, &mut receiver));
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = client.read(&mut buffer)? {
            let chunk = &buffer[..length];
            let has_value = chunk.windows(value.len()).any(|part| part == value.as_bytes());
            if !has_value || has_broken.swap(true, SeqCst) {
                member.write_all(chunk)?;
                continue;
            }
            client.shutdown(Shutdown::Both)?;
            if is_applied {
                member.write_all(chunk)?;
                let read = Request::new("GET", "/kv/app/color");
                poll(WAIT, || {
                    (Client::new(target).send(&read).ok()?.text() == value).then_some(())
                });
            }
            break;
        }
        member.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(client));
        }
    });
    address
}

#[test]
fn a_job_continues_after_it_has_lost_the_response_to_its_write() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    write(&server, "app.yaml", "{color: too-bad, size: 2}");
    for (line, value, is_applied, status, revisions) in [
        ("apply app.yaml /app/", "too-bad", true, 1, 2),
        ("apply app.yaml /app/", "too-bad", false, 1, 2),
        ("put /app/color too-bad", "too-bad", true, 1, 2),
        ("put /app/color purple", "purple", true, 0, 1),
        ("put /app/color yellow", "yellow", false, 0, 1),
    ] {
        let (proxy, before) = (losing_proxy(&server, value, is_applied), revision(&server));
        let mut command = prepared(BINARY, &server, &words(&format!("{line} {DEPLOY}")));
        let log = server.dir().join(format!("{before}.log"));
        let mut job = Process::spawn_logged(command.env("ETCDCTL_ENDPOINTS", proxy), log);
        expect_end(&mut job, status, "checking if it was applied");
        let color = if status == 0 { value } else { "green" };
        assert_eq!(folder(&server), format!("color {color} size 1"), "{}", job.log());
        assert_eq!(revision(&server), before + revisions, "{}", job.log());
    }
}

#[test]
fn a_rejection_without_a_job_is_shown_and_retried() {
    let server = start_server(&[]);
    let mut render = start_render(&server);
    // A slow machine can cause other findings, so the exit status says nothing about this one.
    let doctor = || run_line(&server, "doctor").stdout;
    expect(&server, "put /app/color bad", 0, &[]);
    wait_for_state(&server, "web", "rejected");
    eventually(|| {
        let found = doctor();
        let is_advice = found.contains("ADVICE   a named watcher has rejected a change");
        if is_advice && found.contains("web:") { Ok(()) } else { Err(found) }
    });

    let errors = ["the current values are rejected", "those were rejected too"];
    expect(&server, &format!("put /app/color bad-2 {DEPLOY}"), 1, &errors);

    // The rejection outlasts a process that exits because of it.
    render.terminate();
    fs::remove_file(server.dir().join("out")).unwrap();
    eventually(|| {
        assert_eq!(
            run_line(&server, "render color.j2 out --check=./check --watcher=web").status,
            1
        );
        let metrics = server.client().send(&Request::new("GET", "/metrics")).unwrap().text();
        metrics.contains(r#"callboard_named_watchers{state="rejected"} 1"#).then_some(()).ok_or(())
    });
    expect(&server, "put /app/color blue", 0, &[]);
    eventually(|| {
        let found = doctor();
        if found.contains("has rejected") { Err(found) } else { Ok(()) }
    });
}

#[test]
fn apply_without_differences_gives_a_rejecting_watcher_a_new_try() {
    let server = start_server(&[]);
    let script = "#!/bin/sh\ntest $COLOR = green || test -e repaired || exit 3\nexec sleep 600";
    write_script(&server, "flaky", script);
    let _run = start_named(&server, "job", "run /app/ --restart -- ./flaky");
    write(&server, "app.yaml", "{color: blue, size: 1}");
    let apply = "apply app.yaml /app/ --applied-by=all";
    expect(&server, apply, 1, &["job: ./flaky ended"]);
    write(&server, "repaired", "");
    expect(&server, apply, 0, &["writing them again", "applied by 1 watcher"]);
    let before = revision(&server);
    expect(&server, apply, 0, &["no differences"]);
    assert_eq!(revision(&server), before);
}

#[test]
fn a_watcher_counts_only_while_it_is_there() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    write(&server, "size.j2", "{{ key('/app/size') }}");
    write(&server, "app.yaml", "{color: bad, size: 1}");
    let mut pod = start_named(&server, "pod-0", "render size.j2 size");
    for (index, signal) in [(1, Signal::TERM), (2, Signal::KILL)] {
        let mut job = start_held(
            &server,
            "apply app.yaml /app/ --applied-by=2 --revert-on-failure --timeout=5m",
        );
        pod.signal(signal);
        pod.wait_exit();
        wait_for_report(&server, r#""applied":0"#);
        pod = start_named(&server, &format!("pod-{index}"), "render size.j2 size");
        wait_for_report(&server, r#""applied":1"#);
        release(&server);
        expect_end(&mut job, 1, "web: ");
        wait_for_state(&server, "web", "applied");
    }
    // Neither of the old pods holds up a change.
    write(&server, "app.yaml", "{color: blue, size: 2}");
    expect(&server, "apply app.yaml /app/ --applied-by=all", 0, &["applied by 2 watchers"]);
}

#[test]
fn all_waits_for_a_busy_watcher_unless_it_is_stopped() {
    let server = start_server(&[]);
    let mut render = start_render(&server);
    let _quick = start_named(&server, "quick", "render color.j2 quick");
    let mut job = start_held(&server, "put /app/color blue --applied-by=1");
    expect_end(&mut job, 0, "still pending: web");
    expect(&server, "put /app/color cyan --applied-by=all --timeout=1s", 1, &["web: pending"]);

    let mut job =
        start_logged(&server, "job.log", "put /app/color red --applied-by=all --timeout=5m");
    wait_for_log(&job, "OK");
    render.terminate();
    expect_end(&mut job, 0, "applied by 1 watcher");
    expect(&server, "put /other 1 --applied-by=ALL --timeout=1s", 1, &["found only 0 watchers"]);
}

#[test]
fn a_program_that_crashes_after_its_confirmation_fails_the_change() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    write_script(&server, "fragile", "#!/bin/sh\nuntil test -e crash; do sleep 0.05; done; exit 9");
    let mut run = start_named(&server, "job", "run /app/ --restart --min-uptime=0 -- ./fragile");
    let mut job = start_held(&server, &format!("put /app/color blue {DEPLOY}"));
    wait_for_state(&server, "job", "applied");
    write(&server, "crash", "");
    assert_eq!(run.wait_exit().code(), Some(9));
    expect_end(&mut job, 1, "status 9");
    assert_eq!(folder(&server), "color green size 1");
}

#[test]
fn one_process_does_not_hide_another_with_the_same_name() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    let _twin = start_named(&server, "web", "render color.j2 twin");
    eventually(|| (read(&server, "twin") == "color green\n").then_some(()).ok_or(()));
    let mut job = start_held(&server, "put /app/color bad --applied-by=1 --timeout=3s");
    expect_end(&mut job, 1, "web: pending");
    eventually(|| (read(&server, "twin") == "color bad\n").then_some(()).ok_or(()));
    release(&server);
    wait_for_state(&server, "web", "rejected");
}

#[test]
fn a_member_that_is_cut_off_or_frozen_does_not_revert_a_good_change() {
    let cluster = Cluster::start(3, &[]);
    let (sick, healthy) = (&cluster[0], &cluster[1]);
    cluster.put(1, "/app/color", "green");
    write(healthy, "color.j2", "{{ key('/app/color') }}");
    write_script(healthy, "check", "#!/bin/sh\nwhile test -e hold; do sleep 0.05; done");
    let _render =
        start_named(healthy, "web", "render color.j2 out --check=./check --exec-timeout=0");
    let endpoints = cluster.iter().map(Server::endpoint).collect::<Vec<_>>().join(",");
    for color in ["cut-off", "frozen"] {
        write(healthy, "hold", "");
        let line = format!("put /app/color {color} {DEPLOY}");
        let mut command = prepared(BINARY, healthy, &words(&line));
        command.env("ETCDCTL_ENDPOINTS", &endpoints);
        let mut job = Process::spawn_logged(&mut command, healthy.dir().join(color));
        wait_for_log(&job, "OK");
        cluster.eventually(1, |_| (cluster.get(1, "/app/color")? == color).then_some(()));
        if color == "frozen" {
            sick.signal(Signal::STOP);
        } else {
            cluster.isolate(0);
        }
        release(healthy);
        expect_end(&mut job, 0, "applied by 1 watcher");
        sick.signal(Signal::CONT);
        cluster.links.heal();
        cluster.agree();
    }
}
