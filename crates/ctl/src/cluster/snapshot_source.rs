//! Chooses the member from which `snapshot save` downloads.

use std::time::Duration;

use callboard_client::{
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            callboardpb::ListTrackedRequest,
            etcdserverpb::{AlarmRequest, StatusRequest},
        },
        client::Client,
        server_error::ServerErrorKind,
    },
};
use callboard_common::endpoint_failure::EndpointFailureKind;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tonic::Code;

const CORRUPT: &str = "this member has a CORRUPT alarm, so its data may be wrong";

/// Why a member is no source for a backup.
enum Unfit {
    Corrupt,
    Unconfirmed(RpcError),
}

/// Returns a client for the first member that shows that it has every acknowledged write, and that
/// has no `CORRUPT` alarm. `limit` applies to each request.
pub async fn current_member(client: &Client, limit: Duration) -> Result<Client, CommandError> {
    let probes = client.endpoints().iter().map(async |endpoint| {
        let member = client.with_endpoints(vec![endpoint.clone()]);
        match check(&member, limit).await {
            Ok(()) => Ok(member),
            Err(unfit) => Err((endpoint.as_str(), unfit)),
        }
    });
    let (mut probes, mut failures) = (probes.collect::<FuturesUnordered<_>>(), Vec::new());
    while let Some(outcome) = probes.next().await {
        match outcome {
            Ok(member) => return Ok(member),
            Err(failure) => failures.push(failure),
        }
    }
    Err(explain(failures))
}

/// Fails if the client's only member reports a `CORRUPT` alarm for itself. A member that does not
/// respond passes, because the download reports that failure.
pub async fn reject_corrupt(member: &Client, limit: Duration) -> Result<(), CommandError> {
    if is_corrupt(member, limit).await.unwrap_or(false) { Err(corrupt()) } else { Ok(()) }
}

async fn check(member: &Client, limit: Duration) -> Result<(), Unfit> {
    confirm_current(member, limit).await.map_err(Unfit::Unconfirmed)?;
    let is_corrupt = is_corrupt(member, limit).await.map_err(Unfit::Unconfirmed)?;
    if is_corrupt { Err(Unfit::Corrupt) } else { Ok(()) }
}

/// Sends a request that a member serves only after it has caught up with a quorum.
///
/// That holds for the list of alarms in etcd too. A linearizable range would not do: etcd rejects it
/// while any member is corrupt, and an overloaded member rejects it although it serves a snapshot.
async fn confirm_current(member: &Client, limit: Duration) -> Result<(), RpcError> {
    let Err(error) = member.call(AlarmRequest::default(), limit).await else { return Ok(()) };
    if !error.is(ServerErrorKind::Learner) {
        return Err(error);
    }
    // This is a linearizable read that a learner serves, unless it is one of etcd.
    match member.call(ListTrackedRequest {}, limit).await {
        Err(unknown) if unknown.code() == Some(Code::Unimplemented) => Err(error),
        response => response.map(drop),
    }
}

async fn is_corrupt(member: &Client, limit: Duration) -> Result<bool, RpcError> {
    let status = member.call_endpoint(member.current_endpoint(), StatusRequest {}, limit).await?;
    let id = status.header.map_or(0, |header| header.member_id);
    let alarm = format!("memberID:{id} alarm:CORRUPT");
    Ok(status.errors.iter().any(|error| error.trim_end() == alarm))
}

fn corrupt() -> CommandError {
    CommandError::failure(CORRUPT)
        .with_hint("save the snapshot from another member, or pass --allow-corrupt")
}

/// Returns the error for endpoints that have all failed. It suggests a member's own copy only if
/// that could be saved.
fn explain(failures: Vec<(&str, Unfit)>) -> CommandError {
    let (mut lines, mut unreachable) = (Vec::new(), Vec::new());
    let (mut has_corrupt, mut has_unconfirmed) = (false, false);
    for (endpoint, unfit) in failures {
        let cause = match unfit {
            Unfit::Corrupt => {
                has_corrupt = true;
                CORRUPT.to_owned()
            }
            Unfit::Unconfirmed(error) if error.is_permanent() => return error.into(),
            Unfit::Unconfirmed(RpcError::Unreachable { attempts }) => {
                let cause = attempts.last().map(|(_, cause)| cause.to_string());
                unreachable.extend(attempts);
                cause.unwrap_or_default()
            }
            Unfit::Unconfirmed(error) => {
                has_unconfirmed = true;
                describe(&error)
            }
        };
        lines.push(format!("{endpoint}: {cause}"));
    }
    match (has_unconfirmed, has_corrupt) {
        (false, false) => RpcError::Unreachable { attempts: unreachable }.into(),
        (false, true) if lines.len() == 1 => corrupt(),
        _ => CommandError::failure("nothing was saved: no member has shown that it is current")
            .with_hint(lines.join("\n"))
            .with_hint(
                "`callboard status` shows which members have a quorum; to rescue one member's own \
                 copy, which may lack writes, pass its endpoint and --consistency=s",
            ),
    }
}

/// Describes a failure. The client takes any request about alarms for a write with an unknown outcome.
fn describe(error: &RpcError) -> String {
    match error {
        RpcError::Timeout { attempts, after }
            if attempts.iter().any(|(_, it)| it.kind == EndpointFailureKind::UnknownOutcome) =>
        {
            format!("no confirmation from a quorum within {after:?}")
        }
        _ => error.cause(),
    }
}
