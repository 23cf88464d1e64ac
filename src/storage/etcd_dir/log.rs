//! Reads etcd's WAL.
//!
//! A segment is a sequence of records, followed by zeros if it was preallocated. Each record is:
//!
//! | bytes | field |
//! |-|-|
//! | 7 | length of the message, little-endian |
//! | 1 | `0x80` + length of the padding, or 0 |
//! | length | [`Record`]: kind, checksum, data |
//! | padding | zeros up to a multiple of 8; none before etcd 3.0 |
//!
//! The checksum is the CRC-32C of the data of all records so far. A segment begins with a record of
//! type [`CRC`], which holds the checksum at the end of the previous segment.
//!
//! An invalid record at the end of the newest segment is *torn* if nothing valid follows it, and
//! either the file ends inside it or one of its sectors was never written. In that case etcd never
//! acknowledged it, or it was being written while the directory was copied. Anything else is
//! corruption.

use std::path::Path;

use bytes::Bytes;
use prost::{Message as _, encoding::decode_varint};

use super::{
    error::{EtcdDirError, LogCorruption},
    file::read_file,
    messages::{Entry, HardState, Metadata, Record, SnapshotMark},
    store_json::INDEX_MAX,
};
use crate::{
    storage::disk::Disk,
    types::{ClusterId, Index, MemberId, Term},
};

/// Record types.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

const HEADER_BYTES: usize = 8;
const SECTOR_BYTES: usize = 512;
/// etcd starts a new segment after 64 MB, and an entry is at most 10 MB.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// The log after a snapshot.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// The member that wrote the log.
    pub member: Option<MemberId>,
    pub cluster: Option<ClusterId>,
    /// The member's last term and commit index.
    pub term: Term,
    pub commit: Index,
    /// Whether the log records that the snapshot was saved.
    pub has_snapshot: bool,
    /// The term and index of the last entry or snapshot before `entries`.
    before: (Term, Index),
    /// The contiguous entries after the snapshot.
    pub entries: Vec<Entry>,
}

/// A segment's name: its sequence number and the index of its first entry.
type SegmentName = (u64, u64);

/// Reads the entries after `snapshot`, the index of the last entry included in the snapshot. To
/// save memory, entries for which `is_needed` returns false are kept without their data.
pub(super) fn read(
    disk: &dyn Disk,
    dir: &Path,
    snapshot: Index,
    is_needed: &dyn Fn(&Entry) -> bool,
) -> Result<Log, EtcdDirError> {
    let names = if disk.exists(dir)? { disk.list(dir)? } else { Vec::new() };
    let segments: Vec<SegmentName> = names.iter().filter_map(|name| parse_name(name)).collect();
    if segments.is_empty() {
        return Err(EtcdDirError::NoLog(dir.to_owned()));
    }
    // A corrupt database can name any index.
    if snapshot.0 > INDEX_MAX {
        return Err(EtcdDirError::Gap { expected: snapshot });
    }
    let first = segments.iter().rposition(|&(_, index)| index <= snapshot.0);
    let first = first.ok_or(EtcdDirError::Gap { expected: snapshot.next() })?;
    let mut log = Log::default();
    let (mut crc, mut previous) = (0, Bytes::new());
    let path = |(sequence, index)| dir.join(format!("{sequence:016x}-{index:016x}.wal"));
    for (at, &name) in segments.iter().enumerate().skip(first) {
        if at > first && name.0 != segments[at - 1].0 + 1 {
            let missing = segments[at - 1].0 + 1;
            return Err(EtcdDirError::MissingSegment(dir.join(format!("{missing:016x}-….wal"))));
        }
        let path = path(name);
        let bytes = read_file(disk, &path, SEGMENT_BYTES_MAX, previous)?.map_err(|size| {
            EtcdDirError::Log {
                path: path.clone(),
                offset: 0,
                corruption: LogCorruption::Size(size),
            }
        })?;
        let mut segment = Segment { bytes, offset: 0, crc, is_newest: at + 1 == segments.len() };
        loop {
            let offset = segment.offset;
            let added = match segment.next() {
                Ok(Some(record)) => log.add(&record, snapshot, is_needed),
                Ok(None) => break,
                Err(corruption) => Err(corruption.into()),
            };
            added.map_err(|error| match error {
                AddError::Gap(expected) => EtcdDirError::Gap { expected },
                AddError::Corruption(corruption) => {
                    EtcdDirError::Log { path: path.clone(), offset, corruption }
                }
            })?;
        }
        crc = segment.crc;
        previous = segment.bytes;
    }
    // The leader's snapshot has replaced entries of an earlier term.
    if log.entries.first().is_some_and(|entry| Term(entry.term) < log.before.0) {
        log.entries.clear();
    }
    Ok(log)
}

