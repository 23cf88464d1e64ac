//! Merges client writes made at the target, since some clients may switch clusters earlier or later
//! than others. A write is applied to the source unless the key has also changed there. A range
//! deletion ends the run instead, and so does any write with `--one-way`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use callboard_client::output::shown;
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};

use super::{
    AccountSync, Engine,
    contract::{
        ANY_REVISION, Access, Change, Cluster, Content, Entry, Error, Host, Operation, Revision,
        content_of,
    },
    pairs::Pairs,
    position::{Cursor, MARK_KEY, is_own_change, is_own_key, mark},
};

/// The number of keys that are merged concurrently.
const PARALLEL: usize = 16;
/// The number of new keys up to which a round merges them in order. More would fall ever further
/// behind the clients.
const ORDERED_MAX: usize = 64;
/// How long one request waits for revisions that are known to exist.
pub(super) const HISTORY_WAIT: Duration = Duration::from_secs(15);

/// The last change of a key that a client, or the end of a lease, has made at the target.
pub(super) struct ClientWrite {
    pub change: Change,
    /// The revision of the change, or 0 if it is an unknown one that deleted the key.
    revision: i64,
    /// The revision at which a client has last created the key, or 0 if it is older.
    created_at: i64,
    /// What the key contained before each change. If the source has anything else, it is newer.
    earlier: BTreeSet<Content>,
    /// Whether the key was deleted together with others. A watch does not report by which request.
    is_range_deletion: bool,
}

impl ClientWrite {
    /// Describes a key that is now `entry`, and once had the content `previous`.
    fn new(key: Bytes, entry: Option<Entry>, previous: Content) -> ClientWrite {
        let (content, earlier) = (content_of(entry.as_ref()), BTreeSet::from([previous.clone()]));
        let Entry { mod_revision: revision, create_revision, .. } = entry.unwrap_or_default();
        let created_at = if previous.is_none() { create_revision } else { 0 };
        let change = Change { key, content, previous, is_creation: false };
        ClientWrite { change, revision, created_at, earlier, is_range_deletion: false }
    }

    fn previous_lease(&self) -> i64 {
        self.change.previous.as_ref().map_or(0, |(_, lease)| *lease)
    }
}

