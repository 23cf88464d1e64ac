//! Presents keys as a folder tree: the key `/app/db/host` is `host` in the folder `/app/db/`.

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{
        api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
        server_error::ServerErrorKind,
    },
};
use strsim::damerau_levenshtein;

use crate::keys::{cursor::Cursor, range::prefix_end, readable::ReadableKeys};

/// The maximum number of entries to search for a similar name.
const SIMILAR_ENTRIES_MAX: usize = 1000;

/// What a name refers to.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyOrPrefix {
    Key(KeyValue),
    /// All keys that start with a prefix.
    Folder {
        /// The prefix: either ends with a slash or is empty, meaning all keys.
        prefix: Bytes,
        /// The number of keys.
        keys: u64,
    },
}

/// Looks up a name as a key and then as a folder, at a revision (0 for the current one). A folder
/// name may end with a slash.
pub async fn find(
    context: &Context,
    name: &Bytes,
    revision: i64,
) -> Result<Option<KeyOrPrefix>, CommandError> {
    let prefix = folder_prefix(name);
    // The permission for a folder does not include the key of the same name.
    let mut denial = None;
    if prefix != *name {
        let request = RangeRequest { key: name.clone(), revision, ..RangeRequest::default() };
        match context.call(request).await.map(|response| response.kvs.into_iter().next()) {
            Ok(Some(key)) => return Ok(Some(KeyOrPrefix::Key(key))),
            Ok(None) => {}
            Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
                denial = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    match (count(context, &prefix, revision).await, denial) {
        (Ok(keys @ 1..), _) => Ok(Some(KeyOrPrefix::Folder { prefix, keys })),
        (Err(error), _) | (Ok(_), Some(error)) => Err(error),
        (Ok(_), None) => Ok(None),
    }
}

/// Returns the number of keys in a folder.
pub async fn count(context: &Context, prefix: &Bytes, revision: i64) -> Result<u64, CommandError> {
    let request = RangeRequest { revision, count_only: true, ..range_of(prefix) };
    Ok(context.call(request).await?.count as u64)
}

/// Returns a request for all keys in a folder.
pub fn range_of(prefix: &Bytes) -> RangeRequest {
    // Requests cannot use an empty key, and a single zero byte is the lowest valid key.
    let key = if prefix.is_empty() { Bytes::from_static(&[0]) } else { prefix.clone() };
    RangeRequest { key, range_end: prefix_end(prefix), ..RangeRequest::default() }
}

/// Returns the key prefix for the named folder.
pub fn folder_prefix(name: &Bytes) -> Bytes {
    if name.is_empty() || name.ends_with(b"/") {
        name.clone()
    } else {
        [name, &b"/"[..]].concat().into()
    }
}

/// Returns the last component of a name. Folders keep their trailing slash.
pub fn last_part(name: &[u8]) -> &[u8] {
    &name[parent(name).len()..]
}

/// Returns the folder that contains a key or folder.
fn parent(name: &[u8]) -> &[u8] {
    let end = name.len().saturating_sub(1);
    // A leading slash does not form a separate folder.
    let slash = name[..end].iter().rposition(|&byte| byte == b'/').filter(|&slash| slash > 0);
    &name[..slash.map_or(0, |slash| slash + 1)]
}

/// Returns the error for a name that matches no keys, suggesting a similar name.
pub async fn missing(context: &Context, name: &Bytes) -> CommandError {
    let kind = if name.ends_with(b"/") { "folder" } else { "key or folder" };
    let error = CommandError::failure(format!("there is no {kind} {}", shown(name)));
    match similar(context, name).await {
        Ok(Some(similar)) => error.with_hint(format!("did you mean {}?", shown(&similar))),
        _ => error,
    }
}

/// Returns `1 key` or `2 keys`.
pub fn number_of_keys(keys: u64) -> String {
    if keys == 1 { "1 key".to_owned() } else { format!("{keys} keys") }
}

/// Names the first of some keys, and counts the others.
pub fn list_of_keys(keys: &[Bytes]) -> String {
    const NAMED_MAX: usize = 20;
    let names: Vec<_> = keys.iter().take(NAMED_MAX).map(|key| shown(key)).collect();
    match keys.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        others => format!("{} and {others} more", names.join(", ")),
    }
}

async fn similar(context: &Context, name: &Bytes) -> Result<Option<Bytes>, CommandError> {
    let other_start: Bytes = match name.strip_prefix(b"/") {
        Some(rest) => Bytes::copy_from_slice(rest),
        None => [&b"/"[..], name].concat().into(),
    };
    match find(context, &other_start, 0).await? {
        Some(KeyOrPrefix::Key(key_value)) => return Ok(Some(key_value.key)),
        Some(KeyOrPrefix::Folder { prefix, .. }) if !prefix.is_empty() => return Ok(Some(prefix)),
        _ => {}
    }
    let mut folder = name.slice_ref(parent(name));
    while !folder.is_empty() && count(context, &folder, 0).await? == 0 {
        folder = folder.slice_ref(parent(&folder));
    }
    let wanted = &name[folder.len()..];
    let first_part = &wanted[..child_end(name, folder.len()).unwrap_or(name.len()) - folder.len()];
    let wanted = comparable(first_part);
    let mut best = None;
    let mut entries = FolderWalk::new(context, folder.clone(), 1);
    for _ in 0..SIMILAR_ENTRIES_MAX {
        let Some(entry) = entries.next().await? else { break };
        let distance = damerau_levenshtein(&wanted, &comparable(entry.name()));
        if distance <= 1 + wanted.chars().count() / 4
            && best.as_ref().is_none_or(|(shortest, _)| distance < *shortest)
        {
            best = Some((distance, entry.key));
        }
    }
    Ok(best.map(|(_, key)| key))
}

fn comparable(part: &[u8]) -> String {
    String::from_utf8_lossy(part).trim().trim_matches('/').to_lowercase()
}

/// Returns the end of a key's first subfolder after a prefix of `start` bytes.
fn child_end(key: &[u8], start: usize) -> Option<usize> {
    // There is no top-level folder `/`: top-level folders look like `/app/` or `app/`.
    let start = if start == 0 && key.starts_with(b"/") { 1 } else { start };
    key[start..].iter().position(|&byte| byte == b'/').map(|slash| start + slash + 1)
}

/// Walks a folder's entries in key order, skipping folders below `depth`.
pub struct FolderWalk<'a> {
    cursor: Cursor<'a>,
    depth: usize,
    /// The folder and those of its subfolders that contain the current key.
    open: Vec<Bytes>,
}

