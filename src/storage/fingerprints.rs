//! Tells two histories apart that began in the same data directories.
//!
//! If a quorum returns to older copies of its disks, it can elect a leader in a term that it has used
//! before, and write other entries under the same terms and indexes. The first proposal of a term has
//! a random ID and a timestamp, so its checksum identifies that leadership. Members keep it,
//! and the place at which the term began, for the most recent terms, and compare these fingerprints
//! when they connect.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::types::{Index, Term};

/// The number of terms that are kept.
const TERMS_MAX: usize = 64;

/// The term and index of a log entry.
pub type Position = (Term, Index);

/// Identifies the leadership of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The term's first entry, which is always empty.
    pub position: Position,
    /// The term of the entry before it.
    pub previous: Term,
    /// The checksum of the term's second entry, if it is known to have one.
    pub checksum: Option<u32>,
    /// Whether the first entry is known to be committed.
    pub is_committed: bool,
}

impl Fingerprint {
    /// Returns the entries on both sides of the term's beginning.
    fn entries(&self) -> [Position; 2] {
        [(self.previous, Index(self.position.1.0.saturating_sub(1))), self.position]
    }

    /// Returns whether two fingerprints of one term can come from the same leader.
    fn agrees_with(&self, other: &Fingerprint) -> bool {
        self.entries() == other.entries()
            && self.checksum.zip(other.checksum).is_none_or(|(ours, theirs)| ours == theirs)
    }
}

/// The fingerprints of the most recent terms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Fingerprints(BTreeMap<Term, Fingerprint>);

/// A text is not a list of fingerprints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid fingerprints")]
pub struct InvalidFingerprints;

/// Returns whether one log can have both entries: its terms never decrease.
fn is_ordered(one: Position, other: Position) -> bool {
    one.0 == other.0 || (one.1 != other.1 && (one.0 < other.0) == (one.1 < other.1))
}

impl Fingerprints {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records an entry of this member's own log. A committed one replaces whatever contradicts it,
    /// such as the entries that only the members removed by `force-new-cluster` had.
    pub fn record(&mut self, own: Fingerprint) {
        if own.is_committed {
            let fits = |entry: Position| own.entries().into_iter().all(|it| is_ordered(it, entry));
            self.0.retain(|&term, it| {
                if term == own.position.0 {
                    it.agrees_with(&own)
                } else {
                    it.entries().into_iter().all(fits)
                }
            });
        }
        self.add(own);
    }

    /// Adds the committed entries of a member with the same history. A snapshot does not have them.
    pub fn merge(&mut self, other: &Fingerprints) {
        other.0.values().filter(|it| it.is_committed).for_each(|&it| self.add(it));
    }

    fn add(&mut self, new: Fingerprint) {
        let known = self.0.entry(new.position.0).or_insert(new);
        if known.agrees_with(&new) {
            known.checksum = known.checksum.or(new.checksum);
            known.is_committed |= new.is_committed;
        } else if !known.is_committed {
            *known = new;
        }
        if self.0.len() > TERMS_MAX {
            self.0.pop_first();
        }
    }

    /// Returns whether the two belong to different histories. Each comes with the last entry that its
    /// member has applied.
    pub fn conflicts_with(&self, applied: Position, other: (&Fingerprints, Position)) -> bool {
        let has_two_leaders = self.0.iter().any(|(term, ours)| {
            let theirs = other.0.0.get(term);
            theirs.is_some_and(|it| !it.agrees_with(ours))
        });
        let is_contradicted = |ours| other.0.committed(other.1).any(|it| !is_ordered(ours, it));
        has_two_leaders || self.committed(applied).any(is_contradicted)
    }

    fn committed(&self, applied: Position) -> impl Iterator<Item = Position> {
        let known = self.0.values().filter(|it| it.is_committed).flat_map(Fingerprint::entries);
        known.chain([applied]).filter(|(_, index)| index.0 > 0)
    }
}

