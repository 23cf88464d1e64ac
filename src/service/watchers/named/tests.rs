//! Tests of how the requests with one name are combined.

use Verdict::{Applied, Pending, Rejected};

use super::*;

/// Returns a request without a process, which began and perhaps ended that many seconds ago.
fn poll(state: Verdict, age_seconds: f64, absent_seconds: Option<f64>) -> NamedRequest {
    let (name, absence) = ("web-1".to_owned(), absent_seconds.map(|_| AbsenceKind::Closed));
    NamedRequest {
        age_seconds,
        known_seconds: age_seconds,
        watcher: NamedWatcher { name, state, absent_seconds, absence, ..NamedWatcher::default() },
        ..NamedRequest::default()
    }
}

fn open(state: Verdict, age_seconds: f64) -> NamedRequest {
    poll(state, age_seconds, None)
}

fn ended(state: Verdict, age_seconds: f64, absent_seconds: f64) -> NamedRequest {
    poll(state, age_seconds, Some(absent_seconds))
}

/// Makes a request the call with the number `sequence` of a process.
fn call(process: u64, sequence: u64, mut request: NamedRequest) -> NamedRequest {
    request.process = Some((process, sequence));
    request.discount_if_absent();
    request
}

fn stopped(process: u64, seconds: f64) -> NamedRequest {
    NamedRequest { is_stopped: true, ..call(process, 9, ended(Pending, seconds, seconds)) }
}

/// Combines the requests in both orders, during a wait of 30 seconds.
#[track_caller]
fn check(case: &str, requests: impl Into<Vec<NamedRequest>>, expected: &[Verdict]) {
    let mut requests: Vec<_> = requests.into();
    for _ in 0..2 {
        let named = combine(requests.clone(), 10, Duration::from_secs(30));
        let states: Vec<Verdict> = named.watchers.iter().map(|watcher| watcher.state).collect();
        assert_eq!((&states[..], named.total()), (expected, expected.len()), "{case}");
        requests.reverse();
    }
}

#[test]
fn the_latest_poll_of_each_loop_counts() {
    let other_loop = |request| NamedRequest { identity_hash: 2, ..request };
    let mut other_user = other_loop(open(Rejected, 2.0));
    other_user.watcher.user = "bob".to_owned();
    let cases: [(_, _, &[Verdict]); 7] = [
        ("moved", [ended(Pending, 9.0, 2.1), open(Applied, 2.0)], &[Applied]),
        ("skewed", [ended(Pending, 2.0, 1.9), ended(Applied, 2.3, 0.0)], &[Applied]),
        ("restarted", [ended(Applied, 9.0, 3.0), ended(Pending, 2.0, 0.0)], &[Pending]),
        ("recovered", [ended(Rejected, 2.0, 1.9), open(Applied, 2.1)], &[Applied]),
        ("two loops", [ended(Pending, 9.0, 3.0), other_loop(open(Applied, 2.0))], &[Pending]),
        ("other keys", [ended(Pending, 50.0, 40.0), other_loop(open(Applied, 2.0))], &[Applied]),
        ("two users", [open(Applied, 1.0), other_user], &[Rejected, Applied]),
    ];
    for (case, requests, expected) in cases {
        check(case, requests, expected);
    }
}

#[test]
fn pollers_with_one_name_are_told_apart_if_their_polls_have_overlapped() {
    let quick = NamedRequest { present_seconds: 60.0, ..open(Applied, 2.0) };
    let slow = NamedRequest { earlier_presence: Some((60.0, 5.0)), ..open(Applied, 2.0) };
    let cases = [
        ("one rejects", [open(Rejected, 9.0), open(Applied, 2.0)], Rejected),
        ("one rejects between polls", [ended(Rejected, 9.0, 0.1), open(Applied, 2.0)], Rejected),
        ("one is busy", [ended(Pending, 9.0, 2.0), quick.clone()], Pending),
        ("one is busy for longer", [ended(Pending, 9.0, 5.0), slow.clone()], Pending),
        ("a visit to another member", [ended(Pending, 5.0, 2.0), slow], Applied),
        ("a half-open poll", [ended(Pending, 40.0, 11.0), quick], Applied),
    ];
    for (case, requests, expected) in cases {
        check(case, requests, &[expected]);
    }
}

