//! A durable record of the peers that have ever connected to this member, with their versions.
//!
//! A peer is recorded before any of its messages are handled. If a member has voted or acknowledged
//! entries, the receiver can therefore later report to a process with no data that the ID is
//! already in use. The record of a removed peer is deleted once a snapshot lists the ID as removed,
//! because that list rejects the ID for good.
//!
//! The directory has one file for each peer, named by its ID in hexadecimal. The file's existence
//! is the record; its content is the version that the peer last advertised. Next to them are the
//! peers' memory limits and the member's [`RosterRecord`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::data_dir::{DataDir, PEERS_DIR};
use super::disk::{Disk, DiskError};
use super::fingerprints::Fingerprints;
use super::record_file::{RecordError, RecordFile as _};
use super::roster::{HistoryStage, Roster, RosterRecord};
use crate::types::{DirectoryId, MemberId, Version};

/// The maximum length of a version string that is read.
const VERSION_BYTES_MAX: usize = 32;
const MEMORY_SUFFIX: &str = ".memory";
const ROSTER_FILE: &str = "roster";

/// The peers that have connected to this member. All methods that change it block.
pub struct KnownPeers {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    versions: BTreeMap<MemberId, Version>,
    memory_limits: BTreeMap<MemberId, u64>,
    history: RosterRecord,
    /// Why the stored roster was ignored.
    warning: Option<RecordError>,
}

/// Starts the roster of a new member, in place of that of an earlier one.
pub fn init_roster(disk: &dyn Disk, dir: &DataDir, roster: Roster) -> Result<(), DiskError> {
    create_dir(disk, &dir.peers())?;
    let record = RosterRecord { stage: HistoryStage::New, roster, ..RosterRecord::default() };
    record.write(disk, &dir.peers().join(ROSTER_FILE))
}

/// Returns whether the data directory `root` was initialized, and no member has started on it since.
pub(super) fn is_unused(disk: &dyn Disk, root: &Path) -> Result<bool, RecordError> {
    let path = root.join("member").join(PEERS_DIR).join(ROSTER_FILE);
    Ok(RosterRecord::read(disk, &path)?.is_some_and(|it| it.stage == HistoryStage::New))
}

fn create_dir(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    disk.create_dir(dir)?;
    disk.sync_dir(dir.parent().unwrap_or(dir))
}

impl KnownPeers {
    /// Loads the known peers from a data directory. Without a readable roster, the member adopts that
    /// of the first peer.
    pub fn open(disk: &Arc<dyn Disk>, data_dir: &DataDir) -> Result<KnownPeers, DiskError> {
        let (dir, mut versions) = (data_dir.peers(), BTreeMap::new());
        let mut memory_limits = BTreeMap::new();
        if disk.exists(&dir)? {
            // An earlier process may have been killed before it synced a name that is listed here.
            disk.sync_dir(&dir)?;
            for name in disk.list(&dir)? {
                let stem = name.strip_suffix(MEMORY_SUFFIX);
                let Ok(id) = u64::from_str_radix(stem.unwrap_or(&name), 16) else { continue };
                let mut text = [0; VERSION_BYTES_MAX];
                let len = disk.open_read_only(&dir.join(&name))?.read_at(&mut text, 0)?;
                let text = str::from_utf8(&text[..len]).unwrap_or_default();
                if stem.is_none() {
                    versions.insert(MemberId(id), Version::parse(text).unwrap_or_default());
                } else if let Some(Ok(bytes)) = text.strip_suffix('\n').map(str::parse::<u64>) {
                    memory_limits.insert(MemberId(id), bytes);
                }
            }
        }
        let (history, warning) = match RosterRecord::read(&**disk, &dir.join(ROSTER_FILE)) {
            Ok(history) => (history.unwrap_or_default(), None),
            Err(RecordError::Disk(error)) => return Err(error),
            Err(invalid) => (RosterRecord::default(), Some(invalid)),
        };
        Ok(KnownPeers { disk: Arc::clone(disk), dir, versions, memory_limits, history, warning })
    }

    /// Gives a new directory, which belongs to the member `own`, the ID `random`. Must precede any
    /// contact with peers.
    pub fn identify(&mut self, own: MemberId, random: DirectoryId) -> Result<(), DiskError> {
        if self.history.stage != HistoryStage::New {
            return Ok(());
        }
        self.update(|history| {
            history.roster.add(own, random);
            history.stage = HistoryStage::Started;
            history.is_provisional = history.roster.is_founded();
        })
    }

    /// Returns why the stored roster was ignored, if it was.
    pub fn warning(&self) -> Option<&RecordError> {
        self.warning.as_ref()
    }

    /// Returns the stored roster and stage.
    pub fn history(&self) -> &RosterRecord {
        &self.history
    }

    /// Stores a later version of the roster durably. Does nothing for an earlier one.
    pub fn record_roster(&mut self, roster: &Roster) -> Result<(), DiskError> {
        if roster.size() <= self.history.roster.size() {
            return Ok(());
        }
        self.update(|history| history.roster.clone_from(roster))
    }

    /// Stores the committed ones of these fingerprints durably, in place of the earlier ones.
    pub fn record_fingerprints(&mut self, current: &Fingerprints) -> Result<(), DiskError> {
        self.update(|history| {
            history.fingerprints = Fingerprints::default();
            history.fingerprints.merge(current);
        })
    }

