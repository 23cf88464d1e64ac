//! Brings the source's keys to the target: all of them at one revision, or each later change.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{
    AccountSync, Activity, Engine, TICK,
    contract::{Cluster, Content, Error, Host, Operation, Revision, content_of},
    order::{Creation, CreationOrder},
    pairs::{Pair, Pairs},
    position::{Cursor, POSITION_KEY, Stored, is_own_change, is_own_key},
    writing::{TRANSACTION_BYTES, WriteStep},
};

/// How long a round waits for changes.
const IDLE_WAIT: Duration = Duration::from_secs(1);
/// The amount of data that a copy collects before it writes.
const COPY_BYTES: usize = 4 << 20;
/// The size of the values that a copy holds until their keys are due. Others are read again.
const HELD_BYTES: usize = 64 << 20;
/// The number of keys that are read, and then created, together.
const CREATION_BATCH: usize = 128;

/// Corresponding revisions of the two clusters. The target's is compacted once the source's is.
#[derive(Clone, Copy)]
pub(super) struct Checkpoint {
    source: i64,
    target: i64,
    checked_at: Duration,
}

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Makes the target's keys, as of its revision `checked_until`, match the source's. Later
    /// writes at the target are left for the next round to examine.
    pub(super) async fn copy_keys(
        &self,
        cursor: &mut Cursor,
        checked_until: i64,
    ) -> Result<(), Error> {
        self.status.activity.set(Activity::Copying);
        self.status.keys.set(0);
        self.waiting_for.set("the copy of all keys");
        let revision = Stored::read(self.source).await?.revision;
        let mut pairs = Pairs::new((self.source, revision), (self.target, checked_until));
        let (mut operations, mut bytes) = (Vec::new(), 0);
        let (mut order, mut held, mut held_bytes) = (CreationOrder::default(), BTreeMap::new(), 0);
        while let Some(pair) = pairs.next().await? {
            self.status.keys.update(|keys| keys + 1);
            if self.is_only_in_v2_store(&pair).await? {
                continue;
            }
            order.add(&pair);
            if let (Some(entry), None) = (&pair.source, &pair.target) {
                held_bytes += entry.value.len();
                if held_bytes <= HELD_BYTES {
                    let value = Bytes::copy_from_slice(&entry.value);
                    held.insert(entry.key.to_vec(), Some((value, entry.lease)));
                }
            }
            if pair.is_equal() || pair.target.is_none() {
                continue;
            }
            let operation = Operation::set(pair.key, content_of(pair.source.as_ref()));
            bytes += operation.bytes();
            operations.push(operation);
            if bytes >= COPY_BYTES {
                self.write_keys(cursor, std::mem::take(&mut operations)).await?;
                bytes = 0;
            }
        }
        self.write_keys(cursor, operations).await?;
        for keys in order.misplaced(self.options.is_reverse).chunks(CREATION_BATCH) {
            self.create_keys(cursor, keys, revision, &held).await?;
        }
        self.store(cursor, revision).await?;
        self.needs_copy.set(false);
        Ok(())
    }

    /// Creates keys as of the source's `revision`, in a transaction for each create revision.
    async fn create_keys(
        &self,
        cursor: &mut Cursor,
        keys: &[Creation],
        revision: i64,
        held: &BTreeMap<Vec<u8>, Content>,
    ) -> Result<(), Error> {
        let put = async |Creation { key, .. }: &Creation| {
            let content = match held.get(&key[..]) {
                Some(content) => content.clone(),
                None => content_of(self.source.get(key.clone(), revision).await?.0.as_ref()),
            };
            Ok::<_, Error>(Operation::set(key.clone(), content))
        };
        let mut puts = try_join_all(keys.iter().map(put)).await?.into_iter();
        let mut steps = Vec::new();
        for group in keys.chunk_by(|a, b| a.revision == b.revision) {
            let (mut deletes, mut creations) = (Vec::new(), Vec::new());
            for (key, put) in group.iter().zip(&mut puts) {
                if !key.is_missing() {
                    deletes.push(Operation {
                        expected: key.unchanged_at,
                        content: None,
                        ..put.clone()
                    });
                }
                creations.push(put);
            }
            steps.extend([deletes, creations].into_iter().flat_map(|it| self.pack(cursor, it)));
        }
        self.write(cursor, steps).await
    }

    /// Whether a key belongs only at the target, because it is a copy from the source's v2 store.
    pub(super) async fn is_only_in_v2_store(&self, pair: &Pair) -> Result<bool, Error> {
        Ok(pair.source.is_none() && self.accounts.is_v2_key(&pair.key).await?)
    }

    /// Waits for the source's next changes, and replicates them in order.
    pub(super) async fn follow(&self, cursor: &mut Cursor) -> Result<(), Error> {
        self.status.activity.set(Activity::Following);
        self.publish(cursor);
        let is_current = cursor.revision >= self.status.source_revision.get();
        if is_current && !self.is_follower() {
            return Ok(());
        }
        let revisions = self.source.changes(cursor.revision, false, IDLE_WAIT).await;
        if revisions.is_err() && self.is_follower() {
            self.needs_history_check.set(true);
        }
        self.source_access().await?;
        if revisions == Err(Error::Compacted) {
            self.host.note(
                "the source has compacted changes that were not yet copied; comparing all keys, \
                 which will get new revisions"
                    .to_owned(),
            );
            self.needs_copy.set(true);
        }
        let (mut steps, mut has_last_created) = (Vec::<WriteStep>::new(), false);
        for revision in revisions? {
            let has_created = revision.changes.iter().any(|change| change.is_creation);
            let step = to_step(revision);
            // While the revisions match, each one needs its own transaction. So does each creation,
            // or two keys would get the same create revision.
            let may_join = cursor.is_renumbered && !(has_created && has_last_created);
            if let Some(last) = steps.last_mut().filter(|it| may_join && self.can_join(it, &step)) {
                last.revision = step.revision;
                last.operations.extend(step.operations);
                has_last_created |= has_created;
            } else {
                steps.push(step);
                has_last_created = has_created;
            }
        }
        // Clients may have returned to the old cluster while this round waited for the new one.
        if self.options.is_reverse
            && !steps.is_empty()
            && self.check_position(cursor).await? > cursor.target_revision
        {
            return Err(Error::Outdated);
        }
        self.write(cursor, steps).await
    }

    /// Compacts the old cluster after the new one. etcd often relies on its clients to do that, and
    /// they have left.
    pub(super) async fn follow_compaction(&self, cursor: &Cursor) -> Result<(), Error> {
        let now = self.host.now();
        if let Some(Checkpoint { source, target, checked_at }) = self.checkpoint.get() {
            if now < checked_at + 2 * TICK {
                return Ok(());
            }
            match self.source.get(POSITION_KEY, source).await {
                Err(Error::Compacted) => self.target.compact(target).await?,
                result => {
                    self.checkpoint.set(Some(Checkpoint { source, target, checked_at: now }));
                    return result.map(drop);
                }
            }
        }
        let (source, target) = (cursor.revision, cursor.checked_until);
        self.checkpoint.set((target > 0).then_some(Checkpoint { source, target, checked_at: now }));
        Ok(())
    }

    /// Whether two steps fit in one transaction, which cannot change a key twice.
    fn can_join(&self, first: &WriteStep, second: &WriteStep) -> bool {
        let all = || first.operations.iter().chain(&second.operations);
        let is_new = |new: &Operation| first.operations.iter().all(|old| old.key != new.key);
        all().count() < self.options.operations_max
            && all().map(Operation::bytes).sum::<usize>() <= TRANSACTION_BYTES
            && second.operations.iter().all(is_new)
    }
}

fn to_step(Revision { number, mut changes }: Revision) -> WriteStep {
    // The target already has what a migration wrote to the source.
    if changes.iter().any(is_own_change) {
        changes.clear();
    }
    // etcd's check for duplicate keys misses some transactions, such as a put followed by an
    // open-ended delete. Only the last change of each key can be replayed.
    let mut seen = BTreeSet::new();
    changes.reverse();
    changes.retain(|change| !is_own_key(&change.key) && seen.insert(change.key.clone()));
    let operations = changes.into_iter().rev().map(|it| Operation::set(it.key, it.content));
    WriteStep { revision: number, operations: operations.collect() }
}
