//! `callboard watch`: prints key changes and optionally runs a program for each.

mod event_program;
mod interactive;
mod responses;
mod restore;

use std::{
    env,
    ffi::{OsStr, OsString},
    future::pending,
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus, LOG_IN_HINT},
    input::arguments::parse_option_number,
    rpc::{
        RpcError,
        api::etcdserverpb::{WatchCreateRequest, WatchResponse},
        server_error::ServerErrorKind,
    },
    settings::{self, Program},
};
use callboard_common::{error_messages, quoting::go_quoted};
use tokio::sync::mpsc;

use self::{event_program::run_program, responses::WatchReport, restore::Position};
use crate::keys::{
    range,
    stale::StaleArgs,
    watcher::{WatchUpdate, Watcher, is_progress},
};

/// Watch keys and print each change, or run a program for it
#[derive(clap::Args, Debug)]
#[command(after_help = "\
A key that ends in / matches all keys under it. The program receives the new value on standard
input, and the variables CALLBOARD_EVENT_KEY, CALLBOARD_EVENT_VALUE, CALLBOARD_EVENT_TYPE (PUT or
DELETE) and CALLBOARD_EVENT_REVISION.

Examples:
  callboard watch /app/greeting
  callboard watch --prefix /app/ --rev 42 --prev-kv
  callboard watch /app/ -- sh -c 'echo \"$CALLBOARD_EVENT_KEY is now $(cat)\"'")]
#[command(override_usage = "callboard watch [OPTIONS] <KEY> [RANGE_END] [-- PROGRAM...]")]
pub struct WatchArgs {
    /// The key, optionally followed by the exclusive end of a range
    #[arg(value_names = ["KEY", "RANGE_END"])]
    keys: Vec<OsString>,
    /// Watch all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    /// Start watching from this revision
    #[arg(long, value_name = "REVISION", value_parser = parse_option_number)]
    #[arg(default_value = "0", hide_default_value = true, allow_negative_numbers = true)]
    rev: i64,
    /// Also print previous values
    #[arg(long)]
    prev_kv: bool,
    /// Print periodic progress notifications
    #[arg(long)]
    progress_notify: bool,
    #[command(flatten)]
    pub stale: StaleArgs,
    /// Read commands such as `watch KEY` from standard input, one per line
    #[arg(long, short)]
    interactive: bool,
    /// The program to run for each change, with its arguments
    #[arg(last = true, value_names = ["PROGRAM", "ARGUMENTS"])]
    program: Vec<OsString>,
}

/// The range given through environment variables instead of arguments.
struct Variables {
    key: Option<OsString>,
    range_end: Option<OsString>,
}

impl Variables {
    fn new(context: &Context) -> Result<Variables, CommandError> {
        let value = |option| {
            let names = settings::variables(option);
            let mut values =
                names.iter().filter_map(|name| context.environment.get(OsStr::new(name)));
            values.find(|value| !value.is_empty()).cloned()
        };
        let variables = Variables { key: value("watch-key"), range_end: value("watch-range-end") };
        match &variables {
            Variables { key: None, range_end: Some(end) } => {
                let message = "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END";
                let end = go_quoted(end.as_encoded_bytes());
                Err(CommandError::arguments(format!("{message}={end}")))
            }
            _ => Ok(variables),
        }
    }
}

/// A watch requested by the user.
struct Watch {
    request: WatchCreateRequest,
    /// The program to run for each event, or empty for none.
    program: Vec<OsString>,
}

impl WatchArgs {
    /// Whether both the end of a range and `--prefix` are given.
    fn has_end_and_prefix(&self, variables: &Variables) -> bool {
        let has_end = match variables.key {
            Some(_) => self.keys.is_empty() && variables.range_end.is_some(),
            None => self.keys.len() == 2,
        };
        has_end && self.prefix
    }
}

impl Watch {
    /// `has_separator` says whether the last argument is `--`.
    fn new(
        context: &Context,
        args: WatchArgs,
        variables: &Variables,
        has_separator: bool,
    ) -> Result<Watch, CommandError> {
        let rejected = |message, explanation: &str| {
            let explanation = Some(explanation.to_owned());
            Err(CommandError { explanation, ..CommandError::arguments(message) })
        };
        if args.program.is_empty() && has_separator {
            let message = "bad number of arguments (found separator --, but no commands)";
            return rejected(message, "specify the program to run after --");
        }
        let has_end_and_prefix = args.has_end_and_prefix(variables);
        let keys: Vec<OsString> = match &variables.key {
            Some(_) if !args.keys.is_empty() => {
                let message = "bad number of arguments (found conflicting environment key)";
                return rejected(message, "a key argument conflicts with ETCDCTL_WATCH_KEY");
            }
            Some(key) => [key].into_iter().chain(&variables.range_end).cloned().collect(),
            None => args.keys,
        };
        if keys.is_empty() {
            return rejected("bad number of arguments", "specify a key, or a folder such as /app/");
        }
        if has_end_and_prefix {
            return rejected(
                "`range_end` and `--prefix` are mutually exclusive",
                "--prefix takes exactly one key\nto run a program for each change, put -- before it",
            );
        }
        if keys.len() > 2 && context.output.is_human_readable {
            return rejected(
                "bad number of arguments",
                "watch takes one key, or the start and the end of a range\n\
                 to run a program for each change, put -- before it",
            );
        }
        let is_folder = context.program == Program::Callboard
            && keys.len() == 1
            && keys[0].as_encoded_bytes().ends_with(b"/");
        // etcdctl ignores a range end that has a third argument after it.
        let keys = if keys.len() > 2 { &keys[..1] } else { &keys[..] };
        let (key, range_end) = range::from_arguments(keys, args.prefix || is_folder, false)?;
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision: args.rev,
            prev_kv: args.prev_kv,
            progress_notify: args.progress_notify,
            ..WatchCreateRequest::default()
        };
        Ok(Watch { request, program: args.program })
    }
}

