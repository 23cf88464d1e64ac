//! A cloned machine: a second process with a member's configuration and an empty disk, which asks
//! to be replaced but does not respond at the member's peer URL.

use callboard::wire::rejoin::RejoinRequest;

use super::plan::Stop;
use super::settings::MS;
use super::world::{Event, World, id_of};

/// Identifies the clone's process. Those of real rejoins count from 1.
pub const CLONE_PROCESS: u64 = 0;

impl World {
    /// Starts the clone, and stops the real member for as long as the clone runs.
    pub fn start_clone(&mut self, m: usize, long: u64) {
        self.crash(m, Stop::Process, long);
        self.after(MS, Event::Clone { m, until: self.now + long });
    }

    /// Sends the clone's request to the leader.
    pub fn request_as_clone(&mut self, m: usize, until: u64) {
        let record = self.ledger.state.membership().member(id_of(m)).cloned();
        if let Some((leader, record)) = self.leader().zip(record) {
            let request = RejoinRequest {
                cluster: self.cluster_id(),
                member: record.id,
                name: record.name,
                peer_urls: record.peer_urls,
                process: CLONE_PROCESS,
                ..RejoinRequest::default()
            };
            self.receive_request(leader, CLONE_PROCESS, request);
        }
        if self.now < until {
            self.after(250 * MS, Event::Clone { m, until });
        }
    }
}
