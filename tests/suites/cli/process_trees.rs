//! How `lock`, `run`, `watch`, `render` and `register` supervise their programs.

use std::{fs, os::unix::process::ExitStatusExt as _, path::Path};

use rustix::process::{Pid, Signal, kill_process};
use test_support::{process::Process, programs::require_namespaces, server::Server};

use crate::{
    harness::{eventually, run, wait_for_output, write_script},
    running::{self, wrapped},
};

/// Prints how many processes of its previous run are alive. Then starts an orphan in a new session,
/// a background job that handles SIGTERM with `$1`, and a foreground step.
const JOB: &str = r#"#!/bin/sh
alive=0
for pid in $(cat pids 2>/dev/null); do kill -0 "$pid" 2>/dev/null && alive=$((alive + 1)); done
echo "alive $alive"
: >pids
(setsid sh -c 'echo $$ >>pids; exec sleep 100' &)
sh -c 'trap "$0" TERM; echo $$ >>pids; for _ in $(seq 2000); do sleep 0.05; done' "${1-sleep 0.2; exit}" &
sh -c 'echo $$ >>pids; exec sleep 100'
echo "next step"
"#;

fn start_server() -> Server {
    let server = Server::start(&[]);
    write_script(&server, "job", JOB);
    assert_eq!(run(&server, &["put", "/app/color", "green"]).status, 0);
    server
}

/// Waits until the job has started all its processes, and returns their PIDs.
fn job_pids(server: &Server, running: &Process) -> Vec<String> {
    assert_eq!(running.wait_for_line("alive"), "alive 0");
    eventually(|| {
        let pids = fs::read_to_string(server.dir().join("pids")).unwrap_or_default();
        let pids: Vec<String> = pids.lines().map(str::to_owned).collect();
        if pids.len() == 3 && pids.iter().all(|pid| exists(pid)) { Ok(pids) } else { Err(pids) }
    })
}

fn exists(pid: &str) -> bool {
    Path::new("/proc").join(pid).exists()
}

#[track_caller]
fn assert_exited(pids: &[String]) {
    assert!(!pids.iter().any(|pid| exists(pid)), "some of {pids:?} still exist");
}

#[test]
fn a_signal_stops_the_whole_tree() {
    let server = start_server();
    fs::write(server.dir().join("template"), "text").unwrap();
    let (term, hup) = (Signal::TERM, Signal::HUP);
    for (args, signal, code) in [
        ("lock name -- ./job", term, Some(255)),
        ("lock name -- ./job", hup, Some(255)),
        ("run /app/ --restart -- ./job", term, Some(143)),
        ("register web 10.0.0.1:80 -- ./job", term, Some(143)),
        ("register web 10.0.0.1:80 -- ./job", hup, Some(129)),
        ("watch /app/ --rev=1 -- ./job", term, None),
        ("render template out --reload ./job", term, Some(0)),
        ("render template out --reload ./job", hup, None),
    ] {
        let mut running = running::start(&server, &args.split(' ').collect::<Vec<_>>());
        let pids = job_pids(&server, &running);
        if args.starts_with("register") {
            // The program starts first. A lease whose grant is interrupted has no keys, and expires.
            wait_for_output(&server, &["services"], "web\t1\n");
        }
        running.signal(signal);
        let status = running.wait_exit();
        assert_eq!(status.code(), code, "{args}");
        assert!(code.is_some() || status.signal() == Some(signal.as_raw()), "{args}");
        assert_exited(&pids);
        assert_eq!(run(&server, &["lease", "list"]).stdout, "found 0 leases\n", "{args}");
    }
}

#[test]
fn the_next_lock_holder_starts_after_the_whole_tree_has_exited() {
    let server = start_server();
    let first = running::start(&server, &["lock", "name", "./job"]);
    job_pids(&server, &first);
    let second = running::start(&server, &["lock", "name", "./job"]);
    wait_for_output(&server, &["get", "--prefix", "name/", "--count-only"], "2\n");
    first.signal(Signal::TERM);
    job_pids(&server, &second);
}

