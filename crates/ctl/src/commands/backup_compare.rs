//! The last step of `callboard backup verify`: reports how far a backup is behind the cluster.

use std::cmp::Ordering;

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            callboardpb::RevisionTimesRequest,
            etcdserverpb::{ResponseHeader, StatusRequest},
        },
        server_error::ServerErrorKind,
    },
};
use futures_util::future::join_all;
use jiff::Timestamp;

use crate::{
    cluster::{members, metrics_client::MetricsClient},
    keys::revision_times::{RevisionOrTime, times},
};

const DOCTOR_HINT: &str = "`callboard doctor` shows whether the cluster is being backed up";

/// Report how far a backup is behind the cluster
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  callboard backup verify")]
pub struct BackupCompareArgs {
    /// The ID of the backup's cluster, in decimal
    pub cluster: u64,
    /// The latest revision in the backup
    pub revision: i64,
    /// When that revision was made, in Unix nanoseconds
    #[arg(long)]
    pub made: Option<i64>,
    /// Instead, fail if the backup lacks changes that were made up to this time
    #[arg(long)]
    pub until: Option<Timestamp>,
}

/// Why no endpoint has reported its status.
enum StatusError {
    /// A member is running, but the login is missing or wrong.
    Login(CommandError),
    Other(CommandError),
}

/// Runs the command. With `--until`, a cluster that the user has specified must confirm that the
/// backup is complete. Otherwise, an unreachable cluster is not an error, because backups are often
/// verified after their cluster is gone.
pub async fn run(context: &Context, args: BackupCompareArgs) -> Result<(), CommandError> {
    let unconfirmed = |error: CommandError| {
        error.with_hint(
            "the cluster has not confirmed that the backup reaches that time; to check only the \
             backup's files, omit the time",
        )
    };
    let is_specified = is_cluster_specified(context);
    let header = match latest_header(context).await {
        Ok(header) => header,
        Err(StatusError::Login(error)) if args.until.is_some() => return Err(unconfirmed(error)),
        Err(StatusError::Other(error)) if args.until.is_some() && is_specified => {
            return Err(unconfirmed(error));
        }
        Err(StatusError::Login(error) | StatusError::Other(error)) => {
            let cause = error.explanation.as_ref().unwrap_or(&error.message);
            let cause = cause.lines().next().unwrap_or_default();
            context.note(format_args!("not compared with the cluster: {cause}"));
            return Ok(());
        }
    };
    let has_same_id = header.cluster_id == args.cluster;
    if has_same_id && has_diverged(context, &args).await {
        let message =
            "the backup is not of the running cluster, which has the same ID but another history";
        return Err(CommandError::failure(message).with_hint(DOCTOR_HINT));
    }
    let Some(time) = args.until.filter(|_| has_same_id || is_specified) else {
        return context.output.write(format!("{}\n", describe(&args, &header)).as_bytes());
    };
    if covers(context, &args, time).await.map_err(unconfirmed)? {
        return Ok(());
    }
    Err(CommandError::failure("the backup lacks changes up to that time").with_hint(DOCTOR_HINT))
}

/// Whether a flag, a variable or a context says how to connect to a cluster.
fn is_cluster_specified(context: &Context) -> bool {
    let options = ["endpoints", "discovery-srv", "cacert", "cert", "user"];
    context.global.context.is_some()
        || options.into_iter().any(|option| context.global.given.contains(option))
}

/// Whether a member reports that its destination holds another cluster's backup.
async fn is_reported_as_unrelated(context: &Context) -> Result<bool, CommandError> {
    let client = context.client().await?;
    let http = MetricsClient::new(&context.global, client)?;
    let mut endpoints = members::endpoints(context, true).await.unwrap_or_default();
    endpoints.extend_from_slice(client.endpoints());
    let reports = endpoints.iter().map(async |endpoint| {
        let address = http.address_of(endpoint)?;
        let metrics = http.metrics(&address, context.global.command_timeout()).await.ok()?;
        metrics.labelled("callboard_backup_problem", "reason", "unrelated")
    });
    Ok(join_all(reports).await.contains(&Some(1.0)))
}

/// Whether the cluster has made the backup's last revision at another time or, if it cannot tell, has
/// found that out earlier.
async fn has_diverged(context: &Context, backup: &BackupCompareArgs) -> bool {
    let own = times(context, &[backup.revision]).await.remove(&backup.revision);
    // Changes that predate a restore have no time.
    let times = own.map(Timestamp::as_nanosecond).zip(backup.made.map(i128::from));
    match times.filter(|&(own, archived)| own != 0 && archived != 0) {
        Some((own, archived)) => own != archived,
        None => is_reported_as_unrelated(context).await.unwrap_or(false),
    }
}

