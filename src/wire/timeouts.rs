//! How long members wait for each other while they connect.

use std::time::Duration;

/// The timeout for name lookups. A resolver waits 5 seconds for each dead name server.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for connecting after the lookup, including TLS, and again for the first response.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