#[test]
fn a_lost_lock_kills_processes_that_ignore_sigterm() {
    let mut server = start_server();
    let mut running = running::start(&server, &["lock", "name", "--", "./job", ""]);
    let pids = job_pids(&server, &running);
    assert_eq!(run(&server, &["del", "--prefix", "name/"]).stdout, "1\n");
    running.wait_for_line("the lock is lost: its key was deleted");
    assert_eq!(running.wait_exit().code(), Some(255));
    assert_exited(&pids);

    // A program that exits with 0 after SIGTERM has still not done its work.
    let script = "trap 'exit 0' TERM; ./job ''";
    let mut running =
        running::start(&server, &["lock", "--ttl=8", "name", "--", "sh", "-c", script]);
    let pids = job_pids(&server, &running);
    server.kill();
    running.wait_for_line("the lock is lost: its lease could not be renewed");
    assert_eq!(running.wait_exit().code(), Some(1));
    assert_exited(&pids);
}

#[test]
fn a_killed_lock_takes_the_whole_tree_with_it() {
    let server = start_server();
    // One process ignores SIGTERM, and one is an orphan. Without variables, only descendants count.
    for (name, prefix, orphans) in [("a", &[][..], 0), ("b", &["env", "-u", "ETCD_LOCK_KEY"], 1)] {
        let args = [&["lock", name, "--"], prefix, &["./job", ""]].concat();
        _ = fs::remove_file(server.dir().join("pids"));
        let running = running::start(&server, &args);
        let pids = job_pids(&server, &running);
        running.signal(Signal::KILL);
        let survivors = eventually(|| {
            let is_running = |pid: &&String| {
                fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|it| !it.contains(") Z"))
            };
            let survivors: Vec<_> = pids.iter().filter(is_running).collect();
            if survivors.len() <= orphans { Ok(survivors) } else { Err(survivors) }
        });
        for pid in survivors {
            _ = kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL);
        }
    }
}

#[test]
fn a_program_stops_its_workers_itself() {
    let server = start_server();
    let script = "#!/bin/sh\n\
                  trap 'touch finish; wait; exit' TERM; rm -f finish\n\
                  sh -c 'echo began; until [ -e finish ]; do sleep 0.02; done; echo job done' &\n\
                  wait\n";
    write_script(&server, "pool", script);
    for line in ["run /app/ --restart -- ./pool", "lock name ./pool", "register a b:1 -- ./pool"] {
        let mut running = running::start(&server, &line.split(' ').collect::<Vec<_>>());
        running.wait_for_line("began");
        if line.starts_with("run") {
            assert_eq!(run(&server, &["put", "/app/color", "blue"]).status, 0);
            running.wait_for_line("job done");
            running.wait_for_line("began");
        }
        running.signal(Signal::TERM);
        running.wait_for_line("job done");
        running.wait_exit();
    }
}

