//! The smallest size of a mailbox cuts off no member.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use callboard::config::settings::SETTINGS;
use test_support::{cluster::Cluster, http::Request};

const MEMBERS: usize = 5;

/// Stops the writers when it is dropped, so that a failure does not leave the test waiting.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn five_members_serve_with_every_mailbox_at_size_one() {
    let mailboxes = SETTINGS.iter().filter(|setting| setting.name.starts_with("mailbox-"));
    let flags: Vec<_> = mailboxes.map(|setting| format!("--{}=1", setting.name)).collect();
    assert!(flags.iter().any(|flag| flag == "--mailbox-peer=1"));
    let mut cluster =
        Cluster::start(MEMBERS, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    serves_under_load(&cluster, "first");

    // The new leader sends to other members first, and the old one has to catch up.
    let leader = cluster.leader();
    cluster.member(leader).terminate();
    cluster.put((leader + 1) % MEMBERS, "/missed", "x");
    cluster.member(leader).spawn();
    serves_under_load(&cluster, "second");
    cluster.agree();
}

/// Checks writes, linearizable reads and leases through each member, while all of them get writes.
fn serves_under_load(cluster: &Cluster, value: &str) {
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        for n in 0..MEMBERS {
            cluster
                .eventually(n, |client| client.get("/readyz").ok().filter(|it| it.status() == 200));
            let mut client = cluster.client(n);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    _ = client.put("/load", &[("value", "x")]); // a full mailbox rejects some
                }
            });
        }
        for n in 0..MEMBERS {
            let key = format!("/member{n}");
            cluster.put(n, &key, value);
            for other in 0..MEMBERS {
                assert_eq!(cluster.get(other, &key).as_deref(), Some(value), "n{other}");
            }
            let post = |path, body: &str| {
                let request = Request::new("POST", path).body(body);
                cluster.eventually(n, |client| {
                    client.send(&request).ok().filter(|it| it.status() == 200)
                })
            };
            let granted = post("/v3/lease/grant", r#"{"TTL":600}"#).text();
            let granted: serde_json::Value = serde_json::from_str(&granted).unwrap();
            let left = post("/v3/lease/timetolive", &format!(r#"{{"ID":{}}}"#, granted["ID"]));
            assert!(left.text().contains(r#""grantedTTL":"600""#), "{}", left.text());
        }
    });
}
