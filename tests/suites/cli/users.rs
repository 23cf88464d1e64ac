//! `user`, `role` and `auth`.

use std::fs;

use sha2::{Digest as _, Sha256};
use test_support::{http::Request, server::Server};

use crate::harness::{check_session, restore_from, run, run_as_etcdctl, run_with_input};

#[test]
fn output_matches_etcdctl() {
    check_session(&Server::start(&["--bcrypt-cost=4"]), include_str!("users.txt"));
}

#[test]
fn a_password_is_a_whole_line() {
    let server = Server::start(&[]);
    let add = ["user", "add", "root", "--interactive=false"];
    let output = run_with_input(&server, &add, "\r\n");
    assert_eq!((output.status, output.stdout.as_str()), (128, ""));
    assert!(output.stderr.starts_with("callboard: empty password\n"), "{}", output.stderr);

    let password = "\u{feff}correct horse\r\n";
    assert_eq!(run_with_input(&server, &add, password).stdout, "User root created\n");
    let unset = run_as_etcdctl(&server, &["user", "passwd", "root", "--interactive=false"]);
    assert_eq!(unset.status, 128, "{unset:?}");
    assert_eq!(run(&server, &["auth", "enable"]).stdout, "Authentication Enabled\n");
    let list = ["user", "list", "--user=root", "--password=correct horse"];
    assert_eq!(run(&server, &list).stdout, "root\n");
    let output = run(&server, &["endpoint", "status", "--cluster", "--user=root:correct horse"]);
    assert_eq!(output.status, 0, "{output:?}");
    let output = run(&server, &["user", "list", "--user=root:correct"]);
    assert_eq!(output.status, 2);
    assert!(output.stderr.contains("check --user and --password"), "{}", output.stderr);
}

#[test]
fn doctor_prints_the_repair_of_a_permission_with_an_empty_key() {
    let mut server = Server::start(&["--bcrypt-cost=4"]);
    let path = server.dir().join("saved.db").display().to_string();
    let as_root = |server: &Server, line: &str| {
        let words = line.split(' ').map(|word| word.trim_matches('\''));
        run(server, &words.chain(["--user=root:pw"]).collect::<Vec<_>>())
    };
    for line in [
        "user add root:pw",
        "role add old",
        "role grant-permission old read AAA --from-key",
        "role grant-permission old read BBB end",
        "auth enable",
        &format!("snapshot save {path}"),
    ] {
        assert_eq!(as_root(&server, line).status, 0, "{line}");
    }
    // No request creates such a permission, so replace the keys with empty ones of the same encoded
    // length.
    let mut database = fs::read(&path).unwrap();
    database.truncate(database.len() - 32);
    for key in [b"\xc4\x03AAA", b"\xc4\x03BBB"] {
        let at = memchr::memmem::find(&database, key).unwrap();
        database[at..at + key.len()].copy_from_slice(b"\xc6\0\0\0\0");
    }
    let checksum = Sha256::digest(&database);
    fs::write(&path, [&database[..], &checksum[..]].concat()).unwrap();
    restore_from(&mut server, &path);

    let report = as_root(&server, "doctor");
    assert_eq!(report.status, 1, "{report:?}");
    for end in ["--from-key", "end"] {
        let repair = format!("role revoke-permission old '' {end}");
        assert!(report.stdout.contains(&repair), "{report:?}");
        assert_eq!(as_root(&server, &repair).status, 0, "{repair}");
    }
    assert!(!as_root(&server, "doctor").stdout.contains("empty key"));
}

#[test]
fn the_same_password_keeps_the_tokens_unless_they_are_revoked() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    for line in ["user add root:pw", "user add ann:old", "auth enable"] {
        assert_eq!(run(&server, &line.split(' ').collect::<Vec<_>>()).status, 0, "{line}");
    }
    let post = |path: &str, token: &str, body: String| {
        let request = Request::new("POST", &format!("/v3/auth/{path}")).body(body);
        server.client().send(&request.header("Authorization", token)).unwrap()
    };
    let passwd = |name: &str, flags: &[&str], password: &str| {
        let args = ["user", "passwd", name, "--interactive=false", "--user=root:pw"];
        run_with_input(&server, &[&args, flags].concat(), password)
    };
    for (flags, current, new, is_kept) in [
        (&[][..], "old", "old", true),
        (&["--revoke-tokens"], "old", "old", false),
        (&[], "old", "new", false),
        (&["--revoke-tokens"], "new", "newer", false),
        (&[], "newer", "newer", true),
    ] {
        let login = post("authenticate", "", format!(r#"{{"name":"ann","password":"{current}"}}"#));
        let login: serde_json::Value = serde_json::from_str(&login.text()).unwrap();
        let output = passwd("ann", flags, new);
        assert!(output.stdout.starts_with("Password updated"), "{output:?}");
        assert_eq!(output.stderr.contains("tokens stay valid"), is_kept, "{output:?}");
        let used = post("user/get", login["token"].as_str().unwrap(), r#"{"name":"ann"}"#.into());
        assert_eq!(used.status() == 200, is_kept, "{flags:?} {new}");
    }
    assert_eq!(passwd("nobody", &["--revoke-tokens"], "pw").status, 1);
    assert_eq!(run(&server, &["user", "list", "--user=root:pw"]).stdout, "ann\nroot\n");
}
