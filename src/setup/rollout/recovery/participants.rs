//! Finds the members of the new cluster, and checks their hosts before any is stopped.

use std::collections::BTreeSet;

use callboard_client::error::CommandError;

use super::{
    decision::{Candidate, Outcome, Placement, Role, decide},
    request::{RestoreRequest, RestoreSource},
};
use crate::{
    setup::{
        connection::fetch_from_each,
        console::{Console, explained},
        directory::{ClusterDir, Phase, Renewal},
        names::MemberAddress,
        protocol::{Action, outdated_copy, reported_release},
        rollout::{
            decision::{Standing, choose_action},
            visit::{Host, Visit, label},
        },
    },
    storage::mvcc::auth::ROOT,
};

/// The members that a recovery knows, by what becomes of them.
#[derive(Default)]
pub(super) struct Participants {
    /// The inspected hosts of the new cluster, with the voters first.
    pub hosts: Vec<Host>,
    /// The unreachable replicas.
    pub awaited: Vec<MemberAddress>,
    pub left_out: BTreeSet<String>,
    /// The members that are to be replicas.
    pub replicas: BTreeSet<String>,
    /// The members that have a new host at another address.
    pub moved: BTreeSet<String>,
}

impl Participants {
    /// Fails unless each old voter can be stopped or is lost, and all hosts pass their checks.
    pub fn find(
        visit: &mut Visit<'_>,
        dir: &mut ClusterDir,
        request: &RestoreRequest,
        console: &mut Console<'_>,
    ) -> Result<Participants, CommandError> {
        let record = dir.state.recovery.clone().unwrap_or_default();
        let (mut found, mut members, mut errors) =
            (Participants::default(), Vec::new(), Vec::new());
        for name in dir.member_names() {
            let (member, known) = (dir.description.member(&name), dir.state.members.get(&name));
            let role = match known {
                Some(known) if known.is_replica => Role::Replica,
                Some(_) => Role::Voter,
                None if record.voters.contains(&name) => Role::Voter,
                None if record.replicas.contains(&name) => Role::Replica,
                None => Role::Outsider,
            };
            let has_other_address = member
                .as_ref()
                .zip(known)
                .is_some_and(|(it, old)| dir.peer_urls(it) != old.peer_urls);
            let placement = match member {
                None => Placement::Undescribed,
                Some(_) if has_other_address || record.moved.contains(&name) => Placement::Moved,
                Some(_) => Placement::Same,
            };
            let is_lost = request.lost.contains(&name);
            if is_lost && (placement != Placement::Moved || has_other_address) {
                errors.extend(check_lost(dir, &name).err());
            }
            let reach = || {
                let member = member.as_ref().expect("only a described member is contacted");
                visit.hosts.run(&dir.description.ssh_destination(member), "true")?;
                Ok(())
            };
            match decide(&Candidate { name: &name, role, placement, is_lost }, reach) {
                Ok(Outcome::Restored) => members.extend(member),
                Ok(Outcome::Awaited) => found.awaited.extend(member),
                Ok(Outcome::LeftOut) => {
                    found.left_out.insert(name);
                    continue;
                }
                Err(error) => errors.push(error),
            }
            let was_replica = record.replicas.contains(&name)
                || (role == Role::Outsider && dir.state.former_replicas.contains(&name));
            found.replicas.extend((role == Role::Replica || was_replica).then(|| name.clone()));
            found.moved.extend((placement == Placement::Moved).then_some(name));
        }
        fail_with_all(errors)?;
        if members.is_empty() {
            return Err(CommandError::failure("no host is left to restore")
                .with_hint(format!("give the members new hosts in {}", dir.description_path())));
        }
        // Without a voter's host, the replica that has the data keeps its vote.
        if members.iter().all(|member| found.replicas.contains(&member.name)) {
            found.replicas.remove(match &request.source {
                RestoreSource::Member(name) => name,
                _ => &members[0].name,
            });
        }
        members.sort_by_key(|member| found.replicas.contains(&member.name));
        found.hosts = inspect_all(visit, dir, &members, console)?;
        Ok(found)
    }

