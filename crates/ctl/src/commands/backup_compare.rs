//! The last step of `callboard backup verify`: checks that a backup keeps up with the cluster.

use std::{cmp::Ordering, time::Duration};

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
use callboard_common::{cluster::Metrics, metric_names};
use futures_util::future::join_all;
use jiff::Timestamp;

use crate::{
    cluster::{members, metrics_client::MetricsClient},
    keys::revision_times::{RevisionOrTime, times},
};

const DOCTOR_HINT: &str = "`callboard doctor` shows whether the cluster is being backed up";
/// The default of `backup-interval`, which is assumed unless a member reports a longer one.
const INTERVAL_DEFAULT: Duration = Duration::from_secs(10);
/// How much longer than the interval a change may take to reach the backup. It covers a leader change.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(20);
/// How far in the future a time may be before it shows that the clocks differ.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(30);

/// A backup, as it is compared with the cluster.
#[derive(Debug)]
pub struct ComparedBackup {
    /// The ID of the backup's cluster.
    pub cluster: u64,
    /// The latest revision in the backup.
    pub revision: i64,
    /// When that revision was made, in Unix nanoseconds.
    pub made: Option<i64>,
    /// The directory from which the cluster's ID was taken, if any. A cluster with another ID then
    /// shows that the wrong backup was selected.
    pub recorded_in: Option<String>,
    pub expectation: Expectation,
}

/// What the cluster must confirm about a backup.
#[derive(Clone, Copy, Debug)]
pub enum Expectation {
    /// The backup had not stopped when it was `listed`. `written` is the time of its last file,
    /// unless another cluster may have replaced its cluster since.
    KeepsUp { written: Option<Timestamp>, listed: Timestamp },
    /// The backup has all changes up to this time.
    Reaches(Timestamp),
    /// Likewise, but for a restore, which can go on with `--accept-earlier`.
    Restores(Timestamp),
}

/// Fails unless a recent file or the running cluster shows that the backup meets its expectation.
pub async fn run(context: &Context, args: ComparedBackup) -> Result<(), CommandError> {
    match args.expectation {
        Expectation::KeepsUp { written, listed } => {
            check_keeps_up(context, &args, written, listed).await
        }
        Expectation::Reaches(time) => check_reaches(context, &args, time).await,
        Expectation::Restores(time) => {
            if is_complete(context, args.cluster, args.revision, time).await == Some(true) {
                return Ok(());
            }
            let message = "nothing was restored: no running cluster confirms that the backup has \
                           all changes up to that time";
            Err(CommandError::failure(message)
                .with_hint("--accept-earlier restores the end of the backup"))
        }
    }
}

/// Adds to an error that the cluster has not confirmed the backup.
fn unconfirmed(backup: &ComparedBackup, error: CommandError) -> CommandError {
    let claim = match backup.expectation {
        Expectation::KeepsUp { .. } => "is current",
        _ => "reaches that time",
    };
    error.with_hint(format!(
        "the cluster has not confirmed that the backup {claim}; to check only the backup's files, \
         select --revision {}",
        backup.revision
    ))
}

/// Fails unless the running cluster is the one that the directory `dir` records.
pub async fn check_recorded(context: &Context, id: u64, dir: &str) -> Result<(), CommandError> {
    let running = latest_header(context).await?.cluster_id;
    if running == id { Ok(()) } else { Err(not_recorded(running, id, dir)) }
}

fn not_recorded(running: u64, recorded: u64, dir: &str) -> CommandError {
    let message =
        format!("{dir} records the cluster {recorded:x}, but the running cluster is {running:x}");
    CommandError::failure(message).with_hint(
        "after a restore, run `callboard setup apply`; or select a backup with --cluster",
    )
}

