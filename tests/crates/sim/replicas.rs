//! Adds replicas to some runs, and directs the faults of one founder at one of them. Clients and
//! watchers use replicas like any member.

use std::cell::Cell;

use super::plan::{Change, Fault, Planned, Rollback, Shape};
use super::random::Random;
use super::settings::Settings;
use super::world::World;

thread_local! {
    /// The numbers of the members that are replicas in this thread's run, as bits.
    pub static REPLICAS: Cell<u64> = const { Cell::new(0) };
}

/// The notice for each fault that has hit a replica.
pub const FAULT_OF_REPLICA: &str = "fault of a replica";

/// Returns whether member `m` was added as a replica.
pub fn is_replica(m: usize) -> bool {
    m < 64 && (REPLICAS.get() >> m) & 1 == 1
}

/// Adds up to three replicas before any other member, so that their numbers are known.
pub fn add_to_plan(seed: u64, settings: &Settings, plan: &mut Vec<Planned>) {
    let mut random = Random::of(seed, "replicas", 0);
    if !random.per_mille(400) {
        return;
    }
    let (founder, replica) = (random.below(settings.members) as usize, settings.members as usize);
    for member in plan.iter_mut().filter_map(|planned| target(&mut planned.fault)) {
        if *member == founder {
            *member = replica;
        }
    }
    for _ in 0..random.between(1, 3) {
        plan.insert(0, Planned { at: 0, fault: Fault::Members(Change::AddReplica) });
    }
}

/// Returns the member that a fault hits.
fn target(fault: &mut Fault) -> Option<&mut usize> {
    match fault {
        Fault::Crash { member, .. }
        | Fault::CrashAtStep { member, .. }
        | Fault::TornWrite { member, .. }
        | Fault::Pause { member, .. }
        | Fault::Partition { shape: Shape::Isolate(member) | Shape::OneWay(_, member), .. }
        | Fault::Clog { to: member, .. }
        | Fault::Firewall { member, .. }
        | Fault::Throttle { member, .. }
        | Fault::SlowDisk { member, .. }
        | Fault::Clone { member, .. }
        | Fault::FullDisk { member, .. }
        | Fault::DiskError { member, .. }
        | Fault::BitRot { member, .. }
        | Fault::CopyDisk { member }
        | Fault::RestoreDisk(Rollback { member, .. })
        | Fault::WipeDisk { member, .. }
        | Fault::LoseMember { member }
        | Fault::WallJump { member, .. } => Some(member),
        _ => None,
    }
}

impl World {
    /// Returns whether a fault is for a replica that has not started yet, and counts it otherwise.
    pub fn misses_replica(&mut self, fault: &mut Fault) -> bool {
        let Some(&mut m) = target(fault).filter(|m| **m >= self.settings.members as usize) else {
            return false;
        };
        let has_started = self.members.get(m).is_some_and(|member| member.life > 0);
        *self.stats.notices.entry(FAULT_OF_REPLICA).or_default() += u64::from(has_started);
        !has_started
    }
}
