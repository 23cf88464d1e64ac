//! The actors. Each has a directory containing its messages, its engine, and the thread or mailbox
//! that runs it.

pub mod ascending_map;
pub(crate) mod background;
pub mod backup_writer;
pub mod corruption_check;
pub mod dns;
pub mod lease_keeper;
pub mod mailbox;
pub mod peer;
pub mod proposal;
pub mod raft_node;
pub mod snapshotter;
pub mod store;
pub mod wal_writer;
