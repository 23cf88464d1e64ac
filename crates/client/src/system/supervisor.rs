//! Supervises the programs that a command starts, together with all their descendants.
//!
//! Programs stay in the command's process group, so they keep the terminal and job control. The
//! command is a *child subreaper*: it adopts every descendant whose parent exits. A program's whole
//! process tree therefore remains below the command, even after `setsid` or a double fork.
//!
//! Adoption and reaping apply to the whole process, so the state is global, and no other code in
//! the process may wait for children.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    io,
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    pin::pin,
    process::{ChildStdin, Command, ExitStatus},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use callboard_common::platform;
use rustix::process::{
    Pid, Signal, WaitOptions, getpgid, getpgrp, kill_process, kill_process_group, wait,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::Notify,
    time::{Instant, timeout},
};

use super::{
    process_tree::{self, Descendants, Process},
    signals::{StopSignal, StopSignals},
};
use crate::error::CommandError;

/// The default time between SIGTERM and SIGKILL.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How often to look for new orphans while stopping. The kernel does not announce an adoption.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

static CHILDREN: Mutex<Children> = Mutex::new(Children {
    is_reaper: false,
    programs: BTreeMap::new(),
    probes: BTreeMap::new(),
    unrelated: BTreeSet::new(),
    terminated: BTreeSet::new(),
});

/// Notified whenever children have been reaped.
static REAPED: Notify = Notify::const_new();

/// Notified whenever processes have been sent SIGTERM.
static TERMINATED: Notify = Notify::const_new();

struct Children {
    /// Whether this process has started to adopt and reap orphans.
    is_reaper: bool,
    /// The PID of each [`Program`], with its exit status once it has been reaped.
    programs: BTreeMap<i32, Option<ExitStatus>>,
    /// The same for each [`Probe`].
    probes: BTreeMap<i32, Option<ExitStatus>>,
    /// Descendants that predate the programs and are never signaled: children inherited through
    /// `exec`, and daemons that earlier programs started.
    unrelated: BTreeSet<Process>,
    /// The processes that have been sent SIGTERM. Many programs skip their cleanup on a second one.
    terminated: BTreeSet<Process>,
}

fn children() -> MutexGuard<'static, Children> {
    CHILDREN.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Children {
    fn become_reaper(&mut self) -> io::Result<()> {
        if !self.is_reaper {
            let mut exits = signal(SignalKind::child())?;
            // Where this has no effect, descendants with a live parent are still found.
            platform::become_subreaper();
            tokio::spawn(async move {
                while exits.recv().await.is_some() {
                    children().reap();
                }
            });
            self.is_reaper = true;
        }
        Ok(())
    }

    /// Reaps the children that have exited. Returns whether any children remain.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => {
                    let pid = pid.as_raw_pid();
                    if let Some(program) = self.programs.get_mut(&pid).or(self.probes.get_mut(&pid))
                    {
                        program.get_or_insert(ExitStatus::from_raw(status.as_raw()));
                    }
                    REAPED.notify_waiters();
                }
                result => return result.is_ok(),
            }
        }
    }

    /// Returns the processes that belong to the programs, as one list for each child. The result is
    /// empty only if all of them have exited: a child that exits during the scan remains visible
    /// as a zombie.
    fn branches(&mut self, descendants: Descendants) -> Vec<Vec<Process>> {
        if self.programs.is_empty() || !self.reap() {
            return Vec::new();
        }
        let mut branches = process_tree::branches(descendants).unwrap_or_else(|| {
            let running = self.programs.iter().filter(|(_, status)| status.is_none());
            running.map(|(&pid, _)| vec![Process::from_pid(pid)]).collect()
        });
        branches.retain(|branch| !self.unrelated.contains(&branch[0]));
        branches
    }

    fn has_running_program(&self) -> bool {
        self.programs.values().any(Option::is_none)
    }

    /// Returns the processes that get SIGTERM first. A program decides when its workers stop, but a
    /// script does not pass the signal on to a nested supervisor.
    fn first_to_terminate(&self, branches: &[Vec<Process>]) -> Vec<Process> {
        let is_program = |process: &Process| {
            process.pid().is_some_and(|pid| self.programs.get(&pid.as_raw_pid()) == Some(&None))
        };
        let processes = branches.iter().flatten().copied();
        processes.filter(|process| is_program(process) || process.is_supervisor()).collect()
    }

    fn send(&mut self, processes: &[Process], signal: Signal) {
        for &process in processes {
            let Some(pid) = process.pid() else { continue };
            _ = kill_process(pid, signal);
            if signal == Signal::TERM {
                self.terminated.insert(process);
                TERMINATED.notify_waiters();
                // A stopped process handles the signal only after it is continued.
                _ = kill_process(pid, Signal::CONT);
            }
        }
    }
}

