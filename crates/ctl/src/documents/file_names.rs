//! Maps keys to file names. Most keys map unchanged; `%` escapes anything that a file system or
//! another program would misinterpret.
//!
//! | in a file name | meaning |
//! |---|---|
//! | `%2E` | a hex-encoded byte: control characters, `%`, a leading dot, invalid UTF-8 |
//! | trailing `%` | nothing: the name is empty, or the key is also a folder |
//! | trailing `%+` | the name is too long for one file and continues inside this directory |

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, path::PathBuf};

use callboard_common::percent;
use percent_encoding::percent_encode_byte;

/// File systems limit names to 255 bytes. The temporary name of an incomplete file needs a few
/// extra bytes.
const NAME_BYTES_MAX: usize = 200;

/// Returns the file path for a key. The last component differs if a folder has the same name as the
/// key.
pub fn file_of_key(key: &[u8], is_also_folder: bool) -> PathBuf {
    let mut path = PathBuf::new();
    for name in key.split(|&byte| byte == b'/') {
        path.push(encode(name));
    }
    if is_also_folder {
        path.as_mut_os_string().push("%");
    }
    path
}

fn encode(name: &[u8]) -> String {
    if name.is_empty() {
        return "%".to_owned();
    }
    let (mut encoded, mut file_start) = (String::new(), 0);
    for chunk in name.utf8_chunks() {
        let valid = chunk.valid().chars().map(|c| {
            let is_escaped = c.is_control() || c == '%';
            if is_escaped { c.to_string().bytes().map(escaped).collect() } else { c.to_string() }
        });
        for mut part in valid.chain(chunk.invalid().iter().copied().map(escaped)) {
            if encoded.len() == file_start && part == "." {
                part = escaped(b'.');
            }
            if encoded.len() - file_start + part.len() > NAME_BYTES_MAX {
                encoded.push_str("%+/");
                file_start = encoded.len();
            }
            encoded.push_str(&part);
        }
    }
    encoded
}

fn escaped(byte: u8) -> String {
    percent_encode_byte(byte).to_owned()
}

/// Appends a file name to its directory's key. Returns `None` for names that do not map to keys:
/// dotfiles such as `.git`, and names with an invalid escape.
pub fn add_name(key: &mut Vec<u8>, name: &OsStr, is_folder: bool) -> Option<()> {
    let name = name.as_bytes();
    if name.starts_with(b".") {
        return None;
    }
    let (name, is_continued) = match name.strip_suffix(b"%+") {
        Some(name) if is_folder => (name, true),
        _ => {
            (&name[..name.iter().rposition(|&byte| byte != b'%').map_or(0, |last| last + 1)], false)
        }
    };
    key.extend_from_slice(&percent::decode(name)?);
    if is_folder && !is_continued {
        key.push(b'/');
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use std::path::Component;

    use super::*;

    fn key_of_file(path: &std::path::Path) -> Option<Vec<u8>> {
        let mut key = Vec::new();
        let mut names = path.components().peekable();
        while let Some(name) = names.next() {
            assert!(matches!(name, Component::Normal(_)), "{path:?}");
            assert!(name.as_os_str().len() < 256);
            add_name(&mut key, name.as_os_str(), names.peek().is_some())?;
        }
        Some(key)
    }

    #[test]
    fn every_key_maps_to_a_path_inside_the_directory() {
        let long = "é%.".repeat(300);
        for (key, path) in [
            (&b"db/host"[..], "db/host"),
            (b"/etc/passwd", "%/etc/passwd"),
            (b"../../x", "%2E./%2E./x"),
            (b"./.git/.", "%2E/%2Egit/%2E"),
            (b"a\0b\n%2E", "a%00b%0A%252E"),
            (b"", "%"),
            (b"a//b/", "a/%/b/%"),
            ("\u{85}é".as_bytes(), "%C2%85é"),
            (b"\xff+", "%FF+"),
            (b"a%+/b", "a%25+/b"),
            (long.as_bytes(), ""),
        ] {
            let file = file_of_key(key, false);
            if !path.is_empty() {
                assert_eq!(file.to_str(), Some(path));
            }
            assert_eq!(key_of_file(&file).unwrap(), key, "{file:?}");
            let file = file_of_key(key, true);
            assert_eq!(key_of_file(&file).unwrap(), key, "{file:?}");
        }
    }

    #[test]
    fn some_file_names_do_not_map_to_keys() {
        for name in [".git", "50%off", "a%2", "%+1"] {
            assert_eq!(key_of_file(name.as_ref()), None, "{name}");
        }
    }
}
