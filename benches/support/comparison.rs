//! A side-by-side comparison of several servers under the same load.

use std::{env, path::PathBuf, time::Duration};

use tokio::{runtime::Runtime, task::LocalSet};

use super::{
    server::Program,
    setting,
    stats::{format_number, median, print_heading, print_row},
};

/// The settings and the runtime that the comparisons with etcd share.
pub struct Setup {
    /// etcd, if it is installed, followed by Callboard.
    pub programs: Vec<Program>,
    /// The directory in which the servers store their data.
    pub parent: PathBuf,
    /// How long each workload runs in each round.
    pub time: Duration,
    /// How many times each server is started from scratch.
    pub rounds: usize,
    runtime: Runtime,
}

impl Setup {
    /// Reads `ETCD`, `BENCH_PROGRAM`, `BENCH_DIR`, `BENCH_SECONDS` and `BENCH_ROUNDS`.
    pub fn from_environment() -> Setup {
        let parent = env::var_os("BENCH_DIR").unwrap_or_else(|| env!("CARGO_TARGET_TMPDIR").into());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Setup {
            programs: Program::etcd().into_iter().chain([Program::callboard()]).collect(),
            parent: parent.into(),
            time: Duration::from_secs(setting("BENCH_SECONDS", 3)),
            rounds: setting("BENCH_ROUNDS", 3) as usize,
            runtime: runtime.expect("a runtime"),
        }
    }

    /// Returns the program for each run of all rounds.
    pub fn runs(&self) -> impl Iterator<Item = &Program> {
        (0..self.rounds).flat_map(|round| order_of_round(&self.programs, round))
    }

    /// Runs a workload, which may spawn local tasks, to completion.
    pub fn block_on<T>(&self, workload: impl Future<Output = T>) -> T {
        self.runtime.block_on(LocalSet::new().run_until(workload))
    }
}

/// Returns the programs in the order for this round. The order alternates between rounds, so that
/// drift in the machine's speed affects all of them equally.
fn order_of_round(programs: &[Program], round: usize) -> impl Iterator<Item = &Program> {
    let count = programs.len();
    let is_forward = round.div_ceil(2).is_multiple_of(2);
    (0..count).map(move |at| &programs[if is_forward { at } else { count - 1 - at }])
}

/// The results by workload and program, with one entry for each round.
#[derive(Default)]
pub struct Table {
    /// Name and columns of each workload.
    workloads: Vec<(String, Vec<&'static str>)>,
    /// Workload, program and results.
    rounds: Vec<(String, String, Vec<f64>)>,
}

impl Table {
    /// Adds the results of a round.
    pub fn add(
        &mut self,
        workload: &str,
        program: &str,
        columns: &[&'static str],
        values: Vec<f64>,
    ) {
        if self.workloads.iter().all(|(name, _)| name != workload) {
            self.workloads.push((workload.to_owned(), columns.to_vec()));
        }
        eprintln!(
            "{workload}, {program}: {}",
            values.iter().map(|v| format_number(*v) + " ").collect::<String>()
        );
        self.rounds.push((workload.to_owned(), program.to_owned(), values));
    }

    fn medians(&self, workload: &str, program: &str) -> Option<Vec<f64>> {
        let of_both =
            |round: &&(String, String, Vec<f64>)| round.0 == workload && round.1 == program;
        let rounds: Vec<_> = self.rounds.iter().filter(of_both).map(|round| &round.2).collect();
        let columns = rounds.first()?.len();
        let median_of = |at: usize| median(&rounds.iter().map(|v| v[at]).collect::<Vec<_>>());
        Some((0..columns).map(median_of).collect())
    }

    /// Prints a row for each program in each workload, and the ratio of the last program
    /// (callboard) to the first (etcd).
    pub fn print(&self, programs: &[Program]) {
        let mut columns_before: &[&str] = &[];
        for (workload, columns) in &self.workloads {
            if columns != columns_before {
                print_heading("", columns);
                columns_before = columns;
            }
            let medians: Vec<_> = programs
                .iter()
                .filter_map(|program| Some((&program.name, self.medians(workload, &program.name)?)))
                .collect();
            for (name, values) in &medians {
                let cells: Vec<_> = values.iter().copied().map(format_number).collect();
                print_row(&format!("{workload:<39}{name}"), &cells);
            }
            if let [(_, etcd), .., (_, ours)] = &medians[..] {
                let ratio = ours.iter().zip(etcd).map(|(ours, etcd)| format_number(ours / etcd));
                print_row(&format!("{:<39}ratio", ""), &ratio.collect::<Vec<_>>());
            }
        }
    }
}
