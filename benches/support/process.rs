//! CPU time and memory of a process, read from `/proc`.

use std::fs;

/// The unit of the CPU times in `stat`, which is the same on all supported Linux systems.
const TICKS_PER_SECOND: f64 = 100.0;

/// The page size on x86-64 and on most 64-bit ARM systems.
const PAGE_BYTES: u64 = 4096;

/// Resident memory in bytes. `process` is a process ID or `self`.
pub fn resident(process: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{process}/statm")).unwrap_or_default();
    let pages: u64 = text.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * PAGE_BYTES
}

/// The highest resident memory of a process so far, in bytes.
pub fn peak_resident(process: u32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
    line.split_whitespace().next().and_then(|kib| kib.parse().ok()).unwrap_or(0) * 1024
}

/// The user and system CPU seconds of all threads of a process, including those that have exited.
pub fn cpu(process: u32) -> f64 {
    let text = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let after_name = text.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks: u64 = after_name
        .split_ascii_whitespace()
        .skip(11)
        .take(2) // utime, stime
        .filter_map(|ticks| ticks.parse::<u64>().ok())
        .sum();
    ticks as f64 / TICKS_PER_SECOND
}

/// The ID and the CPU seconds of each thread of a process, with nanosecond resolution.
pub fn thread_times(process: u32) -> impl Iterator<Item = (u32, f64)> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| {
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        let nanos: f64 = text.split(' ').next()?.parse().ok()?;
        Some((thread.file_name().to_str()?.parse().ok()?, nanos / 1e9))
    })
}

/// Whether any thread of a process is running or waiting for a core.
pub fn is_busy(process: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok())
        .any(|text| text.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R')))
}

/// The user and system CPU seconds of the calling thread, with nanosecond resolution.
pub fn own_cpu() -> f64 {
    std::thread::yield_now(); // the kernel updates the value only when it schedules
    let text = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|ns| ns.parse::<f64>().ok()).unwrap_or(0.0) / 1e9
}

/// Returns the process that does the actual work. If `process` is a wrapper script, this follows
/// the chain of only children down to the server.
pub fn innermost(process: u32) -> u32 {
    let children = fs::read_to_string(format!("/proc/{process}/task/{process}/children"));
    let children: Vec<u32> =
        children.unwrap_or_default().split_whitespace().filter_map(|id| id.parse().ok()).collect();
    if let [child] = children[..] { innermost(child) } else { process }
}
