//! A large keyspace: a new member's catch-up, memory use, the cost of operations, and a restart.

use std::time::Duration;

use callboard::http::v3::pb::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse, StatusRequest,
    StatusResponse,
};
use test_support::process::free_addr;
use tokio::time::sleep;

use super::{
    Bench,
    grpc::Channel,
    overhead::compare,
    results::number,
    v3::{self, Op, Target},
};
use crate::support::{
    now,
    server::{Program, Server},
};

const JOIN_TIMEOUT: Duration = Duration::from_secs(600);

/// Measures one member with `keys` keys. A second member joins when half of them are written.
pub async fn run(bench: &mut Bench, keys: usize) {
    let program = Program::callboard();
    let mut server = bench.start(&program, &["--quota-backend-bytes=-1".to_owned()]);
    v3::fill(&server, 0..keys / 2).await;
    join_under_load(bench, Target { server: &server, keys: keys / 2, tls: None }).await;
    v3::fill(&server, keys / 2..keys).await;

    let count = number(keys as f64);
    let gigabytes = server.resident() as f64 / 1e9;
    bench.results.add_figure(&format!("Memory with {count} keys (GB)"), &program, gigabytes);
    let small_server = bench.start(&program, &[]);
    let small = Target::filled(&small_server).await;
    let large = Target { server: &server, keys, tls: None };
    compare(bench, &format!("Put with {count} keys"), Op::Put, [small, large]).await;
    compare(bench, &format!("Get with {count} keys"), Op::Range(1), [small, large]).await;

    server.kill();
    let seconds = server.restart().as_secs_f64();
    let name = format!("Restart with {count} keys after `kill -9` (s)");
    bench.results.add_figure(&name, &program, seconds);
    v3::range(&Channel::open(server.address()).await, keys - 100, 100).await;
}

/// Measures the time from starting a learner until it is less than 100 ms behind the leader, which
/// serves puts as fast as it can. The learner is then removed.
async fn join_under_load(bench: &mut Bench, target: Target<'_>) {
    let (program, leader) = (Program::callboard(), Channel::open(target.server.address()).await);
    let gigabytes = status(&leader).await.db_size as f64 / 1e9;
    let peer = free_addr();
    let add = MemberAddRequest { peer_ur_ls: vec![format!("http://{peer}")], is_learner: true };
    let added = leader.call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add).await;
    let id = added.expect("a learner").member.expect("its ID").id;

    let started = now();
    let learner = target.server.spawn_joiner(&bench.parent, peer);
    let caught_up = async {
        loop {
            let index = status(&leader).await.raft_applied_index;
            sleep(Duration::from_millis(100)).await;
            if applied_index(&learner).await.is_some_and(|applied| applied >= index) {
                return started.elapsed().as_secs_f64();
            }
            assert!(started.elapsed() < JOIN_TIMEOUT, "the learner does not catch up");
        }
    };
    let load = target.start(64, Op::Put).await;
    let (puts, seconds) = load.measure_during(target.server, caught_up).await;
    let name = format!("Time for a learner to join a {gigabytes:.1} GB store under load (s)");
    bench.results.add_figure(&name, &program, seconds);
    bench.results.add_figure("Puts per second meanwhile, 64 clients", &program, puts.per_second);

    let remove = MemberRemoveRequest { id };
    let removed =
        leader.call::<MemberRemoveResponse>("/etcdserverpb.Cluster/MemberRemove", &remove);
    removed.await.expect("the learner is removed");
}

async fn status(channel: &Channel) -> StatusResponse {
    channel.call("/etcdserverpb.Maintenance/Status", &StatusRequest {}).await.expect("a status")
}

/// Returns `None` if the member is not serving yet.
async fn applied_index(member: &Server) -> Option<u64> {
    let stream = tokio::net::TcpStream::connect(member.address()).await.ok()?;
    let request = async { status(&Channel::over(stream)).await.raft_applied_index };
    tokio::time::timeout(Duration::from_millis(100), request).await.ok()
}
