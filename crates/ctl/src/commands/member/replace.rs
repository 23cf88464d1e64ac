//! `callboard member replace`: removes a member, adds its replacement and promotes it to a voter.
//!
//! Each step checks the member list first, so the command can be interrupted and rerun at any time.

use std::{
    fmt::Write as _,
    slice,
    time::{Duration, Instant},
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    progress::Progress,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
            StatusRequest, StatusResponse,
        },
        client::Client,
        server_error::ServerErrorKind,
    },
};
use callboard_common::{
    cluster::{ClusterState, Role},
    quoting::shell_quoted,
};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{
    learner_limit,
    saved_endpoints::{self, MemberChange},
};
use crate::cluster::{MetricsClient, Scope, members, probe_cluster};

/// The timeout for a single member's response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval for polling the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to retry a membership change. Members reject it until all have been connected for
/// several seconds.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Replace a member whose machine or data is lost
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Checks that the other members have a quorum, removes the member, and adds its replacement as a
learner. It then prints the command that starts the replacement, waits for it to catch up, and
promotes it. If interrupted, run the command again to resume.

Examples:
  callboard member replace n3
  callboard member replace n3 --peer-urls=http://10.0.0.9:2380")]
pub struct ReplaceArgs {
    /// The member name or ID. The replacement keeps the same name
    member: String,
    /// The replacement's peer URLs, if different
    #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
    peer_urls: String,
    /// The replacement's client URLs, if different
    #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
    client_urls: String,
    /// Do not prompt, skip the quorum check, and replace the member even if it is healthy
    #[arg(long)]
    yes: bool,
}

pub async fn run(context: &Context, args: ReplaceArgs) -> Result<(), CommandError> {
    let client = context.client().await?;
    let members = list(context, client).await?;
    let old = match members::find(&members, &args.member)? {
        // After an interruption, a second run could not tell that the new member must not vote.
        Some(replica) if members::is_replica(replica) => {
            let (name, urls) = (shell_quoted(&args.member), replica.peer_ur_ls.join(","));
            let message = format!("{} is a replica, and this command makes a voter", args.member);
            return Err(CommandError::failure(message).with_hint(format!(
                "to replace it: callboard member remove {name}; \
                 callboard member add {name} --replica --peer-urls={urls}"
            )));
        }
        Some(learner) if learner.is_learner => {
            is_learner_lost(context, client, learner, args.yes).await?.then_some(learner)
        }
        voter => voter,
    };
    let replacement = Replacement::new(context, client, &args, &members, old)?;
    replacement.check_peer_urls(&members, old)?;
    if let Some(old) = old {
        let stays = |member: &&Member| *member != old && !replacement.shares_peer_url(member);
        let learners: Vec<Member> =
            members.iter().filter(|it| is_promotable(it)).filter(stays).cloned().collect();
        if !learners.is_empty() {
            learner_limit::check(&learners, &probe(context, client).await)?;
        }
    }
    if let Some(old) = old.filter(|old| !old.is_learner) {
        check(context, client, &members, old, args.yes).await?;
    }
    let work = async {
        if let Some(old) = old {
            replacement.remove(old.id).await?;
            // A run that resumes after an interruption no longer knows the old addresses.
            if old.client_ur_ls != replacement.client_urls {
                MemberChange { members: &members, removed: Some(old), added: None }
                    .update_context(context);
            }
        }
        let successor = replacement.add().await?;
        let members = replacement.promote(successor).await?;
        let added = members.iter().find(|member| member.id == successor);
        MemberChange { members: &members, removed: old, added }.update_context(context);
        Ok(())
    };
    tokio::select! {
        result = work => result,
        _ = tokio::signal::ctrl_c() => {
            Err(CommandError::new(ExitStatus::Interrupted, "interrupted"))
        }
    }
    .map_err(|error| error.with_hint(format!("to resume: {}", replacement.command())))
}

async fn list(context: &Context, client: &Client) -> Result<Vec<Member>, RpcError> {
    let request = MemberListRequest { linearizable: true };
    Ok(client.call(request, context.global.command_timeout()).await?.members)
}

