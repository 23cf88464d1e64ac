//! Ranks the members from which a cluster without a quorum can be recovered.
//!
//! A recovery keeps the survivor's whole log. As in an election, the log whose last entry has the highest
//! term, and then the highest index, has every committed entry that the others have.

use std::cmp::Reverse;

use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

/// Returns the term and the index of a member's last log entry, if it reports them.
fn last_entry(member: &MemberState) -> Option<(u64, u64)> {
    let term = member.metrics.value(metric_names::LAST_LOG_TERM)?;
    let index = member.metrics.value(metric_names::LAST_LOG_INDEX)?;
    Some((term as u64, index as u64))
}

/// Returns a sentence to append to another, which lists the responding members from best to worst.
/// Empty if none of them reports its last entry.
pub(super) fn ranking(state: &ClusterState) -> String {
    let is_corrupt = |member: &MemberState| {
        state.alarms.iter().any(|alarm| alarm.member == member.id && alarm.kind == "CORRUPT")
    };
    let mut survivors: Vec<&MemberState> =
        state.members.iter().filter(|member| member.is_up() && !is_corrupt(member)).collect();
    survivors.sort_by_key(|member| Reverse(last_entry(member)));
    if survivors.first().and_then(|best| last_entry(best)).is_none() {
        return String::new();
    }
    let described = survivors.iter().map(|member| match last_entry(member) {
        Some((term, index)) => format!("{} has term {term} and index {index}", member.label()),
        None => format!("{} does not report its entry", member.label()),
    });
    let described: Vec<String> = described.collect();
    format!(". The best survivor is the one with the latest log entry: {}", described.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::{Alarm, Metrics},
        diagnostics::tests::{IDS, cluster},
    };

    #[test]
    fn the_term_counts_before_the_index() {
        let mut state = cluster(&[]);
        assert_eq!(ranking(&state), "");
        for (at, term, index) in [(1, 2, 90), (2, 3, 80)] {
            let text = format!("callboard_last_log_term {term}\ncallboard_last_log_index {index}");
            state.members[at].metrics = Metrics::parse(&text);
        }
        let others = "n2 has term 2 and index 90, n1 does not report its entry";
        assert!(ranking(&state).ends_with(&format!(": n3 has term 3 and index 80, {others}")));
        state.alarms.push(Alarm { member: IDS[2], kind: "CORRUPT".to_owned() });
        assert!(ranking(&state).ends_with(&format!(": {others}")));
    }
}
