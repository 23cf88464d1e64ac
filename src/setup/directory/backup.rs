//! Reads from a cluster's directory where its backup is, for `callboard backup`.
//!
//! This takes no lock and writes nothing, so it works while a `setup` command runs. That command
//! replaces each file atomically.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use callboard_client::{
    error::CommandError,
    saved_contexts::{ContextFiles, SavedContext},
    settings::Environment,
};

use super::{
    contexts::DirectorySelector,
    description::{self, Description},
    staged::StagedDir,
    state::{self, State},
};
use crate::{
    setup::{files::resolved, member_files::ENVIRONMENT, options::with_current_names},
    types::ClusterId,
    unit_environment::assignments,
};

/// What a cluster's directory says about the cluster's backup.
#[derive(Default)]
pub struct BackupSettings {
    /// The directory, as it is shown to the user.
    pub dir: PathBuf,
    /// The voters' values of `backup-to`. There should be at most one.
    pub locations: BTreeSet<String>,
    /// The voters' values of `backup-key-file`, as paths on this machine.
    pub key_files: BTreeSet<PathBuf>,
    /// The ID that the cluster had when `setup` last reached it.
    pub cluster: Option<ClusterId>,
    /// The variables of the members' services.
    pub variables: BTreeMap<String, String>,
    /// The administrator's connection to the cluster.
    pub context: SavedContext,
}

impl BackupSettings {
    /// Reads the directory that `selector` or the current context selects.
    pub fn read(
        selector: &DirectorySelector,
        environment: &Environment,
    ) -> Result<BackupSettings, CommandError> {
        let files = StagedDir::new(&selector.path(environment)?);
        let text = with_current_names(&files.require(description::FILE)?);
        let description = Description::parse(&files.path.join(description::FILE), &text)?;
        let state = State::parse(&files.shown(state::FILE), &files.require(state::FILE)?)?;
        let variables = assignments(&files.read(ENVIRONMENT)?.unwrap_or_default());
        let variables: BTreeMap<_, _> = variables.into_iter().collect();

        let mut voters = description.members();
        voters.retain(|member| !state.members.get(&member.name).is_some_and(|it| it.is_replica));
        let values = |option: &'static str| {
            let values = voters.iter().filter_map(|member| {
                let own = description.options(Some(&member.name)).remove(option);
                let described = own.or_else(|| description.options(None).remove(option));
                let described = described.as_ref().and_then(toml::Value::as_str);
                let described = described.filter(|it| !it.is_empty()).map(str::to_owned);
                described.or_else(|| from_variables(&variables, option))
            });
            values.collect::<BTreeSet<String>>()
        };
        Ok(BackupSettings {
            locations: values("backup-to"),
            key_files: values("backup-key-file").iter().map(|it| files.path.join(it)).collect(),
            cluster: u64::from_str_radix(&state.cluster_id, 16).ok().map(ClusterId),
            context: administrator(&resolved(&files.path)?, &state, environment),
            variables,
            dir: files.path,
        })
    }
}

/// Returns the value that a variable gives to an option.
fn from_variables(variables: &BTreeMap<String, String>, option: &str) -> Option<String> {
    let name = option.to_uppercase().replace('-', "_");
    let values = ["CALLBOARD", "ETCD"].map(|prefix| variables.get(&format!("{prefix}_{name}")));
    values.into_iter().flatten().find(|value| !value.is_empty()).cloned()
}

/// Returns the saved context of the directory, which may lead through a tunnel, or else one that
/// leads to the voters.
fn administrator(dir: &Path, state: &State, environment: &Environment) -> SavedContext {
    let saved = ContextFiles::find(environment).and_then(|files| files.load().ok());
    let mut saved = saved.unwrap_or_default().contexts.into_values();
    let own = saved.find(|it| it.setup_directory() == Some(dir) && it.user.is_none());
    own.unwrap_or_else(|| {
        let voters = state.members.values().filter(|member| !member.is_replica);
        SavedContext {
            endpoints: voters.flat_map(|member| member.client_urls.clone()).collect(),
            cacert: Some(dir.join("admin/ca.crt")),
            cert: Some(dir.join("admin/client.crt")),
            key: Some(dir.join("admin/client.key")),
            ..SavedContext::default()
        }
    })
}
