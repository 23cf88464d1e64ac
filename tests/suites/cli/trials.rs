//! Trials, in which the cluster holds a deployment, and the health checks that decide them.

use std::{
    fs,
    net::TcpListener,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use rustix::process::Signal;
use test_support::{cluster::Cluster, gate, http::Request, process::Process};

use crate::{
    deployments::{
        expect, folder, revision, start_named, start_render, start_server, wait_for_state, words,
        write,
    },
    harness::{BINARY, eventually, prepared, restore_from, run_line, write_script},
    running,
    verdicts::{DEPLOY, expect_end, release, start_held, start_logged, wait_for_log},
};

#[test]
fn the_members_revert_the_change_of_a_killed_job_after_a_restart_of_all() {
    let mut cluster = Cluster::start(3, &[]);
    write(&cluster[0], "app.yaml", "{color: green, size: 1}");
    expect(&cluster[0], "apply app.yaml /app/", 0, &[]);
    write(&cluster[0], "app.yaml", "{color: blue, new: 1}");
    let mut job =
        start_logged(&cluster[0], "job", &format!("apply app.yaml /app/ --prune {DEPLOY}"));
    wait_for_log(&job, "written");
    job.kill();
    (0..3).for_each(|n| cluster.member(n).kill());
    (0..3).for_each(|n| cluster.member(n).spawn());
    cluster.leader();

    let server = &cluster[0];
    eventually(|| {
        let list = run_line(server, "watchers /app/").stdout;
        if list.contains("revision 3, with /app/color and 2 more") { Ok(()) } else { Err(list) }
    });
    assert!(run_line(server, "doctor").stdout.contains("a deployment is on trial"));
    let change = Request::new("GET", "/kv/app/?prefix&wait&since=3&timeout=40");
    cluster.eventually(0, |client| (client.send(&change).ok()?.status() == 200).then_some(()));
    assert_eq!((folder(server), revision(server)), ("color green size 1".to_owned(), 4));

    let history = expect(server, "history /app/", 0, &[]);
    let marked = history.lines().filter(|line| line.ends_with("\tautomatic revert"));
    assert_eq!(marked.map(|line| &line[..2]).collect::<Vec<_>>(), ["4\t"; 3], "{history}");
    for line in ["revert /app/ -y", "revert /app/size -y", "revert /app/color --to=3 -y"] {
        expect(server, line, 1, &["brings back revision 3", "--restore-failed"]);
    }
    expect(server, "revert /app/ -y --restore-failed", 0, &["brings back revision 3"]);
    assert_eq!(folder(server), "color blue new 1");
}

#[test]
fn a_later_job_replaces_a_trial_at_once_and_inherits_its_way_back() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    write(&server, "app.yaml", "{color: bad-1, size: 2}");
    for (color, status, kept) in [("bad-2", 1, "green"), ("green", 0, "green"), ("blue", 0, "blue")]
    {
        let mut first = start_held(&server, &format!("apply app.yaml /app/ {DEPLOY}"));
        let before = revision(&server);
        let mut second = start_logged(&server, color, &format!("put /app/color {color} {DEPLOY}"));
        expect_end(&mut first, 1, &format!("later deployment of revision {}", before + 1));
        assert_eq!(folder(&server), format!("color {color} size 1"));
        release(&server);
        expect_end(&mut second, status, "");
        assert_eq!(folder(&server), format!("color {kept} size 1"));
        wait_for_state(&server, "web", "applied");
    }
}

#[test]
fn a_restore_reverts_an_open_trial_and_a_purge_refuses_to_ignore_it() {
    let mut server = start_server(&[]);
    expect(&server, "track /app/", 0, &[]);
    let mut job = start_logged(&server, "job", &format!("put /app/color blue {DEPLOY}"));
    wait_for_log(&job, "OK");
    expect(&server, "track --purge /app/color -y", 1, &["deployment"]);
    expect(&server, "snapshot save state.db", 0, &[]);
    job.kill();
    let restored = run_line(&server, "snapshot restore state.db --data-dir=copy");
    assert!(restored.stderr.contains("revision 3 was not confirmed yet"), "{restored:?}");
    restore_from(&mut server, "state.db");
    assert_eq!(folder(&server), "color green size 1");
}

