//! Member checks: liveness, connectivity and agreement.

use super::{
    Problem, SNAPSHOT_CHECK, Severity, availability::has_explained, certificate_defects,
    connections, count, launcher::Launcher, names, outdated_release, replicas, setup, survivors,
};
use crate::{
    cluster::{ClockOffset, ClusterState, MemberState, MetricsDelta, ProbeError, Role},
    endpoint_failure::EndpointFailureKind,
    metric_names,
};

/// The tolerated lag in log entries. Beyond it, etcd rejects requests.
const LAG_MAX: u64 = 5000;

/// The tolerated clock skew, in seconds.
const CLOCK_DIFFERENCE_MAX: f64 = 1.0;

/// Whether a quorum of voters responds to this client, or has confirmed a linearizable read.
fn is_quorum_running(state: &ClusterState) -> bool {
    let (up, all) = state.votes();
    let has_quorum = |member: &MemberState| {
        // A read that is denied counts as a success, so the member's connections must agree.
        let connected = state.voters().filter(|other| member.is_connected_to(other) != Some(false));
        matches!(member.read, Some(Ok(_))) && connected.count() > all / 2
    };
    // The receiver of a snapshot confirms reads, but not writes.
    let has_receiver = state.voters().any(|member| member.snapshot.is_some());
    up > all / 2 || (!has_receiver && state.members.iter().any(has_quorum))
}

/// A quorum of voters must respond and agree on a leader.
pub fn quorum(state: &ClusterState) -> Vec<Problem> {
    let (up, all) = state.votes();
    if all == 0 {
        return vec![connections::no_member(&state.other_endpoints)];
    }
    let needed = all / 2 + 1;
    if up < needed {
        if is_quorum_running(state) {
            return Vec::new(); // `members_down` reports those that do not respond
        }
        if let Some(problem) = replicas::isolated_site(state) {
            return vec![problem];
        }
        let absent = state.voters().filter(|member| !member.is_up());
        let (receiving, down): (Vec<&MemberState>, Vec<&MemberState>) =
            absent.partition(|member| member.snapshot.is_some());
        if down.is_empty() {
            let message =
                format!("there is no quorum until the snapshot is loaded on {}", names(&receiving));
            let problem = Problem::new(Severity::Error, "majority", message)
                .because("Writes resume when the transfer is complete. To avoid this, add members as learners");
            return vec![problem.client("status")];
        }
        let verb = if up == 1 { "is" } else { "are" };
        let message = format!(
            "no quorum: {up} of {} {verb} responding, and {needed} are required",
            count(all, "member")
        );
        let problem = Problem::new(Severity::Error, "majority", message).because(format!(
            "Down: {}. If they are permanently lost, see \"Loss of quorum\" in troubleshooting.md{}. {}",
            reasons(&down), survivors::ranking(state), connections::READ_LOG_FIRST
        ));
        let problem = problem.on(down.iter().copied(), Launcher::of(&state.members).log("-n 20"));
        return vec![problem.on(down, restart_command(state))];
    }
    if state.leader().is_some() || state.members.iter().any(|member| member.role == Role::Unknown) {
        return Vec::new();
    }
    let problem = Problem::new(Severity::Error, "majority", "the members cannot elect a leader");
    let members: Vec<&MemberState> = state.voters().filter(|member| member.is_up()).collect();
    let has_defect = |member| certificate_defects::explains_isolation(state, member);
    if state.members.iter().any(|member| has_explained(member) || has_defect(member)) {
        return vec![problem.log(members, "-n 20")];
    }
    let problem = problem.because(
        "They respond to this client but cannot reach each other. Check that their peer URLs are reachable",
    );
    let urls = members.iter().filter_map(|member| member.peer_urls.first());
    let commands = urls.map(|url| format!("curl -m 2 {url}/version"));
    let commands = commands.collect::<Vec<_>>().join("; ");
    vec![problem.on(members, commands)]
}

