//! `callboard mv`: moves a key or a folder. `cp` is the same without the deletions.

use std::{collections::BTreeMap, ffi::OsString, fmt::Write as _};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{Report, Text, shown, to_json},
    progress::Progress,
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};
use callboard_common::lease_id::LeaseKind;
use serde::Serialize;

use crate::keys::{
    expiring::lease_like,
    folders::{self, KeyOrPrefix, number_of_keys},
    lifetime::{Lifetime, Lifetimes},
    range::Pages,
    transactions::{OPERATIONS_MAX, Transaction, Write, WriteLease, read_keys},
    write_limits::WriteLimits,
    writer::{OnConflict, Replanned, SplitArgs, WritePlan, Writer},
};

/// Move a key or a folder
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard mv /app/db/hots /app/db/host
  callboard mv /app/name /shop/    into a folder: /shop/name
  callboard mv /app/ /shop/        all keys: /app/name becomes /shop/name

The command fails if the keys do not fit in one transaction, unless you pass --in-parts. Each key is
deleted in the same transaction that writes its latest value under the new name.")]
pub struct MvArgs {
    #[command(flatten)]
    transfer: TransferArgs,
}

/// The arguments of `cp` and `mv`.
#[derive(clap::Args, Debug)]
pub(super) struct TransferArgs {
    /// The key or folder
    from: OsString,
    /// The destination. With a trailing slash, a key keeps its name inside that folder
    to: OsString,
    /// Overwrite existing keys that have different values
    #[arg(long, short)]
    force: bool,
    /// Give the new keys the leases or TTLs of the old ones, as `mv` does by default. Without this
    /// option, the locks and elections in a folder are skipped
    #[arg(long)]
    keep_lease: bool,
    /// Make the new keys permanent, even if the old keys or the destination expire
    #[arg(long, conflicts_with = "keep_lease")]
    permanent: bool,
    #[command(flatten)]
    split: SplitArgs,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(context: &Context, args: MvArgs) -> Result<(), CommandError> {
    Transfer::run(context, &args.transfer, true).await
}

/// Copies or moves keys.
pub(super) struct Transfer<'a> {
    context: &'a Context,
    args: &'a TransferArgs,
    is_move: bool,
    /// The key prefix to replace: a whole key or a folder's prefix.
    from: Bytes,
    /// The replacement prefix.
    to: Bytes,
    is_folder: bool,
    /// Whether none of the destination keys existed at the start.
    is_target_empty: bool,
    limits: WriteLimits,
    source_lifetimes: Lifetimes,
    target_lifetimes: Lifetimes,
}

/// A key to copy or move.
#[derive(Clone, Debug)]
pub(super) struct TransferItem {
    source: KeyValue,
    target: Bytes,
    /// The current state of the destination key.
    present: Option<KeyValue>,
    /// The lease that the destination key gets, or 0.
    new_lease: i64,
}

/// The result of reading all keys before changing any.
#[derive(Debug, Default)]
struct MovePlan {
    /// The revision at which the keys were read.
    revision: i64,
    /// The number of keys that have to be overwritten, and the first of them.
    overwritten: u64,
    first_overwritten: Option<Bytes>,
    /// Whether one transaction can hold everything.
    is_one_transaction: bool,
    /// The number of keys that become permanent, by cause.
    lost_expiries: BTreeMap<LostExpiry, u64>,
    /// The number of skipped keys of locks and elections.
    locks: u64,
}

/// How a transfer makes an expiring key permanent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LostExpiry {
    SourceLease,
    SourceDirectory,
    TargetLease,
}

impl LostExpiry {
    fn describe(self, keys: u64) -> String {
        let text = match self {
            LostExpiry::SourceLease => "with a lease or TTL, which --keep-lease keeps,",
            LostExpiry::SourceDirectory => "from a directory with a TTL",
            LostExpiry::TargetLease => "with a lease or TTL at the destination",
        };
        format!("{} {text} would no longer expire", number_of_keys(keys))
    }
}