    /// Stores durably that these replicas are not removed on purpose.
    pub fn record_orphans(
        &mut self,
        replicas: impl Iterator<Item = MemberId>,
    ) -> Result<(), DiskError> {
        self.update(|history| history.orphans.extend(replicas))
    }

    /// Stores the stage durably.
    pub fn set_stage(&mut self, stage: HistoryStage) -> Result<(), DiskError> {
        self.update(|history| history.stage = stage)
    }

    /// Stores that the member has served for long enough to keep its cluster in any conflict.
    pub fn end_provisional_period(&mut self) -> Result<(), DiskError> {
        self.update(|history| history.is_provisional = false)
    }

    fn update(&mut self, change: impl FnOnce(&mut RosterRecord)) -> Result<(), DiskError> {
        let mut history = self.history.clone();
        change(&mut history);
        if history == self.history {
            return Ok(());
        }
        if self.versions.is_empty() {
            create_dir(&*self.disk, &self.dir)?;
        }
        history.write(&*self.disk, &self.dir.join(ROSTER_FILE))?;
        self.history = history;
        Ok(())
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
            create_dir(&*self.disk, &self.dir)?;
        }
        self.write_line(&format!("{id:x}"), &version.to_string())?;
        self.versions.insert(id, version);
        Ok(())
    }

    /// Returns the memory limit that each peer last announced.
    pub fn memory_limits(&self) -> &BTreeMap<MemberId, u64> {
        &self.memory_limits
    }

    /// Stores the memory limit of a recorded peer durably, if it has changed.
    pub fn record_memory(&mut self, id: MemberId, bytes: Option<u64>) -> Result<(), DiskError> {
        if self.memory_limits.get(&id).copied() != bytes {
            let line = bytes.map_or_default(|bytes| bytes.to_string());
            self.write_line(&format!("{id:x}{MEMORY_SUFFIX}"), &line)?;
            self.memory_limits.remove(&id);
            self.memory_limits.extend(bytes.map(|bytes| (id, bytes)));
        }
        Ok(())
    }

    /// Deletes the records of these peers, whose removal must be durable. The deletion is not synced:
    /// a record that reappears is deleted again.
    pub fn forget(&mut self, removed: &BTreeSet<MemberId>) -> Result<(), DiskError> {
        let recorded = self.versions.keys().chain(self.memory_limits.keys());
        let outdated: BTreeSet<MemberId> =
            recorded.copied().filter(|id| removed.contains(id)).collect();
        for id in outdated {
            for name in [format!("{id:x}{MEMORY_SUFFIX}"), format!("{id:x}")] {
                let path = self.dir.join(name);
                if self.disk.exists(&path)? {
                    self.disk.remove(&path)?;
                }
            }
            self.versions.remove(&id);
            self.memory_limits.remove(&id);
        }
        Ok(())
    }

    fn write_line(&self, name: &str, line: &str) -> Result<(), DiskError> {
        let path = self.dir.join(name);
        let mut file = if self.disk.exists(&path)? {
            self.disk.open(&path)?
        } else {
            self.disk.create(&path)?
        };
        file.set_len(0)?;
        file.write_at(format!("{line}\n").as_bytes(), 0)?;
        file.sync_data()?;
        self.disk.sync_dir(&self.dir)
    }
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn a_memory_limit_is_kept_until_the_peer_announces_another_or_none() {
        let (sim, id) = (SimDisk::new(), MemberId(7));
        open(&sim).record(id, Version(0, 5, 0)).unwrap();
        for bytes in [Some(1 << 30), Some(5), None] {
            open(&sim).record_memory(id, bytes).unwrap();
            sim.crash(Crash::LoseAll);
            assert_eq!(open(&sim).memory_limits().get(&id).copied(), bytes);
            assert_eq!(open(&sim).versions()[&id], Version(0, 5, 0));
        }
    }

    #[test]
    fn a_directory_keeps_its_first_id_and_survives_a_corrupt_roster() {
        let sim = SimDisk::new();
        let dir = DataDir::open(&sim, Path::new("/data"), None).unwrap();
        init_roster(&sim, &dir, Roster::founded()).unwrap();
        drop(dir);
        for random in [7, 8] {
            open(&sim).identify(MemberId(0xa), DirectoryId(random)).unwrap();
            sim.crash(Crash::LoseAll);
            assert_eq!(open(&sim).history().roster.to_string(), "0=0,a=7");
        }
        sim.corrupt(Path::new("/data/member/peers/roster"), |bytes| bytes[50] ^= 1);
        let peers = open(&sim);
        assert!(peers.warning().is_some() && *peers.history() == RosterRecord::default());
    }

    #[test]
    fn only_a_founder_is_provisional_and_not_for_good() {
        let restored = Roster::restored(&crate::storage::mvcc::State::new(Vec::new()));
        for (roster, is_provisional) in
            [(Roster::founded(), true), (restored, false), (Roster::default(), false)]
        {
            let sim = SimDisk::new();
            init_roster(&sim, &DataDir::open(&sim, Path::new("/data"), None).unwrap(), roster)
                .unwrap();
            open(&sim).identify(MemberId(0xa), DirectoryId(7)).unwrap();
            assert_eq!(open(&sim).history().is_provisional, is_provisional);
            open(&sim).end_provisional_period().unwrap();
            assert!(!open(&sim).history().is_provisional);
        }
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
