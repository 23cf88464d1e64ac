//! Storage on real and simulated disks: the WAL, the data directory, snapshots and formats.

#[allow(dead_code, reason = "the stress tests use the rest")]
mod data_dir;
mod dirty_pages;
mod formats;
mod install;
mod salvage;
mod shared_paths;
mod tracking;
mod trials;
mod wal;
