//! Runs a program for a watch event.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    output::without_control_characters,
    rpc::api::{etcdserverpb::WatchResponse, mvccpb::Event},
    settings::Program,
    system::{
        subprocess::{self, Input, is_valid_variable, quoted_command},
        supervisor,
    },
};
use callboard_common::quoting::go_quoted;

/// Runs watches that start programs. On a terminating signal, stops the running programs and then
/// terminates this process.
pub async fn supervised(
    watches: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    match supervisor::until_signal(&[], watches).await? {
        Some(signal) => signal.terminate_process(),
        None => Ok(()),
    }
}

/// Runs a program and waits for it to exit. It receives etcdctl's environment variables, plus
/// additional ones when invoked as `callboard`.
pub async fn run_program(
    context: &Context,
    command: &[OsString],
    response: &WatchResponse,
    event: &Event,
) -> Result<(), CommandError> {
    let key_value = event.kv.clone().unwrap_or_default();
    let event_name = event.r#type().as_str_name();
    // This is the store revision, which can be later than the event's revision.
    let store_revision = response.header.as_ref().map_or(0, |header| header.revision).to_string();
    let quoted = [event_name.as_bytes(), &key_value.key, &key_value.value].map(go_quoted);
    let [quoted_event, quoted_key, quoted_value] = &quoted;
    let revision = key_value.mod_revision.to_string();
    let mut variables: Vec<(&str, Option<&OsStr>)> = vec![
        ("ETCD_WATCH_REVISION", Some(store_revision.as_ref())),
        ("ETCD_WATCH_EVENT_TYPE", Some(quoted_event.as_ref())),
        ("ETCD_WATCH_KEY", Some(quoted_key.as_ref())),
        ("ETCD_WATCH_VALUE", Some(quoted_value.as_ref())),
    ];
    let mut input = Input::Nothing;
    if context.program == Program::Callboard {
        variables.extend([
            ("CALLBOARD_EVENT_KEY", Some(OsStr::from_bytes(&key_value.key))),
            ("CALLBOARD_EVENT_VALUE", Some(OsStr::from_bytes(&key_value.value))),
            ("CALLBOARD_EVENT_TYPE", Some(event_name.as_ref())),
            ("CALLBOARD_EVENT_REVISION", Some(revision.as_ref())),
        ]);
        // A value that is invalid in an environment variable can still be read from standard input.
        for (name, value) in &mut variables {
            *value = value.filter(|value| is_valid_variable(name, value.as_bytes()));
        }
        input = Input::Bytes(key_value.value.clone());
    }
    subprocess::run(command, &variables, input).await.map_err(|error| {
        if context.program != Program::Callboard {
            eprintln!("command {} error ({error})", quoted_command(command));
            return CommandError::failure("");
        }
        let program = command[0].to_string_lossy();
        let key = without_control_characters(&key_value.key);
        CommandError::failure(format!(
            "{program} failed for {event_name} of {key}: {error}\n\
             use --rev {revision} to resume with this event"
        ))
    })
}
