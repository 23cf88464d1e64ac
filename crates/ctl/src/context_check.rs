//! Keeps a variable such as `ETCDCTL_ENDPOINTS` from directing a change to another cluster than the
//! one that `--context` names.

use std::hash::{BuildHasher as _, RandomState};

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, StatusRequest,
            StatusResponse,
        },
        endpoints::address_of,
        server_error::ServerErrorKind,
        tls::{is_secure_by_default, tls_config},
    },
    saved_contexts::{ContextFiles, SavedContext},
    settings::{GlobalArgs, variables},
};
use callboard_common::tls::{Dialer, PeerAddress};
use clap::ArgMatches;
use futures_util::future::join_all;
use tokio::time::timeout;

/// The commands that change nothing in a cluster's data. A group stands for all of its subcommands.
const READ_ONLY_COMMANDS: &[&str] = &[
    "alarm list",
    "auth status",
    "backup-compare",
    "backup-now",
    "clients",
    "cluster-version status",
    "context",
    "defrag",
    "diff",
    "doctor",
    "downgrade validate",
    "endpoint",
    "export",
    "get",
    "history",
    "lease list",
    "lease timetolive",
    "log",
    "ls",
    "member list",
    "render",
    "role get",
    "role list",
    "run",
    "snapshot",
    "status",
    "top",
    "tree",
    "usage",
    "user get",
    "user list",
    "watch",
    "watchers",
];
/// The IDs of the flags with which any command changes nothing.
const READ_ONLY_FLAGS: [&str; 3] = ["dry_run", "listen", "verify"];
/// The TTL of the lease that identifies a cluster.
const PROBE_TTL_SECONDS: i64 = 60;
/// The hosts that the certificates of most members name, whatever their cluster.
const COMMON_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Whether a command line can change keys, leases, users or members.
pub fn changes_data(matches: &ArgMatches) -> bool {
    let Some((name, args)) = matches.subcommand() else { return false };
    if name == "services" {
        // `drain` and `resume` need a host or further words.
        return args.contains_id("host") || args.get_raw("words").is_some_and(|it| it.len() > 1);
    }
    if name == "track" {
        return ["prefix", "purge", "max_bytes"].iter().any(|id| args.contains_id(id));
    }
    let full_name = format!("{name} {}", args.subcommand_name().unwrap_or_default());
    let is_set = |id: &&str| matches!(args.try_get_one::<bool>(id), Ok(Some(true)));
    !READ_ONLY_COMMANDS.iter().any(|&known| known == name || known == full_name)
        && !READ_ONLY_FLAGS.iter().any(is_set)
}

/// Fails if the command has `--context`, and a variable selects endpoints that cannot be shown to
/// belong to the cluster of that context.
pub async fn require_named_cluster(context: &mut Context) -> Result<(), CommandError> {
    let GlobalArgs { given, discovery_srv, .. } = &context.global;
    let option = match discovery_srv.as_deref() {
        None | Some("") => "endpoints",
        Some(_) if given.contains("discovery-srv") => "discovery-srv",
        Some(_) => "discovery-srv-name",
    };
    let is_overridden =
        given.is_flag("context") && given.contains(option) && !given.is_flag(option);
    let (true, Some(name), Some(files)) =
        (is_overridden, context.global.context.clone(), ContextFiles::find(&context.environment))
    else {
        return Ok(());
    };
    let saved = files.load()?;
    let mut names = variables(option).into_iter();
    let variable = names.find(|name| context.variable(name).is_some()).unwrap_or_default();
    let error = match reaches_cluster(context, saved.get(&name)?).await {
        Ok(true) => return Ok(()),
        Ok(false) => CommandError::arguments(format!(
            "{variable} selects a different cluster than --context {name}"
        )),
        Err(cause) => CommandError::arguments(format!(
            "cannot confirm that {variable} selects the cluster of --context {name}: {}",
            cause.explanation.unwrap_or(cause.message)
        )),
    };
    Err(error.with_hint(format!(
        "unset {variable} to use the context, or pass --{option} to override the context"
    )))
}

