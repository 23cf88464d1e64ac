//! `revert` and `diff` act on exactly what `history` lists.

use std::process::Command;

use serde_json::{Value, json};
use test_support::{clock::poll, process::WAIT, server::Server};

use crate::{
    harness::{Output, command, output_of, run, run_line, succeed},
    running::wrapped,
};

fn start(lines: &[&str]) -> Server {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for line in lines {
        succeed(&server, line);
    }
    server
}

fn value(server: &Server, key: &str) -> String {
    succeed(server, &format!("get {key} --print-value-only")).stdout.trim().to_owned()
}

fn on_terminal(server: &Server, line: &str) -> Output {
    let script = format!(r#"script -qec 'exec "$BIN" {line}' /dev/null"#);
    output_of(wrapped(server, &["sh", "-c"], &script).env("NO_COLOR", "1"), b"")
}

#[test]
fn a_later_write_to_a_leased_key_is_not_part_of_the_last_change() {
    for is_compacted in [false, true] {
        let server = start(&["track /app/", "put /app/owner a --ttl=600", "put /app/mode good"]);
        for line in ["put /app/mode bad", "put /app/owner b --ignore-lease"] {
            succeed(&server, line);
        }
        if is_compacted {
            succeed(&server, "compaction 5");
        }
        assert!(!succeed(&server, "diff /app/").stdout.contains("owner"));
        assert!(succeed(&server, "revert /app/").stdout.ends_with("(1 key changed)\n"));
        assert_eq!([value(&server, "/app/mode"), value(&server, "/app/owner")], ["good", "b"]);
    }
}

#[test]
fn every_listed_time_selects_its_line() {
    let server = start(&["put /app/a 1", "put /app/a 2", "put /other 0", "put /app/a 3"]);
    let selected = |name: &str, time: &str| {
        let output = run(&server, &["diff", name, "--rev=1", "--to", time]);
        output.stdout.lines().find_map(|line| line.strip_prefix('+')?.parse::<u32>().ok())
    };
    for step in ["", "track /app/", "compaction 5"] {
        if !step.is_empty() {
            succeed(&server, step);
        }
        let listed = on_terminal(&server, "history /app/a").stdout;
        let words = listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let mut times: Vec<_> = words.take(3).map(|words| words[1..3].join(" ")).collect();
        let json: Value =
            serde_json::from_str(&succeed(&server, "history /app/a -w json").stdout).unwrap();
        times.extend((0..3).filter_map(|at| Some(json[at]["time"].as_str()?.to_owned())));
        assert_eq!(times.len(), if step.is_empty() { 3 } else { 6 }, "{listed}");
        for (time, expected) in times.iter().zip([3, 2, 1, 3, 2, 1]) {
            assert_eq!(selected("/app/a", time), Some(expected), "{time} after {step:?}: {listed}");
        }
    }
}

#[test]
fn a_time_that_a_script_takes_before_a_change_does_not_include_it() {
    let server = start(&["put /app/a good"]);
    let second = || {
        let output = Command::new("date").args(["-u", "+%F %T"]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let written = second();
    let before = poll(WAIT, || Some(second()).filter(|it| *it != written)).unwrap();
    succeed(&server, "put /app/a bad");
    let mut revert = command(&server, &["revert", "/app/", "--to", before.trim()]);
    let output = output_of(revert.env("TZ", "UTC"), b"");
    assert_eq!((output.status, value(&server, "/app/a").as_str()), (0, "good"), "{output:?}");
}

#[test]
fn unknown_keys_are_named_and_can_be_skipped() {
    let server = start(&["track /app/ --versions=2", "put /app/a good", "put /app/b 0"]);
    for line in ["b 1", "b 2", "b 3", "c 1", "c 2", "c 3", "a bad"] {
        succeed(&server, &format!("put /app/{line}"));
    }
    succeed(&server, "compaction 10");
    let output = run_line(&server, "revert /app/ --to=3");
    let is_named = |text: &str| ["/app/b", "/app/c"].iter().all(|key| text.contains(key));
    assert!(is_named(&output.stderr) && output.stderr.contains("--skip-unknown"), "{output:?}");
    assert_eq!((output.status, value(&server, "/app/a").as_str()), (1, "bad"));

    assert!(is_named(&succeed(&server, "revert /app/ --to=3 --skip-unknown").stderr));
    assert_eq!(
        ["a", "b", "c"].map(|key| value(&server, &format!("/app/{key}"))),
        ["good", "3", "3"]
    );
    let again = succeed(&server, "revert /app/ --to=3 --skip-unknown").stdout;
    assert!(again.contains("the rest of /app/ already matches"), "{again}");
    assert_eq!(run_line(&server, "revert /app/b --to=3 --skip-unknown").status, 1);
}

#[test]
fn a_key_whose_earlier_value_had_a_ttl_is_not_left_out_silently() {
    let server = start(&[
        "track /app/",
        "put /app/a good",
        "put /app/b first --ttl=1h",
        "put /app/b second",
        "put /app/a bad",
        "compaction 5",
    ]);
    for line in ["diff /app/ --rev=3", "revert /app/ --to=3"] {
        let output = run_line(&server, line);
        let is_named = output.stderr.contains("/app/b") && output.stderr.contains("--skip-unknown");
        assert!(output.status == 1 && is_named, "{output:?}");
        assert_eq!(value(&server, "/app/a"), "bad");
        assert!(succeed(&server, &format!("{line} --skip-unknown")).stderr.contains("/app/b"));
    }
    assert_eq!(["/app/a", "/app/b"].map(|key| value(&server, key)), ["good", "second"]);
}

#[test]
fn skipping_everything_is_a_failure() {
    let server = start(&["put /app/a good", "put /app/a bad", "compaction 3", "track /app/"]);
    let output = run_line(&server, "revert /app/ --to=2 --skip-unknown");
    assert!(output.status == 1 && output.stderr.contains("nothing was changed"), "{output:?}");
}

#[test]
fn the_user_of_a_single_key_can_restore_it() {
    for tracking in ["track /app/", "track /other/"] {
        let server = start(&[
            tracking,
            "role add one",
            "role grant-permission one readwrite /app/mode",
            "user add ann:ann",
            "user grant-role ann one",
            "user add root:root",
            "put /app/mode fast",
            "auth enable",
        ]);
        let as_ann = |line: &str| succeed(&server, &format!("--user=ann:ann {line}")).stdout;
        for revert in ["revert /app/mode", "revert /app/mode --to=2"] {
            as_ann("del /app/mode");
            let user = if tracking == "track /app/" { "ann" } else { "" };
            let listed = as_ann("history /app/mode -n1");
            let fields: Vec<_> = listed.trim_end_matches('\n').split('\t').collect();
            assert_eq!([&fields[1..4], &fields[5..]].concat(), ["deleted", "/app/mode", "", user]);
            let patch = as_ann("history /app/mode -n1 --patch");
            let heading = format!("revision {}  {}  {user}", fields[0], fields[4]);
            assert_eq!(patch.lines().next(), Some(heading.trim_end()));
            assert!(as_ann("diff /app/mode").contains("-fast"));
            as_ann(revert);
            assert_eq!(as_ann("get /app/mode --print-value-only"), "fast\n");
        }
        let denied = run_line(&server, "--user=ann:ann history /app/other");
        assert!(denied.stderr.contains("permission denied"), "{denied:?}");
    }
}

#[test]
fn differences_are_printed_as_json() {
    let server = start(&["put /a/x 1", "put /a/x 2", "put /a/y 3"]);
    let json = |line: &str| -> Value {
        serde_json::from_str(&succeed(&server, &format!("{line} -w json")).stdout).unwrap()
    };
    let brief = |result: &Value| {
        let differences = result["differences"].as_array().unwrap().iter();
        let values = differences.map(|it| json!([it["from_kv"]["value"], it["to_kv"]["value"]]));
        let values: Vec<_> = values.collect();
        json!([result["from_revision"], result["to_revision"], result["revision"], values])
    };
    assert_eq!(
        brief(&json("diff /a/ --rev=2")),
        json!([2, 4, null, [["MQ==", "Mg=="], [null, "Mw=="]]])
    );
    let undone = json!([["Mg==", "MQ=="], ["Mw==", null]]);
    assert_eq!(brief(&json("revert /a/ --to=2 --dry-run")), json!([4, 2, null, undone]));
    assert_eq!(brief(&json("revert /a/ --to=2")), json!([4, 2, 5, undone]));
    assert_eq!(brief(&json("revert /a/ --to=2")), json!([5, 2, null, []]));
    assert_eq!(run_line(&server, "diff /a/ -w table").status, 4);
}

#[test]
fn apply_suggests_tracking_only_on_a_terminal() {
    let server = start(&["track /tracked/"]);
    std::fs::write(server.dir().join("app.yaml"), "a: 1").unwrap();
    let hint = "callboard track /app/";
    assert!(on_terminal(&server, "apply app.yaml /app/ --yes").stdout.contains(hint));
    let tracked = on_terminal(&server, "apply app.yaml /tracked/ --yes").stdout;
    assert!(tracked.contains("written") && !tracked.contains("callboard track"), "{tracked}");
    assert!(!succeed(&server, "apply app.yaml /other/").stderr.contains("track"));
}
