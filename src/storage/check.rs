//! Verifies a data directory that is not in use: every byte of every snapshot, and every log record
//! that would be read at startup. The check is read-only.

use std::{
    io::{self, Write},
    path::Path,
    sync::Arc,
};

use super::{
    data_dir::{DataDir, DataDirError},
    disk::{Disk, DiskError},
    mvcc::{State, codec},
    recovery::{self, RecoveryError},
    snapshot::{SnapshotDir, SnapshotReader},
    wal::{WalMeta, WalOptions},
};
use crate::command::Proposal;

/// The reason that a data directory failed the check.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The directory cannot be opened.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("a member would fail to start from this directory: {0}")]
    Recovery(#[from] RecoveryError),
    /// A member would start, but not from the newest snapshot.
    #[error("corrupt snapshots: {0}")]
    Snapshots(usize),
    /// The report could not be written.
    #[error("cannot write the report: {0}")]
    Report(#[from] io::Error),
}

/// Verifies the directory and writes a report to `out`. Returns an error if a member would fail to
/// start from it, or could not use the newest snapshot.
pub fn check_data_dir(
    disk: &Arc<dyn Disk>,
    root: &Path,
    wal_dir: Option<&Path>,
    out: &mut dyn Write,
) -> Result<(), CheckError> {
    let data_dir = DataDir::inspect(&**disk, root, wal_dir)?;
    for warning in data_dir.warnings() {
        writeln!(out, "warning   {warning}")?;
    }
    let snapshots = SnapshotDir::new(Arc::clone(disk), data_dir.snap());
    let mut corrupt = 0;
    for name in snapshots.list()? {
        let file = name.file_name();
        match SnapshotReader::verify(&**disk, &name.path(data_dir.snap())) {
            Ok((meta, footer)) => writeln!(
                out,
                "snapshot  {file}: good; index {}, term {}, revision {}, {} records",
                meta.index, meta.term, meta.revision, footer.records
            )?,
            Err(error) => {
                corrupt += 1;
                writeln!(out, "snapshot  {file}: BAD: {error}")?;
            }
        }
    }
    let recovered = recovery::read(
        disk,
        data_dir.wal(),
        &snapshots,
        WalOptions::default(),
        |_: &WalMeta| State::new(Vec::new()),
        |_| {},
    )?;
    let report = &recovered.report;
    writeln!(
        out,
        "log       good; {} segments, {} batches, last index {}, {} entries replayed",
        report.segments, report.batches, report.last_index, recovered.replayed
    )?;
    let applied = (recovered.state.applied_term, recovered.state.applied_index);
    let (term, index) = recovered.entries.last().map_or(applied, |last| (last.term, last.index));
    writeln!(out, "log       last entry: term {term}, index {index}")?;
    if let Some(torn) = &report.torn {
        writeln!(
            out,
            "log       {} ends in a torn write ({} bytes at {}); it was never acknowledged, and is \
             discarded at startup",
            torn.path.display(),
            torn.len,
            torn.offset
        )?;
    }
    let (state, hard_state) = (&recovered.state, &recovered.hard_state);
    writeln!(
        out,
        "state     cluster {:x}, member {:x}, term {}, applied index {}, {} entries after it, \
         revision {}, compacted {}, {} keys, digest {:08x}",
        recovered.meta.cluster_id,
        recovered.meta.member_id,
        hard_state.term,
        state.applied_index,
        recovered.entries.len(),
        state.revision,
        state.compacted,
        state.key_count(),
        codec::digest(state)
    )?;
    // An entry that has crashed the member is usually not recorded as committed, so try those too.
    let mut state = recovered.state;
    for entry in &recovered.entries {
        let proposal = Proposal::decode_entry(entry.index, entry.proposal()).ok();
        let is_next = entry.index == state.applied_index.next();
        let Some(proposal) = proposal.filter(|_| is_next) else { break };
        state.replay(entry.index, entry.term, proposal.as_ref());
    }
    if corrupt > 0 { Err(CheckError::Snapshots(corrupt)) } else { Ok(()) }
}
