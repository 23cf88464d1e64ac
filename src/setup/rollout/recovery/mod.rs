//! Replaces a cluster with a new one that has the data of a backup, a snapshot or a member.
//!
//! [`participants`] checks all hosts. [`replacement`] moves their data aside and restores one member,
//! from which [`growth`] builds the cluster. The ordinary rollout then verifies every member.

mod decision;
mod growth;
mod participants;
mod passwords;
mod replacement;
mod report;
mod request;
mod steps;

use callboard_client::error::CommandError;

pub use self::request::{RestoreRequest, RestoreSource};
use self::{
    growth::{Growth, has_data_of},
    participants::Participants,
    replacement::Replacement,
    steps::Steps,
};
use super::{Rollout, refresh::refresh_users, visit::Visit};
use crate::setup::{
    console::{Console, listed},
    directory::{ClusterDir, RecoveryResult},
    running_cluster::RunningCluster,
};

impl Rollout {
    /// Fails unless a new cluster has the source's data, and all reachable members serve it.
    pub(in crate::setup) fn recover(
        &mut self,
        dir: &mut ClusterDir,
        request: &RestoreRequest,
        console: &mut Console<'_>,
    ) -> Result<(), CommandError> {
        let record = dir.state.recovery.clone();
        let untouched = |error: CommandError| match &record {
            Some(record) => error.with_hint(format!("`{}` is still unfinished", record.command)),
            None => error.with_hint("no member was stopped, and no data was changed"),
        };
        let unfinished = |error: CommandError| {
            error.with_hint("the restore is unfinished; remove the cause, and repeat the command")
        };
        refresh_users(&self.policy, dir, console).map_err(untouched)?;
        let repeated = record.as_ref().filter(|record| record.command == request.command);
        let earlier_result = repeated.and_then(|record| record.result.clone());
        let observation = match earlier_result {
            Some(_) => None,
            None => Some(RunningCluster::observe(dir, console.environment).map_err(untouched)?),
        };

        let hosts = self.hosts.as_mut().expect("the command has no --no-ssh");
        let visit = &mut Visit::new(hosts, &self.policy, self.package.as_ref());
        let participants = Participants::find(visit, dir, request, console);
        let participants = &participants.map_err(untouched)?;
        let id = dir.cluster_id();
        let has_new_data = participants.hosts.iter().any(|host| has_data_of(host.plan.data, id));
        let steps = &mut Steps { visit, dir, console };
        let result = if let Some(result) = earlier_result.filter(|_| has_new_data) {
            steps.console.print("The data has been restored. Continuing with the members.");
            result
        } else {
            let running = observation.as_ref().and_then(|it| it.cluster());
            let replacement = Replacement::prepare(steps, request, participants, running);
            let replacement = replacement.map_err(untouched)?;
            replacement.record(steps).map_err(untouched)?;
            replacement.run(steps).map_err(unfinished)?
        };
        Growth::start(steps, participants).and_then(Growth::run).map_err(unfinished)?;

        if !participants.awaited.is_empty() {
            self.policy.only = participants.members().into_iter().map(|it| it.name).collect();
        }
        self.update_hosts(dir, console).map_err(unfinished)?;
        let rekeyed = dir.state.recovery.take().unwrap_or_default().rekeyed;
        dir.save(console)?;
        let flag = dir.selecting_flag(console.environment);
        console.print_all(rekeyed.iter().map(|name| {
            format!("To revoke the keys on the former host of {name}, run: callboard setup revoke {name}{flag}")
        }));
        print_result(dir, participants, &result, console);
        Ok(())
    }
}

fn print_result(
    dir: &ClusterDir,
    participants: &Participants,
    result: &RecoveryResult,
    console: &mut Console<'_>,
) {
    let RecoveryResult { former_cluster_id, source_revision, first_revision } = result;
    let flag = dir.selecting_flag(console.environment);
    if !participants.awaited.is_empty() {
        console.print(format!(
            "Warning: these replicas serve old data until they reach the new cluster: {}. Run \
             `callboard setup apply{flag}` once their hosts respond.",
            listed(participants.awaited.iter().map(|member| &member.name))
        ));
    }
    console.print(format!(
        "Restored revision {source_revision} as revision {first_revision} of the cluster {}, which \
         replaces {former_cluster_id}. Its members are ready: {}.",
        dir.state.cluster_id,
        listed(participants.members().into_iter().map(|member| member.name))
    ));
}
