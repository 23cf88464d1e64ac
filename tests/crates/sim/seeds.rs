//! Quick tests of the simulator: a few seeds, the linearizability checker, and the keyspace test.

mod checker;

use callboard_sim::{adoption, deployments, runner};

const SEEDS: u64 = 6;

#[test]
fn the_first_seeds_break_no_invariant() {
    let summary = runner::run_all(0, SEEDS, 1, 1, |_, _| {});
    assert!(summary.failures.is_empty(), "{}", summary.text());
    assert!(summary.stats.acknowledged > 10 * SEEDS, "too few writes: {}", summary.text());
    for seed in 0..SEEDS {
        let scenario = adoption::Scenario { seed, ..<_>::default() };
        assert_eq!(adoption::run(scenario, &mut <_>::default()), Ok(()), "seed {seed}");
        assert_eq!(deployments::run(seed, &mut <_>::default()), Ok(()));
    }
}

#[test]
fn the_store_matches_the_model_for_the_first_seeds() {
    let summary = keyspace_test::runner::run(0..50, 1, drop);
    assert!(summary.failed == 0, "{summary}");
}
