//! Asks the running cluster for its members, and makes the directory follow it.
//!
//! The cluster is the only source for who is a member, so repairs need not go through `setup`.

use std::{collections::BTreeMap, thread};

use callboard_client::{
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            callboardpb::AddReplicaRequest,
            etcdserverpb::{Member, MemberAddRequest, MemberListRequest},
        },
        server_error::ServerErrorKind,
    },
    settings::Environment,
};
use callboard_common::replica;

use super::{
    connection::Connection,
    console::listed,
    directory::{ClusterDir, KnownMember, Phase},
    names::MemberAddress,
};
use crate::{config::Url, storage::mvcc::auth::ROOT};

/// A cluster that has a quorum.
pub(super) struct RunningCluster {
    pub id: u64,
    pub members: Vec<Member>,
    /// The endpoints that have responded.
    pub endpoints: Vec<String>,
}

/// The result of asking all endpoints.
pub(super) enum Observation {
    Running(RunningCluster),
    /// No endpoint has confirmed a quorum. The error has the cause for each.
    NoQuorum(CommandError),
}

impl Observation {
    pub fn cluster(&self) -> Option<&RunningCluster> {
        if let Observation::Running(cluster) = self { Some(cluster) } else { None }
    }
}

pub(super) fn is_replica(member: &Member) -> bool {
    replica::is_replica(member.id, member.is_learner)
}

/// Returns whether a member has ever started. Founders have a name before, and replicas hide their URLs.
pub(super) fn has_started(member: &Member) -> bool {
    !member.client_ur_ls.is_empty() || (member.is_learner && !member.name.is_empty())
}

