//! Large files are synced while they grow, because dirty pages count toward a container's memory.

use std::{
    io::{self, Read},
    path::Path,
};

use callboard::{
    storage::{
        backup::{BackupTarget as _, DirectoryTarget},
        sim_disk::SimDisk,
    },
    types::MemberId,
};
use test_drivers::storage::shared;

/// Yields zeros, and checks at each read how many of them the file at `path` has not synced.
struct Content<'a> {
    disk: &'a SimDisk,
    path: &'a Path,
    unsynced: usize,
}

impl Read for Content<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.disk.is_synced(self.path) {
            self.unsynced = 0;
        }
        assert!(self.unsynced <= 4 << 20, "{} bytes are not synced", self.unsynced);
        self.unsynced += buffer.len();
        buffer.fill(0);
        Ok(buffer.len())
    }
}

#[test]
fn a_backup_is_synced_while_it_is_written() {
    const BYTES: u64 = 12 << 20;
    let disk = SimDisk::new();
    let mut target = DirectoryTarget::new(shared(&disk), Path::new("/backup"), MemberId(1));
    let content = Content { disk: &disk, path: Path::new("/backup/.1.full"), unsynced: 0 };
    target.put("file.full", &mut content.take(BYTES)).unwrap();
    assert_eq!(disk.contents(Path::new("/backup/file.full")).unwrap().len() as u64, BYTES);
}
