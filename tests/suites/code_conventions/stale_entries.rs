//! The rules name only files and modules that exist. Otherwise, renaming a file would silently
//! exempt it from its rules.

use super::{File, IMPORTS, all_files, root};

/// Returns the paths in the string literals of `file` that do not exist. The tests, whose examples
/// are made up, do not count.
fn missing_paths(file: &File) -> Vec<&str> {
    let rules = file.code().map(|(_, code)| code).take_while(|code| code.trim() != "#[test]");
    // The arguments of `concat!` are only parts of a text.
    let rules = rules.filter(|code| !code.contains("concat!"));
    let literals = rules.flat_map(|code| code.split('"').skip(1).step_by(2));
    let is_path = |text: &&str| {
        text.split_once('/').is_some_and(|(first, _)| !first.is_empty())
            && !text.contains("//")
            && text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c))
    };
    literals.filter(is_path).filter(|path| !root().join(path).exists()).collect()
}

/// Returns the modules in a table of imports that have no file.
fn missing_modules<'a>(table: &[(&'a str, &'a str)]) -> Vec<&'a str> {
    let exists = |name: &str| {
        let sources = if name == "tls" { "crates/common/src" } else { "src" };
        let path = root().join(sources).join(name.replace("::", "/"));
        path.with_extension("rs").exists() || path.join("mod.rs").exists()
    };
    let names =
        table.iter().flat_map(|&(module, allowed)| allowed.split_whitespace().chain([module]));
    names.filter(|name| *name != "*" && !exists(name)).collect()
}

#[test]
fn the_rules_name_only_files_that_exist() {
    let files = all_files();
    let rules = files.iter().filter(|file| file.path.starts_with("tests/suites/code_conventions/"));
    let missing: Vec<&str> =
        rules.flat_map(missing_paths).chain(missing_modules(&IMPORTS)).collect();
    assert!(missing.is_empty(), "the rules name missing files or modules: {missing:?}");
}

#[test]
fn stale_entries_are_found() {
    let rules = File::new("x.rs", r#"["src/lib.rs", "src/gone.rs", "gone/", "/engine.rs"]"#);
    assert_eq!(missing_paths(&rules), ["src/gone.rs", "gone/"]);
    let table = [("gone", "*"), ("types", "tls storage::wal storage::gone")];
    assert_eq!(missing_modules(&table), ["gone", "storage::gone"]);
}
