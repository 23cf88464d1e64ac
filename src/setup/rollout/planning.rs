//! Gets a host's plan from the binary that the member will run.

use std::path::Path;

use callboard_client::error::CommandError;

use super::{
    hosts::HostError,
    visit::{Host, Visit, label},
};
use crate::{
    config::PACKAGED_FILE,
    setup::{
        console::{Console, explained},
        member_files::{CONFIG, MemberFiles},
        options::{self, OptionsFile},
        protocol::{ErrorKind, Plan, Request, StoredData},
    },
};

impl Visit<'_> {
    /// Checks the package on a host, and sets the host's plan.
    pub fn plan(&mut self, host: &mut Host, console: &mut Console<'_>) -> Result<(), CommandError> {
        if !self.prepare_package(host, console)? {
            host.plan.changes.push("new configuration and certificates".to_owned());
            return Ok(());
        }
        host.plan = match host.upload.as_ref().map(|upload| upload.binary.clone()) {
            Some(binary) => self.plan_with_package(host, &binary)?,
            // A host without a working binary can report only what is wrong with the package.
            None => self.ask_agent(host, None).map_err(|error| {
                host.objection.take().map_or_else(|| error.into(), CommandError::failure)
            })?,
        };
        Ok(())
    }

    /// Checks the package on a host. A host without Callboard has no member to harm, so it gets the
    /// package now. Returns false if a dry run leaves the host without Callboard.
    fn prepare_package(
        &mut self,
        host: &mut Host,
        console: &mut Console<'_>,
    ) -> Result<bool, CommandError> {
        let Some(package) = self.package else { return Ok(true) };
        let (name, destination) = (&host.member.name, &host.destination);
        let known = self.uploads.get(name).cloned();
        let upload = || package.upload(self.hosts, destination, self.cluster_version);
        host.upload = match known.map_or_else(upload, Ok) {
            Err(HostError::Rejected(error)) => {
                host.objection = Some(explained(error));
                return Ok(true);
            }
            upload => upload?,
        };
        let is_first = host.upload.as_ref().map(|upload| upload.is_first(self.hosts, destination));
        let is_first = is_first.transpose()?.unwrap_or_default();
        if let Some(upload) = host.upload.take_if(|_| is_first && !self.policy.is_dry_run) {
            let label = label(&host.member);
            console.print(format!("{label}:\n  installing the package {}", upload.version));
            upload.install(self.hosts, destination)?;
        }
        self.uploads.insert(name.clone(), host.upload.clone());
        Ok(!is_first || host.upload.is_none())
    }

    /// Returns the plan of the package's `binary`, and leaves the agent that has made it selected.
    ///
    /// An older release cannot read a configuration that still has an option of a later one. The
    /// installed binary then compares and writes the files, and the package's checks the result.
    fn plan_with_package(&mut self, host: &mut Host, binary: &str) -> Result<Plan, HostError> {
        let first = self.ask_agent(host, Some(binary));
        // After its restart, the member could not work with peers of the release that it has now.
        let has_member = |plan: &Plan| plan.service.is_running() || plan.data != StoredData::Empty;
        if first.as_ref().is_ok_and(has_member) {
            self.hosts.check_installed_release(&host.destination)?;
        }
        let first = match first {
            Ok(plan) if plan.is_installed && plan.data != StoredData::Unreadable => {
                return Ok(plan);
            }
            Err(error @ HostError::Unreachable(_)) => return Err(error),
            first => first,
        };
        let installed = self.ask_agent(host, None).ok().filter(|plan| plan.is_installed);
        self.hosts.select_agent(&host.destination, Some(binary))?;
        let Some(mut plan) = installed else { return first };

        let request =
            Request::Plan { files: with_local_options(&host.files, &plan)?, overwrite: true };
        let verdict = self.hosts.send::<Plan>(&host.destination, &request);
        self.hosts.select_agent(&host.destination, None)?;
        match verdict {
            Ok(verdict) => {
                plan.unusable_paths.extend(verdict.unusable_paths);
                if verdict.data == StoredData::Unreadable && plan.data != verdict.data {
                    host.objection = Some("the package cannot read the member's data".to_owned());
                }
            }
            Err(HostError::Rejected(error)) => {
                host.objection = Some(format!(
                    "the package rejects the configuration: {}\ncorrect cluster.toml, or the \
                     option that is set only on the host",
                    explained(error)
                ));
            }
            Err(error) => return Err(error),
        }
        Ok(plan)
    }

    /// Selects the agent of an unpacked `binary`, or the installed one, and asks it for its plan.
    fn ask_agent(&mut self, host: &Host, binary: Option<&str>) -> Result<Plan, HostError> {
        self.hosts.select_agent(&host.destination, binary)?;
        let request = Request::Plan { files: host.files.clone(), overwrite: self.policy.overwrite };
        let response = self.hosts.exchange(&host.destination, &request)?;
        if response.as_ref().is_err_and(|error| error.kind == ErrorKind::LacksRevocations) {
            self.with_more_revocations.insert(host.member.name.clone());
        }
        Ok(response?)
    }
}

/// Returns the files with the edits that the host keeps, according to its `plan`.
fn with_local_options(files: &MemberFiles, plan: &Plan) -> Result<MemberFiles, HostError> {
    let parse = |text| OptionsFile::parse(Path::new(CONFIG), text).map_err(HostError::Rejected);
    let Some(previous) = plan.previous.as_ref().filter(|_| !plan.local_options.is_empty()) else {
        return Ok(files.clone());
    };
    let (file, current) = (parse(&files.config)?, parse(&previous.config)?.options);
    let mut local = current.clone();
    // The agent would look for these among the member's files.
    for (option, name) in options::relative_files(&current) {
        let path = Path::new(PACKAGED_FILE).with_file_name(name);
        local.insert(option.to_owned(), path.to_string_lossy().as_ref().into());
    }
    let mut options = file.options.clone();
    for name in &plan.local_options {
        options::copy(name, &local, &mut options);
    }
    Ok(MemberFiles { config: file.text_with(&options), ..files.clone() })
}
