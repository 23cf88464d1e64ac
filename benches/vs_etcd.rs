//! Compares Callboard with etcd. Both run in turn on the same disk under the same load, and an
//! incorrect response ends the run. The output is Markdown tables, from which docs/performance.md selects.
//!
//! `cargo bench --bench vs_etcd`, with these environment variables:
//! - `ETCD`: the etcd binary (3.4 or 3.5 for the v2 API) to compare with, by default the one on `PATH`. Without
//!   one, only Callboard is measured.
//! - `CONSUL`: the Consul binary for `polls` and `follow`, by default the one on `PATH`
//! - `PREVIOUS`: the previous release for `configuration`, `secure`, `open`, `operations`, `poll-cost`, `idle`, `proxy` and `reconnect`,
//!   by default the one that `tests/scripts/build-programs optimized-release` builds
//! - `BENCH_AGAINST`: the servers to compare with, or `none` (`etcd,previous,consul,floor`)
//! - `BENCH_ONLY`: any of `configuration`, `secure`, `open`, `operations`, `poll-cost`, `reconnect`, `v3`, `v2`, `latency`, `polls`, `follow`, `herd`, `handshakes`,
//!   `cluster`, `replicas`, `proxy`, `mailboxes`, `memory`, `idle`, `restart`, `kubernetes`, `leases`, `overhead`,
//!   `named`, `trials`, `rolling`, `tracking`, `adoption` and `large`, separated by commas. `polls-woken`, `polls-parked`, `herd-http1`,
//!   `herd-http2`, `configuration-put`, `configuration-kv`, `configuration-polls`, `secure-grpc`, `secure-kv`, `secure-pollers`, `reconnect-certificates`,
//!   `reconnect-passwords`, `reconnect-quota`, `overhead-security`, `overhead-features`
//!   and `mailboxes-NAME` select one part. So do
//!   `follow-burst`, `follow-steady` and `follow-change`, to which `-plain`, `-limit`,
//!   `-folder`, `-consul` or `-etcd` can be appended.
//! - `BENCH_SECONDS`: how long each workload runs in each round (2, doubled for `follow-steady`)
//! - `BENCH_HERD_SECONDS`: the same for `herd`, which samples 100 puts per second and member (15)
//! - `BENCH_POLLERS`: the number of polls for `reconnect`, `herd-http1`, `proxy` and `polls-parked` (15000,
//!   18000, 45000 and 50000, or as many as the open file limit allows)
//! - `BENCH_NAMED_POLLERS`: the number of polls for `named` (10000)
//! - `BENCH_INSTANCES`: the number of instances for `rolling` (200)
//! - `BENCH_HTTP2_POLLERS`: the number of polls for `herd-http2` (100000)
//! - `BENCH_ROUNDS`: how many times each server is started from scratch (3, and at least 9 for `restart`)
//! - `BENCH_SHORT_ROUNDS`: the number of rounds for `configuration`, `secure`, `open`, `operations` and `poll-cost` (21)
//! - `BENCH_REPLICAS`: the largest number of replicas for `replicas` (20)
//! - `BENCH_KEYS`: the number of keys for `large` (10000000, which needs 6 GB of memory)
//! - `BENCH_OBJECTS`: the number of objects for `kubernetes` (300000)
//! - `BENCH_CHART`: an SVG file to write the chart to
//! - `BENCH_PROGRAM`: the binary to measure, by default the release build
//! - `BENCH_FLAGS`: additional flags for Callboard, separated by spaces
//! - `BENCH_DIR`: the directory for the data, by default the target directory
#![allow(clippy::print_stdout, reason = "a bench prints its results")]

mod comparison;
mod support;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc; // the floors use that of the binary

fn main() {
    comparison::main();
}
