//! Checks that the service's user can use the files and directories that the options name.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use callboard_client::error::CommandError;
use callboard_common::platform;
use rustix::fs::{Access, access};

use super::{installed::INSTALLED_DIR, service::Service};
use crate::{
    backup_target::Destination,
    config::{AuthToken, Config, LogOutput, PACKAGED_FILE},
    setup::options::{self, Options},
};

/// What a member does with a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usage {
    Read,
    /// It creates or appends to a file, in a directory that must exist.
    File,
    /// It creates the directory and its parents, and files in it.
    Directory,
}

/// Returns the options whose paths the service cannot use, each with the reason.
pub(super) fn find_unusable(
    service: &Service,
    config: &Config,
    options: &Options,
    checks_backup: bool,
) -> Result<BTreeMap<String, String>, CommandError> {
    let (account, mut unusable) = (service.account()?, BTreeMap::new());
    let (managed, base) = (service.managed_directories(), service.working_directory());
    for (option, path, usage) in used_paths(config, options, checks_backup) {
        let path = base.join(path);
        let result = if managed.iter().any(|dir| path.starts_with(dir)) {
            // At each start, systemd creates these directories and gives them to the user.
            let parent = path.parent().filter(|it| !managed.iter().any(|dir| dir == it));
            parent.filter(|_| usage == Usage::File).map_or(Ok(()), |it| it.metadata().map(drop))
        } else if usage != Usage::Read && service.is_read_only(&path) {
            Err(io::Error::other("the unit makes it read-only with ProtectSystem"))
        } else {
            platform::as_user(&account, || check(&path, usage)).flatten()
        };
        if let Err(error) = result {
            let verb = if usage == Usage::Read { "read" } else { "write" };
            let reason = format!("the service cannot {verb} {}: {error}", path.display());
            unusable.insert(option.to_owned(), reason);
        }
    }
    Ok(unusable)
}

/// Returns the paths that `setup` does not install itself, with their options.
fn used_paths<'a>(
    config: &Config,
    options: &'a Options,
    checks_backup: bool,
) -> Vec<(&'a str, PathBuf, Usage)> {
    let mut paths = vec![("data-dir", config.data_dir.clone(), Usage::Directory)];
    paths.extend(config.wal_dir.clone().map(|it| ("wal-dir", it, Usage::Directory)));
    paths.extend(config.audit_log.clone().map(|it| ("audit-log", it, Usage::File)));
    for output in &config.log_outputs {
        if let LogOutput::File(path) = output {
            paths.push(("log-outputs", path.clone(), Usage::File));
        }
    }
    let backup = config.backup_to.as_deref().filter(|_| checks_backup).map(Destination::parse);
    if let Some(Ok(Destination::Directory(dir))) = backup {
        paths.push(("backup-to", dir, Usage::Directory));
    }
    if let AuthToken::Jwt { pub_key, priv_key, .. } = &config.auth_token {
        let keys = pub_key.iter().chain(priv_key);
        paths.extend(keys.map(|key| ("auth-token", key.clone(), Usage::Read)));
    }
    // The files for the founding are needed only once.
    let inputs = options::paths(options)
        .filter(|(option, _)| option.ends_with("-file") && !options::is_for_bootstrap(option));
    paths.extend(inputs.map(|(option, path)| {
        (option, Path::new(PACKAGED_FILE).with_file_name(path), Usage::Read)
    }));
    // The service has its own devices, such as /dev/stdout.
    paths.retain(|(_, path, usage)| {
        !(path.starts_with("/dev") || (*usage == Usage::Read && path.starts_with(INSTALLED_DIR)))
    });
    paths
}

fn check(path: &Path, usage: Usage) -> io::Result<()> {
    let is_missing =
        |path: &Path| path.metadata().is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
    let dir = match usage {
        Usage::Read => return Ok(access(path, Access::READ_OK)?),
        Usage::File if path.is_dir() => return Err(io::ErrorKind::IsADirectory.into()),
        Usage::File if !is_missing(path) => return Ok(access(path, Access::WRITE_OK)?),
        Usage::File => path.parent(),
        Usage::Directory => path.ancestors().find(|dir| !is_missing(dir)),
    };
    Ok(access(dir.unwrap_or(path).join("."), Access::WRITE_OK | Access::EXEC_OK)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_are_created_with_their_parents() {
        use Usage::*;
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "").unwrap();
        for (name, usage, is_usable) in [
            ("file", Read, true),
            ("missing", Read, false),
            ("file", File, true),
            ("missing", File, true),
            ("missing/log", File, false),
            ("", File, false),
            ("missing/data", Directory, true),
            ("file", Directory, false),
            ("file/data", Directory, false),
        ] {
            assert_eq!(check(&dir.path().join(name), usage).is_ok(), is_usable, "{name} {usage:?}");
        }
    }
}
