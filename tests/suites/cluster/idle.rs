//! What a member does while it has no requests. Load on the machine can only lower these counts.

use std::{fs, time::Duration};

use test_support::{
    clock::{now, poll},
    cluster::{Cluster, SETTLE},
    server::Server,
};

const WINDOW: Duration = Duration::from_secs(2);

/// Returns how often the threads of a member have gone to sleep, and its calls that read a file.
fn activity(member: &Server) -> [u64; 2] {
    let field = |path: String, name| {
        let text = fs::read_to_string(path).ok()?;
        text.lines().find_map(|line| line.strip_prefix(name))?.trim().parse::<u64>().ok()
    };
    let threads = fs::read_dir(format!("/proc/{}/task", member.pid())).unwrap().flatten();
    let sleeps = threads.filter_map(|thread| {
        field(format!("{}/status", thread.path().display()), "voluntary_ctxt_switches:")
    });
    [sleeps.sum(), field(format!("/proc/{}/io", member.pid()), "syscr:").unwrap_or(0)]
}

/// Waits for a period in which a member stays within these numbers of wake-ups and reads per second.
fn wait_until_quiet(member: &Server, limits: [u64; 2]) {
    let mut rates = [0; 2];
    let is_quiet = poll(SETTLE, || {
        let (before, started) = (activity(member), now());
        poll(WINDOW, || None::<()>);
        let (after, millis) = (activity(member), started.elapsed().as_millis() as u64);
        rates = [0, 1].map(|at| after[at].saturating_sub(before[at]) * 1000 / millis);
        (rates[0] <= limits[0] && rates[1] <= limits[1]).then_some(())
    });
    assert!(is_quiet.is_some(), "wake-ups and reads per second: {rates:?}");
}

#[test]
fn an_idle_member_rests_and_still_expires_keys_and_history() {
    let flags = ["--auto-compaction-mode=periodic", "--auto-compaction-retention=5s"];
    let cluster = Cluster::start(1, &flags);
    for value in ["1", "2", "3"] {
        cluster.put(0, "/key", value);
    }
    wait_until_quiet(&cluster[0], [70, 60]);
    cluster.eventually(0, |client| {
        let response = client.get("/v2/keys/key?wait=true&waitIndex=2").ok()?;
        response.text().contains(r#""errorCode":401"#).then_some(())
    });

    // The ticks that were skipped must not count toward a TTL.
    let sent = now();
    cluster.client(0).put("/lock", &[("value", "x"), ("ttl", "1")]).unwrap();
    poll(SETTLE, || cluster.get(0, "/lock").is_none().then_some(())).expect("the key expires");
    assert!(sent.elapsed() >= Duration::from_secs(1));
}

#[test]
fn the_members_of_an_idle_cluster_rest() {
    let cluster = Cluster::start(3, &[]);
    cluster.iter().for_each(|member| wait_until_quiet(member, [120, 60]));
}
