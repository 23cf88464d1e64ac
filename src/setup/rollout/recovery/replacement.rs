//! The first half of a recovery: checks the source, stops the old cluster, and gives one member the
//! data of a new one.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _},
    path::Path,
};

use callboard_client::{
    error::CommandError, input::ask_yes_or_no, rpc::api::etcdserverpb::StatusRequest,
};

use super::{
    participants::{Participants, on_host},
    passwords::find_withdrawals,
    report::Findings,
    request::{RestoreRequest, RestoreSource, SnapshotFile},
    steps::Steps,
};
use crate::{
    setup::{
        connection::Connection,
        directory::{ClusterDir, Recovery, RecoveryResult, Renewal},
        files::quoted,
        protocol::{Action, StoredData},
        recovery_protocol::{
            OldData, RecoveryStep, RestoredData, Source, SourceSummary, Withdrawal,
        },
        rollout::visit::Host,
        running_cluster::RunningCluster,
    },
    storage::{
        backup::{LogPosition, RestorePoint},
        mvcc::auth::ROOT,
    },
    types::ClusterId,
};

/// A replacement that has passed its checks, and has been confirmed.
pub(super) struct Replacement<'a> {
    request: &'a RestoreRequest,
    participants: &'a Participants,
    /// The host that reads the source, and founds the new cluster.
    first: &'a Host,
    source: Source,
    withdrawals: Vec<Withdrawal>,
}

impl<'a> Replacement<'a> {
    /// Checks the source, and asks the user. Changes nothing. `running` is the old cluster, if that
    /// has a quorum.
    pub fn prepare(
        steps: &mut Steps<'_, '_, '_>,
        request: &'a RestoreRequest,
        participants: &'a Participants,
        running: Option<&RunningCluster>,
    ) -> Result<Replacement<'a>, CommandError> {
        let (hosts, record) = (&participants.hosts, steps.dir.state.recovery.clone());
        let own = ClusterId(steps.dir.recovered_cluster_id());
        let old = OldData {
            cluster: request.cluster.unwrap_or(own),
            may_be_aside: record.is_some() || request.cluster.is_some(),
        };
        let is_snapshot = matches!(request.source, RestoreSource::Snapshot(_));
        if !old.may_be_aside && !is_snapshot && running.is_none() {
            check_cluster_id(steps.dir, hosts)?;
        }
        let first = match &request.source {
            RestoreSource::Member(name) => hosts.iter().find(|host| host.member.name == *name),
            _ => hosts.first(),
        };
        let first =
            first.ok_or_else(|| CommandError::failure("the source is lost or unreachable"))?;

        let mut notice = None;
        let mut source = match &request.source {
            RestoreSource::Backup(selection) => {
                let mut selection = selection.clone();
                let record = record.filter(|record| request.is_repetition_of(record));
                if let Some(position) = record.and_then(|it| LogPosition::parse(&it.position?)) {
                    selection.point = RestorePoint::Position(position);
                    notice = Some(
                        "that is the point which the unfinished restore has chosen".to_owned(),
                    );
                }
                selection.is_cluster_certain =
                    request.cluster.is_some() || running.is_some_and(|it| it.id == own.0);
                Source::Backup(old.cluster, selection)
            }
            RestoreSource::Snapshot(file) => upload(steps, first, file)?,
            RestoreSource::Member(_) => Source::Member(old),
        };
        // The other members are surveyed first, so that a source which keeps up is not behind them.
        let mut surveys = Vec::new();
        for host in hosts {
            let survey = steps.send(host, RecoveryStep::Survey(old));
            surveys.push((host.member.name.as_str(), survey?));
        }
        let mut summary: SourceSummary = steps.send(first, RecoveryStep::Check(source.clone()))?;
        summary.notices.extend(notice);
        // The restore reads what has been checked, wherever that is by then.
        match (&mut source, summary.position) {
            (Source::Backup(_, selection), Some(at)) => {
                selection.point = RestorePoint::Position(at);
                selection.is_cluster_certain = true;
            }
            (Source::Member(old), _) => old.may_be_aside = true,
            _ => {}
        }
        let withdrawals = find_withdrawals(steps.dir, &mut summary)?;

