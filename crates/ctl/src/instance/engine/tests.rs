//! Conversations with the engine. The simulation of deployments covers the order of events.

use callboard_client::rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::*;

type Value = &'static str;

/// An instance with a health check, whose effects are compared as text.
struct Fixture {
    engine: Engine<Value>,
    /// The last attempt that it has stored.
    attempt: Option<Attempt>,
}

fn keys(revision: i64, value: Value) -> KeyState<Value> {
    let version = KeysVersion::of([&KeyValue { mod_revision: revision, ..KeyValue::default() }]);
    let ranges = vec![RangeRequest { key: "/a".into(), ..RangeRequest::default() }];
    KeyState { revision, version, ranges, content: Ok(value) }
}

fn stored(attempt: Attempt) -> StoredAttempt {
    let key = format!("/lock/tried/{}", attempt.watcher).into();
    StoredAttempt { key, mod_revision: 7, attempt }
}

fn turn(ticket: i64, attempts: Vec<StoredAttempt>) -> Input<Value> {
    let turn = Turn { ticket, tickets_ahead: Vec::new(), attempts, revision: 0 };
    Input::Moved { position: Position::Holding(turn), key: "own".to_owned() }
}

fn ready() -> Input<Value> {
    Input::Target(Condition::Ready)
}

fn unready() -> Input<Value> {
    Input::Target(Condition::Unready("status 500".to_owned()))
}

impl Fixture {
    fn start(name: &str, lock: Option<&str>, startup: Startup<Value>, expected: &str) -> Fixture {
        let policy = Policy {
            name: Some(name.to_owned()),
            lock: lock.map(str::to_owned),
            min_uptime: Duration::from_secs(2),
            ready_timeout: Some(Duration::from_secs(8)),
            applies_rewrites: false,
        };
        let (engine, effects) = Engine::start(policy, startup);
        let mut fixture = Fixture { engine, attempt: None };
        fixture.compare(effects, expected);
        fixture
    }

    /// Returns an instance that has confirmed `good` in revision 2, and has read `new` at 10 seconds.
    fn with_change(name: &str, lock: Option<&str>, expected: &str) -> Fixture {
        let startup =
            Startup { keys: keys(2, "good"), cached: None, installed: None, attempts: Vec::new() };
        let mut fixture = Fixture::start(name, lock, startup, "apply good");
        fixture.check(0, ready(), "!accept");
        fixture.check(2, ready(), "accept 2|report 2");
        fixture.check(2, Input::Recorded, "!apply");
        fixture.check(9, ready(), "!busy");
        fixture.check(9, Input::Changed { revision: Some(5) }, "busy");
        fixture.check(10, Input::Tick, "read");
        fixture.check(10, Input::Read(keys(5, "new")), expected);
        fixture.check(10, Input::LeaseRenewed(Duration::from_mins(1)), "");
        fixture
    }

    /// Handles an input. Its effects must contain the texts between `|` or, after `!`, must not.
    #[track_caller]
    fn check(&mut self, second: u64, input: Input<Value>, expected: &str) {
        let effects = self.engine.handle(Duration::from_secs(second), input);
        self.compare(effects, expected);
    }

    #[track_caller]
    fn compare(&mut self, effects: Vec<Effect<Value>>, expected: &str) {
        let actual: Vec<_> = effects.into_iter().map(|effect| self.describe(effect)).collect();
        let actual = actual.join("; ");
        for text in expected.split('|') {
            let absent = text.strip_prefix('!');
            assert_eq!(
                actual.contains(absent.unwrap_or(text)),
                absent.is_none(),
                "{text}: {actual}"
            );
        }
    }

    fn describe(&mut self, effect: Effect<Value>) -> String {
        match effect {
            Effect::Order(Order::Apply { content, .. }) => format!("apply {content}"),
            Effect::Accept(revision) => format!("accept {revision}"),
            Effect::Report(it) => {
                let flags =
                    [(it.busy, " busy"), (it.unhealthy, " unhealthy"), (it.crashed, " crashed")];
                let flags: String = flags.iter().filter(|it| it.0).map(|it| it.1).collect();
                format!("report {}{flags} {}{}", it.revision, it.rejected, it.key_ahead)
            }
            Effect::Record(attempt) => {
                self.attempt = attempt;
                let kind = |it: &Attempt| if it.is_rejected { "rejection" } else { "try" };
                format!("record {}", self.attempt.as_ref().map_or("nothing", kind))
            }
            effect => format!("{effect:?}").to_lowercase(),
        }
    }