#[test]
fn a_plain_apply_takes_the_keys_that_match_its_file_out_of_a_trial() {
    let server = start_server(&[]);
    let _render = start_render(&server);
    write(&server, "app.yaml", "{color: bad, db: {host: b, port: 2}, new: 1}");
    expect(&server, "put /app/db/old 1", 0, &[]);
    let mut job = start_held(&server, &format!("apply app.yaml /app/ --prune {DEPLOY}"));
    write(&server, "db.yaml", "{host: b, port: 2}");
    let notes = ["/app/db/host, /app/db/old, /app/db/port out of an open trial", "no differences"];
    expect(&server, "apply db.yaml /app/db/ --prune", 0, &notes);
    write(&server, "new.yaml", "{new: 1}");
    expect(&server, "import new.yaml /app/", 0, &["/app/new out of an open trial"]);
    release(&server);
    expect_end(
        &mut job,
        1,
        "not reverted: /app/db/host, /app/db/old, /app/db/port, /app/new, which",
    );
    assert_eq!(folder(&server), "color green db/host b db/port 2 new 1 size 1");
}

#[test]
fn a_revert_takes_the_keys_that_have_their_earlier_values_out_of_a_trial() {
    let server = start_server(&[]);
    let earlier = revision(&server);
    expect(&server, "put /app/color red", 0, &[]);
    let mut job = start_logged(&server, "job", &format!("put /app/color green {DEPLOY}"));
    wait_for_log(&job, "OK");
    let line = format!("revert /app/ --to={earlier} -y");
    expect(&server, &line, 0, &["/app/color out of an open trial"]);
    job.signal(Signal::INT);
    job.wait_exit();
    assert_eq!(folder(&server), "color green size 1");
}

#[test]
fn a_plain_apply_finds_the_trials_of_a_user_who_may_access_only_the_keys_of_its_file() {
    let server = start_server(&["--bcrypt-cost=4"]);
    for line in [
        "user add root:root",
        "user add ann:ann",
        "role add web",
        "role grant-permission web readwrite /app/color",
        "role grant-permission web readwrite /app/size",
        "user grant-role ann web",
        "auth enable",
    ] {
        expect(&server, line, 0, &[]);
    }
    let job =
        start_logged(&server, "job", &format!("--user=root:root put /app/color blue {DEPLOY}"));
    wait_for_log(&job, "OK");
    write(&server, "app.yaml", "{color: blue, size: 1}");
    expect(&server, "--user=ann:ann apply app.yaml /app/", 0, &["/app/color out of an open trial"]);
}

#[test]
fn a_job_that_starts_during_an_outage_does_not_overwrite_a_later_change() {
    let server = start_server(&[]);
    // This address accepts the job's connection and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = format!("{},{}", silent.local_addr().unwrap(), server.client_addr());
    let line = "put /app/color blue --applied-by=1 --timeout=1s";
    let mut job = prepared(BINARY, &server, &words(line));
    let log = server.dir().join("job.log");
    let mut job = Process::spawn_logged(job.env("ETCDCTL_ENDPOINTS", endpoints), log);
    let _connection = silent.accept().unwrap();
    job.signal(Signal::STOP);
    expect(&server, "del /app/color", 0, &[]);

    // The outage of a second job begins after it has listed the trials of its key.
    let (requests, is_over) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let (counter, has_ended) = (Arc::clone(&requests), Arc::clone(&is_over));
    let stalling = gate::start(server.client_addr().to_string(), move |chunk| {
        String::from_utf8_lossy(chunk).contains("\n\t/app/size")
            && counter.fetch_add(1, SeqCst) > 0
            && !has_ended.load(SeqCst)
    });
    let line = "put /app/size 2 --applied-by=1 --timeout=1s --command-timeout=1m";
    let mut stalled = prepared(BINARY, &server, &words(line));
    let log = server.dir().join("stalled.log");
    let mut stalled = Process::spawn_logged(stalled.env("ETCDCTL_ENDPOINTS", stalling), log);
    eventually(|| (requests.load(SeqCst) > 1).then_some(()).ok_or("the key has not been read"));
    expect(&server, "put /app/size 3", 0, &[]);

    expect(&server, "put /timer 1 --ttl=3", 0, &[]);
    eventually(|| expect(&server, "get /timer", 0, &[]).is_empty().then_some(()).ok_or("exists"));
    job.signal(Signal::CONT);
    is_over.store(true, SeqCst);
    expect_end(&mut job, 1, "/app/color was modified concurrently");
    expect_end(&mut stalled, 1, "/app/size was modified concurrently");
    assert_eq!(folder(&server), "size 3");
}

