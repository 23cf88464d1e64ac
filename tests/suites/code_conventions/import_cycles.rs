//! No two sibling modules import each other, directly or through other siblings, whether they are
//! files or directories.
//!
//! An import counts from anywhere inside one sibling to anywhere inside the other. A module and its
//! own submodules may import each other. A re-exported item counts as an import of the module that
//! re-exports it and of the module that defines it.
//!
//! Tests often drive a module through its callers, so their imports count only where one directory
//! names another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    File,
    files::all_files,
    modules::{Modules, absolute},
};

/// The paths that each module names outside its inline tests.
type NamedPaths<'a> = BTreeMap<&'a [&'a str], Vec<(usize, String)>>;

/// For each module, the siblings that it imports, each with an example.
type Imports = BTreeMap<String, BTreeMap<String, String>>;

/// Returns the module that an absolute path names, followed by the modules from which the item is
/// re-exported.
fn imported_modules<'a>(
    modules: &Modules<'_>,
    named: &'a NamedPaths<'a>,
    mut path: Vec<&'a str>,
) -> Vec<Vec<&'a str>> {
    let mut imported = Vec::new();
    loop {
        let module = path[..modules.module_of(&path).len()].to_vec();
        if imported.contains(&module) {
            return imported;
        }
        let origin = path.get(module.len()).and_then(|item| {
            let suffix = format!("::{item}");
            let paths = named.get(&module[..])?.iter().map(|(_, path)| path);
            let mut origins = paths.filter(|path| path.ends_with(&suffix)).map(|path| {
                let relative = || module.iter().copied().chain(path.split("::")).collect();
                absolute(&module, path).unwrap_or_else(relative)
            });
            origins.find(|origin| modules.module_of(origin) != module)
        });
        imported.push(module);
        let Some(origin) = origin else { return imported };
        path = origin;
    }
}

/// Attributes each import to the highest two modules that differ, which are siblings.
fn sibling_imports(files: &[File]) -> Imports {
    let modules = Modules::new(files);
    let named: NamedPaths<'_> = modules
        .files
        .iter()
        .map(|(module, file)| (&module[..], file.without_tests().named_paths()))
        .collect();
    let is_directory = |module: &[&str]| {
        modules.files.keys().any(|other| other.len() > module.len() && other.starts_with(module))
    };
    let mut imports = Imports::new();
    for (module, file) in &modules.files {
        let lines_before_tests = file.without_tests().text.lines().count();
        for (line, path) in file.named_paths() {
            let mut own = module.clone();
            own.extend((line > lines_before_tests).then_some("tests"));
            let Some(target) = absolute(&own, &path) else { continue };
            for (at, target) in imported_modules(&modules, &named, target).iter().enumerate() {
                let common = module.iter().zip(target).take_while(|(a, b)| a == b).count();
                let (Some(from), Some(to)) = (module.get(..=common), target.get(..=common)) else {
                    continue; // one module contains the other
                };
                let is_test = own[from.len()..].contains(&"tests");
                let is_reexported = at > 0;
                if is_test && (is_reexported || !is_directory(from) || !is_directory(to)) {
                    continue;
                }
                let example = || format!("{}:{line}: {path}", file.path);
                let siblings = imports.entry(from.join("/")).or_default();
                siblings.entry(to.join("/")).or_insert_with(example);
            }
        }
    }
    imports
}

/// Returns the modules of the shortest cycle through `start`, beginning with the first by name.
fn shortest_cycle<'a>(imports: &'a Imports, start: &'a str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::new();
    let mut chains = VecDeque::from([vec![start]]);
    while let Some(mut chain) = chains.pop_front() {
        for next in imports.get(*chain.last()?).into_iter().flat_map(BTreeMap::keys) {
            if next == start {
                let first = (0..chain.len()).min_by_key(|&at| chain[at])?;
                chain.rotate_left(first);
                return Some(chain);
            }
            if visited.insert(next) {
                chains.push_back([&chain[..], &[next.as_str()]].concat());
            }
        }
    }
    None
}

/// Describes the shortest cycle of each module that is in one, with an import for each step.
fn import_cycles(files: &[File]) -> Vec<String> {
    let imports = sibling_imports(files);
    let cycles: BTreeSet<Vec<&str>> =
        imports.keys().filter_map(|start| shortest_cycle(&imports, start)).collect();
    let describe = |cycle: &Vec<&str>| {
        let steps = cycle.iter().zip(cycle.iter().cycle().skip(1));
        let examples: Vec<&str> = steps.map(|(&from, &to)| imports[from][to].as_str()).collect();
        format!("{}: {}", cycle.join(" -> "), examples.join("; "))
    };
    cycles.iter().map(describe).collect()
}

#[test]
fn sibling_modules_import_one_way() {
    let cycles = import_cycles(&all_files());
    assert!(cycles.is_empty(), "imports form cycles:\n{}", cycles.join("\n"));
}

#[test]
fn cycles_are_found_between_files_and_directories() {
    let in_tests = "\n#[cfg(test)]\nmod tests {\n    use crate::d::a::A;\n}";
    let cases = [
        ("", "use crate::d::b::B;", "use crate::d::a::A;", 1),
        ("", "use crate::d::b;", "fn f() { crate::d::a::g() }", 1),
        ("pub use a::A;\npub use self::b::B;", "use crate::d::B;", "use crate::d::A;", 1),
        ("", "use crate::d::b::B;", "", 0),
        ("use self::a::A;\nstruct D;", "use crate::d::{D, b::B};", "use crate::d::D;", 0),
    ];
    for root in ["src", "crates/x/src"] {
        for a_path in ["a", "a/mod", "a/x", "a/x/y"] {
            for b_path in ["b", "b/mod", "b/x"] {
                let are_directories = a_path != "a" && b_path != "b";
                let test_case = ("", "use crate::d::b::B;", in_tests, usize::from(are_directories));
                for (parent, a, b, cycles) in cases.into_iter().chain([test_case]) {
                    let mut texts = BTreeMap::from([("mod", parent), (a_path, a), (b_path, b)]);
                    for (path, module) in [(a_path, "a/mod"), (b_path, "b/mod")] {
                        if path.contains('/') {
                            texts.entry(module).or_insert("");
                            texts
                                .entry(if module == "a/mod" { "a/z" } else { "b/z" })
                                .or_insert("");
                        }
                    }
                    let files: Vec<File> = texts
                        .iter()
                        .map(|(name, text)| File::new(&format!("{root}/d/{name}.rs"), text))
                        .collect();
                    assert_eq!(import_cycles(&files).len(), cycles, "{root}: {texts:?}");
                }
            }
        }
    }
}

#[test]
fn a_cycle_of_three_is_reported_once() {
    let files = [
        File::new("src/lib.rs", "mod a;\nmod b;\nmod c;"),
        File::new("src/a.rs", "use std::fs;\nuse super::b::x;"),
        File::new("src/b/mod.rs", "use self::x::f;"),
        File::new("src/b/x.rs", "fn f() { super::super::c::g() }"),
        File::new("src/c.rs", "use crate::a;"),
    ];
    let expected = "src/a -> src/b -> src/c: src/a.rs:2: super::b::x; \
                    src/b/x.rs:1: super::super::c::g; src/c.rs:1: crate::a";
    assert_eq!(import_cycles(&files), [expected]);
}
