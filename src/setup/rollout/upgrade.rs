//! Gives a host a package and its files together, with one restart.

use super::{hosts::HostError, package::invocation, update::Update, visit::Host};
use crate::setup::{
    member_files::MemberFiles,
    protocol::{Action, Plan, Request},
};

impl Update<'_, '_, '_> {
    /// Writes the files and installs the package. With [`Action::Start`], the member then runs the
    /// new binary.
    pub(super) fn install_package(&mut self, action: Action) -> Result<(), HostError> {
        let Host { member, destination, upload, files, plan, .. } = self.host;
        let upload = upload.as_ref().expect("the host needs it");
        if !self.announce(Some(("install", format!(" the package {}", upload.version)))) {
            self.visit.ready.extend((action == Action::Start).then(|| member.name.clone()));
            return Ok(());
        }
        let overwrite = self.visit.policy.overwrite;
        let before = invocation(self.visit.hosts, destination)?;
        self.write_files(files, overwrite, plan)?;
        let installed = upload.install(self.visit.hosts, destination);
        if let Err(HostError::Unreachable(_)) = installed {
            return installed;
        }
        self.has_restarted = invocation(self.visit.hosts, destination)? != before;
        installed?;
        self.visit.uploads.insert(member.name.clone(), None);

        // A package starts no member that is down, and `policy-rc.d` can forbid its restart.
        if action == Action::Start && !(self.has_restarted && plan.service.is_running()) {
            let now = self.plan_for(files, overwrite)?;
            if !(self.has_restarted && now.service.is_running()) {
                let verb = if now.service.is_running() { "restart" } else { "start" };
                self.announce(Some((verb, String::new())));
                self.has_restarted = true;
                self.install(files.clone(), overwrite, &now, Action::Start)?;
            }
        }
        self.record_revocations(action);
        Ok(())
    }

    /// Installs files that are meant for the member's next start.
    pub(super) fn write_files(
        &mut self,
        files: &MemberFiles,
        overwrite: bool,
        plan: &Plan,
    ) -> Result<(), HostError> {
        let request = Request::Install {
            files: files.clone(),
            overwrite,
            changes: plan.changes.clone(),
            action: Action::Reload,
            skips_reload: true,
        };
        self.visit.hosts.send(&self.host.destination, &request)
    }
}
