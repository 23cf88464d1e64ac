//! Queries for browsing the keyspace: listing a folder, and searching keys for a substring.
//!
//! Both take the keys that the user may read as sorted intervals, and never look outside them.

use bytes::Bytes;

use crate::{
    command::prefix_range_end,
    storage::mvcc::{State, auth::KeySpan, record::KeyRecord},
};

/// The number of keys that a search scans before returning a partial result.
const SEARCHED_KEYS_MAX: usize = 500_000;

/// An immediate child of a folder.
#[derive(Clone, Debug, PartialEq)]
pub enum FolderEntry {
    /// A key with no further slash.
    Key(KeyRecord),
    /// All keys that start with `prefix`, which ends at the next slash.
    Folder {
        /// The common prefix of the keys.
        prefix: Bytes,
        /// The number of keys.
        keys: usize,
    },
}

impl FolderEntry {
    /// Returns the key, or the folder's prefix.
    pub fn name(&self) -> &[u8] {
        match self {
            FolderEntry::Key(record) => record.key(),
            FolderEntry::Folder { prefix, .. } => prefix,
        }
    }
}

/// One page of a folder listing or of search results.
#[derive(Clone, Debug, PartialEq)]
pub struct Page<T> {
    /// The entries, in key order.
    pub entries: Vec<T>,
    /// The next page starts after this key or folder. `None` on the last page.
    pub next_after: Option<Bytes>,
}

/// Returns up to `limit` immediate children of `folder` that follow the entry `after`. `folder`
/// must be empty or end with a slash. The cost depends on the number of entries, not on the number
/// of keys in subfolders.
pub fn list_folder(
    state: &State,
    readable: &[KeySpan],
    folder: &[u8],
    after: Option<&[u8]>,
    limit: usize,
) -> Page<FolderEntry> {
    let mut entries: Vec<FolderEntry> = Vec::new();
    let start = after.map_or_default(|after| end_of_entry(folder, after));
    let mut records = records_from(state, readable, start);
    while let Some(record) = records.next() {
        if entries.len() == limit {
            let next_after = entries.last().map(|entry| Bytes::copy_from_slice(entry.name()));
            return Page { entries, next_after };
        }
        if let Some(prefix) = first_folder(folder, record.key()) {
            let prefix = Bytes::copy_from_slice(prefix);
            records = records_from(state, readable, prefix_range_end(&prefix));
            entries
                .push(FolderEntry::Folder { keys: count_keys(state, readable, &prefix), prefix });
        } else {
            entries.push(FolderEntry::Key(record.clone()));
        }
    }
    Page { entries, next_after: None }
}

/// Returns the number of readable keys that begin with `prefix`.
pub fn count_keys(state: &State, readable: &[KeySpan], prefix: &[u8]) -> usize {
    let keys = KeySpan::of_prefix(prefix);
    let parts = readable.iter().filter_map(|span| span.intersection(&keys));
    parts.map(|part| state.keys.count(part.bounds().0, part.bounds().1)).sum()
}

/// Returns up to `limit` keys after `after` that contain `text`, ignoring ASCII case. A page can be
/// short even if more matches exist, because a search stops after scanning `SEARCHED_KEYS_MAX`
/// keys.
pub fn search_keys(
    state: &State,
    readable: &[KeySpan],
    text: &[u8],
    after: Option<&[u8]>,
    limit: usize,
) -> Page<KeyRecord> {
    let mut entries: Vec<KeyRecord> = Vec::new();
    let start = after.map_or_default(|after| [after, b"\0"].concat());
    let mut last: Option<&KeyRecord> = None;
    for (searched, record) in records_from(state, readable, start).enumerate() {
        if entries.len() == limit || searched == SEARCHED_KEYS_MAX {
            let next_after = last.map(|last| Bytes::copy_from_slice(last.key()));
            return Page { entries, next_after };
        }
        if contains(record.key(), text) {
            entries.push(record.clone());
        }
        last = Some(record);
    }
    Page { entries, next_after: None }
}

/// Returns the readable keys from `start` onward.
fn records_from<'a>(
    state: &'a State,
    readable: &'a [KeySpan],
    start: Vec<u8>,
) -> impl Iterator<Item = &'a KeyRecord> {
    let rest = KeySpan { from: start.into(), to: None };
    readable
        .iter()
        .filter_map(move |span| span.intersection(&rest))
        .flat_map(|span| state.keys_in(&span))
}

