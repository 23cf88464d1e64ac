//! Random deployments on three members, with two jobs, cancellations, replaced watchers and one sick
//! member. Each seed is one round. It decides what happens when, but the processes run in real time.

use std::{env, fs, time::Duration};

use rustix::process::Signal;
use test_support::{
    clock::{now, poll},
    cluster::Cluster,
    process::{Process, WAIT},
    random::Random,
};

use crate::{
    deployments::{words, write},
    harness::{BINARY, prepared, write_script},
};

/// Takes as long as the file `delay` says, and rejects a file that contains `bad`.
const CHECK: &str = "#!/bin/sh\nsleep $(cat delay)\n! grep -q bad \"$1\"\n";
/// One watcher has the check. The others accept everything, and are the ones that get replaced.
const WATCHERS: usize = 3;
/// Its first four rounds have two bad jobs, a canceled one, one with a replaced watcher, and a good
/// one whose member fails.
const FIRST_SEED: u64 = 73_594;

#[derive(Clone, Copy, Debug)]
struct Job {
    is_bad: bool,
    uses_apply: bool,
    waits_for_all: bool,
    /// The member that is its first endpoint.
    member: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Start(usize),
    Cancel(usize, Signal),
    /// Ends a watcher, and starts another with a new name.
    Replace(usize, Signal),
    Freeze(usize),
    CutOff(usize),
    Kill(usize),
}

#[derive(Debug)]
struct Round {
    seed: u64,
    check_millis: u64,
    jobs: Vec<Job>,
    /// The actions with their times in milliseconds, in order.
    actions: Vec<(u64, Action)>,
}

impl Round {
    fn new(seed: u64) -> Round {
        let mut random = Random(seed);
        let (mut jobs, mut actions) = (Vec::new(), Vec::new());
        for index in 0..=random.index(2) {
            jobs.push(Job {
                is_bad: random.percent(50),
                uses_apply: random.percent(60),
                waits_for_all: random.percent(60),
                member: random.index(3),
            });
            let start = 200 + random.below(1200) * index as u64;
            actions.push((start, Action::Start(index)));
            if random.percent(30) {
                let signal = random.pick(&[Signal::TERM, Signal::INT]);
                actions.push((start + random.below(1500), Action::Cancel(index, signal)));
            }
        }
        if random.percent(50) {
            // For `all`, a watcher that is killed may have crashed on the change.
            let may_kill = !jobs.iter().any(|job| job.waits_for_all);
            let signal = if may_kill { Signal::KILL } else { Signal::TERM };
            actions.push((
                random.below(1500),
                Action::Replace(1 + random.index(WATCHERS - 1), signal),
            ));
        }
        if random.percent(50) {
            let member = random.index(3);
            let faults = [Action::Freeze(member), Action::CutOff(member), Action::Kill(member)];
            actions.push((random.below(1500), random.pick(&faults)));
        }
        actions.sort_by_key(|(millis, _)| *millis);
        Round { seed, check_millis: random.below(2000), jobs, actions }
    }

    fn has(&self, is_match: impl Fn(Action) -> bool) -> bool {
        self.actions.iter().any(|(_, action)| is_match(*action))
    }
}

struct Site {
    watchers: Vec<Process>,
    cluster: Cluster,
    /// The number of commands that have been started.
    commands: usize,
}

impl Site {
    fn start() -> Site {
        let cluster = Cluster::start(3, &[]);
        cluster.put(0, "/app/port", "good");
        write(&cluster[0], "port.j2", "{{ key('/app/port') }}");
        write(&cluster[0], "size.j2", "{{ key('/app/size', 0) }}");
        write(&cluster[0], "delay", "0");
        write_script(&cluster[0], "check", CHECK);
        let mut site = Site { watchers: Vec::new(), cluster, commands: 0 };
        site.watchers = (0..WATCHERS).map(|index| site.start_watcher(index)).collect();
        site
    }

    /// Starts a command with all endpoints, beginning with that of `member`.
    fn spawn(&mut self, member: usize, line: &str) -> Process {
        let endpoints = [0, 1, 2].map(|offset| self.cluster[(member + offset) % 3].endpoint());
        let home = &self.cluster[0];
        let mut command = prepared("env", home, &["--default-signal", BINARY]);
        command.args(words(line)).env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        self.commands += 1;
        Process::spawn_logged(&mut command, home.dir().join(format!("{}.log", self.commands)))
    }