    /// Returns the members whose hosts have been inspected.
    pub fn members(&self) -> Vec<MemberAddress> {
        self.hosts.iter().map(|host| host.member.clone()).collect()
    }

    /// Returns the names of the members that are to vote.
    pub fn voters(&self) -> BTreeSet<String> {
        let names = self.hosts.iter().map(|host| &host.member.name);
        names.filter(|name| !self.replicas.contains(*name)).cloned().collect()
    }
}

/// Fails if a member that is named as lost responds at an address that is its alone.
fn check_lost(dir: &ClusterDir, name: &str) -> Result<(), CommandError> {
    let members = &dir.state.members;
    let mut urls = members.get(name).map_or_default(|known| known.client_urls.clone());
    urls.retain(|url| members.values().filter(|it| it.client_urls.contains(url)).count() == 1);
    match urls.iter().zip(fetch_from_each(dir, &urls, "/version")).find(|(_, page)| page.is_ok()) {
        Some((url, _)) => {
            Err(CommandError::failure(format!("{name} is named as lost, but responds at {url}"))
                .with_hint("stop and disable its service, or else omit it from --lost"))
        }
        None => Ok(()),
    }
}

/// Inspects the hosts as `setup apply` does, and fails unless each member could be started.
fn inspect_all(
    visit: &mut Visit<'_>,
    dir: &mut ClusterDir,
    members: &[MemberAddress],
    console: &mut Console<'_>,
) -> Result<Vec<Host>, CommandError> {
    // A new directory replaces a lost one, whose password for root must not come back.
    if dir.state.phase == Phase::New {
        dir.state.revoked_passwords.entry(ROOT.to_owned()).or_default();
    }
    // No member may found a cluster once its data has been moved aside.
    dir.state.phase = Phase::Established;
    dir.state.founding = None;
    let mut inspections = Vec::new();
    for _ in 0..2 {
        dir.refresh_members(members, Renewal::IfNeeded);
        inspections.clear();
        for member in members {
            inspections.push((member.clone(), visit.inspect(member, dir, None, &[], console)));
            visit.hosts.check_password()?;
        }
        if !visit.merge_revocations(&mut inspections, dir) {
            break;
        }
    }
    let (mut hosts, mut errors) = (Vec::new(), Vec::new());
    for (member, result) in inspections {
        match result.and_then(|host| check_start(visit, dir, &host).map(|()| host)) {
            Ok(host) => hosts.push(host),
            Err(error) => errors.push(on_host(&member)(error)),
        }
    }
    fail_with_all(errors).map(|()| hosts)
}

fn check_start(
    visit: &mut Visit<'_>,
    dir: &mut ClusterDir,
    host: &Host,
) -> Result<(), CommandError> {
    let Host { member, destination, plan, upload, objection, .. } = host;
    if let Some(objection) = objection {
        return Err(CommandError::failure(objection));
    }
    // The agent of release 0.10.0 lacks the steps of a recovery.
    if let Some(upload) = upload {
        visit.hosts.select_agent(destination, Some(&upload.binary))?;
    } else if reported_release(&visit.hosts.run(destination, "callboard version")?.text)
        == Some("0.10.0")
    {
        return Err(CommandError::failure(
            "the host has Callboard 0.10.0, which lacks this command",
        )
        .with_hint("pass --package with this machine's release, which the restore then installs"));
    }
    if let Some(version) = &plan.unknown_version {
        dir.adopt_version(version);
        if !dir.state.versions.contains(version) {
            return Err(outdated_copy());
        }
    }
    choose_action(member, Standing::Unconfirmed, plan)?;
    visit.policy.restrict(Action::Start, plan)?;
    plan.check_paths()
}

/// Returns a function that names the host in an error.
pub(super) fn on_host<E: Into<CommandError>>(
    member: &MemberAddress,
) -> impl Fn(E) -> CommandError + use<E> {
    let label = label(member);
    move |error| CommandError::failure(format!("{label}: {}", explained(error.into())))
}

fn fail_with_all(errors: Vec<CommandError>) -> Result<(), CommandError> {
    let lines: Vec<_> = errors.into_iter().map(explained).collect();
    if lines.is_empty() { Ok(()) } else { Err(CommandError::failure(lines.join("\n"))) }
}