/// What became of a [`ClientWrite`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Merged,
    /// The source has the same content.
    Unnecessary,
    /// The source rejects writes, or must not be changed.
    Postponed,
    /// The key's lease exists only at the target, where the key stays.
    Local,
    /// The key is a copy from the source's v2 store, and does not belong in its v3 store.
    V2Key,
    /// The key has also changed at the source, which wins.
    Conflict,
    /// The key was deleted because its lease ended at the target, but not at the source.
    Lapsed,
}

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Merges the client writes up to at least the cursor's target revision, and restores the keys
    /// that the target has lost. Returns the last revision that it has examined, and the keys that
    /// a copy must skip because they can be merged once the source accepts writes.
    pub(super) async fn merge(&self, cursor: &mut Cursor) -> Result<(i64, BTreeSet<Bytes>), Error> {
        self.skip_unmarked(cursor).await?;
        let mut until = cursor.target_revision;
        let (mut writes, mut conflicts) = self.client_writes(cursor).await?;
        if self.needs_copy.get() {
            cursor.revision = 0;
        }
        if cursor.merged_until >= until {
            return Ok((until, BTreeSet::new()));
        }
        let may_write = self.source_access().await? == Access::Accepted && !self.options.is_one_way;
        let needs_claim = may_write && !writes.values().all(|it| it.change.is_leased_delete());
        let source_revision = self.status.source_revision.get();
        let claim = if needs_claim { Some(self.claim_merges().await?) } else { None };
        let latest = self.check_position(cursor).await?;
        // Until a new claim, another process may have merged writes without storing a position.
        if self.status.source_revision.get() > source_revision {
            (cursor.target_revision, until) = (latest, latest);
            (writes, conflicts) = self.client_writes(cursor).await?;
        }
        self.check_mergeable(&writes, &conflicts).await?;
        // Keys are created one at a time, so that they have the same order in both clusters.
        let mut writes: Vec<_> = writes.into_values().collect();
        let is_behind = writes.iter().filter(|write| write.created_at != 0).count() > ORDERED_MAX;
        let rank = |write: &ClientWrite| match write.change.content {
            Some((_, 0)) | None if is_behind => 0,
            _ => write.created_at,
        };
        writes.sort_by_key(rank);
        let (changed, created) = writes.split_at(writes.partition_point(|it| rank(it) == 0));
        let read = |write| self.read_source(write);
        let merge = |(write, entry)| self.merge_key(write, entry, may_write, claim.clone());
        let merges = stream::iter(changed).map(|it| read(it).and_then(merge)).buffered(PARALLEL);
        let creations = stream::iter(created).map(read).buffered(PARALLEL).and_then(merge);
        self.open_merge_rounds.update(|rounds| rounds + 1);
        let outcomes: Vec<_> = merges.chain(creations).try_collect().await?;
        self.open_merge_rounds.update(|rounds| rounds - 1);
        let has = |outcome| outcomes.iter().any(|it| it.0 == outcome);
        let is_complete = !has(Outcome::Postponed);
        // The copy that restores lapsed keys would skip the source's changes to postponed ones.
        if !is_complete && has(Outcome::Lapsed) && (1..source_revision).contains(&cursor.revision) {
            self.follow(cursor).await?;
            return Err(Error::Outdated);
        }
        let (mut postponed, mut local, mut repairs) = (BTreeSet::new(), Vec::new(), Vec::new());
        for (write, (outcome, entry)) in writes.into_iter().zip(outcomes) {
            let key = write.change.key;
            match outcome {
                Outcome::Merged if !self.has_merged.replace(true) => self.host.note(format!(
                    "clients are writing to {}; their changes are also copied to {}",
                    self.target.identity().name,
                    self.source.identity().name
                )),
                Outcome::Postponed if write.earlier.contains(&content_of(entry.as_ref())) => {
                    postponed.insert(key);
                }
                Outcome::Merged | Outcome::Unnecessary | Outcome::Postponed => {}
                Outcome::Local => local.push(key),
                Outcome::V2Key => cursor.is_partial = true,
                // Only a copy puts the key back in its place among the others.
                Outcome::Lapsed => cursor.revision = 0,
                Outcome::Conflict => {
                    conflicts.push(key.clone());
                    // A later change at the source is about to be replicated anyway.
                    if entry.as_ref().is_none_or(|entry| entry.mod_revision <= cursor.revision) {
                        repairs.push(Operation::set(key, content_of(entry.as_ref())));
                    }
                }
            }
        }
        cursor.is_partial |= !local.is_empty();
        if cursor.revision != 0 {
            self.write_keys(cursor, repairs).await?;
        }
        if is_complete {
            cursor.merged_until = until;
            self.store(cursor, cursor.revision).await?;
            self.report(&conflicts, "changed in both clusters; the source's value is kept");
            self.report(&local, "written with a lease that only the destination has; not copied");
        }
        Ok((until, postponed))
    }

    /// Fails at a client's write that must not reach the source: a range deletion, which is usually
    /// a trial or a cleanup, or with `--one-way` any write, even if it is already `overwritten`.
    async fn check_mergeable(
        &self,
        writes: &BTreeMap<Bytes, ClientWrite>,
        overwritten: &[Bytes],
    ) -> Result<(), Error> {
        let (source, target) = (&self.source.identity().name, &self.target.identity().name);
        let is_one_way = self.options.is_one_way;
        let failure = |key: &Bytes| {
            let key = shown(key);
            Error::Failed(if is_one_way {
                format!(
                    "a client has changed {key} in {target}, and --one-way copies nothing to {source}\n\
                     stop that client, and discard its changes with --overwrite\n\
                     if all clients now use {target}, do not run this command again"
                )
            } else {
                format!(
                    "several or all keys were deleted in {target}, including {key}; they are kept in {source}\n\
                     --overwrite copies them again; if they are not needed, delete them in {source} \
                     too and run this command again"
                )
            })
        };
        if let Some(key) = overwritten.first().filter(|_| is_one_way) {
            return Err(failure(key));
        }
        let check = async |write: &ClientWrite| {
            if write.change.is_leased_delete() && !self.has_lease_outlived(write).await? {
                return Ok(());
            }
            let entry = self.read_source(write).await?.1;
            let is_unchanged = write.earlier.contains(&content_of(entry.as_ref()));
            let is_needed =
                self.merge_key(write, entry, false, None).await?.0 == Outcome::Postponed;
            if is_needed && (is_one_way || is_unchanged) {
                Err(failure(&write.change.key))
            } else {
                Ok(())
            }
        };
        let suspects = writes.values().filter(|write| is_one_way || write.is_range_deletion);
        stream::iter(suspects).map(check).buffered(PARALLEL).try_collect().await
    }

    /// Advances past target revisions that replicate the source's but had no room for a position.
    pub(super) async fn skip_unmarked(&self, cursor: &mut Cursor) -> Result<(), Error> {
        let last = cursor.target_revision.min(self.status.source_revision.get());
        while !cursor.is_renumbered && cursor.merged_until < last {
            let after = cursor.merged_until;
            let (source, target) =
                (next_contents(self.source, after), next_contents(self.target, after));
            cursor.revision = match (source.await, target.await) {
                // Without the source's history, the size has to decide, and a copy follows.
                (Err(Error::Compacted), Ok(own)) if own.len() >= self.options.operations_max => 0,
                (Err(Error::Compacted), _) | (_, Err(Error::Compacted)) => break,
                (Err(error), _) | (_, Err(error)) => return Err(error),
                (source, target) if source == target => after + 1,
                _ => break,
            };
            cursor.merged_until += 1;
        }
        Ok(())
    }

    /// Returns the unmerged client writes, and the keys of those that replication has overwritten.
    pub(super) async fn client_writes(
        &self,
        cursor: &Cursor,
    ) -> Result<(BTreeMap<Bytes, ClientWrite>, Vec<Bytes>), Error> {
        let mut history = History { revision: cursor.merged_until, ..History::default() };
        while history.revision < cursor.target_revision {
            let revisions = match self.target.changes(history.revision, true, HISTORY_WAIT).await {
                Err(Error::Compacted) => return Ok((self.differences(cursor).await?, Vec::new())),
                revisions => revisions?,
            };
            for revision in revisions.into_iter().filter(|it| it.number <= cursor.target_revision) {
                let is_own = revision.changes.iter().any(is_own_change)
                    || self.is_displaced(cursor, &revision).await?;
                history.add(revision, is_own);
            }
        }
        Ok((history.writes, history.overwritten))
    }

    /// Whether a revision had no room for a position, and another writer took its number first.
    async fn is_displaced(&self, cursor: &Cursor, revision: &Revision) -> Result<bool, Error> {
        let is_large = revision.changes.len() >= self.options.operations_max;
        if !is_large || cursor.merged_until >= self.status.source_revision.get() {
            return Ok(false);
        }
        match next_contents(self.source, cursor.merged_until).await {
            Err(Error::Compacted) => Ok(false),
            next => Ok(next? == contents(&revision.changes)),
        }
    }

    /// Finds client writes without the target's history: they are its differences from the position.
    async fn differences(&self, cursor: &Cursor) -> Result<BTreeMap<Bytes, ClientWrite>, Error> {
        let is_compacted = self.source.get(MARK_KEY, cursor.revision).await.map(drop);
        if cursor.revision == 0 || is_compacted == Err(Error::Compacted) {
            return Err(Error::Failed(format!(
                "{} was modified after revision {}, and that history has been compacted\n\
                 --overwrite discards those changes and makes it match the other cluster",
                self.target.identity().name,
                cursor.merged_until
            )));
        }
        let mut writes = BTreeMap::new();
        let mut pairs =
            Pairs::new((self.source, cursor.revision), (self.target, cursor.target_revision));
        while let Some(pair) = pairs.next().await? {
            if !pair.is_equal() {
                let previous = content_of(pair.source.as_ref());
                writes.insert(pair.key.clone(), ClientWrite::new(pair.key, pair.target, previous));
            }
        }
        // A key that was merged after the position may have changed again, even back.
        let mut after = cursor.revision;
        while after < self.status.source_revision.get() {
            for revision in self.source.changes(after, true, HISTORY_WAIT).await? {
                after = revision.number;
                let is_merged = revision.changes.iter().any(is_own_change);
                let changes = revision.changes.into_iter();
                for Change { key, content, .. } in
                    changes.filter(|it| is_merged && !is_own_key(&it.key))
                {
                    let entry = self.target.get(key.clone(), cursor.target_revision).await?.0;
                    let write = ClientWrite::new(key.clone(), entry, content.clone());
                    writes.entry(key).or_insert(write).earlier.insert(content);
                }
            }
        }
        // Without the history, any two deletions may have been one.
        let is_deletion = |it: &ClientWrite| {
            it.change.content.is_none() && matches!(it.change.previous, Some((_, 0)))
        };
        if writes.values().filter(|write| is_deletion(write)).count() > 1 {
            for write in writes.values_mut() {
                write.is_range_deletion = is_deletion(write);
            }
        }
        Ok(writes)
    }

    /// Stops earlier runs and failed rounds from writing to the source, and returns the guard for
    /// this round's merges. A merge that arrived after a later round has looked at the key would
    /// never be corrected. A new claim advances the source's revision in the status.
    async fn claim_merges(&self) -> Result<Entry, Error> {
        let stored = self.source.get(MARK_KEY, 0).await?.0.unwrap_or_default();
        let value = Bytes::from(format!("{}.{}", self.run.get(), self.open_merge_rounds.get()));
        if stored.value != value {
            // Each merge of an earlier run changes the key's revision, but not its value.
            let mod_revision = if stored.mod_revision == 0 { 0 } else { ANY_REVISION };
            let guard = Entry { key: MARK_KEY, mod_revision, ..stored };
            let claim = vec![Operation::set(MARK_KEY, Some((value.clone(), 0)))];
            let revision = self.source.commit(Some(guard), claim).await?.ok_or(Error::Outdated)?;
            self.status.source_revision.set(revision);
        }
        Ok(Entry { key: MARK_KEY, value, mod_revision: ANY_REVISION, ..Entry::default() })
    }

    async fn is_v2_copy(&self, key: &[u8], content: &Content) -> Result<bool, Error> {
        let value = content.as_ref().map_or(&[][..], |(value, _)| value);
        Ok(self.accounts.is_v2_key(key).await? || self.accounts.was_v2_key(key, value).await?)
    }

    async fn read_source<'w>(
        &self,
        write: &'w ClientWrite,
    ) -> Result<(&'w ClientWrite, Option<Entry>), Error> {
        Ok((write, self.source.get(write.change.key.clone(), 0).await?.0))
    }

    /// Merges one write if possible. Also returns `entry`, which the source had for the key.
    async fn merge_key(
        &self,
        write: &ClientWrite,
        entry: Option<Entry>,
        may_write: bool,
        claim: Option<Entry>,
    ) -> Result<(Outcome, Option<Entry>), Error> {
        let Change { key, content, .. } = &write.change;
        let current = content_of(entry.as_ref());
        let outcome = if current == *content {
            Outcome::Unnecessary
        } else if entry.is_none() && self.is_v2_copy(key, content).await? {
            Outcome::V2Key
        } else if self.has_lapsed(write).await? {
            Outcome::Lapsed
        } else if !may_write {
            Outcome::Postponed
        } else if !write.earlier.contains(&current) {
            Outcome::Conflict
        } else {
            let mut expected = Some(entry.as_ref().map_or(0, |entry| entry.mod_revision));
            let mark = claim.as_ref().map_or_else(
                || mark(self.run.get()),
                |claim| Operation::set(MARK_KEY, Some((claim.value.clone(), 0))),
            );
            let commit = |content, expected| {
                let operation = Operation { expected, ..Operation::set(key.clone(), content) };
                self.source.commit(claim.clone(), vec![operation, mark.clone()])
            };
            // The client has deleted the key and created it again, which has changed its place.
            if write.created_at != 0 && entry.is_some() && matches!(content, Some((_, 0))) {
                commit(None, expected).await?.ok_or(Error::Outdated)?;
                expected = Some(0);
            }
            match commit(content.clone(), expected).await {
                Err(Error::LeaseNotFound) => Outcome::Local,
                // This is usually the migration's own put, which had no room for a position.
                Err(Error::TooLarge) => Outcome::Conflict,
                merged => merged?.map(|_| Outcome::Merged).ok_or(Error::Outdated)?,
            }
        };
        Ok((outcome, entry))
    }

    /// Whether a key may have been deleted with a lease that is still alive at the source.
    async fn has_lapsed(&self, write: &ClientWrite) -> Result<bool, Error> {
        Ok(write.change.is_leased_delete()
            && !self.has_lease_outlived(write).await?
            && self.source.is_alive(write.previous_lease()).await?)
    }

    /// Whether the lease of a deleted key has outlived it at the target, so that a client deleted it.
    async fn has_lease_outlived(&self, write: &ClientWrite) -> Result<bool, Error> {
        // A lease that exists now may have expired and been granted again. Mistaking that for a
        // client's delete would remove the key from both clusters.
        let lease = write.previous_lease();
        Ok(self.target.is_alive(lease).await?
            && self.leases.is_renewed_since(lease, write.revision - 1))
    }

    fn report(&self, keys: &[Bytes], what: &str) {
        match keys {
            [] => {}
            [key] => self.host.note(format!("{} was {what}", shown(key))),
            [key, others @ ..] => {
                self.host.note(format!("{} and {} more were {what}", shown(key), others.len()));
            }
        }
    }
}

