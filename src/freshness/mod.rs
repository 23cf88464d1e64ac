//! Decides how current this member's data is, and what follows for each kind of request.
//!
//! RaftNode feeds the [`FreshnessEngine`] and publishes its [`Freshness`]. Handlers look up the state
//! in the table of [`RequestKind::rule`]. See docs/internals/freshness.md.

mod bounded_read;
mod engine;
mod rules;
mod state;

pub use self::{
    bounded_read::{BoundedRead, TooOld},
    engine::{FreshnessEffect, FreshnessEngine, FreshnessInput},
    rules::{RequestKind, Rule},
    state::{CUT_OFF_TIMEOUTS, Confirmation, Freshness, FreshnessState},
};
