//! The parts of a member that know neither HTTP nor settings: storage, the actors, and what both use. They are the package
//! `callboard-core`, so that a change elsewhere does not compile them again.

pub mod actors;
pub mod admission;
pub mod clock;
pub mod command;
pub mod identity;
pub mod metrics;
pub mod published;
pub mod storage;
pub mod types;
pub mod wire;

#[doc(inline)]
pub use callboard_common::tls;
