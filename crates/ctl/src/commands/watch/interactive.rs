//! `callboard watch --interactive`: runs concurrent watches, one per line of standard input.

use std::{
    ffi::OsString,
    io::{self, BufRead as _},
    os::unix::ffi::OsStringExt as _,
    thread,
};

use callboard_client::{
    context::Context, error::CommandError, input::quoting::split_words,
    output::without_control_characters, settings::accept_values_of_etcdctl,
};
use clap::{Args as _, FromArgMatches as _};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::sync::mpsc;

use super::{Variables, Watch, WatchArgs, WatchEnd, follow};
use crate::flag_errors;

pub async fn run(context: &Context, variables: &Variables) -> Result<(), CommandError> {
    if context.is_interactive() {
        context.note("enter `watch KEY [OPTIONS]` for each watch; press Ctrl-D to exit");
    }
    let mut lines = read_lines();
    let mut watches = FuturesUnordered::new();
    let mut progress_senders: Vec<mpsc::UnboundedSender<()>> = Vec::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(end) = watches.next() => {
                // An error, such as a program failure, ends the command.
                let end: WatchEnd = end?;
                if let Some(explanation) = end.explanation {
                    context.note(explanation);
                }
                continue;
            }
        };
        let line = match line {
            Some(Ok(line)) => line,
            None if context.is_interactive() => return Ok(()),
            end => {
                let cause = end.map_or("EOF".to_owned(), |error| format!("{error:?}"));
                let message = format!("error reading watch request line: {cause}");
                return Err(CommandError::input(message));
            }
        };
        match parse_line(context, variables, &line) {
            Ok(Line::Watch(watch)) => {
                let (sender, requests) = mpsc::unbounded_channel();
                progress_senders.push(sender);
                watches.push(follow(context, watch, requests));
            }
            Ok(Line::Progress) => {
                progress_senders.retain(|sender| sender.send(()).is_ok());
            }
            Ok(Line::Invalid(message)) => eprintln!("{message}"),
            Err(error) if context.is_interactive() => eprintln!("{error}"),
            Err(error) => return Err(error),
        }
    }
}

/// A line of user input.
enum Line {
    Watch(Watch),
    Progress,
    /// The line is invalid. Holds the message for the user; the command continues.
    Invalid(String),
}

fn parse_line(context: &Context, variables: &Variables, line: &[u8]) -> Result<Line, CommandError> {
    let words = split_words(line).map_err(|error| CommandError::input(error.to_string()))?;
    let shown = without_control_characters(line);
    let invalid = |cause: &str| Ok(Line::Invalid(format!("Invalid command {shown} ({cause})")));
    match words.split_first() {
        None => {
            let message = format!("Invalid command: {shown} (watch and progress supported)");
            Ok(Line::Invalid(message))
        }
        Some((name, args)) if name == b"watch" => {
            if args.is_empty() && variables.key.is_none() {
                return invalid("command type or key is not provided");
            }
            let has_separator = args.last().is_some_and(|last| last == b"--");
            let args = parse_args(args.iter().cloned().map(OsString::from_vec))?;
            if args.stale.max_stale.is_some() {
                return invalid("--max-stale belongs on the command line");
            }
            let has_end_and_prefix = args.has_end_and_prefix(variables);
            match Watch::new(context, args, variables, has_separator) {
                Ok(watch) => Ok(Line::Watch(watch)),
                // This is the only error after which etcdctl continues.
                Err(error) if has_end_and_prefix && !has_separator => invalid(&error.message),
                Err(error) => Err(error),
            }
        }
        Some((name, _)) if name == b"progress" => Ok(Line::Progress),
        Some(_) => invalid("only support watch"),
    }
}

fn parse_args(args: impl Iterator<Item = OsString>) -> Result<WatchArgs, CommandError> {
    let command = WatchArgs::augment_args(
        clap::Command::new("watch").no_binary_name(true).args_override_self(true),
    );
    let matches = accept_values_of_etcdctl(command).try_get_matches_from(args);
    let args = matches.and_then(|matches| WatchArgs::from_arg_matches(&matches));
    args.map_err(|error| CommandError::arguments(flag_errors::message(&error)))
}

/// Reads standard input on a dedicated thread, which the command does not wait for on exit.
fn read_lines() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, receiver) = mpsc::channel(1);
    thread::spawn(move || {
        for line in io::stdin().lock().split(b'\n') {
            let is_failed = line.is_err();
            if sender.blocking_send(line).is_err() || is_failed {
                break;
            }
        }
    });
    receiver
}
