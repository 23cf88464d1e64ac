//! The sources of passwords: the files of `--passwords` and `--new-passwords`, and the hashes in a
//! cluster's snapshot.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::{fd::AsFd as _, unix::fs::PermissionsExt as _},
    path::Path,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use callboard_client::{
    context::Context, error::CommandError, local_data::PasswordHashes,
    rpc::api::etcdserverpb::SnapshotRequest, system::atomic_file,
};
use callboard_common::text::decode;
use futures_util::stream;
use tokio::time::timeout;

use crate::cluster::{CALL_TIMEOUT, V3Cluster};

/// The number of random bytes in a generated password.
const PASSWORD_BYTES: usize = 18;

/// Passwords by user name.
pub type Passwords = BTreeMap<String, String>;

/// The program that has generated a password hash, which its bcrypt prefix shows. This distinguishes a
/// password that was set in Callboard from a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashOrigin {
    /// `$2a$`
    Etcd,
    /// Any other prefix. Callboard generates `$2b$`.
    Local,
}

impl HashOrigin {
    pub fn of(hash: &str) -> HashOrigin {
        if hash.starts_with("$2a$") { HashOrigin::Etcd } else { HashOrigin::Local }
    }
}

/// Reads a file of `NAME:PASSWORD` lines.
pub fn read(path: &Path) -> Result<Passwords, CommandError> {
    let bytes = fs::read(path).map_err(|error| CommandError::io(path.display(), &error))?;
    let invalid = |reason: String| CommandError::input(format!("{}: {reason}", path.display()));
    let text = decode(&bytes).map_err(|error| invalid(error.to_string()))?;
    let mut passwords = Passwords::new();
    for (number, line) in (1..).zip(text.lines()) {
        if line.trim().is_empty() {
            continue;
        }
        let fields = line.split_once(':').map(|(name, password)| (name.trim(), password));
        let Some((name, password)) = fields.filter(|it| !it.0.is_empty() && !it.1.is_empty())
        else {
            return Err(invalid(format!("line {number}: expected NAME:PASSWORD")));
        };
        if passwords.insert(name.to_owned(), password.to_owned()).is_some_and(|it| it != password) {
            return Err(invalid(format!("line {number}: a second password for {name}")));
        }
    }
    Ok(passwords)
}

/// Returns the passwords in the file at `path`, after adding generated ones for those `users` that
/// it lacks. The file is written first, so that no password is set and then lost.
pub fn generate_missing<'a>(
    path: &Path,
    users: impl Iterator<Item = &'a String>,
) -> Result<Passwords, CommandError> {
    let failed = |error: io::Error| CommandError::io(path.display(), &error);
    let mut passwords = Passwords::new();
    if path.exists() {
        passwords = read(path)?;
        // The new file inherits the old file's permissions.
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(failed)?;
    }
    for user in users {
        // Such a name could not be read back from the file.
        let is_writable = !user.contains([':', '\n']) && user.trim() == user;
        if is_writable && !passwords.contains_key(user) {
            passwords.insert(user.clone(), generate()?);
        }
    }
    let lines = passwords
        .iter()
        .fold(String::new(), |lines, (name, password)| lines + name + ":" + password + "\n");
    atomic_file::write(path, 0o600, lines.as_bytes()).map_err(failed)?;
    Ok(passwords)
}

/// Returns a random password.
pub fn generate() -> Result<String, CommandError> {
    let mut bytes = [0; PASSWORD_BYTES];
    File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes))
        .map_err(|error| CommandError::io("cannot generate a password", &error))?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

/// Returns the password hashes of the member at `endpoint`, or else of the current one. A snapshot
/// is the only way in which etcd exposes them.
pub async fn hashes(
    context: &Context,
    cluster: &V3Cluster<'_>,
    endpoint: Option<&str>,
) -> Result<PasswordHashes, CommandError> {
    let read = async {
        let file = download_snapshot(cluster, endpoint).await?;
        let path = callboard_common::platform::descriptor_path(file.as_fd());
        // Leases must be renewed meanwhile.
        let local_data = context.local_data;
        let read = tokio::task::spawn_blocking(move || local_data.password_hashes(&path));
        Ok(read.await.map_err(|error| CommandError::failure(error.to_string()))??)
    };
    read.await.map_err(|error: CommandError| {
        let name = cluster.name();
        error.with_hint(format!("this happened while reading passwords from a snapshot of {name}"))
    })
}

/// Downloads a snapshot to an unnamed file, which disappears however the process ends.
async fn download_snapshot(
    cluster: &V3Cluster<'_>,
    endpoint: Option<&str>,
) -> Result<File, CommandError> {
    let failed = |error: io::Error| {
        CommandError::io("cannot write a temporary file", &error)
            .with_hint("set TMPDIR to a directory with room for a snapshot")
    };
    let stalled = |_| cluster.timed_out(CALL_TIMEOUT);
    let mut file = tempfile::tempfile().map_err(failed)?;
    // After a linearizable read, this member has all earlier changes, and the token is valid.
    cluster.revision().await?;
    let client = cluster.client();
    let endpoint = endpoint.unwrap_or(client.current_endpoint());
    let opening = client.stream_from(endpoint, stream::iter([SnapshotRequest {}]));
    let mut responses = timeout(CALL_TIMEOUT, opening).await.map_err(stalled)??;
    loop {
        let response = timeout(CALL_TIMEOUT, responses.message()).await.map_err(stalled)?;
        match response.map_err(|status| client.failed(endpoint, &status))? {
            Some(response) => file.write_all(&response.blob).map_err(failed)?,
            None => return Ok(file),
        }
    }
}
