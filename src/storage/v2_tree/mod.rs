//! The v2 API's view of the keyspace: files and directories, with the semantics of etcd's v2 store.
//!
//! `read` reads a state, `write` changes one, `node` converts records to v2's nodes and events, and
//! `permissions` authorizes requests. `target` chooses between a key and a directory at one path.

mod error;
pub mod expiry;
pub(super) mod lease_id;
pub mod node;
pub mod permissions;
pub mod read;
pub mod stats;
pub mod target;
pub mod write;

pub use error::{V2Code, V2StoreError};
pub use node::{V2Event, V2Kind, V2Node};
