//! The member's side of an automatic rejoin: asks the leader for a new ID, and prepares the data
//! directory for it.
//!
//! 1. The leader agrees, and the member stores a [`RejoinRecord`].
//! 2. The member repeats its request. The leader removes the old ID and adds the successor.
//! 3. The member moves any old files aside, and starts as the successor.
//!
//! After a crash, [`Rejoin::resume`] continues from the record. [`super::Startup`] calls these
//! steps.

use std::collections::BTreeSet;

use super::eligibility::{Eligibility, EligibilityError};
use crate::{
    storage::{
        aside::AsideNumber,
        data_dir::DataDir,
        disk::{Disk, DiskError},
        mvcc::Member,
        rejoin_record::{RejoinRecord, RejoinStage},
        roster::Roster,
        wal::Wal,
    },
    types::{MemberId, UnixNanos},
    wire::rejoin::{RejoinRejection, RejoinRequest, RejoinResponse},
};

/// A second corruption within this many nanoseconds means that the disk is failing.
const FAILING_DISK_NANOS: u64 = 24 * 60 * 60 * 1_000_000_000;
/// The maximum number of peer URLs that are learned from responses.
const PEERS_MAX: usize = 64;

/// What a member does after a round of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejoinStep {
    /// Call [`Rejoin::record_agreement`] with this ID, and send the request again.
    Record(MemberId),
    /// Call [`Rejoin::prepare_directory`], and start with this ID.
    Join(MemberId),
    /// Send the request again after a delay. This is the most informative rejection.
    Wait(RejoinRejection),
    /// Call [`Rejoin::abandon`]: this replacement will never happen.
    Abandon(RejoinRejection),
}

/// A rejoin in progress.
#[derive(Clone, Debug)]
pub struct Rejoin {
    request: RejoinRequest,
    peers: BTreeSet<String>,
    corrupt_at: Option<UnixNanos>,
    /// The record on disk, once the leader has agreed.
    record: Option<RejoinRecord>,
}

/// Returns whether corruption found at `now` is the second within a day. `last` is the record of
/// the previous rejoin.
pub fn is_disk_failing(last: Option<&RejoinRecord>, now: UnixNanos) -> bool {
    let corrupt_at = last.and_then(|record| record.corrupt_at);
    corrupt_at.is_some_and(|at| now.0.abs_diff(at.0) < FAILING_DISK_NANOS)
}

impl Rejoin {
    /// Begins a rejoin after `eligibility` has failed with `error`. `corrupt_at` is the current time
    /// if the data directory has unusable files. Returns `None` unless the error is that of a
    /// member that has lost its data.
    pub fn begin(
        eligibility: &Eligibility,
        error: &EligibilityError,
        corrupt_at: Option<UnixNanos>,
    ) -> Option<Rejoin> {
        let &EligibilityError::AlreadyBootstrapped { id: member, .. } = error else { return None };
        let Member { name, peer_urls, .. } = eligibility.applicant().own.clone();
        let cluster = eligibility.cluster_of(member)?;
        let request =
            RejoinRequest { cluster, member, name, peer_urls, ..RejoinRequest::default() };
        Some(Rejoin { request, peers: eligibility.peer_urls(), corrupt_at, record: None })
    }

    /// Continues the rejoin that `record` describes, for the member with the name and peer URLs of
    /// `own`. Returns `None` if it has finished, or if it has not touched any file and `is_enabled`
    /// is false.
    pub fn resume(
        disk: &dyn Disk,
        dir: &DataDir,
        mut record: RejoinRecord,
        own: &Member,
        is_enabled: bool,
    ) -> Result<Option<Rejoin>, DiskError> {
        match record.stage {
            RejoinStage::Agreed if is_enabled => {}
            RejoinStage::Agreed => return RejoinRecord::remove(disk, dir).map(|()| None),
            RejoinStage::Moving => _ = record.move_files_aside(disk, dir)?,
            RejoinStage::Moved => {
                if dir.has_log_marker(disk)? || Wal::exists(disk, dir.wal())? {
                    return Ok(None);
                }
            }
        }
        let request = RejoinRequest {
            cluster: record.cluster,
            member: record.member,
            name: own.name.clone(),
            peer_urls: own.peer_urls.clone(),
            successor: Some(record.successor),
            ..RejoinRequest::default()
        };
        let (peers, corrupt_at) = (record.peers.iter().cloned().collect(), record.corrupt_at);
        Ok(Some(Rejoin { request, peers, corrupt_at, record: Some(record) }))
    }

