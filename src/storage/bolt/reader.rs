//! Reads a database file, which may be corrupt or malicious.
//!
//! A tree walk never visits more pages than the file has, so a cycle of page references results in
//! an error. Only one page and its overflow pages are in memory at a time.

use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::page::{
    BRANCH, BUCKET, ELEMENT_BYTES, HEADER_BYTES, LEAF, META_BYTES, Meta, PageHeader, u32_at, u64_at,
};
use crate::storage::disk::{Disk, DiskError, DiskFile};

/// Bounds on the page size.
const PAGE_BYTES_MIN: u64 = 512;
const PAGE_BYTES_MAX: u64 = 1 << 20;
/// The maximum tree depth. Even with only two children per branch, no file can reach it.
const DEPTH_MAX: u32 = 64;
/// The maximum size of a page including its overflow pages. Exceeds the largest value that etcd
/// accepts.
const RUN_BYTES_MAX: u64 = 1 << 30;
/// The length of the SHA-256 that `etcdctl snapshot save` appends to the file.
const CHECKSUM_BYTES: u64 = 32;
const SECTOR: u64 = 512;
/// The page buffer grows in steps of this size as the file is read, so a bogus length cannot
/// exhaust memory.
const STEP_BYTES: usize = 1 << 20;

/// An error reading a database. The caller adds the file name.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// A disk operation failed. The file may be intact.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file is corrupt or not a database.
    #[error("page {page}: {corruption}")]
    Corrupt {
        /// The page number.
        page: u64,
        /// The kind of corruption.
        corruption: PageCorruption,
    },
}

/// The kind of corruption in a page or in the whole file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageCorruption {
    /// Neither meta page is valid.
    #[error("not an etcd database, or its meta pages are corrupt")]
    NoMeta,
    /// The file is shorter than its meta page says.
    #[error("file is truncated: expected {pages} pages of {page_bytes} bytes")]
    Truncated {
        /// The number of pages according to the meta page.
        pages: u64,
        /// The page size in bytes.
        page_bytes: u64,
    },
    /// The file length is not a multiple of the page size.
    #[error(
        "size of {0} bytes is not a multiple of the page size: the file is truncated or not an \
         etcd database"
    )]
    Length(u64),
    /// The checksum at the end of the file does not match.
    #[error("expected sha256 does not match the contents: the file is corrupt")]
    Checksum,
    /// A reference points to a page that does not exist.
    #[error("page does not exist")]
    Missing,
    /// The page header has the wrong page number.
    #[error("header has the wrong page number {0}")]
    Number(u64),
    /// The page is neither a branch nor a leaf.
    #[error("expected a branch or leaf page, found type {0}")]
    Kind(u16),
    /// The overflow pages extend past the end of the file.
    #[error("invalid overflow count {0}")]
    Overflow(u32),
    /// An item's key or value lies outside the page.
    #[error("item {0} extends beyond the page")]
    OutOfBounds(usize),
    /// The keys are not in ascending order.
    #[error("item {0} is out of order")]
    Order(usize),
    /// An item in the bucket tree is not a bucket.
    #[error("item {0} is not a bucket")]
    NoBucket(usize),
    /// The pages of a tree form a cycle.
    #[error("tree references a page twice or is too deep")]
    Cycle,
}

/// An open database file.
pub struct Database {
    file: Box<dyn DiskFile>,
    meta: Meta,
}

/// An item of a bucket, and the page that holds it.
#[derive(Clone, Copy, Debug)]
pub struct Item<'a> {
    /// The page number.
    pub page: u64,
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
}

/// A page, including its overflow pages.
struct Page<'a> {
    number: u64,
    header: PageHeader,
    bytes: &'a [u8],
}

/// The root of a bucket.
enum Root {
    Page(u64),
    /// A small bucket, stored inline as a value in the page with this number.
    Inline(u64, Vec<u8>),
}

