//! A disk wrapper that measures write and sync latency for new files. The snapshot code uses it
//! because it has no access to a clock.

use std::{ops::Range, path::Path, sync::Arc};

use prometheus::{Histogram, HistogramTimer};

use crate::{
    metrics::Metrics,
    storage::{
        disk::{Disk, DiskError, DiskFile, DiskLock, LockError},
        snapshot::SnapshotDir,
    },
};

/// Measures files created through it, but not existing files that it opens.
pub(super) struct TimedDisk {
    /// The disk that does the I/O.
    inner: Arc<dyn Disk>,
    /// Observes each sync of a created file.
    sync_seconds: Histogram,
    /// Observes the time from the creation of a file until it is closed.
    write_seconds: Option<Histogram>,
}

impl TimedDisk {
    /// Returns a disk for locally taken snapshots. It measures only syncs, because Snapshotter
    /// measures the rest.
    pub(super) fn for_snapshots(disk: &Arc<dyn Disk>, metrics: &Metrics) -> Arc<dyn Disk> {
        let (inner, sync_seconds) = (Arc::clone(disk), metrics.snapshot_sync_seconds.clone());
        Arc::new(TimedDisk { inner, sync_seconds, write_seconds: None })
    }

    /// Returns a disk for the snapshots that other members send.
    fn for_received_snapshots(disk: &Arc<dyn Disk>, metrics: &Metrics) -> TimedDisk {
        TimedDisk {
            inner: Arc::clone(disk),
            sync_seconds: metrics.received_snapshot_sync_seconds.clone(),
            write_seconds: Some(metrics.received_snapshot_seconds.clone()),
        }
    }

    /// Returns the `snapshots` directory on a disk that measures snapshots received from peers.
    pub(super) fn received_snapshots(
        disk: &Arc<dyn Disk>,
        snapshots: &SnapshotDir,
        metrics: &Metrics,
    ) -> SnapshotDir {
        let disk = TimedDisk::for_received_snapshots(disk, metrics);
        SnapshotDir::new(Arc::new(disk), snapshots.path())
    }
}

/// A file that was created through [`TimedDisk`].
struct TimedFile {
    inner: Box<dyn DiskFile>,
    sync_seconds: Histogram,
    /// Records the time when it is dropped.
    _write_timer: Option<HistogramTimer>,
}

impl Disk for TimedDisk {
    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        Ok(Box::new(TimedFile {
            inner: self.inner.create(path)?,
            sync_seconds: self.sync_seconds.clone(),
            _write_timer: self.write_seconds.as_ref().map(Histogram::start_timer),
        }))
    }

    fn create_dir(&self, path: &Path) -> Result<(), DiskError> {
        self.inner.create_dir(path)
    }

    fn list(&self, path: &Path) -> Result<Vec<String>, DiskError> {
        self.inner.list(path)
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        self.inner.exists(path)
    }

    fn is_same(&self, one: &Path, other: &Path) -> Result<bool, DiskError> {
        self.inner.is_same(one, other)
    }

    fn mode(&self, path: &Path) -> Result<u32, DiskError> {
        self.inner.mode(path)
    }

    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.inner.open(path)
    }

    fn open_read_only(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.inner.open_read_only(path)
    }

    fn open_uncached(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.inner.open_uncached(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.inner.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.inner.link(from, to)
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        self.inner.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
        self.inner.sync_dir(path)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.inner.lock(path)
    }
}

impl DiskFile for TimedFile {
    fn sync_data(&mut self) -> Result<(), DiskError> {
        let _timer = self.sync_seconds.start_timer();
        self.inner.sync_data()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        self.inner.read_at(buffer, offset)
    }

    fn unwritten_from(&self, offset: u64) -> Result<Range<u64>, DiskError> {
        self.inner.unwritten_from(offset)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> Result<(), DiskError> {
        self.inner.write_at(bytes, offset)
    }

    fn len(&self) -> Result<u64, DiskError> {
        self.inner.len()
    }

    fn allocate(&mut self, len: u64) -> Result<(), DiskError> {
        self.inner.allocate(len)
    }

    fn set_len(&mut self, len: u64) -> Result<(), DiskError> {
        self.inner.set_len(len)
    }

    fn avoid_cache(&mut self) {
        self.inner.avoid_cache();
    }

    fn forget_reads(&self) {
        self.inner.forget_reads();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::sim_disk::SimDisk;

    #[test]
    fn created_files_are_measured() {
        let metrics = Metrics::new();
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let disk = TimedDisk::for_received_snapshots(&disk, &metrics);
        disk.create_dir(Path::new("/snap")).unwrap();
        let path = Path::new("/snap/file");
        let mut file = disk.create(path).unwrap();
        file.write_at(b"abc", 0).unwrap();
        file.sync_data().unwrap();
        assert_eq!(
            metrics.received_snapshot_seconds.get_sample_count(),
            0,
            "the file is still open"
        );
        drop(file);
        disk.open(path).unwrap().sync_data().unwrap();
        let counts = [&metrics.received_snapshot_seconds, &metrics.received_snapshot_sync_seconds]
            .map(Histogram::get_sample_count);
        assert_eq!(counts, [1, 1]);
    }
}
