//! Decides whether a key expires, for all commands that work on folders.
//!
//! A key that expires belongs to a running program. No command deletes such a key as a side effect,
//! or makes it permanent unless a flag accepts that.

use std::collections::BTreeSet;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{callboardpb::ExpiringDirectoriesRequest, etcdserverpb::RangeRequest},
};

use crate::keys::extension::call_extension;

/// What ends the life of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The key does not expire.
    Permanent,
    /// The key expires with this lease, which may be its v2 TTL.
    Lease(i64),
    /// The key belongs to a lock or an election. A permanent copy would block all other clients.
    Lock,
    /// The key has no lease, but expires with a v2 directory.
    Directory,
}

impl Lifetime {
    /// Whether the key is deleted unless a program keeps it alive.
    pub fn expires(self) -> bool {
        self != Lifetime::Permanent
    }
}

/// The lifetimes of the keys in a range at one revision.
#[derive(Debug, Default)]
pub struct Lifetimes {
    /// The paths of the v2 directories with a TTL.
    pub directories: BTreeSet<Bytes>,
    /// The paths of the v2 directories that may have had a TTL at an earlier revision.
    pub unknown_directories: BTreeSet<Bytes>,
}

impl Lifetimes {
    /// Returns the lifetime that `key` has with `lease`, which is 0 for none.
    pub fn of(&self, key: &[u8], lease: i64) -> Lifetime {
        if lease == 0 {
            let has_ttl = parents(key).any(|path| self.directories.contains(path));
            return if has_ttl { Lifetime::Directory } else { Lifetime::Permanent };
        }
        // etcd's locks and elections name each key after its lease.
        let sign = if lease < 0 { "-" } else { "" };
        let is_lock = key.ends_with(format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes());
        if is_lock { Lifetime::Lock } else { Lifetime::Lease(lease) }
    }

    /// Whether a key that seems permanent may have expired with a directory.
    pub fn is_unknown(&self, key: &[u8]) -> bool {
        parents(key).any(|path| self.unknown_directories.contains(path))
    }

    /// Reads the lifetimes for the keys and the revision of a range. etcd reports no directories,
    /// because those of its v2 API do not contain v3 keys.
    pub async fn read(
        context: &Context,
        RangeRequest { key, range_end, revision, .. }: RangeRequest,
    ) -> Result<Lifetimes, CommandError> {
        let request = ExpiringDirectoriesRequest { key, range_end, revision };
        let response = call_extension(context, request).await?.unwrap_or_default();
        Ok(Lifetimes {
            directories: response.paths.into_iter().collect(),
            unknown_directories: response.unknown_paths.into_iter().collect(),
        })
    }
}

/// Returns the v2 directories that contain a key, except the root. A key that is not a normalized
/// path is in no directory.
fn parents(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_path = key.strip_prefix(b"/").is_some_and(|path| {
        path.split(|&byte| byte == b'/').all(|name| !matches!(name, b"" | b"." | b".."))
    });
    (1..key.len()).filter(move |&at| is_path && key[at] == b'/').map(move |at| &key[..at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_expires_with_its_lease_or_any_of_its_directories() {
        let lifetimes =
            Lifetimes { directories: [Bytes::from("/a/ttl")].into(), ..Lifetimes::default() };
        for (key, lease, expected) in [
            ("/a/ttl/b/c", 0, Lifetime::Directory),
            ("/a/ttl/b", 7, Lifetime::Lease(7)),
            ("/a/ttl", 0, Lifetime::Permanent),
            ("/a/ttl2/b", 0, Lifetime::Permanent),
            ("/a/ttl//b", 0, Lifetime::Permanent),
            ("lock/1f", 0x1f, Lifetime::Lock),
            ("lock/-1f", -0x1f, Lifetime::Lock),
            ("lock/a1f", 0x1f, Lifetime::Lease(0x1f)),
            ("lock/0", 0, Lifetime::Permanent),
        ] {
            assert_eq!(lifetimes.of(key.as_bytes(), lease), expected, "{key}");
        }
    }
}
