//! The inputs and effects of BackupWriter's engine.

use std::{sync::Arc, time::Duration};

use crate::{
    storage::{
        backup::{BackupError, FileName, Listing, lineage::Lineage, log_file::LogFile},
        mvcc::State,
        wal::Entry,
    },
    types::{ClusterId, Index, UnixNanos},
};

/// The engine's configuration.
#[derive(Clone, Copy, Debug)]
pub struct BackupOptions {
    /// Cluster ID; prefixes backup file names.
    pub cluster: ClusterId,
    /// The interval between log uploads, and between checks of the destination.
    pub interval: Duration,
    /// The interval between full backups.
    pub full_interval: Duration,
    /// The longest delay between attempts at a full backup. A full backup that has failed
    /// verification for this long is replaced.
    pub backoff_max: Duration,
    /// The limit on compressed bytes waiting for upload. Beyond it, the pending log is discarded and a
    /// new full backup is taken.
    pub pending_bytes_max: usize,
}

/// This member's role, as far as the backup is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The leader, once it has applied an entry of its own term and thus all earlier entries.
    Leader,
    /// Another member is the leader.
    Follower,
    /// No member is known to be writing the backup.
    Undecided,
}

/// The member and its clocks at the time of an input.
#[derive(Clone, Debug)]
pub struct Observation {
    /// A monotonic clock.
    pub uptime: Duration,
    /// The wall clock, which may jump.
    pub wall_clock: UnixNanos,
    /// The member's role.
    pub role: Role,
    /// The applied state.
    pub state: Arc<State>,
}

/// Identifies a request for a full backup.
pub type RequestId = u64;

/// An input to the engine.
#[derive(Debug)]
pub enum BackupInput {
    /// Time has passed. Sent several times a second.
    Tick,
    /// A client requests a full backup.
    TakeFullBackup(RequestId),
    /// The member is shutting down.
    Flush,
    /// The response to [`BackupEffect::ReadLog`]: the first entries of its range, or `None` if they
    /// are not available.
    Entries(Option<Vec<Entry>>),
    Finished(JobOutcome),
    /// The result of a check of the member's configuration, with a description if it has failed.
    Checked(Problem, Option<String>),
}

/// An action for the driver to carry out.
#[derive(Debug)]
pub enum BackupEffect {
    /// Reads committed entries. The very next input must be [`BackupInput::Entries`].
    ReadLog {
        /// The first index.
        from: Index,
        /// The last index.
        to: Index,
    },
    /// Starts a job. Each lane runs one job at a time.
    Start(Job),
    /// Responds to [`BackupInput::TakeFullBackup`].
    Respond(RequestId, Result<FileName, FullBackupError>),
    /// Responds to [`BackupInput::Flush`] with whether all changes are stored.
    Flushed(bool),
}

/// The reason that a requested full backup was not completed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FullBackupError {
    /// This member is not the leader, or has lost leadership.
    #[error("this member is not the leader; send the request to the leader")]
    NotLeader,
    /// The backup has a problem with this description.
    #[error("{0}")]
    Failed(String),
}

/// A worker thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Uploads the log and checks the destination.
    Log,
    /// Takes and verifies full backups, scrubs files, and deletes expired files.
    Full,
}

/// An operation on the destination.
#[derive(Debug)]
pub enum Job {
    /// Lists the files, and then confirms with a quorum that this member's state is current.
    Survey,
    /// Compares the backup with this member's history, and marks a conflict in the destination.
    Compare {
        /// The result of the survey.
        listing: Arc<Listing>,
        /// A state that is at least as recent as the survey.
        state: Arc<State>,
        /// This member's entry at the backup's last index.
        last_entry: Option<Entry>,
    },
    /// Lists the files from an index on.
    List(Index),
    /// Checks that files exist.
    Probe(Vec<FileName>),
    /// Checks that a file has this member's key.
    CheckKey(FileName),
    UploadLog(FileName, LogFile),
    /// Uploads a state as a full backup.
    UploadFull(FileName, Arc<State>),
    /// Verifies a full backup and marks it as verified.
    Verify(FileName),
    /// Records in the destination to which history a full backup belongs.
    RecordHistory(FileName),
    /// Verifies the checksums of files.
    Scrub(Vec<FileName>),
    /// Deletes the files that have expired at this time.
    Prune(UnixNanos),
    /// Like [`Job::Prune`], but after a failed upload, because the destination may be full.
    MakeRoom {
        /// The current time.
        now: UnixNanos,
        /// How long uploads have been failing, by the monotonic clock.
        failing_for: Duration,
    },
}