#[test]
fn a_nested_command_behind_a_waiting_script_is_stopped() {
    let server = start_server();
    let script = r#"trap wait TERM; "$BIN" register web 10.0.0.1:80 -- sleep 100 & wait"#;
    let outer =
        format!(r#"exec "$BIN" run /app/ --restart --stop-timeout=100s -- sh -c '{script}'"#);
    let running = running::spawn(&mut wrapped(&server, &["sh", "-c"], &outer));
    running.wait_for_line("registered");
    assert_eq!(run(&server, &["put", "/app/color", "blue"]).status, 0);
    running.wait_for_line("deregistered");
}

#[test]
fn a_restart_waits_for_the_old_tree_and_spares_inherited_children() {
    let server = start_server();
    let script = r#"sleep 100 & echo "sidecar $!"; exec "$BIN" run /app/ --restart --stop-timeout=300ms -- ./job ''"#;
    let running = running::spawn(&mut wrapped(&server, &["sh", "-c"], script));
    let sidecar = running.wait_for_line("sidecar").replace("sidecar ", "");
    let old = job_pids(&server, &running);
    assert_eq!(run(&server, &["put", "/app/color", "blue"]).status, 0);
    job_pids(&server, &running);
    assert_exited(&old);
    assert!(exists(&sidecar));
    kill_process(Pid::from_raw(sidecar.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

#[test]
fn a_program_may_leave_a_daemon_running() {
    let server = start_server();
    let script = "sleep 100 >/dev/null 2>&1 & echo $!";
    let output = run(&server, &["lock", "name", "--", "sh", "-c", script]);
    let pid = output.stdout.trim();
    assert!(
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z"))
    );
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

#[test]
fn nohup_also_protects_the_program() {
    let server = start_server();
    let script = r#"exec "$BIN" lock name -- sh -c 'kill -HUP $PPID $$; echo survived'"#;
    let mut running = running::spawn(&mut wrapped(&server, &["nohup", "sh", "-c"], script));
    running.wait_for_line("survived");
    assert!(running.wait_exit().success());
}

#[test]
fn an_interactive_program_keeps_the_terminal() {
    let server = start_server();
    let prompt = "#!/bin/sh\n\
                  trap 'echo interrupted; is_interrupted=1' INT; echo ready\n\
                  until [ $is_interrupted ]; do sleep 0.02; done\n\
                  read -r line </dev/tty; echo \"got $line\"\n";
    write_script(&server, "prompt", prompt);
    for args in ["lock name", "run /app/ --restart"] {
        let script = format!("exec script -qec 'exec \"$BIN\" {args} ./prompt' /dev/null");
        let mut running = running::spawn(&mut wrapped(&server, &["sh", "-c"], &script));
        running.wait_for_line("ready");
        running.write_input("\x03");
        running.wait_for_line("interrupted");
        running.write_input("hello\n");
        running.wait_for_line("got hello");
        assert!(running.wait_exit().success(), "{args}");
    }
}

#[test]
fn pid_1_reaps_orphans_and_stops_the_tree() {
    require_namespaces(&["-Urpfm"]);
    let server = start_server();
    // `kill -0` succeeds for a zombie. `/proc` still shows the outer namespace.
    let orphan = "#!/bin/sh\n\
                  pid=$(sh -c 'sleep 0.1 >/dev/null & echo $!')\n\
                  while kill -0 $pid 2>/dev/null; do sleep 0.02; done\n\
                  sh -c 'trap \"echo stopped; exit\" TERM; kill -TERM 1; while :; do sleep 0.02; done'\n\
                  echo next step\n";
    write_script(&server, "orphan", orphan);
    for args in ["run /app/", "run /app/ --restart", "watch /app/ --rev=1"] {
        let script = format!("exec \"$BIN\" {args} -- ./orphan");
        let wrapper = ["unshare", "-Urpf", "--kill-child", "sh", "-c"];
        let mut running = running::spawn(&mut wrapped(&server, &wrapper, &script));
        running.wait_for_line("stopped");
        assert_eq!(running.wait_exit().code(), Some(143), "{args}");
    }
}

#[test]
fn start_failures_are_described_as_in_go() {
    let server = start_server();
    for (program, message) in [
        ("no\"program", r#"exec: "no\"program": executable file not found in $PATH"#),
        ("/no/program", "fork/exec /no/program: no such file or directory"),
        ("/", "fork/exec /: permission denied"),
    ] {
        let output = run(&server, &["lock", "name", program]);
        assert_eq!((output.status, output.stderr), (1, format!("callboard: {message}\n")));
    }
}

#[test]
fn a_watch_program_need_not_read_its_input() {
    let server = start_server();
    let value = "x".repeat(100_000);
    for key in ["/big/a", "/big/b"] {
        assert_eq!(run(&server, &["put", key, &value]).status, 0);
    }
    let script = "echo handled $CALLBOARD_EVENT_KEY";
    let running = running::start(&server, &["watch", "/big/", "--rev=1", "--", "sh", "-c", script]);
    running.wait_for_line("handled /big/b");
}

#[test]
fn only_a_lost_lock_bypasses_a_nested_shutdown_delay() {
    let echo = "#!/bin/sh\ntrap 'echo terminated; exit' TERM; echo ready\n\
                while :; do rm ping 2>/dev/null && echo pong; sleep 0.02; done\n";
    for (outer, trigger) in [
        ("run /app/ --restart --stop-timeout=100s", "put /app/color blue"),
        ("lock name", ""),
        ("lock name --ttl=500", "del --prefix name/"),
    ] {
        let server = start_server();
        write_script(&server, "echo", echo);
        let inner = "register web 127.0.0.1:80 --shutdown-delay=100s -- ./echo";
        let script = format!(r#"exec "$BIN" {outer} -- "$BIN" {inner}"#);
        let running = running::spawn(&mut wrapped(&server, &["sh", "-c"], &script));
        // `ready` and `registered` come in either order.
        for _ in 0..2 {
            running.wait_for_line("re");
        }
        if trigger.is_empty() {
            running.signal(Signal::TERM);
        } else {
            run(&server, &trigger.split(' ').collect::<Vec<_>>());
        }
        if !trigger.starts_with("del") {
            running.wait_for_line("stopping in");
            fs::write(server.dir().join("ping"), "").unwrap();
            running.wait_for_line("pong");
            running.signal(Signal::TERM); // ends the delay
        }
        running.wait_for_line("terminated");
    }
}
