//! The HTTP/1.1 client side, on top of hyper.
//!
//! Every outgoing HTTP/1.1 connection is a [`Connection`]. [`HttpClient`] adds dialing, timeouts
//! and connection reuse for requests whose responses are read into memory.

mod client;
mod connection;

pub use client::{FetchError, HttpClient, HttpError, Upload};
pub use connection::{Connection, upgraded_stream};
