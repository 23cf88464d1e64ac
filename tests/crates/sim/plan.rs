//! The faults of a run: a list that can be printed, reduced and run again.

use std::fmt;

use super::leader_disk;
use super::random::Random;
use super::settings::{HEARTBEAT, MS, SECOND, Settings};

/// How a member stops, and what its disk keeps of unsynced writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The process stops. The disk keeps everything.
    Process,
    /// Power fails. Unsynced writes are lost.
    Lose,
    /// Power fails. Some sectors of unsynced writes survive.
    Some,
    /// Power fails. Unsynced writes survive up to some byte.
    Torn,
}

/// The shape of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A member has no connection to any other.
    Isolate(usize),
    /// The current leader has no connection to any other.
    IsolateLeader,
    /// The current leader can either receive or send, but not both.
    DeafLeader { hears: bool },
    /// The members whose bit is set have no connection to the others.
    Halves(u64),
    /// Each member is connected to its two neighbours.
    Ring,
    /// The first member cannot send to the second.
    OneWay(usize, usize),
}

/// A membership change by the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    AddLearner,
    AddReplica,
    AddVoter,
    Promote,
    /// Removes a member that was not lost.
    Remove,
    RemoveLost,
    Update,
}

/// The rollback of a member's disk to its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    pub member: usize,
    pub down: u64,
    /// How much longer than this member the one with the longest log is down, if at all.
    pub outage: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A member stops, and starts again after some time.
    Crash {
        member: usize,
        stop: Stop,
        down: u64,
    },
    /// A member stops at one of the next steps of its disk.
    CrashAtStep {
        member: usize,
        steps: u64,
        stop: Stop,
        down: u64,
    },
    /// Power fails between the next write to the log and its sync.
    TornWrite {
        member: usize,
        stop: Stop,
        down: u64,
    },
    /// The member that sends the next vote stops immediately afterward.
    CrashAfterVote {
        stop: Stop,
        down: u64,
    },
    /// All members stop.
    PowerCut {
        stop: Stop,
        down: u64,
    },
    /// A member does nothing for some time.
    Pause {
        member: usize,
        long: u64,
    },
    Partition {
        shape: Shape,
        long: u64,
    },
    /// Messages from one member to another are delayed until the end of this fault.
    Clog {
        from: usize,
        to: usize,
        long: u64,
    },
    /// No other member can connect to this one, which can still connect to them.
    Firewall {
        member: usize,
        long: u64,
    },
    /// The links to a member have this bandwidth.
    Throttle {
        member: usize,
        bytes_per_second: u64,
        long: u64,
    },
    /// So many of a thousand messages are lost, duplicated or late.
    Lossy {
        lost: u64,
        twice: u64,
        late: u64,
        long: u64,
    },
    SlowDisk {
        member: usize,
        latency: u64,
        long: u64,
    },
    /// The disks of all members are slow.
    SlowDisks {
        latency: u64,
        long: u64,
    },
    /// The Store of one member, or of all, applies nothing for some time.
    BusyStore {
        member: Option<usize>,
        long: u64,
    },
    /// A founder starts after the others.
    LateFounder {
        member: usize,
        delay: u64,
    },
    /// A member is down, and a clone of its machine asks to replace it.
    Clone {
        member: usize,
        long: u64,
    },
    FullDisk {
        member: usize,
        long: u64,
    },
    /// The disk of the current leader is full, or else stalls.
    LeaderDisk {
        is_full: bool,
        long: u64,
    },
    /// A step of the disk fails, and the process stops.
    DiskError {
        member: usize,
        steps: u64,
        down: u64,
    },
    /// A bit flips while the member is down.
    BitRot {
        member: usize,
        down: u64,
    },
    /// The synced contents of the disk are copied.
    CopyDisk {
        member: usize,
    },
    /// The member starts from the copy, and has forgotten everything since.
    RestoreDisk(Rollback),
    /// The member restarts with an empty disk.
    WipeDisk {
        member: usize,
        is_existing: bool,
        down: u64,
    },
    /// The leader freezes for some time, and is still isolated when it resumes.
    FreezeLeader {
        long: u64,
    },
    /// A member and its disk are lost for ever.
    LoseMember {
        member: usize,
    },
    WallJump {
        member: usize,
        seconds: i64,
    },
    Transfer,
    Members(Change),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    pub at: u64,
    pub fault: Fault,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan(pub Vec<Planned>);

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8.3} s  {:?}", self.at as f64 / 1e6, self.fault)
    }
}