/// Reads the newest segment that names its member, up to any corruption. Keeps no entries.
pub(super) fn read_tail(disk: &dyn Disk, dir: &Path) -> Option<Log> {
    let names = disk.list(dir).ok()?;
    names.iter().rev().filter(|name| parse_name(name).is_some()).find_map(|name| {
        let bytes = read_file(disk, &dir.join(name), SEGMENT_BYTES_MAX, Bytes::new()).ok()?.ok()?;
        let mut segment = Segment { bytes, offset: 0, crc: 0, is_newest: false };
        let mut log = Log::default();
        while let Ok(Some(record)) = segment.next()
            && log.add(&record, Index(u64::MAX), &|_| false).is_ok()
        {}
        log.member.is_some().then_some(log)
    })
}

fn parse_name(name: &str) -> Option<SegmentName> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    let number = |text: &str| u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    Some((number(sequence)?, number(index)?))
}

enum AddError {
    /// This entry is missing from the log.
    Gap(Index),
    Corruption(LogCorruption),
}

impl From<LogCorruption> for AddError {
    fn from(corruption: LogCorruption) -> AddError {
        AddError::Corruption(corruption)
    }
}

impl Log {
    /// Returns the term and index of the last entry.
    pub fn end(&self) -> (Term, Index) {
        self.entries.last().map_or(self.before, |entry| (Term(entry.term), Index(entry.index)))
    }

    fn add(
        &mut self,
        record: &Record,
        snapshot: Index,
        is_needed: &dyn Fn(&Entry) -> bool,
    ) -> Result<(), AddError> {
        let data = record.data.clone();
        match record.kind {
            ENTRY => {
                let mut entry = Entry::decode(data).map_err(LogCorruption::Message)?;
                let at = entry.index.saturating_sub(snapshot.0).saturating_sub(1);
                let count = self.entries.len() as u64;
                if at > count {
                    return Err(AddError::Gap(Index(snapshot.0 + 1 + count)));
                }
                // An entry overwrites the existing entry at its index and all later ones.
                self.entries.truncate(at as usize);
                if entry.index <= snapshot.0 {
                    self.before = (Term(entry.term), Index(entry.index));
                } else {
                    // A slice would keep the whole segment in memory.
                    let data = if is_needed(&entry) { &entry.data[..] } else { &[] };
                    entry.data = Bytes::copy_from_slice(data);
                    self.entries.push(entry);
                }
            }
            METADATA => {
                let metadata = Metadata::decode(data).map_err(LogCorruption::Message)?;
                self.member = Some(MemberId(metadata.member));
                self.cluster = Some(ClusterId(metadata.cluster));
            }
            HARD_STATE => {
                let state = HardState::decode(data).map_err(LogCorruption::Message)?;
                (self.term, self.commit) = (Term(state.term), Index(state.commit));
            }
            SNAPSHOT => {
                let mark = SnapshotMark::decode(data).map_err(LogCorruption::Message)?;
                self.has_snapshot |= mark.index == snapshot.0;
                if (self.before.1.0..=snapshot.0).contains(&mark.index) {
                    self.before = (Term(mark.term), Index(mark.index));
                }
            }
            CRC => {}
            kind => return Err(LogCorruption::Kind(kind).into()),
        }
        Ok(())
    }
}

/// A segment that is being read.
struct Segment {
    bytes: Bytes,
    offset: usize,
    /// The checksum of everything before `offset`, in this segment and earlier ones.
    crc: u32,
    is_newest: bool,
}

impl Segment {
    /// Returns the next record, or `None` at the end of the segment or at a torn last record.
    fn next(&mut self) -> Result<Option<Record>, LogCorruption> {
        let rest = &self.bytes[self.offset..];
        let is_end = rest.iter().take(HEADER_BYTES).all(|&byte| byte == 0);
        if is_end && (rest.len() >= HEADER_BYTES || rest.is_empty()) {
            return Ok(None);
        }
        if let Some((record, end)) = record_at(&self.bytes, self.offset) {
            let crc = match record.kind {
                // The first segment read continues from an unknown checksum.
                CRC if self.crc != 0 && self.crc != record.crc => return Err(LogCorruption::Chain),
                CRC => record.crc,
                _ => crc32c::crc32c_append(self.crc, &record.data),
            };
            if crc == record.crc {
                (self.crc, self.offset) = (crc, end);
                return Ok(Some(record));
            }
        }
        if self.is_newest && self.is_torn() { Ok(None) } else { Err(LogCorruption::Record) }
    }

