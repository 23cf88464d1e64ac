//! Plans and checks the update of each host, before any member is changed.

use std::{
    net::{TcpStream, ToSocketAddrs as _},
    path::Path,
    time::Duration,
};

use callboard_client::{error::CommandError, rpc::api::etcdserverpb::Member};
use callboard_common::cluster::Metrics;

use super::{
    decision::{Restart, Standing},
    limits, probe, reboot,
    visit::{Host, Visit},
};
use crate::{
    config::{self, PACKAGED_FILE, Url},
    setup::{
        console::{Console, explained},
        directory::ClusterDir,
        host::installed_path,
        member_files::Port,
        names::MemberAddress,
        protocol::{DataIds, Plan},
        running_cluster::{RunningCluster, has_started},
    },
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Each member with its host, or with the reason why that cannot be updated.
pub(super) type Inspections = Vec<(MemberAddress, Result<Host, CommandError>)>;

impl Visit<'_> {
    /// Inspects the selected hosts, except those that an earlier pass could not finish.
    pub fn inspect_all(
        &mut self,
        dir: &ClusterDir,
        cluster: Option<&RunningCluster>,
        console: &mut Console<'_>,
    ) -> Result<Inspections, CommandError> {
        let metrics = cluster.map_or_default(|it| probe::read_metrics(dir, &it.endpoints));
        let mut inspections = Vec::new();
        for member in dir.listed_members() {
            if self.policy.selects(&member.name) && !self.unfinished.contains_key(&member.name) {
                let host = self.inspect(&member, dir, cluster, &metrics, console);
                self.hosts.check_password()?;
                inspections.push((member, host));
            }
        }
        let undescribed = dir.state.members.iter().filter(|(name, _)| {
            dir.description.member(name).is_none()
                && self.policy.selects(name)
                && !self.unfinished.contains_key(*name)
        });
        for (name, known) in undescribed {
            let url = known.peer_urls.first().and_then(|url| Url::parse(url).ok());
            let host = url.as_ref().map_or("HOST", Url::host).to_owned();
            let flag = if known.is_replica { " --replica" } else { "" };
            let path = dir.description_path();
            let error = CommandError::failure(format!("the member is missing from {path}"));
            let error = error.with_hint(if dir.is_taking_over() {
                format!(
                    "add [members.{name}] with host = \"{host}\" to that file, or run \
                        `callboard member remove {name}`"
                )
            } else {
                format!(
                    "run `callboard setup member {name}={host}{flag}`, or `callboard member \
                        remove {name}`"
                )
            });
            inspections.push((MemberAddress { name: name.clone(), host }, Err(error)));
        }
        Ok(inspections)
    }

    /// Inspects one host. `metrics` has those of the members that have responded, by endpoint.
    pub fn inspect(
        &mut self,
        member: &MemberAddress,
        dir: &ClusterDir,
        cluster: Option<&RunningCluster>,
        metrics: &[(String, Metrics)],
        console: &mut Console<'_>,
    ) -> Result<Host, CommandError> {
        let (entry, urls) = (cluster.and_then(|it| it.entry(dir, member)), dir.peer_urls(member));
        if let Some(entry) = entry.filter(|entry| entry.peer_ur_ls != urls) {
            let (id, old, new) = (entry.id, entry.peer_ur_ls.join(","), urls.join(","));
            return Err(CommandError::failure(format!("the cluster has this member at {old}"))
                .with_hint(format!(
                    "if it has moved, run `callboard member update {id:x} --peer-urls {new}`"
                )));
        }
        let mut host = Host {
            member: member.clone(),
            destination: dir.description.ssh_destination(member),
            files: dir.member_files(&member.name)?,
            plan: Plan::default(),
            standing: cluster.zip(entry).map_or(Standing::Unconfirmed, |(cluster, entry)| {
                Standing::Listed {
                    ids: DataIds { cluster: cluster.id, member: entry.id },
                    has_started: has_started(entry),
                }
            }),
            upload: None,
            objection: None,
        };
        let own =
            entry.and_then(|it| metrics.iter().find(|(url, _)| it.client_ur_ls.contains(url)));
        let (own, any) = (own.map(|it| &it.1), own.or(metrics.first()).map(|it| &it.1));
        self.plan(&mut host, console)?;
        if self.restart == Some(Restart::Host) {
            reboot::check_host(self.hosts, &host.destination)?;
        }
        if let Some(entry) = entry.filter(|_| !host.plan.service.is_running()) {
            check_former_host(entry, &dir.client_urls(member))?;
        }
        let load =
            |text: &str| Some(config::load_text(Path::new(PACKAGED_FILE), text).ok()?.config);
        let old = host.plan.previous.as_ref().and_then(|previous| load(&previous.config));
        if let Some((old, new)) = old.zip(load(&host.files.config))
            && let Err(error) = limits::check(
                (&old, &new),
                |name| host.plan.changed_names().any(|it| it == name),
                own,
                any,
            )
        {
            host.objection.get_or_insert(explained(error));
        }
        Ok(host)
    }

    /// Adds the revocations that only the hosts know to the directory. Returns whether there were
    /// any.
    pub fn merge_revocations(
        &mut self,
        inspections: &mut Inspections,
        dir: &mut ClusterDir,
    ) -> bool {
        let mut is_merged = false;
        for (member, result) in inspections {
            if !self.with_more_revocations.remove(&member.name) {
                continue;
            }
            let destination = dir.description.ssh_destination(member);
            let merged = Port::ALL.into_iter().try_for_each(|port| {
                if let Some(text) =
                    self.hosts.read(&destination, &installed_path(port.files().crl))?
                {
                    is_merged |= dir.merge_revocations(port, &text)?;
                }
                Ok::<_, CommandError>(())
            });
            if let Err(cause) = merged {
                let error = CommandError::failure(
                    "these files are outdated: the host revokes more certificates",
                );
                *result = Err(error.with_hint(explained(cause)));
            }
        }
        is_merged
    }
}

/// Fails if a member that has moved may still be running at its former address.
fn check_former_host(entry: &Member, client_urls: &[String]) -> Result<(), CommandError> {
    let former = entry.client_ur_ls.iter().filter(|url| !client_urls.contains(url));
    for url in former.filter_map(|url| Url::parse(url).ok()) {
        let mut addresses = url.address().to_socket_addrs().into_iter().flatten();
        if addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok()) {
            return Err(CommandError::failure(format!(
                "the member's former address {url} still responds"
            ))
            .with_hint("stop and disable the service there before you copy its data"));
        }
    }
    Ok(())
}
