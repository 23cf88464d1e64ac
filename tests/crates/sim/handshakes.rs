//! The peer handshake, as the peer port and the peer tasks perform it.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard::actors::raft_node::engine::RaftInput;
use callboard::published::PublishedState;
use callboard::storage::known_peers::KnownPeers;
use callboard::types::{DirectoryId, Version};
use callboard::wire::introduction::Kinship;

use super::invariants::Invariant;
use super::world::{World, id_of};

/// The result of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handshake {
    Accepted,
    /// The caller must try again.
    Postponed,
    DiskFailed,
    DifferentHistory,
}

/// Gives a starting process its roster.
pub fn load_roster(published: &PublishedState, known: &KnownPeers) {
    published.history.load(published.identity.member_id, known.history());
}

/// Returns the ID of a new directory. Small numbers are reserved.
pub fn directory_id(random: u64) -> DirectoryId {
    DirectoryId(random | 1 << 63)
}

/// Lets `caller` open a stream to `callee`, whose disk has `known`.
pub fn handshake(
    caller: &PublishedState,
    callee: &PublishedState,
    known: &mut KnownPeers,
) -> Handshake {
    let (from, to) = (caller.identity.member_id, callee.identity.member_id);
    let (theirs, state) = (caller.introduce(), callee.state.load());
    match callee.compare_history(from, &theirs) {
        Kinship::Same => {}
        Kinship::Unknown => return Handshake::Postponed,
        Kinship::Different => return Handshake::DifferentHistory,
    }
    let has_published = state.membership().has_published(from);
    if known.record(from, Version::CURRENT).is_err() && !has_published {
        return Handshake::DiskFailed;
    }
    caller.history.update(|it| it.witnessed_by(to));
    if !theirs.is_witnessed(from, to, state.membership()) {
        return Handshake::Postponed;
    }
    callee.history.learn(from, &theirs.roster).expect("the rosters were compared");
    if known.record_roster(&callee.history.roster()).is_err() && !has_published {
        return Handshake::DiskFailed;
    }
    callee.history.update_fingerprints(|own| own.merge(&theirs.fingerprints));
    Handshake::Accepted
}

/// The accepted streams by sender and receiver, each with the lives of both and the size of the
/// roster that was sent.
#[derive(Default)]
pub struct Streams(BTreeMap<(usize, usize), (u64, u64, usize)>);

impl World {
    /// Connects a member to the peers that it knows of and can reach.
    pub fn dial_peers(&mut self, m: usize) {
        for other in (0..self.members.len()).filter(|&other| other != m) {
            let (Some(run), Some(callee)) = (&self.members[m].run, &self.members[other].run) else {
                continue;
            };
            let (id, membership) = (id_of(other), run.raft.engine().membership());
            let is_peer = membership.member(id).is_some()
                || (run.known_peers.versions().contains_key(&id) && !membership.has_listed(id));
            let is_removed = callee.raft.engine().membership().removed().contains(&id_of(m));
            let lives = (self.members[m].life, self.members[other].life);
            let is_open =
                self.peer_streams.0.get(&(m, other)).is_some_and(|it| (it.0, it.1) == lives);
            if is_peer && !is_removed && !is_open && self.can_talk(m, other) {
                self.accept_peer(m, other);
            }
        }
    }

    /// Returns whether `to` handles messages from `from`, after a handshake if one is due.
    pub fn accept_peer(&mut self, from: usize, to: usize) -> bool {
        let Some(caller) = self.members[from].published.as_ref().map(Arc::clone) else {
            return false;
        };
        let stream = (self.members[from].life, self.members[to].life, caller.history.roster_size());
        let Some(run) = &mut self.members[to].run else { return false };
        if self.peer_streams.0.get(&(from, to)) == Some(&stream) {
            return true;
        }
        let outcome = handshake(&caller, &run.published, &mut run.known_peers);
        self.trace.line(self.now, || format!("{} -> {}: {outcome:?}", from + 1, to + 1));
        if outcome == Handshake::DifferentHistory {
            let what = format!("member {} takes {} for another history", to + 1, from + 1);
            self.check(Err(Invariant::OneHistory.broken(what)));
        }
        if outcome == Handshake::Accepted {
            self.peer_streams.0.insert((from, to), stream);
            self.members[from].was_heard = true;
            if self.settings.raise_at.is_some() {
                self.tell_raft_input(to, RaftInput::PeerVersion(id_of(from), Version::CURRENT));
            }
        }
        self.stop_if_planned(to);
        outcome == Handshake::Accepted && self.members[to].run.is_some()
    }
}
