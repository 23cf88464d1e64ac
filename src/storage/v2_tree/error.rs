//! Errors of the v2 store, with etcd's error codes. The API adds the message and the HTTP status.

use crate::types::Revision;

/// The error codes of etcd's v2 store (`error/error.go`) that this store can return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum V2Code {
    /// 100: the path does not exist.
    KeyNotFound = 100,
    /// 101: a comparison failed.
    TestFailed = 101,
    /// 102: the operation needs a file, but the path is a directory.
    NotFile = 102,
    /// 104: a parent in the path is a file.
    NotDir = 104,
    /// 105: the path already exists.
    NodeExist = 105,
    /// 107: the root cannot be changed.
    RootReadOnly = 107,
    /// 108: the directory has children.
    DirNotEmpty = 108,
    /// 300: the storage quota is exceeded. etcd uses this code for all errors not caused by the
    /// request.
    NoSpace = 300,
    /// 401: the requested history is compacted.
    EventIndexCleared = 401,
}

/// An error from the v2 store. Nothing was modified.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("v2 error {}: {}", *code as u16, String::from_utf8_lossy(cause))]
pub struct V2StoreError {
    pub code: V2Code,
    /// The path or comparison that caused the error; may be empty. Stored as bytes because a path
    /// need not be UTF-8.
    pub cause: Vec<u8>,
    /// The state's revision at the time of the error.
    pub index: Revision,
}
