//! Everything that speaks HTTP. [`server`] accepts connections and picks the handler of each request; [`v2`], [`v3`]
//! and [`rest`] are the APIs; [`grpc`] and [`gateway`] are the two transports of v3; [`peer`] serves other members.
//!
//! A handler parses a request, calls [`crate::service`] and encodes the response. The files beside the folders are what
//! several APIs share, and the small routes: [`probes`], [`scrape`] (`/metrics`), [`log_level`],
//! [`cluster`] and [`ui`], the dashboard.

pub mod api_set;
mod blocking;
pub mod body;
pub mod chunked;
mod cluster;
pub mod cors;
pub mod credentials;
mod find_byte;
pub mod gateway;
pub mod grpc;
pub mod json;
pub mod log_level;
pub mod path;
pub mod peer;
pub mod probes;
pub mod response;
pub mod rest;
pub mod scrape;
pub mod server;
mod ui;
pub mod v2;
pub mod v3;
mod wake_tracker;