/// A summary of the completed transfer.
#[derive(Debug, Serialize)]
struct TransferSummary {
    #[serde(skip)]
    is_move: bool,
    #[serde(skip)]
    from: Bytes,
    #[serde(skip)]
    to: Bytes,
    keys: u64,
    revision: i64,
}

impl<'a> Transfer<'a> {
    pub async fn run(
        context: &'a Context,
        args: &'a TransferArgs,
        is_move: bool,
    ) -> Result<(), CommandError> {
        let (from, to) = (to_bytes(&args.from), to_bytes(&args.to));
        if from.is_empty() || to.is_empty() {
            return Err(CommandError::arguments("the name of a key or folder cannot be empty"));
        }
        let Some(place) = folders::find(context, &from, 0).await? else {
            return Err(folders::missing(context, &from).await);
        };
        let mut transfer = Transfer {
            context,
            args,
            is_move,
            from: from.clone(),
            to: to.clone(),
            is_folder: false,
            is_target_empty: false,
            limits: WriteLimits::ETCD,
            source_lifetimes: Lifetimes::default(),
            target_lifetimes: Lifetimes::default(),
        };
        let mut keys = 1;
        if matches!(place, KeyOrPrefix::Key(_)) {
            transfer.note_folder(&from, "is a key; this does not include").await?;
        }
        match place {
            KeyOrPrefix::Key(_) if to.ends_with(b"/") => {
                let name = folders::last_part(&from);
                let name = name.strip_prefix(b"/").unwrap_or(name);
                transfer.to = [&to, name].concat().into();
            }
            KeyOrPrefix::Key(_) => transfer.note_folder(&to, "will be a key next to").await?,
            KeyOrPrefix::Folder { prefix, keys: count } => {
                keys = count;
                transfer.from = prefix;
                transfer.to = folders::folder_prefix(&to);
                transfer.is_folder = true;
            }
        }
        transfer.reject_overlap().await?;
        if transfer.is_folder {
            transfer.is_target_empty = folders::count(context, &transfer.to, 0).await? == 0;
        }
        // A move needs two operations per key.
        let operations = keys as usize * if is_move { 2 } else { 1 };
        transfer.limits = WriteLimits::of_server(context, operations).await?;
        let plan = transfer.plan(keys).await?;
        if plan.locks > 0 {
            context.note(format_args!("skipping keys of locks and elections: {}", plan.locks));
        }
        let keys = keys.saturating_sub(plan.locks);
        transfer.ask(keys, &plan)?;
        let done = transfer.write_all(keys, &plan).await?;
        context.print(&done)?;
        transfer.check_rest(&plan).await
    }

    /// Notes that a folder has the same name as the key, in case the user meant the folder.
    async fn note_folder(&self, key: &Bytes, message: &str) -> Result<(), CommandError> {
        let folder = folders::folder_prefix(key);
        if self.context.is_interactive() && folders::count(self.context, &folder, 0).await? > 0 {
            let (key, folder) = (shown(key), shown(&folder));
            self.context.note(format_args!("{key} {message} the folder {folder}"));
        }
        Ok(())
    }

    /// Rejects destination names that overlap the source names.
    async fn reject_overlap(&self) -> Result<(), CommandError> {
        let (from, to) = (shown(&self.from), shown(&self.to));
        if self.from == self.to {
            return Err(CommandError::arguments(format!(
                "the source and the destination are both {from}"
            )));
        }
        if self.is_folder && self.to.starts_with(&self.from) {
            return Err(CommandError::arguments(format!(
                "the destination {to} is inside the source {from}"
            )));
        }
        // /a/b/ to /a/: the key /a/b/b/c would become /a/b/c.
        if self.is_folder
            && let Some(rest) = self.from.strip_prefix(&self.to[..])
        {
            let inner = Bytes::from([&self.from, rest].concat());
            if folders::count(self.context, &inner, 0).await? > 0 {
                let inner = shown(&inner);
                let message = format!("the new names of {inner} would be inside the source {from}");
                let hint = "move it to a temporary name outside the folder first";
                return Err(CommandError::arguments(message).with_hint(hint));
            }
        }
        Ok(())
    }

