//! Takes a process from its data directory to a member that may serve.
//!
//! [`Startup::next`] makes every decision, from the state of the disk, the peers' answers and the time.
//! [`run`] executes its steps on a [`Host`], which is the real machine or the simulator.
//!
//! | Module | Role |
//! |---|---|
//! | [`engine`] | Chooses the next step: load, adopt, found, join, rejoin, wait or exit |
//! | [`driver`], [`contract`] | The loop that executes the steps, and the types that it exchanges |
//! | [`eligibility`] | Decides whether a member without data may start, and under which ID |
//! | [`rejoin`], [`replacement`] | The member's and the leader's side of `--auto-rejoin` |
//! | [`adoption`] | Decides from which member's etcd log an adopted cluster continues |
//! | [`network`] | Discovers the initial members, and queries the peers |
//!
//! All modules but [`network`] are pure, and none of them imports it. `src/node/machine.rs`
//! connects the decisions to the network and the real disk.

pub mod adoption;
mod contract;
mod driver;
pub mod eligibility;
mod engine;
pub mod network;
pub mod rejoin;
pub mod replacement;
#[cfg(test)]
mod tests;

pub use self::{
    contract::{Answer, Ask, InitialMembership, NotReplaced, Refusal, StartupOptions, Wait},
    driver::{Directory, Host, Loaded, Progress, run},
    engine::{DiskState, Input, Startup, StartupStep},
};
