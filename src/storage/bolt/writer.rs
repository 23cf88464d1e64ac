//! Writes a database sequentially.
//!
//! The meta pages come first and contain the page count, so the contents are generated twice: once
//! to count the pages and once to write them. Memory use is limited to the largest item, one open
//! page per tree level, and the next output chunk.

use std::ops::ControlFlow;

use super::page::{
    BRANCH, BUCKET, ELEMENT_BYTES, HEADER_BYTES, LEAF, Meta, PAGE_BYTES, PageHeader,
};

/// The approximate size of an output chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// Receives the next bytes of the file. Returns `Break` to cancel writing.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> ControlFlow<()>;

/// Writes a database with the buckets that `fill` adds. `fill` is called twice and must add the
/// same contents both times.
pub fn write(fill: impl Fn(&mut Writer<'_>) -> ControlFlow<()>, sink: Sink<'_>) -> ControlFlow<()> {
    let mut layout = Writer::new(None);
    fill(&mut layout)?;
    let root = layout.finish()?;
    let meta =
        |transaction| Meta { page_bytes: PAGE_BYTES as u32, root, pages: layout.next, transaction };
    let mut metas = Vec::with_capacity(2 * PAGE_BYTES);
    for number in 0..2 {
        metas.extend_from_slice(&meta(number).encode(number));
        metas.resize((number as usize + 1) * PAGE_BYTES, 0);
    }
    sink(&metas)?;
    let mut writer = Writer::new(Some(sink));
    fill(&mut writer)?;
    let written = writer.finish()?;
    assert!(
        (written, writer.next) == (root, layout.next),
        "both passes must produce the same pages"
    );
    ControlFlow::Continue(())
}

/// Writes a database, or only counts its pages.
pub struct Writer<'a> {
    /// `None` during the counting pass.
    sink: Option<Sink<'a>>,
    out: Vec<u8>,
    /// The number of the next page.
    next: u64,
    buckets: Vec<(&'static str, u64)>,
}

impl<'a> Writer<'a> {
    fn new(sink: Option<Sink<'a>>) -> Writer<'a> {
        Writer { sink, out: Vec::new(), next: 2, buckets: Vec::new() }
    }

    /// Adds a bucket. Buckets must be added in ascending order of name.
    pub fn bucket(
        &mut self,
        name: &'static str,
        fill: impl FnOnce(&mut Bucket<'_, 'a>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        assert!(
            self.buckets.last().is_none_or(|last| last.0 < name),
            "bucket names must be in ascending order"
        );
        let mut bucket = Bucket::new(self);
        fill(&mut bucket)?;
        let root = bucket.finish()?;
        self.buckets.push((name, root));
        ControlFlow::Continue(())
    }

    /// Writes the bucket tree and returns its root page.
    fn finish(&mut self) -> ControlFlow<(), u64> {
        let buckets = std::mem::take(&mut self.buckets);
        let mut tree = Bucket::new(self);
        for (name, root) in buckets {
            let value = [root.to_le_bytes(), [0; 8]].concat(); // etcd does not use the sequence
            tree.push(BUCKET, name.as_bytes(), value.len(), |out| out.extend_from_slice(&value))?;
        }
        let root = tree.finish()?;
        self.flush()?;
        ControlFlow::Continue(root)
    }

    /// Appends a page with as many overflow pages as the contents need, and returns its number.
    fn page(
        &mut self,
        kind: u16,
        count: usize,
        body_bytes: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> ControlFlow<(), u64> {
        let page = self.next;
        let pages = (HEADER_BYTES + body_bytes).div_ceil(PAGE_BYTES);
        self.next += pages as u64;
        if self.sink.is_some() {
            let end = self.out.len() + pages * PAGE_BYTES;
            let header = PageHeader { page, kind, count: count as u16, overflow: pages as u32 - 1 };
            self.out.extend_from_slice(&header.encode());
            write(&mut self.out);
            self.out.resize(end, 0);
            if end >= CHUNK_BYTES {
                self.flush()?;
            }
        }
        ControlFlow::Continue(page)
    }

    fn flush(&mut self) -> ControlFlow<()> {
        if let Some(sink) = &mut self.sink {
            sink(&self.out)?;
            self.out.clear();
        }
        ControlFlow::Continue(())
    }
}

/// Adds items to a bucket.
pub struct Bucket<'b, 'a> {
    writer: &'b mut Writer<'a>,
    leaf: Leaf,
    /// The open branch of each level, starting just above the leaves.
    branches: Vec<Branch>,
}

/// The leaf being filled.
#[derive(Default)]
struct Leaf {
    first: Vec<u8>,
    /// Flags, key length and value length of each item.
    items: Vec<(u32, usize, usize)>,
    /// Keys and values. Empty during the counting pass.
    data: Vec<u8>,
    /// The size of the page without its header.
    bytes: usize,
}

/// A branch being filled: the first key and page number of each child.
#[derive(Default)]
struct Branch {
    children: Vec<(Vec<u8>, u64)>,
    bytes: usize,
}

impl<'b, 'a> Bucket<'b, 'a> {
    fn new(writer: &'b mut Writer<'a>) -> Bucket<'b, 'a> {
        Bucket { writer, leaf: Leaf::default(), branches: Vec::new() }
    }

    /// Adds an item. Keys must be added in ascending order.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> ControlFlow<()> {
        self.put_with(key, value.len(), |out| out.extend_from_slice(value))
    }

    /// Like [`Bucket::put`], for a value of `len` bytes that `append` encodes. The counting pass does
    /// not call it.
    pub fn put_with(
        &mut self,
        key: &[u8],
        len: usize,
        append: impl FnOnce(&mut Vec<u8>),
    ) -> ControlFlow<()> {
        self.push(0, key, len, append)
    }

    fn push(
        &mut self,
        flags: u32,
        key: &[u8],
        len: usize,
        append: impl FnOnce(&mut Vec<u8>),
    ) -> ControlFlow<()> {
        let bytes = ELEMENT_BYTES + key.len() + len;
        if !self.leaf.items.is_empty() && HEADER_BYTES + self.leaf.bytes + bytes > PAGE_BYTES {
            self.end_leaf()?;
        }
        let leaf = &mut self.leaf;
        if leaf.items.is_empty() {
            leaf.first.clear();
            leaf.first.extend_from_slice(key);
        }
        leaf.items.push((flags, key.len(), len));
        leaf.bytes += bytes;
        if self.writer.sink.is_some() {
            leaf.data.extend_from_slice(key);
            let end = leaf.data.len() + len;
            append(&mut leaf.data);
            assert_eq!(leaf.data.len(), end, "the value must have the announced length");
        }
        ControlFlow::Continue(())
    }

    fn end_leaf(&mut self) -> ControlFlow<()> {
        let Leaf { items, data, bytes, first } = &mut self.leaf;
        let page = self.writer.page(LEAF, items.len(), *bytes, |out| {
            // The position of a key is relative to its element.
            let mut position = items.len() * ELEMENT_BYTES;
            for &(flags, key, value) in &*items {
                for number in [flags as usize, position, key, value] {
                    out.extend_from_slice(&(number as u32).to_le_bytes());
                }
                position = position - ELEMENT_BYTES + key + value;
            }
            out.extend_from_slice(data);
        })?;
        let first = std::mem::take(first);
        items.clear();
        data.clear();
        *bytes = 0;
        self.add_child(0, first, page)
    }

    fn add_child(&mut self, level: usize, first: Vec<u8>, page: u64) -> ControlFlow<()> {
        if self.branches.len() == level {
            self.branches.push(Branch::default());
        }
        let branch = &mut self.branches[level];
        branch.bytes += ELEMENT_BYTES + first.len();
        branch.children.push((first, page));
        // bbolt panics if a branch has a single child, so two are always kept for the next branch.
        if HEADER_BYTES + branch.bytes > PAGE_BYTES && branch.children.len() >= 4 {
            let last_two = branch.children.split_off(branch.children.len() - 2);
            let full = std::mem::replace(branch, Branch::new(last_two));
            self.end_branch(level, full)?;
        }
        ControlFlow::Continue(())
    }

    fn end_branch(&mut self, level: usize, branch: Branch) -> ControlFlow<()> {
        let Branch { mut children, .. } = branch;
        let bytes = Branch::bytes(&children);
        let page = self.writer.page(BRANCH, children.len(), bytes, |out| {
            let mut position = children.len() * ELEMENT_BYTES;
            for (key, page) in &children {
                out.extend_from_slice(&(position as u32).to_le_bytes());
                out.extend_from_slice(&(key.len() as u32).to_le_bytes());
                out.extend_from_slice(&page.to_le_bytes());
                position = position - ELEMENT_BYTES + key.len();
            }
            for (key, _) in &children {
                out.extend_from_slice(key);
            }
        })?;
        let first = std::mem::take(&mut children[0].0);
        self.add_child(level + 1, first, page)
    }

    /// Writes all open pages. Returns the root page.
    fn finish(mut self) -> ControlFlow<(), u64> {
        if !self.leaf.items.is_empty() || self.branches.is_empty() {
            self.end_leaf()?;
        }
        let mut level = 0;
        loop {
            let branch = std::mem::take(&mut self.branches[level]);
            if let ([(_, root)], true) = (&branch.children[..], self.branches.len() == level + 1) {
                return ControlFlow::Continue(*root);
            }
            self.end_branch(level, branch)?;
            level += 1;
        }
    }
}

impl Branch {
    fn new(children: Vec<(Vec<u8>, u64)>) -> Branch {
        Branch { bytes: Branch::bytes(&children), children }
    }

    /// Returns the size of a page with these children, without its header.
    fn bytes(children: &[(Vec<u8>, u64)]) -> usize {
        children.iter().map(|(key, _)| ELEMENT_BYTES + key.len()).sum()
    }
}
