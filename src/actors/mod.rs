//! The five actors that form the core of a member, and the modules that support them.
//!
//! | actor | module | responsibility |
//! |-|-|-|
//! | HttpServer | [`crate::http::server`] | owns the listeners, and runs the request handlers |
//! | RaftNode | [`raft_node`] | runs consensus |
//! | WalWriter | [`wal_writer`] | appends to the write-ahead log, and syncs it |
//! | Snapshotter | [`snapshotter`] | writes and receives snapshots |
//! | Store | [`store`] | applies committed entries, and owns the keyspace and the watchers |
//!
//! HttpServer is in `src/http/server/`, because it depends on the APIs that it serves. Each of the
//! others has a directory here with its messages, its engine, and the thread or mailbox that runs
//! it. ARCHITECTURE.md shows the messages between them.
//!
//! The remaining modules only support these five:
//!
//! | module | responsibility |
//! |-|-|
//! | [`peer`] | sends RaftNode's messages to the other members |
//! | [`lease_keeper`] | handles the lease requests that only the leader can serve |
//! | [`backup_writer`] | writes the continuous backup |
//! | [`corruption_check`] | compares hashes of the members' states |
//! | [`dns`] | answers DNS queries from the published state |
//! | [`mailbox`] | bounds the mailboxes, and batches messages and wake-ups |
//! | [`proposal`] | defines the response to a proposal |
//! | `background` | keeps long-running work from delaying requests |
//! | [`ascending_map`] | stores entries that come and go in key order, such as pending proposals |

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
