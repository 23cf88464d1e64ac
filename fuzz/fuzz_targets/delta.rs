//! The libFuzzer entry point for the target of the same name in `src/lib.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| callboard_fuzz::run("delta", data));
