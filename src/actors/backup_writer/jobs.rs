//! Runs BackupWriter's jobs against the destination. Every call blocks.
//!
//! Stored files are never modified and appear atomically, so an interrupted job cannot leave a
//! partial file that looks complete.

use std::{
    io::{self, Read},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use prometheus::IntCounter;

use super::engine::contract::{Finding, FullStep, Job, JobOutcome};
use crate::{
    actors::background,
    storage::{
        backup::{
            BackupError, BackupTarget, Chain, FileName, FileReader, Listing,
            archive::{decode_full, encode_full, stream_log},
            check_key,
            lineage::{self, Lineage, OwnHistory},
            retention::{Retention, RetentionClock},
        },
        disk::Disk,
        mvcc::State,
        roster::Roster,
        state_file,
        wal::Entry,
    },
    types::{ClusterId, Index, MemberId, UnixNanos},
};

/// Verifies a full backup in the destination, together with the files that precede it.
pub type Verifier =
    Box<dyn FnMut(&mut dyn BackupTarget, &FileName) -> Result<(), BackupError> + Send>;

/// Waits until this member has applied every entry that was committed before the call. Returns
/// false if no quorum confirms that.
pub type ReadBarrier = Box<dyn FnMut() -> bool + Send>;

/// Runs the jobs of one lane.
pub struct JobRunner {
    /// Cluster ID; prefixes backup file names.
    pub cluster: ClusterId,
    pub member: MemberId,
    /// The earliest time at which this member is known to have belonged to the cluster.
    pub member_since: UnixNanos,
    /// Returns this member's current roster.
    pub roster: Box<dyn Fn() -> Roster + Send>,
    /// The backup destination.
    pub target: Box<dyn BackupTarget>,
    /// Verifies a full backup.
    pub verify: Verifier,
    /// Keeps a deposed leader from mistaking its successor's files for another history.
    pub read_barrier: ReadBarrier,
    /// The disk for temporary files.
    pub disk: Arc<dyn Disk>,
    /// An existing directory for temporary files.
    pub scratch: PathBuf,
    /// The interval between full backups.
    pub full_interval: Duration,
    /// How long files are kept.
    pub retention: Retention,
    /// Counts uploaded bytes.
    pub sent_bytes: IntCounter,
}

impl JobRunner {
    pub fn run(&mut self, job: Job) -> JobOutcome {
        let finding = match job {
            Job::UploadLog(name, file) => {
                return JobOutcome::LogUploaded(name, self.put(&name, file));
            }
            Job::UploadFull(name, state) => {
                return JobOutcome::Full(FullStep::Upload(name), self.upload_full(&name, state));
            }
            Job::Verify(name) => {
                let result = (self.verify)(&mut *self.target, &name)
                    .and_then(|()| self.mark(&name.verified_marker()));
                return JobOutcome::Full(FullStep::Verify(name), result);
            }
            Job::RecordHistory(name) => {
                return JobOutcome::Full(FullStep::RecordHistory(name), self.record_history(&name));
            }
            Job::Prune(now) => {
                return JobOutcome::Full(FullStep::Prune, self.prune(now, Duration::ZERO));
            }
            Job::MakeRoom { now, failing_for } => {
                if let Err(error) = self.prune(now, failing_for) {
                    tracing::debug!(%error, "cannot delete expired backup files");
                }
                return JobOutcome::MadeRoom;
            }
            Job::Scrub(files) => return self.scrub(&files),
            Job::Survey => self
                .list(Index(0))
                .map(|listing| Finding::Surveyed((self.read_barrier)().then_some(listing))),
            Job::Compare { listing, state, last_entry } => {
                let lineage = self.compare(&listing, &state, last_entry.as_ref());
                lineage.map(|lineage| Finding::Compared(listing, lineage))
            }
            Job::List(from) => self.list(from).map(|listing| Finding::Listed(from, listing)),
            Job::Probe(files) => self.probe(&files).map(Finding::Probed),
            Job::CheckKey(file) => match check_key(&mut *self.target, &file) {
                Err(error @ BackupError::Corrupt(..)) => {
                    Ok(Finding::KeyChecked(file, Some(error.to_string())))
                }
                checked => checked.map(|()| Finding::KeyChecked(file, None)),
            },
        };
        JobOutcome::Inspected(finding)
    }

    fn list(&mut self, from: Index) -> Result<Listing, BackupError> {
        Listing::read(&mut *self.target, self.cluster, from)
    }

    /// Lists a file and its markers.
    fn list_file(&mut self, file: &FileName) -> Result<Vec<(String, u64)>, BackupError> {
        let name = file.to_string();
        self.target.list(&name, "").map_err(BackupError::of(&name))
    }

    fn probe(&mut self, files: &[FileName]) -> Result<bool, BackupError> {
        for file in files {
            if Listing::new(self.list_file(file)?).catalog.files.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads files to their checksums. Other checks report files that are missing or unavailable.
    fn scrub(&mut self, files: &[FileName]) -> JobOutcome {
        let mut bytes = 0;
        for (name, is_full) in files.iter().map(|file| (file.to_string(), file.is_full())) {
            let read = self.target.get(&name).and_then(|content| {
                let mut file = ChecksumReader { content, sum: Checksum::default() };
                if is_full {
                    io::copy(&mut decode_full(&mut file)?, &mut io::sink())?;
                } else {
                    stream_log(&mut file, |_| Ok(()))?;
                }
                Ok(file.sum.len)
            });
            match read.map_err(BackupError::of(&name)) {
                Ok(len) => bytes += len,
                Err(error @ BackupError::Corrupt(..)) => return JobOutcome::Scrubbed(Err(error)),
                Err(error) => tracing::debug!(%error, "cannot scrub a backup file"),
            }
        }
        JobOutcome::Scrubbed(Ok(bytes))
    }

    fn compare(
        &mut self,
        listing: &Listing,
        state: &State,
        last_entry: Option<&Entry>,
    ) -> Result<Lineage, BackupError> {
        let roster = (self.roster)();
        let own =
            OwnHistory { state, last_entry, roster: &roster, member_since: self.member_since };
        let lineage =
            lineage::compare(&mut *self.target, listing, &own, &self.disk, &self.scratch)?;
        let marker = listing.catalog.files.last().map(FileName::conflict_marker);
        if let (Lineage::Unrelated, Some(marker)) = (&lineage, marker)
            && !listing.markers.contains(&marker)
        {
            self.mark(&marker)?;
        }
        Ok(lineage)
    }

    /// Marks a full backup with an entry of the roster. Every member that has heard from this leader has
    /// its own entry, which is therefore preferred.
    fn record_history(&mut self, full: &FileName) -> Result<(), BackupError> {
        let roster = (self.roster)();
        let entry = roster.random_entries().max_by_key(|&(member, _)| member == self.member);
        let Some(marker) = entry.map(|entry| full.history_marker(entry)) else { return Ok(()) };
        let exists = self.list_file(full)?.iter().any(|(name, _)| *name == marker);
        if exists { Ok(()) } else { self.mark(&marker) }
    }

    fn mark(&mut self, marker: &str) -> Result<(), BackupError> {
        self.target.put(marker, &mut io::empty()).map_err(BackupError::of(marker))
    }

    /// Writes `state` to a temporary file and uploads it.
    fn upload_full(&mut self, name: &FileName, state: Arc<State>) -> Result<(), BackupError> {
        let path = name.snapshot().path(&self.scratch);
        let meta = state_file::meta_of(&state, self.cluster, self.member);
        state_file::save_with(&self.disk, &self.scratch, &meta, &state, &mut background::pauses())?;
        drop(state); // holding it would pin every version overwritten during the upload
        let file = self.disk.open_read_only(&path)?;
        let stored = self.put(name, encode_full(FileReader::new(file)));
        self.disk.remove(&path)?;
        stored?;
        tracing::info!(revision = %name.revision, "stored a full backup");
        Ok(())
    }

    /// Deletes the backup files that the retention policy does not keep.
    fn prune(&mut self, now: UnixNanos, failing_for: Duration) -> Result<(), BackupError> {
        let Listing { mut catalog, markers } = self.list(Index(0))?;
        // Only a verified full backup can replace earlier files.
        let is_verified = |chain: &Chain| markers.contains(&chain.full.verified_marker());
        catalog
            .chains
            .truncate(catalog.chains.iter().rposition(is_verified).map_or(0, |at| at + 1));
        let clock = RetentionClock { now, full_interval: self.full_interval, failing_for };
        let expired = self.retention.expired(&catalog, clock);
        // This includes what is left of files that were lost. Markers go first, so that an
        // interruption does not make an expired file look lost.
        let is_obsolete = |file: FileName| {
            let is_lost = catalog.files.binary_search(&file).is_err();
            expired.binary_search(&file).is_ok() || (is_lost && Some(&file) < expired.last())
        };
        let markers =
            markers.into_iter().filter(|name| FileName::of_marker(name).is_some_and(is_obsolete));
        for name in markers.chain(expired.iter().map(FileName::to_string)) {
            self.target.delete(&name).map_err(BackupError::of(&name))?;
        }
        Ok(())
    }

    /// Uploads a file and reads it back, because a target may acknowledge data that it has not
    /// stored. Deletes the file if it differs, and otherwise records its size.
    fn put(&mut self, file: &FileName, content: impl Read) -> Result<(), BackupError> {
        let name = file.to_string();
        let mut content = ChecksumReader { content, sum: Checksum::default() };
        let stored = self.target.put(&name, &mut content);
        self.sent_bytes.inc_by(content.sum.len);
        stored.map_err(BackupError::of(&name))?;
        let compared = self.read_back(&name, content.sum).map_err(BackupError::of(&name));
        if let Err(BackupError::Corrupt(..)) = compared {
            _ = self.target.delete(&name); // the mismatch is the more useful error
        }
        compared?;
        // The stored size includes the overhead of encryption.
        let listed = self.list_file(file)?.into_iter().find(|(listed, _)| *listed == name);
        listed.map_or(Ok(()), |(_, bytes)| self.mark(&file.size_marker(bytes)))
    }

    fn read_back(&mut self, name: &str, expected: Checksum) -> io::Result<()> {
        const BUFFER_BYTES: usize = 128 << 10;
        let content = self.target.get(name)?.take(expected.len + 1);
        let mut file = ChecksumReader { content, sum: Checksum::default() };
        io::copy(&mut io::BufReader::with_capacity(BUFFER_BYTES, &mut file), &mut io::sink())?;
        if file.sum != expected {
            let text = "stored file differs from the uploaded data";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Checksum {
    len: u64,
    crc: u32,
}

/// Computes the checksum of the bytes read through it.
struct ChecksumReader<R> {
    content: R,
    sum: Checksum,
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.content.read(buffer)?;
        self.sum.len += len as u64;
        self.sum.crc = crc32c::crc32c_append(self.sum.crc, &buffer[..len]);
        Ok(len)
    }
}
