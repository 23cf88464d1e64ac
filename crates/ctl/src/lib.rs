//! The client commands of `callboard`, and etcd's tools `etcdctl` and `etcdutl`.
//!
//! `commands` has one module for each command. A command gets its arguments and a `Context`: it sends requests with
//! `Context::call` and prints a `Report`, which has all output formats.

pub mod api;
pub mod arguments;
pub mod atomic_file;
pub mod changes;
pub mod cluster_state;
pub mod commands;
pub mod connection;
pub mod context;
pub mod cursor;
pub mod difference;
pub mod discovery;
pub mod documents;
mod encoded_call;
pub mod error;
pub mod etcdutl;
mod flag_errors;
pub mod folders;
pub mod history;
pub mod http_client;
pub mod json_layout;
pub mod local_data;
pub mod members;
pub mod metrics;
pub mod output;
mod password;
pub mod problems;
pub mod programs;
pub mod progress;
pub mod quoting;
pub mod range;
pub mod refusal;
pub mod responses;
pub mod revision_times;
mod saved_contexts;
pub mod session;
pub mod settings;
pub mod signals;
pub mod sizes;
pub mod transactions;
mod v2;
pub mod watched_ranges;
pub mod watcher;
mod whole_requests;

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    io::{self, Write as _},
};

use clap::{CommandFactory as _, Parser, error::ErrorKind};

use self::{
    commands::Command,
    context::{Context, Program},
    error::{CommandError, ExitStatus},
    etcdutl::{UtilityCommand, UtilityLine},
    local_data::LocalData,
    settings::{GivenOptions, GlobalArgs},
};

/// A linearizable key-value store for configuration and service discovery
#[derive(Debug, Parser)]
#[command(name = "callboard", disable_help_subcommand = true, infer_subcommands = true)]
pub struct CommandLine {
    /// The command.
    #[command(subcommand)]
    pub command: Command,
    /// The options that all commands have.
    #[command(flatten)]
    pub global: GlobalArgs,
}

/// Runs the command that `args` name, without the name of the program. Returns the exit status.
pub fn run(
    program: Program,
    args: Vec<OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    local_data: &'static dyn LocalData,
) -> u8 {
    run_with(program, args, environment.into_iter().collect(), local_data)
}

/// Does the work of [`run`]. It has no type parameters, so that no other package has to compile all commands again.
fn run_with(
    program: Program,
    args: Vec<OsString>,
    environment: HashMap<OsString, OsString>,
    local_data: &'static dyn LocalData,
) -> u8 {
    if program == Program::Etcdctl {
        match environment.get(OsStr::new("ETCDCTL_API")).and_then(|api| api.to_str()) {
            None | Some("" | "3") => {}
            Some("2") => return v2::run(args, environment),
            Some(api) => {
                _ = writeln!(io::stderr(), "unsupported API version: {api}");
                return 1;
            }
        }
    }
    let parsed = if program == Program::Etcdutl {
        parse::<UtilityLine>(program, args, &environment)
            .map(|(line, given)| (line.global, given, AnyCommand::Etcdutl(line.command)))
    } else {
        parse::<CommandLine>(program, args, &environment)
            .map(|(line, given)| (line.global, given, AnyCommand::Client(line.command)))
    };
    let (mut global, given, command) = match parsed {
        Ok(parsed) => parsed,
        Err(error) if program == Program::Callboard => {
            _ = error.print();
            return if error.use_stderr() { 2 } else { 0 };
        }
        Err(error) => return print_usage_as_etcdctl(&error),
    };
    global.given = given;
    let uses_contexts = program == Program::Callboard
        && !matches!(command, AnyCommand::Client(Command::Context(_)));
    if uses_contexts && let Err(error) = saved_contexts::complete(&mut global, &environment) {
        print_error(program, &error);
        return error.status as u8;
    }
    let context = Context::new(global, program, environment, local_data);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result =
        runtime.map_err(|error| CommandError::io("cannot start", &error)).and_then(|runtime| {
            context.output.check_destination()?;
            runtime.block_on(async {
                match command {
                    AnyCommand::Client(command) => commands::run(&context, command).await,
                    AnyCommand::Etcdutl(command) => etcdutl::run(&context, command).await,
                }
            })
        });
    match result {
        Ok(()) => 0,
        Err(mut error) => {
            // Not for files and arguments, which have their own statuses.
            let is_about_cluster = match error.status {
                ExitStatus::Error => error.explanation.is_some(),
                status => status == ExitStatus::BadConnection,
            };
            if let (Some(name), true) = (&context.global.context, is_about_cluster) {
                error = error.with_hint(format!("the context {name} is in use"));
            }
            print_error(program, &error);
            error.exit_code()
        }
    }
}

/// A command of one of the programs.
enum AnyCommand {
    Client(Command),
    Etcdutl(UtilityCommand),
}

/// Whether all client commands have an option with this name, which a variable can also set.
pub fn is_common_option(name: &str) -> bool {
    command().get_arguments().any(|option| option.get_long() == Some(name))
}

/// Returns the definition of all client commands, for help, completion and manual pages.
pub fn command() -> clap::Command {
    CommandLine::command()
}

fn parse<L: Parser>(
    program: Program,
    args: Vec<OsString>,
    environment: &HashMap<OsString, OsString>,
) -> Result<(L, GivenOptions), clap::Error> {
    let name = match program {
        Program::Callboard => "callboard",
        Program::Etcdctl => "etcdctl",
        Program::Etcdutl => "etcdutl",
    };
    let variable = |option: &str| {
        let variables = settings::variables(option);
        let value = variables.iter().find_map(|name| environment.get(OsStr::new(name)));
        value.filter(|value| !value.is_empty()).cloned()
    };
    // Of an option that is given twice, the last value counts, as in Go.
    let plain = L::command().name(name).args_override_self(true);
    let plain = settings::with_defaults(plain, variable);
    let args: Vec<OsString> = std::iter::once(name.into()).chain(args).collect();
    let mut command = settings::accept_values_of_etcdctl(plain.clone());
    let mut matches = command.try_get_matches_from_mut(&args).map_err(|error| {
        // Help is easier to read without the values of boolean options.
        let help = Some(plain).filter(|_| error.kind() == ErrorKind::DisplayHelp);
        let help = help.and_then(|command| command.try_get_matches_from(&args).err());
        help.filter(|help| help.kind() == ErrorKind::DisplayHelp).unwrap_or(error)
    })?;
    let given = GivenOptions::new(&command, &matches, |option| variable(option).is_some());
    Ok((L::from_arg_matches_mut(&mut matches)?, given))
}

/// Prints help or an error as Go's flag parser does, and returns the exit status. The command for a group of commands,
/// like `member`, prints its help.
fn print_usage_as_etcdctl(error: &clap::Error) -> u8 {
    if matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            | ErrorKind::MissingSubcommand
    ) {
        _ = writeln!(io::stdout(), "{}", error.render());
        return 0;
    }
    let message = flag_errors::message(error);
    _ = writeln!(io::stderr(), "Error: {message}");
    if flag_errors::is_unknown_format(error) { ExitStatus::BadFeature as u8 } else { 1 }
}

fn print_error(program: Program, error: &CommandError) {
    if error.message.is_empty() {
        return;
    }
    _ = match program {
        Program::Callboard => {
            let message = error.explanation.as_ref().unwrap_or(&error.message);
            writeln!(io::stderr(), "callboard: {}", message.replace('\n', "\n  "))
        }
        _ => writeln!(io::stderr(), "Error: {}", error.message),
    };
}