/// Whether a backup of `cluster` that ends at `revision` has all changes up to `time`, according to
/// the running cluster. Returns `None` if that is unreachable, is another one, or cannot tell.
pub async fn is_complete(
    context: &Context,
    cluster: u64,
    revision: i64,
    time: Timestamp,
) -> Option<bool> {
    let backup = BackupCompareArgs { cluster, revision, made: None, until: None };
    covers(context, &backup, time).await.ok()
}

/// Like [`is_complete`], but returns the reason if the cluster cannot tell.
async fn covers(
    context: &Context,
    backup: &BackupCompareArgs,
    time: Timestamp,
) -> Result<bool, CommandError> {
    // This is linearizable. The status of an isolated member could be as stale as the backup.
    let revisions = vec![backup.revision.saturating_add(1)];
    let request = RevisionTimesRequest { revisions, ..Default::default() };
    let response = context.client().await?.call(request, context.global.command_timeout()).await?;
    let header = response.header.unwrap_or_default();
    if header.cluster_id != backup.cluster || header.revision < backup.revision {
        return Err(CommandError::failure(describe(backup, &header)));
    }
    let is_next_later =
        response.revisions.first().is_some_and(|next| i128::from(next.time) > time.as_nanosecond());
    let reached = if header.revision == backup.revision {
        backup.revision
    } else {
        match RevisionOrTime::Time(time).revision(context).await {
            Ok(reached) => reached,
            // The history may begin exactly where the backup ends.
            Err(_) if is_next_later => backup.revision,
            Err(error) => {
                let message = format!("{}; {error}", describe(backup, &header));
                return Err(CommandError::failure(message).with_hint(DOCTOR_HINT));
            }
        }
    };
    if reached <= backup.revision {
        context.note("the running cluster confirms that no key changed in between");
    }
    Ok(reached <= backup.revision)
}

/// Queries each endpoint once, and returns the header with the highest revision.
async fn latest_header(context: &Context) -> Result<ResponseHeader, StatusError> {
    let client = context.client().await.map_err(StatusError::Other)?;
    let timeout = context.global.command_timeout();
    let endpoints = client.endpoints().iter();
    let calls = endpoints.map(|endpoint| client.call_endpoint(endpoint, StatusRequest {}, timeout));
    let (mut headers, mut error) = (Vec::new(), CommandError::failure("no endpoint responded"));
    let mut rejection = None;
    let is_login = |error: &RpcError| {
        error.is(ServerErrorKind::NoUser)
            || (matches!(error, RpcError::Login { .. }) && !error.is_temporary())
    };
    for status in join_all(calls).await {
        match status {
            Ok(status) => headers.extend(status.header),
            Err(failure) if is_login(&failure) => rejection = Some(failure.into()),
            Err(failure) => error = failure.into(),
        }
    }
    let error = rejection.map_or(StatusError::Other(error), StatusError::Login);
    headers.into_iter().max_by_key(|header| header.revision).ok_or(error)
}

fn describe(backup: &BackupCompareArgs, cluster: &ResponseHeader) -> String {
    let (current, id) = (cluster.revision, cluster.cluster_id);
    if id != backup.cluster {
        return format!(
            "the backup is of cluster {:x}, not of the running cluster {id:x}",
            backup.cluster
        );
    }
    match backup.revision.cmp(&current) {
        Ordering::Equal => "the backup is up to date with the cluster".to_owned(),
        Ordering::Less => {
            let count = current - backup.revision;
            let unit = if count == 1 { "revision" } else { "revisions" };
            format!("the backup is {count} {unit} behind the cluster, which is at {current}")
        }
        Ordering::Greater => format!(
            "the backup is ahead of the cluster, which is at {current}; the cluster may have lost data"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_compared_with_the_cluster() {
        for (cluster_id, revision, expected) in [
            (10, 5, "is up to date"),
            (10, 6, "is 1 revision behind the cluster, which is at 6"),
            (10, 8, "is 3 revisions behind"),
            (10, 1, "is ahead of the cluster"),
            (11, 5, "of cluster a, not of the running cluster b"),
        ] {
            let header = ResponseHeader { cluster_id, revision, ..ResponseHeader::default() };
            let text = describe(
                &BackupCompareArgs { cluster: 10, revision: 5, made: None, until: None },
                &header,
            );
            assert!(text.contains(expected), "{text}");
        }
    }
}
