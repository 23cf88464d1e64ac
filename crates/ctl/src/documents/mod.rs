//! Represents the keys in a folder as a document: YAML, JSON or a directory of files.
//!
//! In YAML and JSON, folders are nested maps. Names may contain slashes: `db/host: x` is equivalent
//! to `db: {host: x}`, and a map under `db/` holds the keys in the folder `db`, which is useful
//! when `db` also has a value. Non-UTF-8 values are written as `!!binary` in YAML and as
//! `{"$base64": "…"}` in JSON; non-UTF-8 names are prefixed with `$base64:`.

mod escape;
mod file_names;
pub mod files;
pub mod reader;
pub mod writer;

use std::{
    fs,
    io::{self, Read as _},
    path::Path,
};

use clap::ValueEnum;

use self::reader::Document;
use crate::{context::Context, error::CommandError, system::atomic_file::is_device};

/// A map with this as its only name represents a base64-encoded value.
const BASE64_VALUE: &str = "$base64";
/// The prefix of a base64-encoded name.
const BASE64_NAME: &str = "$base64:";

/// The form of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DocumentFormat {
    /// A YAML document
    Yaml,
    /// A JSON document
    Json,
    /// A folder with a file for each key
    Files,
}

impl DocumentFormat {
    /// Returns the format for `path`: the explicit one if given, otherwise the one implied by the
    /// extension. A directory uses the files format.
    pub fn for_path(
        path: &Path,
        named: Option<DocumentFormat>,
    ) -> Result<DocumentFormat, CommandError> {
        if let Some(format) = named {
            return Ok(format);
        }
        if path.as_os_str().as_encoded_bytes().ends_with(b"/") || path.is_dir() {
            return Ok(DocumentFormat::Files);
        }
        // Standard output, or the output of another command.
        if is_device(path) {
            return Ok(DocumentFormat::Yaml);
        }
        let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
        match ending.to_str() {
            Some("yaml" | "yml") => Ok(DocumentFormat::Yaml),
            Some("json") => Ok(DocumentFormat::Json),
            _ => Err(CommandError::arguments(format!("{}: unknown format", path.display()))
                .with_hint("the name ends with .yaml or .json, or with / for a folder of files; or use --format")),
        }
    }
}

/// Reads a document; `-` means standard input. JSON is valid YAML, so standard input needs no
/// explicit format.
pub fn load(
    context: &Context,
    path: &Path,
    format: Option<DocumentFormat>,
) -> Result<Document, CommandError> {
    let is_stdin = path == Path::new("-");
    let name = if is_stdin { Path::new("standard input") } else { path }.display();
    let failed = |error: io::Error| CommandError::io(&name, &error);
    let mut text = Vec::new();
    if is_stdin {
        io::stdin().lock().read_to_end(&mut text).map_err(failed)?;
    } else {
        fs::metadata(path).map_err(failed)?;
        if DocumentFormat::for_path(path, format)? == DocumentFormat::Files {
            let mut ignored = Vec::new();
            let document = files::read(path, &mut ignored)
                .map_err(|error| CommandError::input(error.to_string()))?;
            for path in ignored {
                context.note(format_args!("left out {}: it is no key", path.display()));
            }
            return Ok(document);
        }
        text = fs::read(path).map_err(failed)?;
    }
    reader::read(&text).map_err(|error| CommandError::input(format!("{name}, {error}")))
}
