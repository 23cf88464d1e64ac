//! Runs the simulator with enough seeds to reach rare events, and to find bugs planted on purpose.
//! That takes `CALLBOARD_ALL_ROWS`; without it, the tests run the first seeds and bugs.

use callboard_sim::invariants::Invariant;
use callboard_sim::plan::{Change, Fault, Plan, Planned};
use callboard_sim::settings::{Options, Planted, SECOND, Settings};
use callboard_sim::{adoption, deployments, generated, readers, runner};
use test_support::matrix::few_or_all;

const THREADS: usize = 2;

/// The number of seeds that reaches every rare event and finds every planted bug.
const SEEDS: u64 = 150;
const FEW_SEEDS: u64 = 16;

/// Returns `CALLBOARD_SEEDS`, or else `default`.
fn seeds(default: u64) -> u64 {
    let seeds = std::env::var("CALLBOARD_SEEDS");
    seeds.map_or(default, |seeds| seeds.parse().expect("CALLBOARD_SEEDS is a number"))
}

#[test]
fn no_seed_breaks_an_invariant() {
    let seeds = seeds(few_or_all(FEW_SEEDS, SEEDS));
    let summary = runner::run_all(0, seeds, THREADS, 3, |_, _| {});
    assert!(summary.failures.is_empty(), "{}", summary.text());
    let stats = &summary.stats;
    assert!(stats.acknowledged > 10 * seeds, "too few writes: {}", summary.text());
    if seeds >= FEW_SEEDS {
        let events = [stats.torn_logs, stats.auth_changes, stats.wal_reads, stats.denied];
        assert!(events.iter().all(|&count| count > 0), "events are missing: {}", summary.text());
        let at_replicas = stats.notices.get(callboard_sim::replicas::FAULT_OF_REPLICA);
        assert!(at_replicas > Some(&5), "too few faults of replicas: {}", summary.text());
        for kind in [readers::STALE_WITH_LEADER, readers::WITHHELD] {
            assert!(stats.notices.get(kind) > Some(&5), "too rare: {kind}: {}", summary.text());
        }
        // Every change to the order of events draws the runs anew, so a short series needs a margin.
        assert!(stats.exempt <= seeds / 100 + 2, "too many runs are exempt: {}", summary.text());
    }
    if seeds >= SEEDS {
        let restored_disks = stats.faults.get("rolled-back disk").copied().unwrap_or(0);
        let rare =
            [stats.torn_logs, stats.auth_changes, stats.denied, restored_disks, stats.wal_reads];
        for kind in ["leader suspected", "leader stepped aside"] {
            assert!(stats.notices.get(kind) > Some(&5), "too rare: {kind}: {}", summary.text());
        }
        for kind in
            [generated::AT_OLD_VERSION, generated::AT_LATEST_VERSION, generated::WITH_VERSIONS]
        {
            assert!(stats.notices.get(kind) > Some(&1000), "too rare: {kind}: {}", summary.text());
        }
        let takeovers = stats.faults.get(callboard_sim::backup::TAKEOVER);
        assert!(takeovers > Some(&20), "too few backup takeovers: {}", summary.text());
        assert!(stats.wiped_rejected > 5, "too few wiped members: {}", summary.text());
        assert!(stats.rejoined > 5 && stats.scrubbed > 0, "too few heal: {}", summary.text());
        for kind in [
            "late founder",
            "restart for a snapshot",
            "slow disks everywhere",
            "clone",
            "one-way links",
            "limited bandwidth",
            "rolled-back majority",
        ] {
            assert!(stats.faults.get(kind) > Some(&5), "too rare: {kind}: {}", summary.text());
        }
        let histories = [stats.diverged, stats.superseded, stats.handed_over];
        assert!(histories.iter().all(|&many| many > 5), "too rare: {}", summary.text());
        assert!(rare.iter().all(|&many| many > 20), "rare events are missing: {}", summary.text());
    }
}

/// Random plans seldom reach this case.
#[test]
fn a_wiped_replica_rejoins_as_a_replica() {
    let mut rejoined = 0;
    for seed in 0..few_or_all(3, 20) {
        let options = Options { seed, clients: Some(1), ..Options::default() };
        let member = Settings::draw(&options).members as usize;
        let wipe = Fault::WipeDisk { member, is_existing: true, down: SECOND };
        let plan = Plan(vec![
            Planned { at: 0, fault: Fault::Members(Change::AddReplica) },
            Planned { at: 8 * SECOND, fault: wipe },
        ]);
        let ran = runner::run(&Options { plan: Some(plan), ..options });
        if let Some(broken) = ran.broken {
            panic!("seed {seed}: {broken}");
        }
        rejoined += ran.stats.rejoined;
    }
    assert!(rejoined > 0, "no replica has rejoined");
}

