//! Runs the sequences of many seeds and summarizes them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::{fmt, thread};

use callboard::command::Command;

use crate::comparison::{Comparison, Coverage};

/// The shortest sequence that has failed in one way.
struct Failure {
    seed: u64,
    message: String,
    log: Vec<Command>,
}

/// The results of all sequences.
#[derive(Default)]
pub struct Summary {
    pub sequences: u64,
    pub failed: u64,
    pub coverage: Coverage,
    /// The failures by the first line of their message, without its digits.
    failures: BTreeMap<String, Failure>,
}

/// Runs one sequence for each seed. Calls `on_start` with the seed first, on the same thread.
pub fn run(seeds: Range<u64>, threads: usize, on_start: fn(u64)) -> Summary {
    let run_share = |thread| {
        let mut summary = Summary::default();
        for seed in seeds.clone().skip(thread).step_by(threads) {
            on_start(seed);
            summary.run(seed);
        }
        summary
    };
    let mut summary = Summary::default();
    thread::scope(|scope| {
        let shares: Vec<_> = (0..threads).map(|n| scope.spawn(move || run_share(n))).collect();
        for share in shares {
            summary.add(share.join().expect("panics are caught"));
        }
    });
    summary
}

impl Summary {
    fn run(&mut self, seed: u64) {
        self.sequences += 1;
        let mut comparison = Comparison::new(seed);
        let result = panic::catch_unwind(AssertUnwindSafe(|| comparison.run(&mut self.coverage)));
        if let Err(payload) = result {
            let message = payload.downcast_ref::<String>().map(String::as_str);
            let message = message.or(payload.downcast_ref().copied()).unwrap_or("panic").to_owned();
            self.failed += 1;
            self.keep_shortest(Failure { seed, message, log: comparison.log });
        }
    }

    fn keep_shortest(&mut self, failure: Failure) {
        let kind = failure.message.lines().next().unwrap_or_default().replace(char::is_numeric, "");
        if self.failures.get(&kind).is_none_or(|known| failure.log.len() < known.log.len()) {
            self.failures.insert(kind, failure);
        }
    }

    fn add(&mut self, other: Summary) {
        self.sequences += other.sequences;
        self.failed += other.failed;
        self.coverage.count(other.coverage.0);
        other.failures.into_values().for_each(|failure| self.keep_shortest(failure));
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Failure { seed, message, log } in self.failures.values() {
            writeln!(f, "seed {seed}: {message}\nafter these commands:")?;
            log.iter().try_for_each(|command| writeln!(f, "  {command:?}"))?;
        }
        for (situation, count) in &self.coverage.0 {
            writeln!(f, "{situation}: {count}")?;
        }
        write!(f, "{} sequences, {} failures", self.sequences, self.failed)
    }
}
