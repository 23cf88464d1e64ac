//! Represents the keys in a folder as a document: YAML, JSON, TOML, a `.env` or `.properties` file,
//! or a directory of files.
//!
//! In YAML, JSON and TOML, folders are nested maps. Names may contain slashes: `db/host: x` is
//! equivalent to `db: {host: x}`, and a map under `db/` holds the keys in the folder `db`, which is
//! useful when `db` also has a value. A list is one key whose value is a JSON array, and a null is
//! an empty value. Non-UTF-8 values are written as `!!binary` in YAML and as `{"$base64": "…"}`
//! otherwise; non-UTF-8 names are prefixed with `$base64:`.

mod escape;
mod file_names;
pub mod files;
pub mod flat_writer;
pub mod markers;
pub mod reader;
pub mod source;
pub mod writer;

use std::path::Path;

use bytes::Bytes;
use callboard_client::error::CommandError;
use clap::ValueEnum;

/// A map with this as its only name represents a base64-encoded value.
const BASE64_VALUE: &str = "$base64";
/// The prefix of a base64-encoded name.
const BASE64_NAME: &str = "$base64:";

/// The format of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DocumentFormat {
    /// A YAML document
    #[value(alias = "yml")]
    Yaml,
    /// A JSON document. Input may have comments and trailing commas, or be a dump from etcdctl or
    /// Consul
    #[value(alias = "jsonc")]
    Json,
    /// A TOML document
    Toml,
    /// NAME=value lines, as in a .env file
    #[value(alias = "dotenv")]
    Env,
    /// A Java .properties file
    Properties,
    /// A directory with one file per key
    Files,
}

impl DocumentFormat {
    pub fn from_file_name(path: &Path) -> Option<DocumentFormat> {
        let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
        match name.rsplit_once('.')?.1 {
            "yaml" | "yml" => Some(DocumentFormat::Yaml),
            "json" | "jsonc" => Some(DocumentFormat::Json),
            "toml" => Some(DocumentFormat::Toml),
            "env" => Some(DocumentFormat::Env),
            "properties" => Some(DocumentFormat::Properties),
            _ => name.starts_with(".env.").then_some(DocumentFormat::Env),
        }
    }

    /// Returns the format that a path implies, or an error that asks for `--format`.
    pub fn for_path(path: &Path) -> Result<DocumentFormat, CommandError> {
        if path.as_os_str().as_encoded_bytes().ends_with(b"/") || path.is_dir() {
            return Ok(DocumentFormat::Files);
        }
        DocumentFormat::from_file_name(path).ok_or_else(|| {
            CommandError::arguments(format!("{}: unknown format", path.display())).with_hint(
                "use --format, or a name that ends in .yaml, .json, .toml, .env, .properties or /",
            )
        })
    }
}

/// The keys of a document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Document {
    /// Key-value pairs sorted by key. Keys are relative to the folder.
    pub entries: Vec<(Bytes, Bytes)>,
    /// The document's top-level folders, each with a trailing slash.
    pub folders: Vec<Bytes>,
    /// The keys of directory entries that could not be read, such as links to directories.
    pub skipped: Vec<Bytes>,
    /// The number of keys in a dump that are left out, because they have a lease.
    pub leased: usize,
    /// Whether the document is a dump from another tool, whose names are full keys.
    pub is_dump: bool,
    /// Whether a warning says that the entries may not be what the author has intended.
    pub is_doubtful: bool,
}

impl Document {
    /// Returns the entries with their full keys under `folder`, which is empty or ends with a
    /// slash.
    pub fn in_folder(self, folder: &Bytes) -> Result<Vec<(Bytes, Bytes)>, CommandError> {
        if folder.is_empty() {
            return match self.entries.first() {
                Some((key, _)) if key.is_empty() => {
                    Err(CommandError::input("a key in the file has an empty name"))
                }
                _ => Ok(self.entries),
            };
        }
        let entries = self.entries.into_iter();
        Ok(entries.map(|(key, value)| ([&folder[..], &key].concat().into(), value)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{
        DocumentFormat,
        flat_writer::FlatWriter,
        markers::{CLOSING, OPENING},
        reader,
        writer::{DocumentWriter, Syntax},
    };

    fn export(format: DocumentFormat, entries: &[(&str, &str)]) -> String {
        let start = format!("{OPENING}\n").into_bytes();
        let text = if matches!(format, DocumentFormat::Env | DocumentFormat::Properties) {
            let mut writer = FlatWriter::new(start, format);
            for (key, value) in entries {
                writer.add(key.as_bytes(), value.as_bytes()).unwrap();
            }
            writer.finish()
        } else {
            let syntax = if format == DocumentFormat::Toml { Syntax::Toml } else { Syntax::Yaml };
            let mut writer = DocumentWriter::new(start, syntax);
            for (key, value) in entries {
                writer.add(key.as_bytes(), value.as_bytes()).unwrap();
            }
            writer.finish().unwrap()
        };
        format!("{}{CLOSING}\n", String::from_utf8(text).unwrap())
    }

    #[test]
    fn no_cut_of_an_export_is_taken_for_a_document_with_keys() {
        use DocumentFormat::{Env, Properties, Toml, Yaml};
        let (opening, closing) = (format!("x\n{OPENING}\ny"), format!("x\n {CLOSING}\ny"));
        let entries = [("a", &*closing), ("b", &opening), ("c", "é"), ("d", "two\nlines\n\n")];
        let expected =
            entries.map(|(key, value)| (key.to_owned().into(), value.to_owned().into())).to_vec();
        for format in [Yaml, Toml, Env, Properties] {
            let text = export(format, &entries);
            for text in [text.clone(), text.replace('\n', "\r\n")] {
                for length in 0..=text.len() {
                    let read = reader::read(&text.as_bytes()[..length], Some(format), &[]);
                    let keys = read.map_or_default(|(document, _)| document.entries);
                    let is_whole = length >= text.trim_end().len();
                    assert_eq!(
                        keys,
                        if is_whole { &expected[..] } else { &[] },
                        "{length}: {text}"
                    );
                }
            }
        }
    }
}
