//! A value that `track --purge` has erased is neither shown nor restored, and leaves the files.

use std::{fs, path::Path};

use test_support::{cluster::Cluster, http::Request, server::Server};

use crate::harness::{run_line, start_cluster, succeed, wait_for_output};

const SECRET: &str = "leaked-Zq81x";

fn files_with_secret(dir: &Path) -> Vec<String> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let search = |path: std::path::PathBuf| {
        if path.is_dir() {
            return files_with_secret(&path);
        }
        let has_secret =
            String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).contains(SECRET);
        has_secret.then(|| path.display().to_string()).into_iter().collect()
    };
    paths.flat_map(search).collect()
}

#[test]
fn no_command_shows_or_restores_a_purged_value() {
    let server = Server::start(&[]);
    let leak = format!("put /app/password {SECRET}");
    for line in
        ["track /app/", "put /app/mode good", &leak, "put /app/mode bad", "put /app/password new"]
    {
        succeed(&server, line);
    }
    succeed(&server, "track --purge /app/password");
    assert_eq!(run_line(&server, "get /app/password --rev=3").status, 1);
    for step in ["put /other 1", "compaction 6"] {
        succeed(&server, step);
        for line in [
            "diff /app/password",
            "diff /app/",
            "diff /app/ --rev=3 -w json",
            "diff /app/password --rev=2 --to=3",
            "revert /app/password",
            "revert /app/",
            "revert /app/ --to=3",
            "revert /app/ --skip-unknown",
        ] {
            let output = run_line(&server, line);
            assert!(
                output.status == 1 && output.stderr.contains("/app/password"),
                "{line}: {output:?}"
            );
            assert!(!output.stdout.contains(SECRET), "{line}: {output:?}");
        }
        let rest = succeed(&server, "revert /app/ --to=3 --skip-unknown --dry-run").stdout;
        assert!(rest.contains("+good") && !rest.contains(SECRET), "{rest}");
        assert!(!succeed(&server, "history /app/ -p").stdout.contains(SECRET));
    }
}

#[test]
fn a_purge_compacts_only_up_to_the_last_earlier_value() {
    let mut server = Server::start(&[]);
    for line in [
        "track /app/ --versions=1",
        "track /former/",
        &format!("put /app/token {SECRET} --ttl=1h"),
        &format!("put /former/password {SECRET}"),
        "put /former/password new",
        "del /app/token",
        "put /other first",
        "put /other second",
        "put /app/token new --ttl=1h",
        "put /app/unchanged 1",
    ] {
        succeed(&server, line);
    }
    for (key, oldest) in [("/app/unchanged", 1), ("/former/password", 4), ("/app/token", 5)] {
        succeed(&server, &format!("track --purge {key}"));
        succeed(&server, &format!("get /other --rev={oldest}"));
    }
    succeed(&server, "track /former/ --off");
    // After a restart, the member does not know which keys were purged.
    server.kill();
    assert_eq!(files_with_secret(&server.data_dir()), [""; 0]);
    server.restart();
    for name in ["/app/token", "/former/password", "/former/"] {
        for line in [
            format!("get {name} --prefix --rev=3"),
            format!("diff {name} --rev=3"),
            format!("revert {name} --to=3 --dry-run"),
            format!("diff {name}"),
            format!("history {name} -p"),
        ] {
            let output = run_line(&server, &line);
            assert!(!output.stdout.contains(SECRET), "{line}: {output:?}");
        }
    }
    assert!(succeed(&server, "revert /other --to=6").stdout.contains("+first"));
}

#[test]
fn a_purge_succeeds_only_when_no_member_has_the_value_in_its_files() {
    let flags = ["--wal-segment-bytes=1MiB", "--snapshot-count=10"];
    let mut members: [Server; 3] = start_cluster(&flags);
    let [first, _, last] = &mut members;
    succeed(first, "track /app/");
    // The value ends up in snapshots, and in segments that are in use and that are kept for reuse.
    for number in 0..60 {
        let value = format!("{}{SECRET}", format!("{number:02}").repeat(30_000));
        first.client().send(&Request::new("PUT", "/kv/app/password?ttl=3600").body(value)).unwrap();
    }
    succeed(first, "del /app/password");
    assert!(last.terminate().success());
    let fails_with = |server: &Server, cause: &str| {
        let output = run_line(server, "track --purge /app/password");
        let is_explained = output.stderr.contains(cause) && output.stderr.contains("repeat");
        assert!(output.status == 1 && is_explained, "{output:?}");
    };
    fails_with(first, "n3: ");
    assert_eq!(files_with_secret(&first.data_dir()), [""; 0]);
    assert!(!files_with_secret(&last.data_dir()).is_empty());

    last.restart();
    let set_aside = first.data_dir().join("member/wal/corrupt-2");
    fs::create_dir(&set_aside).unwrap();
    fs::write(set_aside.join("1.wal"), SECRET).unwrap();
    fails_with(first, "wal/corrupt-2");
    fs::remove_dir_all(set_aside).unwrap();
    succeed(first, "track --purge /app/password");
    succeed(first, "put /app/later 1");
    for member in &mut members {
        member.kill();
        assert_eq!(files_with_secret(&member.data_dir()), [""; 0]);
    }

    // A restart can still fall back from a corrupt snapshot.
    for member in &mut members {
        let files = fs::read_dir(member.data_dir().join("member/snap")).unwrap();
        let paths = files.map(|entry| entry.unwrap().path());
        let newest = paths.filter(|path| path.extension() == Some("snap".as_ref())).max().unwrap();
        let mut bytes = fs::read(&newest).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(newest, bytes).unwrap();
        member.spawn();
    }
    for member in &members {
        wait_for_output(member, &["get", "--prefix", "/app/", "--print-value-only"], "1\n");
    }
}

#[test]
fn a_purge_includes_learners() {
    let mut cluster = Cluster::start(1, &[]);
    for line in ["track /app/", &format!("put /app/password {SECRET}"), "put /app/password new"] {
        succeed(&cluster[0], line);
    }
    let learner = cluster.join(0, r#","isLearner":true"#);
    cluster[learner].wait_for_log("ready to serve");
    succeed(&cluster[0], "track --purge /app/password");
    assert_eq!(files_with_secret(&cluster[learner].data_dir()), [""; 0]);
}
