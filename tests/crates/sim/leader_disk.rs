//! Disk faults that target the current leader, so that it has to step aside.
//!
//! Other disk faults pick a member in advance, and rarely hit a leader with healthy followers.

use super::plan::{Fault, Planned};
use super::random::Random;
use super::settings::{SECOND, Settings};
use super::world::{Event, World};

/// Generates these faults for a seed.
pub fn draw(seed: u64, settings: &Settings) -> Vec<Planned> {
    let mut random = Random::of(seed, "leader disk", 0);
    let count = if settings.members > 1 { random.pick(&[0, 2, 5]) } else { 0 };
    let planned = |_| {
        let (is_full, long) = (random.per_mille(400), random.between(1, 5) * SECOND);
        Planned { at: random.below(settings.duration), fault: Fault::LeaderDisk { is_full, long } }
    };
    (0..count).map(planned).collect()
}

impl World {
    /// Fills the leader's disk, or makes its writes take about as long as the fault lasts.
    pub fn break_leader_disk(&mut self, is_full: bool, long: u64) {
        let Some(m) = self.leader() else { return };
        if is_full {
            self.members[m].disk.set_full(true);
        } else {
            self.members[m].latency = long;
        }
        self.after(long, Event::RepairDisk { m });
    }

    pub fn repair_disk(&mut self, m: usize) {
        self.members[m].disk.set_full(false);
        self.members[m].latency = self.settings.disk_latency;
    }
}
