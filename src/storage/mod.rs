//! The replicated state in memory, and everything on disk.
//!
//! - `mvcc` is the keyspace with its history, users, leases and members. `v2_tree` and `v3` are the operations
//!   of the two APIs on it, and `tree` is the persistent map that it is made of.
//! - `disk` opens all files. `frame`, `wal`, `snapshot` and `data_dir` are the files of a member, `recovery`
//!   reads them at the start.
//! - `bolt` and `etcd_db` read and write etcd's database files, `etcd_v2` reads the log and snapshots of its v2 store.
//!
//! Two guarantees: data that `sync` has reported as written survives a power failure, and data that cannot be
//! read back exactly as it was written is an error, never a guess. Nothing here uses actors, the async runtime,
//! sockets or the clock, and only `disk` calls the operating system and starts threads. The formats are in
//! `docs/on-disk-format.md`.

pub mod apply;
pub mod backup;
pub mod bolt;
pub mod check;
pub mod data_dir;
pub mod disk;
pub mod etcd_db;
pub mod etcd_v2;
pub mod frame;
pub mod known_peers;
pub mod member_init;
pub mod mvcc;
pub mod recovery;
pub mod sim_disk;
pub mod snapshot;
pub mod state_file;
#[cfg(test)]
mod test_store;
pub mod tree;
pub mod v2_tree;
pub mod v3;
pub mod wal;
