//! How `render` and `run` recover from failures that the keys have not caused, and what they report.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    time::Duration,
};

use test_support::{clock::poll, process::Process, server::Server};

use crate::{
    harness::{eventually, output_of, run, run_line, succeed, write_script},
    running::{self, wrapped},
};

fn start_server() -> Server {
    let server = Server::start(&[]);
    write(&server, "color.j2", "{{ key('/app/color') }}");
    succeed(&server, "put /app/color green");
    server
}

fn write(server: &Server, name: &str, text: &str) {
    fs::write(server.dir().join(name), text).unwrap();
}

fn read(server: &Server, name: &str) -> String {
    fs::read_to_string(server.dir().join(name)).unwrap_or_default()
}

/// Starts `render` as the watcher `web`, and waits for its confirmation.
fn start_render(server: &Server, option: &str) -> Process {
    let render = running::start(server, &["render", "color.j2", "out", "--watcher=web", option]);
    wait_for_state(server, &["applied"]);
    render
}

/// Waits until the line of the watcher `web` has all of these parts.
#[track_caller]
fn wait_for_state(server: &Server, parts: &[&str]) {
    eventually(|| {
        let list = run_line(server, "watchers /app/").stdout;
        let line = list.lines().find(|line| line.starts_with("web")).unwrap_or_default();
        if parts.iter().all(|part| line.contains(part)) { Ok(()) } else { Err(list) }
    });
}

#[test]
fn a_failed_check_is_repeated_with_a_backoff() {
    let server = start_server();
    write(&server, "green", "");
    let render = start_render(&server, "--check=test -e $(cat {})");
    succeed(&server, "put /app/color blue");
    render.wait_for_line("retrying in 1s");
    render.wait_for_line("retrying in 2s");
    wait_for_state(&server, &["rejected", "--check failed"]);
    write(&server, "blue", "");
    wait_for_state(&server, &["applied"]);
    assert_eq!(read(&server, "out"), "blue");
}

#[test]
fn a_reload_that_fails_once_is_no_rejection() {
    let server = start_server();
    let render = start_render(&server, "--reload=! rm fail 2>/dev/null && cp out loaded");
    write(&server, "fail", "");
    succeed(&server, "put /app/color blue --applied-by=1 --revert-on-failure");
    render.wait_for_line("--reload failed");
    assert_eq!(read(&server, "loaded"), "blue");
}

#[test]
fn frequent_changes_do_not_postpone_the_rejection_of_a_reload() {
    let server = start_server();
    let _render = start_render(&server, "--reload=grep -q green out");
    let changes = std::cell::Cell::new(0);
    eventually(|| {
        succeed(&server, &format!("put /app/color red{}", changes.replace(changes.get() + 1)));
        let rejection = || run_line(&server, "watchers /app/").stdout.find("1 rejected");
        poll(Duration::from_secs(1), rejection).ok_or("no rejection")
    });
}

#[test]
fn an_edited_or_deleted_file_is_pending_and_stays_until_a_key_is_written() {
    let mut server = start_server();
    // The file may differ from the template's text, if the check has changed it.
    let _render = start_render(&server, "--check=echo ! >>");
    write(&server, "out", "edited");
    wait_for_state(&server, &["pending", "out has been edited"]);
    write(&server, "app.yaml", "color: green");
    let output = run_line(&server, "apply app.yaml /app/ --applied-by=1 --timeout=2s");
    assert!(output.status == 1 && output.stderr.contains("out has been edited"), "{output:?}");

    succeed(&server, "put /other 1");
    server.restart();
    wait_for_state(&server, &["pending", "out has been edited"]);
    assert_eq!(read(&server, "out"), "edited");
    write(&server, "out", "green!\n");
    wait_for_state(&server, &["applied"]);

    fs::remove_file(server.dir().join("out")).unwrap();
    wait_for_state(&server, &["pending", "out has been deleted"]);
    succeed(&server, "put /app/color green --applied-by=1");
    assert_eq!(read(&server, "out"), "green!\n");
}

#[test]
fn a_reload_may_change_or_move_the_file() {
    for reload in ["--reload=echo ! >> out", "--reload=mv out out.live"] {
        let server = start_server();
        let _render = start_render(&server, reload);
        succeed(&server, "put /app/color blue --applied-by=1");
        write(&server, "out", "edited");
        wait_for_state(&server, &["pending", "out has been edited"]);
    }
}

#[test]
fn a_reload_that_fails_and_restores_the_old_file_is_a_rejection() {
    let server = start_server();
    let reload = "--reload=if grep -q red out; then cp good out; exit 1; fi; cp out good";
    let render = start_render(&server, reload);
    let output = run_line(&server, "put /app/color red --applied-by=1");
    assert!(output.status == 1 && output.stderr.contains("--reload failed"), "{output:?}");
    render.wait_for_line("retrying in 4s");
    succeed(&server, "put /app/color blue --applied-by=1");
}

