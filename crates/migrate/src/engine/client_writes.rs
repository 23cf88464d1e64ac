//! Finds the writes that clients have made at the target. They never reach the source, and
//! replication could overwrite them, so each one ends the run.
//!
//! Not every revision without a position is a client's. Leases expire at the target, `migrate-v2`
//! writes there, and a change at the request limits leaves no room for the position.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use callboard_client::output::shown;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    AccountSync, Engine,
    contract::{Change, Cluster, Content, Error, Host, Revision, content_of},
    pairs::Pairs,
    position::{Cursor, POSITION_KEY, Position, checksum, is_own_change, is_own_key},
};

/// The number of keys that are examined concurrently.
const PARALLEL: usize = 16;
/// How long one request waits for revisions that are known to exist.
pub(super) const HISTORY_WAIT: Duration = Duration::from_secs(15);

/// The last change of a key in the target's revisions without a position.
pub(super) struct UnmarkedWrite {
    pub change: Change,
    /// The revision of the change, or 0 if it is an unknown one that deleted the key.
    revision: i64,
    /// The content of the key before the first such change.
    original: Content,
    /// Whether replication has written the key since.
    is_overwritten: bool,
}

impl UnmarkedWrite {
    fn previous_lease(&self) -> i64 {
        self.change.previous.as_ref().map_or(0, |(_, lease)| *lease)
    }
}

/// The explanation of an [`UnmarkedWrite`] that is not a client's.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// Replication makes the same change, or has made it.
    Replication,
    /// The key is a copy from the source's v2 store.
    V2Copy,
    /// The key was deleted because its lease ended at the target, but not at the source.
    LapsedLease,
}

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Fails if a client has written to the target, and arranges for a copy if the target has lost
    /// keys. Returns the last target revision that it has examined.
    pub(super) async fn check_client_writes(&self, cursor: &mut Cursor) -> Result<i64, Error> {
        self.skip_unmarked(cursor).await?;
        let (until, writes) = (cursor.target_revision, self.unmarked_writes(cursor).await?);
        if self.needs_copy.get() {
            cursor.revision = 0;
        }
        if cursor.checked_until >= until {
            return Ok(until);
        }
        self.source_access().await?;
        self.check_position(cursor).await?;
        let causes = stream::iter(&writes).map(|write| self.explain(cursor, write));
        let causes: Vec<_> = causes.buffered(PARALLEL).try_collect().await?;
        cursor.is_partial |= causes.contains(&Cause::V2Copy);
        // Only a copy puts a key back in its place among the others.
        if causes.contains(&Cause::LapsedLease) {
            cursor.revision = 0;
        }
        cursor.checked_until = until;
        self.store(cursor, cursor.revision).await?;
        Ok(until)
    }

    /// Returns the cause of a write, or fails if only a client explains it.
    async fn explain(&self, cursor: &Cursor, write: &UnmarkedWrite) -> Result<Cause, Error> {
        let Change { key, content, .. } = &write.change;
        let at_source = content_of(self.source.get(key.clone(), 0).await?.0.as_ref());
        if at_source == *content {
            return Ok(Cause::Replication);
        }
        if write.change.is_leased_delete() && !self.has_lease_outlived(write).await? {
            let has_lapsed = self.source.is_alive(write.previous_lease()).await?;
            return Ok(if has_lapsed { Cause::LapsedLease } else { Cause::Replication });
        }
        if at_source.is_none() && self.is_v2_copy(&write.change).await? {
            return Ok(Cause::V2Copy);
        }
        if self.is_displaced(cursor, &write.change).await? {
            return Ok(Cause::Replication);
        }
        // `migrate-v2` may have deleted a short-lived key since the revisions were read.
        if at_source.is_none()
            && !write.is_overwritten
            && self.target.get(key.clone(), 0).await?.0.is_none()
        {
            return Ok(Cause::V2Copy);
        }
        let (source, target) = (&self.source.identity().name, &self.target.identity().name);
        let text = format!(
            "a client has changed {} in {target}, and nothing is copied back to {source}\n\
             stop that client, and discard its changes with --overwrite\n\
             if all clients now use {target}, do not run this command again",
            shown(key)
        );
        Err(self.with_v2_advice(text).await)
    }

    /// Returns the failure for a `text` that suggests `--overwrite`, with a warning for v2 clients.
    pub(super) async fn with_v2_advice(&self, mut text: String) -> Error {
        if self.accounts.has_v2_store().await {
            text += "\nmove v2 clients only after the cutover with --switch; if some have moved, \
                     --overwrite deletes their keys, so first write those keys to etcd's v2 store";
        }
        Error::Failed(text)
    }

    /// Advances past target revisions that replicate the source's but had no room for a position.
    pub(super) async fn skip_unmarked(&self, cursor: &mut Cursor) -> Result<(), Error> {
        let last = cursor.target_revision.min(self.status.source_revision.get());
        while !cursor.is_renumbered && cursor.checked_until < last {
            let after = cursor.checked_until;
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
            cursor.checked_until += 1;
        }
        Ok(())
    }

    /// Returns the unexamined writes that have no position, and that no position has announced.
    pub(super) async fn unmarked_writes(
        &self,
        cursor: &Cursor,
    ) -> Result<Vec<UnmarkedWrite>, Error> {
        let (mut history, mut after) = (History::default(), cursor.checked_until);
        while after < cursor.target_revision {
            let revisions = match self.target.changes(after, true, HISTORY_WAIT).await {
                Err(Error::Compacted) => {
                    history.latest = self.differences(cursor).await?;
                    break;
                }
                revisions => revisions?,
            };
            for revision in revisions.into_iter().filter(|it| it.number <= cursor.target_revision) {
                after = revision.number;
                history.add(revision);
            }
        }
        Ok(history.into_writes(&cursor.guard.value))
    }

    /// Whether a change had no room for a position while the revisions matched, and another writer
    /// took its revision first. It then belongs to the source's next revision.
    pub(super) async fn is_displaced(
        &self,
        cursor: &Cursor,
        change: &Change,
    ) -> Result<bool, Error> {
        if cursor.checked_until >= self.status.source_revision.get() {
            return Ok(false);
        }
        match next_contents(self.source, cursor.checked_until).await {
            Err(Error::Compacted) => Ok(false),
            next => Ok(next?.get(&change.key) == Some(&change.content)),
        }
    }

    /// Finds the writes without the target's history: they are its differences from the position.
    async fn differences(&self, cursor: &Cursor) -> Result<BTreeMap<Bytes, UnmarkedWrite>, Error> {
        let is_compacted = self.source.get(POSITION_KEY, cursor.revision).await.map(drop);
        if cursor.revision == 0 || is_compacted == Err(Error::Compacted) {
            let text = format!(
                "{} was modified after revision {}, and that history has been compacted\n\
                 --overwrite discards those changes and makes it match the other cluster",
                self.target.identity().name,
                cursor.checked_until
            );
            return Err(self.with_v2_advice(text).await);
        }
        let mut writes = BTreeMap::new();
        let mut pairs =
            Pairs::new((self.source, cursor.revision), (self.target, cursor.target_revision));
        while let Some(pair) = pairs.next().await? {
            if pair.is_equal() {
                continue;
            }
            let original = content_of(pair.source.as_ref());
            let change = Change {
                key: pair.key.clone(),
                content: content_of(pair.target.as_ref()),
                previous: original.clone(),
                is_creation: false,
            };
            let revision = pair.target.map_or(0, |entry| entry.mod_revision);
            let write = UnmarkedWrite { change, revision, original, is_overwritten: false };
            writes.insert(pair.key, write);
        }
        Ok(writes)
    }

    /// Whether `migrate-v2` may have made a change, although the v2 store may have deleted the key.
    pub(super) async fn is_v2_copy(&self, change: &Change) -> Result<bool, Error> {
        if self.accounts.is_v2_key(&change.key).await? {
            return Ok(true);
        }
        match &change.content {
            Some((value, _)) => self.accounts.was_v2_key(&change.key, value).await,
            None => Ok(false),
        }
    }

    /// Whether the lease of a deleted key has outlived it at the target, so that a client deleted it.
    async fn has_lease_outlived(&self, write: &UnmarkedWrite) -> Result<bool, Error> {
        // A lease that exists now may have expired and been granted again.
        let lease = write.previous_lease();
        Ok(self.target.is_alive(lease).await?
            && self.leases.is_renewed_since(lease, write.revision - 1))
    }
}