/// Whether the command's endpoints belong to the cluster of `saved`. If only certificates can show
/// that, the command keeps only the endpoints that have presented one.
async fn reaches_cluster(
    context: &mut Context,
    saved: &SavedContext,
) -> Result<bool, CommandError> {
    // A context with only credentials names no cluster.
    if saved.endpoints.is_empty() && saved.discovery_srv.is_none() {
        return Ok(true);
    }
    let SavedContext { endpoints, discovery_srv, discovery_srv_name, .. } = saved.clone();
    let settings =
        GlobalArgs { endpoints, discovery_srv, discovery_srv_name, ..context.global.clone() };
    let named =
        Context::new(settings, context.program, context.environment.clone(), context.local_data);
    let named = named.endpoints().await?;
    let address = |endpoint: &String| address_of(endpoint, is_secure_by_default(&context.global));
    let is_named = |endpoint: &String| named.iter().any(|it| address(it) == address(endpoint));
    if context.endpoints().await?.iter().all(is_named) {
        return Ok(true);
    }
    let (used, limit) = (context.client().await?, context.global.command_timeout());
    let named = used.with_endpoints(named);
    let named_status = match named.call(StatusRequest {}, limit).await {
        // A variable can name a tunnel to a cluster whose own addresses are out of reach.
        Err(error @ (RpcError::Timeout { .. } | RpcError::Unreachable { .. })) => {
            let certified =
                certified_as(&context.global, used.endpoints(), named.endpoints()).await;
            if certified.is_empty() {
                return Err(CommandError::from(error).with_hint(format!(
                    "{} may belong to another cluster: no verified TLS certificate there names a \
                     host of the context, other than localhost",
                    used.endpoints().join(",")
                )));
            }
            for endpoint in used.endpoints().iter().filter(|it| !certified.contains(it)) {
                context.note(format_args!(
                    "not using {endpoint}: it is down, or has no certificate for the context's hosts"
                ));
            }
            context.set_endpoints(certified);
            return Ok(true);
        }
        status => status?,
    };
    let used_status = used.call(StatusRequest {}, limit).await?;
    let named_id = named_status.header.map(|it| it.cluster_id);
    if used_status.header.map(|it| it.cluster_id) != named_id {
        return Ok(false);
    }
    // Clusters with the same configuration have the same ID, but do not see each other's leases.
    let id = (RandomState::new().hash_one(named_id) >> 3) as i64;
    let id = match named.call(LeaseGrantRequest { ttl: PROBE_TTL_SECONDS, id }, limit).await {
        // A full cluster grants no lease, and needs deletions to recover.
        Err(error)
            if error.is(ServerErrorKind::NoSpace)
                && has_same_alarms(&named_status, &used_status) =>
        {
            return Ok(true);
        }
        lease => lease?.id,
    };
    let seen = used.call(LeaseTimeToLiveRequest { id, keys: false }, limit).await;
    _ = named.call(LeaseRevokeRequest { id }, limit).await;
    Ok(seen?.ttl > 0)
}

/// Returns the `used` endpoints that present a valid certificate for one of the `named` endpoints.
async fn certified_as(global: &GlobalArgs, used: &[String], named: &[String]) -> Vec<String> {
    let Some(tls) = tls_config(global).ok().filter(|tls| !tls.insecure_skip_verify) else {
        return Vec::new();
    };
    let destination = |endpoint: &String| match address_of(endpoint, is_secure_by_default(global)) {
        Some(PeerAddress::Tcp(destination)) if destination.is_secure => Some(destination),
        _ => None,
    };
    let hosts = named.iter().filter_map(destination).map(|it| it.host.to_ascii_lowercase());
    let dialers: Vec<_> = hosts
        .filter(|host| !COMMON_HOSTS.contains(&host.as_str()))
        .filter_map(|host| Dialer::new(tls.clone(), Some(host)).ok())
        .collect();
    let checks = used.iter().map(async |endpoint| {
        let destination = destination(endpoint)?;
        let attempts = dialers.iter().map(|it| timeout(global.dial_timeout, it.dial(&destination)));
        let is_certified = join_all(attempts).await.iter().any(|it| matches!(it, Ok(Ok(_))));
        is_certified.then(|| endpoint.clone())
    });
    join_all(checks).await.into_iter().flatten().collect()
}

/// Whether two members have the same active alarms at the same revision.
fn has_same_alarms(a: &StatusResponse, b: &StatusResponse) -> bool {
    let revision = |status: &StatusResponse| status.header.map(|it| it.revision);
    !a.errors.is_empty() && a.errors == b.errors && revision(a) == revision(b)
}
