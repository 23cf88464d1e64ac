//! Moves a member's data aside within its directories, which may be mount points, and finds it again.
//!
//! `member/` moves into `replaced`, `replaced-2` and so on, each of which is then a data directory.
//! The log in a separate `wal-dir` moves into a subdirectory with the same name.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use callboard_client::error::CommandError;

use crate::{
    command::Proposal,
    config::Config,
    setup::recovery_protocol::{LogEnd, OldData},
    storage::{
        aside::{AsideKind, AsideNumber},
        data_dir::LOCK_FILE,
        disk::{Disk, DiskError, LockError, RealDisk},
        wal::{Record, WalError, WalOptions, WalReplay},
    },
    types::UnixNanos,
};

/// The directories of one copy of a member's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataPaths {
    pub root: PathBuf,
    pub wal: PathBuf,
}

impl DataPaths {
    pub(super) fn of(config: &Config) -> DataPaths {
        let root = config.data_dir.clone();
        DataPaths { wal: config.wal_dir.clone().unwrap_or_else(|| root.join("member/wal")), root }
    }

    fn member(&self) -> PathBuf {
        self.root.join("member")
    }

    /// Returns the directory of the snapshots.
    pub fn snap(&self) -> PathBuf {
        self.member().join("snap")
    }

    /// Returns the log's directory if it is outside `member/`.
    fn separate_wal(&self) -> Option<&Path> {
        Some(&*self.wal).filter(|wal| !wal.starts_with(self.member()))
    }

    fn aside(&self, number: AsideNumber) -> DataPaths {
        let root = AsideKind::Replaced.path(&self.root, number);
        let wal = match self.wal.strip_prefix(self.member()) {
            Ok(inner) => root.join("member").join(inner),
            Err(_) => AsideKind::Replaced.path(&self.wal, number),
        };
        DataPaths { root, wal }
    }

    /// Fails if the service could not move the data, or if a part of it is on another disk, where the
    /// new data would not follow.
    pub(super) fn check_movable(&self) -> Result<(), CommandError> {
        let Ok(root) = self.root.metadata() else { return Ok(()) };
        if self.member().metadata().is_ok_and(|member| member.uid() != root.uid()) {
            let member = self.member();
            return Err(CommandError::failure(format!(
                "cannot move {} aside, because it has another owner than its parent",
                member.display()
            ))
            .with_hint("give both to the service's user with `chown -R`"));
        }
        let is_elsewhere = |dir: &PathBuf| {
            dir.symlink_metadata().is_ok_and(|it| it.is_symlink() || it.dev() != root.dev())
        };
        let inner_wal = self.separate_wal().is_none().then(|| self.wal.clone());
        match [self.member(), self.snap()].into_iter().chain(inner_wal).find(is_elsewhere) {
            Some(dir) => Err(CommandError::failure(format!(
                "cannot move {} aside, because it is a link or a mount point",
                dir.display()
            ))
            .with_hint(
                "restore this cluster host by host, as restore.md#restoring-by-hand describes",
            )),
            None => Ok(()),
        }
    }

    /// Moves the data aside, and returns its new directories. Fails if a process is using it.
    ///
    /// The renaming of `member/` is the one step that takes effect. A separate log has both names
    /// during that step, so an interruption leaves the data whole in one of the two places.
    pub(super) fn set_aside(&self, disk: &dyn Disk) -> Result<Vec<PathBuf>, LockError> {
        let mut segments = match self.separate_wal() {
            Some(wal) if disk.exists(wal)? => disk.list(wal)?,
            _ => Vec::new(),
        };
        segments.retain(|name| Path::new(name).extension().is_some_and(|it| it == "wal"));
        let has_member = disk.exists(&self.member())?;
        let _lock = has_member.then(|| disk.lock(&self.root.join(LOCK_FILE))).transpose()?;
        let target = self.aside(AsideKind::Replaced.next_number(disk, [&self.root, &self.wal])?);

        let mut moved = Vec::new();
        if !segments.is_empty() {
            create_subdirectory(disk, &self.wal, &target.wal)?;
            for name in &segments {
                disk.link(&self.wal.join(name), &target.wal.join(name))?;
            }
            disk.sync_dir(&target.wal)?;
        }
        if has_member {
            create_subdirectory(disk, &self.root, &target.root)?;
            disk.rename(&self.member(), &target.member())?;
            disk.sync_dir(&target.root)?;
            disk.sync_dir(&self.root)?;
            moved.push(target.root);
        }
        if !segments.is_empty() {
            for name in &segments {
                disk.remove(&self.wal.join(name))?;
            }
            disk.sync_dir(&self.wal)?;
            moved.push(target.wal);
        }
        moved.dedup();
        Ok(moved)
    }

    /// Returns the latest copy that has the data of a cluster.
    pub(super) fn find(&self, wanted: OldData) -> Option<DataPaths> {
        let mut numbers = AsideKind::Replaced.numbers(&RealDisk, &self.root).unwrap_or_default();
        numbers.retain(|_| wanted.may_be_aside);
        numbers.sort();
        let earlier = numbers.into_iter().rev().map(|number| self.aside(number));
        [self.clone()].into_iter().chain(earlier).find(|copy| {
            copy.member().exists()
                && copy.open_log().is_ok_and(|log| log.meta().cluster_id == wanted.cluster)
        })
    }

    /// Opens the whole log, which may be in use.
    pub(super) fn open_log(&self) -> Result<WalReplay, WalError> {
        let open = || WalReplay::open_all(Arc::new(RealDisk), &self.wal, WalOptions::default());
        // A running member may just be removing a segment.
        open().or_else(|_| open())
    }

