//! The MessagePack subset of the peer protocol: integers, booleans, nil, binary and arrays.
//!
//! `rmp` encodes and decodes the values. This layer adds what untrusted input requires: the reader
//! never recurses, and it checks every length against the remaining input before the caller
//! allocates.

use std::fmt::Debug;

use bytes::Bytes;
use rmp::{
    Marker,
    decode::{self, NumValueReadError},
    encode,
};

/// An error in decoding a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MsgpackError {
    /// The input ends in the middle of a value.
    #[error("unexpected end of input")]
    Truncated,
    /// The input continues after the last value.
    #[error("{left} trailing bytes after the last value")]
    Trailing {
        /// The number of trailing bytes.
        left: usize,
    },
    /// The value has the wrong type.
    #[error("expected {expected}, found marker {found:#04x}")]
    Type {
        /// The name of the expected value.
        expected: &'static str,
        /// The first byte of the value, which determines its type.
        found: u8,
    },
    /// A number is out of range.
    #[error("{what} is out of range")]
    Range {
        /// The name of the value.
        what: &'static str,
    },
    /// An array has more elements than the limit allows or the remaining input can hold.
    #[error("too many {what}: {found} exceeds the limit of {max}")]
    Count {
        /// The name of the elements.
        what: &'static str,
        /// The number of elements.
        found: usize,
        max: usize,
    },
    /// A record has the wrong number of fields.
    #[error("{what} has {found} fields, expected {expected}")]
    Fields {
        /// The name of the record.
        what: &'static str,
        /// The number of fields.
        found: usize,
        /// The expected number of fields.
        expected: usize,
    },
}

/// Unwraps the result of an `rmp` encoder that wrote to a `Vec`.
#[inline]
fn infallible<T>(result: Result<T, impl Debug>) {
    result.expect("writing to a Vec cannot fail");
}

/// Appends an unsigned integer in its shortest form.
#[inline]
pub fn put_uint(out: &mut Vec<u8>, value: u64) {
    infallible(encode::write_uint(out, value));
}

/// Appends a signed integer. Negative values always take 64 bits, as in every released version.
#[inline]
pub fn put_int(out: &mut Vec<u8>, value: i64) {
    match u64::try_from(value) {
        Ok(value) => put_uint(out, value),
        Err(_) => infallible(encode::write_i64(out, value)),
    }
}

/// Appends a boolean.
#[inline]
pub fn put_bool(out: &mut Vec<u8>, value: bool) {
    infallible(encode::write_bool(out, value));
}

#[inline]
pub fn put_nil(out: &mut Vec<u8>) {
    infallible(encode::write_nil(out));
}

/// Appends a binary value.
#[inline]
pub fn put_bin(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = u32::try_from(bytes.len()).expect("proposals are smaller than 4 GiB");
    infallible(encode::write_bin_len(out, len));
    out.extend_from_slice(bytes);
}

/// Appends an array header. The caller then appends the elements.
#[inline]
pub fn put_array(out: &mut Vec<u8>, len: usize) {
    let len = u32::try_from(len).expect("a batch has fewer than 2^32 elements");
    infallible(encode::write_array_len(out, len));
}

/// Appends the header of an array whose length is not yet known. The caller passes the returned
/// position to [`end_array`].
#[inline]
pub fn begin_array(out: &mut Vec<u8>) -> usize {
    out.extend_from_slice(&[Marker::Array32.to_u8(), 0, 0, 0, 0]);
    out.len()
}

/// Fills in the length of the array whose header ends at `start`.
#[inline]
pub fn end_array(out: &mut [u8], start: usize, len: u32) {
    out[start - 4..start].copy_from_slice(&len.to_be_bytes());
}

/// Reads consecutive values from a buffer. In each method, `what` names the value in errors.
pub struct MsgpackReader {
    bytes: Bytes,
    position: usize,
}

impl MsgpackReader {
    pub fn new(bytes: Bytes) -> MsgpackReader {
        MsgpackReader { bytes, position: 0 }
    }

    /// Returns the number of unread bytes.
    pub fn left(&self) -> usize {
        self.bytes.len() - self.position
    }

    /// Fails if there are unread bytes.
    pub fn end(&self) -> Result<(), MsgpackError> {
        match self.left() {
            0 => Ok(()),
            left => Err(MsgpackError::Trailing { left }),
        }
    }