impl Job {
    pub fn lane(&self) -> Lane {
        match self {
            Job::UploadFull(..)
            | Job::Verify(_)
            | Job::RecordHistory(_)
            | Job::Scrub(_)
            | Job::Prune(_)
            | Job::MakeRoom { .. } => Lane::Full,
            _ => Lane::Log,
        }
    }
}

/// The outcome of a [`Job`].
#[derive(Debug)]
pub enum JobOutcome {
    /// A job that only inspects the destination has finished.
    Inspected(Result<Finding, BackupError>),
    /// [`Job::UploadLog`] has finished.
    LogUploaded(FileName, Result<(), BackupError>),
    /// A step of a full backup has finished.
    Full(FullStep, Result<(), BackupError>),
    /// [`Job::Scrub`] has read this many bytes, or has found a corrupt file.
    Scrubbed(Result<u64, BackupError>),
    /// [`Job::MakeRoom`] has finished. Its failure is no news: that of the upload has been reported.
    MadeRoom,
}

/// What an inspection of the destination has found.
#[derive(Debug)]
pub enum Finding {
    /// The result of [`Job::Survey`]. `None` if no quorum confirmed this member's state.
    Surveyed(Option<Listing>),
    /// The result of [`Job::Compare`].
    Compared(Arc<Listing>, Lineage),
    /// The result of [`Job::List`] from this index.
    Listed(Index, Listing),
    /// Whether all files of [`Job::Probe`] exist.
    Probed(bool),
    /// The result of [`Job::CheckKey`], with a description if the key does not match.
    KeyChecked(FileName, Option<String>),
}

/// A step of a full backup.
#[derive(Clone, Copy, Debug)]
pub enum FullStep {
    /// [`Job::UploadFull`].
    Upload(FileName),
    /// [`Job::Verify`].
    Verify(FileName),
    /// [`Job::RecordHistory`].
    RecordHistory(FileName),
    /// [`Job::Prune`].
    Prune,
}

/// A problem with the backup. The log describes it, and `callboard_backup_problem` reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// The destination cannot be listed or read.
    Destination,
    /// A log file cannot be uploaded.
    Upload,
    /// A full backup cannot be uploaded.
    FullBackup,
    /// The latest full backup has failed verification.
    Verification,
    /// Expired files cannot be deleted.
    Retention,
    /// The destination holds the backup of another cluster with the same ID.
    Unrelated,
    /// This follower's key does not open the leader's files.
    KeyMismatch,
    /// The key file no longer contains the key that is in use.
    KeyFile,
    /// This follower does not see the leader's files.
    NotShared,
    /// Changes have been waiting for longer than the interval allows.
    Lagging,
    /// The destination is on a disk of this member.
    LocalDisk,
}

impl Problem {
    /// All problems, each with its value of the metric's `reason` label.
    pub const LABELS: [(Problem, &'static str); 11] = [
        (Problem::Destination, "destination"),
        (Problem::Upload, "upload"),
        (Problem::FullBackup, "full_backup"),
        (Problem::Verification, "verification"),
        (Problem::Retention, "retention"),
        (Problem::Unrelated, "unrelated"),
        (Problem::KeyMismatch, "key_mismatch"),
        (Problem::KeyFile, "key_file"),
        (Problem::NotShared, "not_shared"),
        (Problem::Lagging, "lagging"),
        (Problem::LocalDisk, "local_disk"),
    ];
}
