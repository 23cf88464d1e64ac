//! The memory that a process has, and the limits of the machine and of its control groups.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// Returns whether this process may get transparent huge pages. False if that is unknown.
pub fn has_huge_pages() -> bool {
    transparent_huge_pages_are_disabled() == Ok(false)
}

/// Allows or forbids further huge pages for this process and the programs that it starts. Returns false
/// if a sandbox prevents that. Does not allocate.
pub fn set_huge_pages(is_allowed: bool) -> bool {
    disable_transparent_huge_pages(!is_allowed).is_ok()
}

/// Returns the resident memory of the process `pid`, or else of this one, without its program.
pub fn resident_bytes(pid: Option<u32>) -> Option<u64> {
    let directory = super::processes::directory(pid);
    resident_in(&read_file(&directory.join("status"))?, || read_file(&directory.join("smaps")))
}

/// Returns the bytes of this process that count toward [`fatal_memory_limit`].
pub fn resident_and_swapped_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let resident = resident_in(&status, || read_file(Path::new("/proc/self/smaps")))?;
    Some(resident + field_bytes(&status, "VmSwap:").unwrap_or(0))
}

/// Returns the socket buffers that count toward [`fatal_memory_limit`]. Only cgroup v2 charges them.
pub fn socket_buffer_bytes() -> u64 {
    group_statistic(&read_file, "sock ").unwrap_or(0)
}

/// Returns the memory of the machine, or the lowest limit of this process's control groups.
pub fn memory_limit() -> Option<u64> {
    memory_limit_from(read_file)
}

/// Returns the memory and swap space beyond which the kernel kills this process.
pub fn fatal_memory_limit() -> Option<u64> {
    fatal_limit_from(read_file)
}

fn read_file(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// The sandbox of gVisor has no `RssAnon`, and its `VmRSS` includes the whole program. The mappings are
/// added up there.
fn resident_in(status: &str, read_mappings: impl FnOnce() -> Option<String>) -> Option<u64> {
    field_bytes(status, "RssAnon:").or_else(|| {
        let mappings = read_mappings()?;
        mappings.lines().filter_map(|line| field_bytes(line, "Anonymous:")).reduce(|a, b| a + b)
    })
}

fn memory_limit_from(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = field_bytes(&read(Path::new("/proc/meminfo"))?, "MemTotal:")?;
    Some(machine.min(hard_limit(&read)).min(group_limit(&read, &["memory.high"])))
}

fn fatal_limit_from(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo"))?;
    let memory = hard_limit(&read);
    let total = field_bytes(&machine, "MemTotal:")?;
    // With a swappiness of 0, a group that reaches its limit does not swap.
    let avoids_swap = group_limit(&read, &["memory.swappiness"]) == 0
        || read(Path::new("/proc/sys/vm/swappiness")).is_some_and(|text| text.trim() == "0");
    if avoids_swap && memory < total {
        return Some(memory);
    }
    let swap = group_limit(&read, &["memory.swap.max"]);
    let swap = swap.min(field_bytes(&machine, "SwapTotal:").unwrap_or(0));
    let enclosing = group_statistic(&read, "hierarchical_memsw_limit ").unwrap_or(u64::MAX);
    let with_swap = group_limit(&read, &["memory.memsw.limit_in_bytes"]).min(enclosing);
    Some((memory.min(total) + swap).min(with_swap))
}

/// Only cgroup v1 reports the limit of a group that is hidden from the container.
fn hard_limit(read: &impl Fn(&Path) -> Option<String>) -> u64 {
    let enclosing = group_statistic(read, "hierarchical_memory_limit ").unwrap_or(u64::MAX);
    group_limit(read, &["memory.max", "memory.limit_in_bytes"]).min(enclosing)
}

/// Returns the lowest number in the files `names` of this process's control groups.
fn group_limit(read: &impl Fn(&Path) -> Option<String>, names: &[&str]) -> u64 {
    let files = groups(read).into_iter().flat_map(|it| names.iter().map(move |name| it.join(name)));
    files.filter_map(|file| read(&file)?.trim().parse().ok()).min().unwrap_or(u64::MAX)
}

/// Returns the number after `prefix` in the statistics of the innermost control group.
fn group_statistic(read: &impl Fn(&Path) -> Option<String>, prefix: &str) -> Option<u64> {
    let text = groups(read).iter().find_map(|group| read(&group.join("memory.stat")))?;
    text.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok())
}

