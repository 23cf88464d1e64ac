//! Determines where a migration starts: at its stored position, at the revision of a restored
//! snapshot, or with a copy of all keys. Rejects a target that holds unrelated keys.

use bytes::Bytes;

use super::{
    cluster::{Cluster, FIRST_KEY, MERGED_KEY, POSITION_KEY, Position, WriteAccess, is_compacted},
    merging::ClientChanges,
    migration::{Interruption, Migration},
    pairs::{self, KeySource},
    status::Phase,
};
use crate::{error::CommandError, keys::range::NO_END, rpc::api::etcdserverpb::RangeRequest};

/// The starting point of a migration.
pub enum Start {
    /// All keys are compared and copied.
    Copy {
        /// The target revision after which its changes are clients' writes that must be preserved.
        /// `None` preserves only those made after the copy has started.
        known_until: Option<i64>,
    },
    /// The target has all changes up to a position.
    Follow {
        /// The position.
        position: Position,
        /// The current revision of the target.
        target_revision: i64,
        /// The first target revision that may contain further client writes.
        unmerged_since: Option<i64>,
    },
}

/// Finds the starting point, merging any client writes made at the target.
pub async fn find_start(migration: &Migration<'_>) -> Result<Start, Interruption> {
    let Migration { source, target, context, .. } = migration;
    migration.status.phase.set(Phase::Comparing);
    migration.is_contended.set(false);
    let (stored, target_revision) = target.position().await?;
    let (opposite, source_revision) = source.position().await?;
    if stored.as_ref().is_some_and(|position| position.run > migration.run) {
        return Err(Interruption::OtherProcess);
    }
    if opposite.as_ref().is_some_and(|position| position.run > migration.run) {
        return Err(Interruption::OtherDirection);
    }
    let is_renumbered = |position: &Option<Position>, from: &Cluster<'_>| {
        position.as_ref().is_some_and(|position| position.from == from.id && position.is_renumbered)
    };
    let is_renumbered = is_renumbered(&stored, source) || is_renumbered(&opposite, target);
    let new_position = |revision| Position {
        is_renumbered,
        from: source.id.clone(),
        revision,
        run: migration.run,
        written_at: stored.as_ref().map_or(0, |position| position.written_at),
        stored: stored.as_ref().map(|position| position.stored.clone()).unwrap_or_default(),
        ..Position::default()
    };
    let run_of = |position: &Option<Position>| position.as_ref().map_or(0, |position| position.run);
    let is_opposite_newer = run_of(&opposite) > run_of(&stored);
    // The last target revision whose changes are known, and the source revision with the same
    // content.
    let mut known = None;
    if let (false, Some(position)) = (is_opposite_newer, &stored)
        && position.from == source.id
    {
        if position.revision == 0 {
            return Ok(Start::Copy { known_until: None });
        }
        let last = position.last_known_revision();
        if last == target_revision {
            let is_partial = position.is_partial;
            let position = Position { is_partial, ..new_position(position.revision) };
            return Ok(Start::Follow { position, target_revision, unmerged_since: None });
        }
        if position.run < migration.run && position.is_renumbered {
            // Take over first. A merge takes too long to win against a busy earlier process.
            let mut claim =
                Position { run: migration.run, expected_at: last + 1, ..position.clone() };
            target.try_call(claim.transaction(position, Vec::new())).await?;
            return Err(Interruption::Again);
        }
        known = Some((last, position.revision, position.is_partial));
    }
    // This was stored by a migration in the opposite direction.
    if let (true, Some(position)) = (is_opposite_newer, opposite)
        && position.from == target.id
        && position.revision != 0
    {
        if position.is_partial {
            context.note("some keys exist in only one cluster; comparing all keys");
            return Ok(Start::Copy { known_until: Some(position.revision) });
        }
        let last = position.last_known_revision();
        if position.revision == target_revision {
            let position = new_position(last);
            return Ok(Start::Follow { position, target_revision, unmerged_since: None });
        }
        known = Some((position.revision, last, false));
    }
    if count_keys(target).await? == 0 {
        context.note(
            "the destination is empty, so the keys will get new revisions; to preserve revisions, \
             start with `callboard snapshot save` and `callboard restore`",
        );
        return Ok(Start::Copy { known_until: None });
    }
    let common_revision = source_revision.min(target_revision);
    let may_be_snapshot = known.is_none() || !is_renumbered;
    if may_be_snapshot && is_snapshot(migration, common_revision).await? {
        if known.is_none() {
            context.note(format_args!(
                "both clusters have the same data as of revision {common_revision}; revisions are preserved"
            ));
        }
        if common_revision == target_revision {
            let position = Position { is_renumbered: false, ..new_position(target_revision) };
            return Ok(Start::Follow { position, target_revision, unmerged_since: None });
        }
        known = known.or(Some((common_revision, common_revision, false)));
    }
    if migration.may_overwrite.take() {
        return Ok(Start::Copy { known_until: None });
    }
    let Some((known_until, revision, is_partial)) = known else {
        if is_older_state(migration, target_revision).await? {
            context.note(
                "the destination holds an older copy of the source, whose history has since been \
                 compacted; comparing all keys, which will get new revisions",
            );
            return Ok(Start::Copy { known_until: None });
        }
        let message =
            format!("{} contains keys that differ from those in {}", target.name(), source.name());
        let error = CommandError::failure(message)
            .with_hint("no keys were changed")
            .with_hint("start with an empty cluster, or restore a snapshot of the source")
            .with_hint("--overwrite deletes all keys that the source does not have");
        return Err(Interruption::Failed(error));
    };
    if !migration.is_switching() && source.writes().await? == WriteAccess::Blocked {
        return Err(Interruption::ReadOnly);
    }
    migration.is_contended.set(true);
    let changes = ClientChanges::read(migration, known_until, target_revision).await?;
    if migration.is_switching() && !changes.as_ref().is_some_and(ClientChanges::has_ended_leases) {
        // The source rejects these writes. They are copied when the reverse migration starts.
        let position = Position { is_partial, is_renumbered: true, ..new_position(revision) };
        let unmerged_since = Some(known_until + 1);
        return Ok(Start::Follow { position, target_revision, unmerged_since });
    }
    let Some(changes) = changes else {
        let message = format!(
            "{} was modified after revision {known_until}, and that history has been compacted",
            target.name()
        );
        let hint = "--overwrite discards those changes and makes it match the other cluster";
        return Err(Interruption::Failed(CommandError::failure(message).with_hint(hint)));
    };
    let position = Position { is_partial, ..new_position(revision) };
    let Some(position) = changes.merge(migration, position, target_revision).await? else {
        context.note("leases have expired at the destination; comparing all keys");
        return Ok(Start::Copy { known_until: None });
    };
    let target_revision = position.written_at;
    let is_all = position.written_at == position.expected_at;
    let unmerged_since = (!is_all).then_some(position.expected_at);
    Ok(Start::Follow { position, target_revision, unmerged_since })
}

