//! Visits the hosts: inspects all of them, and then changes one at a time.

use std::{
    collections::BTreeMap,
    net::{TcpStream, ToSocketAddrs as _},
    time::Duration,
};

use callboard_client::{
    error::CommandError,
    rpc::api::etcdserverpb::{Member, MemberListRequest},
};

use super::{
    decision::{Standing, certificates_fit, check_quorum, choose_action},
    ssh::Ssh,
};
use crate::{
    cli::setup::{
        connection::Connection,
        console::{Console, explained, listed},
        directory::{ClusterDir, Phase},
        member_files::{MemberFiles, Port},
        names::MemberAddress,
        protocol::{Action, DataIds, Plan, Request, ServiceState, StoredData},
        running_cluster::{Observation, RunningCluster, has_started, is_replica},
    },
    config::Url,
    storage::mvcc::auth::ROOT,
};

/// How long a member that has not been restarted may take to be ready, as during an election.
const SHORT_WAIT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a command may do on the hosts, and what it needs from them.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Policy {
    pub is_dry_run: bool,
    pub is_certificates_only: bool,
    /// Whether a host gets more than its TLS files only if it cannot use them otherwise.
    pub prefers_certificates_only: bool,
    pub overwrite: bool,
    pub allow_downtime: bool,
    pub wait: Duration,
    /// The TLS files that every member must use for the command to have its effect.
    pub required_files: Vec<&'static str>,
}

/// A host that has been inspected.
struct Host {
    member: MemberAddress,
    destination: String,
    files: MemberFiles,
    plan: Plan,
    standing: Standing,
}

/// The progress of a visit.
pub(super) struct Pass<'a> {
    ssh: &'a Ssh,
    policy: &'a Policy,
    /// The members that could not be finished, by name, each as the report shows it.
    pub unfinished: BTreeMap<String, String>,
    /// The members that are ready or, in a dry run, would have been started.
    ready: Vec<String>,
    /// A member that has not become ready with its new options. No other member then gets them.
    failed_member: Option<String>,
    /// Whether only errors are reported, as when the founders lose their options for the founding.
    pub is_quiet: bool,
}

fn label(member: &MemberAddress) -> String {
    format!("{} ({})", member.name, member.host)
}

