//! Runs the recipes of the manual together, as real processes in network namespaces, injects
//! faults, and checks what users can observe. Requires root. See docs/internals/simulation.md for usage.
//!
//! The test starts itself again in a `sandbox`, where it runs `members` and their clients:
//! `history`, `watchers`, `locks`, `services` and `kubernetes`. Each of these modules also has the
//! checks of its clients. `faults` carries out the `schedule`, and `timeline` reports.
//! Long runs add a second fault (`overlap`) and a `flood` of writes.
//! `memory` is a separate run, with heavy load and tight limits. `capacity` fills members, each in
//! a `container`, and wakes a `herd` of watchers.

mod capacity;
mod container;
mod deployment;
mod faults;
mod flood;
mod herd;
mod history;
mod kubernetes;
mod locks;
mod members;
mod memory;
mod overlap;
mod requests;
mod resources;
mod sandbox;
mod schedule;
mod services;
mod timeline;
mod watchers;

use std::{
    fs, panic, process,
    sync::{Mutex, PoisonError},
    thread,
};

use test_support::programs::{fail_prerequisite, path_in, previous_release, require};

use deployment::Deployment;
use schedule::{Fault, Schedule};

const PROGRAMS: [&str; 10] = [
    "curl",
    "dnsmasq",
    "etcdctl",
    "haproxy",
    "ip",
    "mkfs.ext4",
    "nginx",
    "setpriv",
    "strace",
    "unbound",
];

#[test]
fn the_deployment_survives_faults() {
    let schedule = Schedule::from_environment();
    in_sandbox(&schedule.to_string(), || run(&schedule));
}

#[test]
fn members_with_a_backup_fit_in_their_memory() {
    in_sandbox("memory with a backup", || memory::run(&memory::Limits::with_backup()));
}

#[test]
fn members_with_default_flags_fit_in_a_small_container() {
    in_sandbox("memory by default", || memory::run(&memory::Limits::by_default()));
}

/// Starts the current test again in a sandbox, where it calls `run`.
fn in_sandbox(description: &str, run: impl FnOnce()) {
    /// Each run needs the whole machine. `.config/nextest.toml` ensures the same across processes.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    if sandbox::is_inside() {
        // A panic in any thread ends the run, and with it everything in the sandbox.
        panic::set_hook(Box::new(|panic| {
            timeline::note(panic.to_string());
            process::exit(1);
        }));
        fs::write("started", "").unwrap();
        run();
        process::exit(i32::from(timeline::has_failed()));
    }
    if let Some(reason) = sandbox::missing_requirement() {
        fail_prerequisite(reason);
    }
    for name in PROGRAMS {
        require(name);
    }
    let previous = previous_release();
    let _guard = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let binary = path_in("CALLBOARD_BINARY").unwrap_or(env!("CARGO_BIN_EXE_callboard").into());
    let directory = tempfile::Builder::new().prefix("callboard-deployment-").tempdir().unwrap();
    eprintln!("{description}\nlogs: {}", directory.path().display());
    let has_passed =
        sandbox::run(directory.path(), &[("callboard", &binary), ("previous", &previous)]);
    assert!(
        has_passed,
        "failed: {description}\nthe timeline and logs are in {}",
        directory.keep().display()
    );
    // A test binary also succeeds if no test has the given name.
    assert!(directory.path().join("started").exists(), "the sandbox did not run the test");
}

fn run(schedule: &Schedule) {
    let mut deployment = Deployment::start();
    for step in schedule.steps() {
        timeline::note(format!("FAULT {step}"));
        thread::scope(|scope| {
            if schedule.is_random() && step.fault != Fault::ListBurst {
                scope.spawn(flood::run);
            }
            if let Some(overlap) = step.overlap {
                scope.spawn(move || overlap.inject());
            }
            faults::inject(&mut deployment, step);
        });
        deployment.settle();
    }
    deployment.finish();
}
