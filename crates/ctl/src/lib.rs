//! The `callboard` client commands, and the etcd tools `etcdctl` and `etcdutl`.
//!
//! `commands` has one module per command. A command receives its arguments and a `Context`, sends
//! requests with `Context::call`, and prints a `Report`, which implements the output formats.
//!
//! Imports go in one direction: [`callboard_client`] ← [`callboard_migrate`], `keys`, `documents`,
//! `cluster`, `v2` ← `deployment`, `instance` ← `commands` ← `backup`.

pub mod backup;
mod cluster;
pub mod commands;
pub mod deployment;
mod documents;
mod flag_errors;
pub mod instance;
pub mod keys;
mod local_member;
mod v2;

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    io::{self, Write as _},
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::variables::option_value,
    local_data::LocalData,
    rpc::FailureKind,
    saved_contexts,
    settings::{self, GivenOptions, GlobalArgs, Program},
};
use callboard_common::{
    dial::split_endpoints, error_messages::DEADLINE_EXCEEDED, go_values::unquoted,
};
use clap::{CommandFactory as _, Parser, error::ErrorKind};

use self::commands::{
    Command,
    backup_compare::{self, ComparedBackup},
    backup_now,
    backup_prefix::{self, PrefixContents, PrefixOptions},
    etcdutl::{self, UtilityCommand, UtilityLine},
};

/// A linearizable key-value store for configuration and service discovery
#[derive(Debug, Parser)]
#[command(name = "callboard", disable_help_subcommand = true, infer_subcommands = true)]
pub struct CommandLine {
    /// The command.
    #[command(subcommand)]
    pub command: Command,
    /// The global options.
    #[command(flatten)]
    pub global: GlobalArgs,
}

/// Runs the command given by `args`, which excludes the binary name. Returns the exit status.
pub fn run(
    program: Program,
    args: Vec<OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    local_data: &'static dyn LocalData,
) -> u8 {
    run_with(program, args, environment.into_iter().collect(), local_data)
}

