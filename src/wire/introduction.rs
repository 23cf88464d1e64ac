//! The part of the peer handshake that keeps two histories apart.
//!
//! The sender of a stream sends its [`Roster`] in the handshake, and again whenever it grows.
//! The receiver rejects a conflicting roster, and otherwise stores the merged one before it handles
//! further messages. A member therefore knows the directory of every member that has influenced its
//! log, which is what makes a conflict certain between different histories.
//!
//! A member that has not published itself through the log is accepted only once a quorum has
//! recorded it. A process without data can therefore learn from half of the voters whether its ID
//! has ever voted; see [`crate::startup::eligibility`].

use std::collections::BTreeSet;

use crate::{
    storage::{
        fingerprints::{Fingerprints, Position},
        mvcc::{Membership, State},
        roster::{HistoryConflict, Roster, StoreSummary},
    },
    types::{Index, MemberId, Revision, Term},
};

/// The sender's roster.
pub const ROSTER: &str = "X-Callboard-Roster";
/// The members that have recorded the sender, in lower-case hex and separated by commas.
pub const WITNESSES: &str = "X-Callboard-Witnesses";
/// The sender's revision and key count, in decimal and separated by a comma.
pub const STORE: &str = "X-Callboard-Store";
/// The term and index of the sender's last applied entry, in decimal and separated by a comma.
pub const APPLIED: &str = "X-Callboard-Applied";
/// The sender's fingerprints.
pub const FINGERPRINTS: &str = "X-Callboard-Fingerprints";

/// What a member tells a peer about its history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    pub roster: Roster,
    /// The peers that have recorded it. `None` once it has published itself.
    pub witnesses: Option<BTreeSet<MemberId>>,
    /// Its store, for the report of a conflict.
    pub store: StoreSummary,
    /// Its last applied entry. Zero if it has none, or is still starting.
    pub applied: Position,
    pub fingerprints: Fingerprints,
}

/// A header of an [`Introduction`] is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedHeader(pub &'static str);

impl Introduction {
    /// Returns the headers of a request or response.
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        let store = format!("{},{}", self.store.revision, self.store.keys);
        let mut headers = vec![(ROSTER, self.roster.to_string()), (STORE, store)];
        if let Some(witnesses) = &self.witnesses {
            let ids: Vec<String> = witnesses.iter().map(|id| format!("{id:x}")).collect();
            headers.push((WITNESSES, ids.join(",")));
        }
        if let (term, index @ Index(1..)) = self.applied {
            headers.push((APPLIED, format!("{term},{index}")));
        }
        if !self.fingerprints.is_empty() {
            headers.push((FINGERPRINTS, self.fingerprints.to_string()));
        }
        headers
    }

    /// Reads the headers, if there are any. A proxy may drop those that are empty.
    pub fn parse<'a>(
        header: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<Introduction>, MalformedHeader> {
        let Some(store) = header(STORE) else { return Ok(None) };
        let pair = |text: &str, name| {
            let numbers = text.split_once(',');
            let numbers = numbers.and_then(|(one, other)| one.parse().ok().zip(other.parse().ok()));
            numbers.ok_or(MalformedHeader(name))
        };
        let (revision, keys) = pair(store, STORE)?;
        let (term, index) = pair(header(APPLIED).unwrap_or("0,0"), APPLIED)?;
        let fingerprints = header(FINGERPRINTS).unwrap_or("").parse();
        let witnesses = header(WITNESSES).map(|ids| {
            let ids = ids.split_terminator(',').map(|id| u64::from_str_radix(id, 16).map(MemberId));
            ids.collect::<Result<_, _>>().map_err(|_| MalformedHeader(WITNESSES))
        });
        Ok(Some(Introduction {
            roster: header(ROSTER).unwrap_or("").parse().map_err(|_| MalformedHeader(ROSTER))?,
            witnesses: witnesses.transpose()?,
            store: StoreSummary { revision: Revision(revision), keys },
            applied: (Term(term), Index(index)),
            fingerprints: fingerprints.map_err(|_| MalformedHeader(FINGERPRINTS))?,
        }))
    }

    /// Returns whether the member `to`, which has just recorded the sender `from`, may handle its
    /// messages. The votes of a sender that is not in `membership` do not count anyway.
    pub fn is_witnessed(&self, from: MemberId, to: MemberId, membership: &Membership) -> bool {
        let Some(witnesses) = &self.witnesses else { return true };
        let knows = |id: &MemberId| *id == from || *id == to || witnesses.contains(id);
        membership.member(from).is_none()
            || membership.has_published(from)
            || 2 * membership.voters().filter(knows).count() > membership.voters().count()
    }
}

/// Whether a caller with this member's cluster ID shares its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinship {
    /// Nothing suggests otherwise.
    Same,
    /// It has a different history.
    Different,
    /// This member must apply its log before it can tell.
    Unknown,
}

/// What a running member has learned from handshakes.
#[derive(Clone, Debug, Default)]
pub struct Acquaintances {
    own: MemberId,
    roster: Roster,
    /// The peers that have recorded this member, as far as this process knows.
    witnesses: BTreeSet<MemberId>,
    /// Those of this member's log, and those that its peers have committed.
    pub fingerprints: Fingerprints,
}

