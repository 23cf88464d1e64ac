//! Helpers that several suites share, and that need the server's types.

pub mod rpc_samples;
pub mod storage;
