//! The main loop of a migration: copies all keys, replicates each change, and resumes after
//! interruptions.

use std::{convert::Infallible, time::Duration};

use super::{
    cluster::WriteAccess,
    copying,
    following::Follower,
    migration::{Interruption, Migration},
    start::{self, Start},
    status::Phase,
};
use crate::{error::CommandError, rpc::server_error::ServerErrorKind};

/// The delay before resuming after an interruption.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Replicates until an error occurs, or until clients write to the target after another process has
/// completed a switchover.
pub async fn replicate(migration: &Migration<'_>) -> Result<(), CommandError> {
    let mut is_compacted = false;
    loop {
        let Err(interruption) = resume(migration, &mut is_compacted).await;
        migration.status.phase.set(Phase::Comparing);
        match interruption {
            Interruption::Again => {}
            Interruption::Compacted => {
                migration.context.note(
                    "the source has compacted changes that were not yet copied; comparing all \
                     keys, which will get new revisions",
                );
                is_compacted = true;
            }
            Interruption::ReadOnly => {
                if handle_read_only(migration).await? {
                    return Ok(());
                }
            }
            Interruption::OtherDirection => {
                return Err(superseded(
                    migration,
                    "a migration in the other direction has started",
                ));
            }
            Interruption::OtherProcess => {
                return Err(superseded(migration, "another `migrate` process has taken over"));
            }
            Interruption::Failed(error) => return Err(error),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn superseded(migration: &Migration<'_>, reason: &str) -> CommandError {
    // The other process may rely on the source being blocked.
    migration.source.must_unblock.set(false);
    CommandError::failure(format!("{reason}; exiting"))
}

/// Makes the target writable again after a switchover. Returns `true` if instead the source is
/// read-only and clients write to the target, in which case nothing is left to copy.
async fn handle_read_only(migration: &Migration<'_>) -> Result<bool, CommandError> {
    let Migration { context, source, target, .. } = migration;
    for cluster in [target, source] {
        if cluster.writes().await? == WriteAccess::Corrupt {
            let message = format!("{} has an active CORRUPT alarm", cluster.name());
            let hint = "`callboard endpoint hashkv --cluster` shows which member differs";
            return Err(CommandError::failure(message).with_hint(hint));
        }
    }
    // If this process has blocked the source, a merge was in flight at that time.
    if target.unblock().await? || migration.is_switching() {
        return Ok(false);
    }
    let is_switched = source.writes().await? == WriteAccess::Blocked;
    if is_switched {
        let name = target.name();
        context.note(format_args!("clients have switched to {name}; nothing is left to copy"));
    }
    Ok(is_switched)
}

async fn resume(
    migration: &Migration<'_>,
    is_compacted: &mut bool,
) -> Result<Infallible, Interruption> {
    let stage = migration.stage.get();
    let start = start::find_start(migration).await?;
    migration.leases.may_grant.set(true);
    copy_users(migration).await?;
    let known_until = match start {
        Start::Follow { position, target_revision, unmerged_since } if !*is_compacted => {
            let follower =
                Follower::new(migration, stage, position, target_revision, unmerged_since);
            return follower.run().await;
        }
        Start::Follow { target_revision, unmerged_since, .. } => {
            Some(unmerged_since.map_or(target_revision, |since| since - 1))
        }
        Start::Copy { known_until } => known_until,
    };
    let position = copying::copy_keys(migration, known_until).await?;
    *is_compacted = false;
    let written_at = position.written_at;
    if position.expected_at != written_at {
        return Err(Interruption::Again); // to merge the writes of clients
    }
    Follower::new(migration, stage, position, written_at, None).run().await
}

async fn copy_users(migration: &Migration<'_>) -> Result<(), Interruption> {
    let Some(plan) = migration.pending_users.take() else { return Ok(()) };
    match plan.apply(migration.context, migration.target).await {
        Err(error) if error.server_error == Some(ServerErrorKind::Corrupt) => {
            migration.pending_users.replace(Some(plan));
            Err(Interruption::ReadOnly)
        }
        result => result.map_err(Interruption::Failed),
    }
}