#[test]
fn a_reload_that_fails_after_moving_the_file_gets_it_again() {
    let server = start_server();
    let _render = start_render(&server, "--reload=mv out loaded && ! rm fail 2>/dev/null");
    write(&server, "fail", "");
    succeed(&server, "put /app/color blue --applied-by=1");
    assert_eq!(read(&server, "loaded"), "blue");
}

#[test]
fn an_edit_that_makes_a_reload_succeed_is_still_an_edit() {
    let server = start_server();
    let _render = start_render(&server, "--reload=grep -q green out");
    succeed(&server, "put /app/color red");
    wait_for_state(&server, &["rejected"]);
    write(&server, "out", "green");
    wait_for_state(&server, &["pending", "out has been edited"]);
}

#[test]
fn a_check_can_execute_the_new_file() {
    let server = start_server();
    write(&server, "script.j2", "#!/bin/sh\necho {{ key('/app/color') }}\n");
    write_script(&server, "old", "#!/bin/sh\n");
    for file in ["old", "new"] {
        let args = ["render", "script.j2", file, "--once", "--mode=755", "--check={} | grep green"];
        let output = run(&server, &args);
        assert_eq!((output.status, &*output.stdout), (0, "green\n"), "{output:?}");
    }
}

#[test]
fn the_file_gets_the_mode_whatever_the_umask_and_its_old_mode() {
    let server = start_server();
    let path = server.dir().join("out");
    let render = |umask: &str, options: &str| {
        let script = format!("umask {umask}; \"$BIN\" render color.j2 out --once {options}");
        let output = output_of(&mut wrapped(&server, &["sh", "-c"], &script), b"");
        assert_eq!((output.status, &*read(&server, "out")), (0, "green"), "{script}: {output:?}");
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o7777;
        fs::remove_file(&path).unwrap();
        (mode, output)
    };
    assert_eq!(render("022", "").0, 0o644);
    assert_eq!(render("022", "--mode=0600").0, 0o600);
    let (mode, output) = render("077", "--mode=640 --check='stat -c %a'");
    assert_eq!((mode, &*output.stdout), (0o640, "640\n"));

    for (old, options, expected) in [
        ("old", "", 0o644),
        ("old", "--mode=0600", 0o600),
        ("green", "--mode=0600", 0o600),
        ("old", "--mode=0600 --check='stat -c %a {} | grep 600'", 0o600),
    ] {
        write(&server, "out", old);
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert_eq!(render("077", options).0, expected, "{old}, {options}");
    }
    assert_eq!(run_line(&server, "render color.j2 - --mode=0600").status, 128);
}

#[test]
fn run_tries_rejected_values_again_only_when_a_key_is_written() {
    let mut server = start_server();
    let program = "echo $COLOR >> starts; test -e $COLOR && exec sleep 600";
    write(&server, "green", "");
    let args =
        ["run", "/app/", "--restart", "--watcher=web", "--min-uptime=3s", "sh", "-c", program];
    let _run = running::start(&server, &args);
    wait_for_state(&server, &["applied"]);
    assert_eq!(run_line(&server, "put /app/color blue --applied-by=1").status, 1);
    write(&server, "blue", "");
    succeed(&server, "put /other 1");
    server.restart();
    wait_for_state(&server, &["rejected"]);

    succeed(&server, "put /app/color blue --applied-by=1");
    assert_eq!(read(&server, "starts"), "green\nblue\ngreen\nblue\n");
}

#[test]
fn run_withdraws_its_confirmation_when_the_program_crashes_or_begins_to_shut_down() {
    let server = start_server();
    let program = "trap 'echo stopping' TERM; until test -e exit; do sleep 0.1; done; exit 9";
    let args =
        ["run", "/app/", "--restart", "--watcher=web", "--min-uptime=1s", "sh", "-c", program];
    let wait_until_not_applied = || {
        eventually(|| {
            let list = succeed(&server, "watchers /app/").stdout;
            if list.contains("1 applied") { Err(list) } else { Ok(()) }
        });
    };
    let mut stopped = running::start(&server, &args);
    wait_for_state(&server, &["applied"]);
    stopped.signal(rustix::process::Signal::TERM);
    stopped.wait_for_line("stopping");
    wait_until_not_applied();
    write(&server, "exit", "");
    assert_eq!(stopped.wait_exit().code(), Some(9));

    fs::remove_file(server.dir().join("exit")).unwrap();
    let mut crashed = running::start(&server, &args);
    wait_for_state(&server, &["applied"]);
    write(&server, "exit", "");
    assert_eq!(crashed.wait_exit().code(), Some(9));
    wait_for_state(&server, &["exit status 9"]);
    wait_until_not_applied();
}
