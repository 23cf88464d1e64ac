//! One run as root on the data directory of another user.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use test_support::{programs, server::Server};

const USER: u32 = 4242;

fn files_of_others(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten();
    let mut found: Vec<_> = children.flat_map(|it| files_of_others(&it.unwrap().path())).collect();
    found.extend((fs::metadata(path).unwrap().uid() != USER).then(|| path.to_owned()));
    found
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
    server.signal(Signal::USR1);
    assert!(server.terminate().success());
    assert!(data.join("fixtures/client/key.pem").exists());
    assert_eq!(
        [files_of_others(&data), files_of_others(&logs)].concat(),
        [""; 0].map(PathBuf::from)
    );
    assert_eq!(fs::metadata(elsewhere).unwrap().uid(), 0, "its directory belongs to root");
}
