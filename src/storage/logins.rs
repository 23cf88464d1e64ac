//! Finds the logins in the log at startup. No snapshot has tokens, so they survive a restart only there.

use std::{collections::VecDeque, path::Path, sync::Arc};

use memchr::memmem::Finder;

use super::{
    disk::Disk,
    snapshot::SnapshotMeta,
    wal::{Record, WalOptions, WalReplay},
};
use crate::{
    command::{AuthChange, Command, Proposal, TokenHash, V3Command, V3Op},
    types::UnixNanos,
};

/// The number of logins that are retained, before and after the snapshot.
const LOGINS_MAX: usize = 1 << 16;
/// The command's name in an encoded proposal. Entries without it are not decoded.
const COMMAND_NAME: &str = "Login";

/// A login in the log. Its token may have expired or been revoked since.
#[derive(Debug)]
pub struct ReplayedLogin {
    pub token: TokenHash,
    pub user: String,
    /// The auth revision at which the password was checked.
    pub auth_revision: u64,
    /// When the login was proposed.
    pub time: UnixNanos,
}

/// Retains a proposal if it is a login.
pub(super) fn keep(logins: &mut VecDeque<ReplayedLogin>, proposal: Proposal) {
    if let Command::V3(V3Command { op: V3Op::Auth(change), .. }) = proposal.command
        && let AuthChange::Login { user, token, auth_revision } = change
    {
        if logins.len() == LOGINS_MAX {
            logins.pop_front();
        }
        logins.push_back(ReplayedLogin { token, user, auth_revision, time: proposal.time });
    }
}

/// Returns the logins among the retained entries that a snapshot covers, oldest first.
///
/// They need not have succeeded: each proves that the password was correct at its auth revision,
/// which every request compares with the current users. The state needs none of these entries, so
/// an error only ends the search, and is left to the scrubbing of the files.
pub(super) fn before(
    snapshot: &SnapshotMeta,
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    options: WalOptions,
) -> VecDeque<ReplayedLogin> {
    let (mut logins, name) = (VecDeque::new(), Finder::new(COMMAND_NAME));
    let Ok(mut replay) = WalReplay::open_all(Arc::clone(disk), wal_dir, options) else {
        return logins;
    };
    while let Ok(Some(record)) = replay.next() {
        let Record::Entry(entry) = record else { continue };
        if (entry.term, entry.index) > (snapshot.term, snapshot.index) {
            break;
        }
        if name.find(&entry.data).is_some()
            && let Ok(Some(proposal)) = Proposal::decode_entry(entry.index, entry.proposal())
        {
            keep(&mut logins, proposal);
        }
    }
    logins
}
