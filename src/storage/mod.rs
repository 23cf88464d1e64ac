//! The in-memory replicated state and all on-disk storage.
//!
//! - `mvcc` is the keyspace with its history, users, leases and members. `v2_tree` and `v3`
//!   implement the two APIs on top of it, and `tree` is the underlying persistent map.
//! - `disk` performs all file access. `frame`, `wal`, `snapshot` and `data_dir` implement a
//!   member's files, and `recovery` reads them at startup. `salvage` reads them for a restore.
//! - `bolt` and `etcd_db` read and write etcd's database files. `etcd_dir` reads a whole data
//!   directory of etcd, and `adoption` turns one into a member's.
//!
//! There are two guarantees: data survives a power failure once `sync` has succeeded, and data that
//! cannot be read back exactly as written always produces an error. No code here uses actors, the
//! async runtime, sockets or the clock, and only `disk` calls the operating system or spawns
//! threads. The formats are described in `docs/internals/on-disk-format.md`.

pub mod adoption;
pub(crate) mod adoption_record;
pub mod alarm_record;
pub mod apply;
pub mod aside;
pub mod backup;
pub mod bolt;
pub mod catalog;
pub mod check;
pub mod current_entry;
pub mod cutoff;
pub mod data_dir;
pub mod disk;
pub mod etcd_db;
pub mod etcd_dir;
pub mod fingerprints;
pub mod frame;
pub mod freshness_record;
pub mod known_peers;
pub mod logins;
pub mod member_init;
pub mod mvcc;
pub mod record_file;
pub mod recovery;
pub mod rejoin_record;
pub mod revision_floor;
pub mod roster;
pub mod run_marker;
pub mod salvage;
pub mod sim_disk;
pub mod snapshot;
pub mod state_file;
#[cfg(test)]
pub(crate) mod test_store;
pub mod tree;
pub mod v2_tree;
pub mod v3;
pub mod wal;
pub mod watchers_record;
