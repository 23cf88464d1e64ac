//! Operations on keys that several commands share: ranges, folders, history, watches and locks.

pub mod changes;
pub mod cursor;
pub mod deletion;
pub mod expiring;
pub mod folders;
pub mod history;
pub mod lease_ids;
pub mod lease_session;
pub mod range;
pub mod readable;
pub mod revision_times;
pub mod transactions;
pub mod watched_ranges;
pub mod watcher;