        let findings = Findings {
            request,
            participants,
            cluster: old.cluster,
            replaced: own,
            running_revision: running.and_then(|cluster| revision_of(steps.dir, cluster)),
            surveys,
            source: summary,
            has_backup: steps.dir.description.options(None).contains_key("backup-to"),
        };
        findings.check()?;
        steps.console.print_all(findings.lines());
        if !request.is_confirmed {
            confirm()?;
        }
        // An upload lasts only as long as its connection, which may have ended during the prompt.
        if let (Source::Snapshot(uploaded), RestoreSource::Snapshot(file)) =
            (&source, &request.source)
        {
            let test = format!("test -f {}", quoted(Path::new(uploaded)));
            if !steps.visit.hosts.run(&first.destination, &test).is_ok_and(|it| it.is_success) {
                source = upload(steps, first, file)?;
            }
        }
        Ok(Replacement { request, participants, first, source, withdrawals })
    }

    /// Records the recovery, so that a repetition continues it, and other commands wait for it.
    pub fn record(&self, steps: &mut Steps<'_, '_, '_>) -> Result<(), CommandError> {
        let Participants { hosts, replicas, moved, .. } = self.participants;
        let position = match (&self.request.source, &self.source) {
            (RestoreSource::Backup(asked), Source::Backup(_, found)) => {
                match (asked.point, found.point) {
                    (RestorePoint::Time(_), RestorePoint::Position(at)) => Some(at.to_string()),
                    _ => None,
                }
            }
            _ => None,
        };
        let dir = &mut *steps.dir;
        let Recovery { mut rekeyed, mut former_cluster_ids, .. } =
            dir.state.recovery.take().unwrap_or_default();
        if !former_cluster_ids.contains(&dir.state.cluster_id) {
            former_cluster_ids.push(dir.state.cluster_id.clone());
        }
        // A new host gets new keys, so that those on the former host can be revoked.
        for Host { member, plan, .. } in hosts {
            let is_new = !plan.is_installed && dir.state.members.contains_key(&member.name);
            if is_new && rekeyed.insert(member.name.clone()) {
                dir.mark_replaced(&member.name);
                dir.refresh_members(std::slice::from_ref(member), Renewal::Now { days: None });
            }
        }
        dir.state.recovery = Some(Recovery {
            command: self.request.command.clone(),
            snapshot_checksum: self.request.snapshot_checksum().map(str::to_owned),
            position,
            former_cluster_ids,
            voters: self.participants.voters(),
            replicas: replicas.clone(),
            moved: moved.clone(),
            rekeyed,
            result: None,
        });
        steps.save(&self.participants.members())
    }

    /// Moves the old data aside on all hosts, and restores the first. Starts no member.
    pub fn run(self, steps: &mut Steps<'_, '_, '_>) -> Result<RecoveryResult, CommandError> {
        let Replacement { participants, first, source, withdrawals, .. } = self;
        // A member that is the source stops last, so that it gets what the others still commit.
        let others = participants.hosts.iter().filter(|host| host.member != first.member);
        for host in others.rev().chain([first]) {
            steps.set_aside(host)?;
        }
        // Without its files, the host would take the restored data for that of a foreign cluster.
        steps.install(first, Action::Reload)?;
        steps.console.print("  restoring");
        let restored: RestoredData =
            steps.send(first, RecoveryStep::Restore(source, withdrawals))?;
        steps.console.print_all(restored.notices.iter().map(|notice| format!("  {notice}")));

        let dir = &mut *steps.dir;
        dir.state.cluster_id = format!("{:x}", restored.cluster);
        let result = RecoveryResult {
            source_revision: restored.source_revision.0,
            first_revision: restored.revision.0,
        };
        if let Some(record) = &mut dir.state.recovery {
            record.result = Some(result);
        }
        dir.state.attempts.clear();
        dir.state.awaiting_revocations.retain(|name| *name == first.member.name);
        dir.set_known_members(BTreeMap::from([(
            first.member.name.clone(),
            dir.as_known(&first.member),
        )]));
        steps.save(&participants.members())?;
        Ok(result)
    }
}

/// Fails if a voter has the data of another cluster than the directory's, as after a restore by hand.
fn check_cluster_id(dir: &ClusterDir, hosts: &[Host]) -> Result<(), CommandError> {
    let own = dir.cluster_id();
    for Host { member, plan, .. } in hosts {
        if let StoredData::Of(ids) = plan.data
            && ids.cluster != own
            && dir.state.members.get(&member.name).is_some_and(|known| !known.is_replica)
        {
            let (name, other) = (&member.name, ids.cluster);
            return Err(CommandError::failure(format!(
                "{name} has the data of the cluster {other:x}, but the directory has recorded {own:x}"
            ))
            .with_hint("select the cluster to restore with --cluster"));
        }
    }
    Ok(())
}

/// Copies a snapshot to a host, under its own name, which tells a `.snap` file from a database.
fn upload(
    steps: &mut Steps<'_, '_, '_>,
    host: &Host,
    file: &SnapshotFile,
) -> Result<Source, CommandError> {
    let name = file.path.file_name().unwrap_or_default().to_string_lossy();
    let dir = steps.visit.hosts.upload(&host.destination, &name, &file.contents);
    Ok(Source::Snapshot(dir.map_err(on_host(&host.member))?.join(&*name).display().to_string()))
}

fn revision_of(dir: &ClusterDir, cluster: &RunningCluster) -> Option<i64> {
    let root = Connection::new(dir, ROOT, &cluster.endpoints).ok()?;
    Some(root.call_once(StatusRequest {}).ok()?.header?.revision)
}

/// Fails unless the user agrees on a terminal.
fn confirm() -> Result<(), CommandError> {
    if !io::stdin().is_terminal() {
        return Err(CommandError::failure("the restore needs a confirmation")
            .with_hint("run the command on a terminal, or pass --yes"));
    }
    if ask_yes_or_no("Restore the cluster?")? {
        Ok(())
    } else {
        Err(CommandError::failure("the restore was declined"))
    }
}
