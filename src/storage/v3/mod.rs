//! The operations of the v3 API, with the semantics of etcd's v3 store. [`range`] reads the current
//! or a past state, and [`apply`] modifies a state.

mod apply;
mod auth;
mod browse;
mod change_list;
mod differences;
mod error;
mod expiry;
mod historical_range;
mod lease;
mod outcome;
mod purged;
mod range;
mod revisions;
mod times;
mod trial;
mod txn;
mod txn_reads;
mod write_txn;

pub use apply::{apply, discard_from_largest, raise_revision, track};
pub(super) use apply::{apply_unchecked, apply_with};
pub use auth::{
    MissingPermission, permits, permits_lease, permits_lease_keys, permits_range, permits_read,
    permits_trial, permits_txn,
};
pub use browse::{FolderEntry, Page, count_keys, list_folder, search_keys};
pub use change_list::{ListedChange, Selection, list_changes};
pub use differences::{Comparison, Difference, UnknownState, last_kept_until};
pub use error::V3Error;
pub use historical_range::{RangeAtRevision, revision_of};
pub use lease::new_lease;
pub use outcome::{OpOutcome, TxnOutcome, V3Applied, V3ApplyOutcome, V3Outcome};
pub use purged::{last_replacement, may_be_purged_at, uncompacted_purge};
pub use range::{RangeOutcome, has_filters, in_key_order, limit_of, range, range_cost, range_in};
pub use revisions::{RevisionRow, compacted, compacted_deletions, later_rows, revisions};
pub use times::{AmbiguousTime, compacted_stamp, revision_at};
pub use trial::{apply_trial, revert_open_trials};
pub(super) use txn::has_put;
pub use txn::{read_txn, read_txn_cost, writes};
pub use txn_reads::{
    RangeResults, check_txn_reads, has_too_much_overlap, last_revision_read, may_exceed_response,
    measure_txn_reads,
};
