//! How members, commands, the proxy and the gateway get from an address to a TCP connection.
//!
//! | step | module |
//! |-|-|
//! | parse | `endpoints` reads what users write, and `address` reads URLs |
//! | resolve | `lookup` asks the system's resolver, and remembers its last answers |
//! | connect | `connect` tries the addresses |
//!
//! [`crate::tls::Dialer`] adds TLS and Unix sockets.

mod address;
mod connect;
mod endpoints;
mod lookup;

pub(crate) use self::address::{UNIX_SOCKET_HOST, without_zone};
pub use self::{
    address::{Destination, PeerAddress, split_authority},
    connect::{connect, is_dial_timeout, set_socket_options, within},
    endpoints::{address_of, lacks_port, split_endpoints},
    lookup::{LOOKUP_TIMEOUT, LookupError, Resolution, is_being_resolved, resolve},
};