    /// Returns the request for the source or the destination.
    fn range(&self, name: &Bytes, revision: i64) -> RangeRequest {
        if self.is_folder {
            RangeRequest { revision, ..folders::range_of(name) }
        } else {
            RangeRequest { key: name.clone(), revision, ..RangeRequest::default() }
        }
    }

    async fn plan(&mut self, keys: u64) -> Result<MovePlan, CommandError> {
        let progress = Progress::counting(self.context, keys, "Comparing");
        let mut plan = MovePlan::default();
        let mut transaction = Some(Transaction::new(self.limits));
        let mut pages = Pages::new(self.context, self.range(&self.from, 0));
        while let Some(page) = pages.next().await? {
            if plan.revision == 0 {
                plan.revision = page.header.map_or(0, |header| header.revision);
                let (source, target) =
                    (self.range(&self.from, plan.revision), self.range(&self.to, 0));
                self.source_lifetimes = Lifetimes::read(self.context, source).await?;
                self.target_lifetimes = Lifetimes::read(self.context, target).await?;
            }
            for chunk in page.kvs.chunks(OPERATIONS_MAX) {
                for item in self.items(chunk).await? {
                    if self.is_skipped(&item) {
                        plan.locks += 1;
                        continue;
                    }
                    if let Some(cause) = self.lost_expiry(&item) {
                        *plan.lost_expiries.entry(cause).or_default() += 1;
                    }
                    if self.is_overwritten(&item) {
                        plan.overwritten += 1;
                        plan.first_overwritten.get_or_insert(item.target.clone());
                    }
                    if self.needs_write(&item)
                        && !transaction.as_mut().is_some_and(|all| all.add(&self.writes(&item)))
                    {
                        transaction = None;
                    }
                }
                progress.add(chunk.len() as u64);
            }
        }
        plan.is_one_transaction = transaction.is_some();
        Ok(plan)
    }

    /// Fails if keys would be overwritten without `--force`, become permanent without
    /// `--permanent`, or need several transactions without `--in-parts`. Prompts before large changes.
    fn ask(&self, keys: u64, plan: &MovePlan) -> Result<(), CommandError> {
        let first = shown(plan.first_overwritten.as_deref().unwrap_or_default());
        let others = match plan.overwritten {
            0 | 1 => String::new(),
            2 => " and another key".to_owned(),
            count => format!(" and {} other keys", count - 1),
        };
        if plan.overwritten > 0 && !self.args.force {
            let exist = match plan.overwritten {
                1 => "already exists with a different value",
                _ => "already exist with different values",
            };
            let message = format!("{first}{others} {exist}");
            return Err(CommandError::failure(message).with_hint("use --force to overwrite"));
        }
        if !plan.lost_expiries.is_empty() {
            let lost = plan.lost_expiries.iter().map(|(cause, &keys)| cause.describe(keys));
            return Err(CommandError::failure(lost.collect::<Vec<_>>().join("\n"))
                .with_hint("nothing was changed; --permanent accepts that"));
        }
        let mut warnings = Vec::new();
        if !plan.is_one_transaction {
            self.args.split.announce(self.context, keys)?;
            let verb = if self.is_move { "move" } else { "copy" };
            warnings.push(format!("If interrupted, {verb} them again to resume."));
        }
        if plan.overwritten > 1 && !(self.args.yes && plan.is_one_transaction) {
            warnings.push(format!("{first}{others} will be overwritten."));
        }
        for warning in &warnings {
            self.context.note(warning);
        }
        if warnings.is_empty() || self.args.yes || self.context.confirm("Continue?")? {
            Ok(())
        } else {
            Err(CommandError::failure("nothing was changed"))
        }
    }

