//! Chooses the faults of a run: a fixed list, or random ones from a seed.

use std::{env, fmt, iter, time::Duration};

use test_support::{matrix, random::Random};

use crate::{overlap::Overlap, timeline};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    Upgrade,
    Kill,
    KillQuorum,
    KillAll,
    KillClients,
    Wipe,
    LateVolume,
    FlipBit,
    Clone,
    StopInTurn,
    RollingRestart,
    RollingReplacement,
    Freeze,
    Isolate,
    Partition,
    PartitionAll,
    DropOutbound,
    DropInbound,
    CutLink,
    SlowDisk,
    SlowDisks,
    StalledDisk,
    FullDisk,
    FullDisks,
    ListBurst,
    LargeDelete,
    RotateCertificates,
    Reload,
}

impl Fault {
    /// Returns the checks of `doctor` that name this fault's cause. One of them must report it.
    pub fn causes(self) -> &'static [&'static str] {
        match self {
            Fault::Kill
            | Fault::Wipe
            | Fault::Clone
            | Fault::StopInTurn
            | Fault::Freeze
            | Fault::Isolate => &["member-down"],
            Fault::KillQuorum | Fault::KillAll | Fault::LateVolume | Fault::PartitionAll => {
                &["majority"]
            }
            Fault::Partition | Fault::DropOutbound | Fault::DropInbound => &["peer-connection"],
            Fault::SlowDisk | Fault::SlowDisks => &["slow-disk"],
            Fault::StalledDisk => &["unavailable"],
            Fault::FullDisk | Fault::FullDisks => &["disk-full"],
            _ => &[],
        }
    }
}

/// One fault of a schedule.
#[derive(Clone, Copy)]
pub struct Step {
    pub fault: Fault,
    /// The affected member, counted from the leader.
    pub target: usize,
    /// The shortest time for which the fault lasts. For faults with data, it scales the data.
    pub seconds: u64,
    /// A second fault, at the same time.
    pub overlap: Option<Overlap>,
}

/// Every fault but the upgrade, with its target and length in the fixed schedule, if it is in that.
const FAULTS: [(Fault, Option<(usize, u64)>); 27] = [
    (Fault::Kill, None),
    (Fault::KillQuorum, None),
    (Fault::KillAll, Some((0, 1))),
    (Fault::KillClients, Some((0, 0))),
    (Fault::Wipe, None),
    (Fault::LateVolume, Some((1, 2))),
    (Fault::FlipBit, Some((1, 0))),
    (Fault::Clone, Some((1, 3))),
    (Fault::StopInTurn, Some((0, 60))),
    (Fault::RollingRestart, None),
    (Fault::RollingReplacement, Some((0, 0))),
    // The following faults end no process.
    (Fault::Freeze, Some((0, 3))),
    (Fault::Isolate, Some((0, 15))),
    (Fault::Partition, None),
    (Fault::PartitionAll, Some((0, 8))),
    (Fault::DropOutbound, Some((0, 3))),
    (Fault::DropInbound, None),
    (Fault::CutLink, None),
    (Fault::SlowDisk, None),
    (Fault::SlowDisks, Some((0, 4))),
    (Fault::StalledDisk, None),
    (Fault::FullDisk, Some((0, 2))),
    (Fault::FullDisks, None),
    (Fault::ListBurst, Some((1, 3))),
    (Fault::LargeDelete, Some((0, 3))),
    (Fault::RotateCertificates, Some((0, 0))),
    (Fault::Reload, Some((0, 0))),
];

/// The short form of the fixed schedule, with each fault's target and length. It loses processes,
/// data, links and disk space. A stopped member stays down for longer than the instances' TTL.
const SHORT_SCHEDULE: [(Fault, usize, u64); 7] = [
    (Fault::KillAll, 0, 1),
    (Fault::KillClients, 0, 0),
    (Fault::FlipBit, 1, 0),
    (Fault::StopInTurn, 0, 18),
    (Fault::Isolate, 0, 15),
    (Fault::LargeDelete, 0, 3),
    (Fault::FullDisk, 0, 2),
];

pub struct Schedule {
    /// Without a seed, the schedule is the fixed one.
    seed: Option<u64>,
    minutes: u64,
    /// The names of the faults to choose from, or `no-restarts`. Empty selects all.
    names: String,
}

impl Schedule {
    pub fn from_environment() -> Schedule {
        let number = |name| env::var(name).ok().map(|text| text.parse().expect("a number"));
        Schedule {
            seed: number("CALLBOARD_SEED"),
            minutes: number("CALLBOARD_MINUTES").unwrap_or(10),
            names: env::var("CALLBOARD_FAULTS").unwrap_or_default(),
        }
    }

    pub fn is_random(&self) -> bool {
        self.seed.is_some()
    }

    /// Returns the steps. Every run begins with the upgrade from the previous release. A random
    /// schedule has all selected faults in some order before it repeats one.
    pub fn steps(&self) -> impl Iterator<Item = Step> {
        let mut selected = Vec::from(FAULTS);
        if self.names == "no-restarts" {
            selected.drain(..FAULTS.iter().position(|it| it.0 == Fault::Freeze).unwrap());
        } else if !self.names.is_empty() {
            let find = |name| FAULTS.into_iter().find(|it| format!("{:?}", it.0) == name);
            selected = self.names.split(',').map(|name| find(name).expect("a fault")).collect();
        }
        let steps: Box<dyn Iterator<Item = Step>> = match self.seed {
            None if self.names.is_empty() && !matrix::is_complete() => {
                let step =
                    |(fault, target, seconds)| Step { fault, target, seconds, overlap: None };
                Box::new(SHORT_SCHEDULE.into_iter().map(step))
            }
            None => Box::new(selected.into_iter().filter_map(|(fault, fixed)| {
                fixed.map(|(target, seconds)| Step { fault, target, seconds, overlap: None })
            })),
            Some(seed) => {
                let (mut random, mut left) = (Random(seed), Vec::new());
                let end = Duration::from_secs(60 * self.minutes);
                Box::new(iter::from_fn(move || {
                    if left.is_empty() {
                        left.clone_from(&selected);
                    }
                    let (fault, _) = left.swap_remove(random.index(left.len()));
                    let (target, seconds) = (random.pick(&[0, 0, 1, 2]), 1 + random.below(20));
                    // The checks of these two expect each request to succeed.
                    let may_overlap =
                        !matches!(fault, Fault::ListBurst | Fault::RotateCertificates);
                    let overlap =
                        (may_overlap && random.percent(50)).then(|| Overlap::draw(&mut random));
                    (timeline::elapsed() < end).then_some(Step { fault, target, seconds, overlap })
                }))
            }
        };
        let target = self.seed.unwrap_or(0) as usize % 3;
        iter::once(Step { fault: Fault::Upgrade, target, seconds: 0, overlap: None }).chain(steps)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.seed {
            Some(seed) => write!(f, "CALLBOARD_SEED={seed} CALLBOARD_MINUTES={}", self.minutes)?,
            None if matrix::is_complete() => write!(f, "CALLBOARD_ALL_ROWS=1")?,
            None => write!(f, "the fixed schedule")?,
        }
        if self.names.is_empty() { Ok(()) } else { write!(f, " CALLBOARD_FAULTS={}", self.names) }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = ["the leader", "the next member", "the previous member"][self.target];
        write!(f, "{:?}, {target}, {} s", self.fault, self.seconds)?;
        self.overlap.map_or(Ok(()), |overlap| write!(f, ", with {overlap:?}"))
    }
}
