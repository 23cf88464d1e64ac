//! The names of the client's global options.
//!
//! Client and server both read `CALLBOARD_*` variables. The server uses this list so that it does
//! not report the client's variables as unrecognized.

/// The long options that every client command accepts, sorted.
pub const CLIENT_OPTIONS: &[&str] = &[
    "cacert",
    "cert",
    "command-timeout",
    "context",
    "debug",
    "dial-timeout",
    "discovery-srv",
    "discovery-srv-name",
    "endpoints",
    "hex",
    "insecure-discovery",
    "insecure-skip-tls-verify",
    "insecure-transport",
    "keepalive-time",
    "keepalive-timeout",
    "key",
    "max-recv-bytes",
    "max-request-bytes",
    "password",
    "user",
    "write-out",
];
