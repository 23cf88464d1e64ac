//! An in-memory simulated disk that can fail like a real one at any chosen step.
//!
//! Durable and unsynced data are tracked separately. Each file has a durable image and an ordered
//! list of writes since its last sync; each directory has its durable entries and the changes since
//! its last sync. [`SimDisk::crash`] decides which unsynced changes survive, in 512-byte sectors.
//! All randomness comes from caller-supplied seeds. This module is not test-only, because the
//! cluster simulation runs members on it.
//!
//! Every mutation (create, rename, remove, write, allocate, set length, sync and so on) is a step,
//! numbered from 0. [`SimDisk::stop_at`] fails a step and all later ones; [`SimDisk::fail_at`]
//! fails a single step.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

mod crash;

pub use crash::Crash;
use crash::{EntryChange, FileChange, write};

use super::disk::{DIR_MODE, Disk, DiskError, DiskFile, DiskLock, LockError, Operation};

/// An error that a [`SimDisk`] returns for one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// An I/O error. If the step is a sync, the unsynced data is dropped, as in real kernels: it
    /// remains readable, but no later sync writes it, and a power failure loses it.
    Eio,
    /// The disk is full.
    NoSpace,
    /// A write fails after this many bytes.
    ShortWrite(usize),
}

/// The simulated disk. Clones share the same contents.
#[derive(Clone, Default)]
pub struct SimDisk(Arc<Mutex<State>>);

#[derive(Clone, Default)]
struct State {
    files: BTreeMap<u64, SimFileData>,
    /// The current paths.
    entries: BTreeMap<PathBuf, Node>,
    /// The paths after a power failure.
    durable: BTreeMap<PathBuf, Node>,
    /// Changes to `entries` since the directory was last synced.
    pending: Vec<(u64, EntryChange)>,
    locks: BTreeSet<PathBuf>,
    next_file: u64,
    steps: u64,
    stop_at: Option<u64>,
    faults: BTreeMap<u64, InjectedFault>,
    /// Nothing can be created and no file can grow. Space that is already allocated can be written.
    full: bool,
    /// Number of crashes so far. Operations on files opened before the last crash fail.
    crashes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    Dir,
    File(u64),
}

#[derive(Clone, Default)]
struct SimFileData {
    current: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<(u64, FileChange)>,
}

impl SimDisk {
    /// Returns an empty disk.
    pub fn new() -> SimDisk {
        SimDisk::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an independent copy, so that a test can explore a different sequence of events.
    #[must_use]
    pub fn fork(&self) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(self.state().clone())))
    }

    /// Returns the number of steps so far.
    pub fn steps(&self) -> u64 {
        self.state().steps
    }

    /// Makes this step and all later ones fail without any effect, until [`SimDisk::crash`].
    pub fn stop_at(&self, step: u64) {
        self.state().stop_at = Some(step);
    }

    /// Makes only this step fail.
    pub fn fail_at(&self, step: u64, fault: InjectedFault) {
        self.state().faults.insert(step, fault);
    }

    /// Sets whether the disk is full. On a full disk, nothing can be created and no file can grow.
    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    /// Cancels all scheduled faults and clears the disk-full condition.
    pub fn heal(&self) {
        let mut state = self.state();
        state.full = false;
        state.faults.clear();
        state.stop_at = None;
    }

    /// Returns a file's current contents, or `None` if it does not exist.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state();
        let id = state.entries.get(path)?.file()?;
        Some(state.files.get(&id)?.current.clone())
    }

    /// Returns whether a file exists and has no unsynced changes.
    pub fn is_synced(&self, path: &Path) -> bool {
        let state = self.state();
        let id = state.entries.get(path).and_then(|node| node.file());
        id.and_then(|id| state.files.get(&id)).is_some_and(|file| file.pending.is_empty())
    }

    /// Modifies a synced file to simulate bit rot and stale or misdirected sectors.
    pub fn corrupt(&self, path: &Path, change: impl FnOnce(&mut [u8])) {
        let mut state = self.state();
        let id = state.entries.get(path).and_then(|node| node.file());
        let file = id.and_then(|id| state.files.get_mut(&id));
        let file = file.expect("the caller corrupts a file that exists");
        assert!(file.pending.is_empty(), "only synced files can be corrupted");
        change(&mut file.durable);
        file.current.clone_from(&file.durable);
    }

    /// Creates a durable file and its directories.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.state();
        let state = &mut *state;
        let id = state.next_file;
        state.next_file += 1;
        let file = SimFileData { current: bytes.into(), durable: bytes.into(), pending: vec![] };
        state.files.insert(id, file);
        let dirs = path.ancestors().skip(1).map(|dir| (dir.to_owned(), Node::Dir));
        for (path, node) in dirs.chain([(path.to_owned(), Node::File(id))]) {
            state.entries.insert(path.clone(), node);
            state.durable.insert(path, node);
        }
    }
}

