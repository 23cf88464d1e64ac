//! Clients that write, read and list a few keys, and the checks of what they were told.
//!
//! Each member has one client, which also compares the member's readiness with its own experience.
//! Every written value is unique.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use test_support::{
    clock::now,
    http::{Client, Request},
    linearizable::{self, Call, Verdict},
    random::Random,
};

use crate::{
    members::{self, ALL, AS_APP, get_json, json, send},
    sandbox::{HOSTS, try_sh},
    timeline::{self, expect, fail, note, observe, repeat},
};

const KEYS: [&str; 3] = ["/app/a", "/app/b", "/app/c"];
/// The key whose changes show that watchers have caught up.
pub const MARKER: &str = "/app/marker";
/// How long readiness may differ from the outcome of writes.
const DISAGREEMENT_MAX: Duration = Duration::from_secs(10);

/// A write, as a client or a watcher has seen it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    pub revision: u64,
    pub key: String,
    pub value: u64,
}

/// An operation on one key. The value 0 stands for a missing key.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Read(u64),
    Write {
        value: u64,
        expected: Option<u64>,
    },
    /// A compare-and-swap that was rejected because the key did not have this value.
    Mismatch(u64),
}

static CALLS: Mutex<Vec<(&str, Call<Operation>)>> = Mutex::new(Vec::new());
/// The revision and the contents of each complete list.
static LISTS: Mutex<Vec<(u64, BTreeMap<String, u64>)>> = Mutex::new(Vec::new());
/// While a quorum has full disks, the remaining member is ready for reads, although writes fail.
pub static ARE_DISKS_FULL: AtomicBool = AtomicBool::new(false);
/// Clients hold this lock during each request, so that they can be stopped between requests.
static IS_RUNNING: RwLock<bool> = RwLock::new(true);

fn micros() -> u64 {
    timeline::elapsed().as_micros() as u64
}

/// Writes a new value through `/kv`, or through v2 if the key must have an expected value. Returns
/// the change, or `None` if the key has another value.
fn write(
    client: &mut Client,
    key: &'static str,
    expected: Option<u64>,
) -> Result<Option<Change>, String> {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let value = NEXT.fetch_add(1, Ordering::Relaxed);
    let request = match expected {
        None => Request::new("PUT", &format!("/kv{key}")).body(value.to_string()),
        Some(old) => Request::new("PUT", &format!("/v2/keys{key}?value={value}&prevValue={old}")),
    };
    let what = Operation::Write { value, expected };
    let mut call = Call { invoked: micros(), returned: None, rank: 0, what };
    let result = send(client, &request, &[404, 412]).map(|response| {
        call.returned = Some(micros());
        if response.status() >= 400 {
            call.what = Operation::Mismatch(expected.unwrap());
            return None;
        }
        call.rank = match response.header("Callboard-Revision") {
            Some(revision) => revision.parse().unwrap(),
            None => json(&response).unwrap()["node"]["modifiedIndex"].as_u64().unwrap(),
        };
        Some(Change { revision: call.rank, key: key.to_owned(), value })
    });
    CALLS.lock().unwrap().push((key, call));
    result
}

fn read(client: &mut Client, key: &'static str) -> Result<u64, String> {
    let invoked = micros();
    let response = send(client, &Request::new("GET", &format!("/kv{key}")), &[404])?;
    let value = if response.status() == 404 { 0 } else { response.text().parse().unwrap() };
    let call = Call { invoked, returned: Some(micros()), rank: 0, what: Operation::Read(value) };
    CALLS.lock().unwrap().push((key, call));
    Ok(value)
}

/// Writes the marker through a member, once.
pub fn try_mark(member: usize) -> Result<Change, String> {
    write(&mut members::client(member), MARKER, None).map(Option::unwrap)
}

/// Writes the marker through a member that must accept writes soon.
pub fn mark(member: usize) -> Change {
    expect("writes succeed", || try_mark(member)).expect("the run cannot continue")
}

pub fn start() {
    for member in ALL {
        let (mut client, mut random) = (members::client(member), Random(member as u64));
        let mut disagreement = None;
        repeat(Duration::from_millis(400), move || {
            let is_running = IS_RUNNING.read().unwrap();
            if *is_running {
                let (key, sent) = (random.pick(&KEYS), now());
                let value = read(&mut client, key).ok().filter(|_| random.percent(50));
                let result = write(&mut client, key, value);
                observe(HOSTS[member], sent, &result);
                if ARE_DISKS_FULL.load(Ordering::Relaxed) {
                    disagreement = None;
                }
                compare_readiness(member, result.map(drop), &mut disagreement);
            }
        });
    }
    // Each command starts with the first endpoint, whatever has happened to that member.
    repeat(Duration::from_secs(1), || {
        let (sent, result) = (now(), try_sh(&format!("{AS_APP}; callboard put /command x")));
        if result.as_ref().is_err_and(|error| error.contains("learner")) {
            fail("commands use a member that serves", format!("{result:?}"));
        }
        observe("command", sent, &result.map_err(|error| error.replace('\n', " ")));
    });
    let mut clients = ALL.map(members::client);
    repeat(Duration::from_secs(1), move || {
        let is_running = IS_RUNNING.read().unwrap();
        if *is_running && let Ok(list) = list(&mut clients) {
            LISTS.lock().unwrap().push(list);
        }
    });
}

