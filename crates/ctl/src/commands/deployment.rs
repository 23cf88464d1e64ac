//! The options with which `put` and `apply` wait for watchers, and what follows the wait for named
//! ones: success, or a failure that may undo the change.

use std::ops::RangeInclusive;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    rpc::{FailureKind, server_error::ServerErrorKind},
};

use crate::{
    cluster::{
        delivery::{WaitOptions, count_watchers},
        verdict::VerdictWait,
    },
    keys::{
        undo::{self, ReplacedKey},
        writer::conflict,
    },
};

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct DeploymentArgs {
    /// Wait until the change has been written to the connection of every watcher of its keys
    #[arg(long, group = "wait")]
    pub wait_for_watchers: bool,
    /// Wait until this many named watchers have applied the change. Fail as soon as one rejects it
    #[arg(long, value_name = "N", group = "wait", conflicts_with = "at_least")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub applied_by: Option<u32>,
    /// If --applied-by fails, restore the previous values in one revision, unless one of the keys has
    /// changed again
    #[arg(long, requires = "applied_by", conflicts_with = "wait_for_watchers")]
    pub revert_on_failure: bool,
    #[command(flatten)]
    pub options: WaitOptions,
}

/// A change that named watchers must apply.
pub struct Deployment<'a> {
    context: &'a Context,
    wait: VerdictWait<'a>,
    reverts: bool,
}

impl<'a> Deployment<'a> {
    /// Prepares for the watchers that the parameter `keys` selects. Returns `None` without
    /// `--applied-by`.
    pub async fn before_write(
        context: &'a Context,
        args: DeploymentArgs,
        keys: String,
    ) -> Result<Option<Deployment<'a>>, CommandError> {
        let Some(expected) = args.applied_by else { return Ok(None) };
        let wait =
            VerdictWait::before_write(context, keys, expected as usize, args.options.timeout);
        Ok(Some(Deployment { context, wait: wait.await?, reverts: args.revert_on_failure }))
    }

    /// Waits for the change to `keys` in the `written` revisions, and reports the outcome on standard
    /// error. If the keys were already in that state, the range is empty and ends at the current
    /// revision. Success also requires that the `unchanged` keys keep their values. Every failure has the exit status 1.
    pub async fn after_write(
        &self,
        keys: &[ReplacedKey],
        unchanged: &[(Bytes, Bytes)],
        written: RangeInclusive<i64>,
    ) -> Result<(), CommandError> {
        let revision = *written.end();
        let error = match self.confirm(keys, unchanged, &written).await {
            Ok(count) => {
                let who = count_watchers(count);
                self.context.note(format_args!("revision {revision} has been applied by {who}"));
                return Ok(());
            }
            Err(error) => CommandError { status: ExitStatus::Error, ..error },
        };
        Err(error.with_hint(if !self.reverts {
            "the store has the change nevertheless".to_owned()
        } else if written.is_empty() {
            "not reverted, because this command has changed nothing".to_owned()
        } else if *written.start() < revision {
            let before = written.start() - 1;
            format!("not reverted, because the change was split; use `revert` with --to {before}")
        } else {
            self.revert(keys, revision).await
        }))
    }

    async fn confirm(
        &self,
        keys: &[ReplacedKey],
        unchanged: &[(Bytes, Bytes)],
        written: &RangeInclusive<i64>,
    ) -> Result<usize, CommandError> {
        let (count, revision) = (self.wait.run(written).await?, *written.end());
        // A watcher may skip a state, so it can have confirmed the one that has replaced this change.
        match undo::changed_since(self.context, keys, unchanged, revision).await {
            Ok(changed) if changed.is_empty() => Ok(count),
            Ok(changed) => Err(conflict(&changed).with_hint(format!(
                "the watchers may have applied that change instead of revision {revision}"
            ))),
            // The user may write the key, but not read it.
            Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
                Ok(count)
            }
            Err(error) => Err(error.with_hint("cannot check that the keys still have the change")),
        }
    }

    /// Undoes the change, and says how that went.
    async fn revert(&self, keys: &[ReplacedKey], revision: i64) -> String {
        match undo::undo(self.context, keys, revision).await {
            Ok(Some(revision)) => format!("reverted: revision {revision} has the previous values"),
            Ok(None) => "reverted: the keys have their previous values".to_owned(),
            Err(error) => {
                let cause = error.explanation.as_ref().unwrap_or(&error.message);
                if error.kind == Some(FailureKind::Outage) {
                    format!(
                        "the store may still have the change, because reverting failed: {cause}"
                    )
                } else {
                    format!("not reverted: {cause}")
                }
            }
        }
    }
}
