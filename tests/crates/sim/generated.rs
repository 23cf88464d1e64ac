//! Mixes the commands of the keyspace generator into the clients' operations, and raises the cluster
//! version. Their paths collide with each other, but not with the keys of the other operations.

use callboard::command::Command;
use callboard::types::ClusterVersion;
use keyspace_test::generator::Generator;

use super::random::Random;
use super::world::World;

/// The names of the counters in the summary.
pub const AT_OLD_VERSION: &str = "generated commands at cluster version 0.4";
pub const AT_LATEST_VERSION: &str = "generated commands at cluster version 0.5";
pub const WITH_VERSIONS: &str = "generated commands while versions are kept";

/// The source of all clients' generated commands.
pub struct Workload {
    random: Random,
    generator: Generator,
}

impl Workload {
    pub fn new(seed: u64) -> Workload {
        let mut random = Random::of(seed, "generated", 0);
        Workload { generator: Generator::of_requests(random.next()), random }
    }
}

impl World {
    /// Returns a command that takes the place of a client's next operation, if one is drawn.
    pub fn generated_command(&mut self) -> Option<Command> {
        let (Workload { random, generator }, state) = (&mut self.workload, &self.ledger.state);
        if !random.per_mille(self.settings.generated_per_mille) {
            return None;
        }
        let is_latest = state.cluster_version() >= ClusterVersion::V0_5;
        let is_due = !is_latest && self.settings.raise_at.is_some_and(|at| at <= self.now);
        if is_due && random.per_mille(300) {
            return Some(Command::RaiseClusterVersion);
        }
        let counter = if is_latest { AT_LATEST_VERSION } else { AT_OLD_VERSION };
        *self.stats.notices.entry(counter).or_default() += 1;
        if state.kept().is_some_and(|kept| kept.count() > 0) {
            *self.stats.notices.entry(WITH_VERSIONS).or_default() += 1;
        }
        Some(generator.command(state))
    }
}
