//! The memory that a process has, and the limits of the machine and of its control groups.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use crate::platform::MemoryLimits;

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

/// Returns the bytes of this process that count toward [`MemoryLimits::fatal`].
pub fn resident_and_swapped_bytes() -> Option<u64> {
    let status = read_file(Path::new("/proc/self/status"))?;
    let resident = resident_in(&status, || read_file(Path::new("/proc/self/smaps")))?;
    Some(resident + field_bytes(&status, "VmSwap:").unwrap_or(0))
}

/// Returns the socket buffers that count toward [`MemoryLimits::fatal`]. Only cgroup v2 charges them.
pub fn socket_buffer_bytes() -> u64 {
    // A process can change its group, but not the hierarchy that accounts for its memory.
    static IS_V1: LazyLock<bool> = LazyLock::new(|| Groups::find(&read_file).is_v1);
    if *IS_V1 { 0 } else { field(&Groups::find(&read_file).statistics(), "sock ").unwrap_or(0) }
}

/// Returns the limits of the machine and of this process's control groups.
pub fn memory_limits() -> Option<MemoryLimits> {
    limits_from(read_file)
}

/// Reads a file of the kernel. It reports no size, so `fs::read_to_string` would read it in small steps.
#[allow(clippy::disallowed_methods, reason = "it is not a file of a member")]
fn read_file(path: &Path) -> Option<String> {
    let mut text = String::with_capacity(4 << 10);
    File::open(path).ok()?.take(u64::MAX).read_to_string(&mut text).ok()?;
    Some(text)
}

/// The sandbox of gVisor has no `RssAnon`, and its `VmRSS` includes the whole program. The mappings are
/// added up there.
fn resident_in(status: &str, read_mappings: impl FnOnce() -> Option<String>) -> Option<u64> {
    field_bytes(status, "RssAnon:").or_else(|| {
        let mappings = read_mappings()?;
        mappings.lines().filter_map(|line| field_bytes(line, "Anonymous:")).reduce(|a, b| a + b)
    })
}

fn limits_from(read: impl Fn(&Path) -> Option<String>) -> Option<MemoryLimits> {
    let machine = read(Path::new("/proc/meminfo"))?;
    let total = field_bytes(&machine, "MemTotal:")?;
    let swap = field_bytes(&machine, "SwapTotal:").unwrap_or(0);
    let groups = Groups::find(&read);
    // Only cgroup v1 reports the limits of a group that is hidden from the container.
    let statistics = if groups.is_v1 { groups.statistics() } else { String::new() };
    let enclosing = |name| field(&statistics, name).unwrap_or(u64::MAX);
    let hard = if groups.is_v1 { "memory.limit_in_bytes" } else { "memory.max" };
    let memory = groups.lowest(hard).min(enclosing("hierarchical_memory_limit ")).min(total);
    // With a swappiness of 0, a group that reaches its limit does not swap.
    let avoids_swap = || {
        (groups.is_v1 && groups.lowest("memory.swappiness") == 0)
            || read(Path::new("/proc/sys/vm/swappiness")).is_some_and(|text| text.trim() == "0")
    };
    let fatal = if swap == 0 || (memory < total && avoids_swap()) {
        memory
    } else if groups.is_v1 {
        let with_swap = groups.lowest("memory.memsw.limit_in_bytes");
        (memory + swap).min(with_swap).min(enclosing("hierarchical_memsw_limit "))
    } else {
        memory + swap.min(groups.lowest("memory.swap.max"))
    };
    let soft = if groups.is_v1 { memory } else { memory.min(groups.lowest("memory.high")) };
    Some(MemoryLimits { soft, fatal })
}

/// The control groups that account for the memory of this process.
struct Groups<'a, R> {
    read: &'a R,
    /// Their possible directories, innermost first.
    directories: Vec<PathBuf>,
    is_v1: bool,
}

impl<'a, R: Fn(&Path) -> Option<String>> Groups<'a, R> {
    fn find(read: &'a R) -> Self {
        let text = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let group_of = |wanted| {
            let mut groups =
                text.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
            groups
                .find(|(controllers, _)| *controllers == wanted)
                .map(|(_, group)| Path::new(group))
        };
        // A controller that a hierarchy of v1 has is missing from that of v2.
        let is_v1 = group_of("memory").is_some();
        let (controllers, root) =
            if is_v1 { ("memory", "/sys/fs/cgroup/memory") } else { ("", "/sys/fs/cgroup") };
        // In a container, the root is often the group itself.
        let groups = group_of(controllers).into_iter().flat_map(Path::ancestors);
        let directories = groups.map(|group| Path::new(root).join(group)).collect();
        Groups { read, directories, is_v1 }
    }

    fn files(&self, name: &str) -> impl Iterator<Item = String> {
        self.directories.iter().filter_map(move |directory| (self.read)(&directory.join(name)))
    }

    /// Returns the lowest number in the files `name`.
    fn lowest(&self, name: &str) -> u64 {
        self.files(name).filter_map(|text| text.trim().parse().ok()).min().unwrap_or(u64::MAX)
    }

    /// Returns the statistics of the innermost group.
    fn statistics(&self) -> String {
        self.files("memory.stat").next().unwrap_or_default()
    }
}

/// Returns the number after `prefix` in a group's statistics.
fn field(statistics: &str, prefix: &str) -> Option<u64> {
    statistics.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok())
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
            let is_v1 = file.starts_with("/sys/fs/cgroup/memory/");
            let files = [
                ("/proc/meminfo", "MemTotal: 8 kB\nSwapTotal: 2 kB\n"),
                ("/proc/self/cgroup", if is_v1 { "4:memory:/\n0::/" } else { "0::/" }),
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "4096"),
                ("/sys/fs/cgroup/memory.max", "4096"),
                (file, value),
            ];
            let read = |path: &Path| {
                files.iter().find(|it| Path::new(it.0) == path).map(|it| it.1.to_owned())
            };
            assert_eq!(limits_from(read).map(|limits| limits.fatal), Some(expected), "{file}");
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
            assert_eq!(limits_from(read).map(|limits| limits.soft), Some(expected), "{file}");
        }
    }
}
