//! Runs user-specified programs, for example once per watch event.

use std::{
    ffi::{OsStr, OsString},
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    process::{Command, ExitStatus, Stdio},
    thread,
};

use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinHandle;

use crate::output::go_quoted;

/// The maximum size of an environment variable on Linux, including its name.
const VARIABLE_BYTES_MAX: usize = 128 * 1024 - 1;

/// What a program reads from standard input.
pub enum Input {
    /// Nothing.
    Nothing,
    /// The command's own standard input.
    Inherited,
    /// These bytes.
    Bytes(Bytes),
}

/// Why a program failed, in Go's wording.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    /// The program was not started.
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
}

impl ProgramError {
    /// Returns the exit status of `etcdctl lock` for this error.
    pub fn exit_code(&self) -> u8 {
        match self {
            ProgramError::NotStarted(_) => 1,
            ProgramError::Exited(status) => *status,
            ProgramError::Interrupted | ProgramError::Killed(_) => 255,
        }
    }
}

/// A program that is running.
pub struct RunningProgram {
    pid: Pid,
    end: JoinHandle<io::Result<ExitStatus>>,
}

impl RunningProgram {
    /// Starts a program with the given arguments and environment variables. Variables without a
    /// value are unset. The program inherits the command's output.
    pub fn start(
        command: &[OsString],
        variables: &[(&str, Option<&OsStr>)],
        input: Input,
    ) -> Result<RunningProgram, ProgramError> {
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
        let mut child = process.spawn().map_err(|error| not_started(name, &error))?;
        if let (Input::Bytes(bytes), Some(mut stdin)) = (input, child.stdin.take()) {
            // A program may exit without reading its input.
            thread::spawn(move || stdin.write_all(&bytes));
        }
        let pid = Pid::from_child(&child);
        Ok(RunningProgram { pid, end: tokio::task::spawn_blocking(move || child.wait()) })
    }

    /// Waits for the program to exit. Cancel safe.
    pub async fn wait(&mut self) -> Result<(), ProgramError> {
        let status = (&mut self.end).await.map_err(io::Error::other).and_then(|status| status);
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(failed(status)),
            Err(error) => Err(ProgramError::NotStarted(error.to_string())),
        }
    }

    /// Asks the program to terminate.
    pub fn terminate(&self) {
        if !self.end.is_finished() {
            _ = kill_process(self.pid, Signal::TERM);
        }
    }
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

fn failed(status: ExitStatus) -> ProgramError {
    if let Some(code) = status.code() {
        return ProgramError::Exited(code as u8);
    }
    if status.signal() == Some(rustix::process::Signal::INT.as_raw()) {
        return ProgramError::Interrupted;
    }
    let name = signal_name(status.signal().unwrap_or_default());
    ProgramError::Killed(if status.core_dumped() { format!("{name} (core dumped)") } else { name })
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

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(command: &[&str]) -> Result<(), ProgramError> {
        let command: Vec<OsString> = command.iter().map(OsString::from).collect();
        RunningProgram::start(&command, &[], Input::Nothing)?.wait().await
    }

    #[tokio::test]
    async fn failures_are_described_in_the_words_of_go() {
        assert_eq!(run(&["true"]).await, Ok(()));
        for (command, message, exit_code) in [
            (&["sh", "-c", "exit 7"][..], "exit status 7", 7),
            (&["sh", "-c", "kill -9 $$"], "signal: killed", 255),
            (&["no\"program"], r#"exec: "no\"program": executable file not found in $PATH"#, 1),
            (&["/no/program", "x"], "fork/exec /no/program: no such file or directory", 1),
            (&["/"], "fork/exec /: permission denied", 1),
        ] {
            let error = run(command).await.unwrap_err();
            assert_eq!((error.to_string().as_str(), error.exit_code()), (message, exit_code));
        }
    }

    #[tokio::test]
    async fn a_program_need_not_read_its_input() {
        let input = Input::Bytes(vec![b'x'; 1 << 20].into());
        let mut program = RunningProgram::start(&["true".into()], &[], input).unwrap();
        assert_eq!(program.wait().await, Ok(()));
    }
}
