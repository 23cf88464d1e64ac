//! No two directories of a crate import each other.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    File,
    modules::{Modules, absolute},
};

impl Modules<'_> {
    /// Returns the directory of the deepest module in `path`. A module that has submodules counts
    /// as a directory.
    fn folder(&self, path: &[&str]) -> Vec<String> {
        let module = self.module_of(path);
        let is_folder =
            self.files.keys().any(|other| other.len() > module.len() && other.starts_with(module));
        let folder = if is_folder { module } else { &module[..module.len().saturating_sub(1)] };
        folder.iter().map(|&part| part.to_owned()).collect()
    }

    /// Returns each import from one directory into another, with an example file. For nested
    /// directories, the import is attributed to the highest ones that differ.
    fn imports(&self) -> BTreeMap<(String, String), String> {
        let mut imports = BTreeMap::new();
        for (module, file) in &self.files {
            let own = self.folder(module);
            for (line, path) in file.named_paths() {
                let Some(target) = absolute(module, &path) else { continue };
                let target = self.folder(&target);
                let common = own.iter().zip(&target).take_while(|(a, b)| a == b).count();
                if common > 0 && common < own.len() && common < target.len() {
                    let pair = (own[..=common].join("/"), target[..=common].join("/"));
                    imports.entry(pair).or_insert_with(|| format!("{}:{line}: {path}", file.path));
                }
            }
        }
        imports
    }
}

/// Returns a line for each pair of directories that import each other.
pub fn directory_cycles(files: &[File]) -> BTreeSet<String> {
    let imports = Modules::new(files).imports();
    let cycles = imports.iter().filter_map(|((from, to), example)| {
        let back = imports.get(&(to.clone(), from.clone()))?;
        (from < to).then(|| format!("{from} and {to} import each other: {example}; {back}"))
    });
    cycles.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cycles_are_found() {
        let files = [
            File::new("src/lib.rs", "mod a;\nmod b;\nmod c;"),
            File::new("src/a/mod.rs", "use crate::b::x;\nuse std::fs;"),
            File::new("src/a/y.rs", "use super::super::c;"),
            File::new("src/b/mod.rs", ""),
            File::new("src/b/x.rs", "fn f() { crate::a::y::g() }"),
            File::new("src/c/mod.rs", "use self::z::h;"),
            File::new("src/c/z.rs", "use super::i;"),
        ];
        let found: Vec<String> = directory_cycles(&files).into_iter().collect();
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(
            found[0].starts_with("src/a and src/b import each other: src/a/mod.rs:1"),
            "{found:?}"
        );
    }
}