/// Is healthy unless its color is `sick`, or the file `broken` exists.
const SERVICE: &str = r#"#!/bin/sh
echo "$$ $COLOR" > serving
test "$COLOR" != bad || { echo 'first line' >&2; echo 'no such color' >&2; exit 9; }
exec sleep 600
"#;
/// Until the program has replaced the file, that describes its predecessor.
const READY: &str = r#"#!/bin/sh
read -r pid color < serving && kill -0 "$pid" && test "$color" != sick && test ! -e broken
"#;

#[test]
fn a_health_check_decides_until_the_end_of_the_bake() {
    let server = start_server(&[]);
    write_script(&server, "service", SERVICE);
    write_script(&server, "ready", READY);
    let line = "run /app/ --restart --min-uptime=1s --ready-command=./ready --ready-timeout=3s";
    let _run = start_named(&server, "web", &format!("{line} -- ./service"));
    for (color, reason) in [("sick", "not ready within 3s: "), ("bad", "status 9: no such color")] {
        expect(&server, &format!("put /app/color {color} {DEPLOY}"), 1, &[reason, "reverted: "]);
        wait_for_state(&server, "web", "applied");
    }
    // The bake does not count toward the timeout.
    let short = "put /app/color blue --applied-by=all --revert-on-failure --timeout=5s --bake=6s";
    expect(&server, short, 0, &["baking for 6s"]);

    let mut job = start_logged(&server, "job", &format!("put /app/color cyan {DEPLOY} --bake=1h"));
    wait_for_log(&job, "baking");
    write(&server, "broken", "");
    expect_end(&mut job, 1, "health check command failed");
    fs::remove_file(server.dir().join("broken")).unwrap();
    assert_eq!(folder(&server), "color blue size 1");
}

#[test]
fn a_bake_waits_for_a_health_check_that_hangs() {
    let server = start_server(&[]);
    write_script(&server, "service", SERVICE);
    // The second success confirms the change, and the third check outlasts the bake.
    let ready =
        "grep -q hung serving || exit 0; echo >> checks; test $(wc -l < checks) -lt 3 || sleep 60";
    write_script(&server, "ready", &format!("#!/bin/sh\ntest -e serving || exit 1\n{ready}"));
    let line = "run /app/ --restart --min-uptime=1s --ready-command=./ready -- ./service";
    let _run = start_named(&server, "web", line);
    expect(&server, &format!("put /app/color hung {DEPLOY} --bake=5s"), 1, &["reverted: "]);
    assert_eq!(folder(&server), "color green size 1");
}

#[test]
fn a_program_that_ends_by_itself_fails_the_bake_and_loses_no_error_output() {
    let server = start_server(&[]);
    let script = "until test -e end; do sleep 0.05; done; head -c 120000 /dev/zero >&2";
    write_script(&server, "service", &format!("#!/bin/sh\n{script}"));
    // This reader takes longer than `run` waits for a daemon that has inherited the pipe.
    let reader = "(until test -e end; do sleep 0.05; done; sleep 2; tr -cd '\\0' | wc -c)";
    let run = format!("{BINARY} run /app/ --restart --watcher=web --min-uptime=0 -- ./service");
    let run =
        running::spawn(&mut prepared("sh", &server, &["-c", &format!("{run} 2>&1 | {reader}")]));
    wait_for_state(&server, "web", "applied");
    let mut job = start_logged(&server, "job", &format!("put /app/color cyan {DEPLOY} --bake=1h"));
    wait_for_log(&job, "baking");
    write(&server, "end", "");
    expect_end(&mut job, 1, "exit status 0");
    run.wait_for_line("120000");
}
