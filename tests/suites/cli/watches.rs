//! `watch`.

use std::fs::{self, File};

use test_support::{
    process::{Process, WAIT},
    server::Server,
};

use crate::harness::{
    check_session, command, run, run_with_input, start_cluster, wait_for_output, write_script,
};

/// Starts a watch. Standard error goes to the file `notes` in the server's directory.
#[allow(clippy::disallowed_methods, reason = "the log of a test's own process")]
fn start_watch(server: &Server, args: &[&str]) -> Process {
    let notes = File::create(server.dir().join("notes")).unwrap();
    Process::spawn_piped(command(server, args).stderr(notes))
}

/// Returns the three lines of the next event.
fn next_event(watch: &Process) -> [String; 3] {
    [(); 3].map(|()| watch.next_line(WAIT).expect("an event"))
}

#[test]
fn output_matches_etcdctl() {
    let server = Server::start(&[]);
    write_script(&server, "shown", include_str!("shown.sh"));
    write_script(&server, "wait_for", include_str!("wait_for.sh"));
    check_session(&server, include_str!("watches.txt"));
}

#[test]
fn a_program_gets_each_change_below_a_folder() {
    let server = Server::start(&[]);
    run(&server, &["put", "/app/a", "two\nlines"]);
    run(&server, &["put", "/application", "no"]);
    run_with_input(&server, &["put", "/app/b"], "x".repeat(200_000));
    run(&server, &["del", "/app/a"]);
    let script =
        "echo $CALLBOARD_EVENT_REVISION $CALLBOARD_EVENT_TYPE $CALLBOARD_EVENT_KEY ${#CALLBOARD_EVENT_VALUE} $(wc -c)
                  [ $CALLBOARD_EVENT_TYPE = PUT ]";
    let output = run(&server, &["watch", "/app/", "--rev=2", "--", "sh", "-c", script]);
    let lines = output.stdout.lines().rev().take(3);
    // The second value is too long for a variable.
    let expected = ["5 DELETE /app/a 0 0", "4 PUT /app/b 0 200000", "2 PUT /app/a 9 9"];
    assert_eq!(lines.collect::<Vec<_>>(), expected);
    assert_eq!(output.status, 1);
    assert!(output.stderr.ends_with("use --rev 5 to resume with this event\n"));
}

#[test]
fn a_watch_resumes_on_another_endpoint() {
    let mut servers = start_cluster::<3>(&[]);
    let endpoints = [servers[0].endpoint(), servers[1].endpoint()].join(",");
    // The watch uses whichever endpoint responds first, so it is given only one that does.
    servers[1].kill();
    wait_for_output(&servers[2], &["del", "k"], "0\n");
    run(&servers[2], &["put", "k", "1"]);
    let watch = start_watch(&servers[1], &["watch", "k", "--rev=1", "--endpoints", &endpoints]);
    assert_eq!(next_event(&watch), ["PUT", "k", "1"]);

    servers[1].restart();
    servers[0].kill();
    // The other two may have to elect a leader.
    wait_for_output(&servers[2], &["put", "k", "2"], "OK\n");
    assert_eq!(next_event(&watch), ["PUT", "k", "2"]);
    run(&servers[2], &["put", "k", "3"]);
    assert_eq!(next_event(&watch), ["PUT", "k", "3"]);

    let notes = fs::read_to_string(servers[1].dir().join("notes")).unwrap();
    let resumed = format!("callboard: watching at {} from revision 3\n", servers[1].endpoint());
    assert!(notes.starts_with("callboard: lost ") && notes.ends_with(&resumed), "{notes}");
}

#[test]
fn an_error_says_where_a_compacted_watch_can_resume() {
    let server = Server::start(&[]);
    for value in ["1", "2", "3"] {
        run(&server, &["put", "k", value]);
    }
    run(&server, &["compaction", "3"]);
    let output = run(&server, &["watch", "k", "--rev=2"]);
    assert_eq!((output.status, output.stdout.as_str()), (5, ""));
    assert!(output.stderr.contains("--rev 3 starts at the oldest"), "{}", output.stderr);
    assert_eq!(next_event(&start_watch(&server, &["watch", "k", "--rev=3"])), ["PUT", "k", "2"]);
}

#[test]
fn a_watch_does_not_continue_past_a_restore() {
    for bump in [&[][..], &["--bump-revision=0"]] {
        let mut server = Server::start(&[]);
        assert_eq!(run(&server, &["snapshot", "save", "empty.db"]).status, 0);
        run(&server, &["put", "k", "discarded"]);
        let mut watch = start_watch(&server, &["watch", "k", "--rev=1"]);
        assert_eq!(next_event(&watch), ["PUT", "k", "discarded"]);

        server.kill();
        fs::remove_dir_all(server.data_dir()).unwrap();
        let peer_urls = format!("--initial-advertise-peer-urls={}", server.peer_url());
        let restore =
            ["snapshot", "restore", "empty.db", "--data-dir=data", "--name=n1", &peer_urls];
        let members = format!("--initial-cluster=n1={}", server.peer_url());
        let restored = run(&server, &[&restore[..], &[&members], bump].concat());
        assert_eq!(restored.status, 0, "{restored:?}");
        server.restart();
        assert_eq!(watch.wait_exit().code(), Some(5), "{bump:?}");
        let notes = fs::read_to_string(server.dir().join("notes")).unwrap();
        assert!(notes.contains("the cluster was restored"), "{notes}");
        // Neither does a script that resumes it.
        let resumed = run(&server, &["watch", "k", "--rev=3"]);
        assert!(resumed.status == 5 && resumed.stderr.contains("restored"), "{resumed:?}");
    }
}