impl Database {
    /// Opens a database. Verifies the trailing checksum if the file length indicates that there is
    /// one.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Database, BoltError> {
        let file = disk.open_read_only(path)?;
        let mut len = file.len()?;
        match len % SECTOR {
            0 => {}
            CHECKSUM_BYTES => {
                len -= CHECKSUM_BYTES;
                verify_checksum(&*file, len)?;
            }
            _ => return Err(corrupt(0, PageCorruption::Length(len))),
        }
        let meta = find_meta(&*file, len)?.ok_or(corrupt(0, PageCorruption::NoMeta))?;
        let (pages, page_bytes) = (meta.pages, u64::from(meta.page_bytes));
        if pages > len / page_bytes {
            return Err(corrupt(0, PageCorruption::Truncated { pages, page_bytes }));
        }
        Ok(Database { file, meta })
    }

    /// Returns whether the file length indicates that a checksum follows the last page.
    pub fn has_checksum(disk: &dyn Disk, path: &Path) -> Result<bool, BoltError> {
        Ok(disk.open_read_only(path)?.len()? % SECTOR == CHECKSUM_BYTES)
    }

    /// Returns the ID of the last transaction that wrote to the file. It is 1 if the file has not
    /// been modified since [`super::write`] created it.
    pub fn transaction(&self) -> u64 {
        self.meta.transaction
    }

    /// Returns the total size of all pages in bytes, excluding any trailing checksum.
    pub fn size(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    /// Returns the names of all buckets, in order.
    pub fn buckets(&self) -> Result<Vec<String>, BoltError> {
        let mut names = Vec::new();
        self.walk(self.meta.root, |page| {
            page.items(&mut Vec::new(), |_, _, item| {
                names.push(String::from_utf8_lossy(item.key).into_owned());
                Ok::<_, BoltError>(())
            })
        })?;
        Ok(names)
    }

    /// Calls `visit` with each item of a bucket, in order. Returns false if there is no such
    /// bucket.
    pub fn visit<E: From<BoltError>>(
        &self,
        bucket: &str,
        mut visit: impl FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<bool, E> {
        let mut found = None;
        self.walk(self.meta.root, |page| {
            page.items(&mut Vec::new(), |number, flags, item| {
                if item.key == bucket.as_bytes() {
                    found = Some(
                        root(flags, item)
                            .ok_or(corrupt(page.number, PageCorruption::NoBucket(number)))?,
                    );
                }
                Ok::<_, BoltError>(())
            })
        })?;
        let mut last_key = Vec::new();
        match found {
            None => return Ok(false),
            Some(Root::Page(root)) => {
                self.walk(root, |page| page.items(&mut last_key, |_, _, item| visit(item)))?;
            }
            Some(Root::Inline(number, bytes)) => {
                let header = PageHeader::decode(&bytes)
                    .ok_or(corrupt(number, PageCorruption::OutOfBounds(0)))?;
                let page = Page { number, header, bytes: &bytes };
                page.items(&mut last_key, |_, _, item| visit(item))?;
            }
        }
        Ok(true)
    }

    /// Calls `visit` with each leaf of the tree at `root`, in key order.
    fn walk<E: From<BoltError>>(
        &self,
        root: u64,
        mut visit: impl FnMut(&Page<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut stack = vec![(root, 1)];
        let mut pages_left = self.meta.pages;
        let mut buffer = Vec::new();
        while let Some((number, depth)) = stack.pop() {
            let page = self.read(number, &mut buffer)?;
            let cycle = corrupt(number, PageCorruption::Cycle);
            pages_left = match pages_left.checked_sub(1 + u64::from(page.header.overflow)) {
                Some(pages_left) if depth <= DEPTH_MAX => pages_left,
                _ => return Err(cycle.into()),
            };
            match page.header.kind {
                LEAF => visit(&page)?,
                BRANCH => {
                    for at in (0..usize::from(page.header.count)).rev() {
                        let child = u64_at(page.bytes, HEADER_BYTES + at * ELEMENT_BYTES + 8);
                        let child =
                            child.ok_or(corrupt(number, PageCorruption::OutOfBounds(at)))?;
                        stack.push((child, depth + 1));
                    }
                }
                kind => return Err(corrupt(number, PageCorruption::Kind(kind)).into()),
            }
        }
        Ok(())
    }

    /// Reads a page and its overflow pages.
    fn read<'a>(&self, number: u64, buffer: &'a mut Vec<u8>) -> Result<Page<'a>, BoltError> {
        let page_bytes = u64::from(self.meta.page_bytes);
        if !(2..self.meta.pages).contains(&number) {
            return Err(corrupt(number, PageCorruption::Missing));
        }
        let at = number * page_bytes; // cannot overflow: the page is within the file
        buffer.clear();
        self.append(buffer, at, STEP_BYTES.min(page_bytes as usize))?;
        let header = PageHeader::decode(buffer).ok_or(corrupt(number, PageCorruption::Missing))?;
        if header.page != number {
            return Err(corrupt(number, PageCorruption::Number(header.page)));
        }
        let len = (u64::from(header.overflow) + 1) * page_bytes;
        if u64::from(header.overflow) >= self.meta.pages - number || len > RUN_BYTES_MAX {
            return Err(corrupt(number, PageCorruption::Overflow(header.overflow)));
        }
        while (buffer.len() as u64) < len {
            let step = STEP_BYTES.min(len as usize - buffer.len());
            if self.append(buffer, at + buffer.len() as u64, step)? < step {
                return Err(corrupt(number, PageCorruption::Missing)); // truncated while being read
            }
        }
        Ok(Page { number, header, bytes: buffer })
    }

    /// Appends up to `len` bytes from offset `at` to `buffer`. Returns the number of bytes read.
    fn append(&self, buffer: &mut Vec<u8>, at: u64, len: usize) -> Result<usize, BoltError> {
        let start = buffer.len();
        buffer.resize(start + len, 0);
        let read = self.file.read_at(&mut buffer[start..], at)?;
        buffer.truncate(start + read);
        Ok(read)
    }
}

