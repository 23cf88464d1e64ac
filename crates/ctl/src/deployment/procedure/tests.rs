//! Conversations with the procedure, as tables of events and the steps that must follow them.

use bytes::Bytes;
use callboard_common::{
    activity::Unavailable,
    named_watchers::{AbsenceKind, LockState, NamedWatcher, Verdict},
};

use super::*;

const WAIT: &str = "report on 5 after 4";
const ALL: Policy = Policy {
    applied_by: AppliedBy::All,
    timeout: Duration::from_secs(30),
    reverts: true,
    bake: Duration::ZERO,
};
const REVERT: &str = "end(revert)";

/// The second at which an event arrives, and the texts that the step after it must contain, separated
/// by `|`. A signal precedes the event if the texts begin with `signal|`.
type Row = (u64, Event, &'static str);
/// Rows whose events are the texts of reports.
type Reports<'a> = &'a [(u64, &'a str, &'static str)];

/// Parses words such as `web=pending,closed:3`. `-n2` is a member that does not respond, and `?n2` one
/// whose watchers are also unknown.
fn parse(text: &str) -> Report {
    let mut report = Report { revision: 9, ..Report::default() };
    for word in text.split_whitespace() {
        let named = &mut report.named;
        let Some((name, facts)) = word.split_once('=') else {
            let (member, error) = (word[1..].to_owned(), "no response".to_owned());
            let unknown = word.starts_with('?').then(|| member.clone());
            named.unknown_members.extend(unknown);
            report.unavailable.push(Unavailable::new(member, error));
            continue;
        };
        let mut watcher = NamedWatcher { name: name.to_owned(), ..NamedWatcher::default() };
        facts.split(',').for_each(|fact| add_fact(&mut watcher, fact));
        if facts.starts_with("stopped") {
            named.stopped.push(watcher);
            continue;
        }
        match watcher.state {
            Verdict::Applied => named.applied += 1,
            Verdict::Pending => named.pending += 1,
            Verdict::Rejected => named.rejected += 1,
        }
        named.watchers.push(watcher);
    }
    report
}

fn add_fact(watcher: &mut NamedWatcher, fact: &str) {
    let (fact, seconds) = fact.split_once(':').unwrap_or((fact, ""));
    match fact {
        "applied" => watcher.state = Verdict::Applied,
        "rejected" => watcher.state = Verdict::Rejected,
        "vanished" => watcher.had_applied = true,
        "closed" => watcher.absence = Some(AbsenceKind::Closed),
        "paused" => watcher.absence = Some(AbsenceKind::BetweenPolls),
        "hidden" => watcher.absence = Some(AbsenceKind::MemberUnavailable),
        "killed" => return watcher.killed_seconds = seconds.parse().ok(),
        "busy" => watcher.is_busy = true,
        "flapped" => watcher.failed_checks = 1,
        "holding" => watcher.lock = Some(LockState::Holding),
        "waiting" => watcher.lock = Some(LockState::Waiting),
        other => assert!(["pending", "stopped"].contains(&other), "{other}"),
    }
    watcher.absent_seconds = watcher.absent_seconds.or(seconds.parse().ok());
}

fn report(text: &str) -> Event {
    Event::Reported(Ok(parse(text)))
}

fn outage() -> CommandError {
    CommandError { kind: Some(FailureKind::Outage), ..CommandError::failure("no response") }
}

/// A change to a key that was last written in `mod_revision`, planned at `revision`.
fn change(revision: i64, mod_revision: i64) -> Plan {
    let changed = vec![(Bytes::from_static(b"/a"), mod_revision)];
    let kind = PlanKind::Atomic;
    Plan { kind, began: revision, revision, changed, has_trials: true, ..Plan::default() }
}

fn planned(plan: Plan) -> Event {
    Event::Planned(Ok(plan))
}

fn trial(state: TrialState) -> Event {
    let (state, successor) = (state.into(), "bob".to_owned());
    Event::Trial(Ok(TrialResponse {
        state,
        revision: 5,
        end_revision: 6,
        successor,
        ..<_>::default()
    }))
}

/// The keys have the change, since this revision.
fn changed_at(newest: i64) -> Event {
    let (written_at, has_change) = (Some(newest), true);
    Event::Inspected(Ok(Inspection {
        revision: 9,
        newest,
        written_at,
        has_change,
        ..<_>::default()
    }))
}

fn survey(text: &str) -> Event {
    Event::Surveyed(Ok(Some(parse(text))))
}

/// The rows until the write is ordered.
fn until_write(step: &'static str) -> Vec<Row> {
    vec![
        (0, survey("a=applied"), "plan|!rewrites"),
        (0, planned(change(4, 2)), "review"),
        (0, Event::Reviewed(Ok(false)), step),
    ]
}

/// The same until the wait for revision 5 begins.
fn until_wait() -> Vec<Row> {
    let mut rows = until_write("open");
    rows.extend([(0, trial(TrialState::Open), "announce 5"), (0, Event::Announced, WAIT)]);
    rows
}

fn describe(step: Step) -> String {
    match step {
        Step::Report(ReportQuery { revision, changed_after, .. }) => {
            let after = changed_after.map_or_default(|after| format!(" after {after}"));
            format!("report on {revision}{after}")
        }
        Step::Plan { rewrites } => (if rewrites { "plan|rewrites" } else { "plan" }).to_owned(),
        Step::Open { is_final } => (if is_final { "open|final" } else { "open" }).to_owned(),
        Step::Announce(revision) => format!("announce {revision}"),
        Step::Finish(Ok(())) => "success".to_owned(),
        Step::Finish(Err(error)) => {
            format!("failure|{}", error.explanation.unwrap_or(error.message))
        }
        step => format!("{step:?}").to_lowercase(),
    }
}

/// Plays the rows. The first text of each is the whole name of the step. The others are parts of its
/// details or of the notes or, after `!`, must not be.
#[track_caller]
fn check(case: &str, policy: Policy, first: Vec<Row>, rest: impl IntoIterator<Item = Row>) {
    let (mut procedure, _) = Procedure::start(policy);
    for (index, (second, event, expected)) in first.into_iter().chain(rest).enumerate() {
        let now = Duration::from_secs(second);
        let after_signal = expected.strip_prefix("signal|").inspect(|_| procedure.cancel(now));
        let mut expected = after_signal.unwrap_or(expected).split('|');
        let step = describe(procedure.next(now, event));
        let actual = format!("{step}|{}", procedure.take_notes().join("\n"));
        let is_expected = actual.split('|').next() == expected.next()
            && expected.all(|text| match text.strip_prefix('!') {
                Some(text) => !actual.contains(text),
                None => actual.contains(text),
            });
        assert!(is_expected, "{case}, row {index}: {actual}");
    }
}

#[track_caller]
fn check_reports(policy: Policy, cases: &[(&str, Reports)]) {
    for (case, reports) in cases {
        let rows = reports.iter().map(|&(at, text, step)| (at, report(text), step));
        check(case, policy, until_wait(), rows);
    }
}

#[test]
fn all_waits_for_those_that_have_not_left() {
    let both = "a=applied b=applied";
    let closed = |seconds: u64| format!("a=applied b=pending,closed:{seconds}");
    check_reports(
        ALL,
        &[
            ("busy", &[(1, "a=applied b=pending", WAIT), (20, both, "inspect")]),
            (
                "between polls",
                &[
                    (
                        1,
                        "a=applied b=pending,paused:20",
                        "report on 5 after 4|waiting for b to return",
                    ),
                    (99, "a=applied b=pending,paused:118", WAIT),
                    (100, "a=applied b=pending", WAIT),
                    (101, both, "inspect"),
                ],
            ),
            (
                "never polls again",
                &[(1, "a=applied b=pending,paused:170", WAIT), (12, "a=applied", "inspect")],
            ),
            (
                "on a frozen member",
                &[
                    (2, "a=applied b=pending,hidden:2 -n2", WAIT),
                    (60, "a=applied b=pending,hidden:60 -n2", WAIT),
                    (61, "a=applied b=rejected -n2", REVERT),
                ],
            ),
            ("none on the frozen member", &[(2, "a=applied -n2", "inspect")]),
            (
                "unknown watchers",
                &[
                    (2, "a=applied ?n2", WAIT),
                    (50, "a=applied ?n2", WAIT),
                    (51, "a=applied", "inspect"),
                ],
            ),
            ("stopped", &[(1, "a=applied b=stopped", WAIT), (11, "a=applied", "inspect")]),
            ("needs one", &[(1, "a=stopped b=stopped", WAIT), (11, "c=applied", "inspect")]),
            (
                "dies on the change",
                &[(2, &closed(1), WAIT), (33, &closed(32), WAIT), (34, &closed(33), REVERT)],
            ),
            (
                "its host dies while it waits",
                &[
                    (20, "a=applied b=waiting,paused:10", WAIT),
                    (189, "a=applied b=waiting,paused:179", WAIT),
                    (190, "a=applied", "inspect"),
                ],
            ),
            ("dies after it", &[(2, "a=applied b=vanished,closed:1", "inspect")]),
            ("gone for long", &[(1, &closed(61), "inspect")]),
            ("gone just before", &[(7, &closed(9), WAIT), (8, &closed(10), "inspect")]),
            ("newcomer", &[(1, "a=pending", WAIT), (2, "a=applied b=pending", "inspect")]),
            (
                "replacement",
                &[
                    (1, "a=pending b=pending", WAIT),
                    (2, "a=applied b=stopped c=pending", WAIT),
                    (13, "a=applied b=stopped c=pending", WAIT),
                    (14, "a=applied b=stopped c=applied", "inspect"),
                ],
            ),
        ],
    );
}

#[test]
fn the_timeout_counts_the_time_without_progress() {
    let second = "a=applied b=holding c=waiting";
    let rows = [
        (
            1,
            report("a=holding b=waiting c=waiting"),
            "report on 5 after 4|0 of 3 applied; a has the rolling lock; b, c wait",
        ),
        (25, report(second), "report on 5 after 4|1 of 3 applied; b has"),
        (54, report(second), "report on 5 after 4|!lock"),
        (55, report(second), WAIT),
        (56, report(second), REVERT),
        (56, trial(TrialState::Reverted), "failure|timed out|c waits for it|reverted: revision 6"),
    ];
    check("stuck", ALL, until_wait(), rows);
}

#[test]
fn a_failure_during_the_bake_reverts_the_change() {
    let baking = (1, "a=applied b=applied", "report on 5 after 4|baking for 1m");
    check_reports(
        Policy { bake: Duration::from_mins(1), ..ALL },
        &[
            ("healthy", &[baking, (61, baking.1, WAIT), (62, baking.1, "inspect")]),
            ("unhealthy", &[baking, (50, "a=applied b=rejected", REVERT)]),
            (
                "killed",
                &[
                    baking,
                    (50, "a=applied b=vanished,closed:1", WAIT),
                    (59, "a=applied b=vanished,closed:10", REVERT),
                ],
            ),
            ("restarted", &[baking, (50, "a=applied b=applied,killed:3", REVERT)]),
            (
                "stopped",
                &[
                    baking,
                    (40, "a=applied b=stopped", WAIT),
                    (61, "a=applied b=stopped", WAIT),
                    (62, "a=applied b=stopped", "inspect"),
                ],
            ),
            ("briefly unhealthy", &[baking, (50, "a=applied b=applied,flapped", REVERT)]),
            (
                "never ready again",
                &[
                    baking,
                    (50, "a=applied b=stopped", WAIT),
                    (61, "a=applied b=pending", WAIT),
                    (62, "a=applied b=pending", WAIT),
                    (70, "a=applied b=rejected", REVERT),
                ],
            ),
            (
                "trying a later change",
                &[
                    baking,
                    (60, "a=applied b=applied,busy", WAIT),
                    (61, "a=applied b=applied,busy", WAIT),
                    (62, "a=applied b=applied,busy", WAIT),
                    (63, "a=applied,busy b=applied", "inspect"),
                ],
            ),
        ],
    );
}

#[test]
fn the_cluster_says_how_the_trial_has_ended() {
    let confirmed = || [(1, report("a=applied"), "inspect"), (1, changed_at(5), "end(accept)")];
    let lost = |at, step| (at, Event::Trial(Err(outage())), step);
    let cases: [(&str, Vec<Row>); 6] = [
        (
            "accepted",
            vec![lost(3, "end(accept)"), (4, trial(TrialState::Accepted), "success|applied by 1")],
        ),
        ("too late", vec![(1, trial(TrialState::Expired), "failure|had lost contact")]),
        ("replaced", vec![(1, trial(TrialState::Replaced), "failure|6 by bob\ndo not retry")]),
        ("overwritten", vec![(1, trial(TrialState::Overwritten), "failure|not reverted|repeat")]),
        ("unknown", vec![lost(31, "failure|unless it has received the acceptance")]),
        (
            "canceled",
            vec![lost(2, "signal|end(revert)"), (3, trial(TrialState::Accepted), "success")],
        ),
    ];
    for (case, rows) in cases {
        check(case, ALL, until_wait(), confirmed().into_iter().chain(rows));
    }
    let rows =
        [(1, report("a=applied"), "signal|end(revert)"), lost(7, "failure|15s after|!unless")];
    check("canceled in an outage", ALL, until_wait(), rows);
}

#[test]
fn a_job_never_writes_over_a_newer_one() {
    let refused = || (0, trial(TrialState::Unknown), "plan");
    let cases: [(&str, Vec<Row>); 4] = [
        (
            "written",
            vec![
                refused(),
                (0, planned(change(6, 6)), "failure|/a was modified|nothing was written"),
            ],
        ),
        (
            "reverted",
            vec![refused(), (0, planned(Plan { reverts: vec![6], ..change(6, 6) }), "review")],
        ),
        (
            "on trial",
            vec![
                refused(),
                (
                    0,
                    planned(Plan { replaced: vec![6], ..change(6, 2) }),
                    "failure|overtaken|not retry",
                ),
            ],
        ),
        (
            "lost",
            vec![
                (5, Event::Trial(Err(outage())), "open"),
                (6, trial(TrialState::Open), "announce 5"),
            ],
        ),
    ];
    for (case, rows) in cases {
        check(case, ALL, until_write("open"), rows);
    }
}

#[test]
fn only_a_change_that_may_be_reverted_or_replaces_one_needs_a_trial() {
    let plain = Policy { reverts: false, ..ALL };
    let old = || planned(Plan { has_trials: false, ..change(4, 2) });
    let replacing = || planned(Plan { kind: PlanKind::Nothing, replaced: vec![3], ..change(4, 3) });
    let start = || vec![(0, survey("a=rejected"), "plan|rewrites")];
    let reviewed = |step| (0, Event::Reviewed(Ok(false)), step);
    check("old", ALL, start(), [(0, old(), "failure|cluster-version raise|nothing was written")]);
    check("plain", plain, start(), [(0, old(), "review|values are rejected"), reviewed("write")]);
    check(
        "replacing",
        ALL,
        start(),
        [(0, replacing(), "review|!rejected"), reviewed("open|!final")],
    );
    check("final", plain, start(), [(0, replacing(), "review"), reviewed("open|final")]);
}

#[test]
fn a_plain_write_without_a_response_is_traced() {
    let lost = || (5, Event::Written(Err(outage())), "inspect");
    let refused = || (5, Event::Written(Err(CommandError::failure("refused"))), "inspect");
    let untouched = || Event::Inspected(Ok(Inspection { is_untouched: true, ..<_>::default() }));
    let cases: [(&str, Vec<Row>); 4] = [
        ("applied", vec![lost(), (5, changed_at(5), "announce 5"), (5, Event::Announced, WAIT)]),
        (
            "applied late",
            vec![lost(), (5, untouched(), "write"), refused(), (6, changed_at(5), "announce 5")],
        ),
        ("unknown", vec![lost(), (30, Event::Inspected(Err(outage())), "failure|no response")]),
        ("invalid", vec![refused(), (5, untouched(), "failure|refused")]),
    ];
    for (case, rows) in cases {
        check(case, Policy { reverts: false, ..ALL }, until_write("write"), rows);
    }
}

#[test]
fn a_job_whose_first_read_was_late_fails_if_its_keys_have_changed_since_its_start() {
    let late = |mod_revision| Plan { started: Some(4), ..change(9, mod_revision) };
    let deleted = Plan { later_changes: vec![("/a".into(), 5)], ..late(0) };
    let failure = "failure|/a was modified|nothing was written";
    for (plan, step) in [(late(4), "review"), (late(5), failure), (deleted, failure)] {
        check("late", ALL, vec![(9, survey("a=applied"), "plan")], [(9, planned(plan), step)]);
    }
}

#[test]
fn a_job_reverts_once_a_key_has_another_value_and_names_the_released_keys() {
    let (mut procedure, _) = Procedure::start(ALL);
    for (_, event, _) in until_wait() {
        procedure.next(Duration::ZERO, event);
    }
    let released = |state: TrialState| TrialResponse {
        state: state.into(),
        released_keys: vec!["/a".into(), "/b".into()],
        released_count: 2,
        is_overwritten: true,
        ..TrialResponse::default()
    };
    procedure.renewed(released(TrialState::Open));
    assert_eq!(describe(procedure.next(Duration::ZERO, report("a=pending"))), REVERT);
    let end = Event::Trial(Ok(released(TrialState::Reverted)));
    let failure = describe(procedure.next(Duration::ZERO, end));
    assert!(
        failure.contains("not reverted: /a, /b") && failure.contains("other keys"),
        "{failure}"
    );
}
