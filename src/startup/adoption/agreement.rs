//! Decides whether the data of members that are being adopted agrees.

use std::collections::BTreeSet;

use crate::{
    types::MemberId,
    wire::adoption::{AdoptionReport, Comparison, DataSummary, Verdict},
};

/// Judges the attempt of the member `own` to catch up with `other`. `caught_up` summarizes the
/// result, unless the missing changes were unavailable.
pub fn compare(
    own: &AdoptionReport,
    other: &AdoptionReport,
    caught_up: Option<&DataSummary>,
) -> Comparison {
    let (ours, theirs) = (own.data, other.data);
    // Otherwise, this member may have applied entries that the other's log has overwritten.
    let is_prefix = ours.index <= theirs.index
        && (own.log.end.0 == other.log.end.0 || own.log.committed >= ours.index);
    let is_comparable = is_prefix && !ours.has_v2_data && !theirs.has_v2_data;
    // Catching up replaces the users and roles, so they can be compared only if they have not changed.
    let has_other_accounts =
        ours.accounts.0 == theirs.accounts.0 && ours.accounts != theirs.accounts;
    let verdict = match caught_up {
        _ if is_comparable && has_other_accounts => Verdict::Different,
        Some(result) if result.keys_hash == theirs.keys_hash => Verdict::Same,
        Some(_) if is_comparable => Verdict::Different,
        None if is_comparable && ours.revision > theirs.revision => Verdict::Different,
        _ => Verdict::Unknown,
    };
    Comparison { member: other.log.member, digest: theirs.digest, verdict }
}

/// Returns what `member` has found about the data of `other`, or `None` if it has not compared it.
pub fn verdict(member: &AdoptionReport, other: &AdoptionReport) -> Option<Verdict> {
    if member.log.member == other.log.member {
        return Some(Verdict::Same);
    }
    let (ours, theirs) = (member.data, other.data);
    if (member.log.end, ours.index) == (other.log.end, theirs.index) {
        let is_same = ours.keys_hash == theirs.keys_hash;
        return Some(if is_same { Verdict::Same } else { Verdict::Different });
    }
    recorded(member, other).map(|comparison| comparison.verdict)
}

fn recorded<'a>(member: &'a AdoptionReport, other: &AdoptionReport) -> Option<&'a Comparison> {
    let key = (other.log.member, other.data.digest);
    member.comparisons.iter().find(|it| (it.member, it.digest) == key)
}

/// Returns whether the member `own` should catch up with `other`, and has not tried yet.
pub(super) fn should_catch_up(own: &AdoptionReport, other: &AdoptionReport) -> bool {
    own.log.end <= other.log.end
        && (own.data.digest != other.data.digest || verdict(own, other).is_none())
        && recorded(own, other).is_none()
}

/// Returns the members whose data is known to differ from that of `member`.
pub fn dissenters(member: &AdoptionReport, reports: &[&AdoptionReport]) -> BTreeSet<MemberId> {
    let differs = |other: &&&AdoptionReport| {
        [verdict(other, member), verdict(member, other)].contains(&Some(Verdict::Different))
    };
    reports.iter().filter(differs).map(|other| other.log.member).collect()
}

/// Returns whether `member` counts toward the quorum that chooses the data of `candidate`, or `None`
/// if it has not compared it yet. Once any member disagrees, only those that agree count.
pub(super) fn vouches_for(
    member: &AdoptionReport,
    candidate: &AdoptionReport,
    reports: &[&AdoptionReport],
) -> Option<bool> {
    verdict(member, candidate).map(|verdict| match verdict {
        Verdict::Same => true,
        Verdict::Different => false,
        Verdict::Unknown => dissenters(candidate, reports).is_empty(),
    })
}
