//! The keyspace as v2 reads it: a tree of files and directories.

use std::collections::BTreeSet;

use super::{Dir, Key, Model};

/// A node in a response or an event. The root has no path and no indexes.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub path: String,
    pub content: Content,
    pub expires: Option<u64>,
    pub created: u64,
    pub modified: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    File(String),
    /// A file in the event of its deletion.
    Deleted,
    /// A directory, with its children if they are listed.
    Dir(Option<Vec<Node>>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct V2Error {
    pub code: u16,
    pub cause: String,
    pub index: u64,
}

impl Node {
    pub(super) fn file(key: &Key) -> Node {
        let Key { expires, created, modified, .. } = *key;
        let content = Content::File(key.value.clone());
        Node { path: key.name.clone(), content, expires, created, modified }
    }

    pub(super) fn dir(path: &str, Dir { created, expires, .. }: Dir) -> Node {
        let path = path.trim_end_matches('/').to_owned();
        Node { path, content: Content::Dir(None), expires, created, modified: created }
    }

    /// Returns the paths of all files that the node shows.
    pub fn files(&self) -> Vec<&str> {
        match &self.content {
            Content::Dir(children) => children.iter().flatten().flat_map(Node::files).collect(),
            Content::File(_) | Content::Deleted => vec![&self.path],
        }
    }
}

pub fn is_tree_key(name: &str) -> bool {
    name.starts_with('/') && name[1..].split('/').all(|segment| !["", ".", ".."].contains(&segment))
}

/// Returns the rest of `path` if it is a node below `dir`.
pub fn relative<'a>(dir: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(dir.trim_end_matches('/'))?.strip_prefix('/').filter(|_| is_tree_key(path))
}

/// Returns the ancestors of a path from the top down, without the root.
pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(at, _)| &path[..at])
}

impl Model {
    pub fn get(&self, path: &str, is_recursive: bool) -> Result<Node, V2Error> {
        match self.file(path) {
            Some(key) if !(is_recursive && self.is_shown_with_key(path)) => Ok(self.current(key)),
            _ => Ok(self.list(path, self.find_dir(path)?, is_recursive)),
        }
    }

    fn list(&self, path: &str, dir: Dir, is_recursive: bool) -> Node {
        let children = self.contents(path).filter_map(|below| {
            let rest = relative(path, below).filter(|rest| !rest.starts_with('_'))?;
            let name = rest.split('/').next()?;
            Some(&below[..below.len() - rest.len() + name.len()])
        });
        let mut nodes = Vec::new();
        for child in children.collect::<BTreeSet<&str>>() {
            let file = self.file(child);
            nodes.extend(file.map(|key| self.current(key)));
            match self.dir(child).filter(|_| file.is_none() || self.is_shown_with_key(child)) {
                Some(dir) if is_recursive => nodes.push(self.list(child, dir, true)),
                Some(dir) => nodes.push(Node::dir(child, dir)),
                None => {}
            }
        }
        Node { content: Content::Dir(Some(nodes)), ..Node::dir(path, dir) }
    }

    /// Returns a file with the current expiry of its lease.
    fn current(&self, key: &Key) -> Node {
        let expires = self.leases.get(&key.lease).map(|lease| lease.expires).or(key.expires);
        Node { expires, ..Node::file(key) }
    }

    pub(super) fn file(&self, path: &str) -> Option<&Key> {
        self.key(path).filter(|_| path != "/").map(AsRef::as_ref)
    }

    /// Returns the root, a stored directory or an implied one.
    pub(super) fn dir(&self, path: &str) -> Option<Dir> {
        if path == "/" {
            return Some(Dir::default());
        }
        self.dirs.get(path).copied().or_else(|| {
            let first = self.first_key_below(path).filter(|_| self.file(path).is_none())?;
            Some(Dir { created: first.created, ..Dir::default() })
        })
    }

    /// Like [`Model::dir`], but the error names the first part of the path that is no directory.
    pub(super) fn find_dir(&self, path: &str) -> Result<Dir, V2Error> {
        self.dir(path).ok_or_else(|| {
            match ancestors(path).find(|it| self.is_in_the_way(it) || self.dir(it).is_none()) {
                Some(file) if self.is_in_the_way(file) => self.error(104, file),
                missing => self.error(100, missing.unwrap_or(path)),
            }
        })
    }

    pub(super) fn first_key_below(&self, path: &str) -> Option<&Key> {
        self.keys.iter().find(|key| relative(path, &key.name).is_some()).map(AsRef::as_ref)
    }

    /// Returns the tree keys and stored directories below a path.
    pub(super) fn contents(&self, path: &str) -> impl Iterator<Item = &str> {
        let all = self.keys.iter().map(|key| &key.name).chain(self.dirs.keys());
        all.map(String::as_str).filter(move |other| relative(path, other).is_some())
    }

    pub(super) fn has_contents(&self, path: &str) -> bool {
        self.contents(path).next().is_some()
    }

    /// Returns whether a directory is visible even if a key has its path.
    pub(super) fn is_shown_with_key(&self, path: &str) -> bool {
        let is_in_use = |dir: &Dir| dir.lease != 0 || self.has_contents(path);
        self.is_raised && self.dirs.get(path).is_some_and(is_in_use)
    }

    pub(super) fn is_in_the_way(&self, ancestor: &str) -> bool {
        self.file(ancestor).is_some() && !(self.is_raised && self.dirs.contains_key(ancestor))
    }

    pub(super) fn error(&self, code: u16, cause: &str) -> V2Error {
        V2Error { code, cause: cause.to_owned(), index: self.revision }
    }
}
