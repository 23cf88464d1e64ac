//! Measures the overhead of continuous backup on the leader: compares v2 sets on a member without a
//! backup and on one that backs up to a directory every second.
//!
//! `cargo bench --bench backup`, with these environment variables:
//! - `BENCH_SECONDS`: how long each member is measured in each round (10)
//! - `BENCH_ROUNDS`: the number of rounds (5). The table shows medians, and the median of the
//!   per-round ratios.
//! - `BENCH_PROGRAM`: the binary to measure, by default the one from this build
//! - `BENCH_DIR`: the directory for the data and the backup, by default the target directory
//!
//! The results are in docs/performance.md.
#![allow(clippy::print_stdout, reason = "a bench prints its results")]

use std::{path::Path, rc::Rc, time::Duration};

use tokio::task::LocalSet;

mod support;

use support::{
    load::{COLUMNS, LoadStats, clients, fill},
    server::{Program, Server},
    setting,
    stats::{median, print_heading, print_values},
    v2::{Op, Requests},
};

const KEYS: usize = 10_000;
const CLIENTS: usize = 64;

fn main() {
    if !support::is_bench() {
        return;
    }
    let parent = std::env::var("BENCH_DIR");
    let parent = Path::new(parent.as_deref().unwrap_or(env!("CARGO_TARGET_TMPDIR")));
    let time = Duration::from_secs(setting("BENCH_SECONDS", 10));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let measure = |backup: Option<&Path>| {
        let mut server = Server::start(&Program::callboard(), parent);
        if let Some(dir) = backup {
            server.kill();
            let to = format!("--backup-to={}", dir.display());
            server.restart(&[&to, "--backup-interval=1s"]);
        }
        let values = runtime.block_on(LocalSet::new().run_until(sets(&server, time)));
        if backup.is_some() {
            println!("stored {:.0} MB", server.metric("callboard_backup_bytes_total") / 1e6);
        }
        values
    };

    let (mut without, mut with) = (Vec::new(), Vec::new());
    for round in 0..setting("BENCH_ROUNDS", 5) {
        let backup = tempfile::tempdir_in(parent).expect("a temporary directory");
        // Alternate the order, so that drift in the machine's speed affects both equally.
        if round % 2 == 0 {
            without.push(measure(None));
            with.push(measure(Some(backup.path())));
        } else {
            with.push(measure(Some(backup.path())));
            without.push(measure(None));
        }
    }
    let medians = |of: &dyn Fn(usize, usize) -> f64| -> Vec<f64> {
        let rounds = 0..with.len();
        let column = |at| median(&rounds.clone().map(|round| of(round, at)).collect::<Vec<_>>());
        (0..COLUMNS.len()).map(column).collect()
    };
    print_heading("set, 64 clients", &COLUMNS);
    print_values("without a backup", &medians(&|round, at| without[round][at]));
    print_values("with a backup", &medians(&|round, at| with[round][at]));
    print_values("ratio", &medians(&|round, at| with[round][at] / without[round][at]));
}

async fn sets(server: &Server, time: Duration) -> Vec<f64> {
    let requests = Rc::new(Requests::new(KEYS));
    fill(server, KEYS).await;
    let stats = Rc::new(LoadStats::default());
    let set = |random: &mut support::Random| Op::Set(random.below(KEYS));
    let tasks = clients(server, &requests, &stats, CLIENTS, None, set);
    let values = stats.measure(server, time).await;
    stats.finish(tasks).await;
    values
}