    /// Lets an instance try the change under the lock. Returns it before it has a verdict.
    fn trying() -> Fixture {
        let mut fixture = Fixture::with_change("a", Some("/lock"), "queue(true)|!apply");
        fixture.check(10, turn(6, Vec::new()), "record try|!apply");
        fixture.check(10, Input::Recorded, "apply new");
        fixture.check(10, unready(), "");
        fixture
    }

    fn rejection() -> StoredAttempt {
        let mut fixture = Fixture::trying();
        fixture.check(18, Input::Tick, "apply good|record rejection|!queue");
        stored(fixture.attempt.unwrap())
    }
}

#[test]
fn a_check_must_pass_for_the_minimum_uptime_without_interruption() {
    let mut fixture = Fixture::with_change("a", None, "apply new");
    fixture.check(11, ready(), "!accept");
    fixture.check(12, unready(), "!accept");
    fixture.check(13, ready(), "!accept");
    fixture.check(14, ready(), "!accept");
    fixture.check(15, ready(), "accept 5|report 5");
    fixture.check(20, unready(), "report 5 unhealthy status 500|!apply");
    let crash = Condition::Ended("exit status 1".to_owned());
    fixture.check(21, Input::Target(crash), "order(exit)|crashed exit status 1");
}

#[test]
fn a_check_that_hangs_after_its_first_success_confirms_nothing() {
    let mut fixture = Fixture::with_change("a", None, "apply new");
    fixture.check(11, ready(), "!accept");
    fixture.check(16, Input::Tick, "!accept");
    fixture.check(17, unready(), "!accept");
    fixture.check(19, Input::Tick, "apply good|report 5 not ready within 8s");
}

#[test]
fn an_instance_is_busy_while_a_check_is_overdue() {
    let mut fixture = Fixture::with_change("a", None, "apply new");
    fixture.check(11, ready(), "");
    fixture.check(13, ready(), "report 5|!busy");
    assert_eq!(fixture.engine.deadline(), Some(Duration::from_secs(15)));
    fixture.check(15, Input::Tick, "report 5 busy");
    fixture.check(16, ready(), "report 5|!busy");
}

#[test]
fn an_instance_that_is_not_ready_in_time_goes_back_until_the_keys_are_written() {
    let mut fixture = Fixture::with_change("a", None, "apply new");
    fixture.check(10, unready(), "");
    fixture.check(17, Input::Tick, "!apply");
    fixture.check(18, Input::Tick, "apply good|report 5 not ready within 8s: status 500");
    fixture.check(18, ready(), "");
    fixture.check(30, Input::Read(keys(5, "new")), "!apply|!accept");
    fixture.check(31, Input::Read(keys(7, "new")), "apply new");
}

#[test]
fn a_holder_leaves_the_queue_only_after_its_attempt_is_gone() {
    let mut fixture = Fixture::trying();
    fixture.check(11, ready(), "");
    fixture.check(13, ready(), "record nothing|!queue");
    fixture.check(13, Input::Recorded, "queue(false)");
}

#[test]
fn a_rejection_or_an_abandoned_try_holds_back_the_others_until_the_keys_are_written() {
    for attempt in [Fixture::rejection(), stored(Fixture::trying().attempt.unwrap())] {
        let mut other = Fixture::with_change("b", Some("/lock"), "queue(true)");
        other.check(30, turn(7, vec![attempt]), "/lock/tried/a|!record|!apply");
        other.check(31, Input::Read(keys(9, "new")), "remove|record try");
        other.check(31, Input::Recorded, "apply new");
    }
}

#[test]
fn any_instance_removes_an_attempt_that_has_ended_or_is_from_another_cluster() {
    let mut other = Fixture::with_change("b", Some("/lock"), "readattempts");
    other.check(20, Input::Attempts(vec![Fixture::rejection()]), "!remove");
    let copied = StoredAttempt { mod_revision: 3, ..Fixture::rejection() };
    other.check(20, Input::Attempts(vec![copied]), "remove");
    other.check(21, Input::Read(keys(9, "good")), "readattempts|queue(false)");
    other.check(21, Input::Attempts(vec![Fixture::rejection()]), "remove");
}