/// The implementation of [`run`]. Not generic, so that other crates do not recompile all commands.
fn run_with(
    program: Program,
    args: Vec<OsString>,
    environment: HashMap<OsString, OsString>,
    local_data: &'static dyn LocalData,
) -> u8 {
    if program == Program::Etcdctl {
        match environment.get(OsStr::new("ETCDCTL_API")).and_then(|api| api.to_str()).map(unquoted)
        {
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
    match parsed {
        Ok((global, given, command)) => {
            execute(program, command, global, given, environment, local_data)
        }
        Err(error) if program == Program::Callboard => print_usage(&error),
        Err(error) => print_usage_as_etcdctl(&error),
    }
}

/// Applies the saved context, runs a command and prints any error. Returns the exit status.
fn execute(
    program: Program,
    command: AnyCommand,
    mut global: GlobalArgs,
    given: GivenOptions,
    environment: HashMap<OsString, OsString>,
    local_data: &'static dyn LocalData,
) -> u8 {
    global.given = given;
    global.is_etcdctl = program != Program::Callboard;
    if let AnyCommand::Client(command) = &command {
        global.observer_agent = command.observer_agent();
        global.max_stale = command.max_stale();
        global.is_long_running = command.is_long_running() && !global.is_etcdctl;
    }
    global.endpoints = split_endpoints(&global.endpoints);
    let uses_contexts = program == Program::Callboard
        && !matches!(command, AnyCommand::Client(Command::Context(_)));
    if uses_contexts && let Err(error) = saved_contexts::complete(&mut global, &environment) {
        print_error(program, &error);
        return error.status as u8;
    }
    let mut context = Context::new(global, program, environment, local_data);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result =
        runtime.map_err(|error| CommandError::io("cannot start", &error)).and_then(|runtime| {
            context.output.check_destination()?;
            runtime.block_on(async {
                if uses_contexts && let AnyCommand::Client(command) = &command {
                    Box::pin(local_member::complete(command, &mut context.global, local_data))
                        .await?;
                }
                match command {
                    AnyCommand::Client(command) => commands::run(&context, command).await,
                    AnyCommand::Etcdutl(command) => etcdutl::run(&context, command).await,
                    AnyCommand::BackUpNow => Box::pin(backup_now::run(&context)).await,
                    AnyCommand::CompareBackup(args) => {
                        Box::pin(backup_compare::run(&context, args)).await
                    }
                    AnyCommand::RestorePrefix(contents, options) => {
                        Box::pin(backup_prefix::restore(&context, &contents, &options)).await
                    }
                }
            })
        });
    match result {
        Ok(()) => 0,
        Err(mut error) => {
            // File and argument errors are excluded; they have separate exit statuses.
            let is_about_cluster = match error.status {
                ExitStatus::Error => error.explanation.is_some() || error.is_outage(),
                status => status == ExitStatus::BadConnection,
            };
            if let (Some(name), true) = (&context.global.context, is_about_cluster) {
                error = error.with_hint(format!("using the context {name}"));
            }
            if uses_contexts
                && error.kind == Some(FailureKind::Outage)
                && let Some(hint) = local_member::hint(&context.global, local_data)
            {
                error = error.with_hint(hint);
            }
            if context.global.is_etcdctl {
                // etcdctl logs in while it connects, and reports a failure to do so separately.
                if context.is_login_pending() && error.message == DEADLINE_EXCEEDED {
                    error.status = ExitStatus::BadConnection;
                }
                error.status = error.etcdctl_status.unwrap_or(error.status);
            }
            print_error(program, &error);
            error.exit_code()
        }
    }
}

/// A command of any of the supported tools.
enum AnyCommand {
    Client(Command),
    Etcdutl(UtilityCommand),
    // The steps of `callboard backup`.
    BackUpNow,
    CompareBackup(ComparedBackup),
    RestorePrefix(PrefixContents, PrefixOptions),
}

/// Returns the definition of all client commands, for help, completion and manual pages.
pub fn command() -> clap::Command {
    CommandLine::command()
}

/// Returns the position of the command's name in `args`, after any global options. `None` if there
/// is no command, or if an unknown option precedes it.
pub fn command_position(args: &[OsString]) -> Option<usize> {
    use clap::Args as _;
    let options = GlobalArgs::augment_args(clap::Command::new(""));
    let mut position = 0;
    loop {
        let arg = args.get(position)?.to_string_lossy();
        let mut known = options.get_arguments();
        let (option, has_value) = if let Some(long) = arg.strip_prefix("--") {
            let name = long.split('=').next();
            (known.find(|option| option.get_long() == name)?, long.contains('='))
        } else if let Some(short) = arg.strip_prefix('-') {
            let letter = short.chars().next()?;
            (known.find(|option| option.get_short() == Some(letter))?, short.len() > 1)
        } else {
            return Some(position);
        };
        position += if option.get_action().takes_values() && !has_value { 2 } else { 1 };
    }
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
    let variable = |option: &str| option_value(program, environment, option);
    // If an option is repeated, the last value wins, as in Go.
    let plain = L::command().name(name).args_override_self(true);
    let plain = settings::with_defaults(plain, variable).mut_subcommands(|command| {
        // Only `endpoint --cluster` is inherited by subcommands in etcdctl, and so has a variable.
        let has_variables = command.get_name() == "endpoint";
        if has_variables { settings::with_defaults(command, variable) } else { command }
    });
    let args: Vec<OsString> = std::iter::once(name.into()).chain(args).collect();
    let mut command = settings::accept_values_of_etcdctl(plain.clone());
    let mut matches = command.try_get_matches_from_mut(&args).map_err(|error| {
        // Help is easier to read without the values of boolean options.
        let help = (error.kind() == ErrorKind::DisplayHelp).then_some(plain);
        let help = help.and_then(|command| command.try_get_matches_from(&args).err());
        help.filter(|help| help.kind() == ErrorKind::DisplayHelp).unwrap_or(error)
    })?;
    let given = GivenOptions::new(&command, &matches, |option| variable(option).is_some());
    Ok((L::from_arg_matches_mut(&mut matches)?, given))
}

/// Prints help or an error, and returns the exit status.
fn print_usage(error: &clap::Error) -> u8 {
    _ = error.print();
    if error.use_stderr() { 2 } else { 0 }
}

/// Prints help or an error as Go's flag parser does, and returns the exit status. A command group
/// such as `member` prints its help.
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
    if let Some(option) = flag_errors::empty_tls_option(error) {
        _ = writeln!(io::stderr(), "Error: empty string is passed to {option} option");
        return ExitStatus::BadArguments as u8;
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

#[cfg(test)]
mod tests {
    use callboard_common::client_options::CLIENT_OPTIONS;

    #[test]
    fn the_command_follows_the_global_options() {
        for (line, expected) in [
            ("get version", Some(0)),
            ("--user version --hex -w json -dx --cert=a get", Some(7)),
            ("--endpoints a", None),
            ("--unknown get", None),
        ] {
            let args: Vec<_> = line.split(' ').map(Into::into).collect();
            assert_eq!(super::command_position(&args), expected, "{line}");
        }
    }

    #[test]
    fn the_shared_list_has_exactly_the_global_options() {
        let command = super::command();
        let mut names: Vec<_> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
        names.sort_unstable();
        assert_eq!(names, CLIENT_OPTIONS);
    }
}