impl Node {
    fn file(self) -> Option<u64> {
        match self {
            Node::Dir => None,
            Node::File(id) => Some(id),
        }
    }
}

fn eio() -> io::Error {
    io::Error::other("simulated input/output error")
}

impl State {
    /// Counts a step. Returns its number and any fault scheduled for it.
    fn step(&mut self) -> Result<(u64, Option<InjectedFault>), io::Error> {
        let step = self.steps;
        if self.stop_at.is_some_and(|stop| step >= stop) {
            return Err(io::Error::other("simulated crash"));
        }
        self.steps += 1;
        match self.faults.remove(&step) {
            Some(InjectedFault::NoSpace) => Err(io::ErrorKind::StorageFull.into()),
            fault => Ok((step, fault)),
        }
    }

    /// Counts a step that cannot fail partially.
    fn plain_step(&mut self) -> Result<u64, io::Error> {
        let (step, fault) = self.step()?;
        if fault.is_some() { Err(eio()) } else { Ok(step) }
    }

    fn check_space(&self, needs_space: bool) -> Result<(), io::Error> {
        if self.full && needs_space { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn change_entries(&mut self, change: EntryChange) -> Result<(), io::Error> {
        self.check_space(change.removed.is_none())?;
        let step = self.plain_step()?;
        change.apply(&mut self.entries);
        self.pending.push((step, change));
        Ok(())
    }

    fn node(&self, path: &Path) -> Result<Node, io::Error> {
        self.entries.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    id: u64,
    crashes: u64,
    writable: bool,
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    crashes: u64,
}

impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.crashes == self.crashes {
            state.locks.remove(&self.path);
        }
    }
}

impl SimDisk {
    fn open_as(&self, path: &Path, writable: bool) -> Result<Box<dyn DiskFile>, DiskError> {
        let state = self.state();
        let id = state.node(path).and_then(|node| {
            node.file().ok_or_else(|| io::Error::from(io::ErrorKind::IsADirectory))
        });
        let id = id.map_err(|e| DiskError::new(Operation::Open, path, e))?;
        let (disk, path, crashes) = (self.clone(), path.to_owned(), state.crashes);
        Ok(Box::new(SimFile { disk, path, id, crashes, writable }))
    }
}

impl Disk for SimDisk {
    fn create_dir(&self, path: &Path) -> Result<(), DiskError> {
        let mut state = self.state();
        let mut missing: Vec<_> =
            path.ancestors().take_while(|dir| !state.entries.contains_key(*dir)).collect();
        while let Some(dir) = missing.pop() {
            if dir.parent().is_none() || dir.as_os_str().is_empty() {
                state.entries.insert(dir.to_owned(), Node::Dir); // the root always exists
                state.durable.insert(dir.to_owned(), Node::Dir);
                continue;
            }
            let change = EntryChange { removed: None, added: Some((dir.to_owned(), Node::Dir)) };
            state
                .change_entries(change)
                .map_err(|e| DiskError::new(Operation::CreateDir, path, e))?;
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> Result<Vec<String>, DiskError> {
        let state = self.state();
        let failed = |e| DiskError::new(Operation::List, path, e);
        if state.node(path).map_err(failed)? != Node::Dir {
            return Err(failed(io::ErrorKind::NotADirectory.into()));
        }
        let names = state.entries.keys().filter(|entry| entry.parent() == Some(path));
        let names = names.filter_map(|entry| entry.file_name());
        Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        Ok(self.state().entries.contains_key(path))
    }

    fn is_same(&self, one: &Path, other: &Path) -> Result<bool, DiskError> {
        let state = self.state();
        let file = |path| state.entries.get(path).and_then(|node| node.file());
        let is_linked = file(one).is_some() && file(one) == file(other);
        Ok(is_linked || (one == other && state.entries.contains_key(one)))
    }

    fn mode(&self, path: &Path) -> Result<u32, DiskError> {
        let node = self.state().node(path);
        node.map(|_| DIR_MODE).map_err(|e| DiskError::new(Operation::Inspect, path, e))
    }

    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let failed = |e| DiskError::new(Operation::Create, path, e);
        let mut state = self.state();
        if state.entries.contains_key(path) {
            return Err(failed(io::ErrorKind::AlreadyExists.into()));
        }
        state.node(path.parent().unwrap_or(path)).map_err(failed)?;
        let id = state.next_file;
        let change = EntryChange { removed: None, added: Some((path.to_owned(), Node::File(id))) };
        state.change_entries(change).map_err(failed)?;
        state.next_file += 1;
        state.files.insert(id, SimFileData::default());
        drop(state);
        self.open_as(path, true)
    }

    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.open_as(path, true)
    }

    fn open_read_only(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.open_as(path, false)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let mut state = self.state();
        let result = state.node(from).and_then(|node| {
            let removed = Some(from.to_owned());
            state.change_entries(EntryChange { removed, added: Some((to.to_owned(), node)) })
        });
        result.map_err(|e| DiskError::new(Operation::Rename, from, e))
    }

