//! The steps of `callboard backup` that contact a running cluster.

use std::ffi::OsString;

use callboard_client::{
    local_data::LocalData,
    saved_contexts::SavedContext,
    settings::{GlobalArgs, Program},
};
use clap::Parser;

pub use crate::commands::{
    backup_compare::{ComparedBackup, Expectation},
    backup_prefix::{PrefixContents, PrefixOptions, RestoredKey},
};
use crate::{AnyCommand, execute, parse, print_error, print_usage};

/// Runs each step like a client command: it applies the variables and the saved context, prints
/// the result or the error, and returns the exit status.
pub struct BackupClient<'a> {
    /// The client options on the user's command line. They are resolved only when a step runs, so
    /// an invalid variable or context does not affect commands that need no cluster.
    pub options: &'a [OsString],
    pub environment: &'a [(OsString, OsString)],
    /// Takes the place of the current context, unless `--context` is among the options.
    pub context: Option<SavedContext>,
    pub local_data: &'static dyn LocalData,
}

#[derive(Parser)]
struct ClientOptions {
    #[command(flatten)]
    global: GlobalArgs,
}

impl BackupClient<'_> {
    /// Asks the leader to take a full backup.
    pub fn back_up_now(&self) -> u8 {
        self.run(AnyCommand::BackUpNow)
    }

    /// Checks a backup against the running cluster.
    pub fn compare(&self, args: ComparedBackup) -> u8 {
        self.run(AnyCommand::CompareBackup(args))
    }

    /// Makes a prefix in the cluster match `contents`.
    pub fn restore_prefix(&self, contents: PrefixContents, options: PrefixOptions) -> u8 {
        self.run(AnyCommand::RestorePrefix(contents, options))
    }

    fn run(&self, command: AnyCommand) -> u8 {
        let (program, environment) =
            (Program::Callboard, self.environment.iter().cloned().collect());
        match parse::<ClientOptions>(program, self.options.to_vec(), &environment) {
            Ok((ClientOptions { mut global }, given)) => {
                if let Some(context) = self.context.as_ref().filter(|_| !given.is_flag("context")) {
                    global.given = given.clone();
                    global.context = Some(String::new()); // disables the saved contexts
                    if let Err(error) = context.complete(&mut global) {
                        print_error(program, &error);
                        return error.exit_code();
                    }
                }
                execute(program, command, global, given, environment, self.local_data)
            }
            Err(error) => print_usage(&error),
        }
    }
}
