//! The `callboard` commands that run or repair a member, one module each. All other commands are in
//! the `callboard-ctl` package.
//!
//! Results, help and the version go to standard output. Errors go to standard error, one line each,
//! which `setup` follows with the next step. Exit statuses match etcd's: 0, 1, and 2 for an invalid
//! command line.

mod backup;
mod cert;
mod check_data_dir;
mod data_owner;
mod endpoints;
mod gateway;
mod help;
mod local_data;
mod local_member;
mod log_entry;
#[cfg(test)]
mod manual_tests;
mod memory_check;
mod panics;
mod proxy;
mod restore;
mod revert_adoption;
mod serve;
mod setup;
mod snapshot_input;
mod startup;

use std::error::Error;
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::path::{Path, PathBuf};

use callboard_client::settings::Program;
pub use callboard_client::system::huge_pages::disable as disable_huge_pages;
use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _, FromArgMatches as _, Subcommand as _};

use crate::config::{ETCD_VERSION, ExitStatus, flags};

/// The version that `etcdctl` and `etcdutl` report. Scripts choose their flags and columns by it,
/// so it is the release whose output they reproduce.
const ETCDCTL_VERSION: &str = "3.5.1";

/// The commands that work on files. Those that run a server have etcd's flag syntax instead.
#[derive(clap::Parser)]
#[command(name = "callboard")]
enum Tool {
    Setup(setup::SetupArgs),
    Cert(cert::CertArgs),
    CheckDataDir(check_data_dir::CheckDataDirArgs),
    Restore(restore::RestoreArgs),
    RevertAdoption(revert_adoption::RevertAdoptionArgs),
    Backup(Box<backup::BackupArgs>),
}

/// The commands that describe the program. They ignore any further arguments.
#[derive(clap::Subcommand)]
enum Information {
    /// Print the completion script for a shell
    #[command(after_help = "Example:\n  source <(callboard completion bash)")]
    Completion {
        /// bash, elvish, fish, powershell or zsh
        #[arg(id = "SHELL")]
        shell: String,
    },
    /// Write a man page for each command to a directory
    #[command(after_help = "Example:\n  callboard man /usr/local/share/man/man1")]
    Man {
        /// The output directory, which is created if necessary
        #[arg(id = "DIR")]
        dir: String,
    },
    /// Print the version
    Version,
    /// List commands, or show help for one
    Help {
        /// List all commands, not only the everyday ones
        #[arg(long)]
        all: bool,
    },
}

/// The exit status of a [`Tool`], or the error with which it fails.
type ToolResult = Result<u8, Box<dyn Error>>;

/// Standard output and standard error. Tests use buffers instead.
pub struct StdStreams<'a> {
    /// For results.
    pub out: &'a mut dyn Write,
    /// For errors.
    pub err: &'a mut dyn Write,
}

impl StdStreams<'_> {
    /// Prints a result. Ignores errors, such as a closed standard output.
    fn print(&mut self, text: &str) {
        let _ = self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush());
    }

    /// Prints the notices, which may explain the error, followed by the error itself.
    fn print_error_with_notices(&mut self, notices: &[String], error: impl std::fmt::Display) {
        for notice in notices {
            self.print_error(format_args!("notice: {notice}"));
        }
        self.print_error(error);
    }

    fn print_error(&mut self, text: impl std::fmt::Display) {
        let _ = writeln!(self.err, "callboard: {text}").and_then(|()| self.err.flush());
    }
}

/// Runs the command given by `args`, which starts with the program name. Returns the exit status.
pub fn run(
    args: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    streams: StdStreams<'_>,
) -> u8 {
    run_with(args.into_iter().collect(), environment.into_iter().collect(), streams)
}

