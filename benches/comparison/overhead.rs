//! The CPU time that TLS, idle watches and continuous backup add to an operation.

use std::time::Duration;

use tokio::time::sleep;

use super::{
    Bench, KEYS,
    grpc::Channel,
    tls,
    v3::{self, Op, Target},
};
use crate::support::server::Program;

const CLIENTS: usize = 64;
/// How long one side runs before the other takes over. The speed of a shared machine varies by
/// more from one second to the next than the effects that are measured here.
const SLICE: Duration = Duration::from_millis(100);

/// Measures each feature on Callboard.
pub async fn features(bench: &mut Bench) {
    let program = Program::callboard();
    let baseline = bench.start(&program, &[]);
    let plain = Target::filled(&baseline).await;

    let (server, endpoint) = tls::start_server(&program, &bench.parent);
    let secure = Target { tls: Some(&endpoint), ..Target::filled(&server).await };
    compare(bench, "Put over mutual TLS", Op::Put, [plain, secure]).await;
    compare(bench, "Get over mutual TLS", Op::Range(1), [plain, secure]).await;

    // Each watched key sorts next to a key that is written.
    let keys = (0..KEYS).map(|number| [&v3::key(number), &b"/idle"[..]].concat().into());
    let _watches = v3::watch(&Channel::open(server.address()).await, keys).await;
    let watched = Target { tls: None, ..secure };
    compare(bench, "Put with 10,000 idle watches", Op::Put, [plain, watched]).await;

    let backup = tempfile::tempdir_in(&bench.parent).expect("a temporary directory");
    let flags = [format!("--backup-to={}", backup.path().display()), "--backup-interval=1s".into()];
    let server = bench.start(&program, &flags);
    let backed_up = Target::filled(&server).await;
    compare(bench, "Put with a backup every second", Op::Put, [plain, backed_up]).await;
    assert!(server.metric("callboard_backup_bytes_total") > 0.0, "nothing was backed up");
}

/// Compares the same operation on two servers, without and with a feature. A server's CPU time
/// includes its background work during the other's slices. The first round is a warm-up.
pub async fn compare(bench: &mut Bench, name: &str, op: Op, targets: [Target<'_>; 2]) {
    let channels = [targets[0].connect(CLIENTS).await, targets[1].connect(CLIENTS).await];
    for round in 0..=bench.rounds {
        let (cpu_before, mut counts) = (targets.map(|target| target.server.cpu()), [0.0; 2]);
        for slice in 0..2 * bench.time.div_duration_f64(SLICE) as usize {
            let (side, target) = (slice % 2, targets[slice % 2]);
            let load = target.start_on(&channels[side], CLIENTS, op);
            counts[side] += load.measure_during(target.server, sleep(SLICE)).await.0.count;
        }
        let micros = |side: usize| (targets[side].server.cpu() - cpu_before[side]) * 1e6;
        if round > 0 {
            bench.results.add_overhead(name, micros(0) / counts[0], micros(1) / counts[1]);
        }
    }
}
