//! The messages between `setup apply` and `setup agent`, which it runs on a host through `ssh`.
//!
//! Each is one line of JSON. The other side can be of the previous release, so a new field needs a
//! default until the next one.

use std::collections::{BTreeMap, BTreeSet};

use callboard_client::error::CommandError;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{console::explained, member_files::MemberFiles, recovery_protocol::RecoveryStep};

/// The start of the agent's first line, which it prints before it reads the request.
pub(super) const GREETING: &str = "callboard setup agent is ready";

/// A request. The response is a `Result` of the named type and an [`AgentError`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// Compares the files with the host's, and changes nothing. Returns a [`Plan`].
    Plan { files: MemberFiles, overwrite: bool },
    /// Installs the files, provided that the plan still has these `changes`. Returns nothing.
    Install {
        files: MemberFiles,
        overwrite: bool,
        changes: Vec<String>,
        action: Action,
        /// Whether the files are for another binary than the running one.
        skips_reload: bool,
    },
    /// Waits until the member is ready. Returns its [`DataIds`].
    AwaitReady { seconds: u64 },
    /// Carries out a step of `setup restore`, for the member that the files describe.
    Recover { files: MemberFiles, overwrite: bool, step: RecoveryStep },
}

/// Why the agent has rejected a request.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AgentError {
    pub kind: ErrorKind,
    /// The message with its hints.
    pub message: String,
}

/// The errors on which the workstation acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ErrorKind {
    /// The files lack some of the host's revocations.
    LacksRevocations,
    #[serde(other)]
    Other,
}

impl AgentError {
    pub fn new(kind: ErrorKind, error: CommandError) -> AgentError {
        AgentError { kind, message: explained(error) }
    }
}

impl From<CommandError> for AgentError {
    fn from(error: CommandError) -> AgentError {
        AgentError::new(ErrorKind::Other, error)
    }
}

/// Encodes a response. It begins a line, whatever the login scripts have printed.
pub(super) fn encode_response(response: &Result<impl Serialize, AgentError>) -> String {
    format!("\n{}", serde_json::to_string(response).expect("it is plain data"))
}

/// Finds the response in an agent's output.
pub(super) fn decode_response<T: DeserializeOwned>(output: &str) -> Option<Result<T, AgentError>> {
    output.lines().rev().find_map(|line| serde_json::from_str(line).ok())
}

/// How much is installed, and what happens to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Action {
    /// Install only the TLS files, and reload the service if it is running.
    Certificates,
    /// Install all files, and reload the service if it is running.
    Reload,
    /// Install all files, and start or restart the service.
    Start,
}

/// The state of the unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ServiceState {
    /// The member has reported that it serves clients.
    Active,
    /// The process runs, but has not reported that yet.
    Starting,
    /// The process has exited with an error.
    Failed,
    #[default]
    Stopped,
}

impl ServiceState {
    pub fn is_running(self) -> bool {
        matches!(self, ServiceState::Active | ServiceState::Starting)
    }
}

/// The cluster and the member to which a data directory belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataIds {
    pub cluster: u64,
    pub member: u64,
}

/// What a host has in the member's data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StoredData {
    #[default]
    Empty,
    /// The files are corrupt, or not those of a Callboard member.
    Unreadable,
    Of(DataIds),
}

/// The state of a host, and what an installation would change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Plan {
    pub service: ServiceState,
    pub data: StoredData,
    /// The commands that stop the service and move its data aside.
    pub set_aside: String,
    /// Whether this member has been installed on the host before.
    pub is_installed: bool,
    /// Whether the member replaces itself if it has lost its data.
    pub has_auto_rejoin: bool,
    /// Whether the member's next start would remove the other members.
    pub has_force_new_cluster: bool,
    /// The differences, as lines for the report.
    pub changes: Vec<String>,
    /// The TLS files among the differences.
    pub changed_tls_files: BTreeSet<String>,
    /// The TLS files that the configuration on the host does not name.
    pub unused_tls_files: BTreeSet<String>,
    /// The options and files that the running process has not applied, and cannot reload.
    pub restart_for: BTreeSet<String>,
    /// The options and variables that are set only on the host. They are kept.
    pub local_options: BTreeSet<String>,
    /// The flags and variables of the service that the new configuration begins to override.
    pub overridden: Vec<String>,
    /// The options whose paths the service cannot use, each with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unusable_paths: BTreeMap<String, String>,
    /// The host's version of the directory, if the files are from a copy that lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown_version: Option<String>,
    /// What the installation would replace, if the member has been installed before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Previous>,
}

