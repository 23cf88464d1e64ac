//! `track`, and the commands and routes that use the kept versions.

use std::fs;

use jiff::Timestamp;
use serde_json::{Value, json};
use test_support::{http::Request, server::Server};

use crate::harness::{check_session, eventually, restore_from, run};

#[track_caller]
fn succeed(server: &Server, line: &str) -> String {
    let output = run(server, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(output.status, 0, "{line}: {output:?}");
    output.stdout
}

fn get_json(server: &Server, target: &str) -> Value {
    let response = server.client().get(target).unwrap();
    serde_json::from_str(&response.text()).unwrap_or_else(|_| panic!("{}", response.text()))
}

fn compact(server: &Server) {
    succeed(
        server,
        &format!("compaction {}", get_json(server, "/kv/?prefix&limit=1&keys_only")["revision"]),
    );
}

#[test]
fn versions_outlast_compaction_and_gaps_are_reported() {
    check_session(&Server::start(&[]), include_str!("tracking.txt"));
}

#[test]
fn a_deleted_key_does_not_hide_the_folder_of_its_name() {
    let server = Server::start(&[]);
    for line in
        ["track /app/", "put /app/db 0", "del /app/db", "put /app/db/a 1", "put /app/db/a 2"]
    {
        succeed(&server, line);
    }
    compact(&server);
    assert!(succeed(&server, "revert /app/db --to=4").contains("reverted /app/db/ to"));
    assert!(succeed(&server, "revert /app/db --to=2").contains("reverted /app/db to"));
}

#[test]
fn the_history_supplies_the_changes_since_a_key_was_permanent() {
    let server = Server::start(&[]);
    for line in ["track /", "put /a 1", "del /a", "put /a 2 --ttl=600", "put /a 3 --ttl=600"] {
        succeed(&server, line);
    }
    let values = || {
        let page = get_json(&server, "/kv/a?history&values=text");
        json!(page["changes"].as_array().unwrap().iter().map(|it| &it["value"]).collect::<Vec<_>>())
    };
    assert_eq!(values(), json!(["3", "2", null, "1"]));
    succeed(&server, "revert /a");
    compact(&server);
    assert_eq!(values(), json!(["2", null, "1"]));
    assert!(run(&server, &["revert", "/a"]).stderr.contains("not completely known"));

    succeed(&server, "put /a 4");
    assert_eq!(run(&server, &["revert", "/", "--to=3"]).status, 1);
    let output = run(&server, &["revert", "/", "--to=3", "--skip-unknown"]);
    assert!(
        output.stderr.contains("unknown") && output.stdout.contains("the rest of"),
        "{output:?}"
    );
}

#[test]
fn a_purged_value_returns_neither_with_a_new_prefix_nor_in_a_backup() {
    const SECRET: &str = "leaked-secret";
    let backup = tempfile::tempdir().unwrap();
    let server = Server::start(&[&format!("--backup-to={}", backup.path().display())]);
    for line in ["track /app/", &format!("put /app/a {SECRET}"), "put /app/a new"] {
        succeed(&server, line);
    }
    for typo in ["/app/", "/app/b"] {
        assert_eq!(run(&server, &["track", "--purge", typo]).status, 1, "{typo}");
    }
    for line in ["track --purge /app/a", "track /app/ --off", "track /"] {
        succeed(&server, line);
    }
    assert!(!succeed(&server, "history /app/a").contains(SECRET));
    succeed(&server, "backup now");
    let cluster = fs::read_dir(backup.path()).unwrap().map(|it| it.unwrap().path());
    let files = cluster.filter(|it| it.is_dir()).flat_map(|it| fs::read_dir(it).unwrap());
    let files = files.map(|it| it.unwrap().path());
    let newest = files.filter(|it| it.extension() == Some("full".as_ref())).max().unwrap();
    let contents = fs::read(newest).unwrap().escape_ascii().to_string();
    assert!(contents.contains("/app/a") && !contents.contains(SECRET));
}

#[test]
fn every_api_records_its_user_and_only_readers_see_the_versions() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for line in [
        "track /app/",
        "track /secret/",
        "put /secret/a 1",
        "role add app",
        "role grant-permission --prefix app readwrite /app/",
        "user add ann:ann",
        "user grant-role ann app",
        "user add root:root",
        "auth enable",
        "--user=root:root put /app/a grpc",
    ] {
        succeed(&server, line);
    }
    let as_ann = |method, target, body: &str| {
        let request = Request::new(method, target).header("Authorization", "Basic YW5uOmFubg==");
        server.client().send(&request.body(body)).unwrap()
    };
    as_ann("PUT", "/kv/app/a", "kv");
    as_ann("PUT", "/v2/keys/app/a?value=v2", "");
    as_ann("PATCH", "/kv/app/?prefix", r#"{"a": "patch"}"#);
    as_ann("POST", "/v3/kv/deleterange", r#"{"key": "L2FwcC9h"}"#);
    succeed(&server, "--user=root:root compaction 7");

    let page: Value =
        serde_json::from_str(&as_ann("GET", "/kv/app/a?history&values=text", "").text()).unwrap();
    let changes = page["changes"].as_array().unwrap();
    let rows: Vec<_> = changes
        .iter()
        .map(|it| json!([it["revision"], it["user"], it["type"], it["value"]]))
        .collect();
    let expected = json!([
        [7, "ann", "delete", null],
        [6, "ann", "put", "patch"],
        [5, "ann", "put", "v2"],
        [4, "ann", "put", "kv"],
        [3, "root", "put", "grpc"]
    ]);
    assert_eq!(json!(rows), expected);
    let listed: Value =
        serde_json::from_str(&succeed(&server, "--user=ann:ann history /app -w json")).unwrap();
    assert_eq!((&listed[4]["user"], &listed[4]["time"]), (&json!("root"), &changes[4]["time"]));

    for target in ["/kv/secret/a?history", "/kv/?prefix&history"] {
        assert_eq!(as_ann("GET", target, "").status(), 403, "{target}");
    }
    for line in ["track", "track /app/ --off", "track --purge /app/a", "diff /secret/ --rev=1"] {
        let args: Vec<_> = ["--user=ann:ann"].into_iter().chain(line.split(' ')).collect();
        assert!(run(&server, &args).stderr.contains("permission denied"), "{line}");
    }
    succeed(&server, "--user=ann:ann revert /app --to=4");
    assert_eq!(as_ann("GET", "/kv/app/a", "").text(), "kv");
}

#[test]
fn a_large_folder_is_listed_in_pages_and_reverted_to_a_compacted_time() {
    let server = Server::start(&[]);
    succeed(&server, "track /app/");
    let write = |fill: &str| {
        for number in 0..10 {
            let body =
                ["a", "b", "c"].map(|name| (format!("{name}{number}"), json!(fill.repeat(50_000))));
            let body = Value::Object(body.into_iter().collect()).to_string();
            server.client().send(&Request::new("PATCH", "/kv/app/?prefix").body(body)).unwrap();
        }
    };
    write("1");
    let time = Timestamp::now();
    write("2");
    compact(&server);

    let (mut next, mut listed) = (json!("/kv/app/?prefix&history&limit=7&keys_only"), Vec::new());
    while let Some(target) = next.as_str() {
        let page = get_json(&server, target);
        listed.extend(
            page["changes"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| format!("{:0>2} {}", it["revision"].to_string(), it["key"])),
        );
        next = page["next"].clone();
    }
    assert!(listed.len() == 60 && listed.is_sorted_by(|a, b| a > b), "{listed:?}");
    assert_eq!(succeed(&server, "history /app/ --limit=0").lines().count(), 60);
    assert!(
        succeed(&server, &format!("revert /app/ --to={time}")).ends_with("(30 keys changed)\n")
    );
    assert_eq!(succeed(&server, "get /app/c9 --print-value-only").trim(), "1".repeat(50_000));
}

#[test]
fn versions_survive_a_restart_a_saved_snapshot_and_a_backup() {
    let backup = tempfile::tempdir().unwrap();
    let backup = backup.path().to_str().unwrap();
    let mut server = Server::named("n1").alone().with([format!("--backup-to={backup}")]).started();
    for line in ["track /app/", "put /app/a 1", "put /app/a 2", "del /app/a", "put /b 1"] {
        succeed(&server, line);
    }
    compact(&server);
    let history = |server: &Server| get_json(server, "/kv/app/a?history")["changes"].clone();
    let expected = history(&server);
    assert_eq!(expected.as_array().unwrap().len(), 3);
    server.restart();
    assert_eq!(history(&server), expected, "after a restart");
    succeed(&server, "snapshot save saved.db");
    succeed(&server, "backup now");
    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    let member = format!("--name=n1 --initial-advertise-peer-urls={}", server.peer_url());
    succeed(&server, &format!("backup restore --from={backup} --data-dir=data {member}"));
    server.restart();
    assert_eq!(history(&server), expected, "from the backup");
    restore_from(&mut server, "saved.db");
    assert_eq!(history(&server), expected, "from the saved snapshot");
}

#[test]
fn a_bare_rpc_selects_the_rule_of_the_size_limit_unless_it_is_invalid() {
    for change in [json!({"key": "L2FwcC8="}), json!({"action": "LIMIT", "bytes_max": 100_000})] {
        let server = Server::start(&[]);
        let call = |name: &str, body: &Value| -> Value {
            let request = Request::new("POST", &format!("/v3/tracking/{name}"));
            let response = server.client().send(&request.body(body.to_string())).unwrap();
            serde_json::from_slice(&response.body).unwrap()
        };
        assert!(call("track", &json!({"versions_max": 1_000_000}))["error"].is_string());
        assert_eq!(call("listtracked", &json!({}))["enabled"], Value::Null);
        assert_eq!(call("track", &change)["error"], Value::Null);
        assert_eq!(call("listtracked", &json!({}))["discards_from_largest"], true, "{change}");
    }
}

#[test]
fn a_busy_prefix_discards_only_its_own_versions_and_that_is_reported() {
    let server = Server::start(&[]);
    for line in ["track /quiet/", "track /busy/", "track --max-bytes=100kB"] {
        succeed(&server, line);
    }
    for line in ["put /quiet/a good", "put /quiet/a bad"] {
        succeed(&server, line);
    }
    assert!(!run(&server, &["doctor"]).stdout.contains("discarded"));
    for fill in 0..6 {
        server.client().send(&Request::new("PUT", "/kv/busy/a").body(vec![fill; 40_000])).unwrap();
    }
    compact(&server);
    assert!(succeed(&server, "revert /quiet/").contains("+good"));

    let warnings = run(&server, &["track"]).stderr;
    assert_eq!(warnings, "callboard: warning: the size limit has discarded 4 versions of /busy/\n");
    let metrics = server.client().get("/metrics").unwrap().text();
    assert!(metrics.contains("\ncallboard_tracked_discarded_versions_total 4\n"));
    let doctor = run(&server, &["doctor"]);
    assert!(doctor.status == 0 && doctor.stdout.contains("discarded 4 versions"), "{doctor:?}");
    server.wait_for_log("the size limit has discarded versions");
}

#[test]
fn versions_fill_the_quota_and_can_be_discarded_during_the_alarm() {
    let server = Server::start(&["--quota-backend-bytes=1000000"]);
    succeed(&server, "track /app/");
    let put = |fill: u8| {
        let request = Request::new("PUT", "/kv/app/a").body(vec![fill; 100_000]);
        server.client().send(&request).unwrap().status()
    };
    // Only the versions can fill the quota, because the history is compacted after every write.
    let is_accepted = |fill: &u8| put(*fill) < 300;
    assert!((0..20).take_while(is_accepted).inspect(|_| compact(&server)).count() < 20);
    assert!(run(&server, &["track", "/more/"]).stderr.contains("NOSPACE"));
    assert!(run(&server, &["doctor"]).stdout.contains("$ callboard track"));
    succeed(&server, "track --max-bytes=200kB");
    eventually(|| Some(put(0)).filter(|status| *status == 200).ok_or("the store is full"));
}
