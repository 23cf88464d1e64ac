//! Finds a cluster's directory through a saved context, and keeps that context's endpoints current.

use std::{collections::BTreeMap, env, ffi::OsStr, path::PathBuf};

use callboard_client::{
    error::CommandError,
    saved_contexts::{ContextFiles, SavedContext},
    settings::Environment,
};

use super::{
    ClusterDir,
    certificates::user_dir,
    state::{self, KnownMember},
};
use crate::setup::files::{quoted, resolved};

/// Selects an existing cluster's directory. The default selects that of the current context.
#[derive(Default)]
pub struct DirectorySelector {
    /// The directory itself, which takes precedence.
    pub dir: Option<PathBuf>,
    /// The name of a saved context.
    pub context: Option<String>,
}

impl DirectorySelector {
    pub(super) fn path(&self, environment: &Environment) -> Result<PathBuf, CommandError> {
        if let Some(path) = &self.dir {
            return Ok(path.clone());
        }
        let saved = ContextFiles::find(environment).map(|files| files.load()).transpose()?;
        let saved = saved.unwrap_or_default();
        let variable = ["CALLBOARD_CONTEXT", "ETCDCTL_CONTEXT"]
            .into_iter()
            .find_map(|name| environment.get(OsStr::new(name))?.to_str());
        let name = self.context.as_deref().or(variable).or(saved.current.as_deref());
        let hint = "name the directory of `setup cluster` with --dir";
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Err(CommandError::failure("no context is in use").with_hint(hint));
        };
        let path = saved.get(name)?.setup_directory().ok_or_else(|| {
            CommandError::failure(format!(
                "the context {name} is not from `setup cluster`, or its directory has moved"
            ))
            .with_hint(hint)
            .with_hint("`callboard context save` changes the paths of a context's certificates")
        })?;
        let relative = env::current_dir().ok().and_then(|here| path.strip_prefix(here).ok());
        Ok(relative.filter(|it| !it.as_os_str().is_empty()).unwrap_or(path).to_owned())
    }
}

impl ClusterDir {
    /// Opens the directory that `selector` or the current context selects. Fails while a restore of
    /// its cluster is unfinished.
    pub fn find(
        selector: &DirectorySelector,
        environment: &Environment,
    ) -> Result<ClusterDir, CommandError> {
        let dir = ClusterDir::find_for_recovery(selector, environment)?;
        let Some(recovery) = &dir.state.recovery else { return Ok(dir) };
        let state = dir.files.shown(state::FILE);
        Err(CommandError::failure("a restore of the cluster is unfinished")
            .with_hint(format!("to finish it, repeat `{}`", recovery.command))
            .with_hint(format!("if you have done that by hand, delete [recovery] from {state}")))
    }

    /// Like [`Self::find`], but also during a restore.
    pub fn find_for_recovery(
        selector: &DirectorySelector,
        environment: &Environment,
    ) -> Result<ClusterDir, CommandError> {
        ClusterDir::open(&selector.path(environment)?)
    }

    /// Returns the flag that a suggested command needs to select this directory, if any.
    pub fn selecting_flag(&self, environment: &Environment) -> String {
        let default =
            DirectorySelector::default().path(environment).and_then(|path| resolved(&path));
        let is_default = default.ok() == resolved(&self.files.path).ok();
        if is_default { String::new() } else { format!(" --dir {}", quoted(&self.files.path)) }
    }

    /// Returns the context of a user at these endpoints.
    pub fn context(
        &self,
        user: &str,
        endpoints: Vec<String>,
    ) -> Result<SavedContext, CommandError> {
        let dir = resolved(&self.files.path)?.join(user_dir(user));
        Ok(SavedContext {
            endpoints,
            cacert: Some(dir.join("ca.crt")),
            cert: Some(dir.join("client.crt")),
            key: Some(dir.join("client.key")),
            ..SavedContext::default()
        })
    }

    /// Returns whether a saved context is this cluster's administrator.
    fn is_own(&self, context: &SavedContext) -> bool {
        context
            .setup_directory()
            .is_some_and(|dir| resolved(&self.files.path).is_ok_and(|own| own == dir))
    }

    /// Returns the client URLs of the known members, except for replicas.
    pub fn voter_endpoints(&self) -> Vec<String> {
        let voters = self.state.members.values().filter(|member| !member.is_replica);
        voters.flat_map(|member| member.client_urls.clone()).collect()
    }

    /// Returns all endpoints at which the cluster may respond. Those of the administrator's context
    /// come first, because the user may have put a tunnel there.
    pub fn endpoints(&self, environment: &Environment) -> Vec<String> {
        let saved = ContextFiles::find(environment).and_then(|files| files.load().ok());
        let contexts = saved.unwrap_or_default().contexts.into_values();
        let saved = contexts.filter(|it| self.is_own(it)).flat_map(|it| it.endpoints);
        let described = self.description.members().into_iter().flat_map(|it| self.client_urls(&it));
        let mut endpoints = Vec::new();
        for url in saved.chain(self.voter_endpoints()).chain(described) {
            if !endpoints.contains(&url) {
                endpoints.push(url);
            }
        }
        endpoints
    }

    /// Records the cluster's members. The contexts follow when the directory is saved.
    pub fn set_known_members(&mut self, members: BTreeMap<String, KnownMember>) {
        let earlier = self.voter_endpoints();
        self.earlier_endpoints.get_or_insert_default().extend(earlier);
        let replicas = self.state.members.iter().filter(|(_, member)| member.is_replica);
        self.state.former_replicas.extend(replicas.map(|(name, _)| name.clone()));
        self.state
            .former_replicas
            .retain(|name| !members.contains_key(name) && self.description.member(name).is_some());
        self.state.members = members;
    }

    /// Updates the contexts that list the members. One with only a tunnel or a load balancer stays.
    pub(super) fn update_contexts(
        &mut self,
        environment: &Environment,
    ) -> Result<(), CommandError> {
        let Some(earlier) = self.earlier_endpoints.take() else { return Ok(()) };
        let Some(files) = ContextFiles::find(environment) else { return Ok(()) };
        let (mut saved, current, mut notes) = (files.load()?, self.voter_endpoints(), Vec::new());
        for (name, context) in saved.contexts.iter_mut().filter(|(_, it)| self.is_own(it)) {
            if !context.endpoints.iter().any(|url| earlier.contains(url) || current.contains(url)) {
                continue;
            }
            let is_gone = |url: &mut String| earlier.contains(url) && !current.contains(url);
            let removed = context.endpoints.extract_if(.., is_gone);
            notes.extend(removed.map(|url| format!("Removed {url} from the context {name}.")));
            for url in &current {
                if !context.endpoints.contains(url) {
                    context.endpoints.push(url.clone());
                    notes.push(format!("Added {url} to the context {name}."));
                }
            }
        }
        if !notes.is_empty() {
            files.store(&saved)?;
        }
        self.notes.extend(notes);
        Ok(())
    }
}
