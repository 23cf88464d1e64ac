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

pub use self::request::{RestoreRequest, RestoreSource, SnapshotFile};
use self::{
    growth::{Growth, has_data_of},
    participants::Participants,
    replacement::Replacement,
    steps::Steps,
};
use super::{Rollout, refresh::refresh_users, visit::Visit};
use crate::setup::{
    console::{Console, listed},
    directory::{ClusterDir, Recovery, RecoveryResult},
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
        let (id, former) = (dir.cluster_id(), dir.recovered_cluster_id());
        let earlier_result = record.as_ref().and_then(|record| record.result);
        let is_repetition = record.as_ref().is_some_and(|record| request.is_repetition_of(record));
        let observation = match earlier_result {
            Some(_) if is_repetition => None,
            _ => Some(RunningCluster::observe(dir, console.environment).map_err(untouched)?),
        };

        let hosts = self.hosts.as_mut().expect("the command has no --no-ssh");
        let visit = &mut Visit::new(hosts, &self.policy, self.package.as_ref());
        let participants = Participants::find(visit, dir, request, console);
        let participants = &participants.map_err(untouched)?;
        let has_new_data = participants.hosts.iter().any(|host| has_data_of(host.plan.data, id));
        let steps = &mut Steps { visit, dir, console };
        let earlier_result = earlier_result.filter(|_| has_new_data);
        let is_ambiguous = request.cluster.is_none() && request.snapshot_checksum().is_none();
        if earlier_result.is_some() && !is_repetition && is_ambiguous {
            let message =
                format!("an unfinished restore has replaced the cluster {former:x} with {id:x}");
            let hint = "select the one whose data to restore with --cluster";
            return Err(untouched(CommandError::failure(message).with_hint(hint)));
        }
        let result = if let Some(result) = earlier_result.filter(|_| is_repetition) {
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
        self.run(dir, console).map_err(unfinished)?;
        let record = dir.state.recovery.take().unwrap_or_default();
        dir.save(console)?;
        print_result(dir, participants, &record, result, console);
        Ok(())
    }
}

fn print_result(
    dir: &ClusterDir,
    participants: &Participants,
    record: &Recovery,
    result: RecoveryResult,
    console: &mut Console<'_>,
) {
    let flag = dir.selecting_flag(console.environment);
    if !participants.awaited.is_empty() {
        console.print(format!(
            "Warning: these replicas serve old data until they reach the new cluster: {}. Run \
             `callboard setup apply{flag}` once their hosts respond.",
            listed(participants.awaited.iter().map(|member| &member.name))
        ));
    }
    for name in &record.rekeyed {
        let command = format!("callboard setup revoke {name}{flag}");
        console.print(format!("To revoke the keys on the former host of {name}, run: {command}"));
    }
    console.print(format!(
        "Restored revision {} as revision {} of the cluster {}, which replaces {}. Its members are \
         ready: {}.",
        result.source_revision,
        result.first_revision,
        dir.state.cluster_id,
        listed(&record.former_cluster_ids),
        listed(participants.members().into_iter().map(|member| member.name))
    ));
}
