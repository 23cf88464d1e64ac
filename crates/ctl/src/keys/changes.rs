//! Plans and applies the changes that a document makes to the store.

use std::{cell::RefCell, collections::BTreeSet, iter::once};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::{
        diff::{DiffSummary, KeyDiff},
        shown,
    },
    progress::Progress,
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};

use crate::keys::{
    folders::range_of,
    lifetime::{Lifetime, Lifetimes},
    range::Pages,
    transactions::{OPERATIONS_MAX, Write, WriteLease, read_keys},
    write_limits::WriteLimits,
    writer::{OnConflict, Replanned, SplitArgs, WritePlan, WriteReport, Writer, fill},
};

/// A key that is to be changed.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannedChange {
    pub key: Bytes,
    /// The key's current state in the store.
    pub before: Option<KeyValue>,
    /// The new value, or `None` to delete the key. The key keeps its lease or TTL.
    pub after: Option<Bytes>,
}

impl PlannedChange {
    pub fn difference(&self) -> KeyDiff<'_> {
        let before = self.before.as_ref().map(|key| &key.value[..]);
        KeyDiff { key: &self.key, before, after: self.after.as_deref() }
    }
}

/// Writes each change as it was planned.
struct FixedPlan<'a> {
    context: &'a Context,
    on_conflict: OnConflict,
    /// The modified keys that [`OnConflict::Insist`] overwrites.
    overwritten: RefCell<BTreeSet<Bytes>>,
}

impl WritePlan for FixedPlan<'_> {
    type Item = PlannedChange;

    fn writes(&self, change: &PlannedChange) -> Vec<Write> {
        let revision = change.before.as_ref().map_or(0, |before| before.mod_revision);
        let is_conditional = self.on_conflict != OnConflict::Overwrite
            && !self.overwritten.borrow().contains(&change.key);
        vec![Write {
            key: change.key.clone(),
            value: change.after.clone(),
            lease: WriteLease::of(change.before.as_ref()),
            expected_revision: is_conditional.then_some(revision),
        }]
    }

    async fn replan(&self, change: &Self::Item) -> Result<Replanned<Self::Item>, CommandError> {
        if self.on_conflict != OnConflict::Insist {
            return Ok(Replanned::Busy);
        }
        let now = read_keys(self.context, once(change.key.clone()), 0).await?.pop().flatten();
        let lease = |key: &Option<KeyValue>| key.as_ref().map_or(0, |key| key.lease);
        if lease(&now) != lease(&change.before) {
            return Ok(Replanned::Busy);
        }
        let key = shown(&change.key);
        self.context.note(format_args!("{key} was modified concurrently, and is included anyway"));
        self.overwritten.borrow_mut().insert(change.key.clone());
        Ok(Replanned::Retry(change.clone()))
    }
}

/// Counts changes.
pub fn summary(changes: &[PlannedChange]) -> DiffSummary {
    let mut summary = DiffSummary::default();
    for change in changes {
        summary.add(&change.difference());
    }
    summary
}

/// Returns the changes needed to store `entries`, which must be sorted by key.
pub async fn to_write(
    context: &Context,
    entries: Vec<(Bytes, Bytes)>,
) -> Result<Vec<PlannedChange>, CommandError> {
    let progress = Progress::counting(context, entries.len() as u64, "Comparing");
    let mut changes = Vec::new();
    for entries in entries.chunks(OPERATIONS_MAX) {
        let keys = entries.iter().map(|(key, _)| key.clone());
        let before = read_keys(context, keys, 0).await?;
        for ((key, value), before) in entries.iter().zip(before) {
            if before.as_ref().is_none_or(|before| before.value != value) {
                changes.push(PlannedChange {
                    key: key.clone(),
                    before,
                    after: Some(value.clone()),
                });
            }
        }
        progress.add(entries.len() as u64);
    }
    Ok(changes)
}