    async fn write_all(&self, keys: u64, plan: &MovePlan) -> Result<TransferSummary, CommandError> {
        let Transfer { context, limits, args, .. } = *self;
        let is_split = !plan.is_one_transaction;
        let writer =
            Writer::new(context, self, limits, keys, is_split, args.split, OnConflict::KeepAtomic);
        let result = self.write_pages(&writer, plan.revision).await;
        let report = writer.finish(result, Some(plan.revision))?;
        report.check()?;
        Ok(TransferSummary {
            is_move: self.is_move,
            from: self.from.clone(),
            to: self.to.clone(),
            keys: report.written,
            revision: report.revisions.map_or(plan.revision, |revisions| *revisions.end()),
        })
    }

    /// Writes the keys as of `revision`. A transaction can have keys from several pages.
    async fn write_pages(
        &self,
        writer: &Writer<'_, Self>,
        revision: i64,
    ) -> Result<(), CommandError> {
        let mut pages = Pages::new(self.context, self.range(&self.from, revision));
        let (mut batch, mut transaction) = (Vec::new(), Transaction::new(self.limits));
        while let Some(page) = pages.next().await? {
            for chunk in page.kvs.chunks(OPERATIONS_MAX) {
                for item in self.items(chunk).await? {
                    if self.is_skipped(&item) {
                        continue;
                    }
                    if !self.needs_write(&item) {
                        writer.count(1);
                        continue;
                    }
                    let writes = self.writes(&item);
                    if !transaction.add(&writes) {
                        writer.begin_split()?;
                        writer.write(&batch).await?;
                        batch.clear();
                        transaction = Transaction::new(self.limits);
                        transaction.add(&writes);
                    }
                    batch.push(item);
                }
            }
        }
        writer.write(&batch).await
    }

    async fn items(&self, sources: &[KeyValue]) -> Result<Vec<TransferItem>, CommandError> {
        let target = |source: &KeyValue| -> Bytes {
            [&self.to, &source.key[self.from.len()..]].concat().into()
        };
        let targets: Vec<Bytes> = sources.iter().map(target).collect();
        let mut present = vec![None; targets.len()];
        if !self.is_target_empty {
            present = read_keys(self.context, targets.iter().cloned(), 0).await?;
        }
        let items = sources.iter().zip(targets).zip(present);
        Ok(items
            .map(|((source, target), present)| TransferItem {
                source: source.clone(),
                target,
                present,
                new_lease: self.new_lease(source),
            })
            .collect())
    }

    /// Whether the key is a lock that happens to be in the folder. Moving it would release the lock,
    /// and a permanent copy could never be acquired.
    fn is_skipped(&self, TransferItem { source, .. }: &TransferItem) -> bool {
        self.is_folder
            && !self.args.keep_lease
            && self.source_lifetimes.of(&source.key, source.lease) == Lifetime::Lock
    }

    fn keeps_leases(&self) -> bool {
        self.args.keep_lease || (self.is_move && !self.args.permanent)
    }

    fn new_lease(&self, source: &KeyValue) -> i64 {
        if self.keeps_leases() { source.lease } else { 0 }
    }

    fn lost_expiry(&self, item: &TransferItem) -> Option<LostExpiry> {
        let target_expires = |lease| self.target_lifetimes.of(&item.target, lease).expires();
        if self.args.permanent || !self.needs_write(item) || target_expires(item.new_lease) {
            return None;
        }
        match self.source_lifetimes.of(&item.source.key, item.source.lease) {
            Lifetime::Lease(_) | Lifetime::Lock => Some(LostExpiry::SourceLease),
            Lifetime::Directory => Some(LostExpiry::SourceDirectory),
            Lifetime::Permanent => {
                target_expires(item.present.as_ref()?.lease).then_some(LostExpiry::TargetLease)
            }
        }
    }