/// Returns the possible directories of this process's control groups, innermost first.
fn groups(read: &impl Fn(&Path) -> Option<String>) -> Vec<PathBuf> {
    let text = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let hierarchies = text.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let root = match controllers {
            "" => "/sys/fs/cgroup",
            "memory" => "/sys/fs/cgroup/memory",
            _ => return None,
        };
        // In a container, the root is often the group itself.
        Some(Path::new(group).ancestors().map(move |group| Path::new(root).join(group)))
    });
    hierarchies.flatten().collect()
}

/// Returns the value of a line such as `MemTotal: 16 kB`, in bytes.
fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mappings_count_where_the_status_has_no_sum() {
        let mappings =
            || Some("Rss: 7 kB\nAnonymous: 1 kB\nRss: 2 kB\nAnonymous: 2 kB\n".to_owned());
        assert_eq!(resident_in("VmRSS:\t9 kB\nRssAnon:\t2 kB\n", mappings), Some(2048));
        assert_eq!(resident_in("VmRSS:\t9 kB\n", mappings), Some(3072));
        assert_eq!(resident_in("VmRSS:\t9 kB\n", || Some(String::new())), None);
    }

    #[test]
    fn the_fatal_limit_includes_usable_swap_space() {
        for (file, value, expected) in [
            ("/sys/fs/cgroup/memory.high", "100", 6144),
            ("/sys/fs/cgroup/memory.swap.max", "0", 4096),
            ("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes", "5000", 5000),
            ("/sys/fs/cgroup/memory/memory.swappiness", "0", 4096),
            ("/sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memsw_limit 5000", 5000),
            ("/proc/sys/vm/swappiness", "0\n", 4096),
        ] {
            let files = [
                ("/proc/meminfo", "MemTotal: 8 kB\nSwapTotal: 2 kB\n"),
                ("/proc/self/cgroup", "4:memory:/\n0::/"),
                ("/sys/fs/cgroup/memory.max", "4096"),
                (file, value),
            ];
            let read = |path: &Path| {
                files.iter().find(|it| Path::new(it.0) == path).map(|it| it.1.to_owned())
            };
            assert_eq!(fatal_limit_from(read), Some(expected), "{file}");
        }
    }

    #[test]
    fn the_lowest_limit_applies() {
        for (groups, file, limit, expected) in [
            ("0::/a/b", "/sys/fs/cgroup/a/b/memory.max", "max\n", 8192),
            ("0::/a/b", "/sys/fs/cgroup/a/memory.max", "4096\n", 4096),
            ("0::/a", "/sys/fs/cgroup/a/memory.high", "200\n", 200),
            ("0::/", "/sys/fs/cgroup/memory.max", "100\n", 100),
            ("0::/", "/sys/fs/cgroup/memory.max", "9000\n", 8192),
            ("4:memory:/x", "/sys/fs/cgroup/memory/memory.stat", "hierarchical_memory_limit 9", 9),
            ("5:cpu:/x\n4:memory:/x", "/sys/fs/cgroup/memory/memory.limit_in_bytes", "7", 7),
        ] {
            let files = [
                ("/proc/meminfo", "MemTotal:  8 kB\n"),
                ("/proc/self/cgroup", groups),
                (file, limit),
            ];
            let read = |path: &Path| {
                files
                    .iter()
                    .find(|(name, _)| Path::new(name) == path)
                    .map(|(_, text)| (*text).to_owned())
            };
            assert_eq!(memory_limit_from(read), Some(expected), "{file}");
        }
    }
}
