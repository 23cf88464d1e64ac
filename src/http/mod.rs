//! The HTTP layer. [`server`] accepts connections and routes requests; [`v2`], [`v3`] and [`rest`]
//! are the APIs; [`grpc`] and [`gateway`] are the two v3 transports; [`peer`] serves other members.
//! [`startup`] stands in for the servers until the member is ready.
//!
//! A handler parses a request, calls [`crate::service`] and encodes the response. The top-level
//! files contain code shared by several APIs, and the small routes: [`probes`], [`scrape`]
//! (`/metrics`), [`log_level`], `cluster` and `ui` (the dashboard). `activity` reports the clients
//! and watchers.

mod activity;
pub mod api_set;
mod availability;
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
pub mod long_poll;
pub mod path;
pub mod peer;
pub mod probes;
pub mod response;
pub mod rest;
pub mod scrape;
pub mod server;
mod services;
pub mod stall;
pub mod startup;
mod ui;
pub mod v2;
pub mod v3;
mod wake_tracker;