impl Page<'_> {
    /// Calls `visit` with the index, flags and contents of each item of a leaf. `last_key` is the
    /// key that precedes the first item.
    fn items<E: From<BoltError>>(
        &self,
        last_key: &mut Vec<u8>,
        mut visit: impl FnMut(usize, u32, Item<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for at in 0..usize::from(self.header.count) {
            let (flags, key, value) =
                self.item(at).ok_or(corrupt(self.number, PageCorruption::OutOfBounds(at)))?;
            if key <= &last_key[..] {
                return Err(corrupt(self.number, PageCorruption::Order(at)).into());
            }
            last_key.clear();
            last_key.extend_from_slice(key);
            visit(at, flags, Item { page: self.number, key, value })?;
        }
        Ok(())
    }

    fn item(&self, at: usize) -> Option<(u32, &[u8], &[u8])> {
        let element = HEADER_BYTES + at * ELEMENT_BYTES;
        let number = |at| u32_at(self.bytes, element + at).map(|number| number as usize);
        let (position, key, value) = (element.checked_add(number(4)?)?, number(8)?, number(12)?);
        let (key, rest) = self.bytes.get(position..)?.split_at_checked(key)?;
        Some((u32_at(self.bytes, element)?, key, rest.get(..value)?))
    }
}

/// Returns the root of the bucket that an item in the bucket tree describes, or `None` if the item
/// is not a bucket.
fn root(flags: u32, item: Item<'_>) -> Option<Root> {
    /// The size of the root page number plus the sequence counter.
    const BUCKET_HEADER_BYTES: usize = 16;
    if flags & BUCKET == 0 {
        return None;
    }
    Some(match u64_at(item.value, 0)? {
        0 => Root::Inline(item.page, item.value.get(BUCKET_HEADER_BYTES..)?.to_vec()),
        page => Root::Page(page),
    })
}

/// Returns the valid metadata with the higher transaction ID. The offset of the second meta page
/// depends on the page size, so every possible size is tried.
fn find_meta(file: &dyn DiskFile, len: u64) -> Result<Option<Meta>, BoltError> {
    let mut found: Option<Meta> = None;
    let sizes = std::iter::successors(Some(PAGE_BYTES_MIN), |size| Some(size * 2));
    let positions = sizes.take_while(|&size| size <= PAGE_BYTES_MAX);
    for at in [0].into_iter().chain(positions) {
        let mut bytes = [0; HEADER_BYTES + META_BYTES];
        let read = if at < len { file.read_at(&mut bytes, at)? } else { 0 };
        let meta = bytes[..read].get(HEADER_BYTES..).and_then(Meta::decode);
        let is_at_its_position = |meta: &Meta| {
            let page_bytes = u64::from(meta.page_bytes);
            let is_size = page_bytes.is_power_of_two()
                && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes);
            is_size && (at == 0 || at == page_bytes)
        };
        if let Some(meta) = meta.filter(is_at_its_position)
            && found.is_none_or(|found| found.transaction < meta.transaction)
        {
            found = Some(meta);
        }
    }
    Ok(found)
}

/// Verifies that the bytes after offset `len` are the SHA-256 of the bytes before it.
fn verify_checksum(file: &dyn DiskFile, len: u64) -> Result<(), BoltError> {
    let mut sum = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    let mut at = 0;
    while at < len {
        let wanted = (buffer.len() as u64).min(len - at) as usize;
        let read = file.read_at(&mut buffer[..wanted], at)?;
        if read == 0 {
            return Err(corrupt(0, PageCorruption::Checksum)); // truncated while being read
        }
        sum.update(&buffer[..read]);
        at += read as u64;
    }
    let mut stored = [0; CHECKSUM_BYTES as usize];
    let read = file.read_at(&mut stored, len)?;
    if read < stored.len() || stored[..] != sum.finalize()[..] {
        return Err(corrupt(0, PageCorruption::Checksum));
    }
    Ok(())
}

fn corrupt(page: u64, corruption: PageCorruption) -> BoltError {
    BoltError::Corrupt { page, corruption }
}
