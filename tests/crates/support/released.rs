//! Access to the files written by release 0.1.0 under `tests/golden/formats/`, which never change.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

pub fn path(name: &str) -> PathBuf {
    crate::golden::path("formats/082254b").join(name)
}

/// The contents of a text file.
pub fn text(name: &str) -> String {
    let path = path(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The values in a file of `name =` lines, each followed by indented lines of hex.
pub fn values(name: &str) -> BTreeMap<String, Vec<u8>> {
    let text = text(name);
    let mut values = BTreeMap::<String, Vec<u8>>::new();
    for line in text.lines() {
        if let Some(name) = line.strip_suffix(" =") {
            values.insert(name.to_owned(), Vec::new());
            continue;
        }
        let digits = line.trim().as_bytes().chunks(2);
        let bytes = digits.map(|byte| {
            u8::from_str_radix(std::str::from_utf8(byte).unwrap(), 16).expect("two hex digits")
        });
        values.last_entry().expect("a name comes first").get_mut().extend(bytes);
    }
    values
}

/// Unpacks the data directory `data` of an archive into `dir`.
pub fn unpack(archive: &str, dir: &Path) {
    let status = Command::new("tar").arg("-xzf").arg(path(archive)).arg("-C").arg(dir).status();
    assert!(status.expect("`tar` is installed").success());
}

/// Compares line by line, so that a failure shows the first line that differs.
pub fn assert_same_text(name: &str, found: &str) {
    let expected = text(name);
    for (number, (expected, found)) in expected.lines().zip(found.lines()).enumerate() {
        assert_eq!(expected, found, "{name}, line {}", number + 1);
    }
    assert_eq!(expected.lines().count(), found.lines().count(), "lines of {name}");
}
