//! The functions of [`super`] for systems other than Linux, from POSIX and `/dev/fd` alone.
#![allow(clippy::unnecessary_wraps, reason = "the signatures are those of `linux`")]

use std::{
    env, fs, io,
    net::IpAddr,
    os::{
        fd::{AsRawFd as _, BorrowedFd},
        unix::net::SocketAddr,
    },
    path::{Path, PathBuf},
    time::Duration,
};

use hickory_resolver::{
    config::{ResolverConfig, ResolverOpts},
    net::NetError,
    system_conf::read_system_conf,
};
use rustix::{fs::OFlags, io::Errno};

use super::{Boot, Invocation, MemoryLimits, ProcessTable, ProcessUsage};

// Memory is not measured, so only the quota limits a member.

pub fn has_huge_pages() -> bool {
    false
}

pub fn set_huge_pages(_is_allowed: bool) -> bool {
    false
}

pub fn resident_bytes(_pid: Option<u32>) -> Option<u64> {
    None
}

pub fn resident_and_swapped_bytes() -> Option<u64> {
    None
}

pub fn socket_buffer_bytes() -> u64 {
    0
}

pub fn memory_limits() -> Option<MemoryLimits> {
    None
}

/// The age of stored data then follows the wall clock.
pub fn boot() -> Option<Boot> {
    None
}

/// After an upgrade, this is the new binary.
pub fn own_executable() -> PathBuf {
    env::current_exe().unwrap_or_default()
}

pub fn process_name() -> Option<String> {
    None
}

pub fn set_process_name(_name: &str) {}

pub fn set_thread_name(_name: &str) {}

/// `setpriority` would apply to all threads.
pub fn lower_thread_priority(_niceness: i32) {}

pub fn process_usage() -> Option<ProcessUsage> {
    None
}

pub fn is_in_unit(_pid: Option<u32>, _unit: &str) -> bool {
    false
}

pub fn invocation_of(_pid: u32) -> Option<Invocation> {
    None
}

/// A command then handles SIGHUP even under `nohup`.
pub fn ignored_signals() -> u64 {
    0
}

// A supervisor signals the programs that it has started, but not their descendants.

pub fn become_subreaper() {}

pub fn process_table() -> Option<ProcessTable> {
    None
}

pub fn namespace_pids(_pid: i32) -> Vec<i32> {
    Vec::new()
}

pub fn process_environment(_pid: i32) -> Vec<u8> {
    Vec::new()
}

pub fn thread_names(_pid: i32) -> Vec<String> {
    Vec::new()
}

// Files are not preallocated, so a full disk fails the write itself. All I/O uses the page cache.

pub fn allocate(_file: BorrowedFd<'_>, _len: u64) -> Result<(), Errno> {
    Err(Errno::OPNOTSUPP)
}

pub fn reserve_space(_file: BorrowedFd<'_>, _len: u64) -> Result<(), Errno> {
    Err(Errno::OPNOTSUPP)
}

pub fn direct_io_flag() -> Option<OFlags> {
    None
}

pub fn drop_cached_pages(_file: BorrowedFd<'_>) {}

/// Opening the path may duplicate the descriptor, and so share its position.
pub fn descriptor_path(file: BorrowedFd<'_>) -> PathBuf {
    format!("/dev/fd/{}", file.as_raw_fd()).into()
}

pub fn is_descriptor_directory(path: &Path) -> bool {
    fs::canonicalize("/dev/fd").is_ok_and(|directory| directory == path)
}

pub fn open_file_count() -> Option<usize> {
    Some(fs::read_dir("/dev/fd").ok()?.count().saturating_sub(1)) // without the listing's own
}

/// The table only serves to find bind mounts.
pub fn mount_table() -> io::Result<Vec<u8>> {
    Ok(Vec::new())
}

/// The work then has the permissions of this process.
pub fn as_user<T: Send, F: FnOnce() -> T + Send>(
    _account: &super::Account,
    work: F,
) -> io::Result<T> {
    Ok(work())
}

/// The files of a run as root then belong to root.
pub fn can_give_files_away() -> bool {
    false
}

pub fn give_socket_away(_path: &Path, _owner: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn abstract_socket_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Connections then wait in the listener's queue until the member accepts them again.
pub fn stop_listening(_socket: BorrowedFd<'_>) -> io::Result<()> {
    Ok(())
}

/// A slow client can then fill its socket's whole send buffer.
pub fn limit_unsent_bytes(_socket: BorrowedFd<'_>, _bytes: u32) {}

/// The system's limit on retransmissions applies instead.
pub fn set_write_timeout(_socket: BorrowedFd<'_>, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

/// The routing table then chooses the source address.
pub fn source_address_control(_source: IpAddr) -> Vec<u8> {
    Vec::new()
}

/// Fails if the system has no name server.
#[allow(clippy::needless_question_mark, reason = "the error's type depends on the system")]
pub fn resolver_config() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    Ok(read_system_conf()?)
}