impl Acquaintances {
    /// Creates the state of the member `own` from its stored roster.
    pub fn new(own: MemberId, roster: Roster) -> Acquaintances {
        Acquaintances { own, roster, ..Acquaintances::default() }
    }

    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns the introduction of this member, which has applied `state`.
    pub fn introduce(&self, state: &State) -> Introduction {
        let has_published = state.membership().has_published(self.own);
        // It lists itself, so that the header is never empty.
        let witnesses = self.witnesses.iter().copied().chain([self.own]);
        Introduction {
            roster: self.roster.clone(),
            witnesses: (!has_published).then(|| witnesses.collect()),
            store: StoreSummary::of(state),
            applied: (state.applied_term, state.applied_index),
            fingerprints: self.fingerprints.clone(),
        }
    }

    /// Compares a caller's history with this member's. `is_current` is whether this member is the
    /// leader and has applied an entry of its term and all membership changes.
    ///
    /// The only voter has every entry of its history. A caller that it has never listed therefore
    /// comes from another, even if the rosters agree.
    pub fn compare(
        &self,
        from: MemberId,
        theirs: &Introduction,
        state: &State,
        is_current: bool,
    ) -> Kinship {
        let (membership, applied) = (state.membership(), (state.applied_term, state.applied_index));
        // The members that `force-new-cluster` has removed are told so, whatever they have committed.
        let has_other_log = !membership.removed().contains(&from)
            && self.fingerprints.conflicts_with(applied, (&theirs.fingerprints, theirs.applied));
        if has_other_log || self.roster.conflicts_with(&theirs.roster) {
            Kinship::Different
        } else if !membership.voters().eq([self.own]) || membership.has_listed(from) {
            Kinship::Same
        } else if is_current {
            Kinship::Different
        } else {
            Kinship::Unknown
        }
    }

    /// Merges a peer's roster.
    pub fn learn(&mut self, peer: MemberId, roster: &Roster) -> Result<(), HistoryConflict> {
        self.roster.merge(roster, [self.own, peer])
    }

    /// Records that a peer has stored this member's ID.
    pub fn witnessed_by(&mut self, peer: MemberId) {
        self.witnesses.insert(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mvcc::Member;

    fn voters(count: u64) -> Membership {
        let member = |id| Member { id: MemberId(id), ..Member::default() };
        Membership::new((1..=count).map(member).collect())
    }

    fn introduction(roster: &str, witnesses: Option<&[u64]>) -> Introduction {
        Introduction {
            roster: roster.parse().unwrap(),
            witnesses: witnesses.map(|ids| ids.iter().copied().map(MemberId).collect()),
            store: StoreSummary { revision: Revision(21), keys: 20 },
            ..Introduction::default()
        }
    }

    fn parse(headers: &[(&str, String)]) -> Result<Option<Introduction>, MalformedHeader> {
        Introduction::parse(|name| headers.iter().find(|it| it.0 == name).map(|it| it.1.as_str()))
    }

    #[test]
    fn headers_are_stable() {
        let mut sent = introduction("0=0,a=c0ffee", Some(&[0xa, 0xb]));
        (sent.applied, sent.fingerprints) = ((Term(2), Index(30)), "2:3:c0".parse().unwrap());
        let headers = [
            (ROSTER, "0=0,a=c0ffee"),
            (STORE, "21,20"),
            (WITNESSES, "a,b"),
            (APPLIED, "2,30"),
            (FINGERPRINTS, "2:3:c0"),
        ];
        let headers = headers.map(|(name, value)| (name, value.to_owned()));
        assert_eq!(sent.headers(), headers);
        assert_eq!(parse(&headers), Ok(Some(sent)));
        assert_eq!(parse(&headers[1..2]), Ok(Some(introduction("", None))));
        assert_eq!(parse(&[]), Ok(None));
        for at in 0..headers.len() {
            let mut malformed = headers.clone();
            malformed[at].1 = "?".to_owned();
            assert_eq!(parse(&malformed), Err(MalformedHeader(headers[at].0)));
        }
    }

    #[test]
    fn an_unpublished_member_needs_a_quorum_of_witnesses() {
        for (size, from, witnesses, expected) in [
            (3, 1, Some(&[][..]), true),
            (4, 1, Some(&[]), false),
            (5, 1, Some(&[2, 9]), false),
            (5, 1, Some(&[3]), true),
            (5, 1, None, true),
            (5, 9, Some(&[]), true),
        ] {
            let theirs = introduction("", witnesses);
            let is_witnessed = theirs.is_witnessed(MemberId(from), MemberId(2), &voters(size));
            assert_eq!(is_witnessed, expected, "{from} of {size} with {witnesses:?}");
        }
    }

    #[test]
    fn the_only_voter_recognizes_another_history_without_a_conflict() {
        let own = Acquaintances::new(MemberId(1), "1=7".parse().unwrap());
        for (size, roster, is_current, expected) in [
            (3, "1=7", true, Kinship::Same),
            (3, "1=8", false, Kinship::Different),
            (1, "1=7", true, Kinship::Different), // it runs on an older copy
            (1, "1=7", false, Kinship::Unknown),
        ] {
            let theirs = introduction(roster, None);
            let state = State::new(voters(size).members().to_vec());
            let kinship = own.compare(MemberId(9), &theirs, &state, is_current);
            assert_eq!(kinship, expected, "{size} voters, {roster:?}");
        }
    }
}
