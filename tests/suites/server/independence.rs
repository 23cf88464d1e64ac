//! Neither the threads that serve clients nor a slow log output can delay Raft.

use std::{
    fs::{self, OpenOptions},
    io::{BufRead as _, BufReader},
    process::Command,
};

use rustix::process::Signal;
use test_support::{
    clock::poll,
    cluster::Cluster,
    http::{Client, Request, TIMEOUT},
    process::Process,
    programs::{fail_prerequisite, require},
    server::Server,
};

/// Returns the CPU time and the ID of each thread of a process.
fn thread_times(pid: u32) -> Vec<(u64, String)> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let times = threads.filter_map(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
        let ticks = stat.rsplit(") ").next()?.split(' ').skip(11).take(2);
        let ticks = ticks.map(|field| field.parse::<u64>().unwrap()).sum();
        Some((ticks, thread.file_name().into_string().ok()?))
    });
    times.collect()
}

/// Returns the ID of the thread that serves `client`, by making it the busiest.
fn serving_thread(server: &Server, client: &mut Client) -> String {
    let earlier = thread_times(server.pid()).into_iter().max().unwrap().0;
    loop {
        client.get("/metrics").unwrap();
        let (ticks, id) = thread_times(server.pid()).into_iter().max().unwrap();
        if ticks > earlier + 50 {
            return id;
        }
    }
}

#[test]
fn a_leader_commits_and_renews_leases_while_its_http_worker_is_stuck() {
    let strace = require("strace");
    // Neither of two members can commit without the other.
    let mut cluster = Cluster::start(2, &[]);
    let leader = cluster.leader();
    let (mut stuck, mut other) = (cluster.client(leader), cluster.client(1 - leader));
    let thread = serving_thread(cluster.member(leader), &mut stuck);
    let mut command = Command::new(strace);
    command.args(["-p", &thread, "-e", "inject=all:delay_enter=600000000"]);
    let mut tracer =
        Process::spawn_logged(&mut command, cluster.member(leader).dir().join("trace"));
    let has_call = |log: String| log.split_once("attached").is_some_and(|it| it.1.contains('('));
    poll(TIMEOUT, || (has_call(tracer.log()) || tracer.exited().is_some()).then_some(())).unwrap();
    if tracer.exited().is_some() {
        fail_prerequisite("requires permission to trace a process");
    }
    for rpc in ["grant", "keepalive"] {
        let request =
            Request::new("POST", &format!("/v3/lease/{rpc}")).body(r#"{"ID":7,"TTL":600}"#);
        let response = other.send(&request).unwrap().text();
        assert!(response.contains(r#""TTL":"600""#), "{response}");
    }
}

#[test]
fn the_last_line_reaches_a_log_output_that_is_behind_and_a_stalled_one_prevents_no_exit() {
    for is_read in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
        let keeps_open = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let mut server = Server::start(&[&format!("--log-outputs=stderr,{}", path.display())]);
        let pipe = BufReader::new(OpenOptions::new().read(true).open(&path).unwrap());
        drop(keeps_open);
        // Each request logs a line, and together they exceed the pipe and the queue.
        let request = Request::new("PUT", "/config/local/log").body(r#"{"Level":"INFO"}"#);
        let mut client = server.client();
        for _ in 0..2000 {
            assert!(client.send(&request).unwrap().status() < 300);
        }
        server.signal(Signal::TERM);
        server.wait_for_log(r#""msg":"stopped""#);
        if is_read {
            assert!(pipe.lines().any(|line| line.unwrap().contains(r#""msg":"stopped""#)));
        }
        assert!(server.wait_exit().success());
    }
}
