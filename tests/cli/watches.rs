//! `watch`.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    process::{Child, Stdio},
};

use crate::harness::{
    Server, check_session, command, run, run_with_input, wait_for_output, write_script,
};

/// A watch that runs until it is dropped. Its output is read line by line.
struct Watch {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Watch {
    /// Starts a watch. Standard error goes to the file `notes` in the server's folder.
    #[allow(clippy::disallowed_methods, reason = "the log of a test's own process")]
    fn start(server: &Server, args: &[&str]) -> Watch {
        let notes = File::create(server.folder().join("notes")).unwrap();
        let mut command = command(server, args);
        let mut child = command.stdout(Stdio::piped()).stderr(notes).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Watch { child, lines }
    }

    fn lines(&mut self, count: usize) -> Vec<String> {
        self.lines.by_ref().take(count).map(Result::unwrap).collect()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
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
    let mut servers = Server::start_cluster::<3>(&[]);
    let endpoints = [servers[0].endpoint(), servers[1].endpoint()].join(",");
    // The watch uses whichever endpoint responds first, so it is given only one that does.
    servers[1].kill();
    wait_for_output(&servers[2], &["del", "k"], "0\n");
    run(&servers[2], &["put", "k", "1"]);
    let mut watch =
        Watch::start(&servers[1], &["watch", "k", "--rev=1", "--endpoints", &endpoints]);
    assert_eq!(watch.lines(3), ["PUT", "k", "1"]);

    servers[1].restart();
    servers[0].kill();
    // The other two may have to elect a leader.
    wait_for_output(&servers[2], &["put", "k", "2"], "OK\n");
    assert_eq!(watch.lines(3), ["PUT", "k", "2"]);
    run(&servers[2], &["put", "k", "3"]);
    assert_eq!(watch.lines(3), ["PUT", "k", "3"]);

    let notes = fs::read_to_string(servers[1].folder().join("notes")).unwrap();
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
    assert_eq!(Watch::start(&server, &["watch", "k", "--rev=3"]).lines(3), ["PUT", "k", "2"]);
}
