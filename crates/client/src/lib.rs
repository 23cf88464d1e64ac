//! The foundation of the client commands: options, connections to a cluster, errors and output.
//!
//! Imports go in one direction: `settings` ← `rpc` ← `error` ← `output` ← `input`, `system`, `v2` ←
//! `context` ← `progress`.
//!
//! An `async fn` is compiled again in each crate that awaits it. The functions that connect and
//! send requests therefore return boxed futures.

pub mod context;
pub mod error;
pub mod input;
pub mod local_data;
pub mod output;
pub mod progress;
pub mod rpc;
pub mod saved_contexts;
pub mod settings;
pub mod system;
pub mod v2;