    /// Returns the marker of the next value without consuming it.
    #[inline]
    fn peek(&self) -> Option<Marker> {
        self.bytes.get(self.position).copied().map(Marker::from_u8)
    }

    /// Runs an `rmp` decoder on the unread bytes and advances past what it consumed.
    #[inline]
    fn read<T, E: Into<NumValueReadError>>(
        &mut self,
        what: &'static str,
        decoder: impl FnOnce(&mut &[u8]) -> Result<T, E>,
    ) -> Result<T, MsgpackError> {
        let mut rest = &self.bytes[self.position..];
        let value = decoder(&mut rest).map_err(|error| match error.into() {
            NumValueReadError::InvalidMarkerRead(_) | NumValueReadError::InvalidDataRead(_) => {
                MsgpackError::Truncated
            }
            NumValueReadError::TypeMismatch(marker) => {
                MsgpackError::Type { expected: what, found: marker.to_u8() }
            }
            NumValueReadError::OutOfRange => MsgpackError::Range { what },
        })?;
        self.position = self.bytes.len() - rest.len();
        Ok(value)
    }

    /// Reads an unsigned integer of any width. Signed encodings are rejected.
    pub fn uint(&mut self, what: &'static str) -> Result<u64, MsgpackError> {
        use Marker::{FixNeg, I8, I16, I32, I64};
        if let Some(signed @ (FixNeg(_) | I8 | I16 | I32 | I64)) = self.peek() {
            return Err(MsgpackError::Type { expected: what, found: signed.to_u8() });
        }
        self.read(what, |rest| decode::read_int(rest))
    }

    /// Reads a signed integer of any width.
    pub fn int(&mut self, what: &'static str) -> Result<i64, MsgpackError> {
        self.read(what, |rest| decode::read_int(rest))
    }

    /// Reads an unsigned integer that fits in 8 bits.
    pub fn small(&mut self, what: &'static str) -> Result<u8, MsgpackError> {
        u8::try_from(self.uint(what)?).map_err(|_| MsgpackError::Range { what })
    }

    pub fn boolean(&mut self, what: &'static str) -> Result<bool, MsgpackError> {
        self.read(what, |rest| decode::read_bool(rest))
    }

    /// Consumes the next value if it is nil, and returns whether it was.
    pub fn nil(&mut self) -> bool {
        let is_nil = self.peek() == Some(Marker::Null);
        self.position += usize::from(is_nil);
        is_nil
    }

    /// Reads a binary value. The result shares the reader's buffer; nothing is copied.
    pub fn bin(&mut self, what: &'static str) -> Result<Bytes, MsgpackError> {
        let len = self.read(what, |rest| decode::read_bin_len(rest))? as usize;
        if len > self.left() {
            return Err(MsgpackError::Truncated);
        }
        let start = self.position;
        self.position += len;
        Ok(if len == 0 { Bytes::new() } else { self.bytes.slice(start..self.position) })
    }

    /// Reads an array header and returns the length, unchecked.
    fn array(&mut self, what: &'static str) -> Result<usize, MsgpackError> {
        Ok(self.read(what, |rest| decode::read_array_len(rest))? as usize)
    }

    /// Reads an array header and returns a length that is safe to allocate for. Fails if the length
    /// exceeds `max`, or if the remaining input cannot hold that many elements of `bytes_min`
    /// bytes.
    pub fn count(
        &mut self,
        what: &'static str,
        bytes_min: usize,
        max: usize,
    ) -> Result<usize, MsgpackError> {
        let found = self.array(what)?;
        let max = max.min(self.left() / bytes_min);
        if found > max { Err(MsgpackError::Count { what, found, max }) } else { Ok(found) }
    }

