//! Recognizes inputs that cannot be read as a snapshot: streams, compressed files, and copies of the
//! marker `member/snap/db`.

use std::{fs, os::unix::fs::FileTypeExt as _, path::Path};

use crate::storage::{
    adoption_record::ADOPTION_RECORD_START,
    disk::{Disk as _, RealDisk},
};

/// The first bytes of each compressed format, and the program that decompresses it.
const COMPRESSED_FORMATS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zX", "xz"), (b"BZh", "bzip2")];

/// The reason that a snapshot cannot be read as it is given.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotInputError {
    #[error("cannot read a snapshot from standard input or a pipe; save it to a file first")]
    Stream,
    #[error("the file is compressed; decompress it first with `{0} -dk`")]
    Compressed(&'static str),
    #[error(
        "this is a copy of a Callboard member's member/snap/db, which is only a marker and holds no \
         data; use a file from `callboard snapshot save`, a .snap file from member/snap, or a \
         continuous backup, and replace the job that has made this copy"
    )]
    Marker,
}

/// Fails for a stream, a compressed file or a marker. Reading the snapshot reports all other problems.
pub(super) fn check(path: &Path) -> Result<(), SnapshotInputError> {
    let is_stream = match fs::metadata(path).map(|metadata| metadata.file_type()) {
        Ok(kind) => kind.is_fifo() || kind.is_socket() || kind.is_char_device(),
        Err(_) => path == Path::new("-"),
    };
    if is_stream {
        return Err(SnapshotInputError::Stream);
    }
    let mut start = [0; ADOPTION_RECORD_START.len()];
    _ = RealDisk.open_read_only(path).and_then(|file| file.read_at(&mut start, 0));
    // A recursive copy of the marker is an empty directory.
    let is_empty_dir = fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    if start == ADOPTION_RECORD_START || (is_empty_dir && path.ends_with("db")) {
        return Err(SnapshotInputError::Marker);
    }
    match COMPRESSED_FORMATS.iter().find(|(magic, _)| start.starts_with(magic)) {
        Some((_, program)) => Err(SnapshotInputError::Compressed(program)),
        None => Ok(()),
    }
}
