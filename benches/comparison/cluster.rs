//! Three members: throughput, and the interruption after the leader or all members are killed.

use std::{cell::RefCell, rc::Rc, time::Duration};

use callboard::http::v3::pb::etcdserverpb::{PutRequest, PutResponse};
use tokio::{task::JoinSet, time::sleep};

use super::{
    Bench,
    grpc::Channel,
    v3::{self, Op, Target},
};
use crate::support::{
    now,
    server::{Program, Server},
};

const PUT_INTERVAL: Duration = Duration::from_millis(5);
/// How long puts are sent before and after the kill.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Measures clients of the leader. The CPU time is the total of all members.
pub async fn throughput(bench: &mut Bench, program: &Program) {
    let leader = Server::start_cluster(program, &bench.parent, 3, &[]);
    let target = Target::filled(&leader).await;
    for (name, clients, op) in [
        ("Three members: put, 64 clients", 64, Op::Put),
        ("Three members: put, 1,000 clients", 1000, Op::Put),
        ("Three members: linearizable get, 64 clients", 64, Op::Range(1)),
    ] {
        bench.results.add_load(name, program, target.measure(clients, op, bench.time).await);
    }
}

/// Measures the longest gap between acknowledged puts at a follower when the leader gets SIGKILL.
/// Puts are sent at a fixed rate, so that a lost one does not delay the others.
pub async fn failover(bench: &mut Bench, program: &Program) {
    let mut leader = Server::start_cluster(program, &bench.parent, 3, &[]);
    let channel = Channel::open(leader.followers()[0].address()).await;
    let acknowledged = Rc::new(RefCell::new(Vec::new()));
    let mut puts = JoinSet::new();
    let mut send_put = async || {
        let (channel, acknowledged) = (channel.clone(), Rc::clone(&acknowledged));
        puts.spawn_local(async move {
            let request = PutRequest { key: v3::key(0), value: v3::VALUE, ..PutRequest::default() };
            if channel.call::<PutResponse>(v3::PUT, &request).await.is_ok() {
                acknowledged.borrow_mut().push(now());
            }
        });
        sleep(PUT_INTERVAL).await;
    };
    let started = now();
    while started.elapsed() < 2 * SETTLE_TIME {
        send_put().await;
    }
    leader.kill();
    let killed = now();
    while acknowledged.borrow().last().is_none_or(|&last| last < killed + SETTLE_TIME) {
        assert!(killed.elapsed() < FAILOVER_TIMEOUT, "no new leader");
        send_put().await;
    }
    let gap = acknowledged.borrow().windows(2).map(|pair| pair[1] - pair[0]).max();
    let millis = gap.expect("acknowledged puts").as_secs_f64() * 1e3;
    bench.results.add_figure("Gap in writes after `kill -9` of the leader (ms)", program, millis);
}

/// Measures the time until a put succeeds when all members are killed and started again.
pub async fn restart(bench: &mut Bench, program: &Program) {
    let mut cluster = Server::start_cluster(program, &bench.parent, 3, &[]);
    Target::filled(&cluster).await;
    let (restarted, serving) = (cluster.restart_cluster(), now());
    v3::put(&Channel::open(cluster.address()).await, v3::key(0), 0).await;
    let millis = (restarted + serving.elapsed()).as_secs_f64() * 1e3;
    bench.results.add_figure(
        "First write after restarting all three members (ms)",
        program,
        millis,
    );
}
