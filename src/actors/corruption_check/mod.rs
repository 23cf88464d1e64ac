//! The corruption check compares hashes of the members' full states at the same log index, in the
//! background.
//!
//! The leader periodically proposes a checkpoint. Each member that applies it clones its state
//! (which is cheap), hashes it on a dedicated thread ([`hasher`]), and sends the hash to the
//! leader, whose [`engine`] compares the hashes. The state on which a majority of voters agree is
//! considered correct. An alarm is raised for any member that differs, and that member stops
//! serving.

pub mod engine;
pub(crate) mod hasher;
