//! Members of both versions alternate in writing to one backup destination.

use std::{fs, path::Path, process::Command};

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    process::free_addr,
};

use super::{CURRENT, previous_release};

fn run(binary: &Path, args: &[&str]) -> Option<String> {
    let mut command = Command::new(binary);
    let output = command.env("CALLBOARD_ENDPOINTS", free_addr().to_string()).args(args).output();
    let output = output.unwrap();
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn leaders_of_both_versions_continue_one_encrypted_backup() {
    let release = previous_release();
    let binaries = [release, CURRENT.into()];
    let dir = tempfile::tempdir().unwrap();
    let [target, key] = ["backup", "key"].map(|name| dir.path().join(name).display().to_string());
    fs::write(&key, "5a".repeat(32)).unwrap();
    let (to, key_file) = (format!("--backup-to={target}"), format!("--backup-key-file={key}"));
    let mut cluster = Cluster::stopped(3, &[&to, &key_file, "--backup-interval=200ms"]);
    for n in 0..3 {
        cluster.member(n).set_binary(&binaries[n % 2]);
        cluster.member(n).spawn();
    }
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    for (round, next) in [0, 1, 2, 1, 0, 1].into_iter().enumerate() {
        let (leader, id) = (cluster.leader(), cluster.id(next));
        let endpoints = format!("--endpoints=http://{}", cluster.member(leader).client_addr());
        if leader != next {
            run(&binaries[1], &["move-leader", &id, &endpoints]).expect("leadership moves");
        }
        let response = cluster.put(next, &format!("/round{round}"), "x");
        let revision = format!("revision {}", response.header("X-Etcd-Index").unwrap());
        for binary in &binaries {
            let point = format!("--{}", revision.replace(' ', "="));
            let verify = || {
                run(binary, &["backup", "verify", "--from", &target, "--key-file", &key, &point])
            };
            poll(SETTLE, || verify().filter(|said| said.starts_with(&revision)))
                .unwrap_or_else(|| panic!("{} does not verify {revision}", binary.display()));
        }
        if round % 3 == 1 {
            run(&binaries[1], &["backup", "now", &endpoints]).expect("a verified full backup");
        }
    }
    for n in 0..3 {
        let log = cluster.member(n).log();
        assert!(!log.contains("starting a new full backup"), "{log}");
    }
}