/// Every member that has been started should respond.
pub fn members_down(state: &ClusterState) -> Vec<Problem> {
    if !is_quorum_running(state) {
        return Vec::new(); // `quorum` reports them
    }
    let down = state.members.iter().filter(|it| it.role == Role::Down && !it.is_replica());
    let (hidden, down): (Vec<&MemberState>, Vec<&MemberState>) =
        down.partition(|member| state.is_hidden(member) && !is_silent(state, member));
    let mut problems = Vec::new();
    if !down.is_empty() {
        let verb = if down.len() == 1 { "is" } else { "are" };
        let message = format!("{} {verb} not responding: {}", names(&down), causes(&down));
        let (up, all) = state.votes();
        let running = up + hidden.iter().filter(|member| !member.is_learner).count();
        let is_last = running == all / 2 + 1 && down.iter().any(|member| !member.is_learner);
        let danger = if is_last { "One more failure causes a loss of quorum. " } else { "" };
        let failures: Vec<_> = down.iter().filter_map(|member| member.error()).collect();
        let problem = Problem::new(Severity::Error, "member-down", message)
            .caused_by(failures.last().copied());
        problems.push(match failures.into_iter().find_map(connections::remedy) {
            Some(remedy) => remedy.add_to(problem, danger),
            None if may_wait_for_adoption(state, &down) => problem
                .because(format!(
                    "{danger}If it was switched to Callboard, it is waiting for the others to \
                     switch. Otherwise, restart it"
                ))
                .on(down.iter().copied(), "journalctl -u etcd -n 20"),
            None => problem
                .because(format!("{danger}Restart it, or replace it if its host or data is lost"))
                .on(down.iter().copied(), restart_command(state))
                .replace_member(state, &down[0].label()),
        });
    }
    for member in hidden.into_iter().filter(|member| member.unavailable.is_none()) {
        let (name, url) = (member.label(), member.endpoint());
        let message = format!("{name} is running but unreachable from here: {}", causes(&[member]));
        let problem = Problem::new(Severity::Warning, "advertised-address", message)
            .caused_by(member.error())
            .because(format!(
                "The other members are connected to it. It advertises {url} to clients"
            ));
        problems.push(match member.error().and_then(connections::certificate_remedy) {
            Some(remedy) => remedy.add_to(problem, "The other members are connected to it. "),
            None => change_client_url(problem, state, member),
        });
    }
    problems
}

/// Whether a member has let this client time out without a reason, and no peer is known to have
/// heard from it since. The connections of a frozen member stay open for several seconds.
fn is_silent(state: &ClusterState, member: &MemberState) -> bool {
    let id = format!("{:x}", member.id);
    let mut changes = state.members.iter().filter_map(|other| other.changes.as_ref());
    let has_heard = |changes: &MetricsDelta| {
        let name = metric_names::ETCD_NETWORK_PEER_RECEIVED_BYTES_TOTAL;
        changes.metrics.labelled(name, "From", &id) > Some(0.0)
    };
    member.error().is_some_and(|error| error.kind == EndpointFailureKind::NoResponse)
        && member.unavailable.is_none()
        && !changes.any(has_heard)
}

fn change_client_url(problem: Problem, state: &ClusterState, member: &MemberState) -> Problem {
    let example = example_url(client_urls(member), 2379);
    if state.is_from_setup() {
        return problem.on([], setup::set_client_url(member, &example));
    }
    if Launcher::of(&state.members) == Launcher::Other {
        // A member that is unreachable does not say how it is run.
        let command = format!("callboard serve --advertise-client-urls={example} OTHER-FLAGS");
        return problem.on([member], command + "  # restart it this way");
    }
    problem.setting([member], "advertise-client-urls", example)
}

/// A member that is down does not say how it is run, so this assumes that all are run alike.
fn restart_command(state: &ClusterState) -> String {
    Launcher::of(&state.members).restart()
}

/// Whether these members of an etcd cluster keep their clients waiting, as Callboard does until it
/// can adopt the cluster. A frozen etcd looks the same.
fn may_wait_for_adoption(state: &ClusterState, down: &[&MemberState]) -> bool {
    state.members.iter().filter(|member| member.is_up()).all(|member| !member.is_callboard())
        && causes(down) == ProbeError::Deadline.to_string()
}

