//! The steps of a recovery on a single host.

use std::time::Duration;

use callboard_client::error::CommandError;
use serde::de::DeserializeOwned;

use super::participants::on_host;
use crate::setup::{
    console::{Console, listed},
    directory::{ClusterDir, Renewal},
    names::MemberAddress,
    protocol::{Action, DataIds, Plan, Request},
    recovery_protocol::RecoveryStep,
    rollout::visit::{Host, Visit, label},
};

/// A recovery's access to the hosts and the directory.
pub(super) struct Steps<'a, 'v, 'c> {
    pub visit: &'a mut Visit<'v>,
    pub dir: &'a mut ClusterDir,
    pub console: &'a mut Console<'c>,
}

impl Steps<'_, '_, '_> {
    /// Brings the files of the members up to date, and saves the directory.
    pub fn save(&mut self, members: &[MemberAddress]) -> Result<(), CommandError> {
        self.dir.refresh_members(members, Renewal::IfNeeded);
        self.dir.record_version(members)?;
        self.dir.save(self.console)
    }

    /// Sends a step to a host's agent.
    pub fn send<T: DeserializeOwned>(
        &mut self,
        host: &Host,
        step: RecoveryStep,
    ) -> Result<T, CommandError> {
        let files = self.dir.member_files(&host.member.name)?;
        let request = Request::Recover { files, overwrite: self.visit.policy.overwrite, step };
        let response = self.visit.hosts.send(&host.destination, &request);
        response.map_err(on_host(&host.member))
    }

    /// Stops a host's member, moves its data aside, and installs the package if the host needs it.
    pub fn set_aside(&mut self, host: &Host) -> Result<(), CommandError> {
        let Host { member, destination, .. } = host;
        self.console.print(format!("{}:\n  stopping", label(member)));
        let moved: Vec<String> = self.send(host, RecoveryStep::SetAside)?;
        if !moved.is_empty() {
            self.console.print(format!("  moved the old data to {}", listed(moved)));
        }
        if let Some(upload) = self.visit.uploads.get_mut(&member.name).and_then(Option::take) {
            self.console.print(format!("  installing the package {}", upload.version));
            upload.install(self.visit.hosts, destination).map_err(on_host(member))?;
        }
        Ok(())
    }

    /// Compares a host with the directory's current files.
    pub fn plan(&mut self, host: &Host) -> Result<Plan, CommandError> {
        let files = self.dir.member_files(&host.member.name)?;
        let request = Request::Plan { files, overwrite: self.visit.policy.overwrite };
        self.visit.hosts.send(&host.destination, &request).map_err(on_host(&host.member))
    }

    /// Installs the directory's current files, unless the member is running.
    pub fn install(&mut self, host: &Host, action: Action) -> Result<(), CommandError> {
        let plan = self.plan(host)?;
        if plan.service.is_running() {
            return Ok(());
        }
        let request = Request::Install {
            files: self.dir.member_files(&host.member.name)?,
            overwrite: self.visit.policy.overwrite,
            changes: plan.changes,
            action,
            skips_reload: false,
        };
        self.visit.hosts.send(&host.destination, &request).map_err(on_host(&host.member))
    }

    /// Waits until a host's member is ready, and returns the IDs of its data.
    pub fn await_ready(&mut self, host: &Host, wait: Duration) -> Result<DataIds, CommandError> {
        let request = Request::AwaitReady { seconds: wait.as_secs() };
        self.visit.hosts.send(&host.destination, &request).map_err(on_host(&host.member))
    }
}
