//! Files, subprocesses and signals on the machine where the command runs.

pub mod atomic_file;
pub mod signals;
pub mod subprocess;
