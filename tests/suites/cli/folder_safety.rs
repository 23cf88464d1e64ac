//! What the folder commands do with expiring keys, busy keys, lost responses and signals.

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use test_support::{etcd, gate, http::Request, process::Process, server::Server};

use crate::{
    harness::{
        check_session, command, eventually, output_of, run, run_line, run_with_input, succeed,
        wait_for_output,
    },
    running::{self, wrapped},
};

fn keys(server: &Server, folder: &str) -> Vec<String> {
    let listed = succeed(server, &format!("get --prefix --keys-only {folder}")).stdout;
    listed.split_whitespace().map(str::to_owned).collect()
}

/// Sends a v2 request, and returns its revision.
fn v2(server: &Server, method: &str, path: &str) -> String {
    let response = server.client().send(&Request::new(method, &format!("/v2/keys{path}"))).unwrap();
    assert!(response.status() < 300, "{path}: {}", response.text());
    response.header("X-Etcd-Index").unwrap().to_owned()
}

fn start_on_terminal(server: &Server, line: &str) -> Process {
    let script = format!(r#"exec script -qec 'exec "$BIN" {line}' /dev/null"#);
    running::spawn(&mut wrapped(server, &["env", "--default-signal", "sh", "-c"], &script))
}

/// Starts a server whose `/app/` has a key of each lifetime.
fn start_with_expiring_keys() -> Server {
    let server = Server::start(&[]);
    v2(&server, "PUT", "/app/mode?value=a");
    v2(&server, "PUT", "/app/node?dir=true&ttl=600");
    v2(&server, "PUT", "/app/node/address?value=x");
    let grant = Request::new("POST", "/v3/lease/grant").body(r#"{"ID":31,"TTL":600}"#);
    assert_eq!(server.client().send(&grant).unwrap().status(), 200);
    succeed(&server, "put /app/lock/1f x --lease=1f");
    succeed(&server, "put /app/leased x --lease=1f");
    server
}

#[test]
fn expiring_keys_are_not_deleted_even_without_the_v2_api() {
    let mut server = start_with_expiring_keys();
    server.kill();
    server.spawn_with(&["--enable-v2=false"]);
    server.wait_ready();
    let all = keys(&server, "/app/");
    fs::write(server.dir().join("app.yaml"), "mode: b").unwrap();
    for line in ["apply app.yaml /app/ --prune", "revert /app/ --to=2 --ignore-expiry"] {
        succeed(&server, "put /app/node2/extra x");
        succeed(&server, line);
        assert_eq!(keys(&server, "/app/"), all, "{line}");
    }
}

#[test]
fn revert_goes_by_the_ttl_that_a_directory_had() {
    let server = Server::start(&[]);
    let removal = ("DELETE", "a/node?recursive=true");
    let refresh = ("PUT", "a/node?dir=true&prevExist=true&ttl=600");
    for (name, ttl, later, is_recreated) in [
        ("removed", "600", &[removal][..], false),
        ("refreshed", "600", &[refresh, removal], false),
        ("parent", "600", &[("DELETE", "a?recursive=true")], false),
        ("replaced", "600", &[removal, ("PUT", "a/node?dir=true")], false),
        ("alive", "600", &[refresh, ("DELETE", "a/node/key")], true),
        ("permanent", "", &[refresh, removal], true),
    ] {
        v2(&server, "PUT", &format!("/{name}/a/node?dir=true&ttl={ttl}"));
        let revision = v2(&server, "PUT", &format!("/{name}/a/node/key?value=x"));
        for (method, path) in later {
            v2(&server, method, &format!("/{name}/{path}"));
        }
        let revert = format!("revert /{name}/ --to={revision}");
        assert_eq!(run_line(&server, &revert).status, i32::from(!is_recreated), "{name}");
        succeed(&server, &format!("{revert} --ignore-expiry"));
        assert_eq!(keys(&server, &format!("/{name}/")).len(), usize::from(is_recreated), "{name}");
    }
}

#[test]
fn export_omits_locks_and_needs_a_decision_on_other_expiring_keys() {
    let server = start_with_expiring_keys();
    let output = run_line(&server, "export /app/ app.yaml");
    assert!(output.status == 1 && !server.dir().join("app.yaml").exists(), "{output:?}");
    let output = succeed(&server, "export /app/ --permanent");
    assert_eq!(output.stdout, enclosed("leased: x\nmode: a\nnode:\n  address: x\n"));
    assert_eq!(succeed(&server, "export /app/ --skip-expiring").stdout, enclosed("mode: a\n"));
    assert_eq!(succeed(&server, "export /app/node/ --skip-expiring").stdout, enclosed("{}\n"));
}

/// Returns a document as `export` prints it.
fn enclosed(document: &str) -> String {
    let opening = "# Exported by Callboard. Incomplete without the closing comment below.";
    format!("{opening}\n{document}# End of the export.\n")
}

#[test]
fn an_export_that_was_cut_off_is_rejected() {
    let server = Server::start(&[]);
    for key in ["a", "b"] {
        succeed(&server, &format!("put /app/{key} 1"));
    }
    for format in ["yaml", "toml", "env", "properties", "json"] {
        let whole = succeed(&server, &format!("export /app/ --format={format}")).stdout;
        let cut: String = whole.split_inclusive('\n').take(2).collect();
        for args in [&["apply", "-", "/app/", "--prune"][..], &["import", "/app/", "-"]] {
            let output = run_with_input(&server, args, &cut);
            let is_explained = format == "json" || output.stderr.contains("export is incomplete");
            assert!(output.status == 3 && is_explained, "{format}: {output:?}");
            let output = run_with_input(&server, args, &whole);
            assert_eq!(output.stderr, "callboard: no differences\n", "{format}");
        }
    }
}

#[test]
fn an_export_does_not_leave_the_files_of_deleted_keys() {
    let session = "\
$ for key in a/ann a/bob z; do callboard put /app/$key 1; done >/dev/null; callboard export /app/ out/
$ callboard del /app/a/bob; callboard put /app/z 2
1
OK
$ callboard export /app/ out/
callboard: files without a matching key: DIR/out/a/bob
  nothing was written; --prune deletes them
[exit status 1]
$ echo $(ls -A out out/a; cat out/z)
out: a z out/a: ann bob 1
$ callboard export /app/ out/ --prune; echo $(ls -A out out/a; cat out/z)
out: a z out/a: ann 2
$ mkdir -p out/empty out/b/.git out/c/d; touch out/b/.git/HEAD; callboard export /app/ out/
$ touch out/b/old out/c/d/old; callboard export /app/ out/ --prune; echo $(ls -A out out/b/.git)
out: a b empty z out/b/.git: HEAD
";
    let server = Server::start(&[]);
    let dir = fs::canonicalize(server.dir()).unwrap();
    check_session(&server, &session.replace("DIR", dir.to_str().unwrap()));
}

#[test]
fn a_failed_export_prints_no_part_of_the_document() {
    let server = start_with_expiring_keys();
    succeed(&server, "put /app/a 1");
    let binary = Request::new("PUT", "/kv/app/z").body([0xff]);
    assert_eq!(server.client().send(&binary).unwrap().status(), 201);
    for line in [
        "export /app/",
        "export /app/ /dev/stdout",
        "export /app/ --format=toml",
        "export /app/ --format=env --permanent",
    ] {
        let output = run_line(&server, line);
        assert!(output.status != 0 && output.stdout.is_empty(), "{line}: {output:?}");
    }
}

#[test]
fn a_large_export_needs_a_temporary_file_and_prints_nothing_without_one() {
    let server = Server::start(&[]);
    let value = "x".repeat(1 << 20);
    for n in 0..65 {
        let put = Request::new("PUT", &format!("/kv/app/k{n}")).body(value.clone());
        assert_eq!(server.client().send(&put).unwrap().status(), 201);
    }
    let export = |dir| {
        let mut command =
            command(&server, &["export", "/app/", "--format=json", "--command-timeout=1m"]);
        output_of(command.env("TMPDIR", server.dir().join(dir)), b"")
    };
    let failed = export("missing");
    assert!(failed.status != 0 && failed.stderr.contains("TMPDIR"), "{}", failed.stderr);
    assert_eq!(failed.stdout.len(), 0);

    let exported = export(".");
    assert_eq!(exported.status, 0, "{}", exported.stderr);
    let document: BTreeMap<String, String> = serde_json::from_str(&exported.stdout).unwrap();
    assert_eq!(document.values().filter(|it| **it == value).count(), 65);
}

#[test]
fn a_move_leaves_locks_alone_and_needs_a_flag_to_make_keys_permanent() {
    let server = start_with_expiring_keys();
    // The key stays in its directory, and so still expires.
    assert_eq!(succeed(&server, "mv /app/node/address /app/node/host").stderr, "");
    let output = run_line(&server, "mv /app/ /new/ --yes");
    assert!(output.status == 1 && output.stderr.contains("a directory with a TTL"), "{output:?}");
    assert_eq!(keys(&server, "/new/"), [""; 0]);

    let output = succeed(&server, "mv /app/ /new/ --permanent");
    assert!(!output.stderr.contains("in the meantime"), "{output:?}");
    assert_eq!(keys(&server, "/app/"), ["/app/lock/1f"]);
    assert_eq!(keys(&server, "/new/"), ["/new/leased", "/new/mode", "/new/node/host"]);
}

#[test]
fn a_busy_key_cancels_only_a_change_that_is_atomic() {
    let server = etcd::start(&[]);
    let document = |count| (0..count).map(|n| format!("k{n:03}: x")).collect::<Vec<_>>().join("\n");
    fs::write(server.dir().join("small.yaml"), document(3)).unwrap();
    fs::write(server.dir().join("large.yaml"), document(130)).unwrap();
    for (line, folder, ready, result, count) in [
        ("apply small.yaml", "/a/", "k002", "nothing was written", 1),
        ("apply --in-parts large.yaml", "/b/", "do not fit", "129 of 130 keys were written", 130),
        ("mv --in-parts /b/", "/c/", "do not fit", "129 of 130 keys were written", 130),
    ] {
        let mut command = start_on_terminal(&server, &format!("{line} {folder}"));
        command.wait_for_line(ready);
        succeed(&server, &format!("put {folder}k001 {folder}"));
        command.write_input("y\n");
        command.wait_for_line(&format!("{folder}k001 was modified concurrently"));
        command.wait_for_line(result);
        assert_eq!((command.wait_exit().code(), keys(&server, folder).len()), (Some(1), count));
        let value = succeed(&server, &format!("get {folder}k001 --print-value-only")).stdout;
        assert_eq!(value.trim(), folder);
    }
    assert_eq!(keys(&server, "/b/"), ["/b/k001"]);
}

#[test]
fn a_move_takes_the_latest_value() {
    let server = start_with_expiring_keys();
    for key in ["mode", "leased"] {
        succeed(&server, &format!("put /new/{key} old"));
    }
    let mut command = start_on_terminal(&server, "mv /app/ /new/ --permanent --force");
    command.wait_for_line("will be overwritten");
    succeed(&server, "put /app/late a");
    succeed(&server, "put /app/mode b");
    succeed(&server, "del /app/leased");
    command.write_input("y\n");
    command.wait_for_line("moved 2 keys");
    command.wait_for_line("did not move 1 key");
    assert_eq!(command.wait_exit().code(), Some(1));
    wait_for_output(&server, &["get", "/new/mode", "--print-value-only"], "b\n");
}

#[test]
fn a_write_that_times_out_is_not_reported_as_unwritten() {
    let server = Server::start(&[]);
    succeed(&server, "put /from/a delayed");
    succeed(&server, "export /from/ a.yaml");
    for line in ["apply a.yaml /to/", "mv /from/ /to/"] {
        let is_sent = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_sent);
        let proxy = gate::start(server.client_addr().to_string(), move |chunk| {
            let is_write = chunk.windows(7).any(|it| it == b"delayed");
            flag.fetch_or(is_write, Ordering::Relaxed);
            is_write
        });
        let line = format!("--endpoints={proxy} --command-timeout=1s {line}");
        // On a busy machine, an earlier request can time out instead.
        let output = eventually(|| {
            let output = run(&server, &line.split(' ').collect::<Vec<_>>());
            if is_sent.load(Ordering::Relaxed) { Ok(output) } else { Err(output) }
        });
        assert!(output.stderr.contains("keys may have been written"), "{output:?}");
        assert!(output.status == 1 && !output.stderr.contains("nothing was"), "{output:?}");
    }
}

#[test]
fn an_interrupted_export_leaves_no_temporary_files() {
    let server = Server::start(&[]);
    succeed(&server, "put /app/a 1");
    let target = server.dir().join("out");
    fs::create_dir(&target).unwrap();
    fs::write(target.join("outdated"), "").unwrap();
    let count = || fs::read_dir(&target).unwrap().count();
    // The command stops at its prompt.
    let mut export = start_on_terminal(&server, "export /app/ out --prune");
    eventually(|| if count() == 2 { Ok(()) } else { Err(count()) });
    export.write_input("\x03");
    assert!(!export.wait_exit().success());
    assert!(count() == 1 && target.join("outdated").exists());
}
