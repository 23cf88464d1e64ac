//! How long members wait for each other while they connect.

use std::time::Duration;

/// The timeout for connecting after the name lookup, and again for TLS and for the first response.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