/// Returns the number of keys, excluding the migration's own.
async fn count_keys(cluster: &Cluster<'_>) -> Result<i64, Interruption> {
    let all = RangeRequest {
        key: FIRST_KEY,
        range_end: NO_END,
        count_only: true,
        ..RangeRequest::default()
    };
    let mut count = cluster.call(all).await?.count;
    for key in [POSITION_KEY, MERGED_KEY] {
        let own = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        count -= cluster.call(own).await?.count;
    }
    Ok(count)
}

/// Whether both clusters have the same keys with the same history at a revision.
async fn is_snapshot(migration: &Migration<'_>, revision: i64) -> Result<bool, Interruption> {
    let source = KeySource { cluster: migration.source, revision };
    let target = KeySource { cluster: migration.target, revision };
    pairs::read(source, target, Bytes::new(), async |mut pairs| {
        loop {
            match pairs.next().await {
                Ok(Some(pair)) if pair.is_identical() => {
                    migration.status.keys.update(|keys| keys + 1);
                }
                Ok(pair) => break Ok(pair.is_none()),
                Err(error) if is_compacted(&error) => break Ok(false),
                Err(error) => break Err(error.into()),
            }
        }
    })
    .await
}

/// Whether the target holds an older state of the source: the keys unchanged at the source since
/// the target's revision are identical and make up the majority.
async fn is_older_state(migration: &Migration<'_>, revision: i64) -> Result<bool, Interruption> {
    let source = KeySource { cluster: migration.source, revision: 0 };
    let target = KeySource { cluster: migration.target, revision: 0 };
    pairs::read(source, target, Bytes::new(), async |mut pairs| {
        let (mut same, mut others) = (0, 0);
        while let Some(pair) = pairs.next().await? {
            match (&pair.source, &pair.target) {
                _ if pair.is_identical() => same += 1,
                // Its lease may have ended at the target.
                (Some(source), None) if source.lease != 0 => {}
                (Some(source), _) if source.mod_revision <= revision => return Ok(false),
                (_, Some(_)) => others += 1,
                _ => {}
            }
        }
        Ok(same > others)
    })
    .await
}
