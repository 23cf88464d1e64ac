//! A randomized test of the whole keyspace.
//!
//! `generator` draws commands from a seed; the simulator, the `entry` fuzz target and the test of
//! mixed versions use it too. `model` computes what each command must do, `comparison` checks the
//! store against that, and `runner` runs many seeds. See docs/internals/simulation.md for usage.

mod comparison;
pub mod generator;
mod model;
pub mod runner;
