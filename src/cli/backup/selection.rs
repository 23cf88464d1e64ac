//! Decides which backup a command uses: from its flags, its variables, and then the cluster's
//! directory.

use std::{ffi::OsString, path::PathBuf};

use super::{arguments::SourceArgs, error::CommandError};
use crate::{
    backup_target::{AwsEnvironment, Destination},
    setup::{BackupSettings, DirectorySelector},
    types::ClusterId,
};

/// A backup, and the means to read it.
pub(super) struct Selection {
    pub location: String,
    /// `None` if no flag or variable says which keys to use.
    pub key_files: Option<Vec<PathBuf>>,
    pub allows_unencrypted: bool,
    pub cluster: Option<ClusterId>,
    pub aws: AwsEnvironment,
    /// The directory that provides the keys and the cluster's ID if they are missing.
    pub directory: Option<BackupSettings>,
    /// Whether the user has asked for the backup of that directory. Otherwise, the location may hold
    /// any backup, and the directory provides only what the command would fail without.
    pub is_of_directory: bool,
}

impl Selection {
    /// Selects by the flags and variables alone.
    pub(super) fn explicit(
        args: &SourceArgs,
        environment: &[(OsString, OsString)],
    ) -> Result<Selection, CommandError> {
        let location = given_location(args, environment).filter(|location| !location.is_empty());
        Ok(Selection::at(location.ok_or(CommandError::NoLocation)?, args, environment))
    }

    /// Completes the flags and variables from `--dir`, or from the directory of a context. `context`
    /// is the value of `--context`.
    pub(super) fn with_directory(
        args: &SourceArgs,
        context: Option<String>,
        environment: &[(OsString, OsString)],
    ) -> Result<Selection, CommandError> {
        let selector = DirectorySelector { dir: args.dir.clone(), context };
        let directory = BackupSettings::read(&selector, &environment.iter().cloned().collect());
        let has_location = given_location(args, environment).is_some();
        if has_location && args.dir.is_none() {
            let explicit = Selection::explicit(args, environment)?;
            return Ok(Selection { directory: directory.ok(), ..explicit });
        }
        let directory = directory.map_err(|error| match args.dir {
            Some(_) => CommandError::InvalidFlag("dir", error.explanation.unwrap_or(error.message)),
            None => CommandError::NoDirectory(error.message),
        })?;
        let selection = if has_location {
            Selection::explicit(args, environment)?
        } else {
            Selection::at(location_of(&directory)?, args, environment)
        };
        Ok(Selection {
            aws: AwsEnvironment::with_defaults(&directory.variables),
            directory: Some(directory),
            is_of_directory: true,
            ..selection
        })
    }

    fn at(location: String, args: &SourceArgs, environment: &[(OsString, OsString)]) -> Selection {
        let key_files = match &args.key_files[..] {
            [] => variable(environment, "BACKUP_KEY_FILE").map(|file| vec![file.into()]),
            files => Some(files.iter().filter(|it| !it.is_empty()).map(PathBuf::from).collect()),
        };
        Selection {
            location,
            key_files,
            allows_unencrypted: args.allow_unencrypted,
            cluster: args.cluster,
            aws: AwsEnvironment::default(),
            directory: None,
            is_of_directory: false,
        }
    }
}

fn given_location(args: &SourceArgs, environment: &[(OsString, OsString)]) -> Option<String> {
    let from_variable = || Some(variable(environment, "BACKUP_TO")?.to_string_lossy().into_owned());
    args.from.clone().or_else(from_variable)
}

/// Returns the value of the variable for a member's option, unless it is empty.
fn variable<'a>(environment: &'a [(OsString, OsString)], option: &str) -> Option<&'a OsString> {
    ["CALLBOARD", "ETCD"].into_iter().find_map(|prefix| {
        let name = OsString::from(format!("{prefix}_{option}"));
        let found = environment.iter().find(|(other, value)| *other == name && !value.is_empty());
        found.map(|(_, value)| value)
    })
}

/// Returns the location to which all members of a directory back up.
fn location_of(directory: &BackupSettings) -> Result<String, CommandError> {
    let locations: Vec<&String> = directory.locations.iter().collect();
    let reason = match locations[..] {
        [] => "has no backup-to",
        [location] => match Destination::parse(location)? {
            Destination::Directory(path) if path.is_relative() => "has a relative backup-to",
            _ => return Ok(location.clone()),
        },
        _ => "has different values of backup-to",
    };
    Err(CommandError::NoDirectory(format!("the cluster in {} {reason}", directory.dir.display())))
}
