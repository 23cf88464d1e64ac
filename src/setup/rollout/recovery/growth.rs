//! The second half of a recovery: starts the new cluster, and adds its other members one at a time.
//!
//! Each step follows from the cluster's member list and the host's data, so a repetition continues
//! wherever the last run has ended.

use std::{
    thread,
    time::{Duration, Instant},
};

use callboard_client::{
    error::CommandError,
    rpc::api::etcdserverpb::{Member, MemberListRequest, MemberRemoveRequest},
};

use super::{participants::Participants, steps::Steps};
use crate::{
    setup::{
        connection::Connection,
        names::MemberAddress,
        protocol::{Action, DataIds, StoredData},
        rollout::visit::{Host, SHORT_WAIT, label},
        running_cluster::{RunningCluster, has_started, is_replica},
    },
    storage::mvcc::auth::ROOT,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The new cluster while it grows.
pub(super) struct Growth<'s, 'a, 'v, 'c> {
    steps: &'s mut Steps<'a, 'v, 'c>,
    participants: &'s Participants,
    cluster: RunningCluster,
}

/// Returns whether a host has data of the cluster `id`.
pub(super) fn has_data_of(data: StoredData, id: u64) -> bool {
    matches!(data, StoredData::Of(ids) if ids.cluster == id)
}

impl<'s, 'a, 'v, 'c> Growth<'s, 'a, 'v, 'c> {
    /// Starts the members that have the new cluster's data, and waits for their quorum.
    pub fn start(
        steps: &'s mut Steps<'a, 'v, 'c>,
        participants: &'s Participants,
    ) -> Result<Self, CommandError> {
        let (id, mut started) = (steps.dir.cluster_id(), Vec::new());
        for host in &participants.hosts {
            if !steps.dir.state.members.contains_key(&host.member.name) {
                continue;
            }
            let plan = steps.plan(host)?;
            if has_data_of(plan.data, id) {
                if !plan.service.is_running() {
                    steps.console.print(format!("Starting {}.", label(&host.member)));
                    steps.install(host, Action::Start)?;
                }
                started.push(host);
            }
        }
        // A member that was added and has not started has no vote yet, so fewer may still be a quorum.
        let voters = steps.dir.state.members.values().filter(|member| !member.is_replica).count();
        let wait = if 2 * started.len() > voters { steps.visit.policy.wait } else { SHORT_WAIT };
        let mut error = CommandError::failure("no host has the data of the restored cluster");
        for host in started {
            match steps.await_ready(host, wait) {
                Ok(_) => {
                    let cluster = RunningCluster { id, members: Vec::new(), endpoints: Vec::new() };
                    let mut growth = Growth { steps, participants, cluster };
                    growth.connect(&host.member)?;
                    return Ok(growth);
                }
                Err(cause) => {
                    error = cause.with_hint(format!(
                        "if the restored cluster has lost its quorum for good, run `callboard setup \
                         restore --from-member {} --cluster {id:x}` instead, with the same --lost",
                        host.member.name
                    ));
                }
            }
        }
        Err(error)
    }

    /// Gives the cluster exactly the participants, each in its role.
    pub fn run(mut self) -> Result<(), CommandError> {
        let Participants { hosts, awaited, left_out, replicas, .. } = self.participants;
        let lost = left_out.iter().filter_map(|name| self.steps.dir.description.member(name));
        for member in lost.collect::<Vec<_>>() {
            self.remove(&member)?;
        }
        let mut last_voter = None;
        for host in hosts {
            // A replica that was the source votes until a voter has the data.
            let wants_replica = replicas.contains(&host.member.name);
            if let Some(voter) = last_voter.filter(|_| wants_replica) {
                self.connect(voter)?;
            }
            self.join(host, wants_replica)?;
            last_voter = if wants_replica { last_voter } else { Some(&host.member) };
        }
        for member in awaited {
            if self.entry(member).is_none() {
                self.add(member, true)?;
            }
        }
        Ok(())
    }

    /// Makes a host's member a ready member of the cluster.
    fn join(&mut self, host: &Host, wants_replica: bool) -> Result<(), CommandError> {
        let (member, plan) = (&host.member, self.steps.plan(host)?);
        let is_in_place = self.entry(member).is_some_and(|entry| {
            let own = StoredData::Of(DataIds { cluster: self.cluster.id, member: entry.id });
            is_replica(entry) == wants_replica
                && (plan.data == own || (plan.data == StoredData::Empty && !has_started(entry)))
        });
        if !is_in_place {
            self.remove(member)?;
            if plan.data != StoredData::Empty || plan.service.is_running() {
                self.steps.set_aside(host)?;
            }
            self.add(member, wants_replica)?;
        }
        self.steps.install(host, Action::Start)?;
        self.steps.await_ready(host, self.steps.visit.policy.wait)?;
        if wants_replica { Ok(()) } else { self.await_vote(member) }
    }

    #[allow(clippy::disallowed_methods, reason = "a promotion causes no event")]
    fn await_vote(&mut self, member: &MemberAddress) -> Result<(), CommandError> {
        let started = Instant::now();
        loop {
            self.list_members()?;
            if self.entry(member).is_some_and(|entry| !entry.is_learner) {
                return Ok(());
            }
            if started.elapsed() >= self.steps.visit.policy.wait {
                let message = format!("{} has not become a voter", label(member));
                return Err(
                    CommandError::failure(message).with_hint("--wait raises the time limit")
                );
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn add(&mut self, member: &MemberAddress, as_replica: bool) -> Result<(), CommandError> {
        let role = if as_replica { "replica" } else { "voter" };
        self.steps.console.print(format!("Adding the {role} {}.", label(member)));
        let (root, peer_urls) = (self.root()?, self.steps.dir.peer_urls(member));
        self.cluster.add_member(&root, peer_urls, as_replica)?;
        self.record()
    }

    /// Removes a member from the cluster, if that has it.
    fn remove(&mut self, member: &MemberAddress) -> Result<(), CommandError> {
        let Some(id) = self.entry(member).map(|entry| entry.id) else { return Ok(()) };
        self.steps.console.print(format!("Removing {} from the new cluster.", label(member)));
        let response = self.root()?.call(MemberRemoveRequest { id });
        // The removal of the leader can take effect without a response.
        self.list_members()?;
        if self.entry(member).is_some() {
            response?;
        }
        self.record()
    }

    /// Sends the next requests to a ready member, or through a tunnel that the context has.
    fn connect(&mut self, member: &MemberAddress) -> Result<(), CommandError> {
        let dir = &*self.steps.dir;
        let described = dir.description.members();
        let of_members: Vec<_> = described.iter().flat_map(|it| dir.client_urls(it)).collect();
        let mut endpoints = dir.endpoints(self.steps.console.environment);
        endpoints.retain(|url| !of_members.contains(url));
        endpoints.splice(..0, dir.client_urls(member));
        self.cluster.endpoints = endpoints;
        self.list_members()?;
        self.record()
    }

    /// Reads the members, and keeps only the endpoint that has responded for the new cluster.
    fn list_members(&mut self) -> Result<(), CommandError> {
        let root = self.root()?;
        let response = root.call(MemberListRequest { linearizable: true })?;
        let (endpoint, id) = (root.endpoint(), response.header.unwrap_or_default().cluster_id);
        if id != self.cluster.id {
            return Err(CommandError::failure(format!("{endpoint} is in the cluster {id:x}"))
                .with_hint("stop the members of the cluster that you have replaced"));
        }
        self.cluster.endpoints = vec![endpoint.to_owned()];
        self.cluster.members = response.members;
        Ok(())
    }

    /// Makes the directory follow the cluster's members.
    fn record(&mut self) -> Result<(), CommandError> {
        self.cluster.record(self.steps.dir);
        self.steps.save(&self.participants.members())
    }

    fn entry(&self, member: &MemberAddress) -> Option<&Member> {
        self.cluster.entry(self.steps.dir, member)
    }

    fn root(&self) -> Result<Connection, CommandError> {
        Connection::new(self.steps.dir, ROOT, &self.cluster.endpoints)
    }
}
