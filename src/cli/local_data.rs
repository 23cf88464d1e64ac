//! Offline access to member data for the client commands.

use std::{collections::VecDeque, path::Path, sync::Arc};

use callboard_client::{
    error::CommandError,
    local_data::{
        KeyspaceHash, LocalData, LocalDataError, PasswordHashes, RestoreRequest, SnapshotStatus,
    },
    saved_contexts::SavedContext,
};

use super::{
    local_member, log_entry,
    restore::{SharedBumpMissing, choose_bump},
    snapshot_input,
};
use crate::{
    clock,
    config::{InitialMember, Url, have_same_addresses, parse_members},
    http::v3::hash::hash_kv,
    storage::{
        data_dir::DataDir,
        disk::{Disk, RealDisk},
        etcd_db,
        member_init::{self, IdSeed, MemberInitError, NewCluster, RestoredMember},
        wal::{Entry, Record, WalOptions, WalReplay},
    },
    types::UnixNanos,
};

fn check_input(file: &Path) -> Result<(), LocalDataError> {
    snapshot_input::check(file).map_err(|error| LocalDataError::read(file, error))
}

/// Accesses the files of this Callboard version and etcd databases.
pub(super) struct StoredData;

impl LocalData for StoredData {
    fn local_member(&self) -> Result<Option<SavedContext>, LocalDataError> {
        local_member::find()
    }

    fn snapshot_status(&self, file: &Path) -> Result<SnapshotStatus, LocalDataError> {
        check_input(file)?;
        let status = etcd_db::status(&RealDisk, file).map_err(LocalDataError::storage)?;
        Ok(SnapshotStatus {
            hash: status.hash,
            revision: status.revision.0,
            total_keys: status.items,
            total_size: status.bytes,
        })
    }

    fn restore(&self, request: &RestoreRequest) -> Result<String, LocalDataError> {
        check_input(&request.file)?;
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        // Each member of a new cluster reads the snapshot independently, and all must reach the
        // same state. In that case, changes without a timestamp in the file get none.
        let is_alone = !request.initial_cluster.contains(',');
        let time = if is_alone { clock::wall_clock() } else { UnixNanos(0) };
        let load = || member_init::load(&*disk, &request.file, time);
        let mut loaded = super::memory_check::while_loading(Some(&request.file), load)
            .map_err(|error| LocalDataError::read(&request.file, error))?;
        if !request.skip_hash_check {
            let has_checksum = member_init::has_checksum(&*disk, &request.file);
            if !has_checksum.map_err(LocalDataError::storage)? {
                return Err(LocalDataError::MissingHash);
            }
        }
        let bump = choose_bump(request.bump_revision, &mut loaded);
        let (notices, cluster) = (loaded.notice_lines(), new_cluster(request, bump)?);
        let (count, wal_dir) = (cluster.members.len(), request.wal_dir.as_deref());
        if count > 1 && bump > 0 && request.bump_revision.is_none() {
            return Err(LocalDataError::storage(SharedBumpMissing::new(bump, &loaded)));
        }
        super::memory_check::warn_if_full(&loaded.state);
        callboard_common::file_owner::follow(&request.data_dir);
        let RestoredMember { cluster, member, state, notices: reverts } =
            member_init::restore(&disk, loaded.state, cluster, &request.data_dir, wal_dir)
                .map_err(|error| match error {
                    MemberInitError::Revision(_) => LocalDataError::read(&request.file, error),
                    error => LocalDataError::storage(error),
                })?;
        Ok(format!(
            "{notices}{reverts}restored revision {} with {} keys into {}: cluster {cluster:x} of {count}, added member {:x}",
            state.revision,
            state.key_count(),
            request.data_dir.display(),
            member.id,
        ))
    }

    fn hash_kv(&self, file: &Path, revision: i64) -> Result<KeyspaceHash, LocalDataError> {
        check_input(file)?;
        let loaded = member_init::load(&RealDisk, file, clock::wall_clock())
            .map_err(|error| LocalDataError::read(file, error))?;
        let (hash, revision) =
            hash_kv(&loaded.state, revision).map_err(|error| LocalDataError::read(file, error))?;
        let compacted = loaded.state.compacted.0;
        let compact_revision = if compacted == 0 { -1 } else { compacted as i64 };
        Ok(KeyspaceHash { hash, revision, compact_revision })
    }