    fn link(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let mut state = self.state();
        let result = state.node(from).and_then(|node| {
            if state.entries.contains_key(to) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            state.change_entries(EntryChange { removed: None, added: Some((to.to_owned(), node)) })
        });
        result.map_err(|e| DiskError::new(Operation::Link, from, e))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        let mut state = self.state();
        let result = state.node(path).and_then(|_| {
            state.change_entries(EntryChange { removed: Some(path.to_owned()), added: None })
        });
        result.map_err(|e| DiskError::new(Operation::Remove, path, e))
    }

    fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
        let mut state = self.state();
        let state = &mut *state;
        state.plain_step().map_err(|e| DiskError::new(Operation::SyncDir, path, e))?;
        let (synced, unsynced) =
            std::mem::take(&mut state.pending).into_iter().partition(|(_, c)| c.is_in(path));
        state.pending = unsynced;
        let synced: Vec<(u64, EntryChange)> = synced;
        for (_, change) in &synced {
            change.apply(&mut state.durable);
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        if !self.exists(path)? {
            self.create(path)?;
        }
        let mut state = self.state();
        if !state.locks.insert(path.to_owned()) {
            return Err(LockError::Held { path: path.to_owned(), holder: None });
        }
        let crashes = state.crashes;
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), crashes }))
    }
}

impl SimFile {
    /// Runs `apply` on the file as one step. `len` is the file's minimum length afterwards.
    fn change(
        &self,
        operation: Operation,
        len: u64,
        apply: impl FnOnce(&mut SimFileData, u64, Option<InjectedFault>) -> Result<(), io::Error>,
    ) -> Result<(), DiskError> {
        let mut state = self.disk.state();
        let state = &mut *state;
        let result = if state.crashes == self.crashes && self.writable {
            let grows = state.files.get(&self.id).is_some_and(|f| (f.current.len() as u64) < len);
            state.check_space(grows).and_then(|()| state.step()).and_then(|(step, fault)| {
                let file = state.files.get_mut(&self.id).ok_or_else(eio)?;
                apply(file, step, fault)
            })
        } else {
            Err(io::Error::other("the file was opened before a crash, or for reading"))
        };
        result.map_err(|e| DiskError::new(operation, &self.path, e))
    }

    fn set_len_as(
        &self,
        operation: Operation,
        may_shrink: bool,
        len: u64,
    ) -> Result<(), DiskError> {
        self.change(operation, len, |file, step, fault| {
            if fault.is_some() {
                return Err(eio());
            }
            if may_shrink || (file.current.len() as u64) < len {
                FileChange::Len(len).apply(&mut file.current);
                file.pending.push((step, FileChange::Len(len)));
            }
            Ok(())
        })
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        let state = self.disk.state();
        let file = state.files.get(&self.id).filter(|_| state.crashes == self.crashes);
        let file = file.ok_or_else(|| DiskError::new(Operation::Read, &self.path, eio()))?;
        let rest = file.current.get(offset as usize..).unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> Result<(), DiskError> {
        let len = offset + bytes.len() as u64;
        self.change(Operation::Write, len, |file, step, fault| {
            let written = match fault {
                None => bytes,
                Some(InjectedFault::ShortWrite(len)) => &bytes[..len.min(bytes.len())],
                Some(InjectedFault::Eio | InjectedFault::NoSpace) => &[],
            };
            write(&mut file.current, offset as usize, written);
            file.pending.push((step, FileChange::Write(offset, written.to_vec())));
            if fault.is_some() { Err(eio()) } else { Ok(()) }
        })
    }

    fn len(&self) -> Result<u64, DiskError> {
        let state = self.disk.state();
        let file = state.files.get(&self.id).filter(|_| state.crashes == self.crashes);
        let file = file.ok_or_else(|| DiskError::new(Operation::Inspect, &self.path, eio()))?;
        Ok(file.current.len() as u64)
    }

    fn allocate(&mut self, len: u64) -> Result<(), DiskError> {
        self.set_len_as(Operation::Allocate, false, len)
    }

    fn set_len(&mut self, len: u64) -> Result<(), DiskError> {
        self.set_len_as(Operation::SetLen, true, len)
    }

    /// Evicts clean pages, which include those that a failed sync has dropped.
    fn forget_reads(&self) {
        if let Some(file) = self.disk.state().files.get_mut(&self.id) {
            file.current.clone_from(&file.durable);
            for (_, change) in &file.pending {
                change.apply(&mut file.current);
            }
        }
    }

    fn sync_data(&mut self) -> Result<(), DiskError> {
        self.change(Operation::Sync, 0, |file, _, fault| {
            let pending = std::mem::take(&mut file.pending);
            if fault.is_some() {
                return Err(eio()); // the data is dropped: it can be read, but no later sync writes it
            }
            for (_, change) in &pending {
                change.apply(&mut file.durable);
            }
            Ok(())
        })
    }
}