/// Reports the progress of members that are catching up from a snapshot.
///
/// For a voter this is a warning, so that scripts do not restart the next member too early.
pub fn snapshot_transfers(state: &ClusterState) -> Vec<Problem> {
    // `peer_connections` reports those that no snapshot can reach.
    let is_reachable =
        |to: &&MemberState| state.leader().is_none_or(|from| !from.is_reversed_to(to));
    let problems = state.members.iter().filter(is_reachable).filter_map(|member| {
        let message = format!("{} is receiving a snapshot: {}", member.label(), member.snapshot?);
        let (severity, risk) = if member.is_learner {
            (Severity::Advice, "")
        } else {
            (Severity::Warning, ", and it cannot acknowledge writes. Do not stop other members")
        };
        let outlook = if member.metrics.value(metric_names::DISK_FULL) == Some(1.0) {
            "It cannot catch up until space is freed on its disk"
        } else if outdated_release::required(state, member).is_some() {
            "It cannot catch up until it is upgraded"
        } else {
            "It will catch up automatically"
        };
        let problem = Problem::new(severity, SNAPSHOT_CHECK, message)
            .because(format!("{outlook}. Until then, it may not respond to clients{risk}"));
        Some(problem.client("status"))
    });
    problems.collect()
}

/// Added members must be started, because even a member without data counts toward the quorum size.
pub fn never_started(state: &ClusterState) -> Vec<Problem> {
    let new = state.members.iter().filter(|member| {
        member.role == Role::NotStarted && outdated_release::required(state, member).is_none()
    });
    let means = if state.is_from_setup() {
        "`callboard setup apply`"
    } else {
        "the options that `member add` printed"
    };
    let problems = new.map(|member| {
        if member.is_replica() {
            return replicas::not_joined(state, member, means);
        }
        let (id, url) = (member.label(), member.peer_urls.join(","));
        let message = format!("the member for {url} was added, but never started");
        let (severity, effect) = if member.is_learner {
            (Severity::Advice, "")
        } else {
            (Severity::Warning, "It counts toward the quorum. ")
        };
        Problem::new(severity, "never-started", message)
            .because(format!(
                "{effect}Start it with {means}, or remove it. \
                 That needs a quorum; without one, see \"Loss of quorum\" in troubleshooting.md"
            ))
            .client(format!("member remove {id}"))
    });
    problems.collect()
}

/// Members that respond must be able to serve linearizable reads.
pub fn reads(state: &ClusterState) -> Vec<Problem> {
    if !is_quorum_running(state) {
        return Vec::new();
    }
    let failed: Vec<(&MemberState, &ProbeError)> = state
        .members
        .iter()
        .filter(|member| member.snapshot.is_none() && !has_explained(member))
        .filter(|member| !replicas::is_behind(state, member))
        .filter_map(|member| Some((member, member.read.as_ref()?.as_ref().err()?)))
        .collect();
    let Some((_, cause)) = failed.first() else { return Vec::new() };
    let members: Vec<&MemberState> = failed.iter().map(|(member, _)| *member).collect();
    let message = format!("reads from {} are failing: {cause}", names(&members));
    let problem = Problem::new(Severity::Error, "reads", message).because(
        "A read waits for a quorum and for earlier writes. The peer network or a disk is too \
                  slow, or the member is applying an expensive request",
    );
    vec![problem.client("top")]
}

