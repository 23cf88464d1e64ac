//! Storage on real and simulated disks: crashes, corruption, formats and recovery.

mod common;
mod corruption;
mod crash;
mod data_dir;
mod formats;
mod install;
mod recovery;
mod start;
mod wal;