/// Starts to reap orphans, and handles all terminating signals. Called first by commands that keep
/// running while their programs do.
pub fn start() -> Result<StopSignals, CommandError> {
    start_with(&[Signal::INT, Signal::TERM])
}

fn start_with(always: &[Signal]) -> Result<StopSignals, CommandError> {
    process_tree::mark_as_supervisor();
    let signals = children().become_reaper().and_then(|()| StopSignals::all(always));
    signals.map_err(|error| CommandError::io("cannot install signal handlers", &error))
}

/// Runs a task that starts short-lived programs. A terminating signal interrupts the task, and is
/// returned once the running programs have been stopped. The signals in `always` are handled even
/// if they were ignored at startup.
pub async fn until_signal(
    always: &[Signal],
    task: impl Future<Output = Result<(), CommandError>>,
) -> Result<Option<StopSignal>, CommandError> {
    let mut signals = start_with(always)?;
    // The task owns the programs, so it must outlive the `select!`.
    let mut task = pin!(task);
    let signal = tokio::select! {
        biased;
        signal = signals.next() => signal,
        result = &mut task => return result.map(|()| None),
    };
    forward(signal);
    stop_all(STOP_TIMEOUT).await;
    Ok(Some(signal))
}

/// Forwards a signal that this process received. SIGTERM goes to the programs and to nested
/// supervisors. SIGINT and SIGQUIT go to the process tree up to those, as a terminal would send them,
/// because a shell waits for its command to get them too. Any other signal goes to the programs.
pub fn forward(signal: StopSignal) {
    let mut children = children();
    if signal.is_exit_request() && !signal.is_from_keyboard {
        let branches = children.branches(Descendants::UpToSupervisors);
        let processes = if signal.kind == Signal::TERM && children.has_running_program() {
            children.first_to_terminate(&branches)
        } else {
            branches.concat()
        };
        return children.send(&processes, signal.kind);
    }
    let running = children.programs.iter().filter(|(_, status)| status.is_none());
    for pid in running.filter_map(|(&pid, _)| Pid::from_raw(pid)) {
        let has_received_it = signal.is_from_keyboard && getpgid(Some(pid)) == Ok(getpgrp());
        if !has_received_it {
            _ = kill_process(pid, signal.kind);
        }
    }
}

/// Sends SIGTERM to the programs and to nested supervisors, and to the other descendants once the
/// programs have exited. All that remain after `grace` get SIGKILL. Returns when all have exited, with
/// whether SIGKILL was needed. Cancel safe.
pub async fn stop_all(grace: Duration) -> bool {
    stop(Descendants::UpToSupervisors, grace).await
}

/// Like [`stop_all`], but all descendants get SIGTERM immediately.
pub async fn stop_all_urgently(grace: Duration) -> bool {
    stop(Descendants::All, grace).await
}

async fn stop(terminated: Descendants, grace: Duration) -> bool {
    let started = Instant::now();
    let mut has_killed = false;
    let mut is_first_scan = true;
    loop {
        let reaped = REAPED.notified();
        let remaining = grace.saturating_sub(started.elapsed());
        {
            let mut children = children();
            let branches =
                children.branches(if remaining.is_zero() { Descendants::All } else { terminated });
            if branches.is_empty() {
                return has_killed;
            }
            let has_running_program = children.has_running_program();
            if remaining.is_zero() {
                has_killed = true;
                children.send(&branches.concat(), Signal::KILL);
            } else if has_running_program && terminated == Descendants::UpToSupervisors {
                if children.terminated.is_empty() {
                    let first = children.first_to_terminate(&branches);
                    children.send(&first, Signal::TERM);
                }
            } else {
                for mut branch in branches {
                    // This spares the commands that a process runs in order to clean up, unless a
                    // running program must not be left to stop its workers.
                    if has_running_program && is_first_scan
                        || !children.terminated.contains(&branch[0])
                    {
                        branch.retain(|process| !children.terminated.contains(process));
                        children.send(&branch, Signal::TERM);
                    }
                }
            }
            is_first_scan = false;
        }
        let pause = if has_killed { SCAN_INTERVAL } else { SCAN_INTERVAL.min(remaining) };
        _ = timeout(pause, reaped).await;
    }
}