/// Returns the content that each key has after these changes.
fn contents(changes: &[Change]) -> BTreeMap<Bytes, Content> {
    changes.iter().map(|change| (change.key.clone(), change.content.clone())).collect()
}

/// Returns what the revision after `after`, which must exist, has written.
async fn next_contents(
    cluster: &impl Cluster,
    after: i64,
) -> Result<BTreeMap<Bytes, Content>, Error> {
    let revisions = cluster.changes(after, true, HISTORY_WAIT).await?;
    Ok(contents(&revisions.first().ok_or(Error::Unavailable)?.changes))
}

/// Separates client writes from the migration's own in the target's history.
#[derive(Default)]
struct History {
    /// The last revision that was added.
    revision: i64,
    writes: BTreeMap<Bytes, ClientWrite>,
    overwritten: Vec<Bytes>,
}

impl History {
    fn add(&mut self, Revision { number, changes }: Revision, is_own: bool) {
        self.revision = number;
        let deletions = changes.iter().filter(|change| change.content.is_none()).count();
        for change in changes.into_iter().filter(|change| !is_own_key(&change.key)) {
            let known = self.writes.remove(&change.key);
            if is_own {
                let is_lost = |known: &ClientWrite| {
                    known.change.content != change.content && !known.change.is_leased_delete()
                };
                self.overwritten.extend(known.filter(is_lost).map(|known| known.change.key));
                continue;
            }
            let (mut earlier, since) = known.map_or_default(|it| (it.earlier, it.created_at));
            earlier.insert(change.previous.clone());
            let created_at = if change.previous.is_none() { number } else { since };
            let is_range_deletion = change.content.is_none() && deletions > 1;
            let write =
                ClientWrite { change, revision: number, created_at, earlier, is_range_deletion };
            self.writes.insert(write.change.key.clone(), write);
        }
    }
}
