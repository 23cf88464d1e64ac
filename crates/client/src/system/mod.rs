//! Files, subprocesses and signals on the machine where the command runs.

pub mod atomic_file;
pub mod error_tail;
pub mod huge_pages;
mod process_tree;
pub mod signals;
pub mod subprocess;
pub mod supervisor;
pub mod watchdog;
