//! Operations on keys that several commands share: ranges, folders, history, watches and locks.

mod cache;
pub(crate) mod changes;
pub(crate) mod comparison;
mod cursor;
pub(crate) mod deletion;
pub(crate) mod directories;
pub(crate) mod expiring;
mod extension;
pub(crate) mod folders;
pub(crate) mod history;
pub(crate) mod history_points;
pub(crate) mod kept;
pub(crate) mod last_change;
pub(crate) mod lease_ids;
pub(crate) mod lease_session;
pub mod lifetime;
pub(crate) mod range;
mod readable;
pub(crate) mod reversal;
pub mod revision_times;
pub(crate) mod source;
pub mod stale;
pub(crate) mod transactions;
pub(crate) mod watched_ranges;
pub(crate) mod watcher;
pub(crate) mod write_limits;
pub(crate) mod writer;
