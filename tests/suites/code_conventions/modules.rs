//! Resolves the paths in the source code to the files of the workspace's crates.

use std::collections::BTreeMap;

use super::File;

/// A module path that starts with the source directory of its crate: `["src", "storage", "wal"]`.
pub type ModulePath<'a> = Vec<&'a str>;

/// The modules of all crates that have a file.
pub struct Modules<'a> {
    pub files: BTreeMap<ModulePath<'a>, &'a File>,
}

impl<'a> Modules<'a> {
    pub fn new(files: &'a [File]) -> Modules<'a> {
        let modules = files.iter().filter_map(|file| Some((module_path(file)?, file)));
        Modules { files: modules.collect() }
    }

    /// Returns the longest prefix of `path` that is a module with a file.
    pub fn module_of<'p>(&self, path: &'p [&'p str]) -> &'p [&'p str] {
        let depth = (1..=path.len()).rev().find(|&depth| self.files.contains_key(&path[..depth]));
        &path[..depth.unwrap_or(0)]
    }
}

/// Returns `["src", "storage", "wal"]` for `src/storage/wal/mod.rs` and for `src/storage/wal.rs`.
/// `None` for files that are not in a library or binary.
pub fn module_path(file: &File) -> Option<ModulePath<'_>> {
    let path = file.path.strip_suffix(".rs")?;
    let root_len = match path.split('/').collect::<Vec<_>>()[..] {
        ["src", ..] => "src".len(),
        ["crates", name, "src", ..] => "crates//src".len() + name.len(),
        _ => return None,
    };
    let (root, rest) = path.split_at(root_len);
    let mut parts: Vec<&str> = [root].into_iter().chain(rest.split('/').skip(1)).collect();
    if matches!(parts.last(), Some(&("mod" | "lib" | "main"))) {
        parts.pop();
    }
    Some(parts)
}

/// Resolves a path that appears in `module`. `None` unless it starts with `crate`, `self` or
/// `super`.
pub fn absolute<'a>(module: &[&'a str], path: &'a str) -> Option<ModulePath<'a>> {
    let mut parts = path.split("::").peekable();
    let mut start = match *parts.peek()? {
        "crate" => module[..1].to_vec(),
        "self" | "super" => module.to_vec(),
        _ => return None,
    };
    while let Some(&part @ ("crate" | "self" | "super")) = parts.peek() {
        parts.next();
        if part == "super" {
            start.pop();
        }
    }
    start.extend(parts);
    Some(start)
}