impl Fault {
    /// Returns the name of the fault in the summary.
    pub fn kind(&self) -> &'static str {
        match self {
            Fault::Crash { .. } => "crash",
            Fault::CrashAtStep { .. } => "crash at a disk step",
            Fault::TornWrite { .. } => "torn write",
            Fault::CrashAfterVote { .. } => "crash after a vote",
            Fault::PowerCut { .. } => "power cut",
            Fault::Pause { .. } => "pause",
            Fault::Partition { .. } => "partition",
            Fault::Clog { .. } => "clogged link",
            Fault::Firewall { .. } => "one-way links",
            Fault::Throttle { .. } => "limited bandwidth",
            Fault::Lossy { .. } => "lossy network",
            Fault::SlowDisk { .. } => "slow disk",
            Fault::SlowDisks { .. } => "slow disks everywhere",
            Fault::BusyStore { .. } => "busy store",
            Fault::LateFounder { .. } => "late founder",
            Fault::Clone { .. } => "clone",
            Fault::FullDisk { .. } => "full disk",
            Fault::LeaderDisk { .. } => "bad leader disk",
            Fault::DiskError { .. } => "disk error",
            Fault::BitRot { .. } => "bit rot",
            Fault::CopyDisk { .. } => "copied disk",
            Fault::RestoreDisk(_) => "rolled-back disk",
            Fault::WipeDisk { .. } => "wiped disk",
            Fault::FreezeLeader { .. } => "frozen leader",
            Fault::LoseMember { .. } => "lost member",
            Fault::WallJump { .. } => "wall clock jump",
            Fault::Transfer => "leader transfer",
            Fault::Members(_) => "membership change",
        }
    }
}

impl Plan {
    pub fn draw(seed: u64, settings: &Settings) -> Plan {
        let mut random = Random::of(seed, "plan", 0);
        let r = &mut random;
        let mut weights: Vec<u64> = (0..14).map(|_| r.pick(&[0, 0, 1, 3])).collect();
        weights.extend((0..2).map(|_| r.pick(&[1, 3]))); // torn writes and lost votes need these
        weights.push(r.pick(&[0, 1, 3]));
        let total: u64 = weights.iter().sum();
        let mut plan = Vec::new();
        let pace = r.pick(&[200 * MS, SECOND, 3 * SECOND]);
        let mut at = r.between(0, 3) * SECOND;
        while at < settings.duration && total > 0 {
            let mut ticket = r.below(total);
            let kind = weights.iter().position(|&weight| {
                let hit = ticket < weight;
                ticket = ticket.saturating_sub(weight);
                hit
            });
            let fault = draw(kind.unwrap_or(0), r, settings);
            plan.push(Planned { at, fault });
            at += r.between(1, 2 * pace);
        }
        if !add_loss(r, settings, &mut plan) {
            add_older_disks(r, settings, &mut plan);
        }
        plan.extend(leader_disk::draw(seed, settings));
        add_deployment_faults(&mut Random::of(seed, "deployment", 0), settings, &mut plan);
        add_busy_stores(&mut Random::of(seed, "busy store", 0), settings, &mut plan);
        super::replicas::add_to_plan(seed, settings, &mut plan);
        plan.sort_by_key(|planned| planned.at);
        Plan(plan)
    }
}

fn draw(kind: usize, r: &mut Random, settings: &Settings) -> Fault {
    let member = r.below(settings.members) as usize;
    let down = r.pick(&[10 * MS, 500 * MS, 3 * SECOND]) + r.below(SECOND);
    let long = r.pick(&[300 * MS, 2 * SECOND, 6 * SECOND]) + r.below(SECOND);
    let stop = r.pick(&[Stop::Process, Stop::Lose, Stop::Some, Stop::Torn]);
    let other = r.below(settings.members) as usize;
    match kind {
        0 => Fault::Crash { member, stop, down },
        1 => Fault::CrashAtStep { member, steps: r.between(1, 30), stop, down },
        2 => Fault::PowerCut { stop, down },
        3 => Fault::Pause { member, long },
        4 | 5 => {
            let shape = match r.below(7) {
                0 => Shape::Isolate(member),
                2 => Shape::DeafLeader { hears: r.per_mille(500) },
                3 => Shape::Halves(r.below(1 << settings.members)),
                4 => Shape::Ring,
                5 => Shape::OneWay(member, other),
                _ => Shape::IsolateLeader,
            };
            Fault::Partition { shape, long }
        }
        6 => Fault::Clog { from: member, to: other, long },
        7 => Fault::Lossy {
            lost: r.pick(&[0, 50, 300]),
            twice: r.pick(&[0, 50, 500]),
            late: r.pick(&[0, 50, 300]),
            long,
        },
        8 => Fault::SlowDisk { member, latency: r.pick(&[100 * MS, 500 * MS, 2 * SECOND]), long },
        9 => Fault::FullDisk { member, long },
        10 => Fault::DiskError { member, steps: r.between(0, 20), down },
        11 if settings.wall_jumps => {
            let seconds = r.pick(&[-315_000_000, -60, -3, 3, 60, 315_000_000]);
            Fault::WallJump { member, seconds }
        }
        11 | 12 => Fault::Transfer,
        14 => {
            Fault::TornWrite { member, stop: r.pick(&[Stop::Torn, Stop::Torn, Stop::Some]), down }
        }
        15 => {
            let stop = r.pick(&[Stop::Process, Stop::Lose, Stop::Lose]);
            Fault::CrashAfterVote { stop, down: r.pick(&[10 * MS, 200 * MS]) }
        }
        16 => Fault::FreezeLeader { long },
        _ => Fault::Members(r.pick(&[
            Change::AddLearner,
            Change::AddLearner,
            Change::AddVoter,
            Change::Promote,
            Change::Promote,
            Change::Remove,
            Change::Update,
        ])),
    }
}