impl RunningCluster {
    /// Asks every endpoint, and records the members. Fails if two clusters respond.
    pub fn observe(
        dir: &mut ClusterDir,
        environment: &Environment,
    ) -> Result<Observation, CommandError> {
        let endpoints = dir.endpoints(environment);
        let ask = |endpoint: &String| -> Result<_, String> {
            let connection = Connection::new(dir, ROOT, std::slice::from_ref(endpoint))
                .map_err(|it| it.message)?;
            connection.call_once(MemberListRequest { linearizable: true }).map_err(|error| {
                match error {
                    RpcError::Timeout { attempts, .. } => {
                        listed(attempts.into_iter().map(|(_, cause)| cause.message))
                    }
                    error => error.to_string(),
                }
            })
        };
        let responses: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> = endpoints.iter().map(|it| scope.spawn(move || ask(it))).collect();
            threads.into_iter().map(|it| it.join().expect("a request does not panic")).collect()
        });
        let mut error = CommandError::failure("this machine reaches no quorum of the cluster");
        let mut found = None;
        for (endpoint, response) in endpoints.into_iter().zip(responses) {
            let response = match response {
                Ok(response) => response,
                Err(cause) => {
                    error = error.with_hint(format!("{endpoint}: {cause}"));
                    continue;
                }
            };
            let header = response.header.unwrap_or_default();
            let (first, cluster) = found.get_or_insert_with(|| {
                let (id, members) = (header.cluster_id, response.members.clone());
                (header.member_id, RunningCluster { id, members, endpoints: Vec::new() })
            });
            cluster.endpoints.push(endpoint.clone());
            let lists = |members: &[Member], id| members.iter().any(|member| member.id == id);
            let is_same =
                lists(&cluster.members, header.member_id) && lists(&response.members, *first);
            if header.cluster_id != cluster.id || !is_same {
                let message =
                    format!("{} and {endpoint} are in different clusters", cluster.endpoints[0]);
                return Err(CommandError::failure(message)
                    .with_hint("stop the members of the cluster that you have replaced"));
            }
        }
        let Some((_, cluster)) = found else {
            return Ok(Observation::NoQuorum(error));
        };
        cluster.record(dir);
        Ok(Observation::Running(cluster))
    }

    /// Like [`Self::observe`], but waits for an election, and fails without a quorum.
    pub fn require(
        dir: &mut ClusterDir,
        environment: &Environment,
    ) -> Result<RunningCluster, CommandError> {
        let root = Connection::new(dir, ROOT, &dir.endpoints(environment))?;
        root.first_call(MemberListRequest { linearizable: true })?;
        match RunningCluster::observe(dir, environment)? {
            Observation::Running(cluster) => Ok(cluster),
            Observation::NoQuorum(error) => Err(error),
        }
    }

    /// Adds a learner or a replica. Returns its ID.
    pub fn add_member(
        &mut self,
        root: &Connection,
        peer_urls: Vec<String>,
        is_replica: bool,
    ) -> Result<u64, CommandError> {
        let response = if is_replica {
            root.call(AddReplicaRequest { peer_urls })
        } else {
            root.call(MemberAddRequest { peer_ur_ls: peer_urls, is_learner: true })
        };
        let response = response.map_err(|error| {
            let is_rejected = matches!(error, RpcError::Rejected { .. });
            let has_learner = error.is(ServerErrorKind::TooManyLearners);
            CommandError::from(error).with_hint(if has_learner {
                "start the member that was added last, wait until it has its vote, and repeat the command"
            } else if is_rejected {
                "`callboard status` must show all members running; start or remove one that is not"
            } else {
                "repeat the command, which adds nothing twice"
            })
        })?;
        self.members = response.members;
        Ok(response.member.map_or(0, |member| member.id))
    }

    /// Returns the cluster's entry for a member of the description.
    pub fn entry(&self, dir: &ClusterDir, member: &MemberAddress) -> Option<&Member> {
        let (name, urls) = (dir.advertised_name(member), dir.peer_urls(member));
        // An added member has no name until it starts.
        let known = dir.state.members.get(&member.name).map(|it| &it.peer_urls);
        let is_taken = |urls: &[String]| dir.state.members.values().any(|it| it.peer_urls == urls);
        let is_added = |entry: &&Member| {
            entry.name.is_empty()
                && (known == Some(&entry.peer_ur_ls)
                    || (entry.peer_ur_ls == urls && !is_taken(&urls)))
        };
        self.members
            .iter()
            .find(|entry| entry.name == name)
            .or_else(|| self.members.iter().find(is_added))
    }

    /// Returns the member of the description that an entry stands for.
    pub fn described(&self, dir: &ClusterDir, entry: &Member) -> Option<MemberAddress> {
        dir.description.members().into_iter().find(|member| self.entry(dir, member) == Some(entry))
    }

    /// Returns the endpoints that have responded, and belong to a `member` or its `entry`.
    pub fn responding_urls(
        &self,
        dir: &ClusterDir,
        member: Option<&MemberAddress>,
        entry: Option<&Member>,
    ) -> Vec<String> {
        let mut own = member.map_or_default(|member| dir.client_urls(member));
        own.extend(entry.iter().flat_map(|entry| entry.client_ur_ls.clone()));
        self.endpoints.iter().filter(|url| own.contains(url)).cloned().collect()
    }

    /// Records the cluster's ID and members, and the hosts that `member update` has changed.
    pub fn record(&self, dir: &mut ClusterDir) {
        let mut described = BTreeMap::new();
        for mut member in dir.description.members() {
            let Some(entry) = self.entry(dir, &member) else { continue };
            let known = dir.state.members.get(&member.name).map(|it| &it.peer_urls);
            if known.is_none_or(|urls| *urls == dir.peer_urls(&member))
                && entry.peer_ur_ls != dir.peer_urls(&member)
                && let [url] = &entry.peer_ur_ls[..]
                && let Some(url) = Url::parse(url).ok().filter(|url| url.scheme().is_tls())
                && let Ok(moved) = MemberAddress::parse(&format!("{}={}", member.name, url.host()))
                && moved != member
            {
                dir.place_member(&moved);
                let MemberAddress { name, host } = &moved;
                dir.notes.push(format!(
                    "Recorded in {} that {name} has moved to {host}.",
                    dir.description_path()
                ));
                member = moved;
            }
            described.insert(entry.id, member);
        }
        let known = self.members.iter().map(|entry| {
            let (name, client_urls) = match described.get(&entry.id) {
                Some(it) if dir.peer_urls(it) == entry.peer_ur_ls => {
                    (it.name.clone(), dir.client_urls(it))
                }
                Some(it) => (it.name.clone(), entry.client_ur_ls.clone()),
                None if entry.name.is_empty() => (format!("{:x}", entry.id), Vec::new()),
                None => (entry.name.clone(), entry.client_ur_ls.clone()),
            };
            (
                name,
                KnownMember {
                    peer_urls: entry.peer_ur_ls.clone(),
                    client_urls,
                    is_replica: is_replica(entry),
                },
            )
        });
        let (known, id) = (known.collect::<BTreeMap<_, _>>(), format!("{:x}", self.id));
        let is_established = self.members.iter().all(has_started)
            || known != dir.state.members
            || id != dir.state.cluster_id;
        dir.state.phase =
            dir.state.phase.max(if is_established { Phase::Established } else { Phase::Founded });
        dir.state.founding.take_if(|_| is_established);
        dir.state.cluster_id = id;
        dir.state.awaiting_revocations.retain(|name| known.contains_key(name));
        dir.state.attempts.retain(|name, _| known.contains_key(name));
        dir.set_known_members(known);
    }
}