/// Formats each as `term:index:previous[:checksum]` in hexadecimal, with a `?` unless it is committed.
impl fmt::Display for Fingerprints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.values().enumerate().try_for_each(|(at, it)| {
            let ((term, index), separator) = (it.position, if at == 0 { "" } else { "," });
            let doubt = if it.is_committed { "" } else { "?" };
            let checksum = it.checksum.map_or_default(|checksum| format!(":{checksum:x}"));
            write!(f, "{separator}{:x}:{:x}:{:x}{checksum}{doubt}", term.0, index.0, it.previous.0)
        })
    }
}

impl FromStr for Fingerprints {
    type Err = InvalidFingerprints;

    fn from_str(text: &str) -> Result<Fingerprints, InvalidFingerprints> {
        let parse = |text: &str| {
            let numbers = text.strip_suffix('?').unwrap_or(text);
            let mut fields = numbers.splitn(4, ':').map(|it| u64::from_str_radix(it, 16).ok());
            let position = (Term(fields.next()??), Index(fields.next()??));
            let previous = Term(fields.next()??);
            let checksum = match fields.next() {
                Some(number) => Some(u32::try_from(number?).ok()?),
                None => None,
            };
            Some(Fingerprint { position, previous, checksum, is_committed: numbers == text })
        };
        let mut all = Fingerprints::default();
        for text in text.split_terminator(',') {
            all.add(parse(text).ok_or(InvalidFingerprints)?);
        }
        Ok(all)
    }
}

impl TryFrom<String> for Fingerprints {
    type Error = InvalidFingerprints;

    fn try_from(text: String) -> Result<Fingerprints, InvalidFingerprints> {
        text.parse()
    }
}

impl From<Fingerprints> for String {
    fn from(fingerprints: Fingerprints) -> String {
        fingerprints.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Fingerprints {
        text.parse().unwrap()
    }

    #[test]
    fn histories_conflict_if_no_log_can_have_the_entries_of_both() {
        for (ours, applied, theirs, their_applied, expected) in [
            ("2:2:1:a,3:7:2:b", (3, 9), "2:2:1:a", (2, 5), false),
            ("2:2:1:a,3:7:2:b", (3, 9), "", (0, 0), false),
            ("3:7:2:b", (3, 9), "3:7:2", (3, 7), false),
            ("3:7:2:b", (3, 9), "3:7:2:c", (3, 8), true),
            ("3:7:2:b?", (2, 5), "3:7:2:c", (3, 8), true),
            ("3:7:2:b", (3, 12), "3:9:2", (3, 9), true), // their term 3 has no write
            ("3:7:2:b", (3, 9), "4:20:2:c", (4, 40), true), // their log has no term 3
            ("3:7:2:b", (3, 40), "", (2, 8), true),
            ("3:7:2:b?", (2, 5), "", (2, 8), false), // term 3 has committed nothing
            ("", (3, 8), "", (2, 8), true),
        ] {
            let [applied, their_applied] =
                [applied, their_applied].map(|(term, index)| (Term(term), Index(index)));
            let (one, other) = (parse(ours), parse(theirs));
            assert_eq!(one.conflicts_with(applied, (&other, their_applied)), expected, "{ours}");
            assert_eq!(other.conflicts_with(their_applied, (&one, applied)), expected, "{ours}");
        }
    }

    #[test]
    fn own_committed_entries_prevail_and_only_committed_ones_spread() {
        let mut own = parse("2:2:1:a,3:9:2?");
        own.merge(&parse("3:9:2:b,4:c:3:c,5:f:4:d?"));
        assert_eq!(own.to_string(), "2:2:1:a,3:9:2:b,4:c:3:c");
        let (position, previous) = ((Term(4), Index(8)), Term(2));
        own.record(Fingerprint { position, previous, checksum: None, is_committed: true });
        assert_eq!(own.to_string(), "2:2:1:a,4:8:2");
    }

    #[test]
    fn the_text_is_checked_and_bounded() {
        for text in ["2", "2:3", "2:3:x", "2:3:1:4:5", "2:3:1:100000000", "2:3:a??", ",2:3:a"] {
            assert_eq!(text.parse::<Fingerprints>(), Err(InvalidFingerprints), "{text}");
        }
        let many: Vec<String> = (1..200).map(|term| format!("{term:x}:{term:x}:0")).collect();
        assert_eq!(parse(&many.join(",")).to_string(), many[many.len() - TERMS_MAX..].join(","));
    }
}
