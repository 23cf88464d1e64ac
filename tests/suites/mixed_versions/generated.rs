//! Sends the keyspace generator's commands to members of both versions, whose states must stay equal.

use std::collections::BTreeMap;

use callboard::command::{Proposal, ProposalId};
use callboard::storage::mvcc::State;
use callboard::types::{Term, UnixNanos};
use keyspace_test::generator::{Generator, MEMBER, ROLE, USER};
use serde_json::{Value, json};
use test_support::clock::poll;
use test_support::cluster::{Cluster, SETTLE};
use test_support::commands::{upgrade, wait_for};
use test_support::http::Request;
use test_support::matrix::few_or_all;
use test_support::random::Random;
use test_support::server::Server;

use super::requests::{self, base64, post};
use super::{CURRENT, cluster_version::without_last_founder, move_leader, previous_release};

const COMMANDS_PER_SEED: usize = 60;

/// Sends a request until it succeeds, or has succeeded without a response.
fn call(cluster: &Cluster, request: &Request) {
    cluster.eventually(0, |client| {
        let response = client.send(request).ok()?;
        let is_done = response.status() == 200 || response.text().contains("already exists");
        is_done.then_some(())
    });
}

struct User {
    name: &'static str,
    token: String,
}

fn with_user(request: Request, api: &str, user: Option<&User>) -> Request {
    let Some(User { name, token }) = user else { return request };
    let basic = format!("Basic {}", base64(format!("{name}:pass")));
    request.header("Authorization", if api == "v2" { &basic } else { token })
}

/// Returns `root` and a user that is limited to a prefix.
fn enable_authentication(cluster: &Cluster) -> Vec<User> {
    for (user, role) in [("root", "root"), (USER, ROLE)] {
        call(cluster, &post("auth/role/add", json!({"name": role})));
        call(cluster, &post("auth/user/add", json!({"name": user, "password": "pass"})));
        call(cluster, &post("auth/user/grant", json!({"user": user, "role": role})));
    }
    let prefix = json!({"permType": "READWRITE", "key": base64("/a/"), "range_end": base64("/a0")});
    call(cluster, &post("auth/role/grant", json!({"name": ROLE, "perm": prefix})));
    let log_in = |name: &'static str| {
        cluster.eventually(0, |client| {
            client.send(&post("auth/enable", json!({}))).ok()?;
            let login = post("auth/authenticate", json!({"name": name, "password": "pass"}));
            let response: Value = serde_json::from_str(&client.send(&login).ok()?.text()).ok()?;
            Some(User { name, token: response["token"].as_str()?.to_owned() })
        })
    };
    vec![log_in("root"), log_in(USER)]
}

/// Waits until all members have one hash, which covers directories, leases, roles and the history.
fn assert_equal_hashes(cluster: &Cluster, user: Option<&User>, seed: u64) {
    let request = with_user(post("maintenance/hash", json!({})), "v3", user);
    let hash = |n| {
        let response = cluster.client(n).send(&request).ok()?;
        serde_json::from_str::<Value>(&response.text()).ok()?["hash"].as_u64()
    };
    let are_equal = poll(SETTLE, || {
        let first = hash(0)?;
        (hash(1)? == first && hash(2)? == first).then_some(())
    });
    assert!(are_equal.is_some(), "the hashes after seed {seed}: {:?}", [0, 1, 2].map(hash));
}

#[test]
fn both_releases_apply_commands_alike_at_the_lowest_cluster_version() {
    let mut cluster = without_last_founder(&["--bcrypt-cost=4"]);
    // Founders that restart before all have met leave the version unchanged.
    cluster[..2].iter_mut().for_each(Server::kill);
    cluster[1].set_binary(CURRENT.as_ref());
    let mut cluster = cluster.started();
    let users = apply_generated_commands(&mut cluster, "is 0.5");
    // This build replays the log that the previous release has applied.
    upgrade(&mut cluster[0]);
    wait_for(&cluster[0], "--user=root:pass cluster-version raise --yes", "is 0.11");
    assert_equal_hashes(&cluster, users.first(), u64::MAX);
}

#[test]
fn both_releases_apply_commands_alike_at_the_latest_shared_cluster_version() {
    let mut cluster = Cluster::stopped(3, &["--bcrypt-cost=4"]);
    cluster.member(0).set_binary(&previous_release());
    apply_generated_commands(&mut cluster.started(), "is 0.10");
}

/// Member 0 leads first, and then member 1. The last third has authentication, with the returned users.
fn apply_generated_commands(cluster: &mut Cluster, version: &str) -> Vec<User> {
    let seeds: u64 =
        std::env::var("CALLBOARD_SEEDS").map_or(few_or_all(6, 18), |seeds| seeds.parse().unwrap());
    wait_for(&cluster[0], "cluster-version status", version);
    move_leader(cluster, 0);
    let mut clients = [0, 1, 2].map(|n| cluster.client(n));
    // This state only gives the generator plausible revisions and values.
    let mut state = State::bootstrap(Vec::new());
    let (mut random, mut users) = (Random(0), Vec::new());
    let mut accepted = BTreeMap::<_, u64>::new();
    for seed in 0..seeds {
        if seed == seeds / 3 {
            move_leader(cluster, 1);
        }
        if seed == seeds * 2 / 3 {
            users = enable_authentication(cluster);
        }
        let mut generator = Generator::new(seed);
        for _ in 0..COMMANDS_PER_SEED {
            let command = generator.command(&state);
            let Some((api, request)) = requests::of(&command, &mut random) else { continue };
            let user = users.get(random.index(users.len()));
            let n = random.index(clients.len());
            let response = clients[n].send(&with_user(request, api, user));
            if response.is_ok_and(|response| response.status() < 300) {
                *accepted.entry((api, n)).or_default() += 1;
                *accepted.entry((user.map_or("no user", |user| user.name), n)).or_default() += 1;
                let (id, time) = (ProposalId(0), UnixNanos(1));
                let proposal = Proposal { id, member: MEMBER, time, command };
                state.apply(state.applied_index.next(), Term(1), Some(&proposal));
            }
        }
        assert_equal_hashes(cluster, users.first(), seed);
    }
    wait_for(&cluster[0], "--user=root:pass cluster-version status", version);
    for kind in ["v2", "v3", "kv", "root", USER] {
        assert!((0..3).all(|n| accepted.contains_key(&(kind, n))), "too few writes: {accepted:?}");
    }
    users
}