/// An entry of a folder.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The key, or the prefix of a folder.
    pub key: Bytes,
    /// Where the name begins in `key`, after the folders that contain it.
    pub name_start: usize,
    /// The number of folders between the listed folder and this entry.
    pub level: usize,
    /// Whether this is the last entry in its parent folder.
    pub is_last: bool,
    /// The number of keys in a folder, or `None` if the entry is a key.
    pub keys: Option<u64>,
}

impl Entry {
    /// Returns the name without its parent folders.
    pub fn name(&self) -> &[u8] {
        &self.key[self.name_start..]
    }
}

impl<'a> FolderWalk<'a> {
    /// Starts at a folder's first entry. A `depth` of 1 returns only direct children.
    pub fn new(context: &'a Context, folder: Bytes, depth: usize) -> FolderWalk<'a> {
        let request = RangeRequest { keys_only: true, ..range_of(&folder) };
        FolderWalk { cursor: Cursor::new(context, request), depth, open: vec![folder] }
    }

    /// Like [`new`](Self::new), but if the user may read only part of the folder, walks that part
    /// and says so on standard error.
    pub async fn open(
        context: &'a Context,
        folder: Bytes,
        depth: usize,
    ) -> Result<FolderWalk<'a>, CommandError> {
        let mut walk = FolderWalk::new(context, folder.clone(), depth);
        let denial = match walk.cursor.peek().await {
            Ok(_) => return Ok(walk),
            Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => error,
            Err(error) => return Err(error),
        };
        let readable = ReadableKeys::of_user(context).await;
        let readable = readable.filter(|keys| keys.overlaps(&range_of(&folder))).ok_or(denial)?;
        context.note("showing only the keys that you have permission to read");
        Ok(FolderWalk { cursor: walk.cursor.within(&readable), ..walk })
    }

    /// Returns the keys that the walk is restricted to.
    pub fn readable(&self) -> &ReadableKeys {
        self.cursor.readable()
    }

    /// Returns the read revision, or 0 before the first read.
    pub fn revision(&self) -> i64 {
        self.cursor.revision()
    }

    pub async fn next(&mut self) -> Result<Option<Entry>, CommandError> {
        let Some(key) = self.cursor.peek().await?.map(|kv| kv.key.clone()) else {
            return Ok(None);
        };
        while self.open.len() > 1 && self.open.last().is_some_and(|open| !key.starts_with(open)) {
            self.open.pop();
        }
        let folder = self.open.last().cloned().unwrap_or_default();
        let (name_start, level) = (folder.len(), self.open.len() - 1);
        let Some(end) = child_end(&key, name_start) else {
            self.cursor.next().await?;
            let is_last = self.is_end_of(&folder).await?;
            return Ok(Some(Entry { key, name_start, level, is_last, keys: None }));
        };
        let child = key.slice(..end);
        let keys_left = self.cursor.keys_left().await?;
        let (keys_after, is_last) = if self.open.len() < self.depth {
            let (next, keys_after) = self.cursor.peek_after(&child).await?;
            self.open.push(child.clone());
            (keys_after, next.is_none_or(|next| !next.starts_with(&folder)))
        } else {
            self.cursor.skip_prefix(&child).await?;
            (self.cursor.keys_left().await?, self.is_end_of(&folder).await?)
        };
        let keys = Some(keys_left.saturating_sub(keys_after));
        Ok(Some(Entry { key: child, name_start, level, is_last, keys }))
    }

    async fn is_end_of(&mut self, folder: &Bytes) -> Result<bool, CommandError> {
        Ok(self.cursor.peek().await?.is_none_or(|next| !next.key.starts_with(folder)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_folders() {
        for (name, folder, part) in [
            ("/app/db/host", "/app/db/", "host"),
            ("/app/db/", "/app/", "db/"),
            ("/app/", "", "/app/"),
            ("/name", "", "/name"),
            ("app/name", "app/", "name"),
            ("name", "", "name"),
            ("/a//b", "/a//", "b"),
            ("/a//", "/a/", "/"),
            ("/", "", "/"),
            ("", "", ""),
        ] {
            assert_eq!(parent(name.as_bytes()), folder.as_bytes(), "{name}");
            assert_eq!(last_part(name.as_bytes()), part.as_bytes(), "{name}");
        }
    }

    #[test]
    fn folders_end_with_a_slash() {
        for (key, start, end) in [
            ("/app/db/host", 0, Some(5)),
            ("/app/db/host", 5, Some(8)),
            ("/app/db/host", 8, None),
            ("/app", 0, None),
            ("/app", 1, None),
            ("/app/db", 1, Some(5)),
            ("/a//b", 3, Some(4)),
            ("app/db", 0, Some(4)),
            ("/", 0, None),
        ] {
            assert_eq!(child_end(key.as_bytes(), start), end, "{key}");
        }
    }
}