/// Returns the header of the backup's cluster. If that does not respond, fails with
/// `needs_confirmation`, and otherwise returns `None`.
async fn compare(
    context: &Context,
    backup: &ComparedBackup,
    needs_confirmation: bool,
) -> Result<Option<ResponseHeader>, CommandError> {
    let header = match latest_header(context).await {
        Ok(header) => header,
        Err(error) if needs_confirmation => return Err(unconfirmed(backup, error)),
        Err(error) => {
            let cause = error.explanation.as_ref().unwrap_or(&error.message);
            let cause = cause.lines().next().unwrap_or_default();
            context.note(format_args!("not compared with the cluster: {cause}"));
            return Ok(None);
        }
    };
    if header.cluster_id != backup.cluster {
        if let Some(dir) = &backup.recorded_in {
            return Err(not_recorded(header.cluster_id, backup.cluster, dir));
        }
        if needs_confirmation {
            return Err(unconfirmed(backup, CommandError::failure(describe(backup, &header))));
        }
        return report(context, backup, &header).map(|()| None);
    }
    if has_diverged(context, backup).await {
        let message =
            "the backup is not of the running cluster, which has the same ID but another history";
        return Err(CommandError::failure(message).with_hint(DOCTOR_HINT));
    }
    Ok(Some(header))
}

fn report(
    context: &Context,
    backup: &ComparedBackup,
    cluster: &ResponseHeader,
) -> Result<(), CommandError> {
    context.output.write(format!("{}\n", describe(backup, cluster)).as_bytes())
}

/// Fails if the backup lacks changes up to `time`.
async fn check_reaches(
    context: &Context,
    backup: &ComparedBackup,
    time: Timestamp,
) -> Result<(), CommandError> {
    compare(context, backup, true).await?;
    if covers(context, backup, time).await.map_err(|error| unconfirmed(backup, error))? {
        return Ok(());
    }
    Err(CommandError::failure("the backup lacks changes up to that time").with_hint(DOCTOR_HINT))
}

/// Fails if the backup lacks a change that the leader should have uploaded by the time `listed`.
async fn check_keeps_up(
    context: &Context,
    backup: &ComparedBackup,
    written: Option<Timestamp>,
    listed: Timestamp,
) -> Result<(), CommandError> {
    let due = |members: &[Metrics]| listed.checked_sub(delay_max(members)).unwrap_or_default();
    // A time in the future would remain recent long after the backup has stopped.
    let is_plausible = |time: &Timestamp| *time <= Timestamp::now() + CLOCK_SKEW_MAX;
    let is_written_since = |due| written.filter(is_plausible).is_some_and(|time| time >= due);
    // A recent file shows by itself that the backup is running.
    let is_recent = is_written_since(due(&[]));
    let Some(header) = compare(context, backup, !is_recent).await? else { return Ok(()) };
    let is_level = header.revision == backup.revision;
    let members = if is_level { Vec::new() } else { member_metrics(context).await };
    let due = due(&members);
    // If the backup is ahead, either this member lags or the cluster has lost data.
    if is_written_since(due) && (is_recent || header.revision >= backup.revision) {
        return report(context, backup, &header);
    }
    let (header, next_change) =
        next_change(context, backup).await.map_err(|error| unconfirmed(backup, error))?;
    if next_change.is_some_and(|time| !is_plausible(&time)) {
        let message = "the cluster's clock is ahead of this machine's";
        return Err(unconfirmed(backup, CommandError::failure(message)));
    }
    if header.revision == backup.revision || next_change.is_some_and(|time| time > due) {
        return report(context, backup, &header);
    }
    let message = format!("the backup has stopped: {}", describe(backup, &header));
    Err(CommandError::failure(message).with_hint(DOCTOR_HINT))
}

/// Returns how long a change may be missing from a working backup, given the members' metrics.
fn delay_max(members: &[Metrics]) -> Duration {
    let has_stopped = |member: &Metrics| {
        member.value(metric_names::ETCD_SERVER_IS_LEADER) == Some(1.0)
            && member.value(metric_names::BACKUP_ENABLED) == Some(0.0)
    };
    if members.iter().any(has_stopped) {
        return Duration::ZERO;
    }
    let seconds = members.iter().filter_map(|it| it.value(metric_names::BACKUP_INTERVAL_SECONDS));
    let intervals = seconds.filter_map(|seconds| Duration::try_from_secs_f64(seconds).ok());
    intervals.fold(INTERVAL_DEFAULT, Duration::max).saturating_add(UPLOAD_TIME_MAX)
}

