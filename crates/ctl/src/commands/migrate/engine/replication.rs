//! Brings the source's keys to the target: all of them at one revision, or each later change.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;

use super::{
    AccountSync, Engine, Phase,
    contract::{Cluster, Error, Host, Operation, Revision, content_of},
    pairs::{Pair, Pairs},
    position::{Cursor, Stored, is_own_change, is_own_key},
    writing::{Step, TRANSACTION_BYTES},
};

/// How long a round waits for changes, and how long if clients also write to the target.
const IDLE_WAIT: (Duration, Duration) = (Duration::from_secs(1), Duration::from_millis(100));
/// The amount of data that a copy collects before it writes.
const COPY_BYTES: usize = 4 << 20;

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Makes the target's keys, as of its revision `merged_at`, match the source's. What clients
    /// write afterward is left for the next merge.
    pub(super) async fn copy_keys(
        &self,
        cursor: &mut Cursor,
        merged_at: i64,
        unmerged: &BTreeSet<Bytes>,
    ) -> Result<(), Error> {
        self.status.phase.set(Phase::Copying);
        self.status.keys.set(0);
        self.waiting_for.set("the copy of all keys");
        let revision = Stored::read(self.source).await?.revision;
        let mut pairs = Pairs::new((self.source, revision), (self.target, merged_at));
        let (mut operations, mut bytes) = (Vec::new(), 0);
        while let Some(pair) = pairs.next().await? {
            self.status.keys.update(|keys| keys + 1);
            if pair.is_equal()
                || unmerged.contains(&pair.key)
                || self.is_local(cursor, &pair).await?
            {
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
        self.store(cursor, revision).await?;
        self.needs_copy.set(false);
        Ok(())
    }

    /// Whether a key belongs only at the target: it is a copy from the source's v2 store, or a client
    /// has written it with a lease that the source lacks.
    pub(super) async fn is_local(&self, cursor: &Cursor, pair: &Pair) -> Result<bool, Error> {
        if pair.source.is_none() && self.accounts.is_v2_key(&pair.key).await? {
            return Ok(true);
        }
        let lease = pair.target.as_ref().map_or(0, |entry| entry.lease);
        Ok(cursor.is_partial && lease != 0 && self.source.lease(lease, false).await?.is_none())
    }

    /// Waits for the source's next changes, and replicates them in order.
    pub(super) async fn follow(&self, cursor: &mut Cursor) -> Result<(), Error> {
        self.status.phase.set(Phase::Following);
        self.publish(cursor);
        let is_current = cursor.revision >= self.status.source_revision.get();
        if is_current && self.options.switch_timeout.is_some() {
            return Ok(());
        }
        let wait = if self.has_merged.get() { IDLE_WAIT.1 } else { IDLE_WAIT.0 };
        let revisions = self.source.changes(cursor.revision, false, wait).await;
        self.source_access().await?;
        if revisions == Err(Error::Compacted) {
            self.host.note(
                "the source has compacted changes that were not yet copied; comparing all keys, \
                 which will get new revisions"
                    .to_owned(),
            );
            self.needs_copy.set(true);
        }
        let mut steps: Vec<Step> = Vec::new();
        for step in revisions?.into_iter().map(to_step) {
            match steps.last_mut() {
                // While the revisions match, each one needs its own transaction.
                Some(last) if cursor.is_renumbered && self.can_join(last, &step) => {
                    last.revision = step.revision;
                    last.operations.extend(step.operations);
                }
                _ => steps.push(step),
            }
        }
        self.write(cursor, steps).await
    }

    /// Whether two steps fit in one transaction, which cannot change a key twice.
    fn can_join(&self, first: &Step, second: &Step) -> bool {
        let all = || first.operations.iter().chain(&second.operations);
        let is_new = |new: &Operation| first.operations.iter().all(|old| old.key != new.key);
        all().count() < self.options.operations_max
            && all().map(Operation::bytes).sum::<usize>() <= TRANSACTION_BYTES
            && second.operations.iter().all(is_new)
    }
}

fn to_step(Revision { number, mut changes }: Revision) -> Step {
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
    Step { revision: number, operations: operations.collect() }
}
