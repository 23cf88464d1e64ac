//! The client commands without the server, which is quicker to build during development.
//!
//! `cargo run -p callboard-ctl --example commands -- get key`. When invoked as `etcdctl`, it
//! behaves like that tool.

use std::{
    env,
    path::{Path, PathBuf},
    process::ExitCode,
};

use callboard_client::{
    error::CommandError,
    local_data::{
        KeyspaceHash, LocalData, LocalDataError, PasswordHashes, RestoreRequest, SnapshotStatus,
    },
    settings::Program,
};

/// Commands for local files need the server's storage code.
struct NoLocalData;

const MISSING: &str = "this command requires the full callboard binary";

impl LocalData for NoLocalData {
    fn snapshot_status(&self, _: &Path) -> Result<SnapshotStatus, LocalDataError> {
        Err(LocalDataError::storage(MISSING))
    }

    fn restore(&self, _: &RestoreRequest) -> Result<String, LocalDataError> {
        Err(LocalDataError::storage(MISSING))
    }

    fn hash_kv(&self, _: &Path, _: i64) -> Result<KeyspaceHash, LocalDataError> {
        Err(LocalDataError::storage(MISSING))
    }

    fn password_hashes(&self, _: &Path) -> Result<PasswordHashes, LocalDataError> {
        Err(LocalDataError::storage(MISSING))
    }

    fn log(
        &self,
        _: &Path,
        _: Option<&Path>,
        _: &mut dyn FnMut(&str) -> Result<(), CommandError>,
    ) -> Result<(), LocalDataError> {
        Err(LocalDataError::storage(MISSING))
    }
}

fn main() -> ExitCode {
    let mut args = env::args_os();
    let name = args.next().map_or_default(PathBuf::from);
    let program = match name.file_name().and_then(|name| name.to_str()) {
        Some("etcdctl") => Program::Etcdctl,
        Some("etcdutl") => Program::Etcdutl,
        _ => Program::Callboard,
    };
    let status = callboard_ctl::run(program, args.collect(), env::vars_os(), &NoLocalData);
    ExitCode::from(status)
}
