//! Builds Store and RaftNode from the recovered data, with the limits that the configuration implies.

use std::{sync::Arc, time::Duration};

use callboard_common::{capacity::capacity, sizes::format_size};
use raft::eraftpb;
use slog::Drain;

use crate::{
    actors::{
        corruption_check::engine::CorruptionChecker,
        mailbox::MailboxLimiter,
        raft_node::{
            driver::{RaftDriver, RaftDriverConfig},
            engine::{RaftEngine, RaftStartState},
            wal_entry::to_raft,
        },
        store::{
            apply_timer::ApplyTimer,
            compactor::{Compactor, HistoryLimit, Retention},
            deferral::Deferral,
            driver::{StoreDriver, StoreDriverConfig},
            engine::StoreEngine,
        },
        wal_writer::WalStatus,
    },
    clock::wall_clock,
    command::ProposalId,
    config::{AutoCompaction, Config},
    freshness::FreshnessEngine,
    memory::{MemoryTable, fatal_limit, memory_limit},
    metrics::Metrics,
    published::PublishedState,
    storage::{mvcc::State, recovery::Recovered, v2_tree::stats::V2Stats},
    types::MemberId,
};

/// Returns the limits on this member's queues while its store is empty.
pub(super) fn memory_table(config: &Config) -> MemoryTable {
    MemoryTable::new(config.quota_backend_bytes, memory_limit().unwrap_or(u64::MAX), 0)
}

/// Logs the capacity if it stops writes before the quota does.
pub(super) fn log_capacity(config: &Config) {
    let quota = config.quota_backend_bytes.unwrap_or(u64::MAX);
    if let Some(memory) = fatal_limit().filter(|&memory| capacity(memory) < quota) {
        tracing::info!(
            "{} of memory limit the data to {}, which is less than the quota",
            format_size(memory),
            format_size(capacity(memory)),
        );
    }
}

/// Builds the Store, which starts from the published state.
pub fn store_driver(
    config: &Config,
    published: &Arc<PublishedState>,
    stats: &Arc<V2Stats>,
    metrics: &Arc<Metrics>,
) -> StoreDriver {
    let state = State::clone(&published.state.load());
    let mut compactor =
        Compactor::with_limit(retention(config.auto_compaction), history_limit(config));
    if matches!(config.auto_compaction, AutoCompaction::Revisions(_)) {
        compactor = compactor.deferred(Deferral::new(config.quota_backend_bytes));
    }
    metrics
        .memory
        .compacts_automatically
        .set((config.auto_compaction != AutoCompaction::Off).into());
    let member = published.identity.member_id;
    published.memory.set_limit(member, fatal_limit());
    published.set_store_limit(member, history_limit(config).memory);
    let engine = StoreEngine::new(member, state, compactor, wall_clock());
    let timer =
        ApplyTimer { metrics: Arc::clone(metrics), warn_after: config.warning_apply_duration };
    let (published, stats) = (Arc::clone(published), Arc::clone(stats));
    StoreDriver::new(engine, StoreDriverConfig { published, stats, timer })
}

/// Builds RaftNode, which starts from the recovered log.
pub fn raft_driver(
    config: &Config,
    recovered: Recovered,
    published: &Arc<PublishedState>,
    [wal_limiter, apply_limiter]: [Arc<MailboxLimiter>; 2],
    wal_status: Arc<WalStatus>,
    freshness: FreshnessEngine,
) -> Result<RaftDriver, raft::Error> {
    let start = raft_start_state(config, published.identity.member_id, recovered);
    let driver_config = RaftDriverConfig {
        published: Arc::clone(published),
        wal_limiter,
        apply_limiter,
        wal_status,
        freshness,
        corruption_checker: corruption_checker(config),
        proposal_bytes_max: proposal_bytes_max(config),
        // Must not reuse an ID from an earlier run of this member.
        first_proposal: ProposalId::first_of(rand::random()),
    };
    let mut engine = RaftEngine::new(start, &raft_logger())?;
    engine.retention_mut().memory_bytes = memory_table(config).raft_log;
    Ok(RaftDriver::new(engine, driver_config))
}

