//! Clients that follow the keys of `history`: long polls on `/kv` and v2 through nginx, etcd's
//! `etcdctl watch`, `callboard watch` and `callboard render`.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{BufRead as _, BufReader},
    sync::Mutex,
    time::Duration,
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use test_support::{
    clock::now,
    http::{Request, Response},
};

use crate::{
    history::{Change, MARKER},
    members::{APP_AUTHORIZATION, AS_APP, is_permanent, json, send},
    sandbox::{Daemon, read},
    services::proxy_client,
    timeline::{ensure, expect, fail, note, observe, repeat, sleep},
};

const NAMES: [&str; 4] = ["kv poll", "v2 poll", "etcdctl", "watch"];
const ONCE_IN_ORDER: &str = "watchers see each change once and in order";

/// The changes that each watcher has seen.
static SEEN: Mutex<BTreeMap<&str, Vec<Change>>> = Mutex::new(BTreeMap::new());

fn record(watcher: &'static str, revision: &Value, key: &str, value: &str) {
    let revision = revision.as_u64().unwrap();
    let change = Change { revision, key: key.to_owned(), value: value.parse().unwrap() };
    let mut seen = SEEN.lock().unwrap();
    let changes = seen.entry(watcher).or_default();
    if let Some(last) = changes.last().filter(|last| last.revision >= revision) {
        fail(ONCE_IN_ORDER, format!("{watcher}: {change:?} after {last:?}"));
    }
    changes.push(change);
}

fn last_revision(watcher: &str) -> u64 {
    SEEN.lock().unwrap().get(watcher).and_then(|it| it.last()).map_or(1, |it| it.revision)
}

/// Starts the watchers at the first revision, and returns those that must never exit.
pub fn start() -> Vec<Daemon> {
    let target = |since| format!("/kv/app/?prefix&values=text&wait&timeout=3s&since={since}");
    start_poll("kv poll", target, |response| {
        if response.status() == 200 {
            for event in json(response)?["events"].as_array().unwrap() {
                let [key, value] = ["key", "value"].map(|name| event[name].as_str().unwrap());
                record("kv poll", &event["mod_revision"], key, value);
            }
        }
        Ok(response.header("Callboard-Revision").unwrap().parse().unwrap())
    });
    let target = |since| format!("/v2/keys/app/?wait=true&recursive=true&waitIndex={}", since + 1);
    start_poll("v2 poll", target, |response| {
        let node = &json(response)?["node"];
        let [key, value] = ["key", "value"].map(|name| node[name].as_str().unwrap());
        record("v2 poll", &node["modifiedIndex"], key, value);
        Ok(node["modifiedIndex"].as_u64().unwrap())
    });
    start_etcdctl();
    follow_output("watch");
    fs::write("marker.j2", format!("{{{{ key(\"{MARKER}\", \"0\") }}}}\n")).unwrap();
    let watch = "callboard watch --prefix /app/ --rev 2 -w json >> watch.json";
    let render = "callboard render marker.j2 marker --reload 'cat marker >> markers'";
    [("watch", watch), ("render", render)]
        .map(|(name, command)| Daemon::start(name, &format!("{AS_APP}; exec {command}")))
        .into()
}

/// Runs a poll loop. `handle` returns the revision after which the next poll continues.
fn start_poll(
    name: &'static str,
    target: fn(u64) -> String,
    handle: fn(&Response) -> Result<u64, String>,
) {
    let (mut client, mut since) = (proxy_client(), 1);
    repeat(Duration::ZERO, move || {
        let request =
            Request::new("GET", &target(since)).header("Authorization", APP_AUTHORIZATION);
        let result = send(&mut client, &request, &[]).and_then(|response| handle(&response));
        observe(name, now(), &result);
        match result {
            Ok(revision) => since = revision,
            Err(error) => {
                if is_permanent(&error) {
                    fail("a poll loop can continue", format!("{name} since {since}: {error}"));
                }
                sleep(Duration::from_secs(1));
            }
        }
    });
}

