//! Forces a new cluster at the previous release's cluster version, and returns to that release.

use std::{fs, process::Command};

use test_support::{
    commands::{expect, run, wait_for},
    http::Request,
    server::Server,
};

use super::{CURRENT, previous_release};

const ROOT: &str = "--user=root:pw";

#[test]
fn a_member_with_users_and_an_alarm_is_forced_behind_its_backup() {
    let dir = tempfile::tempdir().unwrap();
    let [target, copy] = ["backup", "copy"].map(|name| dir.path().join(name));
    let (to, list) = (target.display(), format!("backup list --from {}", target.display()));
    let flags = [&format!("--backup-to={to}"), "--backup-interval=100ms", "--bcrypt-cost=4"];
    let mut server = Server::prepare(&flags);
    server.set_binary(&previous_release());
    server.restart();
    wait_for(&server, &list, "revision");
    expect(&server, "put /a kept", "OK");
    let alarm = r#"{"action": "ACTIVATE", "memberID": "1", "alarm": "CORRUPT"}"#;
    for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
        run(&server, line);
    }
    let login = Request::new("POST", "/v3/auth/authenticate");
    let login = server.client().send(&login.body(r#"{"name": "root", "password": "pw"}"#)).unwrap();
    let login: serde_json::Value = serde_json::from_str(&login.text()).unwrap();
    let raise = Request::new("POST", "/v3/maintenance/alarm").body(alarm);
    let raise = raise.header("Authorization", login["token"].as_str().unwrap());
    assert_eq!(server.client().send(&raise).unwrap().status(), 200);
    server.terminate();
    let copied = Command::new("cp").arg("-a").arg(server.data_dir()).arg(&copy).status();
    assert!(copied.unwrap().success());
    server.spawn();
    wait_for(&server, &format!("{ROOT} alarm disarm"), "CORRUPT");
    (0..9).for_each(|_| expect(&server, &format!("{ROOT} put /a lost"), "OK"));
    server.terminate();
    fs::remove_dir_all(server.data_dir()).unwrap();
    fs::rename(&copy, server.data_dir()).unwrap();

    server.set_binary(CURRENT.as_ref());
    server.spawn_with(&["--force-new-cluster"]);
    wait_for(&server, &format!("{ROOT} alarm disarm"), "CORRUPT");
    wait_for(&server, &list, "skipped by a recovery");
    expect(&server, &format!("{ROOT} status"), "cluster version 0.10");
    server.terminate();

    server.set_binary(&previous_release());
    server.restart();
    expect(&server, &format!("{ROOT} get /a"), "kept");
    expect(&server, &format!("{ROOT} get /a --rev=2"), "compacted");
    expect(&server, &format!("{ROOT} put /b new"), "OK");
    wait_for(&server, &format!("backup verify --from {to} {ROOT}"), "2 keys");
    let files = Command::new("find").arg(&target).output().unwrap().stdout;
    let files = String::from_utf8(files).unwrap();
    assert!(!files.contains(".history-") && !files.contains("-2.full"), "{files}");
}
