//! Runs seeds on several threads and summarizes them.

use std::cell::Cell;
use std::fmt::Write as _;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use super::invariants::{Invariant, Violation};
use super::plan::Plan;
use super::settings::Options;
use super::world::{Stats, World};
use super::{refounding, shrink};

thread_local! {
    /// The seed of this thread's run, for a build that aborts on a panic.
    pub static SEED: Cell<u64> = const { Cell::new(0) };
}

/// The result of a run.
pub struct Ran {
    pub hash: u64,
    pub broken: Option<Violation>,
    pub stats: Stats,
    pub plan: Plan,
    pub clients: u64,
    pub keys: u64,
    pub lines: Vec<String>,
}

/// Runs one seed. A panic breaks an invariant.
pub fn run(options: &Options) -> Ran {
    SEED.set(options.seed);
    let mut world = World::new(options.clone());
    let panicked = panic::catch_unwind(AssertUnwindSafe(|| {
        let result = refounding::run(options, &mut world.stats);
        world.check(result);
        world.run();
    }))
    .err();
    let broken = match panicked {
        None => world.broken.filter(|_| world.stats.exempt == 0),
        Some(payload) => {
            let text = payload.downcast_ref::<String>().cloned();
            let text = text.or_else(|| payload.downcast_ref::<&str>().map(|&text| text.to_owned()));
            Some(Invariant::NoPanic.broken(text.unwrap_or_else(|| "of unknown kind".to_owned())))
        }
    };
    Ran {
        hash: world.trace.hash,
        broken,
        stats: world.stats,
        plan: world.plan,
        clients: world.settings.clients,
        keys: world.settings.keys,
        lines: world.trace.lines(),
    }
}

/// A failed seed, with its report.
pub struct Failure {
    pub seed: u64,
    pub broken: Violation,
    pub report: String,
}

/// The results of all runs.
#[derive(Default)]
pub struct Summary {
    pub seeds: u64,
    pub stats: Stats,
    pub failures: Vec<Failure>,
}

/// Runs `many` seeds from `first` on. Reduces the first `shrinks` failures, and calls `note` for
/// each seed with whether it failed.
pub fn run_all(
    first: u64,
    many: u64,
    threads: usize,
    shrinks: usize,
    note: impl Fn(u64, bool) + Sync,
) -> Summary {
    let next = AtomicU64::new(first);
    let summary = Mutex::new(Summary::default());
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + many {
                        return;
                    }
                    let options = Options { seed, ..Options::default() };
                    let ran = run(&options);
                    note(seed, ran.broken.is_some());
                    let shrink = {
                        let mut summary = summary.lock().expect("no run panics through");
                        summary.seeds += 1;
                        summary.stats.add(&ran.stats);
                        summary.failures.len() < shrinks
                    };
                    let Some(broken) = ran.broken.clone() else { continue };
                    let report =
                        if shrink { shrink::report(&options, &ran) } else { format!("{broken}\n") };
                    let failure = Failure { seed, broken, report };
                    summary.lock().expect("no run panics through").failures.push(failure);
                }
            });
        }
    });
    let mut summary = summary.into_inner().expect("no run panics through");
    summary.failures.sort_by_key(|failure| failure.seed);
    summary
}

impl Stats {
    fn add(&mut self, other: &Stats) {
        for (sum, more) in self.numbers().into_iter().zip(other.clone().numbers()) {
            *sum += *more;
        }
        for (kind, more) in &other.faults {
            *self.faults.entry(kind).or_default() += more;
        }
        for (kind, more) in &other.notices {
            *self.notices.entry(kind).or_default() += more;
        }
    }

    fn numbers(&mut self) -> [&mut u64; 31] {
        [
            &mut self.virtual_micros,
            &mut self.events,
            &mut self.operations,
            &mut self.acknowledged,
            &mut self.unknown,
            &mut self.reads,
            &mut self.crashes,
            &mut self.elections,
            &mut self.installs,
            &mut self.snapshots,
            &mut self.torn_logs,
            &mut self.auth_changes,
            &mut self.denied,
            &mut self.membership_changes,
            &mut self.expired,
            &mut self.watched,
            &mut self.entries,
            &mut self.kept_alive,
            &mut self.checkpointed,
            &mut self.handed_over,
            &mut self.reconnects,
            &mut self.watches_compacted,
            &mut self.unproven,
            &mut self.wal_reads,
            &mut self.wiped_rejected,
            &mut self.readmitted,
            &mut self.rejoined,
            &mut self.scrubbed,
            &mut self.diverged,
            &mut self.superseded,
            &mut self.exempt,
        ]
    }
}

impl Summary {
    pub fn text(&self) -> String {
        let stats = &self.stats;
        let mut text = format!(
            "{} seeds, {:.1} virtual hours, {} events, {} operations ({} writes and {} reads answered, {} unknown), \
             {} entries\n{} elections, {} crashes, {} torn logs, {} snapshots taken, {} installed, {} membership changes, \
             {} changes of users and roles, {} operations denied, \
             {} leases ran out, {} renewals, {} of them with a checkpoint, {} handed over, {} events watched, {} streams moved, \
             {} watches compacted, {} searches without an end\n{} chunks read back from a WAL, \
             {} wiped members rejected, {} readmitted, {} members rejoined, {} corrupt files scrubbed, \
             {} runs with two histories, {} lone founders superseded, {} runs exempt\nfaults:",
            self.seeds,
            stats.virtual_micros as f64 / 3.6e9,
            stats.events,
            stats.operations,
            stats.acknowledged,
            stats.reads,
            stats.unknown,
            stats.entries,
            stats.elections,
            stats.crashes,
            stats.torn_logs,
            stats.snapshots,
            stats.installs,
            stats.membership_changes,
            stats.auth_changes,
            stats.denied,
            stats.expired,
            stats.kept_alive,
            stats.checkpointed,
            stats.handed_over,
            stats.watched,
            stats.reconnects,
            stats.watches_compacted,
            stats.unproven,
            stats.wal_reads,
            stats.wiped_rejected,
            stats.readmitted,
            stats.rejoined,
            stats.scrubbed,
            stats.diverged,
            stats.superseded,
            stats.exempt,
        );
        for (kind, many) in &stats.faults {
            _ = write!(text, " {kind} {many},");
        }
        text.pop();
        for (kind, many) in &stats.notices {
            _ = write!(text, "\n{kind}: {many}");
        }
        _ = write!(text, "\n{} failures\n", self.failures.len());
        for failure in &self.failures {
            _ = write!(text, "\nseed {}: {}\n", failure.seed, failure.report);
        }
        text
    }
}
