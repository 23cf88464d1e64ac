//! A durable record of the peers that have ever connected to this member, with their versions.
//!
//! A peer is recorded before any of its messages are handled. If a member has voted or acknowledged
//! entries, the receiver can therefore later report to a process with no data that the ID is
//! already in use.
//!
//! The directory has one file for each peer, named by its ID in hexadecimal. The file's existence
//! is the record; its content is the version that the peer last advertised.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use super::data_dir::DataDir;
use super::disk::{Disk, DiskError};
use crate::types::{MemberId, Version};

/// The maximum length of a version string that is read.
const VERSION_BYTES_MAX: usize = 32;

/// The peers that have connected to this member. All methods except [`KnownPeers::versions`] block.
pub struct KnownPeers {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    versions: BTreeMap<MemberId, Version>,
}

impl KnownPeers {
    /// Loads the known peers from a data directory.
    pub fn open(disk: &Arc<dyn Disk>, data_dir: &DataDir) -> Result<KnownPeers, DiskError> {
        let (dir, mut versions) = (data_dir.peers(), BTreeMap::new());
        if disk.exists(&dir)? {
            // An earlier process may have been killed before it synced a name that is listed here.
            disk.sync_dir(&dir)?;
            for name in disk.list(&dir)? {
                let Ok(id) = u64::from_str_radix(&name, 16) else { continue };
                let mut text = [0; VERSION_BYTES_MAX];
                let len = disk.open_read_only(&dir.join(name))?.read_at(&mut text, 0)?;
                let version = str::from_utf8(&text[..len]).ok().and_then(Version::parse);
                versions.insert(MemberId(id), version.unwrap_or_default());
            }
        }
        Ok(KnownPeers { disk: Arc::clone(disk), dir, versions })
    }

    /// Returns each peer with its last known version.
    pub fn versions(&self) -> &BTreeMap<MemberId, Version> {
        &self.versions
    }

    /// Records a peer durably, unless it is already recorded with this version.
    pub fn record(&mut self, id: MemberId, version: Version) -> Result<(), DiskError> {
        if self.versions.get(&id) == Some(&version) {
            return Ok(());
        }
        if self.versions.is_empty() {
            self.disk.create_dir(&self.dir)?;
            self.disk.sync_dir(self.dir.parent().unwrap_or(&self.dir))?;
        }
        let path = self.dir.join(format!("{id:x}"));
        let mut file = if self.disk.exists(&path)? {
            self.disk.open(&path)?
        } else {
            self.disk.create(&path)?
        };
        file.set_len(0)?;
        file.write_at(format!("{version}\n").as_bytes(), 0)?;
        file.sync_data()?;
        self.disk.sync_dir(&self.dir)?;
        self.versions.insert(id, version);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::sim_disk::{Crash, SimDisk};

    fn open(sim: &SimDisk) -> KnownPeers {
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        KnownPeers::open(&disk, &DataDir::open(&*disk, Path::new("/data"), None).unwrap()).unwrap()
    }

    #[test]
    fn stored_bytes_are_stable() {
        let sim = SimDisk::new();
        open(&sim).record(MemberId(0x0a5f), Version(0, 2, 10)).unwrap();
        assert_eq!(sim.contents(Path::new("/data/member/peers/a5f")).unwrap(), b"0.2.10\n");
    }

    /// The first process is interrupted at each possible step, and the second records the peer
    /// again.
    #[test]
    fn recorded_peer_survives_power_failure() {
        let (id, old, new) = (MemberId(7), Version(0, 10, 0), Version(1, 0, 0));
        for step in 0..12 {
            let sim = SimDisk::new();
            let mut peers = open(&sim);
            sim.stop_at(sim.steps() + step);
            _ = peers.record(id, old).and_then(|()| peers.record(id, new));
            sim.crash(Crash::Process);
            open(&sim).record(id, new).unwrap();
            sim.crash(Crash::LoseAll);
            assert!(open(&sim).versions().contains_key(&id), "step {step}");
        }
    }
}
