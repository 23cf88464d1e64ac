//! Reads an etcd member's data directory, without ever modifying it.
//!
//! [`read_member`] reads all the data of a stopped member for an adoption in place. [`load()`]
//! reads the v2 store for a restore. It supports etcd 2, and etcd 3.0 to 3.5 with `--enable-v2`,
//! and the directory may belong to a running member, be a copy taken while the member was writing,
//! or be the output of `etcdctl backup`.
//!
//! # Files
//!
//! | path | contents |
//! |-|-|
//! | `member/snap/TERM-INDEX.snap` | the v2 store as of entry INDEX: `snapshot`, `store_json` |
//! | `member/wal/SEQUENCE-INDEX.wal` | a log segment that starts at entry INDEX: `log` |
//! | `member/snap/db` | the v3 store, a database that [`super::etcd_db`] reads |
//! | `member/snap/INDEX.snap.db` | a database from the leader that has not replaced `db` yet |
//!
//! # The v2 store
//!
//! The store is a single tree with a single index, which every successful change increments:
//!
//! | path | contents |
//! |-|-|
//! | `/0` | members and the cluster version: `members` |
//! | `/1` | what clients see as `/v2/keys` |
//! | `/2` | users and roles: `auth` |
//!
//! A key's index therefore also depends on changes to members and users. `replay` applies the log
//! entries after the latest snapshot exactly as etcd does. A change outside `/1` becomes an empty
//! revision.
//!
//! # The result
//!
//! Keys and directories keep the indexes, values and expiration times they had in etcd. Changes
//! after the snapshot are kept in the history, so clients can resume their watches; everything
//! earlier counts as compacted.
//!
//! All log entries are applied, including those after the last commit index in the log. A member
//! learns the commit index from its peers, or persists it later, so those entries may include
//! acknowledged changes.
//!
//! `etcdctl backup` omits membership changes, and with them their contribution to the index. Their
//! number is unknown, so the index is raised by `BACKUP_INDEX_MARGIN` in that case.
//!
//! # Corruption
//!
//! The contents are untrusted. A torn tail in the log is normal (see `log`); any other checksum
//! mismatch or format violation is an error. As in etcd, a corrupt snapshot is skipped if an older
//! snapshot and the log provide the same data.

mod auth;
mod error;
mod file;
mod load;
mod log;
mod member;
mod members;
mod merge;
mod messages;
mod replay;
mod requests;
mod snapshot;
mod store_json;
mod survey;
#[cfg(test)]
mod tests;
mod v3_replay;

pub use error::EtcdDirError;
pub use load::{is_directory, load, load_incomplete};
pub use member::{EtcdLog, EtcdMember, EtcdPaths, ReadOptions, read_member};
pub use survey::{known_members, survey};

/// The amount by which the index of a backup is raised. Exceeds the number of membership changes
/// and restarts that a cluster sees between two snapshots.
const BACKUP_INDEX_MARGIN: u64 = 1000;
