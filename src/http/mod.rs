//! The HTTP layer. [`server`] accepts connections, and [`app`] is the actix-web application; [`v2`],
//! [`v3`] and [`rest`] are the APIs; [`grpc`] and [`gateway`] are the two v3 transports; [`peer`]
//! serves other members. [`startup`] stands in for the servers until the member is ready.
//!
//! A handler parses a request, calls [`crate::service`] and encodes the response. The top-level
//! files contain code shared by several APIs, and the small routes: [`probes`], [`scrape`]
//! (`/metrics`), [`log_level`], `cluster` and `ui` (the dashboard). `activity` reports the clients
//! and watchers.

pub(crate) mod activity;
mod api_set;
pub mod app;
mod availability;
pub(crate) mod body;
mod caching;
mod chunked;
mod cluster;
pub(crate) mod connection;
pub mod context;
pub(crate) mod cors;
pub mod credentials;
pub(crate) mod direct_body;
mod find_byte;
pub mod gateway;
pub mod grpc;
pub(crate) mod host_names;
mod json;
mod log_level;
pub(crate) mod long_poll;
mod metrics_route;
pub mod path;
pub mod peer;
mod probes;
pub(crate) mod response;
pub mod rest;
pub(crate) mod routing;
pub(crate) mod scrape;
pub mod server;
pub(crate) mod services;
mod stale;
pub(crate) mod startup;
mod ui;
pub mod v2;
pub mod v3;
mod wake_tracker;