    /// Returns whether the invalid record at `offset` is the torn tail of the log.
    fn is_torn(&self) -> bool {
        let end = length_at(&self.bytes, self.offset)
            .and_then(|(length, padding)| self.offset.checked_add(HEADER_BYTES + length + padding));
        let is_truncated = end.is_none_or(|end| end > self.bytes.len());
        let end = end.unwrap_or(usize::MAX).min(self.bytes.len());
        let has_unwritten_sector = || {
            let mut from = self.offset + HEADER_BYTES;
            std::iter::from_fn(|| {
                let to = (from / SECTOR_BYTES + 1) * SECTOR_BYTES;
                let sector = self.bytes.get(from..to.min(end)).filter(|sector| !sector.is_empty());
                from = to;
                sector
            })
            .any(|sector| sector.iter().all(|&byte| byte == 0))
        };
        (is_truncated || has_unwritten_sector()) && !self.has_valid_record()
    }

    /// Returns whether there is a valid record at `offset` (with only its length corrupt) or after
    /// it. A record is valid if its checksum continues either the checksum at `offset` or that of
    /// the preceding record.
    fn has_valid_record(&self) -> bool {
        let continues = |crc, next: &Message<'_>| {
            !next.data.is_empty() && crc32c::crc32c_append(crc, next.data) == next.crc
        };
        // A corrupt padding length in the previous record can overshoot by up to 7 bytes.
        (self.offset.saturating_sub(7)..self.bytes.len()).any(|at| {
            let Some(found) = Message::parse(&self.bytes, at) else { return false };
            let padded = at + (found.end - at).next_multiple_of(8);
            continues(self.crc, &found)
                || [found.end, padded].into_iter().any(|end| {
                    Message::parse(&self.bytes, end).is_some_and(|next| continues(found.crc, &next))
                })
        })
    }
}

/// The message of a record, parsed without relying on its length field.
struct Message<'a> {
    crc: u32,
    data: &'a [u8],
    /// The offset after the message, without the padding.
    end: usize,
}

