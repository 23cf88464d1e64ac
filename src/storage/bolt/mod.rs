//! The file format of bbolt, etcd's storage engine: pages that hold named buckets, each an ordered
//! map from bytes to bytes. [`super::etcd_db`] encodes the contents of the buckets.
//!
//! A file is written sequentially, with one page in memory. Input files are untrusted, so every
//! number is validated before use.

mod page;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use reader::{BoltError, Database, Item, PageCorruption};
pub use writer::{Bucket, Writer, write};
