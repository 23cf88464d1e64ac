//! In-process tests of server components, without sockets: storage, formats, engines and parsers.
#![allow(
    clippy::duplicate_mod,
    reason = "fuzz targets and tests drive the same generators from different sources of randomness"
)]

mod engines;
mod fuzz_smoke;
mod released_formats;
mod storage;
mod tls_handshakes;
mod wire_check;
mod wire_formats;
