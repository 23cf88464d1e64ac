//! Long polls that follow a folder: the time to catch up with a burst, the delay under steady
//! writes, and the cost of a single change.

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    rc::Rc,
    time::{Duration, Instant},
};

use tokio::{
    task::JoinSet,
    time::{sleep, sleep_until},
};

use super::{
    Bench,
    consul::Consul,
    folder::{Folder, PollKind, Poller},
};
use crate::support::{is_wanted, now, process, server::Program, stats::percentile};

const BURST_WRITES: usize = 2000;
const ROUND_TRIP: Duration = Duration::from_millis(50);
const POLLERS: usize = 1000;
const STEADY_KEYS: usize = 100;
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
/// This many connections keep up the rate of writes until each write takes half a second.
const WRITERS: u32 = 500;
const WARM_UP: Duration = Duration::from_secs(1);
/// How long the pollers may take to receive the last of the steady writes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Workload {
    Burst,
    Steady,
    Change,
}

/// A revision, and when its write was due or a poller received it.
#[derive(Clone, Copy)]
struct TimedRevision {
    revision: u64,
    time: Instant,
}

/// Returns the workloads that `BENCH_ONLY` selects. A poll that returns one revision would take
/// minutes to catch up, so it is measured only with single changes.
fn workloads(kind: PollKind) -> Vec<Workload> {
    let all =
        [("change", Workload::Change), ("burst", Workload::Burst), ("steady", Workload::Steady)];
    let count = if matches!(kind, PollKind::Plain | PollKind::Etcd) { 1 } else { all.len() };
    all[..count]
        .iter()
        .filter(|(name, _)| is_wanted(&format!("follow-{name}-{}", kind.names().0)))
        .map(|(_, workload)| *workload)
        .collect()
}

/// Whether `BENCH_ONLY` selects a workload for this kind of poll.
pub fn is_selected(kind: PollKind) -> bool {
    !workloads(kind).is_empty()
}

/// Runs one round of the selected workloads, with a new server for each kind of poll.
pub async fn run(bench: &mut Bench, programs: &[Program], consul: Option<&Consul>) {
    for program in programs {
        let kinds: &[PollKind] = if program.is_etcd() {
            &[PollKind::Etcd]
        } else {
            &[PollKind::Plain, PollKind::Limit, PollKind::Folder]
        };
        for &kind in kinds.iter().filter(|kind| is_selected(**kind)) {
            let server = bench.start(program, &[]);
            measure(bench, &program.name, server.address(), server.pid(), kind).await;
        }
    }
    if let Some(consul) = consul.filter(|_| is_selected(PollKind::Consul)) {
        let agent = consul.start(&bench.parent);
        let pid = process::innermost(agent.process.pid());
        measure(bench, &consul.name, agent.address, pid, PollKind::Consul).await;
    }
}

async fn measure(bench: &mut Bench, server: &str, address: SocketAddr, pid: u32, kind: PollKind) {
    let name = format!("{server}, {}", kind.names().1);
    let folder = |keys| Folder { address, kind, keys };
    for workload in workloads(kind) {
        match workload {
            Workload::Burst => bench.results.add_burst(&name, burst(folder(BURST_WRITES)).await),
            Workload::Steady => {
                let figures = steady(folder(STEADY_KEYS), pid, 2 * bench.time).await;
                bench.results.add_steady(&name, figures);
            }
            Workload::Change => {
                bench.results.add_change(&name, change(folder(1), pid, bench.time).await);
                // The cost of these polls depends on the size of the folder.
                if matches!(kind, PollKind::Folder | PollKind::Consul) {
                    let figures = change(folder(STEADY_KEYS), pid, bench.time).await;
                    bench.results.add_change(&format!("{name}, {STEADY_KEYS} keys"), figures);
                }
            }
        }
    }
}

/// Changes every key between two polls of a distant client. Returns the milliseconds and the polls
/// that the client then needs to catch up.
async fn burst(folder: Folder) -> [f64; 2] {
    let mut poller = Poller::connect_all(folder, folder.fill(0).await, 1).await.remove(0);
    let last = folder.fill(folder.keys).await;
    let (started, mut polls) = (now(), 0);
    while poller.revision < last {
        sleep(ROUND_TRIP).await;
        poller.send().await;
        poller.receive().await;
        polls += 1;
    }
    [started.elapsed().as_secs_f64() * 1e3, f64::from(polls)]
}

