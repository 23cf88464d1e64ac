//! Finds and reads the files that the rules apply to.

use std::{fs, path::Path};

use super::File;

/// Returns the root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns all text files in the project, excluding build output. Panics if a listed file or
/// directory does not exist.
pub fn all_files() -> Vec<File> {
    let mut files = Vec::new();
    let folders = [
        "src",
        "crates",
        "tests",
        "benches",
        "docs",
        "config",
        ".ci",
        "fuzz/src",
        "fuzz/fuzz_targets",
    ];
    for folder in folders {
        collect(folder, &mut files);
    }
    let own = ["build.rs", "check", "Cargo.toml", "clippy.toml", "deny.toml", "rustfmt.toml"];
    let pages = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"];
    for name in own.into_iter().chain(pages) {
        assert!(root().join(name).is_file(), "{name} is listed, but does not exist");
        read(name, &mut files);
    }
    files
}

/// Adds the text files below a directory.
pub fn collect(folder: &str, files: &mut Vec<File>) {
    let entries =
        fs::read_dir(root().join(folder)).unwrap_or_else(|error| panic!("{folder}: {error}"));
    let mut names: Vec<_> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    for name in names.into_iter().filter(|name| name != "proptest-regressions") {
        let path = format!("{folder}/{name}");
        if root().join(&path).is_dir() {
            collect(&path, files);
        } else {
            read(&path, files);
        }
    }
}

/// Adds a file if it exists and is text.
pub fn read(path: &str, files: &mut Vec<File>) {
    if let Ok(text) = fs::read_to_string(root().join(path)) {
        files.push(File { path: path.to_owned(), text });
    }
}
