//! The messages of the v3 API in their Protobuf and JSON forms. The build generates them from the files in
//! proto/, except [`KeyValue`] and [`Event`].

#![allow(
    missing_docs,
    clippy::all,
    clippy::pedantic,
    reason = "made by the build; the documentation is in proto/"
)]

mod event;
mod json;
mod key_value;

pub use event::Event;
pub use key_value::{Fields, KeyValue, KeyValueMessage};

include!(concat!(env!("OUT_DIR"), "/messages.rs"));

/// The `Debug` output of messages with passwords or tokens is only their name.
macro_rules! secret {
    ($($message:ty),*) => {
        $(impl std::fmt::Debug for $message {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($message))
            }
        })*
    };
}
secret!(
    authpb::User,
    etcdserverpb::AuthenticateRequest,
    etcdserverpb::AuthenticateResponse,
    etcdserverpb::AuthUserAddRequest,
    etcdserverpb::AuthUserChangePasswordRequest
);

/// The proto files, for server reflection: name, encoded descriptor, and the names that it declares.
pub const FILES: &[(&str, &[u8], &[&str])] = include!(concat!(env!("OUT_DIR"), "/reflection.rs"));
