//! Tells members about their connections, as the peer tasks do: streams open and close when a
//! process starts and stops, and the port of a stopped process refuses connections.
//!
//! The reports are unreliable. A host that loses power closes nothing, and a firewall that rejects
//! packets makes a running member look as if it had exited.

use callboard::actors::peer::LinkEvent;
use callboard::actors::raft_node::engine::RaftInput;

use super::random::Random;
use super::world::{Event, World, id_of};

/// The processes that the other members were last told about.
pub struct Connections {
    random: Random,
    is_running: Vec<bool>,
    /// How often a message on a cut link is rejected rather than dropped silently.
    rejected_per_mille: u64,
}

impl Connections {
    pub fn new(seed: u64) -> Connections {
        let mut random = Random::of(seed, "connections", 0);
        let rejected_per_mille = random.pick(&[0, 0, 100, 1000]);
        Connections { random, is_running: Vec::new(), rejected_per_mille }
    }
}

impl World {
    /// Reports the processes that the last event has started or stopped.
    pub fn update_connections(&mut self) {
        self.connections.is_running.resize(self.members.len(), false);
        for m in 0..self.members.len() {
            let is_running = self.members[m].run.is_some();
            if std::mem::replace(&mut self.connections.is_running[m], is_running) == is_running {
                continue;
            }
            let events: &[LinkEvent] = if is_running {
                &[LinkEvent::Opened]
            } else if self.connections.random.per_mille(750) {
                &[LinkEvent::Closed, LinkEvent::Refused]
            } else {
                &[]
            };
            for other in self.up() {
                if other != m && !self.links.is_cut(m, other) {
                    self.report_link(other, m, events);
                }
            }
        }
    }

    /// Handles a message that was lost on a cut link. The receiver may conclude that the sender has
    /// exited.
    pub fn reject_on_cut_link(&mut self, from: usize, to: usize) {
        if self.connections.random.per_mille(self.connections.rejected_per_mille) {
            self.report_link(to, from, &[LinkEvent::Closed, LinkEvent::Refused]);
        }
    }

    /// Reports events to member `m`, in any order.
    fn report_link(&mut self, m: usize, peer: usize, events: &[LinkEvent]) {
        for &event in events {
            let jitter = self.connections.random.below(2 * self.settings.net_jitter);
            let life = self.members[m].life;
            self.after(self.settings.net_delay + jitter, Event::Link { m, life, peer, event });
        }
    }

    pub fn link_changed(&mut self, m: usize, peer: usize, event: LinkEvent) {
        self.trace.line(self.now, || format!("{} -> {}: {event:?}", peer + 1, m + 1));
        self.tell_raft_input(m, RaftInput::Link(id_of(peer), event));
    }
}