fn raft_start_state(config: &Config, id: MemberId, recovered: Recovered) -> RaftStartState {
    let catch_up_entries = config.snapshot_catchup_entries;
    let has_peers = recovered.state.members().len() > 1;
    let recent = recovered.recent.last(if has_peers { catch_up_entries as usize } else { 0 });
    let hard = recovered.hard_state;
    let hard_state = eraftpb::HardState {
        term: hard.term.0,
        vote: hard.vote.0,
        commit: hard.commit.0,
        ..eraftpb::HardState::default()
    };
    RaftStartState {
        id,
        election_ticks: ticks_ceil(config, config.election_timeout) as usize,
        pre_vote: config.pre_vote,
        promote_learners: config.promote_learners,
        proposal_ticks: ticks_ceil(config, config.request_timeout),
        uncommitted_bytes_max: memory_table(config).raft_log.max(4 * config.max_request_bytes)
            as u64,
        catch_up_entries,
        keeps_log: config.backup_to.is_some(),
        seed: rand::random(),
        applied: recovered.state.applied_index,
        before: recent.after,
        hard_state,
        membership: Arc::clone(recovered.state.membership()),
        entries: recent.entries.into_iter().chain(recovered.entries).map(to_raft).collect(),
    }
}

/// Returns the number of ticks in `time`, rounded up.
fn ticks_ceil(config: &Config, time: Duration) -> u64 {
    time.as_millis().div_ceil(config.heartbeat_interval.as_millis()) as u64
}

/// Creates the checker that compares the members' states every `--corrupt-check-time`.
fn corruption_checker(config: &Config) -> CorruptionChecker {
    /// The time allowed for hashing a large state in the background.
    const HASH_TIMEOUT: Duration = Duration::from_secs(60);
    let ticks = |time: Duration| (time.as_millis() / config.heartbeat_interval.as_millis()) as u64;
    CorruptionChecker::new(ticks(config.corrupt_check_time), ticks(HASH_TIMEOUT))
}

/// Returns the maximum size of an encoded proposal. The entry of a batch has each conditional key
/// twice, and about 60 bytes of other fields for each key.
pub fn proposal_bytes_max(config: &Config) -> usize {
    const OVERHEAD: usize = 1 << 20;
    2 * config.max_request_bytes + OVERHEAD
}

/// Returns a slog logger for the `raft` crate that forwards to our log.
fn raft_logger() -> slog::Logger {
    slog::Logger::root(tracing_slog::TracingSlogDrain.fuse(), slog::o!())
}

/// Returns the size at which history is compacted regardless of its retention.
pub(super) fn history_limit(config: &Config) -> HistoryLimit {
    HistoryLimit {
        bytes_max: config.history_bytes_max,
        quota: config.history_quota(),
        memory: config.is_history_default.then(|| memory_table(config).store),
        capacity: None,
    }
}

/// Converts `--auto-compaction-mode` and `--auto-compaction-retention` for Store.
fn retention(setting: AutoCompaction) -> Retention {
    match setting {
        // Kubernetes needs five minutes for its paged lists and watches.
        AutoCompaction::Default => Retention::AtLeast(100_000, 600),
        AutoCompaction::Off => Retention::Off,
        AutoCompaction::Revisions(revisions) => Retention::Revisions(revisions),
        AutoCompaction::Period(period) => Retention::Seconds(period.as_secs().max(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        actors::store::{
            TICKS_PER_SECOND,
            compactor::{Compactor, HistorySize},
        },
        types::Revision,
    };

    #[test]
    fn the_default_history_of_a_busy_store_covers_ten_minutes() {
        let mut compactor = Compactor::new(retention(AutoCompaction::Default), 0);
        let compacts_at = |&tick: &u64| {
            let (revision, compacted) = (Revision(tick * 1000), Revision(0));
            let size = HistorySize { revision, compacted, bytes: 0, live_bytes: 0 };
            compactor.tick(size, std::iter::empty(), true).is_some()
        };
        let first = (1..3600 * TICKS_PER_SECOND).find(compacts_at);
        assert_eq!(first.map(|tick| tick / TICKS_PER_SECOND), Some(600));
    }
}
