//! A fast reader for the few MessagePack layouts that a member decodes hundreds of thousands of
//! times at startup.
//!
//! Serde handles any layout but is several times slower. Each method returns `None` on unexpected
//! input, and the caller then decodes from the beginning with serde. Only `literal` preserves the
//! reader's position on failure.
//!
//! It saves CPU time in the restart of the `large` workload of the `vs_etcd` benchmark, which
//! replays the WAL.

/// Reads MessagePack values sequentially from a slice.
#[derive(Clone, Copy)]
pub(crate) struct FastMsgpackReader<'a>(&'a [u8]);

impl<'a> FastMsgpackReader<'a> {
    /// Returns a reader at the start of `bytes`.
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        FastMsgpackReader(bytes)
    }

    /// Returns whether all input has been consumed.
    pub(crate) fn is_at_end(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the bytes that have not been read.
    pub(crate) fn rest(self) -> &'a [u8] {
        self.0
    }

    /// Reads exactly these bytes.
    #[inline]
    pub(crate) fn literal(&mut self, bytes: &[u8]) -> Option<()> {
        self.0 = self.0.strip_prefix(bytes)?;
        Some(())
    }

    /// Skips a nil. Returns false without advancing if the next value is not nil.
    #[inline]
    pub(crate) fn nil(&mut self) -> bool {
        self.literal(&[0xc0]).is_some()
    }

    /// Reads the header of an array with fewer than 16 elements and returns its length.
    #[inline]
    pub(crate) fn array(&mut self) -> Option<usize> {
        let (&marker, rest) = self.0.split_first()?;
        self.0 = rest;
        (marker & 0xf0 == 0x90).then_some(usize::from(marker & 0x0f))
    }

    /// Reads the header of an array of any length. Fails if the remaining bytes cannot hold it.
    #[inline]
    pub(crate) fn long_array(&mut self) -> Option<usize> {
        let len = rmp::decode::read_array_len(&mut self.0).ok()? as usize;
        (len <= self.0.len()).then_some(len)
    }

    /// Reads a boolean.
    #[inline]
    pub(crate) fn bool(&mut self) -> Option<bool> {
        let (&marker, rest) = self.0.split_first()?;
        self.0 = rest;
        matches!(marker, 0xc2 | 0xc3).then_some(marker == 0xc3)
    }

    /// Reads a non-negative integer.
    #[inline]
    pub(crate) fn unsigned(&mut self) -> Option<u64> {
        let (&marker, rest) = self.0.split_first()?;
        self.0 = rest;
        match marker {
            0..=0x7f => Some(marker.into()),
            0xcc => self.bytes().map(|[byte]: [u8; 1]| byte.into()),
            0xcd => self.bytes().map(|bytes| u16::from_be_bytes(bytes).into()),
            0xce => self.bytes().map(|bytes| u32::from_be_bytes(bytes).into()),
            0xcf => self.bytes().map(u64::from_be_bytes),
            _ => None,
        }
    }

    /// Reads a text of less than 256 bytes.
    #[inline]
    pub(crate) fn str(&mut self) -> Option<&'a str> {
        let len = match self.bytes()? {
            [marker @ 0xa0..=0xbf] => marker & 0x1f,
            [0xd9] => self.bytes().map(|[len]| len)?,
            _ => return None,
        };
        str::from_utf8(self.0.split_off(..usize::from(len))?).ok()
    }

    /// Reads a byte string.
    #[inline]
    pub(crate) fn bin(&mut self) -> Option<&'a [u8]> {
        let (&marker, rest) = self.0.split_first()?;
        self.0 = rest;
        let len = match marker {
            0xc4 => self.bytes().map(|[byte]: [u8; 1]| u32::from(byte)),
            0xc5 => self.bytes().map(|bytes| u16::from_be_bytes(bytes).into()),
            0xc6 => self.bytes().map(u32::from_be_bytes),
            _ => None,
        }?;
        let (bytes, rest) = self.0.split_at_checked(len as usize)?;
        self.0 = rest;
        Some(bytes)
    }

    #[inline]
    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }
}