/// The body of [`run`]. It is not generic, so the binary does not have to compile it again.
fn run_with(
    args: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
    mut streams: StdStreams<'_>,
) -> u8 {
    let mut args = args.into_iter();
    let program = args.next().map_or_default(PathBuf::from);
    let tool = match program.file_name().and_then(OsStr::to_str) {
        Some("etcdctl") => Some(("etcdctl", Program::Etcdctl)),
        Some("etcdutl") => Some(("etcdutl", Program::Etcdutl)),
        _ => None,
    };
    if let Some((name, program)) = tool {
        return run_etcd_tool(name, program, args.collect(), environment, &mut streams);
    }
    // etcd's own commands keep their names: `etcd gateway start`.
    let mut args = args.peekable();
    let is_command = |arg: &OsString| arg == "gateway" || arg == "grpc-proxy";
    if program.file_name() == Some(OsStr::new("etcd")) && !args.peek().is_some_and(is_command) {
        return serve::run(args, environment, &mut streams);
    }
    let Some(first) = args.next() else {
        streams.print_error("missing command; `callboard help --all` lists all commands");
        return 2;
    };
    match first.to_str() {
        Some("serve") => serve::run(args, environment, &mut streams),
        Some("proxy") => proxy::run(args, environment, &mut streams),
        Some("gateway") => gateway::run(args, environment, &mut streams),
        Some(name) if Tool::has_subcommand(name) => {
            run_tool(name, args, &environment, &mut streams)
        }
        Some("version" | "--version" | "-version" | "-V") => {
            streams.print(&version());
            0
        }
        Some("help" | "--help" | "-help" | "-h") => print_help(args, &mut streams),
        Some("completion") => print_completion("callboard", args, &mut streams),
        Some("man") => write_man_pages(args, &mut streams),
        _ => {
            let args: Vec<OsString> = std::iter::once(first).chain(args).collect();
            if let Some(args) = backup::after_client_options(&args) {
                return run_tool("backup", args, &environment, &mut streams);
            }
            let name = args[callboard_ctl::command_position(&args).unwrap_or(0)].to_string_lossy();
            if let Some(error) = reject_command(&name) {
                streams.print_error(error);
                return 2;
            }
            run_client(Program::Callboard, args, environment)
        }
    }
}

/// Parses the arguments of the [`Tool`] with this name, and runs it.
fn run_tool(
    name: &str,
    args: impl IntoIterator<Item = OsString>,
    environment: &[(OsString, OsString)],
    streams: &mut StdStreams<'_>,
) -> u8 {
    let args = ["callboard".into(), name.into()].into_iter().chain(args);
    let matches = Tool::command().try_get_matches_from(args);
    let (tool, matches) = match matches.and_then(|it| Ok((Tool::from_arg_matches(&it)?, it))) {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() => {
            streams.print_error(format_args!("{name}: {}", usage_error(name, &error)));
            return ExitStatus::Usage.code();
        }
        Err(help) => {
            streams.print(&if name == "cert" { cert::help() } else { help.to_string() });
            return 0;
        }
    };
    panics::report_failed_entry();
    let result = match tool {
        Tool::Setup(args) => setup::run(args, &environment.iter().cloned().collect(), streams),
        Tool::Cert(args) => cert::run(args, streams),
        Tool::CheckDataDir(args) => check_data_dir::run(&args, streams),
        Tool::Restore(args) => restore::run(&args, streams),
        Tool::RevertAdoption(args) => revert_adoption::run(&args, streams),
        Tool::Backup(args) => backup::run(&args, &matches, environment, streams),
    };
    result.unwrap_or_else(|error| {
        streams.print_error(error);
        ExitStatus::Failure.code()
    })
}

/// Describes a mistake on the command line of the command `name` in a single line.
fn usage_error(name: &str, error: &clap::Error) -> String {
    if let ErrorKind::MissingSubcommand | ErrorKind::InvalidSubcommand = error.kind() {
        let tools = Tool::command();
        let all = tools.find_subcommand(name).into_iter().flat_map(Command::get_subcommands);
        if let [others @ .., last] = &all.map(Command::get_name).collect::<Vec<_>>()[..] {
            return format!("expected a subcommand: {} or {last}", others.join(", "));
        }
    }
    let text = error.to_string();
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let paragraph = text.split("\n\n").next().unwrap_or_default();
    let line = paragraph.split_whitespace().collect::<Vec<_>>().join(" ");
    match name {
        "check-data-dir" => format!("{line}; usage: callboard check-data-dir DIR [--wal-dir DIR]"),
        _ => line,
    }
}

