//! Replicas: their cost to the leader, the effect of a frozen one, and the delay of their pollers.

use std::{net::SocketAddr, rc::Rc, thread, time::Duration};

use futures_util::future::join_all;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
    task::{JoinSet, spawn_local},
    time::{sleep, sleep_until},
};

use super::{
    Bench,
    folder::{Folder, PollKind, Poller},
    grpc::Channel,
    load::block_on,
    long_polls::connections_max,
    v3::{self, Op, Target},
};
use crate::support::{
    now, process,
    server::{Program, Server},
    setting,
    stats::median,
};

/// The one-way delay of the link to a distant replica.
const LINK_DELAY: Duration = Duration::from_millis(100);
/// The pause between the puts of a steady load. Each is replicated alone, which costs the most.
const PUT_INTERVAL: Duration = Duration::from_millis(5);
/// How often each of two alternatives is measured in a round.
const PAIRS: usize = 4;
const POLLERS: usize = 10_000;

/// Measures each replica scenario once.
pub async fn run(bench: &mut Bench, program: &Program) {
    frozen(bench, program).await;
    leader_cost(bench, program).await;
    pollers(bench, program).await;
}

/// Alternates between a cluster without a replica, and one whose replica has just been frozen.
async fn frozen(bench: &mut Bench, program: &Program) {
    let [alone, leader] = [(); 2].map(|()| Server::start_cluster(program, &bench.parent, 3, &[]));
    let mut replica = leader.start_replica(&bench.parent, |peer| peer);
    let targets = [Target::filled(&alone).await, Target::filled(&leader).await];
    let mut p99 = [Vec::new(), Vec::new()];
    for _ in 0..PAIRS {
        p99[0].push(targets[0].measure(64, Op::Put, bench.time).await.p99_millis);
        replica.set_frozen(true);
        p99[1].push(targets[1].measure(64, Op::Put, bench.time).await.p99_millis);
        replica.set_frozen(false);
        replica.wait_until_serving();
    }
    for (name, p99) in ["no replica", "a frozen replica"].into_iter().zip(p99) {
        bench.results.add_figure(&format!("Put p99 with {name} (ms)"), program, median(&p99));
    }
}

/// Measures the leader's own CPU time per put, as replicas are added.
async fn leader_cost(bench: &mut Bench, program: &Program) {
    let flags = ["--election-timeout=3000".to_owned()];
    let leader = Server::start_cluster(program, &bench.parent, 3, &flags);
    let (target, mut replicas) = (Target::filled(&leader).await, Vec::new());
    let most = setting("BENCH_REPLICAS", 20) as usize;
    for count in [0, 1, most / 2, most] {
        replicas.resize_with(count, || leader.start_replica(&bench.parent, |peer| peer));
        let (load, mut cpu) = (target.start(64, Op::Put).await, 0.0);
        sleep(bench.time / 4).await;
        let interval = async {
            let before = process::cpu(leader.pid());
            sleep(bench.time).await;
            cpu = process::cpu(leader.pid()) - before;
        };
        let busy = load.measure_during(&leader, interval).await.0.count;
        replicas.iter_mut().for_each(Server::wait_until_serving);
        let steady = steady_puts(&leader, 2 * bench.time).await;
        for (load, micros) in [("64 clients", cpu * 1e6 / busy), ("200 puts/s", steady)] {
            let name = format!("Leader's CPU per put, {load}, {count} replicas (µs)");
            bench.results.add_figure(&name, program, micros);
        }
        let name = format!("Leader's memory, {count} replicas (MB)");
        let resident = process::resident(&leader.pid().to_string());
        bench.results.add_figure(&name, program, resident as f64 / 1e6);
    }
    assert!(leader.metric("etcd_server_is_leader") > 0.0, "the leader has changed");
}

/// Returns the leader's CPU time per put at a fixed rate, in microseconds.
async fn steady_puts(leader: &Server, time: Duration) -> f64 {
    let (channel, mut puts) = (Rc::new(Channel::open(leader.address()).await), JoinSet::new());
    let (started, before) = (now(), process::cpu(leader.pid()));
    let count = time.div_duration_f64(PUT_INTERVAL) as u32;
    for number in 0..count {
        sleep_until((started + PUT_INTERVAL * number).into()).await;
        let channel = Rc::clone(&channel);
        puts.spawn_local(async move { v3::put(&channel, v3::key(0), 0).await });
    }
    puts.join_all().await;
    (process::cpu(leader.pid()) - before) * 1e6 / f64::from(count)
}

/// Measures the time from a write on the leader until the last poller of a distant replica has it.
async fn pollers(bench: &mut Bench, program: &Program) {
    let leader = Server::start_cluster(program, &bench.parent, 3, &[]);
    let replica = leader.start_replica(&bench.parent, delayed_link);
    let [source, copy] = [&leader, &replica].map(|it| Folder {
        address: it.address(),
        kind: PollKind::Plain,
        keys: 1,
    });
    let (mut writer, mut number) = (source.connect().await, 0);
    for count in [100, POLLERS.min(connections_max() as usize)] {
        number += 1;
        let (revision, idle) = (source.write(&mut writer, number).await, replica.resident());
        sleep(3 * LINK_DELAY).await;
        let mut pollers = Poller::connect_all(copy, revision, count).await;
        let (mut delays, cpu_before) = (Vec::new(), replica.cpu());
        for _ in 0..PAIRS {
            join_all(pollers.iter_mut().map(Poller::send)).await;
            sleep(LINK_DELAY).await;
            while process::is_busy(replica.pid()) {
                sleep(Duration::from_millis(1)).await;
            }
            number += 1;
            let (started, revision) = (now(), source.write(&mut writer, number).await);
            for poller in &mut pollers {
                assert_eq!(poller.receive().await, revision);
            }
            delays.push(started.elapsed().as_secs_f64() * 1e3);
        }
        let name = format!("From a write to {count} pollers behind a link of 100 ms (ms)");
        bench.results.add_figure(&name, program, median(&delays));
        if count > 100 {
            let micros = (replica.cpu() - cpu_before) * 1e6 / (count * PAIRS) as f64;
            bench.results.add_figure("Replica's CPU per poller and change (µs)", program, micros);
            let kilobytes = replica.resident().saturating_sub(idle) as f64 / 1e3 / count as f64;
            bench.results.add_figure("Replica's memory per poller (kB)", program, kilobytes);
        }
    }
}

/// Returns an address whose connections reach `target` after [`LINK_DELAY`]. The replica's own
/// connections bypass it, but a write does not wait for those.
fn delayed_link(target: SocketAddr) -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound address");
    listener.set_nonblocking(true).expect("a socket option");
    let serve = async move {
        let listener = TcpListener::from_std(listener).expect("a runtime");
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(target).await else { continue };
            _ = (near.set_nodelay(true), far.set_nodelay(true));
            let (near, far) = (near.into_split(), far.into_split());
            spawn_local(copy_late(near.0, far.1));
            spawn_local(copy_late(far.0, near.1));
        }
    };
    thread::spawn(move || block_on(serve));
    address
}

async fn copy_late(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut chunks) = mpsc::channel(1024);
    spawn_local(async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer).await
            && sender.send((now() + LINK_DELAY, buffer[..len].to_vec())).await.is_ok()
        {}
    });
    while let Some((due, chunk)) = chunks.recv().await {
        sleep_until(due.into()).await;
        if to.write_all(&chunk).await.is_err() {
            return;
        }
    }
}
