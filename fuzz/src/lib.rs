//! The fuzz targets: one function and a set of seed inputs for each parser of untrusted bytes.
//! `fuzz_targets/` connects them to libFuzzer, and `tests/suites/components/fuzz_smoke.rs` runs them
//! briefly in every test run so that they keep working.
//!
//! A target fails by panicking. Where possible it also asserts a property: for example, that the
//! result does not depend on how the input is split, or that decoded values survive a round trip.

mod backup;
mod config;
mod delta;
mod discovery;
mod dns;
mod etcd_member;
mod etcd_v2;
mod http;
mod peer;
pub mod raft_messages;
mod storage;
mod tokens;
mod v2;
mod v3;
mod x509;
pub mod x509_chains;

/// A fuzz target.
pub struct Target {
    /// The name of the file in `fuzz_targets/`.
    pub name: &'static str,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
    /// Returns valid inputs for the fuzzer to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "wal", run: storage::wal, seeds: storage::wal_seeds },
    Target { name: "snapshot", run: storage::snapshot, seeds: storage::snapshot_seeds },
    Target { name: "etcd_db", run: storage::etcd_db, seeds: storage::etcd_db_seeds },
    Target { name: "etcd_member", run: etcd_member::run, seeds: etcd_member::seeds },
    Target { name: "delta", run: delta::run, seeds: delta::seeds },
    Target { name: "etcd_v2", run: etcd_v2::run, seeds: etcd_v2::seeds },
    Target { name: "backup", run: backup::run, seeds: backup::seeds },
    Target { name: "entry", run: storage::entry, seeds: storage::entry_seeds },
    Target { name: "peer", run: peer::run, seeds: peer::seeds },
    Target { name: "raft_messages", run: raft_messages::run, seeds: raft_messages::seeds },
    Target { name: "v2", run: v2::run, seeds: v2::seeds },
    Target { name: "v3_protobuf", run: v3::protobuf, seeds: v3::protobuf_seeds },
    Target { name: "v3_json", run: v3::json, seeds: v3::json_seeds },
    Target { name: "grpc_framing", run: v3::framing, seeds: v3::framing_seeds },
    Target { name: "http_opening", run: http::opening, seeds: http::opening_seeds },
    Target { name: "plain", run: http::plain, seeds: http::plain_seeds },
    Target { name: "tokens", run: tokens::run, seeds: tokens::seeds },
    Target { name: "config", run: config::run, seeds: config::seeds },
    Target { name: "discovery", run: discovery::run, seeds: discovery::seeds },
    Target { name: "dns", run: dns::run, seeds: dns::seeds },
    Target { name: "x509", run: x509::run, seeds: x509::seeds },
];

/// Runs the target `name` on an input.
///
/// # Panics
/// If the target fails, or if it does not exist.
pub fn run(name: &str, data: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("a target in the table");
    (target.run)(data);
}

/// The unread part of a fuzz input.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn byte(&mut self) -> u8 {
        let Some((&first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        first
    }

    /// Reads a two-byte length and then that many bytes, or as many as remain.
    fn chunk(&mut self) -> &'a [u8] {
        let len = usize::from(u16::from_be_bytes([self.byte(), self.byte()]));
        let (chunk, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        chunk
    }

    fn text(&mut self) -> String {
        String::from_utf8_lossy(self.chunk()).into_owned()
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Encodes bytes in the form that [`Input::chunk`] expects.
fn chunk(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat()
}

/// Encodes `head` followed by length-prefixed chunks.
fn chunks<const N: usize>(head: &[u8], all: [&[u8]; N]) -> Vec<u8> {
    let mut out = head.to_vec();
    out.extend(all.iter().flat_map(chunk));
    out
}
