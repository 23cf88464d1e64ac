//! `callboard mv`: moves a key or a folder. `cp` is the same without the deletions.

use std::{ffi::OsString, fmt::Write as _, mem};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{Report, Text, shown, to_json},
    progress::Progress,
    rpc::{
        api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
        server_error::ServerErrorKind,
    },
};
use serde::Serialize;

use crate::keys::{
    changes::note_undo_revision,
    expiring::{is_v2_lease, lease_like},
    folders::{self, KeyOrPrefix, number_of_keys},
    range::Pages,
    transactions::{
        BYTES_MAX, OPERATIONS_MAX, Outcome, Transaction, Write, WriteLease, accepted_operations,
        read_keys,
    },
};

/// The maximum number of attempts when the same keys are modified concurrently.
const ATTEMPTS_MAX: usize = 10;

/// Move a key or a folder
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard mv /app/db/hots /app/db/host
  callboard mv /app/name /shop/    into a folder: /shop/name
  callboard mv /app/ /shop/        all keys: /app/name becomes /shop/name

More than 64 keys or 1.5 MiB are moved in several transactions. Each key is deleted in the same
transaction that writes its latest value under the new name.")]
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
    /// Give the new keys the leases or TTLs of the old ones
    #[arg(long)]
    keep_lease: bool,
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
    /// The maximum number of keys per transaction.
    transaction_keys: usize,
}

/// A key to copy or move.
#[derive(Clone, Debug)]
struct TransferItem {
    source: KeyValue,
    target: Bytes,
    /// The current state of the destination key.
    present: Option<KeyValue>,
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
}

/// A summary of the completed transfer.
#[derive(Debug, Default, Serialize)]
struct TransferSummary {
    #[serde(skip)]
    is_move: bool,
    #[serde(skip)]
    from: Bytes,
    #[serde(skip)]
    to: Bytes,
    keys: u64,
    revision: i64,
    /// The number of keys that have lost their lease.
    #[serde(skip)]
    leases: u64,
    /// The number of overwritten keys that had a lease and are now permanent.
    #[serde(skip)]
    overwritten_leases: u64,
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
            transaction_keys: keys_per_transaction(OPERATIONS_MAX, is_move),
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
        let plan = transfer.plan(keys).await?;
        transfer.ask(keys, &plan)?;
        let done = transfer.write_all(keys, plan.revision).await?;
        if !plan.is_one_transaction {
            note_undo_revision(context, plan.revision);
        }
        transfer.note_rest(&done).await?;
        context.print(&done)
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

    fn source(&self, revision: i64) -> RangeRequest {
        if self.is_folder {
            RangeRequest { revision, ..folders::range_of(&self.from) }
        } else {
            RangeRequest { key: self.from.clone(), revision, ..RangeRequest::default() }
        }
    }

