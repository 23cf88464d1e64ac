//! The steps of `callboard backup` that contact a running cluster.

use std::ffi::OsString;

use callboard_client::{
    local_data::LocalData,
    settings::{GlobalArgs, Program, parse_bool},
};
use clap::Parser;

pub use crate::commands::{
    backup_compare::{BackupCompareArgs, Expectation},
    backup_prefix::{PrefixContents, PrefixOptions, RestoredKey},
};
use crate::{
    AnyCommand,
    commands::{Command, backup_now::BackupNowArgs},
    execute, parse, print_usage,
};

/// Runs each step like a client command: it applies the variables and the saved context, prints
/// the result or the error, and returns the exit status.
pub struct BackupClient<'a> {
    /// The client options on the user's command line. They are resolved only when a step runs, so
    /// an invalid variable or context does not affect commands that need no cluster.
    pub options: &'a [OsString],
    pub environment: &'a [(OsString, OsString)],
    pub local_data: &'static dyn LocalData,
}

/// The options that `callboard backup restore --only` accepts after `--`
#[derive(Parser)]
struct ClientOptions {
    /// Show the differences without applying them
    #[arg(long, value_name = "BOOL", value_parser = parse_bool)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dry_run: Option<bool>,
    /// Do not prompt for confirmation
    #[arg(long, short, value_name = "BOOL", value_parser = parse_bool)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    yes: Option<bool>,
    #[command(flatten)]
    global: GlobalArgs,
}

impl BackupClient<'_> {
    /// Asks the leader to take a full backup.
    pub fn back_up_now(&self) -> u8 {
        self.run(&[], |_| AnyCommand::Client(Command::BackupNow(BackupNowArgs {})))
    }

    /// Checks a backup against the running cluster.
    pub fn compare(&self, args: BackupCompareArgs) -> u8 {
        self.run(&[], |_| AnyCommand::Client(Command::BackupCompare(args)))
    }

    /// Makes a prefix in the cluster match `contents`. `trailing` holds the user's arguments after
    /// `--`.
    pub fn restore_prefix(
        &self,
        contents: PrefixContents,
        mut options: PrefixOptions,
        trailing: &[OsString],
    ) -> u8 {
        self.run(trailing, |parsed| {
            options.dry_run = parsed.dry_run.unwrap_or(options.dry_run);
            options.yes = parsed.yes.unwrap_or(options.yes);
            AnyCommand::RestorePrefix(contents, options)
        })
    }

    fn run(&self, trailing: &[OsString], step: impl FnOnce(&ClientOptions) -> AnyCommand) -> u8 {
        let (program, environment) =
            (Program::Callboard, self.environment.iter().cloned().collect());
        match parse::<ClientOptions>(program, [trailing, self.options].concat(), &environment) {
            Ok((parsed, invocation)) => {
                let command = step(&parsed);
                execute(program, command, parsed.global, invocation, environment, self.local_data)
            }
            Err(error) => print_usage(&error),
        }
    }
}