/// Returns the changes that delete every key in a folder that is not in `entries`. Keys that
/// expire are kept.
pub async fn to_delete(
    context: &Context,
    folder: &Bytes,
    entries: &[Bytes],
) -> Result<Vec<PlannedChange>, CommandError> {
    let request = RangeRequest { keys_only: true, ..range_of(folder) };
    let mut pages = Pages::new(context, request);
    let mut keys = Vec::new();
    while let Some(page) = pages.next().await? {
        // Keys with a lease need no further reads.
        let listed = page.kvs.into_iter().filter(|it| it.lease == 0).map(|it| it.key);
        keys.extend(listed.filter(|key| entries.binary_search(key).is_err()));
    }
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let lifetimes = Lifetimes::read(context, range_of(folder)).await?;
    let (mut changes, mut in_directories) = (Vec::new(), 0);
    for keys in keys.chunks(OPERATIONS_MAX) {
        for before in read_keys(context, keys.iter().cloned(), 0).await?.into_iter().flatten() {
            let key = before.key.clone();
            match lifetimes.of(&key, before.lease) {
                Lifetime::Permanent => {
                    changes.push(PlannedChange { key, before: Some(before), after: None });
                }
                Lifetime::Directory => in_directories += 1,
                Lifetime::Lease(_) | Lifetime::Lock => {}
            }
        }
    }
    // These keys look permanent in a listing.
    if in_directories > 0 {
        context.note(format_args!("keeping keys in a directory with a TTL: {in_directories}"));
    }
    Ok(changes)
}

/// Tells the user of a dry run if writing these changes would fail without `--in-parts`.
pub async fn preview_split(
    context: &Context,
    changes: &[PlannedChange],
    split: SplitArgs,
) -> Result<(), CommandError> {
    let pending = PendingWrite::new(context, changes, split, OnConflict::KeepAtomic).await?;
    if pending.is_split
        && let Err(error) = split.require(changes.len() as u64)
    {
        context.note_error(&error);
    }
    Ok(())
}

/// Changes that are about to be written.
pub struct PendingWrite<'a> {
    context: &'a Context,
    changes: &'a [PlannedChange],
    plan: FixedPlan<'a>,
    limits: WriteLimits,
    is_split: bool,
    split: SplitArgs,
}

impl<'a> PendingWrite<'a> {
    /// Fails, or warns with `--in-parts`, if the changes need several transactions. Commands call
    /// this before they prompt.
    pub async fn prepare(
        context: &'a Context,
        changes: &'a [PlannedChange],
        split: SplitArgs,
        on_conflict: OnConflict,
    ) -> Result<PendingWrite<'a>, CommandError> {
        let pending = PendingWrite::new(context, changes, split, on_conflict).await?;
        if pending.is_split {
            split.announce(context, changes.len() as u64)?;
        }
        Ok(pending)
    }

    /// Like [`prepare`](Self::prepare), but leaves that check to [`write`](Self::write).
    pub async fn new(
        context: &'a Context,
        changes: &'a [PlannedChange],
        split: SplitArgs,
        on_conflict: OnConflict,
    ) -> Result<PendingWrite<'a>, CommandError> {
        let plan = FixedPlan { context, on_conflict, overwritten: RefCell::default() };
        let limits = WriteLimits::of_server(context, changes.len()).await?;
        let is_split = fill(&plan, changes, limits).1 < changes.len();
        Ok(PendingWrite { context, changes, plan, limits, is_split, split })
    }

    /// Whether the changes need several transactions.
    pub fn is_split(&self) -> bool {
        self.is_split
    }

    /// Writes the changes in as few transactions as possible.
    pub async fn write(self) -> Result<WriteReport, CommandError> {
        let PendingWrite { context, changes, plan, limits, is_split, split } = self;
        let total = changes.len() as u64;
        let mut revision_before = None;
        if is_split {
            split.require(total)?;
            let key = changes[0].key.clone();
            let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
            revision_before =
                context.call(request).await.ok().and_then(|it| Some(it.header?.revision));
        }
        let writer = Writer::new(context, &plan, limits, total, is_split, split, plan.on_conflict);
        let result = writer.write(changes).await;
        writer.finish(result, revision_before)
    }
}