    /// Reads a record header. Fails unless the record has `expected` fields.
    pub fn record(&mut self, what: &'static str, expected: usize) -> Result<(), MsgpackError> {
        let found = self.array(what)?;
        if found == expected { Ok(()) } else { Err(MsgpackError::Fields { what, found, expected }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(bytes: &[u8]) -> MsgpackReader {
        MsgpackReader::new(Bytes::copy_from_slice(bytes))
    }

    fn encoded<T>(put: impl Fn(&mut Vec<u8>, T), value: T) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, value);
        out
    }

    #[test]
    fn encodings_match_the_released_bytes() {
        let bin_header = |len: usize| {
            let out = encoded(put_bin, &vec![0; len][..]);
            out[..out.len() - len].to_vec()
        };
        for (found, expected) in [
            (encoded(put_uint, 0x7f), &b"\x7f"[..]),
            (encoded(put_uint, 0x80), b"\xcc\x80"),
            (encoded(put_uint, 0x100), b"\xcd\x01\0"),
            (encoded(put_uint, 0x1_0000), b"\xce\0\x01\0\0"),
            (encoded(put_uint, 1 << 32), b"\xcf\0\0\0\x01\0\0\0\0"),
            (encoded(put_int, 0xff), b"\xcc\xff"),
            (encoded(put_int, -1), b"\xd3\xff\xff\xff\xff\xff\xff\xff\xff"),
            (encoded(put_array, 0xf), b"\x9f"),
            (encoded(put_array, 0x10), b"\xdc\0\x10"),
            (encoded(put_array, 0xffff), b"\xdc\xff\xff"),
            (encoded(put_array, 0x1_0000), b"\xdd\0\x01\0\0"),
            (bin_header(0xff), b"\xc4\xff"),
            (bin_header(0x100), b"\xc5\x01\0"),
            (bin_header(0xffff), b"\xc5\xff\xff"),
            (bin_header(0x1_0000), b"\xc6\0\x01\0\0"),
        ] {
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn integers_of_every_width_are_decoded() {
        let edges = [0, 0x7f, 0x80, 0xff, 0x100, 0xffff, 0x1_0000, 0xffff_ffff, 1 << 32, u64::MAX];
        for value in edges {
            assert_eq!(reader(&encoded(put_uint, value)).uint("n"), Ok(value));
            let widest = [&[0xcf][..], &value.to_be_bytes()].concat();
            assert_eq!(reader(&widest).uint("n"), Ok(value));
        }
        for value in [0, 1, -1, -32, -33, -129, -40_000, i64::MIN, i64::MAX] {
            assert_eq!(reader(&encoded(put_int, value)).int("n"), Ok(value));
            assert_eq!(reader(&rmp_serde::to_vec(&value).unwrap()).int("n"), Ok(value));
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for found in [0xff, 0xd0, 0xc0, 0xa1] {
            let expected = MsgpackError::Type { expected: "n", found };
            assert_eq!(reader(&[found, 1]).uint("n"), Err(expected));
        }
        let out_of_range = MsgpackError::Range { what: "n" };
        assert_eq!(reader(&encoded(put_uint, u64::MAX)).int("n"), Err(out_of_range));
        assert_eq!(reader(&encoded(put_uint, 256)).small("n"), Err(out_of_range));
        assert_eq!(reader(b"").uint("n"), Err(MsgpackError::Truncated));
        assert_eq!(reader(b"\xcd\x01").uint("n"), Err(MsgpackError::Truncated));
        assert_eq!(reader(b"\xc6\xff\xff\xff\xff").bin("n"), Err(MsgpackError::Truncated));
    }

    #[test]
    fn binary_values_are_decoded_without_copying() {
        for len in [0, 1, 0xff, 0x100, 0xffff, 0x1_0000] {
            let bytes = Bytes::from(encoded(put_bin, &vec![7; len][..]));
            let read = MsgpackReader::new(bytes.clone()).bin("data").unwrap();
            assert_eq!(read, vec![7; len]);
            let end = bytes.as_ptr_range().end;
            assert!(len == 0 || read.as_ptr_range().end == end, "{len} bytes were copied");
        }
    }

    #[test]
    fn array_lengths_beyond_the_input_are_rejected() {
        let mut out = encoded(put_array, 70_000);
        out.extend(vec![0; 69_999]);
        let count = |max| reader(&out).count("items", 1, max);
        let rejected = |max| Err(MsgpackError::Count { what: "items", found: 70_000, max });
        assert_eq!(count(usize::MAX), rejected(69_999));
        assert_eq!(count(10), rejected(10));
        out.push(0);
        assert_eq!(reader(&out).count("items", 1, 70_000), Ok(70_000));
    }
}