    fn start_watcher(&mut self, index: usize) -> Process {
        let name = format!("w{}", self.commands);
        let template = if index == 0 { "port.j2 --check=./check" } else { "size.j2" };
        self.spawn(index, &format!("render {template} {name} --watcher={name}"))
    }

    fn start_job(&mut self, seed: u64, index: usize, job: Job) -> Process {
        let value = format!("{}-{seed}-{index}", if job.is_bad { "bad" } else { "good" });
        let change = if job.uses_apply {
            let file = format!("{index}.yaml");
            write(&self.cluster[0], &file, &format!("{{port: {value}, size: {seed}{index}}}"));
            format!("apply {file} /app/")
        } else {
            format!("put /app/port {value}")
        };
        let count = if job.uses_apply { WATCHERS } else { 1 };
        let applied_by = if job.waits_for_all { "all".to_owned() } else { count.to_string() };
        let flags = format!("--applied-by={applied_by} --revert-on-failure --timeout=2m");
        self.spawn(job.member, &format!("{change} {flags}"))
    }

    /// Waits until all members report that the watchers have applied the keys.
    fn settle(&mut self) {
        let expected = format!("Named: {WATCHERS} applied");
        let list = |member| self.cluster.command(&[member], &["watchers", "/app/"]);
        let is_settled = |member| {
            let output = list(member);
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(&expected)
        };
        let settled = poll(4 * WAIT, || (0..3).all(is_settled).then_some(()));
        assert!(settled.is_some(), "{:?}", list(0));
    }

    fn play(&mut self, round: &Round) {
        let delay = format!("{:.3}", round.check_millis as f64 / 1000.0);
        write(&self.cluster[0], "delay.new", &delay);
        let dir = self.cluster[0].dir();
        fs::rename(dir.join("delay.new"), dir.join("delay")).unwrap();
        let (started, mut jobs) = (now(), Vec::<Process>::new());
        for &(millis, action) in &round.actions {
            poll(WAIT, || (now() >= started + Duration::from_millis(millis)).then_some(()));
            match action {
                Action::Start(index) => {
                    jobs.push(self.start_job(round.seed, index, round.jobs[index]));
                }
                Action::Cancel(index, signal) => {
                    if jobs[index].exited().is_none() {
                        jobs[index].signal(signal);
                    }
                }
                Action::Replace(index, signal) => {
                    self.watchers[index].signal(signal);
                    self.watchers[index].wait_exit();
                    self.watchers[index] = self.start_watcher(index);
                }
                Action::Freeze(member) => self.cluster[member].signal(Signal::STOP),
                Action::CutOff(member) => self.cluster.isolate(member),
                Action::Kill(member) => self.cluster.member(member).kill(),
            }
        }
        let end =
            |job: &mut Process| poll(10 * WAIT, || job.exited()).expect("the job ends").success();
        let successes: Vec<bool> = jobs.iter_mut().map(end).collect();
        self.heal(round);

        let logs: Vec<String> = jobs.iter().map(Process::log).collect();
        let context = format!("{round:?}\n{}", logs.join("---\n"));
        for (job, is_success) in round.jobs.iter().zip(&successes) {
            assert!(!(job.is_bad && *is_success), "a bad change has succeeded: {context}");
        }
        let is_canceled = round.has(|action| matches!(action, Action::Cancel(..)));
        // After a signal, a job cannot wait for an election, and leaves the revert to the deadline.
        let read = || self.cluster.get(0, "/app/port").filter(|port| !port.contains("bad"));
        let port =
            poll(3 * WAIT, read).unwrap_or_else(|| panic!("a bad change remains: {context}"));
        if let ([job], false) = (&round.jobs[..], is_canceled)
            && !job.is_bad
        {
            let is_deployed = successes[0] && port == format!("good-{}-0", round.seed);
            assert!(is_deployed, "a good change has failed: {context}");
        }
    }

    fn heal(&mut self, round: &Round) {
        for (_, action) in &round.actions {
            match *action {
                Action::Freeze(member) => self.cluster[member].signal(Signal::CONT),
                Action::CutOff(_) => self.cluster.links.heal(),
                Action::Kill(member) => self.cluster.member(member).restart(),
                _ => {}
            }
        }
    }
}

#[test]
fn no_bad_change_succeeds_or_remains_and_a_good_one_succeeds() {
    let setting = |name, default| env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = setting("CALLBOARD_SEED", FIRST_SEED);
    let mut site = Site::start();
    for seed in first..first + setting("CALLBOARD_SEEDS", 4) {
        site.settle();
        let round = Round::new(seed);
        eprintln!("{round:?}");
        site.play(&round);
    }
    site.settle();
}
