//! Storage on real and simulated disks: crashes, damage, formats, recovery.

mod common;
mod corruption;
mod crash;
mod data_dir;
mod formats;
mod install;
mod recovery;
mod start;
mod wal;
