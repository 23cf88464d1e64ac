//! Stand-ins for the actors behind the peer port.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use actix::{Actor, Context, Handler};
use callboard::{
    actors::{
        lease_keeper::{self, PeerLeaseMessage},
        mailbox::{Envelope, Mailbox, MailboxLimiter, MailboxPermit},
        peer::{InboundMessage, OutboundMessage},
        raft_node::{PeerMessageReceived, ReadIndex},
    },
    http::peer::registry::PeerRegistry,
    storage::{data_dir::DataDir, disk::Disk, known_peers::KnownPeers, sim_disk::SimDisk},
    types::MemberId,
    wire::{LeaseRequestBatch, LeaseResponseBatch, LeaseState},
};
use tokio::sync::mpsc::UnboundedSender;

/// Replaces RaftNode. With `keeps_permits` it never frees the permits of received messages, like a
/// slow actor.
pub struct Recorder {
    pub received: UnboundedSender<(MemberId, InboundMessage)>,
    pub keeps_permits: bool,
    pub permits: Vec<MailboxPermit>,
}

impl Actor for Recorder {
    type Context = Context<Self>;
}

impl Handler<PeerMessageReceived> for Recorder {
    type Result = ();

    fn handle(
        &mut self,
        PeerMessageReceived { from, message, permit }: PeerMessageReceived,
        _: &mut Context<Self>,
    ) {
        if self.keeps_permits {
            self.permits.push(permit);
        }
        _ = self.received.send((from, message)); // fails when the test is over
    }
}

/// Replaces LeaseKeeper: responds through a channel that every lease is gone.
pub struct Leases(pub UnboundedSender<(MemberId, OutboundMessage)>);

impl Actor for Leases {
    type Context = Context<Self>;
}

impl Handler<lease_keeper::PeerLeaseMessageReceived> for Leases {
    type Result = ();

    fn handle(&mut self, message: lease_keeper::PeerLeaseMessageReceived, _: &mut Context<Self>) {
        let response = match message.message {
            PeerLeaseMessage::Requests(LeaseRequestBatch { number, requests }) => {
                let responses = vec![LeaseState::NotFound; requests.len()];
                OutboundMessage::LeaseResponses(LeaseResponseBatch { number, states: responses })
            }
            PeerLeaseMessage::Responses(responses) => OutboundMessage::LeaseResponses(responses),
        };
        _ = self.0.send((message.from, response)); // fails when the test is over
    }
}

impl Handler<Envelope<ReadIndex>> for Recorder {
    type Result = ();

    fn handle(&mut self, _: Envelope<ReadIndex>, _: &mut Context<Self>) {}
}

/// Returns an empty registry of peers on a simulated disk.
pub fn registry(raft_node: actix::Addr<Recorder>) -> PeerRegistry {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let data_dir = DataDir::open(&*disk, Path::new("/data"), None).unwrap();
    PeerRegistry {
        known: Arc::new(Mutex::new(KnownPeers::open(&disk, &data_dir).unwrap())),
        read_index: Mailbox::new(raft_node.recipient(), MailboxLimiter::new("raft-node", 1)),
        advertised: Box::new(|_, _| {}),
        superseded: Box::new(|_| {}),
    }
}