    async fn plan(&mut self, keys: u64) -> Result<MovePlan, CommandError> {
        let progress = Progress::counting(self.context, keys, "Comparing");
        let mut plan = MovePlan::default();
        let mut transaction = Some(Transaction::default());
        let mut pages = Pages::new(self.context, self.source(0));
        'pages: while let Some(page) = pages.next().await? {
            if plan.revision == 0 {
                plan.revision = page.header.map_or(0, |header| header.revision);
            }
            for chunk in page.kvs.chunks(self.transaction_keys) {
                for item in self.items(chunk).await? {
                    if self.is_overwritten(&item) {
                        plan.overwritten += 1;
                        plan.first_overwritten.get_or_insert(item.target.clone());
                    }
                    if !transaction.as_mut().is_some_and(|all| all.add(&self.writes(&item))) {
                        transaction = None;
                    }
                }
                progress.add(chunk.len() as u64);
                if transaction.is_none() && self.is_target_empty {
                    break 'pages;
                }
            }
        }
        let operations = transaction.as_ref().map_or(OPERATIONS_MAX, Transaction::len);
        let accepted = accepted_operations(self.context, &self.from, operations).await?;
        plan.is_one_transaction = transaction.is_some() && accepted == operations;
        if accepted < operations {
            self.transaction_keys = keys_per_transaction(accepted, self.is_move);
        }
        Ok(plan)
    }

    /// Fails if keys would be overwritten without `--force`, and prompts before large changes.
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
        let mut question = String::new();
        if !plan.is_one_transaction {
            let (verb, participle) =
                if self.is_move { ("move", "moved") } else { ("copy", "copied") };
            question = format!(
                "{keys} keys do not fit in one transaction. Other clients may see a partial result \
                 until all are {participle}. If interrupted, {verb} them again to resume."
            );
        }
        if plan.overwritten > 1 {
            let separator = if question.is_empty() { "" } else { "\n" };
            _ = write!(question, "{separator}{first}{others} will be overwritten.");
        }
        if question.is_empty() || (self.args.yes && plan.is_one_transaction) {
            return Ok(());
        }
        if self.args.yes || !self.context.is_interactive() {
            self.context.note(question);
            return Ok(());
        }
        if self.context.confirm(&format!("{question}\nContinue?"))? {
            Ok(())
        } else {
            Err(CommandError::failure("nothing was changed"))
        }
    }

    async fn write_all(&self, keys: u64, revision: i64) -> Result<TransferSummary, CommandError> {
        let message = if self.is_move { "Moving" } else { "Copying" };
        let progress = Progress::counting(self.context, keys, message);
        let (from, to) = (self.from.clone(), self.to.clone());
        let mut done = TransferSummary {
            is_move: self.is_move,
            from,
            to,
            revision,
            ..TransferSummary::default()
        };
        match self.write_pages(revision, &progress, &mut done).await {
            Ok(()) => Ok(done),
            Err(error) if done.revision == revision => Err(error.with_hint("nothing was changed")),
            Err(error) => {
                note_undo_revision(self.context, revision);
                Err(done.explain(error))
            }
        }
    }

    /// Writes the keys as of `revision`. A transaction can have keys from several pages.
    async fn write_pages(
        &self,
        revision: i64,
        progress: &Progress,
        done: &mut TransferSummary,
    ) -> Result<(), CommandError> {
        let mut pages = Pages::new(self.context, self.source(revision));
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(page) = pages.next().await? {
            for chunk in page.kvs.chunks(self.transaction_keys) {
                for item in self.items(chunk).await? {
                    if self.writes(&item).is_empty() {
                        self.count(&item, done);
                        continue;
                    }
                    bytes += item.source.value.len();
                    if batch.len() == self.transaction_keys || bytes > BYTES_MAX {
                        self.write(mem::take(&mut batch), done).await?;
                        bytes = item.source.value.len();
                    }
                    batch.push(item);
                }
                progress.add(chunk.len() as u64);
            }
        }
        self.write(batch, done).await
    }

    fn count(&self, item: &TransferItem, done: &mut TransferSummary) {
        done.keys += 1;
        done.leases += u64::from(self.loses_lease(item));
        done.overwritten_leases += u64::from(self.overwrites_lease(item));
    }

    /// Copies or moves some keys, if possible in one transaction.
    async fn write(
        &self,
        mut items: Vec<TransferItem>,
        done: &mut TransferSummary,
    ) -> Result<(), CommandError> {
        let mut attempts = 0;
        while !items.is_empty() {
            if let Some(item) = items.iter().find(|item| self.is_overwritten(item))
                && !self.args.force
            {
                let target = shown(&item.target);
                return Err(CommandError::failure(format!("{target} was written concurrently")));
            }
            let mut transaction = Transaction::default();
            let is_added = |item: &&TransferItem| transaction.add(&self.writes(item));
            let count = items.iter().take_while(is_added).count();
            let outcome = if transaction.is_empty() {
                Outcome::Written { revision: done.revision }
            } else {
                match transaction.commit(self.context).await {
                    Err(error)
                        if error.server_error == Some(ServerErrorKind::LeaseNotFound)
                            && self.replace_v2_leases(&mut items).await? =>
                    {
                        continue;
                    }
                    outcome => outcome?,
                }
            };
            match outcome {
                Outcome::Written { revision } => {
                    attempts = 0;
                    done.revision = revision;
                    items.drain(..count).for_each(|item| self.count(&item, done));
                }
                Outcome::Conflict { keys } => {
                    attempts += 1;
                    if attempts == ATTEMPTS_MAX {
                        let key = shown(keys.first().map_or(b"", |key| key));
                        let message = format!("{key} keeps being modified concurrently");
                        return Err(CommandError::failure(message));
                    }
                    items = self.read_again(items).await?;
                }
            }
        }
        Ok(())
    }

    /// Gives the copies of keys with a v2 TTL, which belongs to one key, leases that expire at the
    /// same time. Returns whether there were any.
    async fn replace_v2_leases(&self, items: &mut [TransferItem]) -> Result<bool, CommandError> {
        let mut has_replaced = false;
        for item in items.iter_mut().filter(|item| is_v2_lease(item.source.lease)) {
            item.source.lease = lease_like(self.context, &item.target, item.source.lease).await?;
            has_replaced = true;
        }
        Ok(has_replaced)
    }

    /// Rereads keys that were modified concurrently. A copy stays at its original revision.
    async fn read_again(
        &self,
        items: Vec<TransferItem>,
    ) -> Result<Vec<TransferItem>, CommandError> {
        let sources = if self.is_move {
            let keys = items.into_iter().map(|item| item.source.key);
            read_keys(self.context, keys, 0).await?.into_iter().flatten().collect()
        } else {
            items.into_iter().map(|item| item.source).collect::<Vec<_>>()
        };
        self.with_targets(&sources, true).await
    }

    async fn items(&self, sources: &[KeyValue]) -> Result<Vec<TransferItem>, CommandError> {
        self.with_targets(sources, !self.is_target_empty).await
    }

    async fn with_targets(
        &self,
        sources: &[KeyValue],
        has_targets: bool,
    ) -> Result<Vec<TransferItem>, CommandError> {
        let target = |source: &KeyValue| -> Bytes {
            [&self.to, &source.key[self.from.len()..]].concat().into()
        };
        let targets: Vec<Bytes> = sources.iter().map(target).collect();
        let mut present = vec![None; targets.len()];
        if has_targets {
            present = read_keys(self.context, targets.iter().cloned(), 0).await?;
        }
        let items = sources.iter().zip(targets).zip(present);
        Ok(items
            .map(|((source, target), present)| TransferItem {
                source: source.clone(),
                target,
                present,
            })
            .collect())
    }

    fn loses_lease(&self, item: &TransferItem) -> bool {
        item.source.lease != 0 && !self.args.keep_lease
    }

    fn overwrites_lease(&self, item: &TransferItem) -> bool {
        item.source.lease == 0
            && item.present.as_ref().is_some_and(|present| present.lease != 0)
            && !self.is_finished(item)
    }

    /// Whether the destination already has the value, for example after an interrupted run.
    fn is_finished(&self, item: &TransferItem) -> bool {
        item.present.as_ref().is_some_and(|present| {
            present.value == item.source.value
                && (!self.args.keep_lease
                    || present.lease == item.source.lease
                    || (is_v2_lease(item.source.lease) && present.lease != 0))
        })
    }

    fn is_overwritten(&self, item: &TransferItem) -> bool {
        item.present.is_some() && !self.is_finished(item)
    }

    fn writes(&self, item: &TransferItem) -> Vec<Write> {
        let mut writes = Vec::new();
        // A move rewrites even an identical destination key, which must still exist when the source
        // key is deleted.
        if self.is_move || !self.is_finished(item) {
            let revision = item.present.as_ref().map_or(0, |present| present.mod_revision);
            writes.push(Write {
                key: item.target.clone(),
                value: Some(item.source.value.clone()),
                lease: WriteLease::Attach(if self.args.keep_lease { item.source.lease } else { 0 }),
                expected_revision: (!self.args.force).then_some(revision),
            });
        }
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

    /// Reports anything that turned out differently than expected.
    async fn note_rest(&self, done: &TransferSummary) -> Result<(), CommandError> {
        if done.leases > 0 {
            let keys = number_of_keys(done.leases);
            self.context.note(format_args!(
                "{keys} had a lease and will no longer expire; use --keep-lease to keep it"
            ));
        }
        if done.overwritten_leases > 0 {
            let keys = number_of_keys(done.overwritten_leases);
            self.context.note(format_args!(
                "{keys} at the destination had a lease and will no longer expire"
            ));
        }
        if self.is_move && self.is_folder {
            let rest = folders::count(self.context, &self.from, 0).await?;
            if rest > 0 {
                let from = shown(&self.from);
                let keys = number_of_keys(rest);
                self.context
                    .note(format_args!("did not move {keys} written to {from} in the meantime"));
            }
        }
        Ok(())
    }
}

/// Returns how many keys fit in a transaction. A move needs two operations per key.
fn keys_per_transaction(operations: usize, is_move: bool) -> usize {
    if is_move { (operations / 2).max(1) } else { operations }
}

impl TransferSummary {
    /// Adds the work completed so far to an error.
    fn explain(&self, error: CommandError) -> CommandError {
        let done = if self.is_move { "moved" } else { "copied" };
        let keys = number_of_keys(self.keys);
        error.with_hint(format!("{done} {keys} so far; run the command again to resume"))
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