    /// Whether the destination already has the value, for example after an interrupted run.
    fn is_finished(&self, item: &TransferItem) -> bool {
        item.present.as_ref().is_some_and(|present| {
            present.value == item.source.value
                && (!self.keeps_leases()
                    || present.lease == item.source.lease
                    || (LeaseKind::of(&item.source.key, item.source.lease) == LeaseKind::V2
                        && present.lease != 0))
        })
    }

    fn is_overwritten(&self, item: &TransferItem) -> bool {
        item.present.is_some() && !self.is_finished(item)
    }

    /// Whether the destination has to be written. A move rewrites even an identical key, which must
    /// still exist when the source key is deleted.
    fn needs_write(&self, item: &TransferItem) -> bool {
        self.is_move || !self.is_finished(item)
    }

    /// Fails if keys were added to a folder while it was moved.
    async fn check_rest(&self, plan: &MovePlan) -> Result<(), CommandError> {
        if !self.is_move || !self.is_folder {
            return Ok(());
        }
        let rest = folders::count(self.context, &self.from, 0).await?.saturating_sub(plan.locks);
        if rest == 0 {
            return Ok(());
        }
        let (from, keys) = (shown(&self.from), number_of_keys(rest));
        Err(CommandError::failure(format!("did not move {keys} written to {from} in the meantime"))
            .with_hint("run the command again to move the rest"))
    }
}

impl WritePlan for Transfer<'_> {
    type Item = TransferItem;

    fn writes(&self, item: &TransferItem) -> Vec<Write> {
        // Without --force, the destination must be missing or already have the value.
        let finished = item.present.as_ref().filter(|_| self.is_finished(item));
        let revision = finished.map_or(0, |present| present.mod_revision);
        let mut writes = vec![Write {
            key: item.target.clone(),
            value: Some(item.source.value.clone()),
            lease: WriteLease::Attach(item.new_lease),
            expected_revision: (!self.args.force).then_some(revision),
        }];
        if self.is_move {
            writes.push(Write {
                key: item.source.key.clone(),
                value: None,
                lease: WriteLease::Keep,
                expected_revision: Some(item.source.mod_revision),
            });
        }
        writes
    }

    /// Reads the keys again. A copy stays at its original revision.
    async fn replan(&self, old: &TransferItem) -> Result<Replanned<TransferItem>, CommandError> {
        let mut keys =
            read_keys(self.context, [old.source.key.clone(), old.target.clone()], 0).await?;
        let present = keys.pop().flatten();
        let source = if self.is_move { keys.pop().flatten() } else { Some(old.source.clone()) };
        let Some(source) = source else { return Ok(Replanned::Obsolete) };
        let item = TransferItem {
            new_lease: self.new_lease(&source),
            source,
            target: old.target.clone(),
            present,
        };
        let loses_expiry = self.lost_expiry(&item).is_some();
        Ok(if loses_expiry || (self.is_overwritten(&item) && !self.args.force) {
            Replanned::Busy
        } else if self.needs_write(&item) {
            Replanned::Retry(item)
        } else {
            Replanned::Finished
        })
    }

    /// Gives the copy of a key with a v2 TTL, which belongs to one key, a lease that expires at the
    /// same time.
    async fn replace_lease(&self, item: &mut TransferItem) -> Result<bool, CommandError> {
        let is_replaced = LeaseKind::of(&item.source.key, item.new_lease) == LeaseKind::V2;
        if is_replaced {
            item.new_lease = lease_like(self.context, &item.target, item.new_lease).await?;
        }
        Ok(is_replaced)
    }
}

impl Report for TransferSummary {
    fn simple(&self, text: &mut Text) {
        let done = if self.is_move { "moved" } else { "copied" };
        let (from, to) = (shown(&self.from), shown(&self.to));
        if self.from.ends_with(b"/") {
            let keys = number_of_keys(self.keys);
            _ = writeln!(text, "{done} {keys} from {from} to {to}");
        } else {
            _ = writeln!(text, "{done} {from} to {to}");
        }
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }
}