/// A supervised program. Dropping it leaves its remaining processes running.
pub struct Program {
    pid: Pid,
    /// The program's standard input, if it is a pipe.
    pub stdin: Option<ChildStdin>,
    /// Whether [`Program::supervise`] has received a signal.
    is_signaled: Cell<bool>,
    /// Whether one of those signals has asked the program to exit.
    is_exit_requested: Cell<bool>,
}

impl Program {
    pub fn start(command: &mut Command) -> io::Result<Program> {
        let mut children = children();
        children.become_reaper()?;
        if children.programs.is_empty() {
            let existing =
                if children.reap() { process_tree::branches(Descendants::All) } else { None };
            children.unrelated = existing.into_iter().flatten().flatten().collect();
            children.terminated.clear();
        }
        let mut child = super::huge_pages::with_original_setting(|| command.spawn())?;
        let pid = Pid::from_child(&child);
        children.programs.insert(pid.as_raw_pid(), None);
        Ok(Program {
            pid,
            stdin: child.stdin.take(),
            is_signaled: Cell::new(false),
            is_exit_requested: Cell::new(false),
        })
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// Waits for the program itself to exit; its descendants may still run. Cancel safe.
    pub async fn wait(&self) -> ExitStatus {
        loop {
            let reaped = REAPED.notified();
            if let Some(status) = self.status() {
                return status;
            }
            reaped.await;
        }
    }

    /// Returns the exit status if the program has exited.
    pub fn status(&self) -> Option<ExitStatus> {
        children().programs[&self.pid.as_raw_pid()]
    }

    /// Waits until the program [is exiting](Self::is_exiting). Cancel safe.
    pub async fn exiting(&self) {
        loop {
            let (reaped, terminated) = (REAPED.notified(), TERMINATED.notified());
            if self.is_exiting() {
                return;
            }
            tokio::select! {
                () = reaped => {}
                () = terminated => {}
            }
        }
    }

    /// Whether the program has exited or has been sent SIGTERM.
    pub fn is_exiting(&self) -> bool {
        let children = children();
        !children.terminated.is_empty() || children.programs[&self.pid.as_raw_pid()].is_some()
    }

    /// Waits for the program to exit, and forwards signals in the meantime. If the program was
    /// killed or a signal was forwarded, its remaining processes are then stopped within `grace`.
    /// Otherwise they are left running, because starting a daemon may be the program's purpose.
    /// Cancel safe.
    pub async fn supervise(&self, signals: &mut StopSignals, grace: Duration) -> ExitStatus {
        let status = loop {
            tokio::select! {
                status = self.wait() => break status,
                signal = signals.next() => {
                    self.record(signal);
                    forward(signal);
                }
            }
        };
        while let Some(signal) = signals.try_next() {
            self.record(signal);
        }
        if self.is_signaled() || status.signal().is_some() {
            stop_all(grace).await;
        }
        status
    }

    /// Whether this process has received a signal during [`Program::supervise`].
    pub fn is_signaled(&self) -> bool {
        self.is_signaled.get()
    }

    /// Whether one of those signals [asks a program to exit](StopSignal::is_exit_request).
    pub fn is_exit_requested(&self) -> bool {
        self.is_exit_requested.get()
    }

    fn record(&self, signal: StopSignal) {
        self.is_signaled.set(true);
        self.is_exit_requested.set(self.is_exit_requested() || signal.is_exit_request());
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        children().programs.remove(&self.pid.as_raw_pid());
    }
}

/// A short command that runs alongside the programs, such as a health check. Dropping it kills its
/// process group, which it does not share with them.
pub struct Probe(Pid);

impl Probe {
    pub fn start(mut command: Command) -> io::Result<Probe> {
        let mut children = children();
        children.become_reaper()?;
        let pid = Pid::from_child(&command.process_group(0).spawn()?);
        children.probes.insert(pid.as_raw_pid(), None);
        Ok(Probe(pid))
    }

    /// Waits for the command to exit. Cancel safe.
    pub async fn wait(&self) -> ExitStatus {
        loop {
            let reaped = REAPED.notified();
            if let Some(status) = children().probes[&self.0.as_raw_pid()] {
                return status;
            }
            reaped.await;
        }
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        _ = kill_process_group(self.0, Signal::KILL); // fails if the group is empty
        children().probes.remove(&self.0.as_raw_pid());
    }
}
