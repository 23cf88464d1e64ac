//! Finds the descendants of this process, or of others.

use std::{collections::HashMap, thread};

use callboard_common::platform::{
    ProcessEntry, ProcessTable, namespace_pids, process_environment, process_table, thread_names,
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
    /// The PID in the process table, which may be that of an outer namespace.
    listed_pid: i32,
    start_ticks: u64,
}

impl Process {
    /// Returns a process whose start time is unknown.
    pub fn from_pid(pid: i32) -> Process {
        Process { pid, listed_pid: pid, start_ticks: 0 }
    }

    /// Returns the PID in the namespace of this process.
    pub fn pid(self) -> Option<Pid> {
        Pid::from_raw(self.pid)
    }

    /// Whether the process was started with `NAME=VALUE` in its environment, as far as is visible.
    pub fn has_variable(self, assignment: &[u8]) -> bool {
        process_environment(self.listed_pid).split(|&byte| byte == 0).any(|it| it == assignment)
    }

    /// Whether the process stops its own descendants when it is asked to exit.
    pub fn is_supervisor(self) -> bool {
        thread_names(self.listed_pid).iter().any(|name| name == SUPERVISOR_THREAD)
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

/// Returns one list for each child of this process: the child, followed by its descendants. Zombies
/// are included. Returns `None` if processes cannot be listed.
pub fn branches(descendants: Descendants) -> Option<Vec<Vec<Process>>> {
    branches_from(descendants, |_, is_child| is_child)
}

/// Returns the processes that `is_root` selects, and all their descendants.
pub fn trees(is_root: impl Fn(Process) -> bool) -> Option<Vec<Process>> {
    Some(branches_from(Descendants::All, |process, _| is_root(process))?.concat())
}

/// `is_root` receives each process, and whether it is a child of this one.
fn branches_from(
    descendants: Descendants,
    is_root: impl Fn(Process, bool) -> bool,
) -> Option<Vec<Vec<Process>>> {
    let ProcessTable { own_pid: own, entries } = process_table()?;
    // After `unshare --pid`, the table may still show the PIDs of an outer namespace.
    let level = namespace_pids(own).len().saturating_sub(1);
    let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
    let mut roots = Vec::new();
    for ProcessEntry { pid: listed_pid, parent, start_ticks } in entries {
        let pid = if level == 0 {
            Some(listed_pid)
        } else {
            namespace_pids(listed_pid).get(level).copied()
        };
        let Some(pid) = pid else { continue };
        let process = Process { pid, listed_pid, start_ticks };
        if is_root(process, parent == own) {
            roots.push(process);
        } else {
            children.entry(parent).or_default().push(process);
        }
    }
    let branches = roots.into_iter().map(|root| {
        let (mut branch, mut visited) = (vec![root], 0);
        while let Some(process) = branch.get(visited).copied() {
            if let Some(children) = children.remove(&process.listed_pid)
                && (descendants == Descendants::All || !process.is_supervisor())
            {
                branch.extend(children);
            }
            visited += 1;
        }
        branch
    });
    Some(branches.collect())
}
