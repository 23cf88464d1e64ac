//! The whole deployment: its startup, the checks during and after each fault, and the final ones.

use std::{thread, time::Duration};

use serde_json::Value;
use test_support::{
    clock::Deadline,
    http::{Client, Request},
};

use crate::{
    history, kubernetes,
    locks::{self, Locks},
    members::{self, ALL, LONG_TIMEOUTS, Members, get_json},
    resources::Resources,
    sandbox::{Daemon, HOSTS, try_sh},
    services::{CONSUMERS, Services},
    timeline::{ensure, expect, expect_progress, fail, note, sleep},
    watchers,
};

/// A fault that lasts this long leaves all watchers time to move to another member.
const WATCHER_FAILOVER: Duration = Duration::from_secs(15);

pub struct Deployment {
    pub members: Members,
    pub services: Services,
    pub locks: Locks,
    /// The IDs and the leader before the current fault.
    pub ids: [String; 3],
    pub leader: usize,
    watchers: Vec<Daemon>,
    kubernetes: Option<Daemon>,
    resources: Resources,
}

/// What a fault does to the members that it affects.
#[derive(Clone, Copy, PartialEq)]
pub enum Effect {
    /// They may or may not serve, and `doctor` must report a problem.
    Degraded,
    /// They cannot serve, and readiness, `status` and `doctor` must report that.
    Down,
}

impl Deployment {
    pub fn start() -> Deployment {
        let members = Members::start();
        let (services, watchers) = (Services::start(), watchers::start());
        history::start();
        let (locks, kubernetes) = (Locks::start(), kubernetes::start());
        let ((ids, leader), resources) = (members::wait_for_voters(), Resources::default());
        Deployment { members, services, locks, ids, leader, watchers, kubernetes, resources }
    }

    /// Waits until everything works again after a fault, without any help.
    pub fn settle(&mut self) {
        note("healed");
        self.check_processes();
        ALL.into_iter().for_each(members::wait_ready);
        thread::scope(|scope| {
            for command in ["status", "doctor"] {
                scope.spawn(move || {
                    expect(&format!("{command} finds no problem"), || {
                        let problems = diagnose(&format!("{command} {LONG_TIMEOUTS}"));
                        ensure(problems.is_empty(), format!("{problems:?}"))
                    })
                });
            }
            scope.spawn(|| watchers::expect_to_see(&history::mark(0)));
            scope.spawn(locks::check);
            if self.kubernetes.is_some() {
                scope.spawn(kubernetes::check);
            }
            expect_progress(&[&HOSTS[..3], &CONSUMERS, &["command"]].concat());
            (self.ids, self.leader) = members::wait_for_voters();
        });
        self.check_processes();
    }

    fn check_processes(&mut self) {
        let daemons = (self.members.daemons.iter_mut())
            .chain(&mut self.services.instances)
            .chain(&mut self.services.others)
            .chain(&mut self.watchers);
        for daemon in daemons {
            self.resources.sample(daemon);
            check_running(daemon);
        }
        self.kubernetes.iter_mut().for_each(check_running);
    }

    pub fn finish(&mut self) {
        history::stop();
        history::check(&watchers::check(&history::mark(self.leader)));
        self.resources.check_growth();
        check_final_state();
    }
}

fn check_running(daemon: &mut Daemon) {
    if let Some(status) = daemon.process.exited() {
        fail("no process exits", format!("{}: {status}: {}", daemon.name, daemon.last_log_line()));
        daemon.restart();
    }
}

/// Returns the errors and warnings of `status` or `doctor`. The warning about frequent leader
/// changes is true in any long run, and does not count.
fn diagnose(command: &str) -> Vec<Value> {
    let Err(output) = try_sh(&format!("callboard {command} -w json")) else { return Vec::new() };
    let Ok(report) = serde_json::from_str::<Value>(&output) else { return vec![output.into()] };
    let mut problems = report["problems"].as_array().unwrap().clone();
    problems.retain(|problem| {
        problem["severity"] != "advice" && !problem.to_string().contains("the leader has changed")
    });
    problems
}

