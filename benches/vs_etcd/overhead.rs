//! The CPU time that TLS, idle watches and continuous backup add to an operation.

use crate::{
    Bench, KEYS,
    grpc::Channel,
    load::Measurement,
    support::server::Program,
    tls,
    v3::{self, Op, Target},
};

const CLIENTS: usize = 64;

/// Measures each feature on Callboard.
pub async fn features(bench: &mut Bench) {
    let (program, time) = (Program::callboard(), bench.time);
    let (server, endpoint) = tls::start_server(&program, &bench.parent);
    let plain = Target::filled(&server).await;
    let secure = Target { tls: Some(&endpoint), ..plain };
    compare_targets(bench, "Put over mutual TLS", Op::Put, plain, secure).await;
    compare_targets(bench, "Get over mutual TLS", Op::Range(1), plain, secure).await;

    alternate(bench, "Put with 10,000 idle watches", async |is_enabled| {
        // Each watched key sorts next to a key that is written.
        let keys = (0..KEYS).map(|number| [&v3::key(number), &b"/idle"[..]].concat().into());
        let channel = Channel::open(server.address()).await;
        let _watches = v3::watch(&channel, keys.filter(|_| is_enabled)).await;
        plain.measure(CLIENTS, Op::Put, time).await
    })
    .await;

    let backup = tempfile::tempdir_in(&bench.parent).expect("a temporary directory");
    let flags = [format!("--backup-to={}", backup.path().display()), "--backup-interval=1s".into()];
    let server = bench.start(&program, &flags);
    let backed_up = Target::filled(&server).await;
    compare_targets(bench, "Put with a backup every second", Op::Put, plain, backed_up).await;
    assert!(server.metric("callboard_backup_bytes_total") > 0.0, "nothing was backed up");
}

/// Compares the same operation on two targets.
pub async fn compare_targets(
    bench: &mut Bench,
    name: &str,
    op: Op,
    without: Target<'_>,
    with: Target<'_>,
) {
    let time = bench.time;
    alternate(bench, name, async |is_enabled| {
        if is_enabled { with } else { without }.measure(CLIENTS, op, time).await
    })
    .await;
}

/// Measures without and with a feature in alternating order, after one unrecorded run of each that
/// fills the history.
async fn alternate(bench: &mut Bench, name: &str, measure: impl AsyncFn(bool) -> Measurement) {
    for round in 0..=bench.rounds {
        let mut cpu = [0.0; 2];
        for side in [round % 2, 1 - round % 2] {
            cpu[side] = measure(side == 1).await.cpu_micros;
        }
        if round > 0 {
            bench.results.add_overhead(name, cpu[0], cpu[1]);
        }
    }
}
