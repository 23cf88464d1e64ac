//! Takes a process from its data directory to a member that may serve.
//!
//! [`Startup::next`] makes every decision, from the state of the disk, the peers' answers and the time.
//! [`run`] executes its steps on a [`Host`], which is the real machine or the simulator.

mod contract;
mod driver;
mod engine;
#[cfg(test)]
mod tests;

pub use self::{
    contract::{Answer, Ask, InitialMembership, NotReplaced, Refusal, StartupOptions, Wait},
    driver::{Directory, Host, Loaded, Progress, run},
    engine::{DiskState, Input, Startup, StartupStep},
};
