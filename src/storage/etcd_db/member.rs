//! Reads what the database of a stopped etcd member holds beyond a snapshot's data: its position in
//! the log, its version, the members, the alarms and the lease checkpoints.

use std::{collections::BTreeSet, ops::ControlFlow, path::Path, sync::Arc};

use prost::Message as _;
use serde::Deserialize;

use super::{
    bucket,
    error::{EtcdDbError, ItemError},
    import::{self, each},
    messages::Alarm,
    name,
};
use crate::{
    command::AlarmKind,
    storage::{
        bolt::Database,
        disk::Disk,
        mvcc::{
            Member, Membership, State,
            record::{LeaseHolder, LeaseRecord},
        },
        tree::Tree,
    },
    types::{Index, LeaseId, MemberId, UnixNanos, Version},
};

/// The first release of etcd whose data is not understood.
const VERSION_UNKNOWN: Version = Version(3, 8, 0);

/// A member in etcd's JSON format, as in the database, the v2 store and configuration changes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberJson {
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    is_learner: bool,
    name: String,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
    /// Only in a configuration change: it promotes a learner.
    pub is_promote: bool,
}

impl MemberJson {
    /// Converts the member with this ID.
    pub fn into_member(self, id: MemberId) -> Member {
        let mut peer_urls = self.peer_urls.unwrap_or_default();
        peer_urls.sort();
        let client_urls = self.client_urls.unwrap_or_default();
        Member { id, name: self.name, peer_urls, client_urls, learner: self.is_learner }
    }
}

/// The open database of an etcd member.
pub struct MemberDatabase {
    database: Database,
    /// The index of the last log entry that is known to be applied.
    pub consistent_index: Index,
    /// The lowest release among the members, or 0.0.0 if they had not agreed on one yet.
    pub cluster_version: Version,
}

impl MemberDatabase {
    /// Opens a database. Fails if it has a bucket or a version that is not understood.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<MemberDatabase, EtcdDbError> {
        let database = Database::open(disk, path)?;
        let mut cluster_version = Version::default();
        for (bucket, name) in
            [(bucket::META, name::STORAGE_VERSION), (bucket::CLUSTER, name::CLUSTER_VERSION)]
        {
            each(&database, bucket, |key, value| {
                if key == name {
                    let text = String::from_utf8_lossy(value);
                    let version = Version::parse(&text).filter(|&it| it < VERSION_UNKNOWN);
                    let version = version.ok_or_else(|| ItemError::Release(text.into_owned()))?;
                    if bucket == bucket::CLUSTER {
                        cluster_version = version;
                    }
                }
                Ok(())
            })?;
        }
        let mut buckets = database.buckets()?.into_iter();
        if let Some(unknown) = buckets.find(|name| !bucket::ALL.contains(&&name[..])) {
            return Err(EtcdDbError::UnknownBucket(unknown));
        }
        let consistent_index = import::consistent_index_of(&database)?;
        Ok(MemberDatabase { database, consistent_index, cluster_version })
    }

    /// Returns the size of the file's pages in bytes.
    pub fn size(&self) -> u64 {
        self.database.size()
    }

    /// Returns the members. They are reliable from etcd 3.6; earlier releases use the v2 store.
    pub fn membership(&self) -> Result<Membership, EtcdDbError> {
        let id_of = |key: &[u8]| {
            let id = str::from_utf8(key).ok().and_then(|id| u64::from_str_radix(id, 16).ok());
            id.map(MemberId).ok_or(ItemError::Number("member ID"))
        };
        let (mut members, mut removed) = (Vec::new(), BTreeSet::new());
        each(&self.database, bucket::MEMBERS, |key, value| {
            let member: MemberJson = serde_json::from_slice(value)?;
            members.push(member.into_member(id_of(key)?));
            Ok(())
        })?;
        each(&self.database, bucket::REMOVED, |key, _| {
            id_of(key).map(|id| _ = removed.insert(id))
        })?;
        Ok(Membership::restore(members, removed))
    }

    /// Loads everything but the members. As in etcd, no lease is shorter than `ttl_min` seconds.
    /// `on_row` receives the state so far and the bytes read; if it breaks, the result is `None`.
    ///
    /// etcd records no times, and none are assigned, so that all members load the same state.
    pub fn load(
        &self,
        ttl_min: u64,
        on_row: &mut dyn FnMut(&State, u64) -> ControlFlow<()>,
    ) -> Result<Option<State>, EtcdDbError> {
        let (mut leases, time) = (Tree::new(), UnixNanos(0));
        each(&self.database, bucket::LEASE, |_, value| {
            let (lease, ttl) = import::decode_lease(value)?;
            let (id, ttl, holder) = (LeaseId(lease.id), ttl.max(ttl_min), LeaseHolder::Keys);
            let remaining = u64::try_from(lease.remaining_ttl).ok();
            let remaining = remaining.filter(|remaining| (1..ttl).contains(remaining));
            leases.insert(Arc::new(LeaseRecord { id, ttl, expires: time, holder, remaining }));
            Ok(())
        })?;
        let mut state = match import::load_state(&self.database, time, leases, on_row) {
            Err(EtcdDbError::Item { reason: ItemError::Canceled, .. }) => return Ok(None),
            loaded => loaded?,
        };
        each(&self.database, bucket::ALARM, |key, _| {
            let alarm = Alarm::decode(key).map_err(ItemError::Message)?;
            if let Some(kind) = alarm_kind(alarm.kind).ok_or(ItemError::Number("alarm"))? {
                Arc::make_mut(&mut state.alarms).insert((MemberId(alarm.member), kind));
            }
            Ok(())
        })?;
        Ok(Some(state))
    }
}

/// Converts an `AlarmType`. The result is `None` if it is unknown, and `Some(None)` for `NONE`.
#[expect(clippy::option_option, reason = "both callers reject the outer and skip the inner")]
pub fn alarm_kind(number: i32) -> Option<Option<AlarmKind>> {
    let kinds = [None, Some(AlarmKind::NoSpace), Some(AlarmKind::Corrupt)];
    kinds.get(usize::try_from(number).ok()?).copied()
}
