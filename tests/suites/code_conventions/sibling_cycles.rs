//! No two files in one directory import each other.
//!
//! A `mod.rs` or `lib.rs` and its children may, and inline test modules do not count. An item that
//! the parent module re-exports counts as an import of the file that defines it.

use std::{collections::BTreeMap, path::Path};

use super::{
    File,
    modules::{Modules, absolute},
};

/// Returns the file that defines the item at an absolute path, following one re-export.
fn defining_file<'a>(modules: &Modules<'a>, path: &[&str]) -> Option<&'a File> {
    let file_of = |path: &[&str]| {
        let module = modules.module_of(path);
        modules.files.iter().find(|(other, _)| other[..] == *module).map(|(_, file)| *file)
    };
    let (module, file) = (modules.module_of(path), file_of(path)?);
    let Some(item) = path.get(module.len()) else { return Some(file) };
    let suffix = format!("::{item}");
    let named = file.without_tests().named_paths();
    let origin =
        named.iter().filter(|(_, named)| named.ends_with(&suffix)).find_map(|(_, named)| {
            let relative = || module.iter().copied().chain(named.split("::")).collect();
            let origin = absolute(module, named).unwrap_or_else(relative);
            file_of(&origin).filter(|origin| origin.path != file.path)
        });
    Some(origin.unwrap_or(file))
}

/// Returns the directory of a file, unless the file is the root module of that directory.
fn directory(file: &File) -> Option<&Path> {
    let path = Path::new(&file.path);
    path.parent()
        .filter(|_| !["mod.rs", "lib.rs", "main.rs"].iter().any(|root| path.ends_with(root)))
}

/// Returns a line for each pair of files in one directory that import each other.
pub fn sibling_cycles(files: &[File]) -> Vec<String> {
    let modules = Modules::new(files);
    let mut imports: BTreeMap<(&str, &str), String> = BTreeMap::new();
    for (module, file) in modules.files.iter().filter(|(_, file)| directory(file).is_some()) {
        let parent = &module[..module.len() - 1];
        for (line, path) in file.without_tests().named_paths() {
            let target = absolute(module, &path).filter(|target| target.starts_with(parent));
            let Some(target) = target.and_then(|target| defining_file(&modules, &target)) else {
                continue;
            };
            if directory(target) == directory(file) {
                let example = || format!("{}:{line}: {path}", file.path);
                imports.entry((&file.path, &target.path)).or_insert_with(example);
            }
        }
    }
    let cycles =
        imports.iter().filter(|((from, to), _)| from < to).filter_map(|(&(from, to), example)| {
            Some(format!("{example}; {}", imports.get(&(to, from))?))
        });
    cycles.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_siblings_that_import_each_other_are_found() {
        let in_tests = "\n#[cfg(test)]\nmod tests {\n    use crate::d::a::A;\n}";
        for (parent, a, b, cycles) in [
            ("", "use super::b::B;", "use super::a::A;", 1),
            ("", "use crate::d::b;", "fn f() { super::a::g() }", 1),
            ("pub use a::A;\npub use self::b::B;", "use super::B;", "use crate::d::A;", 1),
            ("", "use super::b::B;", "", 0),
            ("use self::a::A;\nstruct D;", "use super::{D, b::B};", "use super::D;", 0),
            ("", "use super::b::B;", in_tests, 0),
        ] {
            for root in ["src", "crates/x/src"] {
                let files = [("mod", parent), ("a", a), ("b", b)]
                    .map(|(name, text)| File::new(&format!("{root}/d/{name}.rs"), text));
                assert_eq!(sibling_cycles(&files).len(), cycles, "{root}: {parent} | {a} | {b}");
            }
        }
    }
}
