//! Stops a program if the command that supervises it is killed.
//!
//! A second process waits for the end of a pipe that only the command can write to. The kernel's
//! parent-death signal would reach the program, but not its descendants. These lose their subreaper
//! together with the command, so the orphans among them are recognized by an inherited variable.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, PipeWriter, Write as _},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Signal, kill_process};

use super::{
    process_tree::{self, Process},
    supervisor::{Probe, Program},
};

/// How often the watchdog looks for remaining processes.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);

/// A running watchdog. Dropping it ends the watchdog, and leaves the program alone.
pub struct Watchdog {
    /// Fields are dropped in order, so the process is killed before the pipe is closed.
    _process: Probe,
    pipe: PipeWriter,
}

impl Watchdog {
    /// Starts a command that calls [`run`]. This must precede the start of the program.
    pub fn start(mut command: Command) -> io::Result<Watchdog> {
        let (reader, pipe) = io::pipe()?;
        command.stdin(reader).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Watchdog { _process: Probe::start(command)?, pipe })
    }

    /// Identifies the program, which may not keep the variable.
    pub fn watch(&mut self, program: &Program) {
        // This fails only if someone has killed the watchdog.
        _ = writeln!(self.pipe, "{}", program.pid().as_raw_pid());
    }
}

/// Blocks until the command has died. Then sends SIGTERM to the program, to the processes that have
/// the variable `assignment`, and to their descendants. SIGKILL follows after `grace`.
pub fn run(mut pipe: impl BufRead, assignment: &[u8], grace: Duration) {
    let mut line = String::new();
    _ = pipe.read_line(&mut line);
    let program = line.trim().parse().ok().map(Process::from_pid);
    // The start time is looked up now, because the PID may be reused later.
    let is_program = |process: Process| Some(process.pid()) == program.map(Process::pid);
    let found = process_tree::trees(is_program).unwrap_or_else(|| Vec::from_iter(program));
    let mut known = BTreeSet::from_iter(found);
    _ = io::copy(&mut pipe, &mut io::sink());

    let deadline = Instant::now() + grace;
    let scan = |known: &BTreeSet<Process>| {
        process_tree::trees(|process| known.contains(&process) || process.has_variable(assignment))
            .unwrap_or_else(|| Vec::from_iter(program))
    };
    let mut remaining = scan(&known);
    send(&remaining, Signal::TERM);
    while !remaining.is_empty() && Instant::now() < deadline {
        thread::sleep(SCAN_INTERVAL);
        known.extend(remaining);
        remaining = scan(&known);
    }
    // A process may start another one before it is killed, and may stay listed as a zombie.
    let mut killed = BTreeSet::new();
    while remaining.iter().any(|process| !killed.contains(process)) {
        send(&remaining, Signal::KILL);
        killed.extend(remaining);
        remaining = scan(&killed);
    }
}

fn send(processes: &[Process], signal: Signal) {
    for pid in processes.iter().filter_map(|process| process.pid()) {
        _ = kill_process(pid, signal);
    }
}
