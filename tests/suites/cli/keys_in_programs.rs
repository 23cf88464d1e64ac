//! Passing keys to programs: in files with `render`, and in environment variables with `run`.

use std::{fs, iter, os::unix::fs::PermissionsExt as _, sync::mpsc};

use rustix::process::Signal;
use test_support::{gate, process::WAIT, server::Server};

use crate::{
    harness::{Output, run, run_with_input},
    running,
};

#[test]
fn render_updates_the_file_when_keys_change() {
    let server = Server::start(&[]);
    let put = |key: &str, value: &str| assert_eq!(run(&server, &["put", key, value]).status, 0);
    put("/app/host", "a");
    put("/app/ports/1", "{\"port\": 80}");
    let path = |name: &str| server.dir().join(name);
    let template = "host {{ key('/app/host') }} {{ key('/app/none', 'default') }}\n\
                    {% for port in keys('/app/ports') %}\n\
                    {{ port.name }} {{ (port.value|from_json).port }}\n\
                    {% endfor %}\n";
    fs::write(path("app.j2"), template).unwrap();
    fs::write(path("app.conf"), "old").unwrap();
    fs::set_permissions(path("app.conf"), fs::Permissions::from_mode(0o640)).unwrap();

    let check = ["--check", "grep -q host", "--reload", "head -1 app.conf"];
    let mut render =
        running::start(&server, &[&["render", "app.j2", "app.conf"], &check[..]].concat());
    render.wait_for_line("host a default");
    assert_eq!(fs::read_to_string(path("app.conf")).unwrap(), "host a default\n1 80\n");
    assert_eq!(fs::metadata(path("app.conf")).unwrap().permissions().mode() & 0o777, 0o640);
    // The old file stays while a key is missing.
    assert_eq!(run(&server, &["del", "/app/host"]).status, 0);
    put("/app/host", "b");
    render.wait_for_line("host b default");
    render.signal(Signal::TERM);
    assert!(render.wait_exit().success());

    let rejected = run(&server, &["render", "app.j2", "new.conf", "--once", "--check", "exit 3 #"]);
    assert_eq!(rejected.status, 1);
    assert!(
        rejected
            .stderr
            .starts_with("callboard: new.conf is unchanged: --check failed: exit status 3\n")
    );
    assert!(!path("new.conf").exists());
    let missing = run_with_input(&server, &["render", "-", "-"], "\n{{ key('/none') }}");
    assert_eq!((missing.status, &*missing.stdout), (3, ""));
    assert!(
        missing.stderr.starts_with("callboard: -, line 2: there is no key /none;"),
        "{missing:?}"
    );
}

#[test]
fn run_passes_keys_as_variables() {
    let server = Server::start(&[]);
    let put = |key: &str, value: &str| assert_eq!(run(&server, &["put", key, value]).status, 0);
    put("/app/db-host", "a");
    put("/app/db/port", "1");
    let script = "echo $DB_HOST $DB_PORT; exit 7";
    let output = run(&server, &["run", "/app/", "--", "sh", "-c", script]);
    assert_eq!(output, Output { status: 7, stdout: "a 1\n".into(), stderr: String::new() });
    assert_eq!(run(&server, &["run", "/app", "no-such-program"]).status, 127);

    let script = "trap 'echo stopping; exit 9' TERM; trap 'echo usr1' USR1; echo host $DB_HOST; \
                  while :; do sleep 0.02; done";
    let mut program = running::start(&server, &["run", "/app", "--restart", "sh", "-c", script]);
    program.wait_for_line("host a");
    program.signal(Signal::USR1);
    program.wait_for_line("usr1");
    put("/app/db-host", "b");
    program.wait_for_line("stopping");
    program.wait_for_line("host b");
    program.signal(Signal::TERM);
    program.wait_for_line("stopping");
    assert_eq!(program.wait_exit().code(), Some(9));

    put("/app/db/host", "c");
    let clash = run(&server, &["run", "/app", "env"]);
    let message = "callboard: /app/db-host and /app/db/host both map to the variable DB_HOST\n";
    assert!(clash.stderr.starts_with(message), "{clash:?}");
}

#[test]
fn run_does_not_restart_the_program_when_a_value_is_rewritten_unchanged() {
    let server = Server::start(&[]);
    let put = || assert_eq!(run(&server, &["put", "/app/host", "a"]).status, 0);
    put();
    // Both a read and a watch of the folder contain the end of its range.
    let (sender, requests) = mpsc::channel();
    let proxy = gate::start(server.endpoint(), move |request| {
        if String::from_utf8_lossy(request).contains("/app0") {
            _ = sender.send(());
        }
        false
    });
    let wait_for_requests = |count| (0..count).for_each(|_| requests.recv_timeout(WAIT).unwrap());
    let script = "echo host $HOST; exec sleep 100";
    let args = ["--endpoints", &proxy, "run", "/app/", "--restart", "--", "sh", "-c", script];
    let mut program = running::start(&server, &args);
    program.wait_for_line("host a");
    wait_for_requests(2);
    // The second read shows that the first one has been acted on.
    for _ in 0..2 {
        put();
        wait_for_requests(1);
    }
    program.terminate();
    let lines: Vec<String> = iter::from_fn(|| program.next_line(WAIT)).collect();
    assert!(!lines.iter().any(|line| line.contains("restarting")), "{lines:?}");
}
