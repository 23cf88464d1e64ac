//! Writes to the target. Each transaction stores the new position and is conditional on the
//! previous one, so several can be in flight. Those that exceed the target's limits are split.

use std::collections::{BTreeSet, VecDeque};

use futures_util::future::join_all;

use super::{
    AccountSync, Engine, WINDOW_MAX,
    contract::{Cluster, Error, Host, Operation},
    pairs::key_after,
    position::{Cursor, Position, Stored, checksum},
};

/// The size limit for a transaction that combines independent changes.
pub(super) const TRANSACTION_BYTES: usize = 256 << 10;

/// Operations on distinct keys, after which the target is at a revision of the source.
pub(super) struct WriteStep {
    pub revision: i64,
    pub operations: Vec<Operation>,
}

impl WriteStep {
    fn leases(&self) -> impl Iterator<Item = i64> {
        self.operations.iter().filter_map(|operation| Some(operation.content.as_ref()?.1))
    }
}

impl<C: Cluster, H: Host, A: AccountSync> Engine<'_, C, H, A> {
    /// Stores the position with this source revision.
    pub(super) async fn store(&self, cursor: &mut Cursor, revision: i64) -> Result<(), Error> {
        self.write(cursor, vec![WriteStep { revision, operations: Vec::new() }]).await
    }

    /// Writes keys without advancing the position.
    pub(super) async fn write_keys(
        &self,
        cursor: &mut Cursor,
        operations: Vec<Operation>,
    ) -> Result<(), Error> {
        self.write(cursor, self.pack(cursor, operations)).await
    }

    /// Divides operations into as few steps as possible, which do not advance the position.
    pub(super) fn pack(&self, cursor: &Cursor, operations: Vec<Operation>) -> Vec<WriteStep> {
        let (mut steps, mut bytes) = (Vec::<WriteStep>::new(), 0);
        for operation in operations {
            bytes += operation.bytes();
            let has_room = |step: &&mut WriteStep| {
                step.operations.len() + 1 < self.options.operations_max
                    && bytes <= TRANSACTION_BYTES
            };
            if let Some(step) = steps.last_mut().filter(has_room) {
                step.operations.push(operation);
            } else {
                bytes = operation.bytes();
                steps.push(WriteStep { revision: cursor.revision, operations: vec![operation] });
            }
        }
        steps
    }

    /// Applies the steps in order.
    pub(super) async fn write(
        &self,
        cursor: &mut Cursor,
        steps: Vec<WriteStep>,
    ) -> Result<(), Error> {
        Box::pin(self.check_deletions(cursor, &steps)).await?;
        let has_values = steps.iter().flat_map(|it| &it.operations).any(|it| it.content.is_some());
        if has_values && self.is_follower() {
            self.accounts.check_protection().await?;
        }
        let mut steps = VecDeque::from(steps);
        while !steps.is_empty() {
            let fits = |step: &&WriteStep| step.operations.len() < self.options.operations_max;
            let window = steps.iter().take(self.window.get()).take_while(fits);
            let leases: BTreeSet<i64> = window.clone().flat_map(WriteStep::leases).collect();
            self.leases.ensure(&leases, true).await?;
            let mut predicted = cursor.clone();
            let commits = window.map(|step| {
                let (guard, mut operations) = (predicted.guard.clone(), step.operations.clone());
                operations.push(predicted.advance(step.revision, self.next_position()));
                let after = predicted.clone();
                async move { (after, self.target.commit(Some(guard), operations).await) }
            });
            let mut results = join_all(commits).await.into_iter();
            let (mut failure, mut has_advanced) = (Some(Err(Error::TooManyOperations)), false);
            for (after, result) in &mut results {
                let Ok(Some(written_at)) = result else {
                    failure = Some(result);
                    break;
                };
                *cursor = after;
                cursor.confirm(written_at);
                self.complete(cursor, &steps.pop_front().expect("each result has a step"));
                (failure, has_advanced) = (None, true);
            }
            match failure {
                None => self.window.update(|window| (window + 1).min(WINDOW_MAX)),
                // It overtook an earlier transaction, or another writer has taken that one's revision.
                Some(Ok(_)) if has_advanced => self.window.update(|window| window.div_ceil(2)),
                Some(Ok(_)) => return Err(Error::Outdated),
                Some(Err(Error::TooLarge | Error::TooManyOperations)) => {
                    self.write_large(cursor, &mut steps).await?;
                }
                Some(Err(error)) => {
                    if error == Error::LeaseNotFound {
                        self.leases.forget(&leases);
                    }
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Fails if another process has stored a position. Returns the target's current revision.
    pub(super) async fn check_position(&self, cursor: &Cursor) -> Result<i64, Error> {
        let Stored { entry, revision, .. } = Stored::read(self.target).await?;
        (entry.mod_revision == cursor.guard.mod_revision).then_some(revision).ok_or(Error::Outdated)
    }

    /// Makes progress with a first step that does not fit in an ordinary transaction.
    async fn write_large(
        &self,
        cursor: &mut Cursor,
        steps: &mut VecDeque<WriteStep>,
    ) -> Result<(), Error> {
        let step = &mut steps[0];
        let is_in_step = !cursor.is_renumbered && step.revision == cursor.target_revision + 1;
        if !is_in_step && step.operations.len() > 1 {
            split_first(cursor, steps);
            return Ok(());
        }
        if step.operations.is_empty() {
            return Err(self.limit_error(step));
        }
        let lease = if is_in_step { self.emptied_lease(step).await? } else { None };
        let count = step.operations.len();
        let is_long = count >= self.options.operations_max;
        if is_in_step && is_long && lease.is_none() && self.commit_long(cursor, step).await? {
            self.complete(cursor, &steps.pop_front().expect("this is the first step"));
            return Ok(());
        }
        // A revocation cannot be conditional, so it is the last resort for a lease that is in use.
        let has_ended = matches!(lease, Some(id) if !self.source.is_alive(id).await?);
        if !has_ended && is_long {
            let coalesced = self.coalesce_deletes(step.operations.clone()).await?;
            // Counts prove nothing once another process or an expiry has deleted some of the keys.
            if is_in_step && self.check_position(cursor).await? != cursor.target_revision {
                return Err(Error::Outdated);
            }
            let limit = if lease.is_some() { self.options.operations_max } else { count };
            if coalesced.len() < limit {
                step.operations = coalesced;
                return Ok(());
            }
        }
        self.leases.ensure(&step.leases().collect(), true).await?;
        if !is_in_step {
            self.announce(cursor, &step.operations[0]).await?;
        }
        let written = match lease {
            Some(id) => self.target.revoke(id).await.map(Some),
            None => self.commit_without_position(cursor, step).await,
        };
        match written {
            Ok(None) => return Err(Error::Outdated),
            // A position would take another revision. `skip_unmarked` resumes without it.
            Ok(Some(revision)) if is_in_step && revision == step.revision => {
                cursor.add_own_revisions(1, revision);
                cursor.revision = revision;
                self.complete(cursor, &steps.pop_front().expect("this is the first step"));
            }
            Ok(Some(revision)) => {
                cursor.add_own_revisions(1, revision);
                cursor.is_renumbered = true;
                self.complete(cursor, step);
                step.operations.clear();
            }
            Err(Error::TooLarge) if count > 1 => cursor.is_renumbered = true,
            Err(Error::TooLarge | Error::TooManyOperations) => return Err(self.limit_error(step)),
            Err(Error::LeaseNotFound) => self.leases.forget(&step.leases().collect()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Applies a step of many operations with its position. Returns whether the target accepts that
    /// much, as it does in nested transactions.
    async fn commit_long(&self, cursor: &mut Cursor, step: &WriteStep) -> Result<bool, Error> {
        let leases = step.leases().collect();
        self.leases.ensure(&leases, true).await?;
        let (mut after, mut operations) = (cursor.clone(), step.operations.clone());
        operations.push(after.advance(step.revision, self.next_position()));
        match self.target.commit(Some(cursor.guard.clone()), operations).await {
            Ok(written_at) => {
                after.confirm(written_at.ok_or(Error::Outdated)?);
                *cursor = after;
                Ok(true)
            }
            Err(Error::TooLarge | Error::TooManyOperations) => Ok(false),
            Err(error) => {
                if error == Error::LeaseNotFound {
                    self.leases.forget(&leases);
                }
                Err(error)
            }
        }
    }

    /// Stores a position that identifies the next write, which would otherwise look like a client's.
    async fn announce(&self, cursor: &mut Cursor, operation: &Operation) -> Result<(), Error> {
        let announced = Some(checksum(&operation.key, &operation.content));
        let mut after = Cursor { is_renumbered: true, ..cursor.clone() };
        let store = after.advance(cursor.revision, Position { announced, ..self.next_position() });
        let written_at = self.target.commit(Some(cursor.guard.clone()), vec![store]).await?;
        after.confirm(written_at.ok_or(Error::Outdated)?);
        *cursor = after;
        Ok(())
    }

    /// Applies a step by itself. If even its conditions do not fit, the position is checked beforehand.
    async fn commit_without_position(
        &self,
        cursor: &Cursor,
        step: &WriteStep,
    ) -> Result<Option<i64>, Error> {
        // The position stays the same, so only a condition on a key stops a late duplicate.
        let mut operations = step.operations.clone();
        let (first, revision) = self.target.get(operations[0].key.clone(), 0).await?;
        if !cursor.is_renumbered && revision != cursor.target_revision {
            return Ok(None);
        }
        operations[0].expected = Some(first.map_or(0, |entry| entry.mod_revision));
        match self.target.commit(Some(cursor.guard.clone()), operations).await {
            Err(Error::TooLarge) => {}
            result => return result,
        }
        self.check_position(cursor).await?;
        self.target.commit(None, step.operations.clone()).await
    }

    fn complete(&self, cursor: &Cursor, step: &WriteStep) {
        self.status.written.update(|written| written + step.operations.len() as u64);
        self.publish(cursor);
    }

    pub(super) fn publish(&self, cursor: &Cursor) {
        self.status.revision.set(cursor.revision);
        self.status.target_revision.set(cursor.target_revision);
    }

    /// Returns the target lease whose keys are exactly those that a step deletes.
    async fn emptied_lease(&self, step: &WriteStep) -> Result<Option<i64>, Error> {
        let Some(first) = step.operations.first().filter(|_| step.leases().count() == 0) else {
            return Ok(None);
        };
        let id = self.target.get(first.key.clone(), 0).await?.0.map_or(0, |entry| entry.lease);
        let Some(lease) = self.target.lease(id, true).await? else { return Ok(None) };
        let deleted: BTreeSet<_> = step.operations.iter().map(|it| &it.key).collect();
        Ok((deleted == lease.keys.iter().collect()).then_some(id))
    }

    /// Coalesces deletes of adjacent keys into ranges that contain no other target keys, and no key
    /// that the same transaction puts, which servers would reject as a duplicate. It counts the
    /// keys in each range, so the target must have all of the deleted keys.
    async fn coalesce_deletes(&self, mut all: Vec<Operation>) -> Result<Vec<Operation>, Error> {
        all.sort_by(|a, b| a.key.cmp(&b.key));
        let is_delete = |it: &Operation| it.content.is_none() && it.range_end.is_empty();
        let mut parts: Vec<_> = all.chunk_by(|a, b| is_delete(a) && is_delete(b)).collect();
        let mut coalesced = Vec::new();
        while let Some(part) = parts.pop() {
            let [first, .., last] = part else {
                coalesced.extend_from_slice(part);
                continue;
            };
            let (key, range_end) = (first.key.clone(), key_after(&last.key));
            let count = self.target.range(key.clone(), range_end.clone(), 0, 1).await?.count;
            if count == part.len() as i64 {
                coalesced.push(Operation { key, range_end, ..Operation::default() });
            } else {
                parts.extend(<[_; 2]>::from(part.split_at(part.len() / 2)));
            }
        }
        Ok(coalesced)
    }

    /// Returns the failure for a step that the target rejects even without a position.
    fn limit_error(&self, WriteStep { revision, operations }: &WriteStep) -> Error {
        let name = &self.target.identity().name;
        if operations.len() <= 1 {
            return Error::Failed(format!(
                "a change is too large for {name}\n\
                 restart its members with a higher --max-request-bytes"
            ));
        }
        Error::Failed(format!(
            "revision {revision} of the source has {} changes in one transaction\n\
             pass --max-txn-ops={} to this command and to the members of {name}",
            operations.len(),
            operations.len() + 1,
        ))
    }
}

/// Splits the first step in two. The position only advances with the second half.
fn split_first(cursor: &Cursor, steps: &mut VecDeque<WriteStep>) {
    let half = steps[0].operations.len() / 2;
    let operations = steps[0].operations.drain(..half).collect();
    steps.push_front(WriteStep { revision: cursor.revision, operations });
}