pub async fn run(context: &Context, args: WatchArgs) -> Result<(), CommandError> {
    let has_programs = args.interactive || !args.program.is_empty();
    let watches = Box::pin(run_watches(context, args));
    if has_programs { event_program::supervised(watches).await } else { watches.await }
}

async fn run_watches(context: &Context, args: WatchArgs) -> Result<(), CommandError> {
    let variables = Variables::new(context)?;
    if args.interactive {
        return interactive::run(context, &variables).await;
    }
    let has_separator = env::args_os().next_back().is_some_and(|last| last == "--");
    let watch = Watch::new(context, args, &variables, has_separator)?;
    context.connect_for_login().await?;
    let (_sender, progress_requests) = mpsc::unbounded_channel();
    let end = follow(context, watch, progress_requests).await?;
    let message = "watch is canceled by the server";
    let error = CommandError::new(ExitStatus::Interrupted, message);
    Err(CommandError { explanation: end.explanation, ..error })
}

/// Why a server ended a watch.
struct WatchEnd {
    /// A human-readable explanation.
    explanation: Option<String>,
}

/// Prints the events of a watch and runs the program for them, until the server ends the watch.
async fn follow(
    context: &Context,
    watch: Watch,
    mut progress_requests: mpsc::UnboundedReceiver<()>,
) -> Result<WatchEnd, CommandError> {
    let client = context.client().await?;
    let mut watcher = Watcher::new(context, client, watch.request.clone());
    // In etcdctl, this error ends the watch.
    watcher.needs_leader = context.program != Program::Callboard;
    loop {
        let update = tokio::select! {
            update = watcher.next_update() => update,
            () = next_request(&mut progress_requests) => {
                watcher.request_progress();
                continue;
            }
        };
        let response = match update {
            Ok(WatchUpdate::Response(response)) if !response.canceled => response,
            Ok(WatchUpdate::Reconnected { before, now })
                if context.program == Program::Callboard =>
            {
                let cluster_id = before.map(|header| header.cluster_id);
                let position = Position { cluster_id, next_revision: watcher.next_revision() };
                restore::require_same_history(context, &watch.request, position, now).await?;
                continue;
            }
            Ok(WatchUpdate::Reconnected { .. }) => continue,
            Ok(WatchUpdate::Response(ended)) => {
                let denial = match context.program {
                    Program::Callboard => watcher.explain_denial(&ended).await,
                    _ => None,
                };
                return print_end(context, Ok(ended), denial, watcher.next_revision());
            }
            Err(error) => return print_end(context, Err(error), None, watcher.next_revision()),
        };
        if is_progress(&response) {
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            context.output.write(format!("progress notify: {revision}\n").as_bytes())?;
        }
        context.print(&WatchReport(&response))?;
        if !watch.program.is_empty() {
            for event in &response.events {
                run_program(context, &watch.program, &response, event).await?;
            }
        }
    }
}

/// Waits for a request from the user. There are none when not interactive.
async fn next_request(requests: &mut mpsc::UnboundedReceiver<()>) {
    if requests.recv().await.is_none() {
        pending::<()>().await;
    }
}

/// Prints the last response of a watch, as etcdctl does.
fn print_end(
    context: &Context,
    ended: Result<WatchResponse, RpcError>,
    denial: Option<String>,
    next_revision: i64,
) -> Result<WatchEnd, CommandError> {
    let denial = denial.map_or_default(|it| format!("\n{it}"));
    let (cause, response) = match ended {
        Ok(response) if response.compact_revision != 0 => {
            let cause = error_messages::COMPACTED;
            (cause.to_owned(), response)
        }
        Ok(WatchResponse { created: true, cancel_reason, .. }) => {
            (cancel_reason, WatchResponse { canceled: true, ..WatchResponse::default() })
        }
        Ok(response) => {
            return Ok(WatchEnd { explanation: Some(response.cancel_reason + &denial) });
        }
        Err(
            error @ (RpcError::Login { .. }
            | RpcError::InvalidConfig(_)
            | RpcError::Unreachable { .. }),
        ) => return Err(error.into()),
        Err(error) => {
            let response = WatchResponse { canceled: true, ..WatchResponse::default() };
            (error.to_string(), response)
        }
    };
    let server_error = ServerErrorKind::parse(&cause);
    let explanation = match response.compact_revision {
        0 if server_error == Some(ServerErrorKind::EmptyWatchRange) => {
            "the end of the range is before its start\n\
             to run a program for each change, put -- before it"
                .to_owned()
        }
        0 => {
            let cause = cause.rsplit(" desc = ").next().unwrap_or_default();
            let is_denied = server_error == Some(ServerErrorKind::PermissionDenied);
            let next_step = if is_denied { LOG_IN_HINT } else { "" };
            format!("the server ended the watch: {cause}{denial}{next_step}")
        }
        oldest => format!(
            "revision {next_revision} has been compacted, or the cluster was restored\n\
             keys may have been changed or removed since then, so read them again\n\
             --rev {oldest} starts at the oldest available revision"
        ),
    };
    if context.program != Program::Callboard {
        eprintln!("watch was canceled ({cause})");
    }
    context.print(&WatchReport(&response))?;
    Ok(WatchEnd { explanation: Some(explanation) })
}
