//! How quickly a rolling lock passes through a fleet of `run --restart` commands, and how many watch
//! events each change of holder causes.

use std::{
    io::{self, BufRead as _, BufReader},
    iter,
    process::{Command, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
    time::{Duration, Instant},
};

use test_support::process::Process;

use super::Bench;
use crate::support::{
    now,
    server::{Program, Server},
    setting,
    stats::{median, percentile},
};

const LINE_TIMEOUT: Duration = Duration::from_secs(120);
/// A key that holds the lock until all instances are in the queue.
const GATE: &str = "/locks/web/gate";

/// Three members, and instances that are spread evenly over them.
struct Fleet<'a> {
    instances: Vec<Process>,
    program: &'a Program,
    leader: Server,
    /// The instances' messages, with their times of arrival.
    lines: Receiver<(Instant, String)>,
}

impl<'a> Fleet<'a> {
    fn start(bench: &Bench, program: &'a Program, count: usize) -> Fleet<'a> {
        let leader = Server::start_cluster(program, &bench.parent, 3, &[]);
        let (reader, writer) = io::pipe().expect("a pipe");
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            for line in BufReader::new(reader).lines().map_while(Result::ok) {
                _ = sender.send((now(), line));
            }
        });
        let mut fleet = Fleet { instances: Vec::new(), program, leader, lines };
        fleet.run("put /app/version 0");
        for index in 0..count {
            let line = format!(
                "run /app/ --restart --watcher=web-{index} --min-uptime=0 --command-timeout=1m \
                 --rolling-lock=/locks/web -- sleep 3600"
            );
            let mut command = fleet.command(index, &line);
            command.stderr(writer.try_clone().expect("a descriptor"));
            fleet.instances.push(Process::spawn(&mut command).terminate_on_drop());
        }
        fleet.confirm(0);
        fleet
    }

    fn members(&self) -> impl Iterator<Item = &Server> {
        iter::once(&self.leader).chain(self.leader.followers())
    }

    fn command(&self, index: usize, line: &str) -> Command {
        let member = self.members().nth(index % 3).expect("three members");
        let mut command = Command::new(&self.program.path);
        command.env_clear().env("PATH", "/usr/bin:/bin").stdin(Stdio::null());
        command.arg(format!("--endpoints={}", member.address())).args(line.split_whitespace());
        command
    }

    fn run(&self, line: &str) {
        let output = self.command(0, line).output().expect("a process");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Waits until all instances have confirmed the version that the key already has.
    fn confirm(&self, version: usize) {
        let count = self.instances.len();
        self.run(&format!("put /app/version {version} --applied-by={count} --timeout=5m"));
    }

    /// Returns the time at which each instance prints `text`.
    fn times_of(&self, text: &str) -> Vec<Instant> {
        let mut times = Vec::new();
        while times.len() < self.instances.len() {
            let (time, line) = self.lines.recv_timeout(LINE_TIMEOUT).expect("a message");
            // Concurrent messages can share a line.
            times.extend(line.matches(text).map(|_| time));
        }
        times
    }

    fn events(&self) -> f64 {
        self.members().map(|member| member.metric("etcd_debugging_mvcc_events_total")).sum()
    }

    /// Rolls out a version. Returns the sorted microseconds from one restart to the next, and the watch
    /// events per change of holder.
    fn roll_out(&self, version: usize) -> (Vec<u32>, f64) {
        self.run(&format!("put {GATE} gate"));
        self.run(&format!("put /app/version {version}"));
        self.times_of("waiting for the lock");
        let events_before = self.events();
        self.run(&format!("del {GATE}"));
        let restarts = self.times_of("restarting");
        let events = (self.events() - events_before) / restarts.len() as f64;
        self.confirm(version);
        let mut micros: Vec<u32> =
            restarts.windows(2).map(|pair| (pair[1] - pair[0]).as_micros() as u32).collect();
        micros.sort_unstable();
        (micros, events)
    }
}

/// With `--min-uptime 0`, the time between two restarts is that of stopping and starting `sleep`,
/// releasing the lock, waking the next instance, and its reads of the queue and the keys.
pub fn run(bench: &mut Bench) {
    let (program, count) = (Program::callboard(), setting("BENCH_INSTANCES", 200));
    let fleet = Fleet::start(bench, &program, count as usize);
    for round in 1..=bench.rounds {
        let (micros, events) = fleet.roll_out(round);
        let millis: Vec<f64> = micros.iter().map(|&micros| f64::from(micros) / 1e3).collect();
        for (measure, value) in [
            ("change of holder, median (ms)", median(&millis)),
            ("change of holder, p99 (ms)", f64::from(percentile(&micros, 990)) / 1e3),
            ("change of holder, maximum (ms)", f64::from(percentile(&micros, 1000)) / 1e3),
            ("watch events per change of holder", events),
        ] {
            let name = format!("Rolling lock of {count} instances: {measure}");
            bench.results.add_figure(&name, &program, value);
        }
    }
}