    fn password_hashes(&self, file: &Path) -> Result<PasswordHashes, LocalDataError> {
        let auth = etcd_db::load_auth(&RealDisk, file).map_err(LocalDataError::storage)?;
        let users = auth.users().iter();
        let hashes = users.map(|(name, user)| {
            (name.clone(), user.password_hash.as_ref().map(|hash| hash.0.clone()))
        });
        Ok(PasswordHashes { is_auth_enabled: auth.enabled(), by_user: hashes.collect() })
    }

    fn log(
        &self,
        data_dir: &Path,
        wal_dir: Option<&Path>,
        print: &mut dyn FnMut(&str) -> Result<(), CommandError>,
    ) -> Result<(), LocalDataError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let directory = DataDir::inspect(&*disk, data_dir, wal_dir)
            .map_err(|error| LocalDataError::read(data_dir, error))?;
        let mut replay = WalReplay::open_all(disk, directory.wal(), WalOptions::default())
            .map_err(|error| LocalDataError::read(data_dir, error))?;
        let mut uncommitted = VecDeque::new();
        while let Some(record) =
            replay.next().map_err(|error| LocalDataError::read(data_dir, error))?
        {
            let (entries, is_committed) = settle(&mut uncommitted, record);
            for entry in entries {
                print(&log_entry::line(&entry, is_committed)?)?;
            }
        }
        // After a crash, the log may not record that its last entries were committed.
        uncommitted.iter().try_for_each(|entry| Ok(print(&log_entry::line(entry, false)?)?))
    }
}

/// Applies a record to the entries that may still be overwritten. Returns those about which no
/// later record says anything, and whether they are known to be committed.
fn settle(uncommitted: &mut VecDeque<Entry>, record: Record) -> (Vec<Entry>, bool) {
    let (count, is_committed) = match record {
        Record::Entry(entry) => {
            uncommitted.truncate(uncommitted.partition_point(|other| other.index < entry.index));
            uncommitted.push_back(entry);
            (0, false)
        }
        Record::HardState(hard_state) => {
            (uncommitted.partition_point(|entry| entry.index <= hard_state.commit), true)
        }
        // An installed snapshot replaces the log, so later commit indexes refer to other entries.
        Record::SnapshotMark(mark) => (if mark.installed { uncommitted.len() } else { 0 }, false),
    };
    (uncommitted.drain(..count).collect(), is_committed)
}

/// Returns the cluster that a request describes, whose revision is raised by `bump`.
fn new_cluster(request: &RestoreRequest, bump: u64) -> Result<NewCluster<'_>, LocalDataError> {
    let initial = parse_members(&request.initial_cluster)
        .map_err(|reason| LocalDataError::InitialCluster(reason.to_string()))?;
    let own = initial.iter().position(|member| member.name == request.name);
    let own = own.ok_or_else(|| LocalDataError::UnknownMember(request.name.clone()))?;
    let advertised = Url::parse_list(&request.initial_advertise_peer_urls.join(","));
    if !advertised.is_ok_and(|urls| have_same_addresses(&initial[own].peer_urls, &urls)) {
        let (name, listed) = initial[own].clone().into_texts();
        let advertised = request.initial_advertise_peer_urls.clone();
        return Err(LocalDataError::PeerUrlMismatch { name, listed, advertised });
    }
    Ok(NewCluster {
        members: initial.into_iter().map(InitialMember::into_texts).collect(),
        own,
        token: &request.initial_cluster_token,
        seed: IdSeed::Snapshot,
        bump_revision: (bump > 0).then_some(bump),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        storage::wal::{HardState, SnapshotMark},
        types::{Index, Term},
    };

    #[test]
    fn discarded_entries_are_never_committed() {
        let entry = |index, term| {
            Record::Entry(Entry { index: Index(index), term: Term(term), ..Entry::default() })
        };
        let commit =
            |index| Record::HardState(HardState { commit: Index(index), ..HardState::default() });
        let snapshot =
            |installed| Record::SnapshotMark(SnapshotMark { installed, ..SnapshotMark::default() });
        let mut uncommitted = VecDeque::new();
        for (record, expected, is_committed) in [
            (entry(1, 1), vec![], false),
            (entry(2, 1), vec![], false),
            (entry(2, 2), vec![], false),
            (entry(3, 2), vec![], false),
            (snapshot(false), vec![], false),
            (commit(2), vec![(1, 1), (2, 2)], true),
            (snapshot(true), vec![(3, 2)], false),
            (entry(9, 3), vec![], false),
            (commit(9), vec![(9, 3)], true),
        ] {
            let (entries, is_known) = settle(&mut uncommitted, record);
            let entries: Vec<_> = entries.iter().map(|it| (it.index.0, it.term.0)).collect();
            assert_eq!((entries, is_known), (expected, is_committed));
        }
    }
}