/// Runs `etcdctl` or `etcdutl`.
fn run_etcd_tool(
    name: &str,
    program: Program,
    mut args: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
    streams: &mut StdStreams<'_>,
) -> u8 {
    let Some(position) = callboard_ctl::command_position(&args) else {
        return run_client(program, args, environment);
    };
    let is_v2 = |(name, value): &(OsString, OsString)| name == "ETCDCTL_API" && value == "2";
    match args[position].to_str().unwrap_or_default() {
        command if !command.is_empty() && "version".starts_with(command) => {
            let api = ETCDCTL_VERSION.rsplit_once('.').map_or(ETCDCTL_VERSION, |(api, _)| api);
            streams.print(&format!("{name} version: {ETCDCTL_VERSION}\nAPI version: {api}\n"));
            0
        }
        "completion" => print_completion(name, args.into_iter().skip(position + 1), streams),
        "help" if !environment.iter().any(is_v2) => {
            args.remove(position);
            args.push("--help".into());
            run_client(program, args, environment)
        }
        _ => run_client(program, args, environment),
    }
}

fn run_client(program: Program, args: Vec<OsString>, environment: Vec<(OsString, OsString)>) -> u8 {
    callboard_ctl::run(program, args, environment, &local_data::StoredData)
}

/// Returns an error if `name` is neither a client command nor a global client option.
fn reject_command(name: &str) -> Option<String> {
    let client = callboard_ctl::command();
    if let Some(flag) = name.strip_prefix('-') {
        let flag = flag.trim_start_matches('-').split('=').next()?;
        let is_known = |arg: &clap::Arg| {
            arg.get_long() == Some(flag)
                || arg.get_short().is_some_and(|short| flag.starts_with(short))
        };
        if client.get_arguments().any(is_known) {
            return None;
        }
        return Some(format!("{name:?} is not a command; server flags go after `serve`"));
    }
    // As with etcdctl, a prefix of the name is enough, such as `compact`.
    let is_beginning = |command: &Command| command.get_name().starts_with(name);
    if !name.is_empty() && client.get_subcommands().any(is_beginning) {
        return None;
    }
    if with_server_commands(Command::new("callboard")).find_subcommand(name).is_some() {
        return Some(format!("{name} must be the first argument"));
    }
    let hint = match name {
        "grpc-proxy" => "gateway also forwards gRPC".to_owned(),
        "stop" | "shutdown" | "restart" => {
            "stop a member with SIGTERM or its service manager, and start it with `callboard serve`"
                .to_owned()
        }
        "mkdir" | "setdir" => "a folder exists as soon as you put a key in it".to_owned(),
        _ => match help::most_similar(name) {
            Some(similar) => format!("did you mean {similar}?"),
            None => "`callboard help --all` lists all commands".to_owned(),
        },
    };
    Some(format!("{name:?} is not a command; {hint}"))
}

fn print_help(args: impl Iterator<Item = OsString>, streams: &mut StdStreams<'_>) -> u8 {
    let args = args.map(|arg| arg.to_string_lossy().into_owned());
    let (all_flags, path): (Vec<String>, Vec<String>) = args.partition(|arg| arg == "--all");
    let text = match path.first().map(String::as_str) {
        None if all_flags.is_empty() => Some(help::overview(flags::HelpLength::Short)),
        None => Some(help::overview(flags::HelpLength::Full)),
        Some("--help" | "-h") => help::of_command(&["help".to_owned()]),
        Some("serve") => Some(help::of_serve(flags::HelpLength::Full)),
        Some("proxy") => Some(proxy::help()),
        Some("gateway") => Some(gateway::help()),
        Some(_) => help::of_command(&path),
    };
    if let Some(text) = text {
        streams.print(&text);
        return 0;
    }
    streams.print_error(format_args!("there is no command {:?}", path.join(" ")));
    2
}

fn print_completion(
    program: &str,
    mut args: impl Iterator<Item = OsString>,
    streams: &mut StdStreams<'_>,
) -> u8 {
    let shell = args.next().map_or_default(|shell| shell.to_string_lossy().into_owned());
    if shell.starts_with('-') {
        return print_help(std::iter::once("completion".into()), streams);
    }
    match help::completion(program, &shell) {
        Ok(script) => {
            _ = streams.out.write_all(&script).and_then(|()| streams.out.flush());
            0
        }
        Err(error) => {
            streams.print_error(format_args!("completion: {error}"));
            2
        }
    }
}

fn write_man_pages(mut args: impl Iterator<Item = OsString>, streams: &mut StdStreams<'_>) -> u8 {
    let Some(directory) = args.next().filter(|arg| !arg.to_string_lossy().starts_with('-')) else {
        return print_help(std::iter::once("man".into()), streams);
    };
    match help::write_man_pages(Path::new(&directory)) {
        Ok(()) => 0,
        Err(error) => {
            streams.print_error(format_args!("man: {}: {error}", directory.display()));
            1
        }
    }
}

