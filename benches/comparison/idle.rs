//! The CPU time of members that have data, and few or no requests.

use std::time::Duration;

use futures_util::future::join_all;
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

const TABLE: &str = "CPU (ms per second)";
/// How long the members get to finish the work that the data has caused.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const ROUND_TIME: Duration = Duration::from_secs(3);
const PUT_INTERVAL: Duration = Duration::from_millis(100);

/// Measures one and three members, when idle and with ten puts per second. The servers run at the same
/// time, and their puts alternate.
pub async fn run(bench: &mut Bench, programs: &[Program]) {
    for (members, size) in [("One member", 1), ("Three members", 3)] {
        let start = |program| Server::start_cluster(program, &bench.parent, size, &[]);
        let servers: Vec<_> = programs.iter().map(start).collect();
        join_all(servers.iter().map(Target::filled)).await;
        let channels = join_all(servers.iter().map(|server| Channel::open(server.address()))).await;
        sleep(SETTLE_TIME).await;
        for (load, has_puts) in [("idle", false), ("10 writes per second", true)] {
            for _ in 0..bench.rounds {
                let before: Vec<_> = servers.iter().map(Server::thread_times).collect();
                let started = now();
                if has_puts {
                    put_in_turn(&channels).await;
                } else {
                    sleep(ROUND_TIME).await;
                }
                let seconds = started.elapsed().as_secs_f64();
                for ((program, server), before) in programs.iter().zip(&servers).zip(&before) {
                    let millis = server.cpu_since(before) * 1e3 / seconds;
                    bench.results.add_cell(TABLE, &format!("{members}, {load}"), program, millis);
                }
            }
        }
    }
}

/// Puts a key through each channel once per [`PUT_INTERVAL`], for one round.
async fn put_in_turn(channels: &[Channel]) {
    let mut ticks = interval(PUT_INTERVAL / channels.len() as u32);
    for number in 0..ROUND_TIME.div_duration_f64(PUT_INTERVAL) as u64 {
        for channel in channels {
            ticks.tick().await;
            v3::change(channel, v3::key(0), number).await;
        }
    }
}