fn is_promotable(member: &Member) -> bool {
    member.is_learner && !members::is_replica(member)
}

/// Returns whether a learner is to be replaced. It may instead be the replacement from an
/// interrupted run, so this needs the user's consent.
async fn is_learner_lost(
    context: &Context,
    client: &Client,
    learner: &Member,
    yes: bool,
) -> Result<bool, CommandError> {
    let name = &learner.name;
    if name.is_empty() {
        return Ok(false);
    }
    if let Some(status) = status(client, learner).await
        && (is_from(&status, learner) || !is_gone(&probe(context, client).await, learner.id))
    {
        return Ok(false);
    }
    let question = format!(
        "The learner {name} is not responding. Replace it with a voter instead of waiting?"
    );
    let is_lost = yes || (context.is_interactive() && context.ask(&question)?);
    if !is_lost {
        eprintln!(
            "waiting for the learner {name}, which is not responding; --yes replaces it with a voter"
        );
    }
    Ok(is_lost)
}

/// Checks that the cluster can operate without the member, and prompts for confirmation to remove
/// it.
async fn check(
    context: &Context,
    client: &Client,
    members: &[Member],
    old: &Member,
    yes: bool,
) -> Result<(), CommandError> {
    let voters: Vec<&Member> = members.iter().filter(|member| !member.is_learner).collect();
    let name = &old.name;
    if voters.len() == 1 {
        let message = format!("cannot replace {name} because it is the only member");
        let hint = "add another one with `callboard member add`, or restore a snapshot";
        return Err(CommandError::failure(message).with_hint(hint));
    }
    if yes {
        return Ok(());
    }
    let statuses = join_all(voters.iter().map(|member| status(client, member))).await;
    let state = probe(context, client).await;
    let (mut silent, mut old_works) = (Vec::new(), false);
    for (member, status) in voters.iter().zip(&statuses) {
        let works = is_healthy(member, status.as_ref(), &state);
        if member.id == old.id {
            old_works = works;
        } else if !works {
            silent.push(format!("{} ({})", member.name, member.client_ur_ls.join(", ")));
        }
    }
    let others = voters.len() - 1;
    let working = others - silent.len();
    let is_removable = working + usize::from(old_works) > voters.len() / 2;
    if !is_removable || working <= others / 2 {
        let message = format!(
            "without {name}, only {working} of {others} members are healthy, which is not a quorum"
        );
        let hint = format!("no leader or no response: {}", silent.join(", "));
        return Err(CommandError::failure(message)
            .with_hint(hint)
            .with_hint("start them first, or restore a snapshot if they are also lost"));
    }
    let question = if old_works {
        format!("{name} is healthy. Replace it anyway?")
    } else {
        format!("{name} is not responding. Remove it? It cannot rejoin with its existing data.")
    };
    if old_works && !context.is_interactive() {
        let message = format!("{name} is healthy, so there is nothing to replace");
        return Err(CommandError::failure(message).with_hint("--yes replaces it anyway"));
    }
    if context.confirm(&question)? {
        Ok(())
    } else {
        Err(CommandError::failure("nothing was changed"))
    }
}

/// Returns the state of the cluster as `doctor` sees it, or an empty one if that fails.
async fn probe(context: &Context, client: &Client) -> ClusterState {
    let Ok(metrics) = MetricsClient::new(&context.global, client) else {
        return ClusterState::default();
    };
    probe_cluster(context, &metrics, Scope::All).await.unwrap_or_default()
}

/// Returns whether a voter works. `status` is the response at its client URLs. These may be out of
/// reach or lead to another member, so the connections of its peers count too.
fn is_healthy(voter: &Member, status: Option<&StatusResponse>, state: &ClusterState) -> bool {
    let has_leader = status.is_some_and(|status| status.leader != 0);
    if status.is_some_and(|status| is_from(status, voter)) {
        return has_leader;
    }
    match state.members.iter().find(|member| member.id == voter.id) {
        Some(member) if matches!(member.role, Role::Leader | Role::Follower) => true,
        Some(member) if state.is_hidden(member) => member.unavailable.is_none(),
        _ => has_leader && !is_gone(state, voter.id),
    }
}

