//! Checks the other members before and after the update of a host.

use std::{collections::BTreeSet, time::Duration};

use callboard_client::{error::CommandError, rpc::api::etcdserverpb::Member};

use super::{
    decision::{Standing, check_quorum},
    hosts::HostError,
    probe,
    reboot::{self, MARKER},
    update::Update,
    visit::{SHORT_WAIT, Visit},
};
use crate::setup::{
    console::explained,
    protocol::{DataIds, Request},
    running_cluster::is_replica,
};

impl<'a> Update<'a, '_, '_> {
    /// Fails unless the cluster keeps its quorum without this member.
    pub(super) fn ask_other_voters(&mut self) -> Result<(), HostError> {
        let (Some(cluster), Standing::Listed { ids, .. }) = (self.cluster, self.host.standing)
        else {
            unreachable!("only a member of a quorum is checked");
        };
        let (dir, Visit { hosts, policy, ready, .. }) = (&*self.dir, &mut *self.visit);
        let described = |entry: &Member| cluster.described(dir, entry);
        let was_ready =
            |entry: &Member| described(entry).is_some_and(|it| ready.contains(&it.name));
        // A learner that has become ready during this command has been promoted.
        let voters = cluster
            .members
            .iter()
            .filter(|it| !is_replica(it) && (!it.is_learner || was_ready(it)));
        let (own, others): (Vec<_>, Vec<_>) = voters.partition(|it| it.id == ids.member);
        if own.is_empty() {
            return Ok(());
        }
        let (mut unready, mut unreachable) = (Vec::new(), Vec::new());
        for entry in others.iter().filter(|entry| !(policy.is_dry_run && was_ready(entry))) {
            let request = Request::AwaitReady { seconds: SHORT_WAIT.as_secs() };
            let ask = |member| {
                let destination = dir.description.ssh_destination(&member);
                if reboot::is_pending(hosts, &destination)? {
                    return Err(HostError::Unreachable(CommandError::failure(format!(
                        "{} is about to reboot; if that was canceled, remove {MARKER} there",
                        entry.name
                    ))));
                }
                hosts.send::<DataIds>(&destination, &request)
            };
            match described(entry).map(ask) {
                Some(Ok(found)) if found == (DataIds { member: entry.id, ..ids }) => {}
                Some(Err(HostError::Unreachable(error))) => {
                    unreachable.push((entry.name.clone(), explained(error)));
                }
                _ => unready.push(entry.name.clone()),
            }
        }
        check_quorum(others.len() + 1, &unready, &unreachable).map_err(HostError::Rejected)
    }

    /// Returns the names of the other members that are ready now.
    pub(super) fn find_ready_others(&mut self) -> BTreeSet<String> {
        let mut others = self.others();
        others.retain(|(_, entry)| self.check_other(entry, Duration::ZERO).is_ok());
        others.into_iter().map(|(name, _)| name).collect()
    }

    /// Describes a member that was ready before the update, and does not become ready again.
    pub(super) fn find_harmed_other(&mut self) -> Result<Option<String>, HostError> {
        let attempt = self.dir.state.attempts.get(&self.host.member.name);
        let mut others = self.others();
        others.retain(|(name, _)| attempt.is_some_and(|it| it.ready_members.contains(name)));
        for (name, entry) in others {
            match self.check_other(entry, SHORT_WAIT) {
                Ok(()) => {}
                Err(HostError::Rejected(error)) => {
                    return Ok(Some(format!("{name} is no longer ready: {}", explained(error))));
                }
                Err(HostError::Unreachable(error)) => {
                    let error = error.with_hint(format!("the state of {name} is unknown"));
                    return Err(HostError::Unreachable(error));
                }
            }
        }
        Ok(None)
    }

    /// Returns the other members with their names, including replicas and those that were just
    /// added.
    fn others(&self) -> Vec<(String, &'a Member)> {
        let Some(cluster) = self.cluster else { return Vec::new() };
        let named = cluster.members.iter().map(|entry| {
            let described = cluster.described(self.dir, entry);
            (described.map_or_else(|| entry.name.clone(), |member| member.name), entry)
        });
        named.filter(|(name, _)| *name != self.host.member.name).collect()
    }

    /// Fails unless a member serves this machine, or its host reports within `wait` that it is
    /// ready.
    fn check_other(&mut self, entry: &Member, wait: Duration) -> Result<(), HostError> {
        let cluster = self.cluster.expect("it lists the member");
        let described = cluster.described(self.dir, entry);
        let urls = cluster.responding_urls(self.dir, described.as_ref(), Some(entry));
        let probed = (!urls.is_empty()).then(|| probe::check_access_once(self.dir, &urls));
        if let Some(Ok(())) = probed {
            return Ok(());
        }
        let request = Request::AwaitReady { seconds: wait.as_secs() };
        let reported = described.map(|member| {
            let destination = self.dir.description.ssh_destination(&member);
            self.visit.hosts.send::<DataIds>(&destination, &request).map(drop)
        });
        match (reported, probed) {
            (Some(Err(HostError::Unreachable(_))) | None, Some(_)) if !wait.is_zero() => {
                probe::check_access(self.dir, &urls).map_err(HostError::Rejected)
            }
            (Some(result), _) => result,
            (None, _) => Err(HostError::Rejected(CommandError::failure("it does not respond"))),
        }
    }
}