    /// Identifies the sender: the number with which it responds on its peer port, and the roster of
    /// the files that it would move aside.
    pub fn identify(&mut self, process: u64, roster: Option<Roster>) {
        self.request.process = process;
        self.request.roster = roster;
    }

    /// Returns whether the reports show that no leader will ever carry this rejoin out, because the
    /// cluster has been restored or rebuilt. An agreement is given up only on the word of most peers.
    pub fn is_obsolete(&self, reports: &Eligibility) -> bool {
        let RejoinRequest { cluster, member, .. } = self.request;
        if self.record.is_none() {
            return !reports.has_started(cluster, member);
        }
        let reported = self.peers.iter().filter(|url| reports.has_report_from(url)).count();
        2 * reported > self.peers.len() && reports.views_of(cluster).next().is_none()
    }

    /// Returns the request to send to all peers.
    pub fn request(&self) -> &RejoinRequest {
        &self.request
    }

    pub fn peer_urls(&self) -> &BTreeSet<String> {
        &self.peers
    }

    /// Returns the next step, given the replies to one round of requests.
    pub fn decide(&mut self, replies: Vec<RejoinResponse>) -> RejoinStep {
        let (mut step, mut rejection) = (None, None);
        for reply in replies {
            match reply {
                RejoinResponse::Added => {
                    step = self.request.successor.map(RejoinStep::Join).or(step);
                }
                RejoinResponse::Agreed { successor } => {
                    step = step.or(Some(RejoinStep::Record(successor)));
                }
                RejoinResponse::Rejected { reason, peers } => {
                    rejection = rejection.max(Some(reason));
                    let room = PEERS_MAX.saturating_sub(self.peers.len());
                    let is_new = |url: &String| {
                        !self.peers.contains(url) && !self.request.peer_urls.contains(url)
                    };
                    let new: Vec<String> = peers.into_iter().filter(is_new).take(room).collect();
                    self.peers.extend(new);
                }
            }
        }
        step.unwrap_or(match rejection.unwrap_or(RejoinRejection::NotLeader) {
            reason @ (RejoinRejection::Mismatch | RejoinRejection::Superseded) => {
                RejoinStep::Abandon(reason)
            }
            reason => RejoinStep::Wait(reason),
        })
    }

    /// Stores the leader's agreement durably. Later requests allow the leader to act on it.
    pub fn record_agreement(
        &mut self,
        disk: &dyn Disk,
        dir: &DataDir,
        successor: MemberId,
    ) -> Result<(), DiskError> {
        let record = RejoinRecord {
            stage: RejoinStage::Agreed,
            cluster: self.request.cluster,
            member: self.request.member,
            successor,
            peers: self.peers.iter().cloned().collect(),
            corrupt_at: self.corrupt_at,
            aside: AsideNumber::default(),
        };
        record.save(disk, dir)?;
        (self.request.successor, self.record) = (Some(successor), Some(record));
        Ok(())
    }

    /// Moves the old member's files aside. Returns their number.
    pub fn prepare_directory(
        &mut self,
        disk: &dyn Disk,
        dir: &DataDir,
    ) -> Result<usize, DiskError> {
        self.record.as_mut().map_or(Ok(0), |record| record.move_files_aside(disk, dir))
    }

    /// Removes the record of this rejoin, if it has one.
    pub fn abandon(&mut self, disk: &dyn Disk, dir: &DataDir) -> Result<(), DiskError> {
        self.record.take().map_or(Ok(()), |_| RejoinRecord::remove(disk, dir))
    }
}

#[cfg(test)]
mod tests;
