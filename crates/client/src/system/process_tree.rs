//! Finds the descendants of this process in `/proc`.

use std::{collections::HashMap, fs, thread};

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
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok())
        .any(|name| name.trim_end() == SUPERVISOR_THREAD)
}

/// Returns one list for each child of this process: the child, followed by its descendants. Zombies
/// are included. Returns `None` if `/proc` is not mounted.
pub fn branches(descendants: Descendants) -> Option<Vec<Vec<Process>>> {
    let own: i32 = fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()?;
    let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
    for entry in fs::read_dir("/proc").ok()?.flatten() {
        if let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok())
            && let Ok(stat) = fs::read(entry.path().join("stat"))
            && let Some((parent, start_ticks)) = parse_stat(&String::from_utf8_lossy(&stat))
        {
            children.entry(parent).or_default().push(Process { pid, start_ticks });
        }
    }
    // After `unshare --pid`, /proc may still show the PIDs of an outer namespace.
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

/// Returns the parent's PID and the start time from `/proc/PID/stat`.
fn parse_stat(stat: &str) -> Option<(i32, u64)> {
    // The name, in parentheses, may itself contain spaces and parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    Some((fields.nth(1)?.parse().ok()?, fields.nth(17)?.parse().ok()?))
}

/// Returns the PIDs of a process, from the namespace of `/proc` to its innermost namespace.
fn namespace_pids(pid: i32) -> Vec<i32> {
    let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let pids = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    pids.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_may_look_like_fields() {
        let stat = "7 (a) S 1 (b) S 42 7 7 0 -1 4194304 90 0 0 0 0 0 0 0 20 0 1 0 12345 5 6\n";
        assert_eq!(parse_stat(stat), Some((42, 12345)));
    }
}
