//! One run as root on the data directory of another user.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::{Path, PathBuf},
    process::Command,
};

use rustix::process::Signal;
use test_support::{programs, server::Server};

const USER: u32 = 4242;

fn files(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten();
    children.flat_map(|it| files(&it.unwrap().path())).chain([path.to_owned()]).collect()
}

fn files_of_others(path: &Path) -> Vec<PathBuf> {
    files(path).into_iter().filter(|it| fs::metadata(it).unwrap().uid() != USER).collect()
}

fn files_with_extension(path: &Path, extension: &str) -> Vec<PathBuf> {
    files(path).into_iter().filter(|it| it.extension().is_some_and(|it| it == extension)).collect()
}

/// Runs the child process that verifies a member's backup, and ends it at its first write.
fn interrupt_verifier(backup: &Path, scratch: &Path) {
    let full = files_with_extension(backup, "full").remove(0);
    let output = Command::new("env")
        .args(["--default-signal=XFSZ", "prlimit", "--fsize=0", "--core=0"])
        .args([env!("CARGO_BIN_EXE_callboard"), "backup", "verify"])
        .arg(format!("--from={}", backup.display()))
        .arg(format!("--copy={}", full.strip_prefix(backup).unwrap().display()))
        .arg(format!("--scratch-dir={}", scratch.display()))
        .output();
    assert_eq!(files_with_extension(scratch, "snap").len(), 1, "{output:?}");
}

#[test]
fn new_files_belong_to_the_owner_of_the_data_directory() {
    let server = Server::prepare(&[]);
    let (data, logs) = (server.data_dir(), server.dir().join("logs"));
    for dir in [&data, &logs] {
        fs::create_dir(dir).unwrap();
        if chown(dir, Some(USER), Some(USER)).is_err() {
            programs::fail_prerequisite("this test needs root");
        }
    }
    let elsewhere = server.dir().join("audit.log");
    let mut server = server
        .with([
            format!("--log-outputs=stderr,{}/log", logs.display()),
            format!("--backup-to={}/backup", logs.display()),
            format!("--audit-log={}", elsewhere.display()),
            "--auto-tls".to_owned(),
            format!("--listen-metrics-urls=https://{}", test_support::process::free_addr()),
        ])
        .started();
    assert_eq!(server.client().put("/a", &[("value", "1")]).unwrap().status(), 201);
    server.wait_for_log("verified a full backup");
    server.signal(Signal::USR1);
    assert!(server.terminate().success());
    interrupt_verifier(&logs.join("backup"), &data.join("member/backup"));
    assert!(data.join("fixtures/client/key.pem").exists());
    assert_eq!(
        [files_of_others(&data), files_of_others(&logs)].concat(),
        [""; 0].map(PathBuf::from)
    );
    assert_eq!(fs::metadata(elsewhere).unwrap().uid(), 0, "its directory belongs to root");
}
