//! Removes the values that `track --purge` has erased from the history and from the members' files.

use callboard_client::{
    context::Context,
    error::CommandError,
    progress::Progress,
    rpc::{
        api::{
            callboardpb::{ListTrackedRequest, ListTrackedResponse, TrackResponse},
            etcdserverpb::{CompactionRequest, DefragmentRequest, Member, MemberListRequest},
        },
        server_error::ServerErrorKind,
    },
};

use crate::commands::defrag;

/// Compacts the history as far as the purge requires, and has every member replace its files. Fails
/// unless each one has confirmed that.
pub async fn finish(context: &Context, purge: &TrackResponse) -> Result<(), CommandError> {
    let revision = purge.header.map_or(0, |header| header.revision) - purge.later_revisions;
    let erase = async {
        compact(context, revision).await?;
        replace_all_files(context).await
    };
    let hint = "the purge is not complete; repeat this command to finish it";
    erase.await.map_err(|error| error.with_hint(hint))
}

async fn compact(context: &Context, revision: i64) -> Result<(), CommandError> {
    if revision == 0 {
        return Ok(());
    }
    match context.call(CompactionRequest { revision, physical: false }).await {
        Err(error) if error.server_error != Some(ServerErrorKind::Compacted) => Err(error),
        _ => Ok(()),
    }
}

async fn replace_all_files(context: &Context) -> Result<(), CommandError> {
    let members = context.call(MemberListRequest { linearizable: true }).await?.members;
    let mut failures = Vec::new();
    for member in &members {
        let id = format!("{:x}", member.id);
        let name = if member.name.is_empty() { &id } else { &member.name };
        let _progress = Progress::waiting(context, format!("replacing the files of {name}"));
        if let Err(error) = replace_files(context, member).await {
            failures.push(format!("{name}: {}", error.message));
        }
    }
    if failures.is_empty() {
        return Ok(());
    }
    let error = CommandError::failure("these members may still have the erased values:");
    Err(failures.into_iter().fold(error, CommandError::with_hint))
}

async fn replace_files(context: &Context, member: &Member) -> Result<(), CommandError> {
    let endpoint = find_endpoint(context, member).await?;
    let timeout = context.global.command_timeout.unwrap_or(defrag::TIMEOUT);
    context.client().await?.call_endpoint(&endpoint, DefragmentRequest {}, timeout).await?;
    let directories = read_status(context, member, &endpoint).await?.set_aside_directories;
    if directories.is_empty() {
        return Ok(());
    }
    let list = directories.join(", ");
    Err(CommandError::failure(format!("delete the files that it has set aside, in {list}")))
}

/// Returns an endpoint that leads to the member. Its own URLs may not, as from outside a container.
async fn find_endpoint(context: &Context, member: &Member) -> Result<String, CommandError> {
    let mut endpoints = context.endpoints().await?;
    endpoints.retain(|endpoint| !member.client_ur_ls.contains(endpoint));
    let mut own_error = None;
    for endpoint in member.client_ur_ls.iter().chain(&endpoints) {
        match read_status(context, member, endpoint).await {
            Ok(_) => return Ok(endpoint.clone()),
            Err(error) if member.client_ur_ls.contains(endpoint) => own_error = Some(error),
            Err(_) => {}
        }
    }
    Err(own_error
        .unwrap_or_else(|| CommandError::failure("it has not started; start or remove it")))
}

/// Reads the member's status. The read is linearizable, so the member has then applied the compaction.
async fn read_status(
    context: &Context,
    member: &Member,
    endpoint: &str,
) -> Result<ListTrackedResponse, CommandError> {
    let (client, timeout) = (context.client().await?, context.global.command_timeout());
    let status = client.call_endpoint(endpoint, ListTrackedRequest {}, timeout).await?;
    if status.header.is_some_and(|header| header.member_id == member.id) {
        return Ok(status);
    }
    let message = format!("{endpoint} leads to another member; add this one to --endpoints");
    Err(CommandError::failure(message))
}