/// Returns what the revision after `after`, which must exist, has written.
async fn next_contents(
    cluster: &impl Cluster,
    after: i64,
) -> Result<BTreeMap<Bytes, Content>, Error> {
    let revisions = cluster.changes(after, true, HISTORY_WAIT).await?;
    let changes = revisions.into_iter().next().ok_or(Error::Unavailable)?.changes;
    Ok(changes.into_iter().map(|change| (change.key, change.content)).collect())
}

/// Separates the revisions without a position from the migration's own in the target's history.
#[derive(Default)]
struct History {
    latest: BTreeMap<Bytes, UnmarkedWrite>,
    /// The writes whose content replication has replaced.
    overwritten: Vec<UnmarkedWrite>,
    /// The checksums of the puts that positions have announced.
    announced: BTreeSet<u32>,
}

impl History {
    fn add(&mut self, Revision { number, changes }: Revision) {
        let is_own = changes.iter().any(is_own_change);
        for change in changes {
            if change.key == POSITION_KEY
                && let Some((replaced, _)) = &change.previous
            {
                self.announced.extend(Position::parse(replaced).announced);
            }
            if is_own_key(&change.key) {
                continue;
            }
            let known = self.latest.remove(&change.key);
            if is_own {
                let is_lost = |known: &UnmarkedWrite| {
                    known.change.content != change.content && !known.change.is_leased_delete()
                };
                let lost = known.filter(is_lost);
                self.overwritten
                    .extend(lost.map(|it| UnmarkedWrite { is_overwritten: true, ..it }));
                continue;
            }
            let original = known.map_or_else(|| change.previous.clone(), |known| known.original);
            let write = UnmarkedWrite { change, revision: number, original, is_overwritten: false };
            self.latest.insert(write.change.key.clone(), write);
        }
    }

    /// Returns the writes that have had an effect, and that neither an earlier position nor the
    /// current `position` has announced.
    fn into_writes(mut self, position: &[u8]) -> Vec<UnmarkedWrite> {
        self.announced.extend(Position::parse(position).announced);
        let writes = self.latest.into_values().chain(self.overwritten);
        let needs_cause = |UnmarkedWrite { change, original, .. }: &UnmarkedWrite| {
            change.content != *original
                && !self.announced.contains(&checksum(&change.key, &change.content))
        };
        writes.filter(needs_cause).collect()
    }
}