#[test]
fn an_address_identifies_a_poller_once_polls_with_its_name_have_overlapped() {
    let from = |origin, request| NamedRequest { origin: Some(origin), ..request };
    let slow = || from(1, ended(Pending, 20.0, 5.0));
    let quick = || from(2, open(Applied, 2.0));
    let earlier = || from(2, ended(Pending, 20.0, 5.0));
    let returned = NamedRequest { earlier_presence: Some((20.0, 5.0)), ..open(Applied, 0.5) };
    let open_for = |seconds, request| {
        let polls = Some(Polls::new(seconds, Duration::from_secs(20), true));
        NamedRequest { polls, ..request }
    };
    let cases = [
        ("the quick one has moved", vec![slow(), earlier(), quick()], Pending),
        ("the slow one has returned", vec![from(1, returned), earlier(), quick()], Applied),
        ("both have moved", vec![slow(), earlier(), quick(), from(1, open(Applied, 3.0))], Applied),
        (
            "the quick one has paused",
            vec![open_for(11.0, slow()), open_for(14.0, quick())],
            Pending,
        ),
        ("on one member", vec![NamedRequest { is_name_shared: true, ..slow() }, quick()], Pending),
        ("one with two addresses", vec![open_for(11.0, slow()), open_for(2.0, quick())], Applied),
    ];
    for (case, requests, expected) in cases {
        check(case, requests, &[expected]);
    }
}

#[test]
fn all_processes_with_one_name_must_apply_a_change() {
    let applied = |age| call(2, 1, open(Applied, age));
    let cases = [
        ("moved", [call(2, 0, open(Rejected, 1.0)), applied(1.1)], Applied),
        ("one is busy", [call(1, 1, open(Pending, 9.0)), applied(0.1)], Pending),
        ("one rejects and exits", [call(1, 1, ended(Rejected, 3.0, 2.0)), applied(9.0)], Rejected),
        (
            "one dies on the change",
            [call(1, 1, ended(Pending, 25.0, 20.0)), applied(50.0)],
            Pending,
        ),
        ("one died before", [call(1, 1, ended(Pending, 45.0, 40.0)), applied(50.0)], Applied),
        ("one dies afterwards", [call(1, 1, ended(Applied, 3.0, 2.0)), applied(9.0)], Applied),
        ("one is stopped", [stopped(1, 2.0), applied(9.0)], Applied),
        ("restarted", [call(1, 1, ended(Rejected, 3.0, 2.0)), applied(1.0)], Applied),
        (
            "restarting in a loop",
            [call(1, 1, ended(Rejected, 61.0, 60.0)), call(2, 1, open(Pending, 1.0))],
            Rejected,
        ),
        (
            "replaced by a poller",
            [call(1, 1, ended(Pending, 9.0, 2.0)), open(Applied, 1.9)],
            Applied,
        ),
        ("replaces a poller", [ended(Pending, 9.0, 2.0), applied(1.9)], Applied),
    ];
    for (case, requests, expected) in cases {
        check(case, requests, &[expected]);
    }
    check("the only one is stopped", [call(1, 1, open(Applied, 5.0)), stopped(1, 2.0)], &[]);
}

#[test]
fn a_poller_counts_between_polls_until_it_says_that_it_has_stopped() {
    let paused = |seconds| {
        let mut request = ended(Pending, 200.0, seconds);
        request.watcher.absence = Some(AbsenceKind::BetweenPolls);
        request
    };
    let quick = || NamedRequest { present_seconds: 300.0, ..open(Applied, 2.0) };
    let stop = || NamedRequest { is_stopped: true, ..ended(Pending, 1.0, 1.0) };
    check("a slow one shares the name", [paused(170.0), quick()], &[Pending]);
    check("it has not returned", [paused(190.0), quick()], &[Applied]);
    check("stopped between polls", [paused(20.0), stop()], &[]);
    check("stopped during a poll", [ended(Pending, 9.0, 1.1), stop()], &[]);
    check("another one still polls", [open(Pending, 9.0), stop()], &[Pending]);
}

#[test]
fn the_holder_of_a_lock_is_listed_before_those_that_wait() {
    let requests =
        [(1, LockState::Waiting), (2, LockState::Holding)].map(|(identity_hash, lock)| {
            let mut request = NamedRequest { identity_hash, ..open(Pending, 1.0) };
            request.watcher.name = format!("web-{identity_hash}");
            request.watcher.lock = Some(lock);
            request
        });
    let named = combine(requests, 1, Duration::ZERO);
    assert_eq!((named.pending, named.watchers[0].lock), (2, Some(LockState::Holding)));
}
