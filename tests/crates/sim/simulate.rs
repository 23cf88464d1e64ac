//! Runs the cluster simulator with many seeds, or repeats the run of one seed.
//!
//! `cargo run --release -p callboard-sim -- --seeds 1000`, or `-- --seed 17`. With `--keyspace`, it
//! runs the sequences of the keyspace test instead.

use std::process::ExitCode;

use callboard_sim::runner;
use callboard_sim::settings::Options;
use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates clusters, each run determined by its seed
#[derive(Parser)]
struct Arguments {
    /// Compare the store with the model of the keyspace, instead of simulating clusters
    #[arg(long, conflicts_with = "trace")]
    keyspace: bool,
    /// How many seeds to run
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Run only this seed and print its trace
    #[arg(long)]
    seed: Option<u64>,
    /// With --seed: print all events of the unreduced run
    #[arg(long, requires = "seed")]
    trace: bool,
    /// How many runs at a time
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// The number of failures to shrink and print in full; only the first line of the others is
    /// printed
    #[arg(long, default_value_t = 3)]
    shrink: usize,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // Panics are collected by the runner and reported as failures. A build that aborts on panic
    // prints at least the seed here.
    std::panic::set_hook(Box::new(|info| {
        if cfg!(panic = "abort") {
            print(&format!("seed {}: {info}", runner::SEED.get()));
        }
    }));
    if let Some(seed) = arguments.seed.filter(|_| arguments.trace) {
        let ran = runner::run(&Options { seed, trace_lines: usize::MAX, ..Options::default() });
        print(&ran.lines.join("\n"));
        return if ran.broken.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let (from, seeds) = arguments.seed.map_or((arguments.from, arguments.seeds), |seed| (seed, 1));
    if arguments.keyspace {
        let on_start = |seed| runner::SEED.set(seed);
        let summary = keyspace_test::runner::run(from..from + seeds, arguments.threads, on_start);
        print(&summary.to_string());
        return if summary.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {msg} {elapsed} ({eta})");
    let bar = ProgressBar::new(seeds).with_style(style.expect("a valid template"));
    let failed = std::sync::atomic::AtomicU64::new(0);
    let summary =
        runner::run_all(from, seeds, arguments.threads, arguments.shrink, |seed, broken| {
            if broken {
                bar.suspend(|| print(&format!("seed {seed} failed")));
                let failed = 1 + failed.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                bar.set_message(format!("{failed} failed, the last {seed},"));
            }
            bar.inc(1);
        });
    bar.finish();
    print(&summary.text());
    if summary.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[expect(clippy::print_stdout, reason = "the program prints its results")]
fn print(text: &str) {
    println!("{text}");
}
