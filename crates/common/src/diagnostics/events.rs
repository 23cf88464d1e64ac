//! Judges event counters: growth is a current problem, and an earlier count only advice.

use super::{Problem, Severity, names, uptime};
use crate::cluster::{ClusterState, MemberState};

/// How often an event occurred on a member.
pub struct Events<'a> {
    pub member: &'a MemberState,
    /// The count since the member started.
    pub total: f64,
    /// The count since the previous measurement.
    pub new: f64,
}

/// Returns the members on which a counter is nonzero. `only` filters by label.
pub fn events<'a>(
    state: &'a ClusterState,
    name: &str,
    only: Option<(&str, &str)>,
) -> Vec<Events<'a>> {
    let events = state.members.iter().filter_map(|member| {
        let value = |metrics: &crate::cluster::Metrics| match only {
            Some((label, value)) => metrics.labelled(name, label, value),
            None => metrics.value(name),
        };
        let total = value(&member.metrics).filter(|total| *total > 0.0)?;
        let new =
            member.changes.as_ref().and_then(|changes| value(&changes.metrics)).unwrap_or_default();
        Some(Events { member, total, new })
    });
    events.collect()
}

/// Describes events: `n1 rejects …` if they are ongoing, otherwise their count since startup.
pub fn describe(
    state: &ClusterState,
    check: &'static str,
    events: &[Events<'_>],
    now: impl Fn(&str) -> String,
    before: impl Fn(&str, &str) -> String,
) -> Option<Problem> {
    let new: Vec<&MemberState> =
        events.iter().filter(|events| events.new > 0.0).map(|events| events.member).collect();
    if !new.is_empty() {
        return Some(Problem::new(Severity::Warning, check, now(&names(&new))));
    }
    let worst = events.iter().max_by(|a, b| a.total.total_cmp(&b.total))?;
    let message = before(&worst.member.label(), &format!("{:.0}", worst.total));
    let problem = Problem::new(Severity::Advice, check, message);
    let hours = uptime(state, worst.member).map(|seconds| seconds / 3600.0);
    Some(problem.because(match hours {
        Some(hours) if hours >= 48.0 => {
            format!("Counted since its startup {:.0} days ago; not happening now", hours / 24.0)
        }
        Some(hours) if hours >= 2.0 => {
            format!("Counted since its startup {hours:.0} hours ago; not happening now")
        }
        _ => "Counted since its startup; not happening now".to_owned(),
    }))
}

/// Returns the members on which the events are ongoing or, if there are none, have occurred.
pub fn affected_members<'a>(events: &[Events<'a>]) -> Vec<&'a MemberState> {
    let is_ongoing = events.iter().any(|events| events.new > 0.0);
    let affected = events.iter().filter(|events| !is_ongoing || events.new > 0.0);
    affected.map(|events| events.member).collect()
}

/// Appends a sentence to the explanation that [`describe`] may have given a problem.
pub fn explained(problem: Problem, sentence: &str) -> Problem {
    let explanation = match problem.explanation.as_str() {
        "" => sentence.to_owned(),
        since => format!("{since}. {sentence}"),
    };
    problem.because(explanation)
}
