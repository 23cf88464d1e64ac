//! `member`, `endpoint`, `alarm`, `defrag`, `move-leader` and `check`.

use std::{
    process::{Command, Stdio},
    time::Duration,
};

use test_support::{clock::poll, process::Process, server::Server};

use crate::harness::{
    check_session, command, eventually, run, run_as_etcdctl, start_cluster, wait_for_output,
};

/// Membership changes are rejected until all members have been connected for several seconds.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn output_matches_etcdctl() {
    check_session(&Server::start(&[]), include_str!("members.txt"));
}

#[test]
fn a_lost_member_is_replaced_in_steps() {
    let [server, other, mut lost] = start_cluster(&[]);
    let replace = ["member", "replace", "n3"];
    let output = run(&server, &replace);
    assert_eq!(output.status, 1);
    assert!(
        output.stderr.contains("n3 is healthy, so there is nothing to replace"),
        "{}",
        output.stderr
    );
    lost.kill();

    // Half of the remaining members are not a quorum. The two may have to elect a leader first.
    wait_for_output(&server, &["del", "k"], "0\n");
    eventually(|| {
        let output = run(&server, &["member", "replace", "n2"]);
        let message = "without n2, only 1 of 2 members are healthy";
        if output.status == 1 && output.stderr.contains(message) { Ok(()) } else { Err(output) }
    });

    // The first attempt is killed while it waits for the replacement to start.
    let start = |server| {
        let child = Process::spawn_piped(command(server, &replace).stderr(Stdio::null()));
        let line = child.next_line(REPLACE_TIMEOUT).expect("the command for the replacement");
        (child, line)
    };
    let (mut child, line) = start(&server);
    child.kill();
    let members = run_as_etcdctl(&server, &["member", "list"]).stdout;
    assert_eq!((members.lines().count(), members.matches("unstarted").count()), (3, 1));

    let (mut child, again) = start(&other);
    assert_eq!(again, line);
    let mut words = line.split_whitespace();
    let program = command(&server, &[]).get_program().to_owned();
    assert_eq!(words.next(), Some("callboard"));
    let mut successor = Command::new(program);
    successor.args(words).current_dir(lost.dir());
    let _successor = Process::spawn_logged(&mut successor, lost.dir().join("successor"));
    let status = poll(REPLACE_TIMEOUT, || child.exited()).expect("the replacement ends");
    let members = run_as_etcdctl(&server, &["member", "list"]).stdout;
    assert!(status.success());
    let voters = members.lines().filter(|line| line.ends_with(", false") && !line.contains("unst"));
    assert_eq!(voters.count(), 3, "{members}");
    assert!(members.contains(&lost.endpoint()), "{members}");
}

#[test]
fn members_can_be_selected_by_name() {
    let [n1, n2] = start_cluster(&[]);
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

#[test]
fn a_connected_peer_is_logged_in_both_forms_that_scripts_wait_for() {
    let [server, _peer] = start_cluster(&[]);
    server.wait_for_log("established TCP streaming connection with remote peer");
    let log = server.log();
    assert!(log.contains(r#""msg":"peer became active","peer":""#), "{log}");
}
