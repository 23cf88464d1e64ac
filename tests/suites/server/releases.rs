//! Opens the data directory and restores the backups that each release has written.
//!
//! `tests/golden/README.md` describes the recordings, and `tests/scripts/dump-member` what is compared.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use base64::prelude::{BASE64_STANDARD, Engine};
use callboard::types::Version;
use serde_json::Value;
use test_support::{
    commands::{expect, run, wait_for},
    golden,
    http::Request,
    programs,
    server::Server,
};

const DUMP_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts/dump-member");
/// The only recording without backups. Its v2 keys begin to expire in 2029.
const EARLY: &str = "0.1.0-early";

/// Returns the directories of the recordings. Fails if a release has none.
fn recordings() -> Vec<PathBuf> {
    let root = golden::path("released");
    for minor in 1..=Version::OLDEST_PEER.1 {
        let version = Version(0, minor, 0).to_string();
        assert!(root.join(&version).is_dir(), "{version} is not recorded; see CONTRIBUTING.md");
    }
    let entries = fs::read_dir(root).unwrap();
    let mut recordings: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    recordings.sort();
    recordings
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn succeed(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Prepares a member that keeps its history however old it is, and unpacks an archive next to it.
fn prepare(archive: &Path) -> Server {
    let server = Server::named("m1").with(["--auto-compaction-retention=0"]);
    programs::require("xz");
    let mut tar = Command::new("tar");
    succeed(tar.args(["--no-same-owner", "-xJf"]).arg(archive).current_dir(server.dir()));
    server
}

/// Returns the variables with which a program's wall clock starts in 2027. The command `faketime`
/// would keep signals from the program.
fn clock_of_2027() -> Vec<(&'static str, String)> {
    let mut faketime = Command::new(programs::require("faketime"));
    let library = succeed(faketime.args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]));
    vec![
        ("LD_PRELOAD", String::from_utf8(library).unwrap().trim().to_owned()),
        ("FAKETIME", "@2027-01-01 00:00:00".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Compares the contents of a member with each JSON file of a recording.
fn assert_contents(server: &Server, recording: &Path, has_new_ids: bool) {
    let mut dump = Command::new(programs::require("python3"));
    dump.arg(DUMP_SCRIPT).arg(format!("http://{}", server.endpoint()));
    let dump: Value = serde_json::from_slice(&succeed(&mut dump)).unwrap();
    let files = fs::read_dir(recording).unwrap().map(|entry| entry.unwrap().path());
    assert!(recording.join("expected.json").is_file(), "{}", recording.display());
    for file in files.filter(|file| file.extension().is_some_and(|suffix| suffix == "json")) {
        let mut expected: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let found = &dump[file.file_name().unwrap().to_str().unwrap()];
        if let Some(id) = expected.pointer_mut("/members/0/id").filter(|_| has_new_ids) {
            id.clone_from(&found["members"][0]["id"]);
        }
        assert_same(&format!("{}:", file.display()), found, &expected);
    }
}

/// Compares two documents, and names the innermost part that differs.
fn assert_same(path: &str, found: &Value, expected: &Value) {
    for (name, field) in expected.as_object().into_iter().flatten() {
        assert_same(&format!("{path}/{name}"), &found[name], field);
    }
    for (index, item) in expected.as_array().into_iter().flatten().enumerate() {
        assert_same(&format!("{path}/{index}"), &found[index], item);
    }
    assert_eq!(found, expected, "{path}");
}

/// Checks that a member has the cluster version of its recording, or `initial` if that has none.
fn assert_cluster_version(server: &Server, recording: &Path, initial: &str) {
    let release = Version::parse(recording.file_name().unwrap().to_str().unwrap());
    let version = match release.unwrap_or_default().1 {
        ..5 => initial.to_owned(),
        5..10 => "0.5".to_owned(),
        minor => format!("0.{minor}"),
    };
    wait_for(server, "--user=root:secret cluster-version status", &format!("is {version}\n"));
}

/// Restores one of the two backups of each release, and compares the result.
fn assert_backups_restore(flags: &[&str]) {
    for recording in recordings().iter().filter(|path| !path.ends_with(EARLY)) {
        let server = prepare(&recording.join("backups.tar.xz"));
        let mut restore = programs::callboard_command();
        restore.args(["backup", "restore", "--data-dir=data", "--bump-revision=0"]).args(flags);
        succeed(restore.current_dir(server.dir()));
        let server = server.started();
        assert_contents(&server, recording, true);
        // Like etcd's data, data from before cluster version 0.5 has no way back to keep.
        assert_cluster_version(&server, recording, "0.11");
    }
}

#[test]
fn the_data_directory_of_each_release_opens_whole() {
    for recording in recordings() {
        let mut server = prepare(&recording.join("data.tar.xz"));
        let variables = if recording.ends_with(EARLY) { clock_of_2027() } else { Vec::new() };
        server.spawn_with_variables(&variables);
        server.wait_ready();
        assert_contents(&server, &recording, false);
        assert_cluster_version(&server, &recording, "0.5");
    }
}

#[test]
fn the_plain_backup_of_each_release_restores_whole() {
    assert_backups_restore(&["--from=plain"]);
}

#[test]
fn the_encrypted_backup_of_each_release_restores_whole() {
    assert_backups_restore(&["--from=encrypted", "--key-file=backup.key"]);
}

/// The recorded role `apps` has the prefix `/app/`, from before cluster version 0.5.
#[test]
fn doctor_names_the_keys_that_old_permissions_expose() {
    let server = prepare(&golden::path("released").join("0.4.0/data.tar.xz"));
    let server = server.with(["--bcrypt-cost=4"]).started();
    let root = |line: &str| format!("--user=root:secret {line}");
    let bob = format!("Basic {}", BASE64_STANDARD.encode("bob:pw"));
    let send = |method, query: &str| {
        let request = Request::new(method, &format!("/v2/keys/app/?{query}"));
        server.client().send(&request.header("Authorization", &bob)).unwrap()
    };
    for line in ["user add bob:pw", "user grant-role bob apps", "put /app secret"] {
        run(&server, &root(line));
    }
    let exposed = send("GET", "");
    assert!(exposed.text().contains("secret"), "{}", exposed.text());
    let revision = exposed.header("X-Etcd-Index").unwrap();
    expect(&server, &root("put /app/a 1"), "OK");

    let repair = "role grant-permission apps readwrite /app/ /app0";
    wait_for(&server, &root("doctor"), "can use the key /app through");
    wait_for(&server, &root("doctor"), repair);
    run(&server, &root(repair));
    assert!(!run(&server, &root("doctor")).contains("can use the key"));
    for (method, query) in [
        ("GET", ""),
        ("GET", "recursive=true"),
        ("PUT", "value=x"),
        ("PUT", "dir=true"),
        ("PUT", "prevValue=guess&value=x"),
        ("DELETE", "recursive=true"),
    ] {
        assert_eq!(send(method, query).status(), 401, "{method} {query}");
    }
    let watch = format!("wait=true&recursive=true&waitIndex={revision}");
    assert!(send("GET", &watch).text().contains("/app/a"));

    // The directory remains the role's own, whether or not there is a key.
    expect(&server, &root("del /app"), "1");
    assert_eq!(send("PUT", "value=x").status(), 401);
    assert_eq!(send("PUT", "dir=true&prevExist=true&ttl=600").status(), 200);
    expect(&server, &root("put /app secret"), "OK");
    assert!(send("GET", "recursive=true").text().contains("/app/a"));
    assert_eq!(send("DELETE", "recursive=true").status(), 200);
    expect(&server, &root("get /app"), "secret");
}
