//! Servers that run at the same time and take turns in many short rounds: the recommended cluster,
//! and open members of this and the previous release.

use std::time::Duration;

use futures_util::{StreamExt as _, future::join_all, stream};
use tokio::time::sleep;

use super::{
    Bench,
    clients::Clients,
    long_polls::{self, PATH},
    results::number,
    tls::{Certificates, Endpoint},
    users, v2,
    v3::{Op, Target},
};
use crate::support::{
    http::Connection,
    is_wanted, now,
    server::{Program, Server},
    setting,
};

/// The parts of [`secure`].
pub const SECURE_GROUPS: [&str; 3] = ["secure-grpc", "secure-kv", "secure-pollers"];
const SECURE: &str = "Three members with TLS and a user";
const OPEN: &str = "Without TLS or users";
pub const ROUND_TIME: Duration = Duration::from_millis(400);
pub const OPS: [(&str, Op); 2] = [("put", Op::Put), ("get", Op::Range(1))];

pub fn rounds() -> usize {
    setting("BENCH_SHORT_ROUNDS", 21) as usize
}

/// Measures clusters with mutual TLS for clients and peers, and a user with one prefix.
pub async fn secure(bench: &mut Bench, programs: &[Program]) {
    let (certificates, user) = (Certificates::new(&bench.parent), users::name(0));
    let servers: Vec<_> = programs.iter().map(|it| certificates.start(bench, it, 3)).collect();
    let mut sides = Vec::new();
    for (program, server) in programs.iter().zip(&servers) {
        users::create(server, program, &certificates, 1).await;
        let [certified, anonymous] =
            [Some(&*user), None].map(|it| certificates.endpoint(server, it));
        Target::filled_through(server, &certified).await;
        sides.push((program, server, certified, anonymous));
    }
    let password = users::password_header(&user);
    for (name, op) in OPS {
        let (mut grpc, mut kv) = (Vec::new(), Vec::new());
        for &(program, server, ref certified, ref anonymous) in &sides {
            grpc.push((program, Clients::grpc(Target::of(server, certified), op).await));
            if !program.is_etcd() {
                kv.push((program, Clients::kv(Target::of(server, anonymous), op, &password).await));
            }
        }
        if is_wanted("secure-grpc") {
            take_turns(bench, SECURE, &format!("gRPC {name}"), grpc).await;
        }
        if is_wanted("secure-kv") {
            take_turns(bench, SECURE, &format!("`/kv` {name}"), kv).await;
        }
    }
    let most = long_polls::connections_max().min(10_000) as usize;
    for count in [1, 1000, most].into_iter().filter(|_| is_wanted("secure-pollers")) {
        // There are not enough file descriptors for the pollers of all servers at once.
        for _ in 0..bench.rounds {
            for &(program, server, ..) in &sides {
                let members = server.followers().iter().chain([server]);
                let endpoints: Vec<_> =
                    members.map(|member| certificates.endpoint(member, Some(&user))).collect();
                let name = match count {
                    1 => "From a write to one poller on a follower (ms)".to_owned(),
                    _ => {
                        format!("From a write to the last of {} pollers (ms)", number(count as f64))
                    }
                };
                for millis in notify(&endpoints, count, rounds().div_ceil(bench.rounds)).await {
                    bench.results.add_cell(SECURE, &name, program, millis);
                }
            }
            sides.reverse();
        }
    }
}

/// Measures one and three members without TLS or users.
pub async fn open(bench: &mut Bench, programs: &[Program]) {
    for (members, size) in [("One member", 1), ("Three members", 3)] {
        let start = |program| Server::start_cluster(program, &bench.parent, size, &[]);
        let servers: Vec<_> = programs.iter().map(start).collect();
        let targets = join_all(servers.iter().map(Target::filled)).await;
        for (name, op) in OPS {
            let clients = join_all(targets.iter().map(|&target| Clients::grpc(target, op))).await;
            let sides = programs.iter().zip(clients).collect();
            take_turns(bench, OPEN, &format!("{members}: {name}"), sides).await;
        }
    }
}

/// Runs each side once per round, in alternating order. The first round is a warm-up.
pub async fn take_turns(
    bench: &mut Bench,
    table: &'static str,
    name: &str,
    mut sides: Vec<(&Program, Clients<'_>)>,
) {
    for round in 0..=rounds() {
        for (program, clients) in &sides {
            let load = clients.measure(ROUND_TIME).await;
            let figures = [
                ("per second", load.per_second),
                ("p99 (ms)", load.p99_millis),
                ("CPU (µs)", load.cpu_micros),
            ];
            for (unit, value) in figures.into_iter().filter(|_| round > 0) {
                bench.results.add_cell(table, &format!("{name}, {unit}"), program, value);
            }
        }
        sides.reverse();
    }
}

/// Spreads v2 polls over the members, and wakes them repeatedly by a write through the last member.
/// Returns the milliseconds from sending each write until all polls have returned.
async fn notify(members: &[Endpoint], count: usize, writes: usize) -> Vec<f64> {
    let connect = async |endpoint: &Endpoint| endpoint.http1().await.expect("a connection");
    let mut pollers: Vec<Connection> =
        stream::iter(members.iter().cycle().take(count)).map(connect).buffered(32).collect().await;
    let mut writer = connect(members.last().expect("a leader")).await;
    let mut revision = v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
    let mut delays = Vec::new();
    for _ in 0..writes {
        let poll = v2::get(PATH, &v2::wait_query(revision));
        join_all(pollers.iter_mut().map(async |poller| {
            poller.send(&poll).await.expect("an open connection");
            poller.head().await.expect("the response head");
        }))
        .await;
        sleep(Duration::from_millis(50)).await;
        let started = now();
        let write = async { v2::call(&mut writer, &v2::set(PATH), "set", PATH).await };
        let events = join_all(pollers.iter_mut().map(|poller| v2::receive(poller, "set", PATH)));
        let (written, received) = tokio::join!(write, events);
        delays.push(started.elapsed().as_secs_f64() * 1e3);
        assert!(received.iter().all(|&it| it == written), "a poll has the wrong event");
        revision = written;
    }
    delays
}