    /// Returns the last entry with a request, or a later snapshot from the leader, as far as the log
    /// can be read. The empty entries of new leaders change nothing, so they do not count.
    pub(super) fn last_request(&self) -> Option<(LogEnd, Option<UnixNanos>)> {
        let (mut log, mut last) = (self.open_log().ok()?, None);
        while let Ok(Some(record)) = log.next() {
            match record {
                Record::Entry(entry) if !entry.proposal().is_empty() => {
                    let end = LogEnd { term: entry.term, index: entry.index };
                    last = Some((end, Some(entry)));
                }
                Record::SnapshotMark(mark) if mark.installed => {
                    last = Some((LogEnd { term: mark.term, index: mark.index }, None));
                }
                _ => {}
            }
        }
        let (end, entry) = last?;
        Some((end, entry.and_then(|entry| Some(Proposal::decode(entry.proposal()).ok()?.time))))
    }

    /// Returns the space that is left for a snapshot once a new log has its first segment, if that
    /// fits. The directories need not exist.
    pub(super) fn free_bytes(&self) -> io::Result<Option<u64>> {
        let inspect = |path: &Path| -> io::Result<_> {
            let existing = path.ancestors().find(|dir| dir.exists()).unwrap_or(path);
            let disk = rustix::fs::statvfs(existing)?;
            Ok((existing.metadata()?.dev(), disk.f_bavail.saturating_mul(disk.f_frsize)))
        };
        let ((data_disk, for_data), (log_disk, for_log)) =
            (inspect(&self.root)?, inspect(&self.wal)?);
        let after_log = for_log.checked_sub(WalOptions::default().segment_bytes);
        Ok(after_log.map(|left| if data_disk == log_disk { left } else { for_data }))
    }
}

fn create_subdirectory(disk: &dyn Disk, parent: &Path, path: &Path) -> Result<(), DiskError> {
    disk.create_dir(path)?;
    disk.sync_dir(parent)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;
    use crate::{
        storage::{
            member_init::{self, IdSeed, NewCluster},
            mvcc::State,
        },
        types::ClusterId,
    };

    /// Writes the data of a new cluster, and returns its ID.
    fn create_cluster(paths: &DataPaths, token: &str) -> ClusterId {
        let members = vec![("n1".to_owned(), vec!["http://n1:2380".to_owned()])];
        let cluster =
            NewCluster { members, own: 0, token, seed: IdSeed::Snapshot, bump_revision: None };
        let (disk, state): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), State::new(Vec::new()));
        member_init::restore(&disk, state, cluster, &paths.root, Some(&paths.wal)).unwrap().cluster
    }

    fn find(paths: &DataPaths, cluster: ClusterId, may_be_aside: bool) -> Option<PathBuf> {
        paths.find(OldData { cluster, may_be_aside }).map(|found| found.root)
    }

    #[test]
    fn data_that_is_moved_aside_is_found_again() {
        for wal in ["data/member/wal", "data/log", "data", "log"] {
            let dir = tempfile::tempdir().unwrap();
            let paths = DataPaths { root: dir.path().join("data"), wal: dir.path().join(wal) };
            assert_eq!(paths.set_aside(&RealDisk).unwrap(), [] as [PathBuf; 0]);
            let clusters = ["first", "second"].map(|token| {
                let cluster = create_cluster(&paths, token);
                assert_eq!(find(&paths, cluster, true), Some(paths.root.clone()), "{wal}");
                assert_ne!(paths.set_aside(&RealDisk).unwrap().len(), 0, "{wal}");
                assert_eq!(paths.set_aside(&RealDisk).unwrap().len(), 0, "{wal}");
                cluster
            });
            for (cluster, name) in clusters.into_iter().zip(["replaced", "replaced-2"]) {
                assert_eq!(find(&paths, cluster, true), Some(paths.root.join(name)), "{wal}");
                assert_eq!(find(&paths, cluster, false), None, "{wal}");
            }
        }
    }

    #[test]
    fn an_interruption_leaves_a_separate_log_with_its_data() {
        for has_moved_member in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let paths = DataPaths { root: dir.path().join("data"), wal: dir.path().join("log") };
            let cluster = create_cluster(&paths, "token");
            paths.set_aside(&RealDisk).unwrap();
            let aside = paths.aside(AsideNumber::default());
            for name in RealDisk.list(&aside.wal).unwrap() {
                fs::hard_link(aside.wal.join(&name), paths.wal.join(&name)).unwrap();
            }
            if !has_moved_member {
                fs::rename(aside.member(), paths.member()).unwrap();
            }
            for _ in 0..2 {
                assert!(find(&paths, cluster, true).unwrap().join("member/snap").exists());
                paths.set_aside(&RealDisk).unwrap();
            }
            create_cluster(&paths, "next");
        }
    }

    #[test]
    fn data_that_is_in_use_or_behind_a_link_stays() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("data");
        let paths = DataPaths { wal: root.join("member/wal"), root };
        create_cluster(&paths, "token");
        paths.check_movable().unwrap();
        let _lock = RealDisk.lock(&paths.root.join(LOCK_FILE)).unwrap();
        assert!(matches!(paths.set_aside(&RealDisk), Err(LockError::Held { .. })));

        fs::rename(&paths.wal, dir.path().join("log")).unwrap();
        symlink(dir.path().join("log"), &paths.wal).unwrap();
        assert!(paths.check_movable().is_err());
    }
}
