//! Pollers behind the proxy see what direct pollers see, while members are killed and frozen.

use std::{env, sync::atomic::AtomicBool, time::Duration};

use serde_json::Value;
use test_support::{
    cluster::{Cluster, SETTLE},
    matrix::few_or_all,
    random::Random,
};

use super::*;

/// The number of pollers of each API behind the proxy.
const GROUP: usize = 4;
const WRITES_PER_STEP: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Api {
    /// Every change of a folder on `/kv`.
    Changes,
    V2,
    /// The list of a folder, by its tag.
    Folder,
    Services,
}

/// What a poller has received.
#[derive(Debug, Default, PartialEq)]
struct Received {
    /// The revision and the key of each event. Empty for the polls of a state.
    events: Vec<(u64, String)>,
    /// The number of instances in the last state.
    count: usize,
}

struct Poller {
    api: Api,
    /// The proxy, or all members.
    addrs: Vec<SocketAddr>,
    revision: AtomicU64,
}

impl Poller {
    fn target(&self, revision: u64, tag: &str) -> String {
        match self.api {
            Api::Changes => format!("/kv/services/?prefix&wait&timeout=10m&since={revision}"),
            Api::V2 => {
                format!("/v2/keys/services?wait=true&recursive=true&waitIndex={}", revision + 1)
            }
            Api::Folder => format!("/kv/services/?prefix&wait&keys_only&etag={tag}"),
            Api::Services => format!("/services/web?wait&since={revision}"),
        }
    }

    /// Polls until it has received the revision in `last`.
    fn run(&self, last: &AtomicU64, is_aborted: &AtomicBool) -> Received {
        let is_direct = self.addrs.len() > 1;
        // Only a direct poller gives up on a member.
        let limit = if is_direct { Duration::from_secs(1) } else { 2 * SETTLE };
        let mut clients = self.addrs.iter().cycle().map(|addr| Client::new(*addr).timeout(limit));
        let mut client = clients.next().unwrap();
        let (mut received, mut tag) = (Received::default(), "0".to_owned());
        let mut revision = self.revision.load(Ordering::Relaxed);
        while revision < last.load(Ordering::Relaxed) && !is_aborted.load(Ordering::Relaxed) {
            let response = match client.get(&self.target(revision, &tag)) {
                Ok(response) if response.status() == 200 => response,
                // A slow election makes the members themselves respond with 503.
                result if is_direct || result.as_ref().is_ok_and(|it| it.status() == 503) => {
                    client = clients.next().unwrap();
                    test_support::clock::pause();
                    continue;
                }
                _ if is_aborted.load(Ordering::Relaxed) => break,
                result => {
                    panic!("{:?} after {revision}: {:?}", self.api, result.map(|it| it.text()))
                }
            };
            let body: Value = serde_json::from_slice(&response.body).unwrap();
            let next =
                body["revision"].as_u64().or(body["node"]["modifiedIndex"].as_u64()).unwrap();
            assert!(next >= revision, "{:?} went from {revision} to {next}", self.api);
            match self.api {
                Api::Changes => received.events.push((next, body["events"][0]["key"].to_string())),
                Api::V2 => received.events.push((next, body["node"]["key"].to_string())),
                Api::Folder | Api::Services => {
                    received.count = response.text().matches("marker-").count();
                    tag = response.header("ETag").unwrap().replace('"', "");
                }
            }
            revision = next;
            self.revision.store(revision, Ordering::Relaxed);
        }
        received
    }
}

/// Ends the pollers if the test fails.
struct AbortGuard<'a>(&'a AtomicBool, Proxy);

impl Drop for AbortGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        if thread::panicking() {
            eprintln!("{}", self.1.process.log());
        }
    }
}

fn run_seed(seed: u64) {
    eprintln!("seed {seed}");
    let (mut random, mut cluster) = (Random(seed), Cluster::start(3, &[]));
    let mut written = 0;
    let mut write = |cluster: &Cluster, member: usize| {
        written += 1;
        index_in(
            &cluster.put(member, &format!("/services/web/marker-{written}"), "10.0.0.1:1").head,
        )
    };
    let (first, members) = (write(&cluster, 0), [0, 1, 2].map(|n| cluster[n].client_addr()));
    let proxy = Proxy::start(&members, &["--http-workers=2"]);
    let poller =
        |api, addrs: &[SocketAddr]| Poller { api, addrs: addrs.to_vec(), revision: first.into() };
    let groups = [Api::Changes, Api::V2, Api::Folder, Api::Services]
        .map(|api| (poller(api, &members), [(); GROUP].map(|()| poller(api, &[proxy.addr]))));
    let (last, is_aborted) = (&AtomicU64::new(u64::MAX), &AtomicBool::new(false));
    let wait_for = |revision: u64| {
        let proxied = || groups.iter().flat_map(|(_, proxied)| proxied);
        let lagging = || proxied().find(|it| it.revision.load(Ordering::Relaxed) < revision);
        poll(SETTLE, || lagging().is_none().then_some(()));
        assert!(lagging().is_none(), "{:?} lacks revision {revision}", lagging().map(|it| it.api));
    };
    thread::scope(|scope| {
        let _guard = AbortGuard(is_aborted, proxy);
        let threads = groups.each_ref().map(|(direct, proxied)| {
            (
                scope.spawn(|| direct.run(last, is_aborted)),
                proxied.each_ref().map(|it| scope.spawn(|| it.run(last, is_aborted))),
            )
        });
        // Each member has its turn, so that every group loses the one that it polls.
        let (start, mut is_frozen, mut revision) = (random.index(3), random.percent(50), first);
        for victim in (start..start + few_or_all(3, 9)).map(|step| step % 3) {
            let (writer, fault_at) =
                ((victim + 1 + random.index(2)) % 3, random.index(WRITES_PER_STEP));
            eprintln!("member {victim}, frozen: {is_frozen}");
            for step in 0..WRITES_PER_STEP {
                if step == fault_at && is_frozen {
                    cluster[victim].signal(Signal::STOP);
                } else if step == fault_at {
                    cluster.member(victim).kill();
                }
                revision = write(&cluster, writer);
            }
            wait_for(revision);
            if is_frozen {
                cluster[victim].signal(Signal::CONT);
            } else {
                cluster.member(victim).restart();
            }
            cluster.agree();
            is_frozen = !is_frozen || random.percent(30);
        }
        last.store(revision + 1, Ordering::Relaxed);
        write(&cluster, 0);
        for (direct, proxied) in threads {
            let expected = direct.join().unwrap();
            assert_ne!(expected, Received::default());
            for poller in proxied {
                assert_eq!(poller.join().unwrap(), expected);
            }
        }
    });
}

#[test]
fn pollers_behind_the_proxy_see_what_direct_pollers_see() {
    let setting = |name, default| env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = setting("CALLBOARD_SEED", 1);
    (first..first + setting("CALLBOARD_SEEDS", few_or_all(1, 5))).for_each(run_seed);
}