/// Every advertised or user-supplied endpoint should reach a member.
pub fn endpoints(state: &ClusterState) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !state.members.is_empty() {
        for endpoint in &state.other_endpoints {
            let cause = endpoint.error.as_ref().map_or("", |error| &error.message);
            let message = format!("the endpoint {} does not reach a member: {cause}", endpoint.url);
            let problem = Problem::new(Severity::Warning, "endpoint", message)
                .caused_by(endpoint.error.as_ref())
                .because("Remove it from --endpoints. This command lists the members");
            problems.push(problem.client("member list"));
        }
    }
    for member in state.members.iter().filter(|member| member.is_up() && member.snapshot.is_none())
    {
        for endpoint in &member.endpoints {
            let Some(cause) = &endpoint.error else { continue };
            let name = member.label();
            if let Some(remedy) = connections::certificate_remedy(cause) {
                let message =
                    format!("cannot check the client URL of {name}, {}: {cause}", endpoint.url);
                let problem = Problem::new(Severity::Advice, "advertised-address", message);
                problems.push(remedy.add_to(problem, ""));
                continue;
            }
            let message =
                format!("{name} advertises an unusable client URL, {}: {cause}", endpoint.url);
            let problem = Problem::new(Severity::Advice, "advertised-address", message)
                .caused_by(Some(cause))
                .because("Clients that discover endpoints from the member list cannot reach it");
            problems.push(change_client_url(problem, state, member));
        }
    }
    problems
}

/// Running members should be connected to each other.
pub fn peer_connections(state: &ClusterState) -> Vec<Problem> {
    if state.leader().is_none() {
        return Vec::new(); // `quorum` reports the fix
    }
    let up = || state.members.iter().filter(|it| it.is_up() && !replicas::is_behind(state, it));
    let mut problems = Vec::new();
    // Neither a frozen member nor a bad certificate is a matter of URLs.
    let has_other_cause = |member: &MemberState| {
        is_silent(state, member) || certificate_defects::explains_isolation(state, member)
    };
    let up = || up().filter(|member| !has_other_cause(member));
    for member in state.members.iter().filter(|member| !has_other_cause(member)) {
        let callers: Vec<_> = up().filter(|from| from.is_reversed_to(member)).collect();
        let name = member.label();
        if !callers.is_empty() {
            let (callers, urls) = (names(&callers), member.peer_urls.join(","));
            let message = format!("{callers} cannot reach {name} at its peer URL, {urls}");
            let problem = Problem::new(Severity::Warning, "peer-connection", message).because(
                "It works over its own connections, but cannot receive snapshots. Behind NAT, it needs \
                 a tunnel. The callers' logs have the cause. Check its firewall, and that all peer \
                 certificates are trusted and allow both serverAuth and clientAuth. \
                 If it has moved, update the URL",
            );
            let example = example_url(member.peer_urls.iter().map(String::as_str), 2380);
            let mut problem = problem.client(format!("member update {name} --peer-urls={example}"));
            if state.is_from_setup() {
                problem = problem.on([], "callboard setup apply  # on the workstation");
            }
            problems.push(problem);
        }
    }
    for (index, member) in up().enumerate() {
        for other in up().skip(index + 1) {
            let is_cut = |from: &MemberState, to| from.is_connected_to(to) == Some(false);
            if is_cut(member, other) || is_cut(other, member) {
                let message =
                    format!("{} and {} cannot reach each other", member.label(), other.label());
                let url = other.peer_urls.first().map_or("", String::as_str);
                let problem = Problem::new(Severity::Warning, "peer-connection", message).because(
                    "Both respond to this client. Check that each can reach the other's peer URL",
                );
                problems.push(problem.on([member], format!("curl -m 2 {url}/version")));
            }
        }
    }
    problems
}

/// Members should apply changes about as fast as the leader.
pub fn lag(state: &ClusterState) -> Vec<Problem> {
    let lagging = state.members.iter().filter(|it| !it.is_replica()).filter_map(|member| {
        let lag = state.lag(member).filter(|lag| *lag > LAG_MAX && member.snapshot.is_none())?;
        let name = member.label();
        let is_loading =
            member.metrics.value(metric_names::ETCD_SERVER_SNAPSHOT_APPLY_IN_PROGRESS_TOTAL) == Some(1.0);
        Some(if is_loading {
            let message = format!("{name} is installing a snapshot after a long absence");
            Problem::new(Severity::Advice, "lag", message)
                .because("Wait until it has caught up")
                .client("status")
        } else {
            let message = format!("{name} is {lag} log entries behind");
            Problem::new(Severity::Warning, "lag", message)
                .because(
                    "Its serializable reads are stale. Its disk, its CPU or the network is too slow",
                )
                .on([member], "iostat -x 1 3; uptime")
        })
    });
    lagging.collect()
}