/// Returns whether a member does not respond, and its peers report that they have lost it too.
fn is_gone(state: &ClusterState, id: u64) -> bool {
    state.members.iter().find(|member| member.id == id).is_some_and(|member| {
        member.role == Role::Down
            && !state.is_hidden(member)
            && state.members.iter().any(|peer| peer.is_connected_to(member) == Some(false))
    })
}

fn is_from(status: &StatusResponse, member: &Member) -> bool {
    status.header.is_some_and(|header| header.member_id == member.id)
}

/// Returns the first response at a member's client URLs, which may come from another member.
async fn status(client: &Client, member: &Member) -> Option<StatusResponse> {
    for url in &member.client_ur_ls {
        let response = client.call_endpoint(url, StatusRequest {}, STATUS_TIMEOUT).await;
        if let Ok(status) = response {
            return Some(status);
        }
    }
    None
}

/// The replacement for a member.
struct Replacement<'a> {
    context: &'a Context,
    /// A client that does not depend on the old member.
    client: Client,
    name: String,
    peer_urls: Vec<String>,
    client_urls: Vec<String>,
}

impl Replacement<'_> {
    fn new<'a>(
        context: &'a Context,
        client: &Client,
        args: &ReplaceArgs,
        members: &[Member],
        old: Option<&Member>,
    ) -> Result<Replacement<'a>, CommandError> {
        let split = |urls: &str| -> Vec<String> {
            let urls = urls.split(',').map(str::trim).filter(|url| !url.is_empty());
            urls.map(str::to_owned).collect()
        };
        let named = members::find(members, &args.member)?.filter(|it| !it.name.is_empty());
        let unstarted =
            members.iter().find(|member| is_promotable(member) && member.name.is_empty());
        let peer_urls = match (old, named.or(unstarted)) {
            _ if !args.peer_urls.is_empty() => members::parse_peer_urls(&args.peer_urls)?,
            (Some(old), _) => old.peer_ur_ls.clone(),
            // The replacement already exists because an earlier run was interrupted.
            (None, Some(learner)) => learner.peer_ur_ls.clone(),
            _ => {
                let message = format!("there is no member {:?}", args.member);
                return Err(CommandError::arguments(message)
                    .with_hint(format!("members: {}", members::names(members)))
                    .with_hint(
                        "if it has already been removed, pass its replacement's --peer-urls",
                    ));
            }
        };
        let mut client_urls = split(&args.client_urls);
        if client_urls.is_empty() {
            let known = old.filter(|old| old.peer_ur_ls == peer_urls);
            client_urls = known.map_or_default(|old| old.client_ur_ls.clone());
        }
        if client_urls.is_empty() {
            let other = members.iter().find(|member| !member.client_ur_ls.is_empty());
            client_urls =
                other.and_then(|other| client_url_like(other, &peer_urls[0])).into_iter().collect();
        }
        let others = members.iter().filter(|member| old.is_none_or(|old| old.id != member.id));
        let others = others.filter(|it| !members::is_replica(it)).flat_map(|it| &it.client_ur_ls);
        let endpoints = client.endpoints().iter().chain(others).cloned().collect();
        Ok(Replacement {
            context,
            client: client.with_endpoints(endpoints),
            name: old.or(named).map_or(&args.member, |member| &member.name).clone(),
            peer_urls,
            client_urls,
        })
    }

    fn shares_peer_url(&self, member: &Member) -> bool {
        member.peer_ur_ls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// Rejects the peer URLs of an unrelated member, which would be taken for the replacement.
    fn check_peer_urls(
        &self,
        members: &[Member],
        old: Option<&Member>,
    ) -> Result<(), CommandError> {
        let is_related = |member: &Member| {
            old == Some(member)
                || if member.name.is_empty() {
                    is_promotable(member)
                } else {
                    member.name == self.name
                }
        };
        let Some(owner) = members.iter().find(|it| self.shares_peer_url(it) && !is_related(it))
        else {
            return Ok(());
        };
        let owner = members::names(slice::from_ref(owner));
        let message = format!("the peer URL belongs to {owner}, not to {:?}", self.name);
        Err(CommandError::arguments(message).with_hint("check the name and --peer-urls"))
    }

    /// Returns the command line that resumes after an interruption.
    fn command(&self) -> String {
        let mut command = format!("callboard member replace {}", shell_quoted(&self.name));
        _ = write!(command, " --peer-urls={}", self.peer_urls.join(","));
        if !self.client_urls.is_empty() {
            _ = write!(command, " --client-urls={}", self.client_urls.join(","));
        }
        command
    }

    async fn list(&self) -> Result<Vec<Member>, RpcError> {
        list(self.context, &self.client).await
    }

    async fn remove(&self, id: u64) -> Result<(), CommandError> {
        let _progress = Progress::waiting(self.context, format!("removing {}", self.name));
        let started = Instant::now();
        while self.list().await?.iter().any(|member| member.id == id) {
            let timeout = self.context.global.command_timeout();
            let response = self.client.call(MemberRemoveRequest { id }, timeout).await;
            retry_later(response.map(drop), started).await?;
        }
        eprintln!("removed {} ({id:x})", self.name);
        Ok(())
    }

    /// Adds the replacement as a learner unless it already exists. Returns its ID.
    async fn add(&self) -> Result<u64, CommandError> {
        let _progress = Progress::waiting(self.context, format!("adding {}", self.name));
        let started = Instant::now();
        loop {
            let members = self.list().await?;
            // Another member may have the same name.
            if let Some(successor) = members.iter().find(|member| self.shares_peer_url(member)) {
                eprintln!("added {} ({:x})", self.name, successor.id);
                return Ok(successor.id);
            }
            let peer_ur_ls = self.peer_urls.clone();
            let request = MemberAddRequest { peer_ur_ls, is_learner: true };
            let timeout = self.context.global.command_timeout();
            let response = self.client.call(request, timeout).await;
            retry_later(response.map(drop), started).await?;
        }
    }

    /// Waits until the replacement has started and caught up, then promotes it. Returns the members.
    async fn promote(&self, id: u64) -> Result<Vec<Member>, CommandError> {
        let Replacement { context, client, name, .. } = self;
        let progress = Progress::waiting(context, format!("waiting for {name} to start"));
        let mut is_start_shown = false;
        let members = loop {
            let members = self.list().await?;
            let Some(successor) = members.iter().find(|member| member.id == id) else {
                return Err(CommandError::failure(format!("{name} was removed again")));
            };
            if !successor.is_learner {
                break members;
            }
            if !successor.name.is_empty() {
                if self.try_promote(id).await? {
                    break members;
                }
                let request = StatusRequest {};
                let leader = client.call(request, context.global.command_timeout()).await;
                let done = status(client, successor).await.map_or(0, |it| it.raft_applied_index);
                let total = leader.map_or(0, |leader| leader.raft_index);
                progress.set_message(format!("{name} has applied {done} of {total} entries"));
            } else if !is_start_shown {
                is_start_shown = true;
                eprintln!("start {name} on its machine with this command:\n");
                let line = self.start_command(&members, id);
                context.output.write(format!("{line}\n").as_bytes())?;
                if self.peer_urls.iter().any(|url| url.starts_with("https")) {
                    eprintln!("\nAdd the same TLS options as on the other members.");
                }
                if saved_endpoints::is_from_setup(context, &members) {
                    let flag = saved_endpoints::context_flag(context);
                    eprintln!(
                        "\nFor this cluster, run `callboard setup member {name}=HOST{flag}` and \
                         `callboard setup apply{flag}` instead."
                    );
                } else {
                    eprintln!("\nFor the systemd service, follow docs/cluster-by-hand.md instead.");
                }
            }
            sleep(POLL_INTERVAL).await;
        };
        drop(progress);
        eprintln!("{name} is now a voting member; the replacement is complete");
        Ok(members)
    }

    /// Returns whether the replacement is now a voter.
    async fn try_promote(&self, id: u64) -> Result<bool, RpcError> {
        let timeout = self.context.global.command_timeout();
        match self.client.call(MemberPromoteRequest { id }, timeout).await {
            Ok(_) => Ok(true),
            Err(error) if error.is(ServerErrorKind::LearnerBehind) => Ok(false),
            Err(error) if error.is(ServerErrorKind::NotLearner) => Ok(true),
            Err(error) if is_temporary(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the command that starts the replacement. It uses a new data directory because old
    /// data would be rejected.
    fn start_command(&self, members: &[Member], id: u64) -> String {
        let listen =
            |urls: &[String]| urls.iter().map(|url| listen_url(url)).collect::<Vec<_>>().join(",");
        let mut command = "callboard serve".to_owned();
        for (option, value) in [
            ("name", self.name.clone()),
            ("data-dir", format!("{}-{id:x}", self.name)),
            ("initial-cluster-state", "existing".to_owned()),
            ("initial-cluster", members::initial_cluster(members, id, &self.name)),
            ("initial-advertise-peer-urls", self.peer_urls.join(",")),
            ("listen-peer-urls", listen(&self.peer_urls)),
            ("advertise-client-urls", self.client_urls.join(",")),
            ("listen-client-urls", listen(&self.client_urls)),
        ] {
            if !value.is_empty() {
                _ = write!(command, " --{option}={}", shell_quoted(&value));
            }
        }
        command
    }
}

/// Waits before retrying a change. Returns the error if retrying is pointless.
async fn retry_later(result: Result<(), RpcError>, started: Instant) -> Result<(), CommandError> {
    match result {
        Ok(()) => Ok(()),
        Err(error) if is_temporary(&error) && started.elapsed() < CHANGE_TIMEOUT => {
            sleep(POLL_INTERVAL).await;
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether the same request may succeed later. After an interruption, the member list shows the
/// outcome.
fn is_temporary(error: &RpcError) -> bool {
    error.is_temporary() && !matches!(error, RpcError::Timeout { .. })
}

/// Derives a client URL from a peer URL, assuming the same port offset as on another member.
fn client_url_like(other: &Member, peer_url: &str) -> Option<String> {
    let (client, peer) =
        (split_url(other.client_ur_ls.first()?)?, split_url(other.peer_ur_ls.first()?)?);
    let (_, host, port) = split_url(peer_url)?;
    let port = port + client.2 - peer.2;
    Some(format!("{}://{host}:{port}", client.0))
}

/// Returns the scheme, the host and the port of a URL.
fn split_url(url: &str) -> Option<(&str, &str, i32)> {
    let (scheme, address) = url.split_once("://")?;
    let (host, port) = address.rsplit_once(':')?;
    Some((scheme, host, port.parse().ok()?))
}

/// Returns the listen URL for an address. Host names are not allowed there, so they map to all
/// interfaces.
fn listen_url(url: &str) -> String {
    match split_url(url) {
        Some((scheme @ ("http" | "https"), host, port)) => {
            let is_address = host.starts_with('[') || host.parse::<std::net::Ipv4Addr>().is_ok();
            let host = if is_address || host == "localhost" { host } else { "0.0.0.0" };
            format!("{scheme}://{host}:{port}")
        }
        _ => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_command_listens_on_addresses_only() {
        for (url, listen) in [
            ("http://10.0.0.1:2380", "http://10.0.0.1:2380"),
            ("https://[::1]:2380", "https://[::1]:2380"),
            ("http://n1.example:2380", "http://0.0.0.0:2380"),
            ("unix://a:1", "unix://a:1"),
        ] {
            assert_eq!(listen_url(url), listen);
        }
    }

    #[test]
    fn the_address_for_clients_is_like_that_of_another_member() {
        let other = Member {
            peer_ur_ls: vec!["http://10.0.0.1:2380".into()],
            client_ur_ls: vec!["https://10.0.0.1:2379".into()],
            ..Member::default()
        };
        for (peer, client) in [
            ("http://n4:2380", "https://n4:2379"),
            ("http://10.0.0.1:3380", "https://10.0.0.1:3379"),
        ] {
            assert_eq!(client_url_like(&other, peer).as_deref(), Some(client));
        }
    }
}