#[test]
fn the_store_matches_the_model() {
    let summary = keyspace_test::runner::run(0..2000, THREADS, drop);
    assert!(summary.failed == 0, "{summary}");
    assert!(summary.coverage.0.iter().all(|&(_, count)| count > 2), "too rare: {summary}");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 0..few_or_all(1, 6) {
        let options = Options { seed, ..Options::default() };
        let (first, second) = (runner::run(&options), runner::run(&options));
        assert_eq!(first.hash, second.hash, "the runs of seed {seed} differ");
        let other = runner::run(&Options { seed: seed + 1000, ..Options::default() });
        assert_ne!(first.hash, other.hash);
    }
}

/// Proves that the invariants can fail.
#[test]
fn planted_bugs_are_found() {
    let bugs = [
        (Planted::AcknowledgedBeforeSync, &[Invariant::PersistedStateSurvives][..]),
        (Planted::StaleRead, &[Invariant::ReadsAreFresh]),
        (Planted::LeaderMeansCurrent, &[Invariant::PollsMoveForward]),
        (Planted::UnsavedVote, &[Invariant::OneVotePerTerm, Invariant::PersistedStateSurvives]),
        (
            Planted::LostMemberChange,
            &[Invariant::StateMachineSafety, Invariant::ResponsesAreCorrect, Invariant::Membership],
        ),
        (Planted::SkippedWrite, &[Invariant::StateMachineSafety, Invariant::ResponsesAreCorrect]),
        (Planted::ComparedAtPropose, &[Invariant::Linearizability]),
        (Planted::EveryoneExpiresLeases, &[Invariant::LeaseTerms]),
        (Planted::LeasesWithoutReadIndex, &[Invariant::LeaseTerms]),
        (Planted::WipedMemberRejoins, &[Invariant::UnusedId]),
        (Planted::IgnoredConflict, &[Invariant::HistoriesNeverMix]),
        (Planted::UncheckedPeerUrl, &[Invariant::Membership]),
    ];
    for (planted, invariants) in bugs.into_iter().take(few_or_all(3, bugs.len())) {
        // Few seeds have a clone that exposes this bug, so the search starts close to one.
        let first = if planted == Planted::UncheckedPeerUrl { 60 } else { 0 };
        let found = (first..SEEDS).chain(0..first).find_map(|seed| {
            let options = Options { seed, planted: Some(planted), ..Options::default() };
            runner::run(&options).broken.map(|broken| (seed, broken))
        });
        let Some((seed, broken)) = found else { panic!("{planted:?} is not found") };
        assert!(invariants.contains(&broken.invariant), "{planted:?}, seed {seed}: {broken}");
    }
}

#[test]
fn an_adoption_survives_crashes_and_keeps_every_committed_entry() {
    let seeds = seeds(few_or_all(100, 300));
    let scenario = |seed| adoption::Scenario { seed, ..<_>::default() };
    let mut stats = adoption::Stats::default();
    for seed in 0..seeds {
        assert_eq!(adoption::run(scenario(seed), &mut stats), Ok(()), "seed {seed}");
    }
    if seeds >= 300 {
        assert!(stats.rollbacks.min(stats.yielded).min(stats.pending_changes) > 5, "{stats:?}");
        assert!(stats.caught_up.min(stats.outvoted) > 5, "{stats:?}");
        assert!(stats.delayed_claims > 5 && stats.unconfirmed_claims > 0, "{stats:?}");
        assert!(stats.outdated_joins.min(stats.unusable_joins) > 5, "{stats:?}");
        assert!(stats.late_failures > 0, "{stats:?}");
    }
    if seeds >= 100 {
        // Random crashes can miss the end of the longest step, so its run is repeated for the rest.
        let adoption::Step { seed, number, disk_steps } = stats.longest_step;
        assert!(disk_steps > 0, "{stats:?}");
        for point in 0..disk_steps {
            if !stats.crash_points.contains(&point) {
                let crashing =
                    adoption::Scenario { crash_at: Some((number, point)), ..scenario(seed) };
                assert_eq!(adoption::run(crashing, &mut stats), Ok(()), "{crashing:?}");
            }
            assert!(stats.crash_points.contains(&point), "no crash at {point}: {stats:?}");
        }
    }
    let planted = |seed| adoption::Scenario { ignores_logs: true, ..scenario(seed) };
    let is_found = (0..SEEDS).any(|seed| adoption::run(planted(seed), &mut stats).is_err());
    assert!(is_found, "ignoring the logs breaks no invariant");
}

#[test]
fn deployments_keep_their_promises_under_faults() {
    let (seeds, mut stats) = (seeds(few_or_all(200, 10_000)), deployments::Stats::default());
    let failures: Vec<_> =
        (0..seeds).filter_map(|seed| deployments::run(seed, &mut stats).err()).take(10).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let endings = [stats.accepted, stats.rejected, stats.replaced, stats.expired, stats.released];
    assert!(endings.iter().all(|count| *count > seeds / 20), "too rare: {stats:?}");
}
