//! `--rolling-lock`, with which the instances of `run` and `render` take turns.

use std::{fmt::Debug, fs};

use rustix::process::Signal;
use test_support::{process::Process, server::Server};

use crate::{
    deployments::revision,
    harness::{eventually, run_line, succeed, write_script},
    running,
    verdicts::{expect_end, start_logged},
};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Records the attempt of the instance `$1`, and rejects a file that contains `bad`.
const CHECK: &str = r#"#!/bin/sh
echo "$1 $(cat "$2")" >> journal
! grep -q bad "$2"
"#;

const RELOAD: &str = "#!/bin/sh\nwhile test -e hold; do sleep 0.1; done\n";

const PROGRAM: &str = r#"#!/bin/sh
echo "$1 $COLOR" >> journal
test "$COLOR" != bad || exit 9
test "$COLOR" != once || mkdir once || exit 9
exec sleep 600
"#;

/// A member and three instances that have confirmed the color `green`.
struct Fleet {
    instances: [Process; 3],
    server: Server,
}

impl Fleet {
    /// `line` is the command, in which `NAME` stands for the instance.
    fn start(line: &str) -> Fleet {
        let server = Server::start(&[]);
        for (name, script) in [("check", CHECK), ("reload", RELOAD), ("program", PROGRAM)] {
            write_script(&server, name, script);
        }
        fs::write(server.dir().join("color.j2"), "{{ key('/app/color') }}").unwrap();
        succeed(&server, "put /app/color green");
        // A first start does not wait for this holder.
        succeed(&server, "put /locks/web/other other");
        let instances = NAMES.map(|name| {
            let line = line.replace("NAME", name);
            running::start(&server, &line.split('|').collect::<Vec<_>>())
        });
        let fleet = Fleet { instances, server };
        fleet.wait_for_list("Named: 3 applied");
        succeed(&fleet.server, "del /locks/web/other");
        fs::write(fleet.server.dir().join("journal"), "").unwrap();
        fleet
    }

    fn of_renders(holders: usize) -> Fleet {
        Fleet::start(&format!(
            "render|color.j2|NAME.conf|--check=./check NAME|--reload=./reload|--exec-timeout=0|\
             --watcher=NAME|--rolling-lock=/locks/web|--max-parallel={holders}"
        ))
    }

    fn of_programs() -> Fleet {
        Fleet::start(
            "run|/app/|--restart|--watcher=NAME|--min-uptime=3s|--rolling-lock=/locks/web/|--|\
             ./program|NAME",
        )
    }

    fn start_another(&self, name: &str) -> Process {
        let options = format!("--restart --watcher={name} --rolling-lock=/locks/web");
        let line = format!("run /app/ {options} -- ./program {name}");
        running::start(&self.server, &line.split(' ').collect::<Vec<_>>())
    }

