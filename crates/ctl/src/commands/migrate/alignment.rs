//! Aligns the target's revision with the source's at a switchover.
//!
//! Clients resume their watches and compare keys with revisions that they got from the source. If
//! the two clusters number their changes differently, the target's revision is therefore raised
//! above the source's and its history is compacted. Every resumed watch then fails with
//! "compacted", and its client reads the keys again.

use futures_util::future::try_join_all;
use tonic::Code;

use super::{
    cluster::{Cluster, MERGED_KEY, Position, is_compacted, revision_of},
    migration::{Interruption, Migration, Stage},
};
use crate::{
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            callboardpb::RaiseRevisionRequest,
            etcdserverpb::{CompactionRequest, PutRequest},
        },
    },
};

/// The number of concurrent empty writes. A gap of this size is closed after writes are blocked.
pub const PADDING_BATCH: i64 = 256;
/// The largest gap that is closed with empty writes. It takes etcd minutes and about 100 MB.
const PADDING_MAX: i64 = 1_000_000;

/// Checks that the target's revision can be raised far enough. Returns whether that takes empty
/// writes, which should be made before the source is blocked.
pub async fn needs_padding(migration: &Migration<'_>) -> Result<bool, CommandError> {
    let Migration { context, source, target, status, .. } = migration;
    let gap = status.revision.get() - status.target_revision.get();
    if gap <= PADDING_BATCH || can_jump(target).await? {
        return Ok(false);
    }
    let (source, target_name) = (source.name(), target.name());
    if gap <= PADDING_MAX {
        context.note(format_args!("raising the revision of {target_name} with {gap} empty writes"));
        return Ok(true);
    }
    let message = format!(
        "cannot switch: the revision of {target_name} is {gap} lower than that of {source}, so \
         watches would miss changes"
    );
    let hint = if target.is_callboard {
        format!("upgrade every member of {target_name} to version 0.2.0 or later")
    } else {
        format!(
            "etcd cannot skip revisions: restore it from `callboard snapshot save` of {source}, \
             and then run this command again"
        )
    };
    Err(CommandError::failure(message).with_hint(hint))
}

/// Whether all members of a cluster support `RaiseRevision`.
async fn can_jump(cluster: &Cluster<'_>) -> Result<bool, RpcError> {
    match cluster.call(RaiseRevisionRequest { revision: 0 }).await {
        Err(error)
            if matches!(error.code(), Some(Code::Unimplemented | Code::FailedPrecondition)) =>
        {
            Ok(false)
        }
        response => response.map(|_| true),
    }
}

/// Makes up to [`PADDING_BATCH`] empty writes to a target that is at `revision`, without exceeding
/// `goal`. Returns the new revision. The caller must then store a position.
pub async fn pad(target: &Cluster<'_>, revision: i64, goal: i64) -> Result<i64, Interruption> {
    let count = (goal - revision).min(PADDING_BATCH);
    let put = |_| target.try_call(PutRequest { key: MERGED_KEY, ..PutRequest::default() });
    let responses = try_join_all((0..count).map(put)).await?;
    let last = responses.iter().filter_map(|it| it.header.as_ref().map(|it| it.revision)).max();
    // Otherwise, clients have written in between, and their changes must be merged first.
    if last == Some(revision + count) { Ok(revision + count) } else { Err(Interruption::Again) }
}

/// Aligns the revision of a target that has all changes up to `position` and is at `revision`.
/// `has_unmerged` means that it also has client writes that the source lacks.
pub async fn align(
    migration: &Migration<'_>,
    mut position: Position,
    mut revision: i64,
    has_unmerged: bool,
) -> Result<(), Interruption> {
    let Migration { context, source, target, stage, .. } = migration;
    if revision == position.revision && !position.is_renumbered {
        stage.set(Stage::Aligned);
        return Ok(());
    }
    // A client that has seen every change resumes at this revision, so it must be compacted too.
    let goal = position.revision + 1;
    position.is_partial |= has_unmerged;
    position.is_renumbered = true;
    let mut stored = position.clone();
    if revision < goal && can_jump(target).await? {
        // The jump compacts the history from which an interrupted migration would resume. This
        // position makes it compare all keys instead.
        stored = store(target, &stored, Position { revision: 0, ..position.clone() }).await?;
        let response = target.call(RaiseRevisionRequest { revision: goal }).await?;
        position.is_partial |= response.previous_revision != revision + 1;
        revision = goal.max(response.previous_revision);
    }
    while revision < goal {
        revision = pad(target, revision, goal).await?;
    }
    let stored = store(target, &stored, Position { expected_at: revision + 1, ..position }).await?;
    let revision = stored.written_at;
    match target.call(CompactionRequest { revision, physical: false }).await {
        Err(error) if !is_compacted(&error) => return Err(error.into()),
        _ => {}
    }
    context.note(format_args!(
        "the clusters number their revisions differently, so {} continues at revision {revision} \
         with its history compacted; clients that resume a watch from {} will read their keys again",
        target.name(),
        source.name()
    ));
    stage.set(Stage::Aligned);
    Ok(())
}

/// Replaces the stored position `before`, and returns the new one.
async fn store(
    target: &Cluster<'_>,
    before: &Position,
    mut position: Position,
) -> Result<Position, Interruption> {
    let response = target.try_call(position.transaction(before, Vec::new())).await?;
    if !response.succeeded {
        return Err(Interruption::Again);
    }
    Ok(Position { written_at: revision_of(&response), ..position })
}