/// A learner that has caught up should be promoted.
pub fn learners(state: &ClusterState) -> Vec<Problem> {
    let learners = state.members.iter().filter(|member| {
        member.role == Role::Learner
            && !member.is_replica()
            && member.snapshot.is_none()
            && outdated_release::required(state, member).is_none()
            && state.lag(member).is_some_and(|lag| lag <= LAG_MAX)
    });
    let problems = learners.map(|member| {
        let name = member.label();
        let message = format!("{name} has caught up but is still a learner");
        Problem::new(Severity::Advice, "learner", message)
            .because("A learner does not count toward the quorum")
            .client(format!("member promote {name}"))
    });
    problems.collect()
}

/// An odd number of voters, at least three, gives the best fault tolerance.
pub fn few_voters(state: &ClusterState) -> Vec<Problem> {
    let all = state.voters().count();
    let mut members = state.members.iter().filter(|member| !member.is_replica());
    let is_growing = members.any(|member| member.is_learner || !member.is_up());
    if all == 0 || all % 2 == 1 && all > 1 || is_growing {
        return Vec::new();
    }
    let (message, effect) = match all {
        1 => (
            "the cluster has one member".to_owned(),
            "The cluster is unavailable while that member is down".to_owned(),
        ),
        2 => (
            "the cluster has two members".to_owned(),
            "The cluster is unavailable while either is down, which is worse than a single member"
                .to_owned(),
        ),
        _ => (
            format!("the cluster has an even number of members: {all}"),
            format!("It tolerates no more failures than a cluster of {}", all - 1),
        ),
    };
    let problem = Problem::new(Severity::Advice, "number-of-members", message).because(effect);
    if state.is_from_setup() {
        return vec![problem.on([], setup::add_member("NAME"))];
    }
    let peer_urls = state.members.iter().flat_map(|member| &member.peer_urls);
    let example = example_url(peer_urls.map(String::as_str), 2380);
    vec![problem.client(format!("member add NAME --learner --peer-urls={example}"))]
}

fn client_urls(member: &MemberState) -> impl Iterator<Item = &str> {
    member.endpoints.iter().map(|endpoint| endpoint.url.as_str())
}

/// Returns an example URL for a command, using the same scheme as the `similar` URLs.
fn example_url<'a>(mut similar: impl Iterator<Item = &'a str>, port: u16) -> String {
    let uses_tls = similar.any(|url| url.starts_with("https://"));
    format!("{}://ADDRESS:{port}", if uses_tls { "https" } else { "http" })
}

/// All members should run the same version, except during an upgrade.
pub fn versions(state: &ClusterState) -> Vec<Problem> {
    let mut versions: Vec<(&str, Vec<&MemberState>)> = Vec::new();
    for member in &state.members {
        let Some(version) = member.version.as_deref() else { continue };
        match versions.iter_mut().find(|(known, _)| *known == version) {
            Some((_, members)) => members.push(member),
            None => versions.push((version, vec![member])),
        }
    }
    if versions.len() < 2 {
        return Vec::new();
    }
    versions.sort_by_key(|(version, _)| version_numbers(version));
    let texts =
        versions.iter().map(|(version, members)| format!("{version} on {}", names(members)));
    let message =
        format!("members run different versions: {}", texts.collect::<Vec<_>>().join("; "));
    let outdated: Vec<&MemberState> = versions
        .split_last()
        .iter()
        .flat_map(|(_, older)| *older)
        .flat_map(|(_, m)| m.clone())
        .collect();
    let problem = Problem::new(Severity::Advice, "versions", message).because(format!(
        "Finish the rolling upgrade: install {} on {}, restarting one member at a time",
        versions[versions.len() - 1].0,
        names(&outdated)
    ));
    vec![problem.on_each(outdated, |member| Launcher::of([member]).restart())]
}

