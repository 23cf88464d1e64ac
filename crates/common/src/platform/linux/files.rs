//! Preallocation, the page cache, descriptors, mounts and ownership.

use std::{
    fs, io,
    os::fd::{AsRawFd as _, BorrowedFd},
    path::{Path, PathBuf},
    thread,
};

use rustix::{
    fs::{
        Advice, AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Uid, chownat, fadvise,
        fallocate, fstat, open,
    },
    io::Errno,
    thread::{
        CapabilitySet, capabilities, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
    },
};

use crate::platform::Account;

/// Allocates the first `len` bytes of a file, and extends it if necessary. Fails with `OPNOTSUPP` or
/// `NOSYS` where that is not supported.
pub fn allocate(file: BorrowedFd<'_>, len: u64) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::empty(), 0, len)
}

/// Like [`allocate`], but keeps the length of the file.
pub fn reserve_space(file: BorrowedFd<'_>, len: u64) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::KEEP_SIZE, 0, len)
}

/// Returns the flag that opens a file for aligned I/O that bypasses the page cache.
#[allow(clippy::unnecessary_wraps, reason = "other systems have no such flag")]
pub fn direct_io_flag() -> Option<OFlags> {
    Some(OFlags::DIRECT)
}

/// Asks the kernel to drop the clean pages of a file. File systems may ignore that.
pub fn drop_cached_pages(file: BorrowedFd<'_>) {
    _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Returns a path through which this process can open a file that may have no name.
pub fn descriptor_path(file: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns whether a canonical path is a directory whose entries stand for open files.
pub fn is_descriptor_directory(path: &Path) -> bool {
    path.starts_with("/proc") && path.ends_with("fd")
}

/// Counts the open files of this process.
pub fn open_file_count() -> Option<usize> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1)) // without the listing's own
}

/// Returns the mounts in the format of `/etc/fstab`.
pub fn mount_table() -> io::Result<Vec<u8>> {
    fs::read("/proc/self/mounts")
}

/// Runs `work` on a thread that has only the permissions of `account`, like the threads that it
/// starts. The process must be root.
pub fn as_user<T: Send, F: FnOnce() -> T + Send>(account: &Account, work: F) -> io::Result<T> {
    let run = || {
        if account.user != 0 {
            let (user, group) = (Uid::from_raw(account.user), Gid::from_raw(account.group));
            set_thread_groups(
                &account.groups.iter().map(|it| Gid::from_raw(*it)).collect::<Vec<_>>(),
            )?;
            set_thread_res_gid(group, group, group)?;
            set_thread_res_uid(user, user, user)?;
        }
        Ok(work())
    };
    thread::scope(|scope| scope.spawn(run).join().expect("a panic ends the process"))
}

/// Returns whether this process can change the owner of a file, and still open it afterward.
pub fn can_give_files_away() -> bool {
    let needed = CapabilitySet::CHOWN | CapabilitySet::DAC_OVERRIDE;
    capabilities(None).is_ok_and(|sets| sets.effective.contains(needed))
}

/// Changes the owner of the Unix socket at `path`, and of no other file. The group stays.
pub fn give_socket_away(path: &Path, owner: u32) -> io::Result<()> {
    // The user must not gain a file elsewhere by putting a link in this place.
    let file = open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    let found = fstat(&file)?;
    if FileType::from_raw_mode(found.st_mode).is_socket() && found.st_nlink == 1 {
        chownat(&file, "", Some(Uid::from_raw(owner)), None, AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}
