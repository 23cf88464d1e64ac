//! The golden files in `tests/golden`: recorded conversations, and bytes in hex.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Returns the path of a golden file or directory.
pub fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../golden").join(name)
}

/// Returns the sorted text files in a directory. `GOLDEN_FILES=ttl,post` selects files by name.
pub fn conversations(folder: &str) -> Vec<PathBuf> {
    let only = env::var("GOLDEN_FILES").unwrap_or_default();
    let only: Vec<_> = only.split(',').filter(|name| !name.is_empty()).collect();
    let files = fs::read_dir(path(folder)).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = files
        .filter(|path| {
            let stem = path.file_stem().unwrap_or_default();
            path.extension().is_some_and(|e| e == "txt")
                && (only.is_empty() || only.iter().any(|name| stem == *name))
        })
        .collect();
    files.sort();
    files
}

/// Compares text with a file in `formats/`. `UPDATE_GOLDEN` writes the file if it is missing but
/// never changes it, because old formats must remain readable.
pub fn check_format(name: &str, actual: &str) {
    let path = path("formats").join(name);
    if !path.exists() && env::var_os("UPDATE_GOLDEN").is_some() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, actual).unwrap();
    }
    let expected = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    assert_eq!(expected, actual, "{name}");
}

/// Formats 16 bytes per line.
pub fn to_hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for line in bytes.chunks(16) {
        let line: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(text, "{}", line.join(" ")).unwrap();
    }
    text
}

/// Parses the result of [`to_hex`].
pub fn from_hex(text: &str) -> Vec<u8> {
    text.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
}
