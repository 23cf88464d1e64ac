//! In-process tests of server components, without sockets: storage, formats, engines and parsers.

mod engines;
// `fuzz/` is a separate workspace that needs libFuzzer, so it cannot be a dependency.
#[path = "../../../fuzz/src/lib.rs"]
mod fuzz;
mod fuzz_smoke;
mod released_formats;
mod storage;
mod tls_handshakes;
mod wire_check;
mod wire_formats;
