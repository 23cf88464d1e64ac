//! Finds the members of a cluster and probes their state for `status`, `doctor` and `top`,
//! and requests its reports of clients, prefixes and watchers.
//!
//! The resulting model is [`callboard_common::cluster`], which the server shares.

pub mod activity;
pub mod delivery;
pub mod members;
pub mod metrics_client;
mod probe;
mod reports;
mod separate_stores;
pub mod snapshot_source;
pub mod watcher_text;

pub use metrics_client::MetricsClient;
pub use probe::{Scope, measure_changes, probe_cluster, read_metrics};
