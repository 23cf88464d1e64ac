//! Snapshots, and the log of a stopped member.

use std::{fs, os::unix::fs::FileTypeExt as _, process::Command, thread};

use test_support::{clock::poll, http::Request, process::WAIT, server::Server};

use crate::harness::{command, run, run_as_etcdctl, run_line, start_cluster, succeed};

#[test]
fn a_snapshot_restores_a_multi_member_cluster() {
    let server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/app/port", "80"]).status, 0);
    assert_eq!(run(&server, &["snapshot", "save", "a.db"]).stdout, "Snapshot saved at a.db\n");
    let status = run(&server, &["snapshot", "status", "a.db", "-w", "json"]).stdout;
    assert!(status.contains("\"revision\":2,\"totalKey\":"), "{status}");
    let restore = |n: u8, flags: &str| {
        let member = format!("--name=n{n} --initial-advertise-peer-urls=http://127.0.0.1:{n}");
        let cluster = "--initial-cluster=n1=http://127.0.0.1:1,n2=http://127.0.0.1:2";
        format!("snapshot restore a.db {member} {cluster} {flags}")
    };
    let word_after = |text: &str, start: &str| {
        text.split_once(start).unwrap().1.split(' ').next().unwrap().to_owned()
    };
    let undecided = run_line(&server, &restore(1, "--data-dir=n1.etcd"));
    assert!(undecided.status == 1 && !server.dir().join("n1.etcd").exists(), "{undecided:?}");
    let bump: u64 = word_after(&undecided.stderr, "--bump-revision ").parse().unwrap();
    let restored = [1, 2].map(|n| {
        let said = succeed(&server, &restore(n, &format!("--bump-revision={bump}"))).stderr;
        assert!(said.contains(&format!("restored revision {} ", bump + 2)), "{said}");
        word_after(&said, "cluster ")
    });
    assert_eq!(restored[0], restored[1], "both belong to the same cluster");
    let line = restore(1, "--data-dir=as-etcd");
    let as_etcd = run_as_etcdctl(&server, &line.split(' ').collect::<Vec<_>>());
    assert!(as_etcd.stderr.contains("restored revision 2 "), "{as_etcd:?}");
    let saved = fs::read(server.dir().join("a.db")).unwrap();
    fs::write(server.dir().join("without-sum.db"), &saved[..saved.len() - 32]).unwrap();
    for line in ["snapshot restore without-sum.db --data-dir=copy", "restore without-sum.db copy"] {
        let (rejected, copy) = (run_line(&server, line), server.dir().join("copy"));
        assert!(rejected.status == 1 && !copy.exists(), "{rejected:?}");
        assert!(rejected.stderr.contains("--skip-hash-check"), "{rejected:?}");
        succeed(&server, &format!("{line} --skip-hash-check"));
        fs::remove_dir_all(copy).unwrap();
    }
    assert_eq!(run(&server, &["restore", "a.db", "checked"]).stderr, "");
    let again = run(&server, &["snapshot", "restore", "a.db", "--data-dir", "n1.etcd"]);
    assert_eq!(again.status, 1);
    assert!(again.stderr.contains("n1.etcd already contains a member's data"), "{}", again.stderr);
}

/// Clients that saw later revisions than the restored one must notice that they missed changes.
#[test]
fn etcdctl_bumps_the_revision_only_together_with_a_compaction() {
    let server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/app/port", "80"]).status, 0);
    assert_eq!(run(&server, &["snapshot", "save", "a.db"]).status, 0);
    let restore = |flags: &[&str]| {
        let restore = ["snapshot", "restore", "a.db", "--data-dir=raised"];
        run_as_etcdctl(&server, &[&restore[..], flags].concat())
    };
    for incomplete in [
        &["--bump-revision=1000"][..],
        &["--mark-compacted"],
        &["--mark-compacted", "--bump-revision=0"],
    ] {
        let output = restore(incomplete);
        assert_eq!(output.status, 128, "{incomplete:?}");
        let text = "--mark-compacted required if --revision-bump > 0";
        assert!(output.stderr.contains(text), "{}", output.stderr);
    }
    let output = restore(&["--bump-revision=1000", "--mark-compacted"]);
    assert!(output.stderr.contains("restored revision 1002 with 1 keys"), "{}", output.stderr);
    let too_far = restore(&["--bump-revision=18446744073709551615", "--mark-compacted"]);
    assert!(too_far.stderr.contains("a.db: revision 2 cannot be raised"), "{}", too_far.stderr);
}

