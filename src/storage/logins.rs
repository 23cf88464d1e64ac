//! Finds the logins and the revocations of tokens in the log at startup. No snapshot has tokens, so they
//! survive a restart only there.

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

/// The number of logins and revocations that are retained, before and after the snapshot.
const EVENTS_MAX: usize = 1 << 16;
/// The commands' names in an encoded proposal. Entries without one are not decoded.
const COMMAND_NAMES: [&str; 2] = ["Login", "RevokeToken"];

/// An entry of the log that concerns a token.
#[derive(Debug)]
pub enum TokenEvent {
    /// A token was issued or renewed. It may have expired or been revoked since.
    Login {
        token: TokenHash,
        user: String,
        /// The auth revision at which the password was checked.
        auth_revision: u64,
        /// When the login was proposed.
        time: UnixNanos,
    },
    /// A token was revoked.
    Revocation(TokenHash),
}

/// Retains a proposal if it is a login or a revocation.
pub(crate) fn keep(events: &mut VecDeque<TokenEvent>, proposal: Proposal) {
    let event = match proposal.command {
        Command::V3(V3Command {
            op: V3Op::Auth(AuthChange::Login { user, token, auth_revision }),
            ..
        }) => TokenEvent::Login { token, user, auth_revision, time: proposal.time },
        Command::RevokeToken { token } => TokenEvent::Revocation(token),
        _ => return,
    };
    if events.len() == EVENTS_MAX {
        events.pop_front();
    }
    events.push_back(event);
}

/// Returns the events among the retained entries that a snapshot covers, oldest first.
///
/// Logins need not have succeeded: each proves that the password was correct at its auth revision,
/// which every request compares with the current users. The state needs none of these entries, so
/// an error only ends the search, and is left to the scrubbing of the files.
pub(super) fn before(
    snapshot: &SnapshotMeta,
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    options: WalOptions,
) -> VecDeque<TokenEvent> {
    let (mut events, names) = (VecDeque::new(), COMMAND_NAMES.map(Finder::new));
    let Ok(mut replay) = WalReplay::open_all(Arc::clone(disk), wal_dir, options) else {
        return events;
    };
    while let Ok(Some(record)) = replay.next() {
        let Record::Entry(entry) = record else { continue };
        if (entry.term, entry.index) > (snapshot.term, snapshot.index) {
            break;
        }
        if names.iter().any(|name| name.find(&entry.data).is_some())
            && let Ok(Some(proposal)) = Proposal::decode_entry(entry.index, entry.proposal())
        {
            keep(&mut events, proposal);
        }
    }
    events
}
