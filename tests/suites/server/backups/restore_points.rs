//! Tests which state a restore point selects.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use test_support::server::Server;

use super::{GOLDEN, backup, callboard, endpoint, get, put, succeed, text};

#[test]
fn the_printed_position_restores_the_same_state_after_the_backup_has_grown() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let server = Server::start(&[&format!("--backup-to={}", path("backup"))]);
    let live = endpoint(&server);
    let restore = |name: &str, point: &[&str]| {
        let (from, data) = (path("backup"), path(name));
        let cluster = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2";
        let args = ["restore", "--from", &from, "--data-dir", &data, "--name=a", cluster];
        let said = succeed(&[&args[..], point].concat());
        let word_after = |text| said.split_once(text).unwrap().1.split(' ').next().unwrap();
        ["--position ", "--bump-revision ", "new cluster "].map(|text| word_after(text).to_owned())
    };
    put(&server, "a", "1");
    succeed(&["now", &live]);
    let first = restore("first", &["--revision=2"]);
    assert!(callboard(&[&live, "role", "add", "later"], &[]).status.success());
    succeed(&["now", &live]);
    let (position, bump) =
        (format!("--position={}", first[0]), format!("--bump-revision={}", first[1]));
    assert_ne!(restore("later", &["--revision=2", &bump]), first);
    assert_eq!(restore("same", &[&position, &bump]), first);
}

#[test]
fn an_unreadable_full_backup_hides_no_other_restore_point() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("backup");
    let source = format!("{GOLDEN}/plain");
    assert!(Command::new("cp").args(["-r", &source]).arg(&copy).status().unwrap().success());
    let newest = copy.join("c3972a3cf65492e8/0000000000000007-2-4-1798252794952.full");
    fs::set_permissions(newest, fs::Permissions::from_mode(0o000)).unwrap();
    // In a user namespace without a mapping, not even root overrides permissions.
    let run = |args: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["--user", env!("CARGO_BIN_EXE_callboard"), "backup"]).args(args);
        let output = command.arg("--from").arg(&copy).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
        text(&output)
    };
    let listed = run(&["list"]);
    assert!(listed.contains("revisions 1 to 5") && listed.contains("unreadable: "), "{listed}");
    let data = format!("--data-dir={}/data", dir.path().display());
    assert!(run(&["restore", &data]).starts_with("revision 5 "));
}

#[test]
fn a_restore_stops_at_a_corrupt_log_file_only_if_that_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("backup");
    let source = format!("{GOLDEN}/plain");
    assert!(Command::new("cp").args(["-r", &source]).arg(&copy).status().unwrap().success());
    let name = "c3972a3cf65492e8/0000000000000008-0000000000000008-2-5-1798252795059.log";
    let mut bytes = fs::read(copy.join(name)).unwrap();
    bytes[40] ^= 1;
    fs::write(copy.join(name), bytes).unwrap();
    let (from, data) = (copy.to_str().unwrap(), dir.path().join("data"));
    let restore = ["restore", "--from", from, "--data-dir", data.to_str().unwrap()];
    let output = backup(&restore, &[]);
    assert!(!output.status.success() && text(&output).contains("--accept-earlier"), "{output:?}");
    let said = succeed(&[&restore[..], &["--accept-earlier"]].concat());
    assert!(said.starts_with("revision 4") && said.contains(name), "{said}");
}

#[test]
fn a_prefix_is_restored_with_a_low_limit_on_operations() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().display().to_string();
    let backup_to = format!("--backup-to={target}");
    let server = Server::start(&[&backup_to, "--max-txn-ops=3", "--max-batch-keys=10"]);
    let live = endpoint(&server);
    // The first limit applies to the reads, and the second one to the writes.
    for (count, is_split) in [(2, false), (5, false), (6, true)] {
        (0..count).for_each(|number| put(&server, &format!("app/{number}"), "right"));
        succeed(&["now", &live]);
        let time = format!("--time={}", jiff::Timestamp::now());
        (0..2 * count).for_each(|number| put(&server, &format!("app/{number}"), "wrong"));
        let restore = ["restore", "--from", &target, &time, "--only=/app/", &live];
        let output = backup(&restore, &[]);
        assert_eq!(output.status.success(), !is_split, "{}", text(&output));
        if is_split {
            assert!(
                text(&output).contains("--in-parts") && get(&server, "app/0").contains("wrong")
            );
            succeed(&[&restore[..], &["--in-parts"]].concat());
        }
        for number in 0..2 * count {
            let expected = if number < count { "right" } else { "no such key" };
            assert!(get(&server, &format!("app/{number}")).contains(expected));
        }
    }
}
