//! The network I/O of startup.
//!
//! [`discovery`] finds the initial members of a member without data. [`Rounds`] and its [`Poller`]
//! then query them, for the decisions of [`crate::startup`]. The data directory is initialized with
//! the result, so later startups skip both steps.

mod adoption;
pub mod discovery;
mod dns;
mod error;
#[doc(hidden)]
pub mod parsers;
mod poller;
mod remote;
mod rounds;
mod v2_discovery;
mod v3_discovery;

pub use self::{
    adoption::blocks_own_upgrade,
    dns::{from_dns, system_resolver},
    error::BootstrapError,
    poller::Poller,
    rounds::Rounds,
};