#[test]
fn a_longer_partial_file_from_an_interrupted_save_is_replaced() {
    let server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/app/port", "80"]).status, 0);
    let (partial, stale) = (server.dir().join("a.db.part"), vec![0xff_u8; 4 << 20]);
    fs::write(&partial, &stale).unwrap();
    assert_eq!(run(&server, &["snapshot", "save", "a.db"]).status, 0);
    assert!(!partial.exists());
    assert!(fs::read(server.dir().join("a.db")).unwrap().len() < stale.len());
    let output = run(&server, &["snapshot", "restore", "a.db", "--data-dir=copy"]);
    assert!(output.stderr.contains(" with 1 keys"), "{output:?}");
}

#[test]
fn the_log_shows_who_changed_a_key() {
    let mut server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/app/port", "80"]).status, 0);
    server.kill();
    let log = run(&server, &["log", "data"]);
    assert_eq!(log.status, 0, "{}", log.stderr);
    let line = log.stdout.lines().find(|line| line.contains("/app/port")).expect("the change");
    assert!(line.contains(r#""request":{"put":{"key":"L2FwcC9wb3J0","value":"ODA="}}"#), "{line}");
}

#[test]
fn a_snapshot_can_be_written_to_standard_output_and_pipes() {
    let server = Server::start(&[]);
    assert_eq!(run(&server, &["put", "/app/port", "80"]).status, 0);
    let save = |path: &str| {
        let output = command(&server, &["snapshot", "save", path]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    let pipe = server.dir().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let path = pipe.clone();
    let reader = thread::spawn(move || fs::read(path).unwrap());
    save("pipe");
    assert!(fs::metadata(pipe).unwrap().file_type().is_fifo());
    for (number, bytes) in
        [reader.join().unwrap(), save("-"), save("/dev/stdout")].iter().enumerate()
    {
        fs::write(server.dir().join("a.db"), bytes).unwrap();
        let output =
            run(&server, &["snapshot", "restore", "a.db", &format!("--data-dir={number}")]);
        assert!(output.stderr.contains(" with 1 keys"), "{output:?}");
    }
}

#[test]
fn a_marker_or_a_compressed_or_piped_snapshot_is_rejected_with_a_remedy() {
    let server = Server::start(&[]);
    fs::write(server.dir().join("a.db.gz"), b"\x1f\x8b\x08\x00").unwrap();
    let snap = server.data_dir().join("member/snap");
    poll(WAIT, || snap.join("db").is_dir().then_some(())).expect("db becomes a directory");
    // Before cluster version 0.11, the record is the file `db`.
    fs::copy(snap.join("adoption"), server.dir().join("copy.db")).unwrap();
    fs::create_dir(server.dir().join("db")).unwrap();
    for (file, remedy) in [
        ("a.db.gz", "gzip -d"),
        ("-", "to a file"),
        ("/dev/stdin", "to a file"),
        ("copy.db", "only a marker"),
        ("db", "only a marker"),
    ] {
        for args in
            [["restore", file, "new"], ["snapshot", "restore", file], ["snapshot", "status", file]]
        {
            let output = run(&server, &args);
            assert!(output.status == 1 && output.stderr.contains(remedy), "{args:?}: {output:?}");
        }
    }
}

#[test]
fn a_corrupt_member_is_saved_only_on_request() {
    let server = Server::start(&[]);
    let status = run(&server, &["get", "a", "-w", "json"]).stdout;
    let member =
        &serde_json::from_str::<serde_json::Value>(&status).unwrap()["header"]["member_id"];
    let alarm = format!(r#"{{"action":"ACTIVATE","alarm":"CORRUPT","memberID":"{member}"}}"#);
    let request = Request::new("POST", "/v3/maintenance/alarm").body(alarm);
    assert_eq!(server.client().send(&request).unwrap().status(), 200);
    assert_eq!(run(&server, &["snapshot", "save", "a.db"]).status, 1);
    assert!(!server.dir().join("a.db").exists());
    assert_eq!(run(&server, &["snapshot", "save", "a.db", "--allow-corrupt"]).status, 0);
    assert_eq!(run_line(&server, "snapshot save a.db --consistency=s").status, 1);
    assert_eq!(run_line(&server, "snapshot save a.db --allow-corrupt --consistency=l").status, 128);
}

#[test]
fn a_member_without_a_quorum_is_saved_only_on_request() {
    let [survivor, mut other] = start_cluster(&[]);
    succeed(&survivor, "put /app/port 80");
    other.kill();
    let rejected = run_line(&survivor, "snapshot save a.db --command-timeout=500ms");
    assert!(rejected.status == 1 && rejected.stderr.contains("--consistency=s"), "{rejected:?}");
    assert!(["a.db", "a.db.part"].iter().all(|name| !survivor.dir().join(name).exists()));
    for flag in ["--consistency=s", "--allow-corrupt"] {
        succeed(&survivor, &format!("snapshot save a.db {flag}"));
    }
    assert_eq!(run_as_etcdctl(&survivor, &["snapshot", "save", "a.db"]).status, 0);
}
