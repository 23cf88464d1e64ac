//! Reads and writes the files of `setup`. Errors name the file.

use std::{
    fs::{self, Permissions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::Path,
};

use callboard_client::{error::CommandError, input::quoting::shell_quoted};

use crate::{
    config::decode_text,
    tls::{KeyPairFiles, ca::CertificateAndKey},
};

/// The mode of a file that only its owner may read.
pub(super) const PRIVATE: u32 = 0o600;
/// The mode of a file that has no secret.
pub(super) const PUBLIC: u32 = 0o644;

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> CommandError {
    move |error| CommandError::io(path.display(), &error)
}

/// Reads a text file. Returns `None` if it does not exist.
pub(super) fn read_if_exists(path: &Path) -> Result<Option<String>, CommandError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(failed(path))?,
    };
    let not_text = || CommandError::input(format!("{}: expected text in UTF-8", path.display()));
    decode_text(&bytes).map(Some).ok_or_else(not_text)
}

pub(super) fn read(path: &Path) -> Result<String, CommandError> {
    read_if_exists(path)?
        .ok_or_else(|| CommandError::input(format!("{} is missing", path.display())))
}

/// Creates a directory and its parents, for their owner alone.
pub(super) fn create_dir(path: &Path) -> Result<(), CommandError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed(path))
}

/// Creates or atomically replaces a file. The umask does not apply.
pub(super) fn write(path: &Path, text: &str, mode: u32) -> Result<(), CommandError> {
    write_for_group(path, text, mode, None)
}

/// Like [`write()`], and gives the file to `group`.
pub(super) fn write_for_group(
    path: &Path,
    text: &str,
    mode: u32,
    group: Option<u32>,
) -> Result<(), CommandError> {
    let temporary = path.with_added_extension("new");
    let write = || {
        _ = fs::remove_file(&temporary); // left by an interrupted run
        let mut file =
            fs::OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(&temporary)?;
        fchown(&file, None, group)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    write().map_err(failed(path))
}

/// Creates or replaces `STEM.crt` and `STEM.key` in `dir`.
pub(super) fn write_pair(
    dir: &Path,
    stem: &str,
    pair: &CertificateAndKey,
) -> Result<(), CommandError> {
    let [cert, key] = ["crt", "key"].map(|extension| dir.join(format!("{stem}.{extension}")));
    let files = KeyPairFiles { cert: (&cert, &pair.certificate), key: (&key, &pair.key) };
    files.replace().map_err(|error| CommandError::failure(error.to_string()))
}

/// Returns a path as one word of a shell command, which is not taken for a flag or a remote host.
pub(super) fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_ambiguous = path.is_relative() && (text.starts_with('-') || text.contains(':'));
    shell_quoted(&format!("{}{text}", if is_ambiguous { "./" } else { "" }))
}