impl<'a> Message<'a> {
    /// Parses the record at `offset` if its message has the fields of a [`Record`] in the usual
    /// order.
    fn parse(bytes: &'a [u8], offset: usize) -> Option<Message<'a>> {
        let mut rest = bytes.get(offset + HEADER_BYTES..)?.strip_prefix(&[0x08])?;
        decode_varint(&mut rest).ok().filter(|kind| (1..=5).contains(kind))?;
        rest = rest.strip_prefix(&[0x10])?;
        let crc = u32::try_from(decode_varint(&mut rest).ok()?).ok()?;
        let mut data = &rest[..0];
        if let Some(mut field) = rest.strip_prefix(&[0x1a]) {
            let length = usize::try_from(decode_varint(&mut field).ok()?).ok()?;
            (data, rest) = field.split_at_checked(length)?;
        }
        Some(Message { crc, data, end: bytes.len() - rest.len() })
    }
}

/// Returns the lengths of the message and the padding of the record at `offset`.
fn length_at(bytes: &[u8], offset: usize) -> Option<(usize, usize)> {
    let head = bytes.get(offset..)?.first_chunk::<HEADER_BYTES>()?;
    let length = u64::from_le_bytes(*head) & (u64::MAX >> 8);
    let padding = if head[7] & 0x80 == 0 { 0 } else { usize::from(head[7] & 7) };
    Some((usize::try_from(length).ok()?, padding))
}

/// Returns the record at `offset` and the offset after it, or `None` if it is malformed. Does not
/// verify the checksum.
fn record_at(bytes: &Bytes, offset: usize) -> Option<(Record, usize)> {
    let (length, padding) = length_at(bytes, offset)?;
    let start = offset + HEADER_BYTES;
    let end = start.checked_add(length)?;
    if end > bytes.len() {
        return None;
    }
    // A file may end within the padding.
    let next = (end + padding).min(bytes.len());
    Some((Record::decode(bytes.slice(start..end)).ok()?, next))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::sim_disk::SimDisk;

    /// Returns the bytes of a segment with these records, and the checksum at its end.
    fn segment(mut crc: u32, records: &[(i64, Vec<u8>)]) -> (Vec<u8>, u32) {
        let mut bytes = Vec::new();
        for (kind, data) in [(CRC, Vec::new())].iter().chain(records) {
            crc = crc32c::crc32c_append(crc, data);
            let record = Record { kind: *kind, crc, data: data.clone().into() }.encode_to_vec();
            let padding = (8 - record.len() % 8) % 8;
            let mark = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
            bytes.extend((record.len() as u64 | mark).to_le_bytes());
            bytes.extend(&record);
            bytes.resize(bytes.len() + padding, 0);
        }
        (bytes, crc)
    }

    fn entry(index: u64, data: &str) -> (i64, Vec<u8>) {
        let data = Bytes::copy_from_slice(data.as_bytes());
        (ENTRY, Entry { kind: 0, term: 1, index, data }.encode_to_vec())
    }

    fn metadata() -> (i64, Vec<u8>) {
        (METADATA, Metadata { member: 7, cluster: 8 }.encode_to_vec())
    }

    /// Reads a log of these segments and returns its entries as text.
    fn read_entries(segments: &[(&str, &[u8])], snapshot: u64) -> Result<String, EtcdDirError> {
        let disk = SimDisk::new();
        for (name, bytes) in segments {
            disk.put(&Path::new("/wal").join(format!("{name}.wal")), bytes);
        }
        let log = read(&disk, Path::new("/wal"), Index(snapshot), &|_| true)?;
        let texts = log
            .entries
            .iter()
            .map(|entry| format!("{}={}", entry.index, String::from_utf8_lossy(&entry.data)));
        Ok(texts.collect::<Vec<_>>().join(" "))
    }

    const FIRST: &str = "0000000000000000-0000000000000000";
    const SECOND: &str = "0000000000000001-0000000000000003";

    #[test]
    fn later_entries_replace_earlier_ones() {
        let records = [metadata(), entry(1, "a"), entry(2, "b"), entry(3, "c"), entry(2, "d")];
        let (mut bytes, _) = segment(0, &records);
        bytes.resize(4096, 0); // preallocated
        let read = |snapshot| read_entries(&[(FIRST, &bytes)], snapshot).unwrap();
        assert_eq!([read(0), read(1)], ["1=a 2=d", "2=d"]);
    }

    #[test]
    fn an_index_that_would_overflow_is_rejected() {
        let (bytes, _) = segment(0, &[metadata(), entry(1, "a")]);
        for snapshot in [INDEX_MAX + 1, u64::MAX] {
            let read = read_entries(&[(FIRST, &bytes)], snapshot);
            assert!(matches!(read, Err(EtcdDirError::Gap { .. })), "{read:?}");
        }
    }

    #[test]
    fn segments_must_continue_each_other() {
        let (first, crc) = segment(0, &[metadata(), entry(1, "a"), entry(2, "b")]);
        let (second, _) = segment(crc, &[metadata(), entry(3, "c")]);
        let read =
            |one: &[u8], snapshot| read_entries(&[(FIRST, one), (SECOND, &second)], snapshot);
        assert_eq!(read(&first, 0).unwrap(), "1=a 2=b 3=c");
        assert_eq!(read(&first[..16], 3).unwrap(), "", "the first segment is not needed");
        let cut = segment(0, &[metadata(), entry(1, "a")]).0;
        let error = read(&cut, 0).unwrap_err().to_string();
        assert!(error.ends_with("segment does not continue the previous one"), "{error}");
        let third = "0000000000000002-0000000000000003";
        let error = read_entries(&[(FIRST, &first), (third, &second)], 0).unwrap_err().to_string();
        assert!(error.contains("0000000000000001-….wal is missing"), "{error}");
        let error = read_entries(&[(SECOND, &second)], 1).unwrap_err().to_string();
        assert!(error.contains("no entry 2"), "{error}");
    }

    #[test]
    fn torn_tail_is_ignored_and_corruption_is_reported() {
        let long = "x".repeat(1500);
        let records = [metadata(), entry(1, "a"), entry(2, &long), entry(3, "c")];
        let (bytes, _) = segment(0, &records);
        let ends: Vec<usize> = (1..=4).map(|count| segment(0, &records[..count]).0.len()).collect();
        let expected = |len: usize| {
            let whole = ends.iter().filter(|&&end| end <= len).count().saturating_sub(1);
            ["", "1=a", &format!("1=a 2={long}"), &format!("1=a 2={long} 3=c")][whole].to_owned()
        };
        for len in 0..=bytes.len() {
            // Test both a copy that ends inside a record and a preallocated file whose remainder
            // was never written. Up to seven bytes may be padding.
            let found = read_entries(&[(FIRST, &bytes[..len])], 0).unwrap();
            assert!(found == expected(len) || found == expected(len + 7), "{len}: {found}");
            let written = len / 512 * 512;
            let mut unwritten = bytes[..written].to_vec();
            unwritten.resize(8192, 0);
            let found = read_entries(&[(FIRST, &unwritten)], 0).unwrap();
            assert!(
                found == expected(written) || found == expected(written + 7),
                "{written}: {found}"
            );
        }
        for at in 0..bytes.len() {
            for flip in [1, 0x80] {
                let mut corrupt = bytes.clone();
                corrupt[at] ^= flip;
                match read_entries(&[(FIRST, &corrupt)], 0) {
                    Ok(found) => assert!(
                        found == expected(bytes.len()) || at >= ends[2],
                        "byte {at} ^ {flip}: {found}"
                    ),
                    Err(EtcdDirError::Log { .. } | EtcdDirError::Gap { .. }) => {}
                    Err(error) => panic!("byte {at} ^ {flip}: {error}"),
                }
            }
        }
    }
}
