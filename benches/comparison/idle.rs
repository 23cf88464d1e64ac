//! The CPU time of members that have data, and few or no requests.

use std::time::Duration;

use tokio::time::{interval, sleep};

use super::{
    Bench,
    grpc::Channel,
    v3::{self, Target},
};
use crate::support::{
    now,
    server::{Program, Server},
};

/// How long the members get to finish the work that the data has caused.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const MEASURED_TIME: Duration = Duration::from_secs(7);
const PUT_INTERVAL: Duration = Duration::from_millis(100);

/// Measures one idle member, three idle members, and three members with ten puts per second.
pub async fn run(bench: &mut Bench, program: &Program) {
    let single = bench.start(program, &[]);
    let millis = idle(&single).await;
    bench.results.add_figure("CPU of one idle member (ms per second)", program, millis);
    drop(single);

    let leader = Server::start_cluster(program, &bench.parent, 3, &[]);
    let millis = idle(&leader).await;
    bench.results.add_figure("CPU of three idle members (ms per second)", program, millis);

    let channel = Channel::open(leader.address()).await;
    let puts = async {
        let mut ticks = interval(PUT_INTERVAL);
        for number in 0..=MEASURED_TIME.div_duration_f64(PUT_INTERVAL) as u64 {
            ticks.tick().await;
            v3::change(&channel, v3::key(0), number).await;
        }
    };
    let millis = millis_per_second(&leader, puts).await;
    let name = "CPU of three members at 10 writes per second (ms per second)";
    bench.results.add_figure(name, program, millis);
}

async fn idle(server: &Server) -> f64 {
    Target::filled(server).await;
    sleep(SETTLE_TIME).await;
    millis_per_second(server, sleep(MEASURED_TIME)).await
}

/// Returns the CPU time of all members during `work`.
async fn millis_per_second(server: &Server, work: impl Future<Output = ()>) -> f64 {
    let (before, started) = (server.thread_times(), now());
    work.await;
    let after = server.thread_times();
    let spent = after.iter().map(|(thread, time)| time - before.get(thread).unwrap_or(&0.0));
    spent.sum::<f64>() * 1e3 / started.elapsed().as_secs_f64()
}
