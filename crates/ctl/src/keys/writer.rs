//! Writes the changes of a folder command in as few transactions as possible, and reports how far
//! they got.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, VecDeque},
    ops::RangeInclusive,
};

use bytes::Bytes;
use callboard_client::{
    context::Context, error::CommandError, output::shown, progress::Progress,
    rpc::server_error::ServerErrorKind,
};

use crate::keys::{
    folders::list_of_keys,
    transactions::{Outcome, Transaction, Write},
    write_limits::WriteLimits,
};

/// The maximum number of attempts to change a key that is modified concurrently.
const ATTEMPTS_MAX: usize = 10;

/// How a command turns each of its items, such as a key to move, into writes.
pub trait WritePlan {
    type Item: Clone;

    /// Returns the writes of an item, which are always in one transaction. There is at least one.
    fn writes(&self, item: &Self::Item) -> Vec<Write>;

    /// Decides what becomes of an item if another client has modified one of its keys.
    async fn replan(&self, _: &Self::Item) -> Result<Replanned<Self::Item>, CommandError> {
        Ok(Replanned::Busy)
    }

    /// Replaces a lease that the server may be unable to attach. Returns whether there was one.
    async fn replace_lease(&self, _: &mut Self::Item) -> Result<bool, CommandError> {
        Ok(false)
    }
}

/// The result of [`WritePlan::replan`].
pub enum Replanned<T> {
    /// This item is written instead.
    Retry(T),
    /// The other client has made the same change.
    Finished,
    /// The item no longer exists.
    Obsolete,
    /// The key is left as it is, and reported.
    Busy,
}

/// How a command treats keys that other clients modify after it has read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    /// The writes are unconditional.
    Overwrite,
    /// All other keys are written.
    Skip,
    /// A change that fits in one transaction is not made at all. A larger one is not atomic anyway,
    /// so all other keys are written.
    KeepAtomic,
    /// Like `KeepAtomic`, but a modified key is overwritten unless its lease has changed.
    Insist,
}

/// The option that allows a change to take several transactions.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct SplitArgs {
    /// Allow several transactions if the change does not fit in one. Other clients may then see a
    /// part of it
    #[arg(long)]
    pub in_parts: bool,
}

impl SplitArgs {
    /// Fails unless a change of this many keys, which does not fit in one transaction, may be split.
    pub fn require(self, keys: u64) -> Result<(), CommandError> {
        if self.in_parts {
            return Ok(());
        }
        Err(CommandError::failure(split_warning(keys)).with_hint("--in-parts accepts that"))
    }

    /// Like [`require`](Self::require), for a command that has not begun to write. Warns if the
    /// change may be split.
    pub fn announce(self, context: &Context, keys: u64) -> Result<(), CommandError> {
        self.require(keys).map_err(|error| error.with_hint("nothing was written"))?;
        context.note(split_warning(keys));
        Ok(())
    }
}

/// Writes items and keeps track of the result.
pub struct Writer<'a, P> {
    context: &'a Context,
    plan: &'a P,
    on_conflict: OnConflict,
    split: SplitArgs,
    limits: Cell<WriteLimits>,
    /// Whether the user has been told that there are several transactions.
    is_split: Cell<bool>,
    progress: Progress,
    report: RefCell<WriteReport>,
}

/// What a [`Writer`] has done.
#[derive(Debug, Default)]
#[must_use = "`check` reports the keys that were skipped"]
pub struct WriteReport {
    /// The number of items that the command has.
    total: u64,
    /// The number of items that are known to be written.
    pub written: u64,
    /// The revisions from the first transaction to the last, if there was any.
    pub revisions: Option<RangeInclusive<i64>>,
    /// The keys that were skipped because other clients modified them.
    busy: Vec<Bytes>,
    /// Whether a transaction has failed without proof that it had no effect.
    is_uncertain: bool,
}

impl WriteReport {
    /// Fails if any key was skipped.
    pub fn check(&self) -> Result<(), CommandError> {
        if self.busy.is_empty() { Ok(()) } else { Err(self.explain(conflict(&self.busy))) }
    }