/// Adds late founders, a clone, and a period in which all disks are slow.
fn add_deployment_faults(r: &mut Random, settings: &Settings, plan: &mut Vec<Planned>) {
    for member in (0..settings.members as usize).skip(1) {
        if r.per_mille(100) {
            let fault = Fault::LateFounder { member, delay: r.between(1, 12) * SECOND };
            plan.push(Planned { at: 0, fault });
        }
    }
    let (member, long) = (r.below(settings.members) as usize, r.between(3, 10) * SECOND);
    let latency = r.pick(&[300 * MS, 1300 * MS, 3 * SECOND]);
    for fault in [Fault::Clone { member, long }, Fault::SlowDisks { latency, long }] {
        if r.per_mille(200) {
            plan.push(Planned { at: r.below(settings.duration), fault });
        }
    }
    for member in 0..settings.members as usize {
        let (bytes_per_second, long) = (r.pick(&[2_000, 20_000]), r.between(3, 20) * SECOND);
        for fault in
            [Fault::Firewall { member, long }, Fault::Throttle { member, bytes_per_second, long }]
        {
            if r.per_mille(80) {
                plan.push(Planned { at: r.below(settings.duration), fault });
            }
        }
    }
}

/// Adds stalls of several election timeouts, a few of which are long enough for a transfer.
fn add_busy_stores(r: &mut Random, settings: &Settings, plan: &mut Vec<Planned>) {
    for _ in 0..r.pick(&[0, 1, 3]) {
        let member = r.below(settings.members) as usize;
        let member = r.per_mille(700).then_some(member);
        let long = r.pick(&[2, 5, 5, 14]) * settings.election_ticks as u64 * HEARTBEAT;
        let at = r.below(settings.duration);
        let long = long.min(settings.duration - at);
        plan.push(Planned { at, fault: Fault::BusyStore { member, long } });
    }
}

/// Adds the loss or corruption of at most one member, in which case no other member is removed.
/// Returns whether it added one.
fn add_loss(r: &mut Random, settings: &Settings, plan: &mut Vec<Planned>) -> bool {
    if settings.members < 3 || !r.per_mille(350) {
        return false;
    }
    plan.retain(|planned| {
        !matches!(planned.fault, Fault::Members(Change::Remove | Change::AddVoter))
    });
    let member = r.below(settings.members) as usize;
    let at = r.below(settings.duration / 2);
    let down = r.between(1, 1000) * MS;
    let kind = r.below(4);
    if kind == 0 {
        plan.push(Planned { at, fault: Fault::BitRot { member, down } });
        return true;
    }
    plan.push(if kind == 1 {
        Planned { at, fault: Fault::LoseMember { member } }
    } else {
        // Also while the cluster is forming, before the member is known to have started.
        let early = r.below(3 * SECOND);
        let fault = Fault::WipeDisk { member, is_existing: r.per_mille(500), down };
        Planned { at: r.pick(&[at, at.min(early)]), fault }
    });
    for change in [Change::RemoveLost, Change::AddLearner, Change::Promote] {
        let at = at + r.below(settings.duration / 3);
        plan.push(Planned { at, fault: Fault::Members(change) });
    }
    true
}

/// Adds members that start from older copies of their disks, one after the other.
fn add_older_disks(r: &mut Random, settings: &Settings, plan: &mut Vec<Planned>) {
    if settings.members < 3 || !r.per_mille(600) {
        return;
    }
    for _ in 0..r.between(1, 3) {
        let member = r.below(settings.members) as usize;
        let at = r.below(settings.duration * 2 / 3);
        plan.push(Planned { at, fault: Fault::CopyDisk { member } });
        let at = at + r.below(settings.duration / 3);
        let down = r.pick(&[10 * MS, 500 * MS, 3 * SECOND]) + r.below(SECOND);
        let outage = r.per_mille(100).then(|| r.below(6 * SECOND));
        plan.push(Planned { at, fault: Fault::RestoreDisk(Rollback { member, down, outage }) });
    }
}
