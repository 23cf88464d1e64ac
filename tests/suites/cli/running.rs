//! Starts commands that keep running while a test reads their output and sends them signals.

use std::process::{Command, Stdio};

use test_support::{process::Process, server::Server};

use crate::harness::{BINARY, command, prepared};

/// Starts a client command. It does not inherit ignored signals, in case the tests run under
/// `nohup` or in the background.
pub fn start(server: &Server, args: &[&str]) -> Process {
    spawn(prepared("env", server, &["--default-signal", BINARY]).args(args))
}

/// Starts any command, with pipes for all three streams. Dropping it terminates the command, which
/// stops its programs.
pub fn spawn(command: &mut Command) -> Process {
    Process::spawn_piped(command.stdin(Stdio::piped()).stderr(Stdio::piped())).terminate_on_drop()
}

/// Returns a command that runs the shell script `script` through `wrapper`, such as `nohup sh -c`.
/// The script finds the binary under test in `$BIN`.
pub fn wrapped(server: &Server, wrapper: &[&str], script: &str) -> Command {
    let client = command(server, &[]);
    let variables = client.get_envs().filter_map(|(name, value)| Some((name, value?)));
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(script).current_dir(server.dir());
    command.env_clear().envs(variables).env("BIN", client.get_program());
    command
}