/// Runs etcd's `etcdctl watch`. It asks to be canceled when its member has no leader, and is then
/// started again as an application would do. Any other end is a failure.
fn start_etcdctl() {
    let start = || {
        let script = format!(
            "ETCDCTL_CERT=clients/client-app.crt ETCDCTL_KEY=clients/client-app.key \
             exec etcdctl watch --prefix /app/ --rev {} -w json >> etcdctl.json",
            last_revision("etcdctl") + 1
        );
        fs::write("logs/etcdctl", "").unwrap();
        Daemon::start("etcdctl", &script)
    };
    let (mut read_output, mut etcdctl) = (output_reader("etcdctl"), start());
    repeat(Duration::from_millis(100), move || {
        let status = etcdctl.process.exited();
        read_output();
        if status.is_some() {
            let log = read("logs/etcdctl");
            if log.contains("etcdserver: no leader") {
                note("  etcdctl: no leader");
            } else {
                fail("no process exits", format!("etcdctl: {log}"));
            }
            sleep(Duration::from_secs(1));
            etcdctl = start();
        }
    });
}

fn follow_output(watcher: &'static str) {
    repeat(Duration::from_millis(100), output_reader(watcher));
}

/// Returns a function that records the events that were added to `WATCHER.json` since its last call.
fn output_reader(watcher: &'static str) -> impl FnMut() {
    let path = format!("{watcher}.json");
    let file = OpenOptions::new().create(true).append(true).read(true).open(path).unwrap();
    let (mut reader, mut line) = (BufReader::new(file), String::new());
    move || {
        while reader.read_line(&mut line).unwrap() > 0 && line.ends_with('\n') {
            let response: Value = serde_json::from_str(&line).unwrap();
            for event in response["Events"].as_array().into_iter().flatten() {
                let [key, value] = ["key", "value"].map(|name| {
                    let bytes = BASE64_STANDARD.decode(event["kv"][name].as_str().unwrap());
                    String::from_utf8(bytes.unwrap()).unwrap()
                });
                record(watcher, &event["kv"]["mod_revision"], &key, &value);
            }
            line.clear();
        }
    }
}

/// Waits until all watchers have seen a change of the marker.
pub fn expect_to_see(marker: &Change) {
    expect_of(&NAMES, marker);
}

/// Like [`expect_to_see`], except for the v2 poll, which waits on a member that has no leader.
pub fn expect_to_see_during_fault(marker: &Change) {
    let names: Vec<&str> = NAMES.into_iter().filter(|name| *name != "v2 poll").collect();
    expect_of(&names, marker);
}

fn expect_of(names: &[&str], marker: &Change) {
    expect("watchers catch up", || {
        let mut behind = names.to_vec();
        behind.retain(|name| last_revision(name) < marker.revision);
        behind.extend((read("marker").trim() != marker.value.to_string()).then_some("render"));
        ensure(behind.is_empty(), format!("{behind:?} have not seen {marker:?}"))
    });
}

/// Checks that all watchers have seen the same changes up to the marker, and returns those.
pub fn check(marker: &Change) -> Vec<Change> {
    expect_to_see(marker);
    let mut seen = SEEN.lock().unwrap().clone();
    for changes in seen.values_mut() {
        changes.retain(|change| change.revision <= marker.revision);
    }
    let reference = &seen[NAMES[0]];
    for (name, changes) in seen.iter().filter(|(_, changes)| *changes != reference) {
        let difference = changes.iter().zip(reference).find(|(one, other)| one != other);
        fail(ONCE_IN_ORDER, format!("{name} differs from {}: {difference:?}", NAMES[0]));
    }
    let mut values = reference.iter().map(|change| change.value);
    let rendered = read("markers");
    let rendered = rendered.split_whitespace().map(|text| text.parse::<u64>().unwrap());
    if let Some(value) = rendered.skip_while(|&it| it == 0).find(|&it| !values.any(|v| v == it)) {
        fail(ONCE_IN_ORDER, format!("render has gone back to {value}"));
    }
    reference.clone()
}
