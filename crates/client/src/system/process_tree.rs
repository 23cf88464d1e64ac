//! Finds the descendants of this process.

use std::{collections::HashMap, thread};

use callboard_common::platform::{
    ProcessEntry, ProcessTable, namespace_pids, process_table, thread_names,
};
use rustix::process::Pid;

/// The name of an idle thread that identifies a supervisor. Unlike the executable or the open files
/// of a process, it is visible to other users, and programs do not inherit it.
const SUPERVISOR_THREAD: &str = "callboard-super";

/// Selects the descendants to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Descendants {
    All,
    /// Omits the processes below another supervisor, which stops them in its own way.
    UpToSupervisors,
}

/// A process. The start time distinguishes it from a later process with the same PID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    pid: i32,
    start_ticks: u64,
}

impl Process {
    /// Returns a process whose start time is unknown.
    pub fn from_pid(pid: i32) -> Process {
        Process { pid, start_ticks: 0 }
    }

    /// Returns the PID in the namespace of this process.
    pub fn pid(self) -> Option<Pid> {
        Pid::from_raw(self.pid)
    }
}

/// Tells the supervisors above this process that it stops its descendants when asked to exit.
pub fn mark_as_supervisor() {
    // If this fails, they signal the descendants too.
    _ = thread::Builder::new().name(SUPERVISOR_THREAD.to_owned()).spawn(|| {
        loop {
            thread::park();
        }
    });
}

fn is_supervisor(pid: i32) -> bool {
    thread_names(pid).iter().any(|name| name == SUPERVISOR_THREAD)
}

/// Returns one list for each child of this process: the child, followed by its descendants. Zombies
/// are included. Returns `None` if processes cannot be listed.
pub fn branches(descendants: Descendants) -> Option<Vec<Vec<Process>>> {
    let ProcessTable { own_pid: own, entries } = process_table()?;
    let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
    for ProcessEntry { pid, parent, start_ticks } in entries {
        children.entry(parent).or_default().push(Process { pid, start_ticks });
    }
    // After `unshare --pid`, the table may still show the PIDs of an outer namespace.
    let level = namespace_pids(own).len().saturating_sub(1);
    let translate = |process: Process| match level {
        0 => Some(process),
        _ => Some(Process { pid: *namespace_pids(process.pid).get(level)?, ..process }),
    };
    let roots = children.remove(&own).unwrap_or_default();
    let branches = roots.into_iter().map(|root| {
        let (mut branch, mut visited) = (vec![root], 0);
        while let Some(process) = branch.get(visited).copied() {
            if let Some(children) = children.remove(&process.pid)
                && (descendants == Descendants::All || !is_supervisor(process.pid))
            {
                branch.extend(children);
            }
            visited += 1;
        }
        branch.into_iter().filter_map(translate).collect::<Vec<_>>()
    });
    Some(branches.filter(|branch| !branch.is_empty()).collect())
}
