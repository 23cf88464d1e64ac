//! Fuzzes the reading of a whole etcd member for an adoption: its database, and the replay of its
//! log.

use std::{collections::BTreeMap, path::Path};

use callboard::{
    command::PasswordHash,
    storage::{
        etcd_dir::{EtcdPaths, ReadOptions, read_member},
        sim_disk::SimDisk,
    },
    types::UnixNanos,
};
use prost::encoding;

use super::{
    Input, chunks,
    storage::{check_round_trip, database_of},
};

const BUCKETS: [&str; 7] =
    ["alarm", "auth", "cluster", "lease", "members", "members_removed", "meta"];
/// The selectors after those of the buckets.
const REQUEST: u8 = 7;
const CONF_CHANGE: u8 = 8;
const RECORD: u8 = 9;

/// The input is a list of items. Each has a selector and two chunks: a bucket's key and value, or
/// the data of a log entry, or the kind and data of any record. The files get valid checksums.
pub fn run(data: &[u8]) {
    let mut input = Input(data);
    let mut buckets = BTreeMap::from([("key", BTreeMap::new())]);
    let (mut log, mut crc, mut index) = (Vec::new(), 0, 0);
    while !input.is_empty() {
        let (selector, first, second) = (input.byte() % (RECORD + 1), input.chunk(), input.chunk());
        let (kind, data) = match selector {
            RECORD => (first.first().copied().unwrap_or(0).into(), second.to_vec()),
            REQUEST | CONF_CHANGE => {
                index += 1;
                let kind = number(1, (selector == CONF_CHANGE).into());
                (2, [kind, number(2, 1), number(3, index), bytes(4, [first, second])].concat())
            }
            _ => {
                buckets.entry(BUCKETS[usize::from(selector)]).or_default().insert(first, second);
                continue;
            }
        };
        crc = crc32c::crc32c_append(crc, &data);
        let record = [number(1, kind), number(2, crc.into()), bytes(3, [data])].concat();
        log.extend((record.len() as u64).to_le_bytes());
        log.extend(record);
    }
    let (disk, paths) = (SimDisk::new(), EtcdPaths::new(Path::new("/data"), None));
    disk.put(&paths.snap.join("db"), &database_of(&buckets));
    disk.put(&paths.wal.join("0000000000000000-0000000000000000.wal"), &log);
    let options = ReadOptions {
        time: UnixNanos(1_800_000_000_000_000_000),
        ttl_min: 2,
        learners_max: 1,
        hash_password: &|_| PasswordHash("hash".to_owned()),
        state_bytes_max: u64::MAX,
    };
    match read_member(&disk, &paths, &options, &mut |_, _| {}) {
        Ok(member) => check_round_trip(&member.state),
        Err(error) => assert!(!seeds().iter().any(|seed| seed == data), "{error}"),
    }
}

fn number(tag: u32, number: u64) -> Vec<u8> {
    let mut field = Vec::new();
    encoding::uint64::encode(tag, &number, &mut field);
    field
}

/// Encodes a string or a message that consists of these parts.
fn bytes<T: AsRef<[u8]>>(tag: u32, parts: impl IntoIterator<Item = T>) -> Vec<u8> {
    let (mut field, mut data) = (Vec::new(), Vec::new());
    parts.into_iter().for_each(|part| data.extend(part.as_ref()));
    encoding::bytes::encode(tag, &data, &mut field);
    field
}

pub fn seeds() -> Vec<Vec<u8>> {
    let text = |tag, text: &str| bytes(tag, [text]);
    let put = |tag, key| bytes(tag, [text(1, key), text(2, "value"), number(3, 7)]);
    let range = |tag| bytes(tag, [text(1, "a"), text(2, "c")]);
    let compare = bytes(1, [number(1, 1), number(2, 2), text(3, "a"), number(6, 1), text(64, "z")]);
    let nested = bytes(2, [bytes(4, [compare.clone(), bytes(2, [put(2, "n")])])]);
    let permission = bytes(2, [number(1, 2), text(2, "a"), text(3, "z")]);
    let requests = [
        bytes(1100, [text(1, "root"), text(2, "secret")]),
        bytes(1104, [text(1, "root"), text(2, "root")]),
        bytes(1200, [text(1, "role")]),
        bytes(1203, [text(1, "role"), permission]),
        bytes(1204, [text(1, "role"), text(2, "a"), text(3, "z")]),
        bytes(1103, [text(1, "root"), text(3, "aGFzaA==")]),
        text(1000, ""),
        bytes(8, [number(1, 60), number(2, 7)]),
        put(4, "a"),
        bytes(
            6,
            [compare, bytes(2, [put(2, "b")]), nested, bytes(2, [range(1)]), bytes(3, [range(3)])],
        ),
        bytes(11, [bytes(1, [number(1, 7), number(2, 30)])]),
        bytes(7, [number(1, 2)]),
        range(5),
        bytes(9, [number(1, 7)]),
        bytes(10, [number(1, 1), number(2, 9), number(3, 1)]),
        bytes(1301, [number(1, 9), bytes(2, [text(1, "n1"), text(2, "http://c")])]),
    ];
    let header = bytes(100, [text(2, "root"), number(3, 99)]);
    let member = br#"{"id":9,"peerURLs":["http://a"]}"#;
    let learner = text(4, r#"{"id":10,"peerURLs":["http://b"],"isLearner":true}"#);
    let seed = |version: &str| {
        let mut items = vec![
            chunks(&[0], [&[number(1, 8), number(2, 0)].concat(), b""]),
            chunks(&[2], [b"clusterVersion", version.as_bytes()]),
            chunks(&[3], [b"lease", &[number(1, 5), number(2, 60), number(3, 20)].concat()]),
            chunks(&[4], [b"9", member]),
            chunks(&[5], [b"8", b"removed"]),
            chunks(&[6], [b"consistent_index", &1u64.to_be_bytes()]),
            chunks(&[RECORD], [&[1], &[number(1, 9), number(2, 3)].concat()]),
            chunks(&[RECORD], [&[5], b""]),
            chunks(&[CONF_CHANGE], [&number(3, 9), &bytes(4, [member])]),
            chunks(&[RECORD], [&[3], &[number(1, 1), number(3, 1)].concat()]),
            chunks(&[CONF_CHANGE], [&[number(2, 3), number(3, 10)].concat(), &learner]),
        ];
        items.extend(requests.iter().map(|request| chunks(&[REQUEST], [&header, request])));
        items.concat()
    };
    ["3.4.0", "3.6.0", "3.7.0"].map(seed).into()
}