/// Checks that one of these checks of `doctor` reports a problem, and names the member if given.
fn find_cause(causes: &[&str], member: Option<usize>) -> Result<(), String> {
    let problems = diagnose("doctor");
    let is_cause = |problem: &Value| {
        causes.iter().any(|check| problem["check"] == *check)
            && member.is_none_or(|member| problem["message"].to_string().contains(HOSTS[member]))
    };
    let found = problems.iter().map(|it| format!("{}: {}", it["check"], it["message"]));
    let found = found.collect::<Vec<_>>().join(", ");
    ensure(problems.iter().any(is_cause), format!("not {causes:?}, but [{found}]"))
}

/// Checks the deployment while a fault affects these members, and returns after at least `length`.
pub fn hold(length: Duration, affected: &[usize], effect: Effect, causes: &[&str]) {
    let deadline = Deadline::after(length);
    let others: Vec<usize> = ALL.into_iter().filter(|member| !affected.contains(member)).collect();
    let has_quorum = others.len() >= 2;
    thread::scope(|scope| {
        if effect == Effect::Down {
            for &member in if has_quorum { affected } else { &ALL } {
                let check = format!("{} reports that it is not ready", HOSTS[member]);
                let is_unready = move || ensure(members::readiness(member).is_err(), "it is ready");
                scope.spawn(move || expect(&check, is_unready));
            }
        }
        let member = affected.first().copied().filter(|_| has_quorum);
        scope.spawn(move || expect("doctor names the cause", || find_cause(causes, member)));
        if effect == Effect::Down {
            let fails = || ensure(!diagnose("status").is_empty(), "it finds no problem");
            scope.spawn(move || expect("status reports the problem", fails));
        }
        if has_quorum {
            let clients: Vec<&str> = others.iter().map(|&member| HOSTS[member]).collect();
            expect_progress(&[&clients[..], &CONSUMERS, &["command"]].concat());
            if length >= WATCHER_FAILOVER {
                watchers::expect_to_see_during_fault(&history::mark(others[0]));
            }
        }
    });
    sleep(deadline.left().unwrap_or_default());
}

/// Returns all keys at a revision.
fn dump(
    mut client: Client,
    authorization: Option<&str>,
    revision: &Value,
) -> Result<Value, String> {
    let (mut target, mut keys) = (format!("/kv?prefix&rev={revision}"), Vec::new());
    loop {
        let mut request = Request::new("GET", &target);
        if let Some(authorization) = authorization {
            request = request.header("Authorization", authorization);
        }
        let mut page = members::json(&members::send(&mut client, &request, &[])?)?;
        keys.append(page["keys"].as_array_mut().unwrap());
        let Some(next) = page["next"].as_str() else { return Ok(keys.into()) };
        next.clone_into(&mut target);
    }
}

/// Checks that all members and a member that is restored from the backup have the same keys.
fn check_final_state() {
    let revision = get_json(&mut members::client(0), "/kv/app/?prefix").unwrap()["revision"].take();
    let states = ALL.map(|member| dump(members::client(member), None, &revision).unwrap());
    if states.iter().any(|state| *state != states[0]) {
        fail("all members have the same keys", format!("at revision {revision}"));
    }
    let restore = format!(
        "callboard backup restore --from backup --revision {revision} --data-dir restored \
         --bump-revision 0 --name default --initial-advertise-peer-urls http://localhost:2380"
    );
    expect("the backup reaches the final state", || try_sh(&restore));
    let _server = Daemon::start("restored", "exec callboard serve --data-dir restored");
    expect("the backup restores to the final state", || {
        let root = Some("Basic cm9vdDpzZWNyZXQ="); // root:secret
        let state = dump(Client::new(([127, 0, 0, 1], 2379).into()), root, &revision)?;
        ensure(state == states[0], format!("the keys differ at revision {revision}"))
    });
    note(format!("finished at revision {revision}"));
}
