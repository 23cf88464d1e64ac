//! Prints faults, observations and failed checks in the order in which they occur.

use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{LazyLock, Mutex},
    thread,
    time::{Duration, Instant},
};

use test_support::clock::now;

/// The limit for anything that must eventually happen. It is several times the longest documented
/// delay, so that a busy machine does not exceed it.
const PATIENCE: Duration = Duration::from_secs(45);

static START: LazyLock<Instant> = LazyLock::new(now);
/// For each failed check, when it was last reported.
static FAILURES: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
static CLIENTS: Mutex<BTreeMap<String, ClientState>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct ClientState {
    /// When the latest successful request was sent.
    succeeded: Option<Instant>,
    is_failing: bool,
}

/// Returns the time since the run began.
pub fn elapsed() -> Duration {
    now() - *START
}

pub fn sleep(duration: Duration) {
    #[allow(
        clippy::disallowed_methods,
        reason = "paces the clients and sets the length of faults"
    )]
    thread::sleep(duration);
}

/// Runs `step` on a new thread until the run ends, with a pause after each call.
pub fn repeat(pause: Duration, mut step: impl FnMut() + Send + 'static) {
    thread::spawn(move || {
        loop {
            step();
            sleep(pause);
        }
    });
}

/// Prints a line, with the time of day in UTC as in the members' logs.
pub fn note(text: impl Display) {
    eprintln!("{} {text}", jiff::Timestamp::now().strftime("%T%.3f"));
}

/// Reports a failed check. The run continues, so that one run finds as much as possible.
pub fn fail(check: &str, details: impl Display) {
    let mut failures = FAILURES.lock().unwrap();
    if failures.get(check).is_none_or(|&reported| now() - reported > Duration::from_secs(5)) {
        failures.insert(check.to_owned(), now());
        note(format!("FAILED {check}: {details}"));
    }
}

pub fn has_failed() -> bool {
    !FAILURES.lock().unwrap().is_empty()
}

/// Waits until `attempt` succeeds, or fails the check with its last error and returns `None`.
pub fn expect<T>(check: &str, mut attempt: impl FnMut() -> Result<T, String>) -> Option<T> {
    let start = now();
    loop {
        match attempt() {
            Ok(value) => {
                if now() - start > Duration::from_secs(3) {
                    note(format!("{check}: after {:.0?}", now() - start));
                }
                return Some(value);
            }
            Err(error) if now() - start > PATIENCE => {
                fail(check, error);
                return None;
            }
            Err(_) => sleep(Duration::from_millis(100)),
        }
    }
}

/// Turns a condition into the result of an attempt.
pub fn ensure(condition: bool, otherwise: impl Display) -> Result<(), String> {
    if condition { Ok(()) } else { Err(otherwise.to_string()) }
}

/// Records the outcome of a client's request, and prints it if it differs from the previous one.
pub fn observe<T>(client: &str, sent: Instant, result: &Result<T, String>) {
    let mut clients = CLIENTS.lock().unwrap();
    let state = clients.entry(client.to_owned()).or_default();
    match result {
        Ok(_) if state.is_failing => note(format!("  {client}: ok")),
        Err(error) if !state.is_failing => note(format!("  {client}: {error}")),
        _ => {}
    }
    state.is_failing = result.is_err();
    state.succeeded = result.as_ref().map_or(state.succeeded, |_| Some(sent));
}

/// Waits until each of these clients has sent a new request that succeeded.
pub fn expect_progress(clients: &[&str]) {
    let start = Some(now());
    expect("clients are served", || {
        let states = CLIENTS.lock().unwrap();
        let is_stuck = |name: &&&str| states.get(**name).is_none_or(|it| it.succeeded < start);
        let stuck: Vec<_> = clients.iter().filter(is_stuck).collect();
        ensure(stuck.is_empty(), format!("{stuck:?}"))
    });
}
