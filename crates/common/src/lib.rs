//! What the server and the client commands of Callboard share: TLS, DNS, and Go's notation of values.

pub mod dns;
pub mod go_values;
pub mod tls;
