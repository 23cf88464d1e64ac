//! Conversations with the procedure, as tables of events and the steps that must follow them.

use bytes::Bytes;
use callboard_common::{
    activity::Unavailable,
    named_watchers::{LockState, NamedWatchers, OutdatedMember, Verdict},
};

use super::*;

const SURVEY: &str = "report";
const WAIT: &str = "report on 5 after 4";
const FOLLOW: &str = "report on 9";
const ALL: Policy =
    Policy { applied_by: AppliedBy::All, timeout: Duration::from_secs(30), reverts: true };
const TWO: Policy = Policy { applied_by: AppliedBy::Count(2), ..ALL };

/// The second at which an event arrives, and the texts that the step after it must contain, separated
/// by `|`. A signal precedes the event if the texts begin with `signal|`.
type Row = (u64, Event, &'static str);
/// Rows whose events are the texts of reports.
type Reports<'a> = &'a [(u64, &'a str, &'static str)];

/// Parses words such as `web=pending,absent:3`. `-n2` is a member that does not respond.
fn report(text: &str) -> Event {
    let named = NamedWatchers { outdated: Some(Vec::new()), ..NamedWatchers::default() };
    let mut report = Report { revision: 9, named, unavailable: Vec::new() };
    for word in text.split_whitespace() {
        let named = &mut report.named;
        let Some((name, facts)) = word.split_once('=') else {
            let (member, error) = (word[1..].to_owned(), "no response".to_owned());
            report.unavailable.push(Unavailable { member, error });
            continue;
        };
        let mut watcher = NamedWatcher { name: name.to_owned(), ..NamedWatcher::default() };
        for fact in facts.split(',') {
            match fact.split_once(':').unwrap_or((fact, "")) {
                ("applied", _) => watcher.state = Verdict::Applied,
                ("rejected", _) => watcher.state = Verdict::Rejected,
                ("vanished", _) => watcher.had_applied = true,
                ("absent", seconds) => watcher.absent_seconds = seconds.parse().ok(),
                ("pause", seconds) => watcher.pause_seconds = seconds.parse().ok(),
                ("holding", _) => watcher.lock = Some(LockState::Holding),
                ("waiting", _) => watcher.lock = Some(LockState::Waiting),
                ("edited", _) => watcher.pending_reason = Some("edited".to_owned()),
                ("uptime", seconds) => named.restarted_seconds = seconds.parse().ok(),
                ("old", before) => {
                    let (member, before) = ("n3".to_owned(), before.to_owned());
                    named.outdated = Some(vec![OutdatedMember { member, before }]);
                }
                (other, _) => assert!(["pending", "stopped"].contains(&other), "{other}"),
            }
        }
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
    Event::Reported(Ok(report))
}

fn outage() -> CommandError {
    CommandError { kind: Some(FailureKind::Outage), ..CommandError::failure("no response") }
}

fn plan(kind: PlanKind, newest: i64) -> Event {
    Event::Planned(Ok(Plan { kind, revision: 4, newest }))
}

/// The keys have the change, since this revision.
fn changed_at(revision: i64) -> Event {
    let (newest, newest_changed, written_at) = (revision, revision, Some(revision));
    let keys = Inspection { revision: 9, newest, newest_changed, written_at, ..<_>::default() };
    Event::Inspected(Ok(keys))
}

fn overwritten() -> Event {
    let overwritten = vec![Bytes::from_static(b"/a")];
    let differing = overwritten.clone();
    Event::Inspected(Ok(Inspection {
        revision: 9,
        newest: 6,
        differing,
        overwritten,
        ..<_>::default()
    }))
}

/// The keys have the change, and a later one has written another key of the file.
fn built_on() -> Event {
    let Event::Inspected(Ok(keys)) = changed_at(5) else { unreachable!() };
    let differing = vec![Bytes::from_static(b"/b")];
    Event::Inspected(Ok(Inspection { newest: 6, differing, ..keys }))
}

/// The keys have their previous values.
fn previous(is_untouched: bool) -> Event {
    let Event::Inspected(Ok(keys)) = overwritten() else { unreachable!() };
    Event::Inspected(Ok(Inspection { is_untouched, is_restored: true, ..keys }))
}

/// The rows from the last survey until the write is ordered.
fn until_write(at: u64, survey: &str) -> Vec<Row> {
    vec![
        (at, report(survey), "plan"),
        (at, plan(PlanKind::Atomic, 4), "review"),
        (at, Event::Reviewed(Ok(false)), "write"),
    ]
}

/// The same until the wait for revision 5 begins.
fn until_wait(at: u64, survey: &str) -> Vec<Row> {
    let mut rows = until_write(at, survey);
    rows.extend([(at, Event::Written(Ok(5..=5)), "announce 5"), (at, Event::Announced, WAIT)]);
    rows
}

fn describe(step: Step) -> String {
    match step {
        Step::Report(ReportQuery { revision, changed_after, .. }) => {
            let revision = revision.map(|revision| format!(" on {revision}")).unwrap_or_default();
            let after = changed_after.map(|after| format!(" after {after}")).unwrap_or_default();
            format!("report{revision}{after}")
        }
        Step::Plan { rewrites } => (if rewrites { "plan|rewrites" } else { "plan" }).to_owned(),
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
    let (mut procedure, step) = Procedure::start(policy);
    assert_eq!(describe(step), SURVEY);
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

#[test]
fn all_waits_for_those_that_were_there_and_have_not_left() {
    let both = "a=applied b=applied";
    let cases: [(&str, &str, Reports); 17] = [
        (
            "in its usual pause",
            "a=applied b=applied,absent:15,pause:29",
            &[(13, "a=applied b=pending,absent:28,pause:29", WAIT), (15, both, "inspect")],
        ),
        (
            "does not return from its pause",
            "a=applied b=applied,absent:15,pause:29",
            &[
                (23, "a=applied b=pending,absent:38,pause:29", WAIT),
                (24, "a=applied b=pending,absent:39,pause:29", "inspect"),
            ],
        ),
        (
            "its member fails, and another remembers a visit",
            both,
            &[(4, "a=applied b=pending,absent:60 -n2", WAIT)],
        ),
        (
            "its member fails after its restart",
            both,
            &[(4, "a=applied b=stopped,absent:60 -n2", WAIT)],
        ),
        (
            "stopped while a member is down",
            both,
            &[
                (3, "a=applied b=pending -n2", WAIT),
                (5, "a=applied b=stopped,absent:1 -n2", WAIT),
                (15, "a=applied b=stopped,absent:11 -n2", "inspect"),
            ],
        ),
        ("busy", both, &[(1, "a=applied b=pending", WAIT), (20, both, "inspect")]),
        ("stopped", both, &[(1, "a=applied b=stopped", WAIT), (11, "a=applied", "inspect")]),
        ("needs one", both, &[(1, "a=stopped b=stopped", WAIT), (11, "c=applied", "inspect")]),
        ("dies on the change", both, &[(25, "a=applied b=pending,absent:24", WAIT)]),
        ("dies after it", both, &[(2, "a=applied b=vanished,absent:1", "inspect")]),
        ("moves", both, &[(15, "a=applied -n2", WAIT), (16, "a=applied b=applied -n2", "inspect")]),
        (
            "gone for long",
            "a=applied b=vanished,absent:60",
            &[(1, "a=applied b=pending,absent:61", "inspect")],
        ),
        (
            "gone just before",
            "a=applied b=vanished,absent:2",
            &[
                (7, "a=applied b=pending,absent:9", WAIT),
                (8, "a=applied b=pending,absent:10", "inspect"),
            ],
        ),
        ("newcomer", "a=applied", &[(1, "a=pending", WAIT), (2, "a=applied b=pending", "inspect")]),
        (
            "replacement",
            both,
            &[
                (1, "a=pending b=pending", WAIT),
                (2, "a=applied b=stopped c=pending", WAIT),
                (3, "a=applied b=stopped c=applied", "inspect"),
            ],
        ),
        (
            "hidden at the write",
            "a=applied -n2",
            &[
                (1, "a=applied -n2", WAIT),
                (15, "a=applied -n2", WAIT),
                (17, "a=applied b=pending -n2", WAIT),
                (18, "a=applied b=applied -n2", "inspect"),
            ],
        ),
        (
            "member has just restarted",
            "a=applied,uptime:0",
            &[(1, "a=applied,uptime:1", WAIT), (4, "a=applied,uptime:4", "inspect")],
        ),
    ];
    for (case, survey, reports) in cases {
        let rows = reports.iter().map(|&(at, text, step)| (at, report(text), step));
        check(case, Policy { reverts: false, ..ALL }, until_wait(0, survey), rows);
    }
}

#[test]
fn the_verdict_says_who_is_missing() {
    let policy = Policy { reverts: false, ..TWO };
    let cases: [(&str, Vec<Row>); 6] = [
        (
            "enough",
            vec![
                (1, report("a=applied b=applied c=pending d=vanished,absent:1"), "inspect"),
                (1, changed_at(5), "success|applied by 2 watchers|still pending: c|!c, d"),
            ],
        ),
        (
            "replaced",
            vec![
                (30, report("a=pending b=vanished,absent:9 c=applied"), WAIT),
                (
                    31,
                    report("a=pending,old:0.8.0 c=applied"),
                    "failure|a: pending|n3 runs a release before 0.8.0",
                ),
            ],
        ),
        (
            "advancing",
            vec![
                (
                    1,
                    report("a=holding b=waiting c=waiting"),
                    "report on 5 after 4|0 of 2 applied; a has the rolling lock; b, c wait for it",
                ),
                (
                    20,
                    report("a=applied b=holding c=waiting"),
                    "report on 5 after 4|1 of 2 applied; b has",
                ),
                (30, report("a=applied b=holding c=waiting"), "report on 5 after 4|!lock"),
                (
                    31,
                    report("a=applied b=holding c=waiting"),
                    "failure|c waits for it|raise --timeout",
                ),
            ],
        ),
        (
            "stuck",
            vec![
                (1, report("a=pending b=pending"), WAIT),
                (2, report("a=applied b=edited"), WAIT),
                (30, report("a=applied b=edited"), WAIT),
                (
                    31,
                    report("a=applied b=edited"),
                    "failure|b: pending: edited|!raise|nevertheless",
                ),
            ],
        ),
        (
            "failed reads",
            vec![
                (10, Event::Reported(Err(outage())), WAIT),
                (11, report("a=applied b=applied -n2"), "inspect"),
                (20, Event::Inspected(Err(outage())), "inspect"),
                (21, changed_at(5), "success|no complete report from n2"),
            ],
        ),
        (
            "written again",
            vec![
                (1, report("a=applied b=applied"), "inspect"),
                (1, changed_at(7), "report on 7 after 4"),
                (2, report("a=applied b=applied"), "inspect"),
                (2, overwritten(), "failure|/a was modified|may have applied that change"),
            ],
        ),
    ];
    for (case, rows) in cases {
        check(case, policy, until_wait(0, "a=applied b=applied"), rows);
    }
}

#[test]
fn a_write_waits_briefly_for_an_undecided_change() {
    let cases: [(&str, Reports); 6] = [
        ("decided", &[(0, "a=pending", "report|waiting for a"), (3, "a=applied", "plan")]),
        (
            "silent",
            &[(0, "a=pending", SURVEY), (9, "a=pending", SURVEY), (10, "a=pending", "plan")],
        ),
        (
            "rolling",
            &[
                (0, "a=holding b=waiting", SURVEY),
                (8, "a=applied b=holding", SURVEY),
                (17, "a=applied b=holding", SURVEY),
                (18, "a=applied b=holding", "plan"),
            ],
        ),
        (
            "reverted",
            &[
                (0, "a=rejected", SURVEY),
                (1, "a=pending", SURVEY),
                (3, "a=applied", "plan|!rewrites"),
            ],
        ),
        ("no job", &[(0, "a=edited b=pending,absent:11 c=vanished,absent:1", "plan")]),
        ("hidden", &[(0, "a=applied -n2", SURVEY), (10, "a=applied -n2", "plan")]),
    ];
    for (case, reports) in cases {
        let rows = reports.iter().map(|&(at, text, step)| (at, report(text), step));
        check(case, ALL, Vec::new(), rows);
    }
    let rows = [(0, report("a=applied"), "plan"), (0, plan(PlanKind::Atomic, 10), SURVEY)];
    check("another job has just written", ALL, Vec::new(), rows);
    let rows = [(0, report("a=applied"), "plan"), (5, Event::Planned(Err(outage())), SURVEY)];
    check("outage", ALL, Vec::new(), rows);
    let mut rows = until_write(0, "a=applied");
    rows[2] = (5, Event::Reviewed(Err(outage())), SURVEY);
    check("outage during the review", ALL, rows, []);
}

#[test]
fn rejected_previous_values_are_no_recovery() {
    let rows = [
        (0, report("a=rejected"), SURVEY),
        (2, report("a=rejected"), "plan|rewrites"),
        (2, plan(PlanKind::Atomic, 4), "review|the current values are rejected|no recovery"),
        (2, Event::Reviewed(Ok(false)), "write"),
        (2, Event::Written(Ok(5..=5)), "announce 5"),
        (2, Event::Announced, WAIT),
        (3, report("a=rejected"), "inspect"),
        (3, changed_at(5), "undo"),
        (3, Event::Undone(Ok(Some(6))), "failure|those were rejected too|!reverted"),
    ];
    check("rejected", ALL, Vec::new(), rows);
}

#[test]
fn a_write_without_a_response_is_traced() {
    let lost = || (5, Event::Written(Err(outage())), "inspect");
    let refused = || (0, Event::Written(Err(CommandError::failure("refused"))), "inspect");
    let cases: [(&str, Vec<Row>); 8] = [
        ("applied", vec![lost(), (5, changed_at(5), "announce 5"), (5, Event::Announced, WAIT)]),
        (
            "applied late",
            vec![lost(), (5, previous(true), "write"), refused(), (6, changed_at(5), "announce 5")],
        ),
        (
            "unknown",
            vec![
                lost(),
                (29, Event::Inspected(Err(outage())), "inspect"),
                (30, Event::Inspected(Err(outage())), "failure|no response"),
            ],
        ),
        ("another job was first", vec![lost(), (5, overwritten(), SURVEY)]),
        ("another job with the same values", vec![refused(), (0, changed_at(5), SURVEY)]),
        ("invalid", vec![refused(), (0, previous(true), "failure|refused")]),
        ("canceled", vec![lost(), (5, previous(true), "signal|failure|no response")]),
        (
            "canceled but applied",
            vec![
                lost(),
                (5, changed_at(5), "signal|announce 5"),
                (5, Event::Announced, "inspect"),
                (5, changed_at(5), "undo"),
            ],
        ),
    ];
    for (case, rows) in cases {
        check(case, ALL, until_write(0, "a=applied"), rows);
    }
}

#[test]
fn a_failure_leads_back_to_the_previous_values() {
    let rejected = || (1, report("a=rejected"), "inspect");
    let canceled = || (1, Event::Reported(Err(outage())), "signal|inspect");
    let cases: [(&str, Vec<Row>); 11] = [
        (
            "a later job succeeds with this change and its own",
            vec![
                (1, report("a=applied"), "inspect"),
                (1, built_on(), "inspect"),
                (1, built_on(), FOLLOW),
                (1, report("a=pending"), "inspect"),
                (2, built_on(), FOLLOW),
                (2, report("a=applied"), "failure|not reverted: the watchers have since accepted"),
            ],
        ),
        (
            "it is rejected together with a later one",
            vec![rejected(), (1, built_on(), FOLLOW), (1, report("a=rejected"), "undo")],
        ),
        (
            "canceled",
            vec![
                canceled(),
                (1, changed_at(5), "undo"),
                (1, Event::Undone(Ok(Some(6))), "failure|canceled|reverted: revision 6"),
            ],
        ),
        (
            "canceled in an outage",
            vec![
                canceled(),
                (3, Event::Inspected(Err(outage())), "inspect"),
                (7, Event::Inspected(Err(outage())), "failure|may still have the change"),
            ],
        ),
        ("canceled too late", vec![canceled(), (1, overwritten(), "failure|not reverted: /a")]),
        (
            "lost response",
            vec![
                rejected(),
                (1, changed_at(5), "undo"),
                (6, Event::Undone(Err(outage())), "inspect"),
                (7, previous(false), "failure|reverted: the keys have"),
            ],
        ),
        (
            "a later job fails too",
            vec![
                rejected(),
                (1, overwritten(), FOLLOW),
                (20, report("a=pending"), "inspect|a later change"),
                (21, changed_at(7), FOLLOW),
                (21, report("a=pending"), "undo"),
                (21, Event::Undone(Ok(Some(8))), "failure|reverted: revision 8"),
            ],
        ),
        (
            "a later job succeeds",
            vec![
                rejected(),
                (1, overwritten(), FOLLOW),
                (1, report("a=applied"), "failure|not reverted: /a"),
            ],
        ),
        (
            "a later job succeeds with the same values",
            vec![
                rejected(),
                (1, changed_at(7), FOLLOW),
                (1, report("a=applied"), "failure|not reverted"),
            ],
        ),
        (
            "a later change is left rejected",
            vec![
                rejected(),
                (1, overwritten(), FOLLOW),
                (1, report("a=rejected"), "inspect"),
                (6, overwritten(), FOLLOW),
                (6, report("a=rejected"), "failure|not reverted: /a"),
            ],
        ),
        (
            "a later job comes in between",
            vec![
                rejected(),
                (1, changed_at(5), "undo"),
                (1, Event::Undone(Ok(None)), "inspect"),
                (1, overwritten(), FOLLOW),
                (36, report("a=pending"), "failure|not reverted: /a"),
            ],
        ),
    ];
    for (case, rows) in cases {
        check(case, ALL, until_wait(0, "a=applied"), rows);
    }
}
