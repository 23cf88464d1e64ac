//! `member`, `endpoint`, `alarm`, `defrag`, `move-leader` and `check`.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use crate::harness::{Server, check_session, command, eventually, run, run_as_etcdctl};

#[test]
fn output_matches_etcdctl() {
    check_session(&Server::start(&[]), include_str!("members.txt"));
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the log of a test's own process")]
fn a_lost_member_is_replaced_in_steps() {
    let [server, other, mut lost] = Server::start_cluster(&[]);
    let replace = ["member", "replace", "n3"];
    let output = run(&server, &replace);
    assert_eq!(output.status, 1);
    assert!(
        output.stderr.contains("n3 is healthy, so there is nothing to replace"),
        "{}",
        output.stderr
    );
    lost.kill();

    // The first attempt is killed while it waits for the replacement to start.
    let start = |server| {
        let mut child =
            command(server, &replace).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        (child, line)
    };
    let (mut child, line) = start(&server);
    child.kill().unwrap();
    child.wait().unwrap();
    let members = run_as_etcdctl(&server, &["member", "list"]).stdout;
    assert_eq!((members.lines().count(), members.matches("unstarted").count()), (3, 1));

    let (mut child, again) = start(&other);
    assert_eq!(again, line);
    let mut words = line.split_whitespace();
    let program = command(&server, &[]).get_program().to_owned();
    assert_eq!(words.next(), Some("callboard"));
    let log = File::create(lost.folder().join("successor")).unwrap();
    let mut successor = Command::new(program)
        .args(words)
        .current_dir(lost.folder())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap();
    let status = child.wait().unwrap();
    let members = run_as_etcdctl(&server, &["member", "list"]).stdout;
    successor.kill().unwrap();
    successor.wait().unwrap();
    assert!(status.success());
    let voters = members.lines().filter(|line| line.ends_with(", false") && !line.contains("unst"));
    assert_eq!(voters.count(), 3, "{members}");
    assert!(members.contains(&lost.endpoint()), "{members}");
}

#[test]
fn members_can_be_selected_by_name() {
    let [n1, n2] = Server::start_cluster(&[]);
    for (name, leader) in [("n1", &n1), ("n2", &n2)] {
        let output = run(&n1, &["move-leader", name]);
        assert!(output.stdout.starts_with("Leadership transferred"), "{output:?}");
        eventually(|| {
            let status = run(leader, &["endpoint", "status"]).stdout;
            if status.contains("B, true") { Ok(()) } else { Err((name, status)) }
        });
    }
    let output = run(&n1, &["member", "remove", "n3"]);
    assert!(output.stderr.contains("members: "), "{output:?}");
}
