//! What `/proc` tells about processes and the machine, and the attributes of this process.

use std::{
    ffi::{OsStr, OsString},
    fs,
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
};

use rustix::{
    param::{clock_ticks_per_second, page_size},
    process::{getpid, set_child_subreaper, setpriority_process},
};

use crate::platform::{Boot, Invocation, ProcessEntry, ProcessTable, ProcessUsage};

/// Returns the directory of the process `pid`, or else of this one.
pub(super) fn directory(pid: Option<u32>) -> PathBuf {
    pid.map_or_else(|| "/proc/self".into(), |pid| format!("/proc/{pid}").into())
}

/// Identifies the machine's current run, whose clock is never set back.
pub fn boot() -> Option<Boot> {
    let id = fs::read_to_string(crate::platform::BOOT_ID_FILE).ok()?;
    let uptime = fs::read_to_string("/proc/uptime").ok()?;
    let seconds: f64 = uptime.split(' ').next()?.parse().ok()?;
    Some(Boot { id: id.trim().to_owned(), uptime_millis: (seconds * 1000.0) as u64 })
}

/// Returns a path that starts the running binary, even if an upgrade has replaced its file.
pub fn own_executable() -> PathBuf {
    "/proc/self/exe".into()
}

/// Returns the name that `ps` shows for this process.
pub fn process_name() -> Option<String> {
    fs::read_to_string("/proc/self/comm").ok()
}

/// Sets that name, if possible.
pub fn set_process_name(name: &str) {
    _ = fs::write("/proc/self/comm", name.trim_end());
}

/// Sets the name of the calling thread, if possible.
pub fn set_thread_name(name: &str) {
    if let Ok(name) = std::ffi::CString::new(name) {
        _ = rustix::thread::set_name(&name);
    }
}

/// Sets the nice value of the calling thread alone, if possible.
pub fn lower_thread_priority(niceness: i32) {
    _ = setpriority_process(None, niceness);
}

/// Makes this process adopt each descendant whose parent exits. Some emulators lack this call.
pub fn become_subreaper() {
    _ = set_child_subreaper(Some(getpid()));
}

/// Returns the signals that this process ignores, as a mask in which bit 0 is signal 1.
pub fn ignored_signals() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Returns whether systemd runs the process `pid`, or else this one, as the service `unit`.
pub fn is_in_unit(pid: Option<u32>, unit: &str) -> bool {
    let groups = fs::read_to_string(directory(pid).join("cgroup")).unwrap_or_default();
    groups.lines().any(|group| group.ends_with(&format!("/{unit}.service")))
}

/// Returns how the process `pid` was started, or `None` if it cannot be inspected.
pub fn invocation_of(pid: u32) -> Option<Invocation> {
    let read = |name: &str| -> Option<Vec<OsString>> {
        let bytes = fs::read(directory(Some(pid)).join(name)).ok()?;
        let words = bytes.strip_suffix(b"\0")?.split(|&byte| byte == 0);
        Some(words.map(|word| OsStr::from_bytes(word).to_owned()).collect())
    };
    Some(Invocation { args: read("cmdline")?, environment: read("environ")? })
}

/// Measures this process.
pub fn process_usage() -> Option<ProcessUsage> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let field = |number| stat_field(&stat, number);
    Some(ProcessUsage {
        cpu_seconds: (field(14)? + field(15)?) as f64 / clock_ticks_per_second() as f64,
        threads: field(20)?,
        virtual_bytes: field(23)?,
        resident_bytes: field(24)? * page_size() as u64,
    })
}

/// Lists the processes, or returns `None` if `/proc` is not mounted.
pub fn process_table() -> Option<ProcessTable> {
    let own_pid = fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()?;
    let entries = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let (parent, start_ticks) = (stat_field(&stat, 4)? as i32, stat_field(&stat, 22)?);
        Some(ProcessEntry { pid, parent, start_ticks })
    });
    Some(ProcessTable { own_pid, entries: entries.collect() })
}

/// Returns the PIDs of a process, from the namespace of the [`process_table`] to its innermost one.
pub fn namespace_pids(pid: i32) -> Vec<i32> {
    let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let pids = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    pids.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// Returns the initial environment of a process in the [`process_table`], with a zero byte after each
/// variable. It is empty for another user's process.
pub fn process_environment(pid: i32) -> Vec<u8> {
    fs::read(format!("/proc/{pid}/environ")).unwrap_or_default()
}

/// Returns the names of the threads of a process in the [`process_table`].
pub fn thread_names(pid: i32) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
    names.map(|name| name.trim_end().to_owned()).collect()
}

/// Returns a field of `/proc/PID/stat`, by its number in proc(5).
fn stat_field(stat: &str, number: usize) -> Option<u64> {
    // The second field is the name in parentheses, which may itself contain spaces and parentheses.
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(number - 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_may_look_like_fields() {
        let stat = "7 (a) S 1 (b) S 42 7 7 0 -1 4194304 90 0 0 0 250 50 0 0 20 0 12 0 12345 5 6\n";
        let fields = [4, 14, 15, 20, 22, 23, 24].map(|number| stat_field(stat, number).unwrap());
        assert_eq!(fields, [42, 250, 50, 12, 12345, 5, 6]);
        assert_eq!(stat_field("7 (a) S 1", 14), None);
    }

    #[test]
    fn this_process_is_measured_and_listed() {
        let usage = process_usage().unwrap();
        assert!(usage.threads > 0 && (1..=usage.virtual_bytes).contains(&usage.resident_bytes));
        let table = process_table().unwrap();
        assert!(table.entries.iter().any(|entry| entry.pid == table.own_pid));
    }
}