/// Adds the definitions of the commands in this package to `root`.
fn with_server_commands(root: Command) -> Command {
    let servers = [flags::command(), proxy::ProxyArgs::command(), gateway::GatewayArgs::command()];
    Information::augment_subcommands(Tool::augment_subcommands(root.subcommands(servers)))
}

/// Returns four lines in etcd's format. Tools read the first one.
fn version() -> String {
    let commit = option_env!("CALLBOARD_GIT_SHA").unwrap_or("Not provided");
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {commit}\nCallboard Version: {}\nOS/Arch: {}/{arch}\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the program. Returns the exit status, standard output and standard error.
    pub(super) fn run_with(args: &[&str]) -> (u8, String, String) {
        run_as("callboard", args)
    }

    /// Runs the program under the name `program`.
    fn run_as(program: &str, args: &[&str]) -> (u8, String, String) {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let streams = StdStreams { out: &mut out, err: &mut err };
        let args = std::iter::once(&program).chain(args).map(OsString::from);
        let code = run(args, [], streams);
        (code, String::from_utf8(out).unwrap(), String::from_utf8(err).unwrap())
    }

    #[test]
    fn the_version_has_the_same_format_as_etcd() {
        for args in
            [&["version"][..], &["--version"], &["serve", "--version"], &["serve", "-version"]]
        {
            let (code, out, err) = run_with(args);
            assert_eq!((code, err.as_str()), (0, ""), "{args:?}");
            assert_eq!(out.lines().count(), 4);
            assert_eq!(out.lines().next(), Some("etcd Version: 3.6.0"));
        }
    }

    #[test]
    fn the_name_etcd_runs_a_member() {
        for (args, status, text) in [
            (&["--version"][..], 0, "etcd Version: 3.6.0"),
            (&["--help"], 0, "--initial-cluster"),
            (&["--no-such-flag"], 2, "no-such-flag"),
            (&["gateway", "start", "--help"], 0, "--endpoints"),
            (&["grpc-proxy", "start"], 2, "gateway also forwards gRPC"),
        ] {
            let (code, out, err) = run_as("/usr/local/bin/etcd", args);
            assert_eq!(code, status, "{args:?}: {err}");
            assert!([out, err].concat().contains(text), "{args:?}");
        }
    }

    #[test]
    fn help_names_every_setting() {
        for args in [&["help", "serve"][..], &["serve", "--help"]] {
            let (code, out, _) = run_with(args);
            assert_eq!(code, 0);
            for setting in crate::config::settings::SETTINGS {
                let is_listed = out.contains(&format!("--{} ", setting.name));
                let is_obsolete = setting.kind == crate::config::settings::Kind::Obsolete;
                assert_eq!(is_listed, !is_obsolete, "{}", setting.name);
            }
        }
        assert!(run_with(&["help", "--all"]).1.contains("check-data-dir"));
    }

    #[test]
    fn the_help_of_serve_leads_with_the_common_options() {
        let help = run_with(&["serve", "--help"]).1;
        let flags = help.lines().filter_map(|line| line.strip_prefix("      --"));
        let names: Vec<&str> = flags.filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(names[..help::COMMON_OPTIONS.len()], help::COMMON_OPTIONS);
    }

    #[test]
    fn the_short_help_of_serve_has_only_the_common_options() {
        let (code, help, _) = run_with(&["serve", "-h"]);
        assert_eq!(code, 0);
        let flags = help.lines().filter_map(|line| line.strip_prefix("      --"));
        let names: Vec<&str> = flags.filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(
            names,
            [&help::COMMON_OPTIONS[..], &["check-config", "help", "version"]].concat()
        );
    }

    #[test]
    fn the_help_command_prints_the_full_help() {
        for (command, text) in [("render", "keys("), ("get", "--min-mod-rev")] {
            assert!(run_with(&["help", command]).1.contains(text), "{command}");
        }
    }

    #[test]
    fn invalid_commands_are_reported_on_one_line() {
        for args in [
            &[][..],
            &["srve"],
            &["--name", "x"],
            &["check-data-dir"],
            &["check-data-dir", "a", "b"],
        ] {
            let (code, out, err) = run_with(args);
            assert_eq!((code, out.as_str()), (2, ""), "{args:?}");
            assert_eq!(err.lines().count(), 1, "{err}");
        }
    }
}
