//! The example watchers confirm and reject changes on a cluster from `setup`.

use std::os::unix::process::CommandExt as _;

use test_support::examples::{FILES, program};
use test_support::{
    clock::poll,
    process::{Process, WAIT},
};

use super::Workstation;

#[test]
fn the_examples_confirm_and_reject_changes_across_a_failover() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.41 n2=$NET.42 n3=$NET.43 --dir prod");
    let mut members = ["n1", "n2", "n3"].map(|name| station.serve(name));
    station.eventually("callboard put /app/port 80");
    station.ok("callboard setup client web --read /app/");
    let urls = station.ok("printf https://$NET.41:2379,https://$NET.42:2379,https://$NET.43:2379");
    let watchers = FILES.map(|file| {
        let mut command = program(file);
        command.args([&urls, "/app/"]).current_dir(&station.dir).process_group(0);
        for (name, file) in [("CACERT", "ca.crt"), ("CERT", "client.crt"), ("KEY", "client.key")] {
            command.env(format!("CALLBOARD_{name}"), format!("prod/users/web/{file}"));
        }
        command.env("CALLBOARD_WATCHER", file);
        Process::spawn_logged(&mut command, station.dir.path().join(format!("{file}.log")))
    });
    let all_report = |text: &str| {
        let count = FILES.len();
        station
            .eventually(&format!("callboard watchers /app/ | grep -c '{text}' | grep -x {count}"));
    };
    let all_apply = |port: &str| {
        station.eventually(&format!("callboard put /app/port {port}"));
        for watcher in &watchers {
            let line = format!("put /app/port \"{port}\"");
            assert!(poll(WAIT, || watcher.log().find(&line)).is_some(), "{}", watcher.log());
        }
        all_report("web.*applied");
    };
    all_apply("81");

    station.ok("callboard put /app/port http");
    all_report("web.*rejected.*/app/port is not a number");
    // The rejections, and then the confirmations, reach the other members.
    members[0].kill();
    all_report("web.*n[23].*rejected.*/app/port is not a number");
    all_apply("82");
    for watcher in &watchers {
        assert!(!watcher.log().contains(r#""http""#), "{}", watcher.log());
    }
}