/// Returns the numeric components of a version, for sorting.
fn version_numbers(version: &str) -> Vec<u64> {
    version.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse().ok()).collect()
}

/// The members' clocks and the local clock should agree.
pub fn clocks(state: &ClusterState) -> Vec<Problem> {
    let clocks: Vec<(&MemberState, ClockOffset)> =
        state.members.iter().filter_map(|member| Some((member, member.clock?))).collect();
    let differs = |a: ClockOffset, b| a.difference(b) > CLOCK_DIFFERENCE_MAX;
    let all = || clocks.iter().map(|(_, clock)| *clock).chain([ClockOffset::HERE]);
    if !all().any(|clock| all().any(|other| differs(clock, other))) {
        return Vec::new();
    }
    if !clocks.iter().any(|(_, clock)| clocks.iter().any(|(_, other)| differs(*clock, *other))) {
        let seconds = clocks[0].1.estimate().round();
        let direction = if seconds > 0.0 { "behind" } else { "ahead of" };
        let message =
            format!("this host's clock is {} s {direction} the members' clocks", seconds.abs());
        let problem = Problem::new(Severity::Advice, "clocks", message)
            .because("Certificates and tokens depend on the time");
        return vec![problem.on([], "timedatectl set-ntp true")];
    }
    let texts = clocks.iter().map(|(member, clock)| {
        let name = member.label();
        match clock.estimate().round() {
            _ if !differs(*clock, ClockOffset::HERE) => format!("{name} agrees"),
            ahead if ahead > 0.0 => format!("{name} is {ahead} s ahead"),
            behind => format!("{name} is {} s behind", -behind),
        }
    });
    let texts = texts.collect::<Vec<_>>().join(", ");
    let message = format!("clocks are out of sync: compared with this host, {texts}");
    let problem = Problem::new(Severity::Warning, "clocks", message)
        .because("Certificates, tokens and the TTLs of v2 keys depend on the time");
    vec![problem.on(clocks.iter().map(|(member, _)| *member), "timedatectl set-ntp true")]
}

/// Returns why the members do not respond. A cause common to all of them is stated once.
fn causes(members: &[&MemberState]) -> String {
    let failures = members.iter().filter_map(|member| member.error());
    let mut causes: Vec<&str> = failures.map(|failure| failure.message.as_str()).collect();
    causes.dedup();
    if causes.is_empty() { "no client URL is known".to_owned() } else { causes.join("; ") }
}

/// Lists the members, each with the reason why it does not respond.
fn reasons(members: &[&MemberState]) -> String {
    let texts = members.iter().map(|member| match member.error() {
        Some(error) => format!("{} ({error})", member.label()),
        None => format!("{} (never started)", member.label()),
    });
    texts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::Metrics,
        diagnostics::tests::{IDS, changed, cluster, described, recorded},
    };

    #[test]
    fn a_frozen_member_needs_no_other_url() {
        for (received, is_frozen) in [(None, true), (Some(0), true), (Some(90), false)] {
            let (mut state, id) = (cluster(&[]), IDS[0]);
            let reversed = format!("callboard_peer_stream_reversed{{Remote=\"{id:x}\"}} 1");
            let frozen = &mut state.members[0];
            (frozen.role, frozen.read, frozen.metrics) = (Role::Down, None, Metrics::default());
            frozen.endpoints[0].error = Some(ProbeError::Deadline.into());
            let other = &mut state.members[1];
            (other.role, other.metrics) = (Role::Leader, changed(&recorded(1), &[&reversed]));
            other.changes = received.map(|bytes| {
                let line =
                    format!("etcd_network_peer_received_bytes_total{{From=\"{id:x}\"}} {bytes}");
                MetricsDelta { metrics: Metrics::parse(&line), seconds: 1.0 }
            });
            let text = described(&state).join("\n");
            assert_eq!(text.contains("n1 is not responding"), is_frozen, "{text}");
            assert_eq!(text.to_lowercase().contains("urls"), !is_frozen, "{text}");
        }
    }
}
