//! Fuzzes the parsers for etcd's WAL and v2 store snapshots.

use std::path::Path;

use ::bytes::Bytes;
use callboard::{
    storage::{etcd_dir, sim_disk::SimDisk},
    types::UnixNanos,
};
use prost::encoding;

use super::{Input, chunk, storage::check_round_trip};

const NOW: UnixNanos = UnixNanos(1_800_000_000_000_000_000);

/// The first byte selects how the rest is interpreted: as the two raw files, or as store JSON and
/// entries to be wrapped in files with valid checksums.
pub fn run(data: &[u8]) {
    let mut input = Input(data);
    let (snapshot, log) = if input.byte() % 2 == 0 {
        (input.chunk().to_vec(), input.0.to_vec())
    } else {
        files(&mut input)
    };
    let disk = SimDisk::new();
    disk.put(Path::new("/member/wal/0000000000000000-0000000000000000.wal"), &log);
    if !snapshot.is_empty() {
        disk.put(Path::new("/member/snap/0000000000000001-0000000000000000.snap"), &snapshot);
    }
    if let Ok(loaded) = etcd_dir::load(&disk, Path::new("/member"), NOW) {
        check_round_trip(&loaded.state);
    }
}

fn files(input: &mut Input<'_>) -> (Vec<u8>, Vec<u8>) {
    let json = input.chunk();
    let (mut snapshot, mut file) = (Vec::new(), Vec::new());
    if !json.is_empty() {
        encoding::bytes::encode(1, &Bytes::copy_from_slice(json), &mut snapshot);
        encoding::uint32::encode(1, &crc32c::crc32c(&snapshot), &mut file);
        encoding::bytes::encode(2, &Bytes::from(snapshot), &mut file);
    }
    let (mut log, mut crc) = (Vec::new(), 0);
    for index in 1.. {
        if input.is_empty() {
            break;
        }
        let (kind, data) = (i32::from(input.byte() % 3), input.chunk());
        let (mut entry, mut record) = (Vec::new(), Vec::new());
        encoding::int32::encode(1, &kind, &mut entry);
        encoding::uint64::encode(3, &index, &mut entry);
        encoding::bytes::encode(4, &Bytes::copy_from_slice(data), &mut entry);
        crc = crc32c::crc32c_append(crc, &entry);
        encoding::int64::encode(1, &2, &mut record);
        encoding::uint32::encode(2, &crc, &mut record);
        encoding::bytes::encode(3, &Bytes::from(entry), &mut record);
        log.extend((record.len() as u64).to_le_bytes());
        log.extend(record);
    }
    (file, log)
}

/// Encodes a v2 API request.
fn request(method: &str, path: &str, value: &str, edit: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut request = Vec::new();
    encoding::uint64::encode(1, &7, &mut request);
    for (tag, text) in [(2, method), (3, path), (4, value)] {
        encoding::bytes::encode(tag, &Bytes::copy_from_slice(text.as_bytes()), &mut request);
    }
    edit(&mut request);
    request
}

pub fn seeds() -> Vec<Vec<u8>> {
    let json = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"",
        "Children":{"1":{"Path":"/1","Children":{"a":{"Path":"/1/a","CreatedIndex":4,"ModifiedIndex":5,
        "ExpireTime":"2027-01-01T00:00:00Z","Value":"v","Children":null}}},
        "2":{"Path":"/2","Children":{"enabled":{"Path":"/2/enabled","Value":"true","Children":null}}}}},"CurrentIndex":9}"#;
    let none = |_: &mut Vec<u8>| {};
    let end = |request: &mut Vec<u8>| encoding::int64::encode(9, &(NOW.0 as i64), request);
    let requests = [
        request("PUT", "/1/b/c", "1", end),
        request("PUT", "/1/a", "2", |request| encoding::bool::encode(8, &true, request)),
        request("PUT", "/1/a", "3", |request| encoding::uint64::encode(7, &5, request)),
        request("POST", "/1/queue", "4", none),
        request("SYNC", "", "", |request| encoding::int64::encode(15, &(NOW.0 as i64), request)),
        request("DELETE", "/1/b", "", |request| encoding::bool::encode(12, &true, request)),
        request("PUT", "/2/users/u", r#"{"user":"u","password":"x","roles":["r"]}"#, none),
        request(
            "PUT",
            "/2/roles/r",
            r#"{"role":"r","permissions":{"kv":{"read":["/*"],"write":null}}}"#,
            none,
        ),
        request("PUT", "/0/version", "3.5.0", none),
    ];
    let mut member = Vec::new();
    encoding::int32::encode(2, &0, &mut member);
    encoding::uint64::encode(3, &9, &mut member);
    encoding::bytes::encode(
        4,
        &Bytes::from_static(br#"{"id":9,"peerURLs":["http://a"]}"#),
        &mut member,
    );
    let mut entries: Vec<u8> = [&[1][..], &chunk(member)].concat();
    for (at, request) in requests.iter().enumerate() {
        // etcd 2.3 and later wrap the request in another message.
        let mut wrapped = Vec::new();
        encoding::bytes::encode(2, &Bytes::copy_from_slice(request), &mut wrapped);
        entries.push(0);
        entries.extend(chunk(if at % 2 == 0 { request } else { &wrapped }));
    }
    let with_store = [&[1][..], &chunk(json), &entries].concat();
    let without_store = [&[1][..], &chunk(""), &entries].concat();
    let (snapshot, log) = files(&mut Input(&with_store[1..]));
    vec![[&[0][..], &chunk(snapshot), &log].concat(), with_store, without_store]
}
