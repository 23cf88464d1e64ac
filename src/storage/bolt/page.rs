//! The page encoding. All numbers are little-endian.
//!
//! A page starts with a header. Contents that do not fit continue in the overflow pages that follow
//! it. Pages 0 and 1 are meta pages; the one with the higher transaction ID is current. All other
//! pages in use are branch or leaf pages.

/// The page size for writing. The reader supports other sizes too.
pub(super) const PAGE_BYTES: usize = 4096;
/// The size of a page header.
pub(super) const HEADER_BYTES: usize = 16;
/// The size of the element that describes one key of a branch or leaf. All elements come first,
/// followed by the key data.
pub(super) const ELEMENT_BYTES: usize = 16;
/// The size of the metadata that follows the header of a meta page.
pub(super) const META_BYTES: usize = 64;

/// Page types.
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
const META: u16 = 4;
/// The flag that marks a leaf item as a bucket.
pub(super) const BUCKET: u32 = 1;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
/// The freelist page number that means "no freelist". bbolt then rebuilds the freelist by scanning.
const NO_FREELIST: u64 = u64::MAX;

/// The header of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageHeader {
    /// The page number.
    pub page: u64,
    /// The page type.
    pub kind: u16,
    /// The number of keys.
    pub count: u16,
    /// The number of overflow pages that follow this page.
    pub overflow: u32,
}

impl PageHeader {
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&self.page.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.kind.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.count.to_le_bytes());
        bytes[12..].copy_from_slice(&self.overflow.to_le_bytes());
        bytes
    }

    /// Decodes a page header. Returns `None` if `bytes` is too short.
    pub fn decode(bytes: &[u8]) -> Option<PageHeader> {
        let [low, high] = [u16_at(bytes, 8)?, u16_at(bytes, 10)?];
        let overflow = u32_at(bytes, 12)?;
        Some(PageHeader { page: u64_at(bytes, 0)?, kind: low, count: high, overflow })
    }
}

/// The metadata of a database, including the location of its root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    /// The page size in bytes.
    pub page_bytes: u32,
    /// The root page of the bucket tree.
    pub root: u64,
    /// The number of pages in the file.
    pub pages: u64,
    /// The ID of the last transaction that wrote to the file.
    pub transaction: u64,
}

impl Meta {
    /// Encodes the start of meta page `number`; the rest of the page is zero.
    pub fn encode(self, number: u64) -> Vec<u8> {
        let mut bytes =
            PageHeader { page: number, kind: META, count: 0, overflow: 0 }.encode().to_vec();
        for number in [MAGIC, VERSION, self.page_bytes, 0] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.root, 0, NO_FREELIST, self.pages, self.transaction] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        let sum = checksum(&bytes[HEADER_BYTES..]);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Decodes the metadata that follows a page header. Returns `None` if the checksum or format is
    /// wrong.
    pub fn decode(bytes: &[u8]) -> Option<Meta> {
        let summed = bytes.get(..META_BYTES - 8)?;
        let is_known = u32_at(bytes, 0)? == MAGIC && u32_at(bytes, 4)? == VERSION;
        let is_intact = u64_at(bytes, META_BYTES - 8)? == checksum(summed);
        (is_known && is_intact).then_some(Meta {
            page_bytes: u32_at(bytes, 8)?,
            root: u64_at(bytes, 16)?,
            pages: u64_at(bytes, 40)?,
            transaction: u64_at(bytes, 48)?,
        })
    }
}

/// Computes the 64-bit FNV-1a hash.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, &byte| {
        (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    array_at(bytes, at).map(u16::from_le_bytes)
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    array_at(bytes, at).map(u32::from_le_bytes)
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    array_at(bytes, at).map(u64::from_le_bytes)
}
