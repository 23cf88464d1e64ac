//! Reads what a member needs to join a cluster that has been adopted without it, as far as its files
//! allow. They may be corrupt, and their data is not needed.

use super::{
    log,
    member::{EtcdLog, EtcdPaths},
};
use crate::storage::{disk::Disk, etcd_db::MemberDatabase, mvcc::Member};

/// Returns the members in the database, which may be out of date. Empty if it cannot be read.
pub fn known_members(disk: &dyn Disk, paths: &EtcdPaths) -> Vec<Member> {
    let database = MemberDatabase::open(disk, &paths.snap.join("db"));
    let membership = database.and_then(|database| database.membership());
    membership.map_or_default(|it| it.members().to_vec())
}

/// Returns the IDs and the position of a member, without its peers. The position is a lower bound if
/// the files are corrupt. Returns `None` if no segment names the member.
pub fn survey(disk: &dyn Disk, paths: &EtcdPaths) -> Option<EtcdLog> {
    let log = log::read_tail(disk, &paths.wal)?;
    let database = MemberDatabase::open(disk, &paths.snap.join("db"));
    let applied = database.map_or_default(|it| it.consistent_index);
    let (cluster, member, end) = (log.cluster?, log.member?, log.end());
    let committed = log.commit.min(end.1).max(applied);
    Some(EtcdLog { cluster, member, end, committed, ..EtcdLog::default() })
}
