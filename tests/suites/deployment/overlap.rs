//! A second fault, which begins and ends on its own while another one is injected.

use std::time::Duration;

use test_support::random::Random;

use crate::{
    members::ALL,
    sandbox::{HOSTS, drop_packets, freeze_host, restore_packets},
    timeline::{note, sleep},
};

#[derive(Clone, Copy, Debug)]
enum Kind {
    Freeze,
    Partition,
}

#[derive(Clone, Copy, Debug)]
pub struct Overlap {
    kind: Kind,
    member: usize,
    /// The time from the start of the first fault.
    delay: Duration,
    length: Duration,
}

impl Overlap {
    pub fn draw(random: &mut Random) -> Overlap {
        Overlap {
            kind: random.pick(&[Kind::Freeze, Kind::Partition]),
            member: random.pick(&ALL),
            delay: Duration::from_millis(random.below(3000)),
            length: Duration::from_secs(1 + random.below(8)),
        }
    }

    /// Injects the fault, and returns when it is over.
    pub fn inject(self) {
        let Overlap { kind, member, delay, length } = self;
        let peers = ALL.into_iter().filter(|&peer| peer != member);
        let links: Vec<_> = peers.flat_map(|peer| [(member, peer), (peer, member)]).collect();
        sleep(delay);
        note(format!("ALSO {kind:?} of {}", HOSTS[member]));
        match kind {
            Kind::Freeze => freeze_host(member, || sleep(length)),
            Kind::Partition => {
                for &(from, to) in &links {
                    drop_packets(Some(from), Some(to));
                }
                sleep(length);
                for &(from, to) in &links {
                    restore_packets(Some(from), Some(to));
                }
            }
        }
    }
}