    /// Adds what has been written to an error.
    fn explain(&self, error: CommandError) -> CommandError {
        let WriteReport { written, total, .. } = self;
        let next = "run the command again for the rest";
        error.with_hint(match (&self.revisions, self.is_uncertain) {
            (None, false) => "nothing was written".to_owned(),
            (None, true) => {
                "keys may have been written; check, or run the command again".to_owned()
            }
            (Some(_), false) => format!("{written} of {total} keys were written; {next}"),
            (Some(_), true) => format!("at least {written} of {total} keys were written; {next}"),
        })
    }
}

impl<'a, P: WritePlan> Writer<'a, P> {
    /// Prepares to write `total` items. Unless `is_split`, they are expected to fit in one
    /// transaction.
    pub fn new(
        context: &'a Context,
        plan: &'a P,
        limits: WriteLimits,
        total: u64,
        is_split: bool,
        split: SplitArgs,
        on_conflict: OnConflict,
    ) -> Self {
        Writer {
            context,
            plan,
            on_conflict,
            split,
            limits: Cell::new(limits),
            is_split: Cell::new(is_split),
            progress: Progress::counting(context, total, "Writing"),
            report: RefCell::new(WriteReport { total, ..WriteReport::default() }),
        }
    }

    /// Counts items as written, for example because their keys already have the right values.
    pub fn count(&self, items: usize) {
        self.report.borrow_mut().written += items as u64;
        self.progress.add(items as u64);
    }

    /// Must precede a transaction that is not the last. A change that was expected to fit can still
    /// exceed a limit that the server has not reported, or grow through another client's write.
    pub fn begin_split(&self) -> Result<(), CommandError> {
        if !self.is_split.get() {
            let total = self.report.borrow().total;
            self.split.require(total)?;
            self.context.note(split_warning(total));
            self.is_split.set(true);
        }
        Ok(())
    }

    /// Writes some of the items. The transactions are in order and all but the last are full, by
    /// which `revert` recognizes a change that was split.
    pub async fn write(&self, mut items: &[P::Item]) -> Result<(), CommandError> {
        while !items.is_empty() {
            let (batch, rest) = items.split_at(fill(self.plan, items, self.limits.get()).1);
            if !rest.is_empty() {
                self.begin_split()?;
            }
            self.write_batch(batch).await?;
            items = rest;
        }
        Ok(())
    }

    /// Ends the change, and adds what has been written to the error in `result`. `revision_before`
    /// precedes all transactions, including any without a response.
    pub fn finish(
        self,
        result: Result<(), CommandError>,
        revision_before: Option<i64>,
    ) -> Result<WriteReport, CommandError> {
        drop(self.progress);
        let report = self.report.into_inner();
        let undo_revision = if report.is_uncertain {
            revision_before
        } else {
            report.revisions.as_ref().map(|revisions| revisions.start() - 1)
        };
        // A plain `revert` would undo only the last transaction.
        if let (true, Some(revision)) = (self.is_split.get(), undo_revision) {
            self.context.note(format_args!(
                "to undo all transactions, use `revert --in-parts` with --to {revision}"
            ));
        }
        result.map_err(|error| report.explain(error))?;
        Ok(report)
    }

