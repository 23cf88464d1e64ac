//! What only Linux has, including `/proc`, with fallbacks for other Unix systems.
//!
//! `linux` documents the functions, and `portable` says what is lost without them. Syncs are not among
//! them: the standard library chooses each system's strongest, which is `F_FULLFSYNC` on macOS.

#[cfg(all(target_os = "linux", any(test, not(feature = "portable"))))]
mod linux;
#[cfg(any(test, feature = "portable", not(target_os = "linux")))]
mod portable;

use std::ffi::OsString;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(feature = "portable", not(target_os = "linux")))]
pub use portable::*;

/// Whether the fallbacks are in use.
pub const IS_PORTABLE: bool = cfg!(any(feature = "portable", not(target_os = "linux")));

/// The file in which a Linux machine has its [`Boot::id`].
pub const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// The IDs under which a process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub user: u32,
    pub group: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
}

/// The machine's current run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Boot {
    /// Changes with every start of the machine.
    pub id: String,
    /// Includes the time during which the machine was suspended.
    pub uptime_millis: u64,
}

/// The limits on the memory of this process, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// The memory of the machine, or the lowest limit of the process's control groups.
    pub soft: u64,
    /// The memory and swap space beyond which the kernel kills the process.
    pub fatal: u64,
}

/// The resources that this process uses.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ProcessUsage {
    pub cpu_seconds: f64,
    pub threads: u64,
    pub virtual_bytes: u64,
    /// Includes the program.
    pub resident_bytes: u64,
}

/// A process in a [`ProcessTable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessEntry {
    pub pid: i32,
    pub parent: i32,
    pub start_ticks: u64,
}

/// All visible processes, including zombies. The PIDs may be those of an outer namespace.
#[derive(Clone, Debug)]
pub struct ProcessTable {
    pub own_pid: i32,
    pub entries: Vec<ProcessEntry>,
}

/// The arguments and the `NAME=VALUE` entries with which a process was started.
#[derive(Clone, Debug)]
pub struct Invocation {
    pub args: Vec<OsString>,
    pub environment: Vec<OsString>,
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::{linux, portable};

    /// The elements of an array have one type, so a fallback with another signature does not compile.
    /// One that is missing here is reported as unused.
    macro_rules! same_signatures {
        ($($name:ident)*) => { $(const _: () = _ = [linux::$name, portable::$name];)* };
    }

    const _: () = _ = [linux::as_user::<(), fn()>, portable::as_user::<(), fn()>];
    same_signatures! {
        abstract_socket_address allocate become_subreaper boot can_give_files_away
        descriptor_path direct_io_flag drop_cached_pages give_socket_away
        has_huge_pages ignored_signals invocation_of is_descriptor_directory is_in_unit
        limit_unsent_bytes lower_thread_priority memory_limits mount_table namespace_pids
        open_file_count own_executable process_environment
        process_name process_table process_usage reserve_space
        resident_and_swapped_bytes resident_bytes resolver_config set_huge_pages set_process_name
        set_thread_name set_write_timeout socket_buffer_bytes source_address_control stop_listening
        thread_names
    }

    #[test]
    fn the_fallbacks_find_the_same_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "text").unwrap();
        let path = portable::descriptor_path(std::os::fd::AsFd::as_fd(&file));
        assert_eq!(std::fs::read(&path).unwrap(), b"text");
        let directory = path.parent().unwrap().canonicalize().unwrap();
        assert!(portable::is_descriptor_directory(&directory));
        assert!(linux::is_descriptor_directory(&directory));
        assert_eq!(portable::own_executable(), linux::own_executable().canonicalize().unwrap());
    }
}