/// Returns the immediate subfolder of `folder` that contains `key`, if any.
fn first_folder<'a>(folder: &[u8], key: &'a [u8]) -> Option<&'a [u8]> {
    let slash = key.get(folder.len()..)?.iter().position(|&byte| byte == b'/')?;
    Some(&key[..=folder.len() + slash])
}

/// Returns the first possible key after an entry of `folder`.
fn end_of_entry(folder: &[u8], entry: &[u8]) -> Vec<u8> {
    match first_folder(folder, entry) {
        Some(prefix) => prefix_range_end(prefix),
        None => [entry, b"\0"].concat(),
    }
}

fn contains(key: &[u8], text: &[u8]) -> bool {
    text.is_empty() || key.windows(text.len()).any(|part| part.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::test_store::TestStore;

    fn sample_store() -> TestStore {
        let mut store = TestStore::new();
        for key in ["/a/", "/a/b", "/a/b/c", "/a/b/d", "/a/B", "/a/z", "/b", "x", "y/1"] {
            store.put(key, "");
        }
        store
    }

    fn shown(page: &Page<FolderEntry>) -> String {
        let entries = page.entries.iter().map(|entry| match entry {
            FolderEntry::Key(record) => String::from_utf8_lossy(record.key()).into_owned(),
            FolderEntry::Folder { prefix, keys } => {
                format!("{}:{keys}", String::from_utf8_lossy(prefix))
            }
        });
        entries.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn folder_listing_is_paginated() {
        let store = sample_store();
        let all = [KeySpan::of_prefix(b"")];
        let some = [KeySpan::of_prefix(b"/a/b/c"), KeySpan::of_prefix(b"/b")];
        for (folder, readable, expected) in [
            ("", &all[..], "/:7 x y/:1"),
            ("/", &all, "/a/:6 /b"),
            ("/a/", &all, "/a/ /a/B /a/b /a/b/:2 /a/z"),
            ("/a/b/", &all, "/a/b/c /a/b/d"),
            ("/c/", &all, ""),
            ("", &some, "/:2"),
            ("/", &some, "/a/:1 /b"),
            ("/a/", &some, "/a/b/:1"),
        ] {
            let folder = folder.as_bytes();
            let span = KeySpan::of_prefix(folder);
            let readable: Vec<_> =
                readable.iter().filter_map(|part| part.intersection(&span)).collect();
            let whole = list_folder(&store.state, &readable, folder, None, 100);
            assert_eq!((shown(&whole).as_str(), &whole.next_after), (expected, &None));
            for limit in 1..4 {
                let (mut parts, mut after) = (Vec::new(), None);
                loop {
                    let page =
                        list_folder(&store.state, &readable, folder, after.as_deref(), limit);
                    parts.extend(page.entries);
                    after = page.next_after;
                    if after.is_none() {
                        break;
                    }
                }
                assert_eq!(parts, whole.entries, "{limit} at a time");
            }
        }
    }

    #[test]
    fn search_matches_substrings_ignoring_case() {
        let store = sample_store();
        let find = |prefix: &str, text: &str, after: Option<&str>, limit| {
            let readable = [KeySpan::of_prefix(prefix.as_bytes())];
            let after = after.map(str::as_bytes);
            let page = search_keys(&store.state, &readable, text.as_bytes(), after, limit);
            let keys = page.entries.iter().map(|record| String::from_utf8_lossy(record.key()));
            (keys.collect::<Vec<_>>().join(" "), page.next_after.is_some())
        };
        assert_eq!(find("", "A/B", None, 9), ("/a/B /a/b /a/b/c /a/b/d".to_owned(), false));
        assert_eq!(find("", "a/b", None, 2), ("/a/B /a/b".to_owned(), true));
        assert_eq!(find("", "a/b", Some("/a/b"), 2), ("/a/b/c /a/b/d".to_owned(), true));
        assert_eq!(find("", "a/b", Some("/a/b/d"), 2), (String::new(), false));
        assert_eq!(find("/a/b/", "", None, 9), ("/a/b/c /a/b/d".to_owned(), false));
        assert_eq!(find("", "a longer text than all keys", None, 9), (String::new(), false));
    }
}
