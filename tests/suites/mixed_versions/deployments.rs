//! Deployments whose members, watchers and jobs are of both versions.

use std::{fs, path::Path, process::Command};

use test_support::{
    clock::poll, cluster::SETTLE, commands::wait_for, process::Process, programs::previous_release,
};

use super::{CURRENT, start_cluster};

#[test]
fn each_version_confirms_and_rejects_through_the_other() {
    let release = previous_release();
    let cluster = start_cluster(&release, &[0]);
    let dir = cluster[0].dir();
    let command = |binary: &Path, member: usize, line: &str| {
        let mut command = Command::new(binary);
        command
            .current_dir(dir)
            .env("HOME", dir)
            .args(["--endpoints", &cluster[member].endpoint()]);
        command.args(line.split(' '));
        command
    };
    let run = |binary: &Path, member: usize, line: &str| {
        let output = command(binary, member, line).output().unwrap();
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    let current = Path::new(CURRENT);
    wait_for(&cluster[0], "cluster-version status", "is 0.10");
    cluster.put(0, "/app/port", "1");
    fs::write(dir.join("port.j2"), "{{ key('/app/port') | int }}").unwrap();
    let _watchers = [(current, 0, "new"), (&release, 1, "old")].map(|(binary, member, name)| {
        let mut render =
            command(binary, member, &format!("render port.j2 {name} --watcher={name}"));
        Process::spawn_logged(&mut render, dir.join(format!("{name}.log")))
    });
    for (port, (binary, member)) in (2..).zip([(current, 1), (current, 0), (&release, 1)]) {
        let is_settled = || run(binary, member, "watchers /app/").1.contains("Named: 2 applied");
        let put = |value: &str| {
            assert!(poll(SETTLE, || is_settled().then_some(())).is_some());
            run(
                binary,
                member,
                &format!("put /app/port {value} --applied-by=all --revert-on-failure"),
            )
        };
        let (is_success, output) = put(&port.to_string());
        assert!(is_success && output.contains("applied by 2 watchers"), "{output}");
        for name in ["new", "old"] {
            assert_eq!(fs::read_to_string(dir.join(name)).unwrap(), port.to_string());
        }
        let (is_success, output) = put("http");
        assert!(!is_success && output.contains("was rejected"), "{output}");
        assert!(output.contains("reverted"), "{output}");
        assert_eq!(cluster.get(member, "/app/port").unwrap(), port.to_string());
    }
}