    /// Writes items that are expected to fit in one transaction.
    async fn write_batch(&self, items: &[P::Item]) -> Result<(), CommandError> {
        // Each item has the number of its next attempt.
        let mut rest: VecDeque<_> = items.iter().map(|item| (item.clone(), 1)).collect();
        while !rest.is_empty() {
            let items = rest.iter().map(|(item, _)| item);
            let (transaction, count) = fill(self.plan, items, self.limits.get());
            if count < rest.len() {
                self.begin_split()?;
            }
            let (operations, bytes) = (transaction.operations(), transaction.bytes());
            match transaction.commit(self.context).await {
                Ok(Outcome::Written { revision }) => {
                    rest.drain(..count);
                    self.count(count);
                    let revisions = &mut self.report.borrow_mut().revisions;
                    *revisions =
                        Some(revisions.take().map_or(revision, |it| *it.start())..=revision);
                }
                Ok(Outcome::Conflict { keys }) => {
                    rest = self.replan(rest, &keys.into_iter().collect()).await?;
                }
                Ok(Outcome::Unsupported) => self.limits.set(WriteLimits::ETCD),
                Err(error)
                    if count > 1
                        && let Some(lower) =
                            self.limits.get().after_rejection(&error, operations, bytes) =>
                {
                    self.limits.set(lower);
                }
                Err(error) => {
                    let mut has_new_lease = false;
                    if error.server_error == Some(ServerErrorKind::LeaseNotFound) {
                        for (item, _) in &mut rest {
                            has_new_lease |= self.plan.replace_lease(item).await?;
                        }
                    }
                    if !has_new_lease {
                        self.report.borrow_mut().is_uncertain |= !had_no_effect(&error);
                        let writes = self.plan.writes(&rest[0].0);
                        let first = shown(&writes[0].key);
                        return Err(error.with_hint(format!("the transaction begins with {first}")));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the items that remain to be written after other clients have modified `keys`.
    async fn replan(
        &self,
        items: VecDeque<(P::Item, usize)>,
        keys: &BTreeSet<Bytes>,
    ) -> Result<VecDeque<(P::Item, usize)>, CommandError> {
        if keys.is_empty() {
            return Err(CommandError::failure("a key was modified concurrently"));
        }
        let (mut rest, mut busy) = (VecDeque::new(), Vec::new());
        for (item, attempt) in items {
            let mut writes = self.plan.writes(&item).into_iter();
            let Some(modified) = writes.find(|write| keys.contains(&write.key)) else {
                rest.push_back((item, attempt));
                continue;
            };
            match self.plan.replan(&item).await? {
                Replanned::Retry(item) if attempt < ATTEMPTS_MAX => {
                    rest.push_back((item, attempt + 1));
                }
                Replanned::Retry(_) | Replanned::Busy => busy.push(modified.key),
                Replanned::Finished => self.count(1),
                Replanned::Obsolete => {}
            }
        }
        let is_atomic = matches!(self.on_conflict, OnConflict::KeepAtomic | OnConflict::Insist);
        if !busy.is_empty() && is_atomic && !self.is_split.get() {
            return Err(conflict(&busy).with_hint("run the command again"));
        }
        self.report.borrow_mut().busy.append(&mut busy);
        Ok(rest)
    }
}

/// Returns a transaction with the first item and as many of the next ones as fit, and their number.
pub fn fill<'a, P: WritePlan<Item: 'a>>(
    plan: &P,
    items: impl IntoIterator<Item = &'a P::Item>,
    limits: WriteLimits,
) -> (Transaction, usize) {
    let mut transaction = Transaction::new(limits);
    let added = items.into_iter().take_while(|item| transaction.add(&plan.writes(item)));
    let count = added.count();
    (transaction, count)
}

/// Says that a change is not atomic.
fn split_warning(keys: u64) -> String {
    format!("{keys} keys do not fit in one transaction, so other clients may see a partial update")
}

/// Whether an error proves that a transaction was not applied. Even "database space exceeded" does
/// not, because etcd can report that after applying the write.
fn had_no_effect(error: &CommandError) -> bool {
    use ServerErrorKind::{
        AboveSendLimit, Learner, LeaseNotFound, NoData, NoUser, OutdatedToken, PermissionDenied,
        RequestTooLarge, TooManyOperations, TooManyRequests, Unwritable,
    };
    matches!(
        error.server_error,
        Some(
            AboveSendLimit
                | Learner
                | LeaseNotFound
                | NoData
                | NoUser
                | OutdatedToken
                | PermissionDenied
                | RequestTooLarge
                | TooManyOperations
                | TooManyRequests
                | Unwritable
        )
    )
}

/// Returns the error for keys that other clients have modified.
pub fn conflict(keys: &[Bytes]) -> CommandError {
    let verb = if keys.len() == 1 { "was" } else { "were" };
    CommandError::failure(format!("{} {verb} modified concurrently", list_of_keys(keys)))
}
