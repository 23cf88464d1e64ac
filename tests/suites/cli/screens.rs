//! `status`, `doctor` and `top`.

use std::{
    io::{Read as _, Write as _},
    process::{Command, Stdio},
};

use serde_json::Value;
use test_support::server::Server;

use crate::harness::{command, output_of, run, start_cluster};

/// Runs a command whose output is JSON. Returns its exit status, too.
fn json(server: &Server, args: &[&str]) -> (i32, Value) {
    let output = run(server, &[args, &["-w", "json"]].concat());
    let parsed = serde_json::from_str(&output.stdout);
    (output.status, parsed.unwrap_or_else(|error| panic!("{error}: {output:?}")))
}

#[test]
fn a_member_that_fails_is_shown_with_what_to_do() {
    let [server, _other, mut lost] = start_cluster(&[]);
    let (status, healthy) = json(&server, &["status"]);
    assert_eq!((status, &healthy["healthy"]), (0, &Value::Bool(true)), "{healthy}");
    let members = healthy["members"].as_array().unwrap();
    let is_leader = |member: &&Value| member["role"] == "leader";
    assert_eq!((members.len(), members.iter().filter(is_leader).count()), (3, 1), "{healthy}");

    lost.kill();
    let text = run(&server, &["status"]);
    let row = text.stdout.lines().find(|line| line.starts_with("n3 ")).unwrap_or_default();
    assert_eq!((text.status, row.contains(" down ")), (1, true), "{text:?}");
    assert!(text.stdout.contains("\nn3 is not responding: Connection refused\n"), "{text:?}");

    let (status, diagnosis) = json(&server, &["doctor"]);
    let problem = &diagnosis["problems"][0];
    assert_eq!((status, &problem["check"]), (1, &"member-down".into()), "{diagnosis}");
    assert_eq!(problem["steps"][1]["command"], "callboard member replace n3", "{diagnosis}");

    // The commands do not repeat what a context supplies.
    assert_eq!(
        run(&server, &["context", "save", "prod", "--endpoints", &server.endpoint()]).status,
        0
    );
    assert_eq!(run(&server, &["context", "use", "prod"]).status, 0);
    for (flags, expected) in [(&[][..], ""), (&["--context=prod"], " --context prod")] {
        let mut doctor = command(&server, &[&["doctor"], flags].concat());
        let text = output_of(doctor.env_remove("ETCDCTL_ENDPOINTS"), b"").stdout;
        assert!(text.contains(&format!("$ callboard{expected} member replace n3")), "{text}");
    }
}

#[test]
fn advice_alone_does_not_make_doctor_fail() {
    let (status, diagnosis) = json(&Server::start(&[]), &["doctor"]);
    let problems = diagnosis["problems"].as_array().unwrap();
    let is_advice = |problem: &Value| problem["severity"] == "advice";
    // A single member always gets advice. A very slow disk adds a warning.
    assert!(problems.iter().any(is_advice), "{diagnosis}");
    assert_eq!(status, i32::from(!problems.iter().all(is_advice)), "{diagnosis}");
}

#[test]
fn members_answer_as_much_as_a_user_may_know() {
    let server = Server::start(&["--metrics-auth=true"]);
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        assert_eq!(run(&server, &line.split(' ').collect::<Vec<_>>()).status, 0, "{line}");
    }
    let (status, unknown) = json(&server, &["status"]);
    assert_eq!((status, &unknown["members"][0]["role"]), (0, &"unknown".into()), "{unknown}");
    assert_eq!(unknown["not_known"].as_array().unwrap().len(), 2, "{unknown}");
    let (status, known) = json(&server, &["status", "--user=root:secret"]);
    assert_eq!((status, &known["members"][0]["role"]), (0, &"leader".into()), "{known}");
    assert_eq!(known["not_known"].as_array().unwrap().len(), 0, "{known}");
}

#[test]
fn the_load_is_measured_once_in_a_pipe() {
    let server = Server::start(&[]);
    let mut top = command(&server, &["top", "-w", "json"]);
    let mut top = top.stdout(Stdio::piped()).spawn().unwrap();
    while top.try_wait().unwrap().is_none() {
        assert_eq!(run(&server, &["put", "/app/key", "value"]).status, 0);
    }
    let output = top.wait_with_output().unwrap();
    let load: Value = serde_json::from_slice(&output.stdout).unwrap();
    let folders = load["folders"].as_array().unwrap();
    assert!(folders.iter().any(|folder| folder["folder"] == "/app/"), "{load}");
    let requests = load["requests"].as_array().unwrap();
    let put = requests.iter().find(|request| request["request"] == "Put").unwrap();
    assert!(put["per_second"].as_f64().unwrap() > 0.0, "{load}");
    assert!(load["members"][0]["writes_seconds"].as_f64() > Some(0.0), "{load}");
}

#[test]
fn the_terminal_is_as_before_after_a_key_and_after_a_signal() {
    let server = Server::start(&[]);
    let program = command(&server, &[]).get_program().to_str().unwrap().to_owned();
    let session = format!(
        "stty rows 24 columns 80; echo; stty -g; \
         sh -c 'echo pid $$; exec \"{program}\" top'; echo status $?; stty -g"
    );
    for (key, status) in [(Some(b"q"), "status 0"), (None, "status 143")] {
        // `script` runs the commands in a new terminal.
        let mut script = Command::new("script");
        script.env_remove("HOME").env_remove("XDG_CONFIG_HOME");
        script.args(["-qec", &session, "/dev/null"]).env("TERM", "xterm");
        script.env("ETCDCTL_ENDPOINTS", server.endpoint());
        let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut stdin, mut stdout) = (script.stdin.take().unwrap(), script.stdout.take().unwrap());
        let (mut output, mut has_ended) = (String::new(), false);
        let mut buffer = [0; 4096];
        while let Ok(read @ 1..) = stdout.read(&mut buffer) {
            output += &String::from_utf8_lossy(&buffer[..read]);
            if has_ended || !output.contains("Members") {
                continue;
            }
            has_ended = true;
            if let Some(key) = key {
                stdin.write_all(key).unwrap();
            } else {
                let pid = output.split_once("pid ").unwrap().1.lines().next().unwrap();
                assert!(Command::new("kill").arg(pid).status().unwrap().success());
            }
        }
        script.wait().unwrap();
        let lines = output.lines().map(str::trim);
        let settings: Vec<&str> = lines.filter(|line| line.matches(':').count() > 20).collect();
        assert!(matches!(settings[..], [before, after] if before == after), "{output:?}");
        let (_, after) = output.rsplit_once("\x1b[?1049l").unwrap();
        assert!(after.contains(status), "{output:?}");
        let [hidden, visible] = ["\x1b[?25l", "\x1b[?25h"].map(|code| output.rfind(code));
        assert!(hidden < visible, "{output:?}");
    }
}
