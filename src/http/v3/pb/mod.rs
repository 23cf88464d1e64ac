//! The v3 API messages, with their Protobuf and JSON encodings. All except [`KeyValue`] and
//! [`Event`] are generated at build time from the files in proto/.

#![allow(clippy::all, clippy::pedantic, reason = "generated code; see proto/ for documentation")]

mod event;
mod json;
mod key_value;

pub use event::Event;
pub use key_value::{Fields, KeyValue, KeyValueMessage};

include!(concat!(env!("OUT_DIR"), "/messages.rs"));

/// Implements `Debug` for messages that contain passwords or tokens, printing only the name.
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
    callboardpb::ImportUserRequest,
    callboardpb::RevokeTokenRequest,
    etcdserverpb::AuthenticateRequest,
    etcdserverpb::AuthenticateResponse,
    etcdserverpb::AuthUserAddRequest,
    etcdserverpb::AuthUserChangePasswordRequest
);

/// The proto files, for server reflection: file name, encoded descriptor and declared symbols.
pub const FILES: &[(&str, &[u8], &[&str])] = include!(concat!(env!("OUT_DIR"), "/reflection.rs"));
