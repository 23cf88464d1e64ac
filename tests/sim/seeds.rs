//! Quick tests of the simulator: a few seeds, the same seed twice, and the linearizability checker.

mod checker;

use callboard_sim::{adoption, runner, settings::Options};

const SEEDS: u64 = 12;

#[test]
fn the_first_seeds_break_no_invariant() {
    let summary = runner::run_all(0, SEEDS, 1, 1, |_, _| {});
    assert!(summary.failures.is_empty(), "{}", summary.text());
    assert!(summary.stats.acknowledged > 10 * SEEDS, "too few writes: {}", summary.text());
    for seed in 0..SEEDS {
        let scenario = adoption::Scenario { seed, ..<_>::default() };
        assert_eq!(adoption::run(scenario, &mut <_>::default()), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 0..6 {
        let options = Options { seed, ..Options::default() };
        let (first, second) = (runner::run(&options), runner::run(&options));
        assert_eq!(first.hash, second.hash, "the runs of seed {seed} differ");
        let other = runner::run(&Options { seed: seed + 1000, ..Options::default() });
        assert_ne!(first.hash, other.hash);
    }
}
