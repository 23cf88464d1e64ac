//! Reads etcd's data and checks that a member can run with it, before anything is changed. Startup
//! and `callboard check-data-dir` share these checks.

use std::{
    io,
    path::{Path, PathBuf},
};

use callboard_common::{capacity::capacity, sizes::format_size};
use rustix::{
    fs::{Access, AtFlags, CWD, accessat, stat, statvfs},
    process::geteuid,
};

use crate::{
    clock::wall_clock,
    command::PasswordHash,
    config::Config,
    memory::{InsufficientMemory, fatal_limit},
    startup::adoption::JoinError,
    storage::{
        adoption::EtcdFilesError,
        disk::{Disk as _, DiskError, RealDisk},
        etcd_dir::{self, EtcdDirError, EtcdMember, EtcdPaths, ReadOptions},
        member_init::MemberInitError,
    },
};

/// Why etcd's data cannot be adopted.
#[derive(Debug, thiserror::Error)]
pub enum AdoptionError {
    /// etcd's files cannot be locked.
    #[error(transparent)]
    Files(#[from] EtcdFilesError),
    /// etcd's data is corrupt or not understood.
    #[error(transparent)]
    Data(#[from] EtcdDirError),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The member's first files cannot be written.
    #[error(transparent)]
    Init(#[from] MemberInitError),
    /// The other members have adopted the cluster, and this one cannot join it.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// This member's files cannot be used, and its peers no longer run etcd.
    #[error(
        "{0}. Other members have already left etcd for good; once they are ready, start this one \
         again, or replace it with `callboard member replace`"
    )]
    Late(Box<AdoptionError>),
    /// The peers could not open streams to these URLs of the member.
    #[error(
        "a proxy in front of {0} does not pass on protocol upgrades, which the members need; make \
         it forward the Connection and Upgrade headers, or forward TCP"
    )]
    NoUpgrade(String),
    /// A file or directory cannot be changed.
    #[error("no write access to {}: {error}; it needs the user that runs etcd, and a writable volume", .path.display())]
    Access {
        /// The file or directory.
        path: PathBuf,
        error: io::Error,
    },
    /// The data does not fit in the memory of the machine or container.
    #[error("{0}, or compact etcd's history first")]
    Memory(InsufficientMemory),
    /// The data exceeds the quota.
    #[error(
        "the data needs {}, but the quota is {}; set quota-backend-bytes above {size} on all \
         members, or compact etcd's history first",
        format_size(*.size), format_size(*.quota)
    )]
    Quota {
        /// The size of the data in bytes.
        size: u64,
        /// The quota in bytes.
        quota: u64,
    },
    /// The disk has no room for the member's files next to etcd's.
    #[error(
        "{} has {} free, but {} are needed next to etcd's files",
        .path.display(), format_size(*.free), format_size(*.needed)
    )]
    Space {
        /// The directory.
        path: PathBuf,
        /// The available space in bytes.
        free: u64,
        /// The required space in bytes.
        needed: u64,
    },
}

/// Warns if the data takes a larger share of the quota than in etcd, and more than half of it. Small
/// keys count about twice as much here.
fn describe_lost_room(size: u64, size_in_etcd: u64, quota: u64) -> Option<String> {
    let percent = |bytes: u64| u128::from(bytes) * 100 / u128::from(quota.max(1));
    let suggested = u128::from(quota) * u128::from(size) / u128::from(size_in_etcd.max(1));
    (size > quota / 2 && size > size_in_etcd).then(|| {
        format!(
            "the data counts {}% of the quota of {}, but only {}% in etcd; to keep the same room, \
             set quota-backend-bytes={suggested} on all members",
            percent(size),
            format_size(quota),
            percent(size_in_etcd)
        )
    })
}

/// Reads the member whose files are at `paths`, and checks permissions, memory, the quota and disk
/// space. `on_progress` receives the bytes of the database that are read, and its size.
pub(super) fn read(
    config: &Config,
    paths: &EtcdPaths,
    on_progress: &mut dyn FnMut(u64, u64),
) -> Result<EtcdMember, AdoptionError> {
    let target = EtcdPaths::new(&config.data_dir, config.wal_dir.as_deref());
    let memory = fatal_limit().unwrap_or(u64::MAX);
    let hash_password = |password: &[u8]| {
        let hash = bcrypt::hash(password, config.bcrypt_cost);
        PasswordHash(hash.expect("the configuration has a valid cost"))
    };
    let options = ReadOptions {
        time: wall_clock(),
        ttl_min: (config.election_timeout.as_millis() as u64 * 3 / 2).div_ceil(1000),
        learners_max: config.max_learners as u64,
        hash_password: &hash_password,
        state_bytes_max: capacity(memory),
    };
    let mut progress = (0, 0);
    let read = etcd_dir::read_member(&RealDisk, paths, &options, &mut |done, total| {
        progress = (done, total);
        on_progress(done, total);
    });
    let mut member = match read {
        Err(EtcdDirError::TooLarge(loaded)) => {
            return Err(AdoptionError::Memory(InsufficientMemory::new(
                memory,
                loaded + 1,
                progress,
            )));
        }
        member => member?,
    };
    let size = member.state.size_bytes();
    if let Some(quota) = config.quota_backend_bytes.filter(|&quota| size > quota) {
        return Err(AdoptionError::Quota { size, quota });
    }
    if let Some(quota) = config.quota_backend_bytes {
        member.notices.extend(describe_lost_room(size, member.database_bytes, quota));
    }
    let (root, database) = (&config.data_dir, paths.snap.join("db"));
    for path in [root, &root.join("member"), &target.snap, &target.wal, &database] {
        let access = accessat(CWD, path, Access::READ_OK | Access::WRITE_OK, AtFlags::EACCESS);
        access
            .map_err(|errno| AdoptionError::Access { path: path.clone(), error: errno.into() })?;
    }
    let creator = callboard_common::file_owner::owner().unwrap_or_else(|| geteuid().as_raw());
    if let Some(owner) = stat(&database).ok().map(|it| it.st_uid).filter(|&it| it != creator) {
        member.notices.push(format!(
            "etcd's files belong to user {owner}, but this process runs as another; files that it \
             creates will not be accessible to that user"
        ));
    }
    // The log has a segment in use and a spare one.
    let wal_bytes = 2 * config.wal_segment_bytes;
    let device = |path: &PathBuf| stat(path).ok().map(|it| it.st_dev);
    let shared = if device(&target.snap) == device(&target.wal) { wal_bytes } else { 0 };
    // Once etcd's files have moved, those in their place are from an interrupted attempt, and will be
    // deleted.
    let left = |own: &PathBuf, etcds: &PathBuf| if own == etcds { 0 } else { files_bytes(own) };
    let (in_snap, in_wal) = (left(&target.snap, &paths.snap), left(&target.wal, &paths.wal));
    let in_snap = in_snap + if shared > 0 { in_wal } else { 0 };
    for (path, needed, left) in
        [(target.snap, size + shared, in_snap), (target.wal, wal_bytes, in_wal)]
    {
        let free = statvfs(&path).map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize));
        let free = free.saturating_add(left);
        if free < needed {
            return Err(AdoptionError::Space { path, free, needed });
        }
    }
    Ok(member)
}

/// Returns the disk space of the files directly in a directory.
fn files_bytes(dir: &Path) -> u64 {
    let files = RealDisk
        .list(dir)
        .unwrap_or_default()
        .into_iter()
        .filter_map(|name| stat(dir.join(name)).ok());
    files.map(|file| u64::try_from(file.st_blocks).unwrap_or(0) * 512).sum()
}
