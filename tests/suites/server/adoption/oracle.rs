//! Kills etcd under a random workload, and compares an adoption with what etcd itself serves after a
//! restart. `CALLBOARD_SEEDS` is the number of runs, and `CALLBOARD_SEED` the first seed.

use std::{
    env, fs,
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

use serde_json::json;
use test_support::{clock::poll, matrix::few_or_all, random::Random};

use super::{
    Member, WAIT, run,
    workload::{Gateway, Workload, b64, number, observe},
};

#[test]
fn an_adoption_equals_a_restart_of_etcd() {
    let setting = |name, default| env::var(name).map_or(default, |text| text.parse().unwrap());
    let (first, count) =
        (setting("CALLBOARD_SEED", 0), setting("CALLBOARD_SEEDS", few_or_all(2, 6)));
    let replayed: Vec<u64> = (first..first + count).map(compare).collect();
    eprintln!("entries that only the log had: {replayed:?}");
    assert!(count < 2 || replayed.iter().any(|&entries| entries > 0), "the logs were not needed");
    assert!(count < 6 || replayed.iter().sum::<u64>() > 100, "too few: {replayed:?}");
}

/// Returns the number of entries that the database lacked.
fn compare(seed: u64) -> u64 {
    eprintln!("seed {seed}");
    let mut random = Random(seed);
    // These leave much of the data only in the log.
    let limit = format!("--backend-batch-limit={}", random.pick(&[50, 100_000, 100_000]));
    let snapshots = format!("--snapshot-count={}", random.pick(&[150, 100_000]));
    let mut member = Member::single(&["--backend-batch-interval=1h", &limit, &snapshots]);
    let has_auth = seed % 2 == 1;
    let mut root = Gateway::new(member.addr());
    for (name, password) in [("root", "secret"), ("ann", "first")] {
        root.call("auth/user/add", json!({"name": name, "password": password}));
    }
    root.call("auth/user/grant", json!({"user": "root", "role": "root"}));
    if has_auth {
        root.call("auth/enable", json!({}));
    }
    kill_under_load(&mut member, &mut random, has_auth);

    let (mut is_adoptable, mut verdict) = member.check(&[]);
    if verdict.contains("depends on etcd's patch release") {
        member.start_etcd(&[]);
        member.wait_serving();
        let mut root = Gateway::new(member.addr());
        root.log_in("root", "secret");
        root.call(
            "maintenance/alarm",
            json!({"action": "DEACTIVATE", "memberID": 7, "alarm": "NOSPACE"}),
        );
        root.call("kv/put", json!({"key": b64("any")}));
        member.server.terminate();
        (is_adoptable, verdict) = member.check(&[]);
    }
    assert!(is_adoptable, "seed {seed}: {verdict}");
    let data = member.server.data_dir();
    let copy = data.with_file_name("copy");
    assert!(run("cp", &["-a", data.to_str().unwrap(), copy.to_str().unwrap()]).0);

    member.start_etcd(&[]);
    member.wait_serving();
    let expected = observe(member.addr());
    member.server.kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(copy, data).unwrap();
    member.adopt();
    member.wait_serving();
    let adopted = observe(member.addr());
    for (adopted, expected) in adopted.iter().zip(&expected) {
        assert_eq!(adopted, expected, "seed {seed}");
    }
    assert_eq!(adopted.len(), expected.len(), "seed {seed}");
    let (before, _) = verdict.split_once(" entries replayed").unwrap();
    before.rsplit(' ').next().unwrap().parse().unwrap()
}

fn kill_under_load(member: &mut Member, random: &mut Random, has_auth: bool) {
    let (addr, sent, requests) = (member.addr(), &AtomicU64::new(0), 100 + random.below(500));
    let (has_alarms, has_flushes) =
        (random.percent(if has_auth { 10 } else { 60 }), random.percent(50));
    thread::scope(|scope| {
        for (user, password) in [("root", "secret"), ("root", "secret"), ("ann", "first")] {
            let (random, is_root) = (Random(random.next()), user == "root");
            let mut workload = Workload { random, is_root, has_alarms, has_flushes, revision: 1 };
            scope.spawn(move || {
                let mut gateway = Gateway::new(addr);
                gateway.log_in(user, password);
                loop {
                    let (path, body) = workload.next();
                    let Ok(response) = gateway.try_call(path, &body) else { return };
                    workload.revision =
                        workload.revision.max(number(&response["header"]["revision"]));
                    if sent.fetch_add(1, Ordering::Relaxed) > 2 * requests {
                        return;
                    }
                }
            });
        }
        let is_loaded = poll(WAIT, || (sent.load(Ordering::Relaxed) >= requests).then_some(()));
        member.server.kill();
        assert!(is_loaded.is_some(), "etcd has stopped responding");
    });
}