    /// Starts another instance once `bad` is rejected, and returns its first color.
    fn first_color_after_bad(&self) -> String {
        self.put("bad");
        self.tried("bad", 1);
        self.wait_for_list("1 rejected");
        eventually(|| {
            let attempts = succeed(&self.server, "get /locks/web/tried --prefix").stdout;
            if attempts.contains(r#""rejected":true"#) { Ok(()) } else { Err(attempts) }
        });
        let _late = self.start_another("late");
        let first = || self.journal().into_iter().find(|(name, _)| name == "late");
        eventually(|| first().ok_or("no start")).1
    }

    fn put(&self, color: &str) {
        succeed(&self.server, &format!("put /app/color {color}"));
    }

    fn instance(&mut self, name: &str) -> &mut Process {
        &mut self.instances[NAMES.iter().position(|known| *known == name).unwrap()]
    }

    /// Waits until the queue has this many instances, and returns their names in order.
    #[track_caller]
    fn queue(&self, len: usize) -> Vec<String> {
        let line = "get /locks/web/ /locks/web/tried --sort-by=CREATE --print-value-only";
        let read = || succeed(&self.server, line).stdout.lines().map(str::to_owned).collect();
        wait_for_len(len, read)
    }

    /// Waits until this many instances have tried a color, and returns their names in order.
    #[track_caller]
    fn tried(&self, color: &str, len: usize) -> Vec<String> {
        wait_for_len(len, || {
            let mut names = Vec::new();
            for (name, _) in self.journal().into_iter().filter(|(_, tried)| tried == color) {
                if !names.contains(&name) {
                    names.push(name);
                }
            }
            names
        })
    }

    fn journal(&self) -> Vec<(String, String)> {
        let text = fs::read_to_string(self.server.dir().join("journal")).unwrap();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        lines.map(|(name, color)| (name.to_owned(), color.to_owned())).collect()
    }

    #[track_caller]
    fn wait_for_list(&self, text: &str) {
        eventually(|| {
            let list = run_line(&self.server, "watchers /app/").stdout;
            if list.contains(text) { Ok(()) } else { Err(list) }
        });
    }

    /// Writes a bad color, waits until its rollout has stopped, and returns the queue.
    #[track_caller]
    fn stop_at_bad_color(&self) -> Vec<String> {
        self.put("bad");
        self.wait_for_list("Named: 0 applied, 2 pending, 1 rejected");
        let queue = self.queue(3);
        assert_eq!(self.tried("bad", 1), queue[..1]);
        self.wait_for_list("rejected  holding");
        self.wait_for_list("pending   waiting");
        queue
    }
}

#[track_caller]
fn wait_for_len<T: Debug>(len: usize, read: impl Fn() -> Vec<T>) -> Vec<T> {
    eventually(|| {
        let items = read();
        if items.len() == len { Ok(items) } else { Err(items) }
    })
}

#[test]
fn only_the_holders_apply_a_change_and_the_others_then_use_the_newest_keys() {
    for holders in [1, 2] {
        let fleet = Fleet::of_renders(holders);
        let hold = fleet.server.dir().join("hold");
        fs::write(&hold, "").unwrap();
        fleet.put("blue");
        let queue = fleet.queue(3);
        let first = fleet.tried("blue", holders);
        assert!(first.iter().all(|name| queue[..holders].contains(name)), "{first:?} {queue:?}");
        fleet.put("cyan");
        fs::remove_file(hold).unwrap();
        fleet.tried("cyan", 3);
        fleet.wait_for_list("Named: 3 applied");
        fleet.queue(0);
        assert_eq!(fleet.tried("blue", holders), first);
    }
}

#[test]
fn a_rejecting_instance_keeps_the_lock_and_tries_each_later_state_first() {
    for fleet in [Fleet::of_renders(1), Fleet::of_programs()] {
        let queue = fleet.stop_at_bad_color();
        fleet.put("green");
        fleet.wait_for_list("Named: 3 applied");
        fleet.queue(0);
        assert!(fleet.journal().iter().all(|(name, _)| *name == queue[0]), "{:?}", fleet.journal());

        fs::write(fleet.server.dir().join("journal"), "").unwrap();
        let queue = fleet.stop_at_bad_color();
        fleet.put("blue");
        assert_eq!(fleet.tried("blue", 3), queue);
        assert_eq!(fleet.tried("bad", 1), queue[..1]);
    }
}

#[test]
fn a_waiting_instance_leaves_the_queue_if_its_keys_return() {
    for fleet in [Fleet::of_renders(1), Fleet::of_programs()] {
        succeed(&fleet.server, "put /locks/web/other other");
        fleet.put("blue");
        fleet.queue(4);
        fleet.put("green");
        assert_eq!(fleet.queue(1), ["other"]);
        fleet.wait_for_list("Named: 3 applied");
        assert_eq!(fleet.journal(), []);
    }
}

#[test]
fn a_rejection_outlives_its_instance_until_the_keys_are_written() {
    for mut fleet in [Fleet::of_renders(1), Fleet::of_programs()] {
        let queue = fleet.stop_at_bad_color();
        fleet.instance(&queue[0]).terminate();
        assert_eq!(fleet.queue(2), queue[1..]);
        fleet.wait_for_list(&format!("/locks/web/tried/{}", queue[0]));
        assert_eq!(fleet.tried("bad", 1), queue[..1]);
        fleet.put("blue");
        assert_eq!(fleet.tried("blue", 2), queue[1..]);
        wait_for_len(0, || succeed(&fleet.server, "get /locks/ --prefix").stdout.into_bytes());
    }
}

#[test]
fn an_instance_that_starts_without_a_cache_avoids_a_rejected_change() {
    let fleet = Fleet::of_programs();
    let queue = fleet.stop_at_bad_color();
    let first = fleet.start_another("d");
    first.wait_for_line("has rejected the current keys; starting ./program with the last good");
    assert!(fleet.tried("green", 2).contains(&"d".to_owned()));

    succeed(&fleet.server, &format!("compaction {}", revision(&fleet.server)));
    let second = fleet.start_another("e");
    second.wait_for_line("have been compacted; waiting until the keys are written");
    fleet.put("blue");
    eventually(|| {
        let journal = fleet.journal();
        if journal.contains(&("e".into(), "blue".into())) { Ok(()) } else { Err(journal) }
    });
    assert_eq!(fleet.tried("bad", 1), queue[..1]);
}

#[test]
fn an_instance_does_not_start_with_values_that_one_has_confirmed_and_another_has_rejected() {
    let mut fleet = Fleet::of_programs();
    fleet.put("once");
    fleet.wait_for_list("Named: 1 applied, 1 pending, 1 rejected");
    let confirmed = fleet.tried("once", 2).remove(0);
    for name in NAMES.into_iter().filter(|name| *name != confirmed) {
        fleet.instance(name).terminate();
    }
    assert_eq!(fleet.first_color_after_bad(), "green");
}

#[test]
fn an_instance_does_not_start_with_the_confirmed_values_of_a_failed_trial() {
    let mut fleet = Fleet::of_programs();
    let line = "put /app/color blue --applied-by=all --revert-on-failure --bake=10m";
    let mut job = start_logged(&fleet.server, "job", line);
    fleet.tried("blue", 3);
    fleet.wait_for_list("Named: 3 applied");
    job.terminate();
    fleet.instance("c").terminate();
    assert_eq!(fleet.first_color_after_bad(), "green");
}

#[test]
fn an_instance_that_dies_fails_a_change_only_if_it_has_tried_it() {
    for (victim, status) in [(2, 0), (0, 1)] {
        let mut fleet = Fleet::of_renders(1);
        let hold = fleet.server.dir().join("hold");
        fs::write(&hold, "").unwrap();
        let line = "put /app/color blue --applied-by=all --revert-on-failure --timeout=15s";
        let mut job = start_logged(&fleet.server, "job.log", line);
        let queue = fleet.queue(3);
        fleet.tried("blue", 1);
        eventually(|| job.log().contains("wait for it").then_some(()).ok_or_else(|| job.log()));
        fleet.instance(&queue[victim]).kill();
        fs::remove_file(hold).unwrap();
        expect_end(
            &mut job,
            status,
            ["applied by 2 watchers", "/locks/web/tried/"][status as usize],
        );
        fleet.tried("blue", [2, 1][status as usize]);
    }
}

#[test]
fn the_lock_of_a_frozen_instance_expires_and_the_instance_queues_again() {
    let mut fleet = Fleet::of_renders(1);
    let queue = fleet.stop_at_bad_color();
    fleet.instance(&queue[0]).signal(Signal::STOP);
    assert_eq!(fleet.queue(2), queue[1..]);
    let hold = fleet.server.dir().join("hold");
    fs::write(&hold, "").unwrap();
    fleet.put("blue");
    assert_eq!(fleet.tried("blue", 1), queue[1..2]);
    // The change and the loss of the lock reach it together.
    fleet.instance(&queue[0]).signal(Signal::CONT);
    fleet.instance(&queue[0]).wait_for_line("lost the lock /locks/web");
    let rotated = [&*queue[1], &*queue[2], &*queue[0]];
    assert_eq!(fleet.queue(3), rotated);
    fs::remove_file(hold).unwrap();
    assert_eq!(fleet.tried("blue", 3), rotated);
    assert_eq!(fleet.tried("bad", 1), queue[..1]);
}

#[test]
fn neither_an_outage_nor_the_loss_of_the_lock_stops_a_program() {
    let mut fleet = Fleet::of_programs();
    let queue = fleet.stop_at_bad_color();
    fleet.tried("green", 1);
    let before = fleet.journal();
    fleet.server.kill();
    // This takes longer than the TTL.
    fleet.instance(&queue[0]).wait_for_line("retrying to take the lock");
    fleet.server.restart();
    fleet.wait_for_list("Named: 0 applied, 2 pending, 1 rejected");
    succeed(&fleet.server, "put /timer 1 --ttl=11");
    wait_for_len(0, || succeed(&fleet.server, "get /timer").stdout.into_bytes());
    assert_eq!((fleet.queue(3), fleet.journal()), (queue.clone(), before.clone()));

    let keys =
        succeed(&fleet.server, "get /locks/ --prefix --sort-by=CREATE --order=ASCEND").stdout;
    succeed(&fleet.server, &format!("del {}", keys.lines().next().unwrap()));
    fleet.instance(&queue[0]).wait_for_line("lost the lock /locks/web");
    fleet.wait_for_list(&format!("/locks/web/tried/{}", queue[0]));
    assert_eq!((fleet.queue(2), fleet.journal()), (queue[1..].to_vec(), before));
    assert!(fleet.instances.iter_mut().all(|instance| instance.exited().is_none()));
}

#[test]
fn an_unusable_lock_fails_at_startup() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    fs::write(server.dir().join("app.j2"), "{{ keys('/app/') }}").unwrap();
    for line in [
        "put /app/color green",
        "user add root:root",
        "user add ann:ann",
        "role add web",
        "role grant-permission web read /app/ --prefix",
        "role grant-permission web read /locks/read/ --prefix",
        "role grant-permission web write /locks/write/ --prefix",
        "user grant-role ann web",
        "auth enable",
    ] {
        succeed(&server, line);
    }
    for command in ["render app.j2 out OPTIONS", "run /app/ --restart OPTIONS -- touch out"] {
        for (options, status, error) in [
            ("--watcher=a --rolling-lock=/locks/read", 1, "read and write the prefix /locks/read/"),
            ("--watcher=a --rolling-lock=/locks/write", 1, "write the prefix /locks/write/"),
            ("--watcher=a --rolling-lock=/app/lock", 128, "overlaps the watched keys at /app/"),
            ("--watcher=a --rolling-lock=/app", 128, "overlaps the watched keys at /app/"),
            ("--watcher=a --rolling-lock=/", 2, "such as /locks/web"),
            ("--watcher=a --rolling-lock=/l --max-parallel=0", 2, "--max-parallel"),
            ("--watcher=a --max-parallel=2", 2, "--rolling-lock"),
            ("--rolling-lock=/locks/web", 2, "--watcher"),
        ] {
            let line = format!("--user=ann:ann {}", command.replace("OPTIONS", options));
            let output = run_line(&server, &line);
            assert!(output.status == status && output.stderr.contains(error), "{line}: {output:?}");
            assert!(!server.dir().join("out").exists(), "{line}");
        }
    }
}

#[test]
fn a_program_completes_its_first_start_before_it_tries_a_change() {
    let server = Server::start(&[]);
    write_script(&server, "program", PROGRAM);
    succeed(&server, "put /app/color green");
    let line =
        "run /app/ --restart --watcher=a --min-uptime=4s --rolling-lock=/locks -- ./program a";
    let _run = running::start(&server, &line.split(' ').collect::<Vec<_>>());
    let wait_for_journal = |expected: &str| {
        eventually(|| {
            let journal = fs::read_to_string(server.dir().join("journal")).unwrap_or_default();
            if journal == expected { Ok(()) } else { Err(journal) }
        });
    };
    wait_for_journal("a green\n");
    succeed(&server, "put /app/color bad");
    wait_for_journal("a green\na bad\na green\n");
}
