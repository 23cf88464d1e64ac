//! Starts user-specified programs under the supervisor, and converts their results to errors.

use std::{
    ffi::{OsStr, OsString},
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    process::{Command, ExitStatus, Stdio},
    thread,
    time::Duration,
};

use bytes::Bytes;
use callboard_common::quoting::go_quoted;
use rustix::process::Signal;
use tokio::time::timeout;

use super::supervisor::{self, Program, STOP_TIMEOUT};
use crate::error::CommandError;

/// The maximum size of an environment variable on Linux, including its name.
const VARIABLE_BYTES_MAX: usize = 128 * 1024 - 1;

/// What a program reads from standard input.
pub enum Input {
    Nothing,
    /// The command's own standard input.
    Inherited,
    Bytes(Bytes),
}

/// Why a program failed, in Go's wording.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    #[error("{0}")]
    NotStarted(String),
    /// The program exited with a nonzero status.
    #[error("exit status {0}")]
    Exited(u8),
    /// The program was terminated by SIGINT.
    #[error("signal: interrupt")]
    Interrupted,
    /// The program was terminated by another signal.
    #[error("signal: {0}")]
    Killed(String),
    /// The program was stopped because it exceeded this time limit.
    #[error("timed out after {0:?}")]
    TimedOut(Duration),
}

impl ProgramError {
    /// Returns the exit status of `etcdctl lock` for this error.
    pub fn exit_code(&self) -> u8 {
        match self {
            ProgramError::NotStarted(_) => 1,
            ProgramError::Exited(status) => *status,
            ProgramError::Interrupted | ProgramError::Killed(_) | ProgramError::TimedOut(_) => 255,
        }
    }
}

/// Starts a program with the given arguments and environment variables. Variables without a value
/// are unset. The program inherits the command's output.
pub fn start(
    command: &[OsString],
    variables: &[(&str, Option<&OsStr>)],
    input: Input,
) -> Result<Program, ProgramError> {
    let (name, arguments) = command.split_first().expect("a command has a name");
    let mut process = Command::new(name);
    process.args(arguments).stdin(match input {
        Input::Nothing => Stdio::null(),
        Input::Inherited => Stdio::inherit(),
        Input::Bytes(_) => Stdio::piped(),
    });
    for (name, value) in variables {
        match value {
            Some(value) => process.env(name, value),
            None => process.env_remove(name),
        };
    }
    let mut program = Program::start(&mut process).map_err(|error| not_started(name, &error))?;
    if let (Input::Bytes(bytes), Some(mut stdin)) = (input, program.stdin.take()) {
        // A program may exit without reading its input.
        thread::spawn(move || stdin.write_all(&bytes));
    }
    Ok(program)
}

/// Runs a program to completion; see [`start`]. If it is killed, its descendants are stopped too.
pub async fn run(
    command: &[OsString],
    variables: &[(&str, Option<&OsStr>)],
    input: Input,
) -> Result<(), ProgramError> {
    finish(&start(command, variables, input)?).await
}

/// Runs a shell command without input, and with `errors` as its standard error. After `limit`, it is
/// stopped with all its descendants.
pub async fn run_shell(
    command: &str,
    limit: Option<Duration>,
    errors: Stdio,
) -> Result<(), ProgramError> {
    let program = Program::start(
        Command::new("sh").args(["-c", command]).stdin(Stdio::null()).stderr(errors),
    );
    let program = program.map_err(|error| not_started("sh".as_ref(), &error))?;
    if let Some(limit) = limit
        && timeout(limit, program.wait()).await.is_err()
    {
        supervisor::stop_all(STOP_TIMEOUT).await;
        return Err(ProgramError::TimedOut(limit));
    }
    finish(&program).await
}

async fn finish(program: &Program) -> Result<(), ProgramError> {
    let status = program.wait().await;
    if status.signal().is_some() {
        supervisor::stop_all(STOP_TIMEOUT).await;
    }
    to_result(status)
}

/// Returns a result that makes the command exit with a program's status. As in a shell, the status
/// for a signal is 128 plus its number.
pub fn exit_with(status: ExitStatus) -> Result<(), CommandError> {
    if status.success() {
        return Ok(());
    }
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    Err(CommandError { program_status: code.map(|code| code as u8), ..CommandError::failure("") })
}

/// Returns the error for a program that cannot be started, with the exit status a shell would use.
pub fn start_failed(name: &OsStr, error: &io::Error) -> CommandError {
    let name = name.display();
    let (status, message) = match error.kind() {
        io::ErrorKind::NotFound => (127, format!("{name}: command not found")),
        io::ErrorKind::ArgumentListTooLong => {
            (126, format!("cannot start {name}: the arguments and environment are too large"))
        }
        _ => (126, format!("cannot start {name}: {error}")),
    };
    CommandError { program_status: Some(status), ..CommandError::failure(message) }
}

/// Whether the system can pass a variable with this value to a program.
pub fn is_valid_variable(name: &str, value: &[u8]) -> bool {
    name.len() + 1 + value.len() <= VARIABLE_BYTES_MAX && !value.contains(&0)
}

/// Returns the variable name for a key relative to the folder: `db/host-name` becomes
/// `DB_HOST_NAME`. Returns `None` if shells would reject the name.
pub fn variable_name(key: &[u8]) -> Option<String> {
    let name = str::from_utf8(key).ok()?;
    if !name.is_ascii() || name.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let to_letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    let name: String = name.chars().map(to_letter).collect();
    name.contains(|c| c != '_').then_some(name)
}

/// Formats a command as Go prints a list of strings with `%q`.
pub fn quoted_command(command: &[OsString]) -> String {
    let words = command.iter().map(|word| go_quoted(word.as_encoded_bytes()));
    format!("[{}]", words.collect::<Vec<_>>().join(" "))
}

fn not_started(name: &OsStr, error: &io::Error) -> ProgramError {
    let quoted = go_quoted(name.as_encoded_bytes());
    let name = name.to_string_lossy();
    ProgramError::NotStarted(if error.kind() == io::ErrorKind::NotFound && !name.contains('/') {
        format!("exec: {quoted}: executable file not found in $PATH")
    } else {
        // Rust writes "Permission denied (os error 13)", Go "permission denied".
        let cause = error.to_string();
        let cause = cause.split(" (os error").next().unwrap_or_default();
        let (first, rest) = cause.split_at(cause.len().min(1));
        format!("fork/exec {name}: {}{rest}", first.to_lowercase())
    })
}

/// Converts a program's exit status to a result.
pub fn to_result(status: ExitStatus) -> Result<(), ProgramError> {
    let name = signal_name(status.signal().unwrap_or_default());
    Err(match status.code() {
        Some(0) => return Ok(()),
        Some(code) => ProgramError::Exited(code as u8),
        None if status.signal() == Some(Signal::INT.as_raw()) => ProgramError::Interrupted,
        None if status.core_dumped() => ProgramError::Killed(format!("{name} (core dumped)")),
        None => ProgramError::Killed(name),
    })
}

/// Returns Go's name for a signal.
fn signal_name(signal: i32) -> String {
    let name = match signal {
        1 => "hangup",
        3 => "quit",
        4 => "illegal instruction",
        6 => "aborted",
        7 => "bus error",
        8 => "floating point exception",
        9 => "killed",
        11 => "segmentation fault",
        13 => "broken pipe",
        14 => "alarm clock",
        15 => "terminated",
        _ => return format!("signal {signal}"),
    };
    name.to_owned()
}
