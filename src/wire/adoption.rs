//! The report of a member that has etcd's data and is waiting for its peers to switch.

use serde::{Deserialize, Serialize};

use crate::{storage::etcd_dir::EtcdLog, types::MemberId};

/// The path at which the peer port serves an [`AdoptionReport`] as JSON. etcd responds with 404.
pub const ADOPTION_PATH: &str = "/raft/adoption";

/// The response to `GET /raft/adoption`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptionReport {
    /// The member's etcd log.
    pub log: EtcdLog,
    /// The member whose log this one has agreed to continue from. `None` while etcd can still start.
    pub pledge: Option<MemberId>,
    /// The member's `advertise-client-urls`.
    pub client_urls: Vec<String>,
}