/// Returns the metrics of the members that provide them.
async fn member_metrics(context: &Context) -> Vec<Metrics> {
    let Ok(client) = context.client().await else { return Vec::new() };
    let Ok(http) = MetricsClient::new(&context.global, client) else { return Vec::new() };
    let mut endpoints = members::endpoints(context, true).await.unwrap_or_default();
    endpoints.extend_from_slice(client.endpoints());
    let pages = endpoints.iter().map(async |endpoint| {
        let address = http.address_of(endpoint)?;
        http.metrics(&address, context.global.command_timeout()).await.ok()
    });
    join_all(pages).await.into_iter().flatten().collect()
}

/// Whether the cluster has made the backup's last revision at another time or, if it cannot tell, has
/// found that out earlier.
async fn has_diverged(context: &Context, backup: &ComparedBackup) -> bool {
    let own = times(context, &[backup.revision]).await.remove(&backup.revision);
    // Changes that predate a restore have no time.
    let times = own.map(Timestamp::as_nanosecond).zip(backup.made.map(i128::from));
    match times.filter(|&(own, archived)| own != 0 && archived != 0) {
        Some((own, archived)) => own != archived,
        None => member_metrics(context).await.iter().any(|member| {
            member.labelled(metric_names::BACKUP_PROBLEM, "reason", "unrelated") == Some(1.0)
        }),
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
    let expectation = Expectation::Reaches(time);
    let backup = ComparedBackup { cluster, revision, made: None, recorded_in: None, expectation };
    covers(context, &backup, time).await.ok()
}

/// Returns the cluster's header, and the time of the first change after the backup if the history has
/// it. Fails if the cluster does not continue the backup.
async fn next_change(
    context: &Context,
    backup: &ComparedBackup,
) -> Result<(ResponseHeader, Option<Timestamp>), CommandError> {
    // This is linearizable. The status of an isolated member could be as stale as the backup.
    let revisions = vec![backup.revision.saturating_add(1)];
    let request = RevisionTimesRequest { revisions, ..Default::default() };
    let response = context.client().await?.call(request, context.global.command_timeout()).await?;
    let header = response.header.unwrap_or_default();
    if header.cluster_id != backup.cluster || header.revision < backup.revision {
        return Err(CommandError::failure(describe(backup, &header)));
    }
    let next = response.revisions.first();
    Ok((header, next.and_then(|next| Timestamp::from_nanosecond(next.time.into()).ok())))
}

/// Like [`is_complete`], but returns the reason if the cluster cannot tell.
async fn covers(
    context: &Context,
    backup: &ComparedBackup,
    time: Timestamp,
) -> Result<bool, CommandError> {
    let (header, next) = next_change(context, backup).await?;
    let is_next_later = next.is_some_and(|next| next > time);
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
async fn latest_header(context: &Context) -> Result<ResponseHeader, CommandError> {
    let client = context.client().await?;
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
    // A rejected login says more than an endpoint that is down.
    headers.into_iter().max_by_key(|header| header.revision).ok_or(rejection.unwrap_or(error))
}

fn describe(backup: &ComparedBackup, cluster: &ResponseHeader) -> String {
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
            let expectation = Expectation::Reaches(Timestamp::UNIX_EPOCH);
            let backup = ComparedBackup {
                cluster: 10,
                revision: 5,
                made: None,
                recorded_in: None,
                expectation,
            };
            let text = describe(&backup, &header);
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn the_tolerated_delay_follows_the_members_configuration() {
        for (page, seconds) in [
            ("", 30),
            ("callboard_backup_interval_seconds 1", 30),
            ("callboard_backup_interval_seconds 3600", 3620),
            ("etcd_server_is_leader 0\ncallboard_backup_enabled 0", 30),
            ("etcd_server_is_leader 1\ncallboard_backup_enabled 0", 0),
        ] {
            assert_eq!(delay_max(&[Metrics::parse(page)]).as_secs(), seconds, "{page}");
        }
    }
}
