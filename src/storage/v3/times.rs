//! Finds the revision at which some keys were as they were at a given time.
//!
//! Each change has the time of the member that proposed it, so the times need not ascend. Only the
//! changes to the keys themselves can make a time ambiguous.

use std::ops::Bound;

use super::change_list::{Selection, list_changes};
use crate::{
    storage::mvcc::{
        State,
        kept::{ChangeId, Stamp},
    },
    types::{Revision, UnixNanos},
};

/// The precision of the times that `history` prints.
const PRINTED_NANOS: u64 = 1_000_000_000;

/// The reason that a time does not select one state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the time is ambiguous, because revision {first} has a later time than revision {second}; the \
     members' clocks were wrong, so specify a revision"
)]
pub struct AmbiguousTime {
    pub first: Revision,
    pub second: Revision,
}

/// Returns the last revision that is known to precede all changes to `keys` after `time`, and to
/// include the others. It may have been compacted, and its time is 0 if that is unknown.
pub fn revision_at(
    state: &State,
    keys: &Selection,
    time: UnixNanos,
) -> Result<Option<Stamp>, AmbiguousTime> {
    let (mut last, mut next) = (None::<Stamp>, None::<Revision>);
    let mut named = None::<Revision>;
    for stamp in changes(state, keys).filter(|stamp| stamp.time.0 != 0) {
        if stamp.time <= time {
            last = last.max(Some(stamp));
            if time.0 - stamp.time.0 < PRINTED_NANOS {
                named = named.max(Some(stamp.revision));
            }
        } else if next.is_none_or(|next| stamp.revision < next) {
            next = Some(stamp.revision);
        }
    }
    // The time may have been copied from the line of a change, which it must select or fail.
    if let (Some(last), Some(first)) = (last, next.into_iter().chain(named).min())
        && first < last.revision
    {
        return Err(AmbiguousTime { first, second: last.revision });
    }
    let is_in_time = |it: &Stamp| it.time <= time && next.is_none_or(|next| it.revision < next);
    let prefixes = state.kept().into_iter().flat_map(|kept| kept.prefixes_for(&keys.key));
    let own = last.max(prefixes.map(|it| it.complete_from).filter(is_in_time).max());
    let history = state.history_from(Revision(0));
    let recent = history.map(|it| Stamp { revision: it.revision, time: it.time });
    let recent = recent.take_while(is_in_time).last();
    let recent = recent.or(compacted_stamp(state).filter(is_in_time));
    // After a restore, only the kept versions have times.
    let is_untimed = recent.is_some_and(|it| it.time.0 == 0);
    Ok(own.filter(|it| is_untimed && it.revision < state.compacted).or(own.max(recent)))
}

/// Returns the compacted revision, which can still be read, if its time is known.
pub fn compacted_stamp(state: &State) -> Option<Stamp> {
    let record = state.compacted_record().filter(|record| record.time.0 != 0)?;
    Some(Stamp { revision: record.revision, time: record.time })
}

/// Returns the listed changes, and the last discarded change of each key.
fn changes<'a>(state: &'a State, keys: &'a Selection) -> impl Iterator<Item = Stamp> {
    let end = ChangeId { revision: Revision(u64::MAX), position: 0 };
    let listed = list_changes(state, keys, end);
    let discarded = state.kept().into_iter().flat_map(move |kept| {
        let entries = kept.keys(Bound::Included(&keys.key)).take_while(|it| keys.contains(&it.key));
        entries.filter_map(|entry| Some(kept.change(entry.ids[0])?.previous))
    });
    listed.map(|it| Stamp { revision: it.id.revision, time: it.time }).chain(discarded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, Proposal, ProposalId, TrackingChange, V3Command, V3Op, V3Put},
        types::{MemberId, Term},
    };

    fn apply(state: &mut State, time: u64, command: Command) {
        let (id, member, time) = (ProposalId(1), MemberId(1), UnixNanos(time * PRINTED_NANOS));
        state.apply(
            state.applied_index.next(),
            Term(1),
            Some(&Proposal { id, member, time, command }),
        );
    }

    #[test]
    fn a_time_between_the_compaction_and_the_next_write_selects_the_compacted_revision() {
        for tracked in ["/a", "/elsewhere"] {
            let mut state = State::new(Vec::new());
            let change = TrackingChange::Start { prefix: tracked.into(), versions: 1 };
            apply(&mut state, 10, Command::Track { caller: None, change });
            for (key, time) in [("/a", 100), ("/b", 200), ("/a", 300), ("/a", 400), ("/a", 500)] {
                let put =
                    V3Put { key: key.into(), value: format!("{time}").into(), ..<_>::default() };
                apply(
                    &mut state,
                    time,
                    Command::V3(V3Command { caller: None, op: V3Op::Put(put) }),
                );
            }
            apply(&mut state, 600, Command::Compact { revision: Revision(3) });
            let keys = Selection { key: "/a".into(), is_prefix: false };
            let found = |time| {
                let found = revision_at(&state, &keys, UnixNanos(time * PRINTED_NANOS));
                found.unwrap().map(|stamp| stamp.revision.0)
            };
            assert_eq!([200, 299, 300].map(found), [3, 3, 4].map(Some), "{tracked}");
            assert!(found(199) < Some(3), "{tracked}");
        }
    }

    #[test]
    fn only_the_clocks_of_the_keys_themselves_matter() {
        for is_compacted in [false, true] {
            let mut state = State::new(Vec::new());
            let change = TrackingChange::Start { prefix: "/".into(), versions: 20 };
            apply(&mut state, 10, Command::Track { caller: None, change });
            // The clock is ahead for revision 3, and behind for revision 6.
            for (key, time) in [("/a", 100), ("/b", 900), ("/a", 200), ("/a", 300), ("/b", 50)] {
                let put =
                    V3Put { key: key.into(), value: format!("{time}").into(), ..<_>::default() };
                apply(
                    &mut state,
                    time,
                    Command::V3(V3Command { caller: None, op: V3Op::Put(put) }),
                );
            }
            if is_compacted {
                apply(&mut state, 1000, Command::Compact { revision: Revision(6) });
            }
            for (key, time, expected) in [
                ("/a", 5, Ok(None)),
                ("/a", 99, Ok(Some(1))),
                ("/a", 100, Ok(Some(2))),
                ("/a", 250, Ok(Some(4))),
                ("/a", 300, Ok(Some(if is_compacted { 6 } else { 5 }))),
                ("/b", 901, Ok(Some(6))),
                ("/b", 900, Err((3, 6))),
                ("/b", 250, Err((3, 6))),
                ("/", 60, Err((2, 6))),
            ] {
                let keys = Selection { key: key.into(), is_prefix: key == "/" };
                let found = revision_at(&state, &keys, UnixNanos(time * PRINTED_NANOS));
                let found = found.map(|it| it.map(|it| it.revision.0));
                assert_eq!(found.map_err(|it| (it.first.0, it.second.0)), expected, "{key} {time}");
            }
        }
    }
}
