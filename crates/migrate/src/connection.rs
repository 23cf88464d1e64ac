//! Connects to the two clusters and checks that they can take part in a migration.

use std::time::Duration;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::password,
    rpc::{
        api::{
            callboardpb::RevisionTimesRequest,
            etcdserverpb::{
                LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest,
                StatusRequest,
            },
        },
        client::Client,
        http_client,
    },
    saved_contexts,
    settings::{GivenOptions, GlobalArgs},
};
use futures_util::future::join_all;

use crate::{args::OldClusterArgs, cluster::V3Cluster, engine::position::POSITION_KEY};

/// Returns the client for the cluster given by `--from`, and its settings.
pub fn old_client(
    context: &Context,
    args: &OldClusterArgs,
    skips_tls_verify: bool,
) -> Result<(Client, GlobalArgs), CommandError> {
    let mut settings = GlobalArgs {
        endpoints: args.from.split(',').map(|endpoint| endpoint.trim().to_owned()).collect(),
        context: None,
        user: None,
        password: None,
        cacert: None,
        cert: None,
        key: None,
        insecure_skip_tls_verify: false,
        discovery_srv: None,
        ..context.global.clone()
    };
    settings.endpoints.retain(|endpoint| !endpoint.is_empty());
    if settings.endpoints.is_empty() {
        return Err(CommandError::arguments("--from has no endpoint"));
    }
    if !args.from.contains([':', '/', '.', ',']) && args.from != "localhost" {
        settings.given = GivenOptions::default();
        settings.context = Some(args.from.clone());
        saved_contexts::complete(&mut settings, &context.environment)?;
    }
    settings.cacert = args.from_cacert.clone().or(settings.cacert);
    if args.from_cert.is_some() || args.from_key.is_some() {
        (settings.cert, settings.key) = (args.from_cert.clone(), args.from_key.clone());
    }
    settings.insecure_skip_tls_verify |= args.from_insecure_skip_tls_verify || skips_tls_verify;
    if args.from_user.is_some() {
        (settings.user, settings.password) = (args.from_user.clone(), args.from_password.clone());
    }
    let (user, password) = (settings.user.as_deref(), settings.password.as_deref());
    let prompt = "Password for the old cluster: ";
    let credentials = password::credentials(context.program, user, password, prompt)?;
    Ok((Client::new(&settings, settings.endpoints.clone(), credentials)?, settings))
}

/// Makes an error's advice name the options of the old cluster.
pub fn for_old_cluster(error: CommandError) -> CommandError {
    error.for_other_cluster("from", "--from")
}

/// Learns a cluster's ID and capabilities. Fails unless it serves the v3 API of etcd 3.2 or later.
pub async fn connect(context: &Context, cluster: &mut V3Cluster<'_>) -> Result<(), CommandError> {
    let client = cluster.client();
    let endpoint = client.endpoints().join(",");
    let response = client.call(StatusRequest {}, context.global.command_timeout()).await;
    let response = match response {
        Ok(response) => response,
        Err(error) => {
            let error = match version_over_http(cluster.settings(), client).await {
                Some(version) if version.starts_with(['0', '1', '2']) => CommandError::failure(
                    format!("{endpoint} runs etcd {version}, which has no v3 API"),
                )
                .with_hint("use `callboard migrate-v2` instead"),
                Some(_) => error.into(),
                None => CommandError::from(error)
                    .with_hint(format!("is {endpoint} the client URL of an etcd 3 cluster?")),
            };
            return Err(error.with_hint("nothing was changed"));
        }
    };
    let mut numbers = response.version.split('.').map(|number| number.parse().unwrap_or(0));
    let version: (u32, u32) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    if response.version.contains("etcd") || ((3, 0)..(3, 2)).contains(&version) {
        let message =
            format!("{endpoint} runs etcd {}; 3.2 or later is required", response.version);
        return Err(CommandError::failure(message).with_hint("nothing was changed"));
    }
    cluster.identity.id = format!("{:x}", response.header.unwrap_or_default().cluster_id);
    (cluster.version, cluster.identity.is_blockable) = (version, version != (3, 2));
    let request = RevisionTimesRequest { revisions: vec![1], ..Default::default() };
    cluster.is_callboard = cluster.call(request).await.is_ok();
    Ok(())
}

/// Queries the version in a way that all etcd releases support.
pub async fn version_over_http(settings: &GlobalArgs, client: &Client) -> Option<String> {
    let http = http_client::from_settings(settings).ok()?;
    let get = http_client::get(&http, settings, client.current_endpoint(), "/version");
    let response = tokio::time::timeout(Duration::from_secs(2), get).await.ok()?.ok()?;
    let version: serde_json::Value = serde_json::from_slice(response.body()).ok()?;
    Some(version.get("etcdserver")?.as_str()?.to_owned())
}

/// Returns whether a cluster that serves this client rejects one without a certificate.
pub async fn requires_certificate(cluster: &V3Cluster<'_>) -> bool {
    let settings = GlobalArgs { cert: None, key: None, ..cluster.settings().clone() };
    cluster.settings().cert.is_some()
        && version_over_http(&settings, cluster.client()).await.is_none()
}

/// Fails if the endpoints that respond belong to separate clusters. Those can have the same ID, but
/// within one cluster, no linearizable read has a lower revision than an earlier one.
pub async fn check_endpoints(cluster: &V3Cluster<'_>) -> Result<(), CommandError> {
    let (client, timeout) = (cluster.client(), cluster.settings().command_timeout());
    if client.endpoints().len() < 2 {
        return Ok(());
    }
    let read = async |endpoint: &str| {
        let request = RangeRequest { key: POSITION_KEY, ..RangeRequest::default() };
        let header = client.call_endpoint(endpoint, request, timeout).await.ok()?.header?;
        Some((endpoint.to_owned(), header))
    };
    let first = join_all(client.endpoints().iter().map(|endpoint| read(endpoint))).await;
    let Some((ahead, latest)) = first.iter().flatten().max_by_key(|(_, it)| it.revision) else {
        return Ok(());
    };
    let second = join_all(first.iter().flatten().map(|(endpoint, _)| read(endpoint))).await;
    for (endpoint, header) in second.into_iter().flatten() {
        if header.cluster_id != latest.cluster_id || header.revision < latest.revision {
            let message = format!("{ahead} and {endpoint} belong to separate clusters");
            return Err(CommandError::failure(message)
                .with_hint(
                    "restore on one host only, and add the others with `callboard member add`",
                )
                .with_hint("nothing was changed"));
        }
    }
    Ok(())
}

/// Fails if both are the same cluster. A restored cluster can have the same ID, in which case a
/// lease is used to tell them apart.
pub async fn check_distinct(old: &V3Cluster<'_>, new: &V3Cluster<'_>) -> Result<(), CommandError> {
    if old.identity.id != new.identity.id {
        return Ok(());
    }
    let lease = new.call(LeaseGrantRequest { id: 0, ttl: 10 }).await?.id;
    let request = LeaseTimeToLiveRequest { id: lease, keys: false };
    let is_same = old.call(request).await.is_ok_and(|response| response.ttl > 0);
    new.call(LeaseRevokeRequest { id: lease }).await?;
    if is_same {
        let message = format!("{} and {} are the same cluster", old.name(), new.name());
        return Err(CommandError::arguments(message)
            .with_hint("--endpoints selects the new cluster, and --from the old one"));
    }
    Ok(())
}
