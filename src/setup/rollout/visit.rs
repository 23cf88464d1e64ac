//! The state of one command's visit to the hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use callboard_client::error::CommandError;

use super::{
    decision::{Policy, Restart, Standing},
    hosts::{HostError, Hosts},
    package::{Package, Upload},
    procedure::Halt,
};
use crate::{
    setup::{
        console::{Console, explained},
        member_files::MemberFiles,
        names::MemberAddress,
        protocol::{DataIds, Plan, Request},
    },
    types::Version,
};

/// How long a member that has not been restarted may take to be ready, as during an election.
pub(super) const SHORT_WAIT: Duration = Duration::from_secs(10);

/// A host that has been inspected.
pub(super) struct Host {
    pub member: MemberAddress,
    pub destination: String,
    pub files: MemberFiles,
    pub plan: Plan,
    pub standing: Standing,
    /// The package that the host still needs.
    pub upload: Option<Upload>,
    /// Why the host has failed the checks of its new limits or its package.
    pub objection: Option<String>,
}

/// The progress of a visit.
pub(super) struct Visit<'a> {
    pub hosts: &'a mut Hosts,
    pub policy: &'a Policy,
    pub package: Option<&'a Package>,
    /// The cluster version that the package must support, if a member has reported one.
    pub cluster_version: Option<Version>,
    /// The policy's restart, until each host has had its turn.
    pub restart: Option<Restart>,
    /// The result of each host's check of the package, by member. `None` once the host has the
    /// package.
    pub uploads: BTreeMap<String, Option<Upload>>,
    /// The members that could not be finished, by name, each as the report shows it.
    pub unfinished: BTreeMap<String, String>,
    /// The members whose hosts have revocations that the directory lacks.
    pub with_more_revocations: BTreeSet<String>,
    /// The members that are ready or, in a dry run, would have been started.
    pub ready: Vec<String>,
    pub halt: Option<Halt>,
    /// The voters whose new backup options could not be tried.
    pub untried_backups: Vec<String>,
    /// Whether only errors are reported, as when the founders lose their options for the founding.
    pub is_quiet: bool,
}

pub(super) fn label(member: &MemberAddress) -> String {
    format!("{} ({})", member.name, member.host)
}

impl<'a> Visit<'a> {
    pub fn new(
        hosts: &'a mut Hosts,
        policy: &'a Policy,
        package: Option<&'a Package>,
    ) -> Visit<'a> {
        Visit {
            hosts,
            policy,
            package,
            cluster_version: None,
            restart: policy.restart,
            uploads: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            with_more_revocations: BTreeSet::new(),
            ready: Vec::new(),
            halt: None,
            untried_backups: Vec::new(),
            is_quiet: false,
        }
    }

    /// Keeps a change from the remaining members. The first failure is the one that they name.
    pub fn stop(&mut self, new: Halt) {
        let includes_certificates = new.includes_certificates;
        self.halt.get_or_insert(new).includes_certificates |= includes_certificates;
    }

    pub fn await_ready(&mut self, host: &Host, wait: Duration) -> Result<(), HostError> {
        self.ready.retain(|name| *name != host.member.name);
        self.hosts
            .send::<DataIds>(&host.destination, &Request::AwaitReady { seconds: wait.as_secs() })?;
        self.ready.push(host.member.name.clone());
        Ok(())
    }

    pub fn fail(
        &mut self,
        member: &MemberAddress,
        error: CommandError,
        needs_label: bool,
        console: &mut Console<'_>,
    ) {
        console.print_all(needs_label.then(|| format!("{}:", label(member))));
        console.print(format!("  error: {}", explained(error).replace('\n', "\n    ")));
        self.unfinished.insert(member.name.clone(), label(member));
    }
}