/// Consecutive probes that each contradicted the write before them in the same way.
#[derive(Clone, Copy)]
struct Disagreement {
    is_ready: bool,
    first: Instant,
    last: Instant,
}

impl Disagreement {
    /// Whether it has lasted too long. A fault can start or end between a write and its probe, so the
    /// write after the last probe must contradict that probe too.
    fn is_confirmed(self, has_written: bool) -> bool {
        self.is_ready != has_written && self.last - self.first > DISAGREEMENT_MAX
    }
}

fn compare_readiness(
    member: usize,
    outcome: Result<(), String>,
    disagreement: &mut Option<Disagreement>,
) {
    let name = HOSTS[member];
    if disagreement.is_some_and(|it| it.is_confirmed(outcome.is_ok())) {
        let state = if outcome.is_ok() { "not ready" } else { "ready" };
        fail("readiness agrees with clients", format!("{name} is {state}, write: {outcome:?}"));
    }
    let readiness = members::readiness(member);
    let (is_ready, last) = (readiness.is_ok(), now());
    observe(&format!("{name} readiness"), last, &readiness);
    let first = disagreement.filter(|it| it.is_ready == is_ready).map_or(last, |it| it.first);
    *disagreement = (is_ready != outcome.is_ok()).then_some(Disagreement { is_ready, first, last });
}

/// Lists the keys one per page, and requests each page from another member.
fn list(clients: &mut [Client; 3]) -> Result<(u64, BTreeMap<String, u64>), String> {
    let (mut target, mut keys) =
        ("/kv/app/?prefix&values=text&limit=1".to_owned(), BTreeMap::new());
    let mut revision = None;
    loop {
        clients.rotate_left(1);
        let page = get_json(&mut clients[0], &target)?;
        let revision = *revision.get_or_insert(page["revision"].as_u64().unwrap());
        for key in page["keys"].as_array().unwrap() {
            let value = key["value"].as_str().unwrap().parse().unwrap();
            keys.insert(key["key"].as_str().unwrap().to_owned(), value);
        }
        let Some(next) = page["next"].as_str() else { return Ok((revision, keys)) };
        next.clone_into(&mut target);
    }
}

pub fn stop() {
    *IS_RUNNING.write().unwrap() = false;
}

/// Checks all responses against each other, and against the changes that a watcher has seen.
pub fn check(changes: &[Change]) {
    let (calls, lists) = (CALLS.lock().unwrap(), LISTS.lock().unwrap());
    let applied: BTreeMap<u64, &Change> = changes.iter().map(|it| (it.value, it)).collect();
    if applied.len() != changes.len() {
        fail("no write is applied twice", format!("{} repeated", changes.len() - applied.len()));
    }
    let mut by_key = BTreeMap::<&str, Vec<Call<Operation>>>::new();
    for &(key, call) in &*calls {
        if let Operation::Write { value, .. } = call.what {
            let revision = applied.get(&value).map(|change| change.revision);
            if call.returned.is_some() && revision != Some(call.rank) {
                fail("no acknowledged write is lost", format!("{key}: {call:?}, at {revision:?}"));
            } else if revision.is_none() {
                continue; // It had no effect, and would only slow down the search.
            }
        }
        by_key.entry(key).or_default().push(call);
    }
    for (key, calls) in by_key {
        let step = |&current: &u64, operation: &Operation| match *operation {
            Operation::Read(value) => (value == current).then_some(current),
            Operation::Mismatch(value) => (value != current || value == 0).then_some(current),
            Operation::Write { value, expected } => {
                expected.is_none_or(|old| old == current).then_some(value)
            }
        };
        let verdict = linearizable::check(calls.clone(), 0, step, 20_000_000);
        if verdict != Verdict::Linearizable {
            std::fs::write("logs/history", format!("{calls:#?}")).unwrap();
            fail("the history is linearizable", format!("{key}: {verdict:?}, see logs/history"));
        }
    }
    let keys: BTreeSet<&str> = changes.iter().map(|change| &*change.key).collect();
    for (revision, listed) in &*lists {
        let earlier = &changes[..changes.partition_point(|change| change.revision <= *revision)];
        let latest = keys.iter().filter_map(|key| earlier.iter().rfind(|it| it.key == *key));
        let expected: BTreeMap<_, _> = latest.map(|it| (it.key.clone(), it.value)).collect();
        if *listed != expected {
            fail(
                "a paged list shows one revision",
                format!("{revision}: {listed:?}, {expected:?}"),
            );
        }
    }
    assert!(!lists.is_empty());
    note(format!("{} operations, {} changes, {} lists", calls.len(), changes.len(), lists.len()));
}

#[test]
fn a_probe_at_the_end_of_a_long_fault_is_no_disagreement() {
    let first = now();
    for (seconds, is_ready, has_written, expected) in [
        (11, true, true, false),
        (11, true, false, true),
        (11, false, true, true),
        (9, true, false, false),
    ] {
        let last = first + Duration::from_secs(seconds);
        assert_eq!(Disagreement { is_ready, first, last }.is_confirmed(has_written), expected);
    }
}