#[test]
fn an_instance_that_waits_for_its_turn_reports_the_health_of_its_earlier_keys() {
    let mut fixture = Fixture::with_change("a", Some("/lock"), "queue(true)");
    fixture.check(11, unready(), "report 2 busy unhealthy status 500");
    fixture.check(12, ready(), "!report");
    fixture.check(14, ready(), "report 2 busy|!unhealthy");
}

#[test]
fn an_instance_that_starts_during_a_halt_prefers_its_last_accepted_values() {
    let abandoned = || stored(Fixture::trying().attempt.unwrap());
    for (name, attempt, cached, expected) in [
        (
            "a",
            Fixture::rejection(),
            Some("good"),
            "apply good|rejected these keys before its restart",
        ),
        ("b", Fixture::rejection(), Some("good"), "apply good|!rejected"),
        ("b", Fixture::rejection(), None, "apply new"),
        ("a", abandoned(), Some("good"), "apply new"),
        ("b", abandoned(), Some("good"), "apply good"),
    ] {
        let startup =
            Startup { keys: keys(5, "new"), cached, installed: None, attempts: vec![attempt] };
        Fixture::start(name, Some("/lock"), startup, expected);
    }
}

#[test]
fn only_a_failing_instance_whose_keys_return_skips_the_lock() {
    let confirmed = || {
        let mut fixture = Fixture::trying();
        fixture.check(11, ready(), "");
        fixture.check(13, ready(), "accept 5");
        fixture.check(13, Input::Recorded, "queue(false)");
        fixture
    };
    let mut failed = confirmed();
    failed.check(20, unready(), "!apply");
    failed.check(21, Input::Read(keys(8, "newer")), "queue(true)|!apply");
    failed.check(22, Input::Read(keys(9, "good")), "queue(false)|apply good");

    let mut queued = confirmed();
    queued.check(20, unready(), "");
    queued.check(21, ready(), "");
    queued.check(21, Input::Read(keys(9, "good")), "queue(true)|!apply");
    queued.check(22, unready(), "queue(false)|apply good");
}

#[test]
fn an_attempt_has_the_revision_before_the_first_unconfirmed_change() {
    let mut fixture = Fixture::trying();
    let baseline = |fixture: &Fixture| fixture.attempt.as_ref().unwrap().baseline;
    assert_eq!(baseline(&fixture), Some(4));
    fixture.check(18, Input::Tick, "record rejection");
    fixture.check(18, ready(), "");
    fixture.check(20, ready(), "");
    fixture.check(21, Input::Changed { revision: Some(9) }, "");
    fixture.check(21, Input::Read(keys(9, "newer")), "record try");
    assert_eq!(baseline(&fixture), Some(4));

    // The try of `newer` succeeds, but the watches miss the first change after it.
    fixture.check(21, Input::Recorded, "apply newer");
    fixture.check(22, ready(), "");
    fixture.check(23, Input::Changed { revision: None }, "");
    fixture.check(23, Input::Changed { revision: Some(15) }, "");
    fixture.check(23, Input::Read(keys(15, "newest")), "");
    fixture.check(24, ready(), "record try");
    assert_eq!(baseline(&fixture), Some(9));
}

#[test]
fn only_a_rejection_of_its_own_keys_makes_a_starting_instance_depend_on_the_baseline() {
    let changed = |change: fn(&mut Attempt)| {
        let mut rejection = Fixture::rejection();
        change(&mut rejection.attempt);
        rejection
    };
    let elsewhere = || changed(|it| it.ranges.clear());
    for (keys, attempt, expected) in [
        (keys(5, "new"), Fixture::rejection(), Some(true)),
        (keys(5, "new"), changed(|it| it.is_rejected = false), Some(false)),
        (keys(5, "new"), changed(|it| it.baseline = None), None),
        (keys(9, "newer"), Fixture::rejection(), None),
        (keys(5, "new"), elsewhere(), None),
    ] {
        let found =
            find_baseline(&keys, &[attempt]).map(|it| (it.revision, it.rejection.is_some()));
        assert_eq!(found, expected.map(|must_wait| (4, must_wait)));
    }
}