/// Changes one key whenever all pollers wait. Returns the server's CPU time per change, and the time
/// until the last poller has the change, in milliseconds.
async fn change(folder: Folder, pid: u32, time: Duration) -> [f64; 2] {
    let mut pollers = Poller::connect_all(folder, folder.fill(0).await, POLLERS).await;
    let (mut writer, mut number) = (folder.connect().await, folder.keys);
    let mut cycle = async || {
        for poller in &mut pollers {
            poller.send().await;
        }
        // The polls are waiting once the server is idle.
        while process::is_busy(pid) {
            sleep(Duration::from_millis(1)).await;
        }
        let started = now();
        let revision = folder.write(&mut writer, number).await;
        number += 1;
        for poller in &mut pollers {
            assert_eq!(poller.receive().await, revision);
        }
        started.elapsed()
    };
    cycle().await; // grows the buffers
    let (started, cpu_before) = (now(), process::cpu(pid));
    let (mut changes, mut delay) = (0, Duration::ZERO);
    while started.elapsed() < time {
        delay += cycle().await;
        changes += 1;
    }
    [process::cpu(pid) - cpu_before, delay.as_secs_f64()].map(|sum| sum * 1e3 / f64::from(changes))
}

/// Writes at a fixed rate while each poller polls again as soon as it has a response. Returns the
/// writes per second, the p50 and p99 delay in milliseconds, and the percentage of a core that the
/// server and the clients use.
async fn steady(folder: Folder, pid: u32, time: Duration) -> [f64; 5] {
    let (mut pollers, mut receipts) = (JoinSet::<()>::new(), Vec::new());
    for mut poller in Poller::connect_all(folder, folder.fill(0).await, POLLERS).await {
        let received = Rc::new(RefCell::new(Vec::new()));
        receipts.push(Rc::clone(&received));
        pollers.spawn_local(async move {
            loop {
                poller.send().await;
                let revision = poller.receive().await;
                received.borrow_mut().push(TimedRevision { revision, time: now() });
            }
        });
    }
    let acknowledged = Rc::new(Cell::new(0));
    let writers = start_writers(folder, time, &acknowledged).await;
    sleep(WARM_UP).await;
    acknowledged.set(0);
    let (started, server_before, own_before) = (now(), process::cpu(pid), process::own_cpu());
    let writes = writers.join_all().await.concat();
    let seconds = started.elapsed().as_secs_f64();
    let [server_cpu, own_cpu] =
        [process::cpu(pid) - server_before, process::own_cpu() - own_before]
            .map(|cpu_seconds| 100.0 * cpu_seconds / seconds);

    let last = writes.iter().map(|write| write.revision).max().expect("a write after the warm-up");
    let deadline = now() + DRAIN_TIMEOUT;
    for received in &receipts {
        while received.borrow().last().is_none_or(|receipt| receipt.revision < last) {
            assert!(pollers.try_join_next().is_none(), "a poll has failed");
            assert!(now() < deadline, "a poller has not received the last write");
            sleep(Duration::from_millis(10)).await;
        }
    }
    pollers.shutdown().await;
    let mut delays = Vec::new();
    for received in receipts {
        let received = received.take();
        delays.extend(writes.iter().map(|write| delay_micros(*write, &received)));
    }
    delays.sort_unstable();
    let [p50, p99] = [500, 990].map(|permille| f64::from(percentile(&delays, permille)) / 1e3);
    [f64::from(acknowledged.get()) / seconds, p50, p99, server_cpu, own_cpu]
}

/// Starts clients that write during the warm-up and then for `time`. Each returns its writes after
/// the warm-up with the times at which they were due, so that a late write counts as a delay.
async fn start_writers(
    folder: Folder,
    time: Duration,
    acknowledged: &Rc<Cell<u32>>,
) -> JoinSet<Vec<TimedRevision>> {
    let mut connections = Vec::new();
    for first in 0..WRITERS {
        connections.push((first, folder.connect().await));
    }
    let (started, mut writers) = (now(), JoinSet::new());
    let end = started + WARM_UP + time;
    for (mut number, mut connection) in connections {
        let acknowledged = Rc::clone(acknowledged);
        writers.spawn_local(async move {
            let mut writes = Vec::new();
            loop {
                let due = started + WRITE_INTERVAL * number;
                // A slow server gets fewer writes, but at least one from each client.
                if due >= end || (now() >= end && !writes.is_empty()) {
                    return writes;
                }
                sleep_until(due.into()).await;
                let revision = folder.write(&mut connection, folder.keys + number as usize).await;
                acknowledged.update(|count| count + 1);
                if due >= started + WARM_UP {
                    writes.push(TimedRevision { revision, time: due });
                }
                number += WRITERS;
            }
        });
    }
    writers
}

/// Returns the time from a write until a poller had its revision or a later one.
fn delay_micros(write: TimedRevision, received: &[TimedRevision]) -> u32 {
    let receipt = received[received.partition_point(|receipt| receipt.revision < write.revision)];
    (receipt.time - write.time).as_micros() as u32
}