impl<'a> Pass<'a> {
    pub fn new(ssh: &'a Ssh, policy: &'a Policy) -> Pass<'a> {
        Pass {
            ssh,
            policy,
            unfinished: BTreeMap::new(),
            ready: Vec::new(),
            failed_member: None,
            is_quiet: false,
        }
    }

    pub fn has_ready_member(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Visits all hosts, except those that an earlier run could not finish.
    pub fn run(
        &mut self,
        dir: &mut ClusterDir,
        observation: &Observation,
        console: &mut Console<'_>,
    ) {
        let cluster =
            if let Observation::Running(cluster) = observation { Some(cluster) } else { None };
        let mut hosts = self.inspect_all(dir, cluster, console);
        dir.state.uses_ssh |= !hosts.is_empty();
        let has_data = hosts.iter().any(|host| host.plan.data != StoredData::Empty);
        dir.state.phase = dir.state.phase.max(if has_data { Phase::Founded } else { Phase::New });
        // Without a record, any host that has not been inspected may have the data.
        if dir.state.phase == Phase::New
            || (dir.state.phase == Phase::Unknown && self.unfinished.is_empty())
        {
            for host in &mut hosts {
                host.standing = Standing::Founder;
            }
        }
        // Members that are down come first, because the others' restarts may need them.
        hosts.sort_by_key(|host| {
            host.plan.service == ServiceState::Active
                && !dir.state.locked_out_of.contains(&host.member.name)
        });

        let mut awaited = Vec::new();
        for host in &hosts {
            self.print_plan(host, console);
            match self.update(host, dir, cluster, console) {
                Ok(()) => awaited.push(host),
                Err(error) => self.fail(&host.member, error, self.is_quiet, console),
            }
        }
        let voters = dir.state.members.values().filter(|member| !member.is_replica).count();
        self.await_all(awaited, voters, console);
    }

    /// Waits for founders, and for members that have lost their quorum. They become ready only together.
    fn await_all(&mut self, mut hosts: Vec<&Host>, voters: usize, console: &mut Console<'_>) {
        let is_left_stopped = |host: &Host| {
            host.standing == Standing::Unconfirmed && host.plan.service == ServiceState::Stopped
        };
        let running = hosts.iter().filter(|host| !is_left_stopped(host)).count();
        let can_succeed = 2 * running > voters && !self.policy.is_dry_run;
        let mut wait = if can_succeed { self.policy.wait } else { Duration::ZERO };
        hosts.retain(|host| !self.ready.contains(&host.member.name));
        for host in hosts {
            if is_left_stopped(host) {
                let error = CommandError::failure(
                    "the service stays stopped, because no quorum responds",
                )
                .with_hint(
                    "once the host has the right data, run `systemctl start callboard` there",
                );
                self.fail(&host.member, error, true, console);
            } else if let Err(error) = self.await_ready(host, wait) {
                wait = wait.min(SHORT_WAIT);
                self.fail(&host.member, error, true, console);
            }
        }
    }

    fn inspect_all(
        &mut self,
        dir: &ClusterDir,
        cluster: Option<&RunningCluster>,
        console: &mut Console<'_>,
    ) -> Vec<Host> {
        let mut hosts = Vec::new();
        for member in dir.listed_members() {
            if !self.unfinished.contains_key(&member.name) {
                match self.inspect(&member, dir, cluster) {
                    Ok(host) => hosts.push(host),
                    Err(error) => self.fail(&member, error, true, console),
                }
            }
        }
        for (name, known) in
            dir.state.members.iter().filter(|(it, _)| dir.description.member(it).is_none())
        {
            let url = known.peer_urls.first().and_then(|url| Url::parse(url).ok());
            let host = url.as_ref().map_or("HOST", Url::host).to_owned();
            let flag = if known.is_replica { " --replica" } else { "" };
            let error = CommandError::failure(format!(
                "the member is missing from {}",
                dir.description_path()
            ))
            .with_hint(format!(
                "run `callboard setup member {name}={host}{flag}`, or `callboard member remove {name}`"
            ));
            self.fail(&MemberAddress { name: name.clone(), host }, error, true, console);
        }
        hosts
    }

    fn inspect(
        &self,
        member: &MemberAddress,
        dir: &ClusterDir,
        cluster: Option<&RunningCluster>,
    ) -> Result<Host, CommandError> {
        let name = &member.name;
        let (entry, urls) = (cluster.and_then(|it| it.entry(dir, member)), dir.peer_urls(member));
        if let Some(entry) = entry.filter(|entry| entry.peer_ur_ls != urls) {
            let (id, old, new) = (entry.id, entry.peer_ur_ls.join(","), urls.join(","));
            return Err(CommandError::failure(format!("the cluster has this member at {old}"))
                .with_hint(format!(
                    "if it has moved, run `callboard member update {id:x} --peer-urls {new}`"
                )));
        }
        let (files, destination) =
            (dir.member_files(name)?, dir.description.ssh_destination(member));
        let request = Request::Plan { files: files.clone(), overwrite: self.policy.overwrite };
        let plan: Plan = self.ssh.send(&destination, &request)?;
        if let Some(entry) = entry.filter(|_| !plan.service.is_running()) {
            check_former_host(entry, &dir.client_urls(member))?;
        }
        let standing =
            cluster.zip(entry).map_or(Standing::Unconfirmed, |(cluster, entry)| Standing::Listed {
                ids: DataIds { cluster: cluster.id, member: entry.id },
                has_started: has_started(entry),
            });
        Ok(Host { member: member.clone(), destination, files, plan, standing })
    }

    fn print_plan(&self, Host { member, plan, .. }: &Host, console: &mut Console<'_>) {
        if self.is_quiet {
            return;
        }
        let is_current = plan.changes.is_empty() && plan.restart_for.is_empty();
        console.print(format!(
            "{}:{}",
            label(member),
            if is_current { " no differences" } else { "" }
        ));
        console.print_all(plan.changes.iter().map(|line| format!("  {line}")));
        for (names, text) in [
            (listed(&plan.overridden), "overridden by the new options"),
            (
                listed(&plan.local_options),
                "kept, but set only on this host and not in cluster.toml",
            ),
            (listed(&plan.unused_tls_files), "not in use, because the options name other files"),
        ] {
            console.print_all((!names.is_empty()).then(|| format!("  {text}: {names}")));
        }
    }

    /// Installs as much as is safe. If the cluster has a quorum, also waits until the member is ready.
    fn update(
        &mut self,
        host: &Host,
        dir: &mut ClusterDir,
        cluster: Option<&RunningCluster>,
        console: &mut Console<'_>,
    ) -> Result<(), CommandError> {
        let Host { member, plan, .. } = host;
        let permitted = choose_action(member, host.standing, plan)
            .and_then(|action| self.permit(action, host, dir, cluster));
        let action = match permitted {
            Ok(action) => action,
            Err(error) => {
                // Renewals and revocations must not wait for a restart.
                if plan.service.is_running() && certificates_fit(plan) {
                    self.install(host, Action::Certificates, dir, console)?;
                }
                return Err(error);
            }
        };
        let mut result = self.install(host, action, dir, console);
        if self.policy.is_dry_run && action == Action::Start {
            self.ready.push(member.name.clone());
        } else if cluster.is_some() && !(self.is_quiet && action != Action::Start) {
            let is_starting = action == Action::Start || plan.service == ServiceState::Starting;
            let wait =
                if is_starting && !self.policy.is_dry_run { self.policy.wait } else { SHORT_WAIT };
            result = result.and_then(|()| self.await_ready(host, wait));
        }
        if let Some(cluster) = cluster.filter(|_| !self.policy.is_dry_run) {
            result = result.and_then(|()| self.check_access(member, dir, cluster));
        }
        if result.is_err()
            && (action == Action::Start || dir.state.locked_out_of.contains(&member.name))
        {
            self.failed_member = Some(member.name.clone());
        }
        result?;
        match self.policy.required_files.iter().find(|name| plan.unused_tls_files.contains(**name))
        {
            Some(name) => Err(CommandError::failure(format!("the member does not use {name}"))
                .with_hint("remove the option that names another file")),
            None => Ok(()),
        }
    }

    /// Fails if `root` could use a member from this machine before its update, and cannot now. The
    /// member's own readiness does not show that.
    fn check_access(
        &self,
        member: &MemberAddress,
        dir: &mut ClusterDir,
        cluster: &RunningCluster,
    ) -> Result<(), CommandError> {
        let urls = dir.client_urls(member);
        let earlier = cluster.entry(dir, member).into_iter().flat_map(|it| &it.client_ur_ls);
        let had_access = earlier.chain(&urls).any(|url| cluster.endpoints.contains(url));
        let was_locked_out =
            dir.state.locked_out_of.remove(&member.name) && !self.policy.allow_downtime;
        if (had_access || was_locked_out)
            && let Err(error) =
                Connection::new(dir, ROOT, &urls)?.call(MemberListRequest { linearizable: true })
        {
            dir.state.locked_out_of.insert(member.name.clone());
            let message = format!(
                "the member runs, but no longer serves this machine at {}: {error}",
                listed(urls)
            );
            return Err(CommandError::failure(message)
                .with_hint("correct its options, or repeat the command with --allow-downtime"));
        }
        Ok(())
    }

    /// Restricts an action to what the flags and the state of the other members allow.
    fn permit(
        &self,
        action: Action,
        host: &Host,
        dir: &ClusterDir,
        cluster: Option<&RunningCluster>,
    ) -> Result<Action, CommandError> {
        let lacks_lists = host.plan.restart_for.iter().any(|name| name.ends_with("-crl-file"));
        if self.policy.prefers_certificates_only && certificates_fit(&host.plan) && !lacks_lists {
            return Ok(Action::Certificates);
        }
        if self.policy.is_certificates_only {
            let error = || {
                CommandError::failure(
                    "the host needs `callboard setup apply` without --certificates-only",
                )
            };
            return certificates_fit(&host.plan).then_some(Action::Certificates).ok_or_else(error);
        }
        if !host.plan.overridden.is_empty() && !self.policy.overwrite {
            let message =
                format!("the service has other values for {}", listed(&host.plan.overridden));
            return Err(CommandError::failure(message)
                .with_hint("remove them from /etc/default/callboard, or pass --overwrite"));
        }
        if action != Action::Start
            || !host.plan.service.is_running()
            || host.plan.data == StoredData::Empty
        {
            return Ok(action);
        }
        if let Some(name) = &self.failed_member {
            return Err(CommandError::failure(format!(
                "not restarted, because {name} has not become ready"
            )));
        }
        if self.policy.allow_downtime {
            return Ok(action);
        }
        let (Some(cluster), Standing::Listed { ids, .. }) = (cluster, host.standing) else {
            return Err(CommandError::failure("not restarted, because no quorum responds")
                .with_hint("pass --allow-downtime to restart it nevertheless"));
        };
        self.check_others(ids, dir, cluster).map(|()| action)
    }

    /// Fails unless the cluster keeps its quorum without the member `ids`.
    fn check_others(
        &self,
        ids: DataIds,
        dir: &ClusterDir,
        cluster: &RunningCluster,
    ) -> Result<(), CommandError> {
        let described = |entry: &Member| {
            dir.description.members().into_iter().find(|it| cluster.entry(dir, it) == Some(entry))
        };
        let was_ready =
            |entry: &Member| described(entry).is_some_and(|it| self.ready.contains(&it.name));
        let is_ready = |entry: &Member| {
            let request = Request::AwaitReady { seconds: SHORT_WAIT.as_secs() };
            let ask = |it| self.ssh.send(&dir.description.ssh_destination(&it), &request).ok();
            (self.policy.is_dry_run && was_ready(entry))
                || described(entry).and_then(ask) == Some(DataIds { member: entry.id, ..ids })
        };
        // A learner that has become ready during this command has been promoted.
        let voters = cluster
            .members
            .iter()
            .filter(|it| !is_replica(it) && (!it.is_learner || was_ready(it)));
        let (own, others): (Vec<_>, Vec<_>) = voters.partition(|it| it.id == ids.member);
        if own.is_empty() {
            return Ok(());
        }
        let unready = others.iter().filter(|it| !is_ready(it)).map(|it| it.name.clone());
        check_quorum(others.len() + 1, &unready.collect::<Vec<_>>())
    }

    fn install(
        &self,
        host: &Host,
        action: Action,
        dir: &mut ClusterDir,
        console: &mut Console<'_>,
    ) -> Result<(), CommandError> {
        let Host { plan, .. } = host;
        let reasons = if plan.is_installed { listed(&plan.restart_for) } else { String::new() };
        let step = match action {
            Action::Certificates if plan.changed_tls_files.is_empty() => None,
            Action::Certificates => Some(("install", " only the certificates".to_owned())),
            Action::Reload if plan.changes.is_empty() => None,
            Action::Reload if plan.service.is_running() => Some(("reload", String::new())),
            Action::Reload => Some(("install", String::new())),
            Action::Start if !plan.service.is_running() => Some(("start", String::new())),
            Action::Start if reasons.is_empty() => Some(("restart", String::new())),
            Action::Start => Some(("restart", format!(" for {reasons}"))),
        };
        if self.policy.is_dry_run {
            console.print_all(step.map(|(verb, rest)| format!("  would {verb}{rest}")));
            return Ok(());
        }
        console.print_all(
            step.filter(|_| !self.is_quiet).map(|(verb, rest)| format!("  {verb}ing{rest}")),
        );
        let (files, changes) = (host.files.clone(), plan.changes.clone());
        let request = Request::Install { files, overwrite: self.policy.overwrite, changes, action };
        self.ssh.send::<()>(&host.destination, &request)?;
        let has_loaded = action == Action::Start || !plan.restart_for.contains("client-crl-file");
        if has_loaded && !plan.unused_tls_files.contains(Port::Client.files().crl) {
            dir.state.awaiting_revocations.remove(&host.member.name);
        }
        Ok(())
    }

    fn await_ready(&mut self, host: &Host, wait: Duration) -> Result<(), CommandError> {
        let request = Request::AwaitReady { seconds: wait.as_secs() };
        self.ssh.send::<DataIds>(&host.destination, &request)?;
        self.ready.push(host.member.name.clone());
        Ok(())
    }

    fn fail(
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
