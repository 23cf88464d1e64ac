//! `callboard elect`: campaigns in or observes an election.

use std::{ffi::OsString, pin::pin};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::without_control_characters,
    rpc::api::{
        etcdserverpb::{
            RangeRequest, RangeResponse, WatchCreateRequest, WatchResponse,
            range_request::{SortOrder, SortTarget},
        },
        mvccpb::{KeyValue, event::EventType},
    },
    settings::Format,
    system::signals::StopSignals,
};

use crate::keys::{
    lease_session::{DEFAULT_TTL_SECONDS, LeaseSession, interrupted},
    range::prefix_end,
    watcher::{WatchUpdate, Watcher},
};

/// Campaign in an election, or observe its leader
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard elect worker host-1
  callboard elect --listen worker")]
#[command(override_usage = "callboard elect [OPTIONS] <NAME> [VALUE]")]
pub struct ElectArgs {
    /// The election name, and the value that identifies this candidate
    #[arg(value_names = ["NAME", "VALUE"])]
    args: Vec<OsString>,
    /// Print the current leader and every leader change
    #[arg(long, short)]
    listen: bool,
}

pub async fn run(context: &Context, args: ElectArgs) -> Result<(), CommandError> {
    let rejected = |message| Err(CommandError::arguments(message));
    let mut signals = StopSignals::new().map_err(|error| CommandError::io("signals", &error))?;
    match (&args.args[..], args.listen) {
        ([name], true) => {
            let name = to_bytes(name);
            tokio::select! {
                error = listen(context, &name) => Err(error),
                _ = signals.next() => Ok(()),
            }
        }
        ([name, value], false) => {
            let (name, value) = (to_bytes(name), to_bytes(value));
            let session = LeaseSession::start(context, DEFAULT_TTL_SECONDS, &mut signals).await?;
            let result = lead(context, &session, &mut signals, &name, value).await;
            session.end(&mut signals).await;
            result
        }
        ([_], false) => rejected("no proposal argument but -l not set"),
        ([_, _], true) => rejected("proposal given but -l is set"),
        _ => rejected("elect takes one election name argument and an optional proposal argument"),
    }
}

/// Waits until this client is the leader, then holds leadership until a signal arrives.
async fn lead(
    context: &Context,
    session: &LeaseSession<'_>,
    signals: &mut StopSignals,
    name: &[u8],
    value: Bytes,
) -> Result<(), CommandError> {
    let mut lost = pin!(session.lost());
    let expired = || {
        CommandError::failure("elect: session expired")
            .with_hint("the lease expired or was revoked, so another client may now be the leader")
    };
    let head = tokio::select! {
        head = session.wait_until_first(name, value) => head?.ok_or_else(expired)?,
        () = &mut lost => return Err(expired()),
        _ = signals.next() => return Err(interrupted()),
    };
    let elected = session.get(head.key).await?;
    if context.output.is_human_readable && context.output.format == Format::Simple {
        let name = without_control_characters(name);
        context.note(format_args!("elected leader of {name}; press Ctrl-C to resign"));
    } else {
        context.print(&elected)?;
    }
    tokio::select! {
        _ = signals.next() => Ok(()),
        () = lost => Err(expired()),
    }
}

/// Prints the leader, its new values and subsequent leaders. Returns only on failure.
async fn listen(context: &Context, name: &[u8]) -> CommandError {
    let mut is_first = true;
    loop {
        if let Err(error) = follow_leader(context, name, is_first).await {
            return error;
        }
        is_first = false;
    }
}

/// Returns the error for when the leader can no longer be observed.
fn observer_lost(error: impl Into<CommandError>) -> CommandError {
    let error = error.into();
    CommandError {
        message: "elect: observer lost".to_owned(),
        explanation: Some(error.explanation.unwrap_or(error.message)),
        ..error
    }
}

/// Waits for a leader and prints it until it loses leadership. Only the first request fails if the
/// cluster is unavailable.
async fn follow_leader(context: &Context, name: &[u8], is_first: bool) -> Result<(), CommandError> {
    let queue = Bytes::from([name, b"/"].concat());
    let range_end = prefix_end(&queue);
    let request = RangeRequest {
        key: queue.clone(),
        range_end: range_end.clone(),
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        limit: 1,
        ..RangeRequest::default()
    };
    let client = context.client().await.map_err(observer_lost)?;
    let mut response = if is_first {
        context.call(request.clone()).await.map_err(observer_lost)?
    } else {
        let limit = context.global.command_timeout();
        context.call_until_served(client, request.clone(), limit).await.map_err(observer_lost)?
    };
    let mut header = response.header.unwrap_or_default();
    let watch = |key, range_end, start_revision| {
        let request =
            WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        Watcher::new(context, client, request)
    };
    let mut leader = if let Some(leader) = response.kvs.pop() {
        leader
    } else {
        if context.output.is_human_readable {
            context.note("there is no leader yet");
        }
        let mut watcher = watch(queue, range_end, header.revision + 1);
        let Some(leader) = first_put(context, &mut watcher, &request).await? else { return Ok(()) };
        header.revision = leader.mod_revision;
        leader
    };
    let mut watcher = watch(leader.key.clone(), Bytes::new(), header.revision + 1);
    let kvs = vec![leader.clone()];
    context.print(&RangeResponse { header: Some(header), kvs, more: false, count: 0 })?;
    while let Some(update) = next_change(context, &mut watcher, &request, Some(&leader)).await? {
        for event in update.events {
            if event.r#type() == EventType::Delete {
                return Ok(());
            }
            leader = event.kv.unwrap_or_default();
            response.header = update.header;
            response.kvs = vec![leader.clone()];
            context.print(&response)?;
        }
    }
    Ok(())
}

/// Waits for the first key. Returns `None` if the leader must be read again.
async fn first_put(
    context: &Context,
    watcher: &mut Watcher<'_>,
    leader_request: &RangeRequest,
) -> Result<Option<KeyValue>, CommandError> {
    while let Some(response) = next_change(context, watcher, leader_request, None).await? {
        let mut events = response.events.into_iter();
        if let Some(event) = events.find(|event| event.r#type() == EventType::Put) {
            return Ok(event.kv);
        }
    }
    Ok(None)
}

/// Waits for events. Returns `None` if the leader must be read again, after a compaction or a
/// restore.
async fn next_change(
    context: &Context,
    watcher: &mut Watcher<'_>,
    leader_request: &RangeRequest,
    leader: Option<&KeyValue>,
) -> Result<Option<WatchResponse>, CommandError> {
    let client = context.client().await.map_err(observer_lost)?;
    loop {
        if let WatchUpdate::Response(response) =
            watcher.next_update().await.map_err(observer_lost)?
        {
            return Ok((!response.canceled).then_some(response));
        }
        // A restored cluster may lack the revision that the watch has reached, or have another
        // leader there.
        let request =
            RangeRequest { revision: watcher.next_revision() - 1, ..leader_request.clone() };
        let found =
            context.call_until_served(client, request, context.global.command_timeout()).await;
        if !found.is_ok_and(|found| found.kvs.first() == leader) {
            return Ok(None);
        }
    }
}
