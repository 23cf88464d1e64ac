//! The cost of naming the pollers of a folder, and how soon `--applied-by` has their verdict.

use std::time::Duration;

use super::{Bench, fleet::Fleet, long_polls, results::number};
use crate::support::{now, server::Program, setting};

/// The minimum number of changes in one measurement.
const CHANGES_MIN: usize = 5;

/// Returns the member's CPU time per poller and change, in microseconds.
async fn cpu_micros(fleet: &mut Fleet, time: Duration) -> f64 {
    let (started, cpu, mut changes) = (now(), fleet.server.cpu(), 0);
    while changes < CHANGES_MIN || started.elapsed() < time {
        fleet.write().await;
        fleet.follow().await;
        fleet.settle().await;
        changes += 1;
    }
    (fleet.server.cpu() - cpu) * 1e6 / (changes * fleet.size()) as f64
}

/// Runs `put --applied-by`. Returns the milliseconds from the last confirmation until it exits.
async fn verdict_millis(fleet: &mut Fleet, program: &Program) -> f64 {
    let put = fleet.deploy(program, &["put", "/app/version", "final"]);
    fleet.follow().await;
    let confirmed = now();
    let output = put.wait_with_output().expect("an exit status");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    confirmed.elapsed().as_secs_f64() * 1e3
}

/// Measures one fleet at a time, because two can exceed the open file limit.
pub async fn run(bench: &mut Bench) {
    let count = setting("BENCH_NAMED_POLLERS", long_polls::connections_max().min(10_000));
    let (program, pollers) = (Program::callboard(), number(count as f64));
    let mut order = [false, true];
    for _ in 0..bench.rounds {
        let mut micros = [0.0; 2];
        for has_names in order {
            let mut fleet =
                Fleet::start(bench.start(&program, &[]), count as usize, has_names).await;
            micros[usize::from(has_names)] = cpu_micros(&mut fleet, bench.time).await;
            if has_names {
                let name = format!("Verdict after the last of {pollers} confirmations (ms)");
                bench.results.add_figure(
                    &name,
                    &program,
                    verdict_millis(&mut fleet, &program).await,
                );
            }
        }
        let name = format!("Folder poll with a name, among {pollers}");
        bench.results.add_overhead(&name, micros[0], micros[1]);
        order.reverse();
    }
}