/// The parts of a host that an installation replaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Previous {
    pub config: String,
    /// The other files that change, with `None` for those that the host lacks.
    pub files: BTreeMap<String, Option<String>>,
    /// The version of the directory that the host has.
    pub version: Option<String>,
}

impl Plan {
    /// Returns the names of the options and files that an installation would change.
    pub fn changed_names(&self) -> impl Iterator<Item = &str> {
        self.changes.iter().filter_map(|line| Some(line.split_once(": ")?.0))
    }

    /// Fails if the host's checks forbid an action.
    pub fn check(&self, action: Action) -> Result<(), CommandError> {
        let has_changes = match action {
            Action::Certificates => !self.changed_tls_files.is_empty(),
            Action::Reload | Action::Start => !self.changes.is_empty(),
        };
        if has_changes && self.unknown_version.is_some() {
            return Err(outdated_copy());
        }
        if action == Action::Start { self.check_paths() } else { Ok(()) }
    }

    /// Fails if the service cannot use a path that it needs to start.
    pub fn check_paths(&self) -> Result<(), CommandError> {
        let paths = self.unusable_paths.iter().map(|(option, why)| format!("{option}: {why}"));
        if !self.unusable_paths.is_empty() {
            return Err(CommandError::failure(paths.collect::<Vec<_>>().join("\n"))
                .with_hint("correct the option, or prepare the path on the host"));
        }
        Ok(())
    }
}

/// Returns the error for files that lack the host's version of the directory.
pub(super) fn outdated_copy() -> CommandError {
    CommandError::failure("these files are outdated: the host has been updated from a later copy")
        .with_hint(
            "use the latest copy of the cluster's directory; if that is lost, pass --overwrite",
        )
}

/// Returns the entry of [`Plan::restart_for`] for a process that is not of the `installed` release.
pub(super) fn release_reason(installed: &str) -> String {
    format!("the installed release {installed}")
}

/// Returns the release in the output of `callboard version`.
pub(super) fn reported_release(output: &str) -> Option<&str> {
    output.lines().find_map(|line| line.strip_prefix("Callboard Version: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_its_kind_whichever_agent_sends_it() {
        let error = |kind, message: &str| Err(AgentError { kind, message: message.to_owned() });
        for response in [Ok(7), error(ErrorKind::LacksRevocations, "a\nb")] {
            let output = format!("{GREETING}{}", encode_response(&response));
            assert_eq!(decode_response::<u8>(&output), Some(response));
        }
        let known = r#"{"Err":{"kind":"lacks-revocations","message":"a"}}"#;
        for (output, expected) in [
            // An agent of release 0.10.0 repeats an error as a plain message.
            (format!("{known}\n{}", r#"{"Err":"a"}"#), error(ErrorKind::LacksRevocations, "a")),
            (r#"{"Err":{"kind":"new","message":"a"}}"#.to_owned(), error(ErrorKind::Other, "a")),
        ] {
            assert_eq!(decode_response::<u8>(&output), Some(expected));
        }
        assert_eq!(decode_response::<u8>(GREETING), None);
    }

    #[test]
    fn the_released_format_is_kept() {
        for text in [
            include_str!("../../tests/golden/formats/setup-v1/plan.json"),
            include_str!("../../tests/golden/formats/setup-v1/plan-previous.json"),
        ] {
            let parsed: Plan = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&parsed).unwrap(), text.trim());
        }
    }
}
