//! A shell on a host, behind one connection of the user's `ssh`.
//!
//! Commands, and the secrets in them, travel only on its standard input, and one at a time. This
//! needs nothing of Callboard on the host.

use std::{
    io::{BufRead as _, BufReader, Read, Write as _},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use bytes::Bytes;
use callboard_client::error::CommandError;
use crossbeam_channel::{Receiver, Sender, after, select, unbounded};

/// Precedes the exit status of each command, on a separate line.
const END: &str = "callboard-setup-exit ";
/// How long `ssh` may take to print its configuration, or to exit.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Options that make `ssh` notice a lost host, each with the line of `ssh -G` that shows it unset.
const DEFAULTS: [(&str, &str); 2] = [
    ("ConnectTimeout=10", "connecttimeout none"),
    ("ServerAliveInterval=10", "serveraliveinterval 0"),
];

/// The result of a command, with both of its outputs.
pub(super) struct Output {
    pub is_success: bool,
    pub text: String,
}

/// A running `ssh`. After an error, it must not be used again.
pub(super) struct Shell {
    destination: String,
    child: Child,
    input: Option<Sender<Bytes>>,
    lines: Receiver<String>,
    /// The messages of `ssh` itself, and of the login.
    errors: Receiver<String>,
}

impl Shell {
    /// Starts to log in. The first command waits for that.
    pub fn open(destination: &str) -> Result<Shell, CommandError> {
        let settings = remaining(&Shell::spawn(&["-G"], destination, &[])?.lines);
        let unset = DEFAULTS.iter().filter(|(_, line)| settings.iter().any(|it| it == line));
        let flags: Vec<_> = unset.flat_map(|(option, _)| ["-o", option]).chain(["-T"]).collect();
        // The user's login shell may not be a POSIX shell.
        Shell::spawn(&flags, destination, &["sh"])
    }

    fn spawn(flags: &[&str], destination: &str, command: &[&str]) -> Result<Shell, CommandError> {
        let mut ssh = Command::new("ssh");
        ssh.args(flags).args(["--", destination]).args(command);
        ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = ssh.spawn().map_err(|error| CommandError::io("cannot run ssh", &error))?;
        let (mut stdin, (input, queue)) = (child.stdin.take().expect("it is piped"), unbounded());
        // If this fails, the connection has ended, which the reader notices.
        thread::spawn(move || queue.iter().try_for_each(|bytes: Bytes| stdin.write_all(&bytes)));
        Ok(Shell {
            destination: destination.to_owned(),
            input: Some(input),
            lines: read_lines(child.stdout.take().expect("it is piped")),
            errors: read_lines(child.stderr.take().expect("it is piped")),
            child,
        })
    }

    pub fn is_open(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Runs a command that has no input. Fails if the connection ends, or `limit` passes.
    pub fn run(&mut self, script: &str, limit: Duration) -> Result<Output, CommandError> {
        self.converse(&format!("{{ {script}\n}} < /dev/null"), limit, |_| Ok(None))
    }

    /// Runs a command that reads the shell's input. `reply` returns the input for a line of output.
    /// The command must read all of it, because the shell would run the rest.
    pub fn converse(
        &mut self,
        script: &str,
        limit: Duration,
        mut reply: impl FnMut(&str) -> Result<Option<Bytes>, CommandError>,
    ) -> Result<Output, CommandError> {
        self.send(format!("{{ {script}\n}} 2>&1; printf '\\n{END}%s\\n' $?\n").into());
        let (deadline, mut lines) = (after(limit), Vec::new());
        loop {
            let line = match next(&self.lines, &deadline) {
                Some(Ok(line)) => line,
                Some(Err(_)) => return Err(self.failure("the connection has ended")),
                None => {
                    _ = self.child.kill();
                    let error = self.failure(&format!("no response within {}s", limit.as_secs()));
                    return Err(error.with_hint("--wait raises the time limit"));
                }
            };
            if let Some(status) = line.strip_prefix(END) {
                return Ok(Output {
                    is_success: status == "0",
                    text: lines.join("\n").trim().to_owned(),
                });
            }
            if let Some(input) = reply(&line)? {
                self.send(input);
            }
            lines.push(line);
        }
    }

    fn send(&self, bytes: Bytes) {
        _ = self.input.as_ref().map(|input| input.send(bytes));
    }

    /// Returns an error with what `ssh` has printed until its exit.
    fn failure(&self, reason: &str) -> CommandError {
        let error = CommandError::failure(format!("ssh {}: {reason}", self.destination));
        remaining(&self.errors)
            .into_iter()
            .filter(|line| !line.is_empty())
            .fold(error, CommandError::with_hint)
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The end of its input lets the shell remove its temporary files.
        self.input = None;
        remaining(&self.lines);
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// Returns the next line, an error at the end of the output, or `None` once `deadline` has fired.
fn next<T>(
    lines: &Receiver<String>,
    deadline: &Receiver<T>,
) -> Option<Result<String, crossbeam_channel::RecvError>> {
    select! {
        recv(lines) -> line => Some(line),
        recv(deadline) -> _ => None,
    }
}

/// Returns the lines of an output that is about to end.
fn remaining(lines: &Receiver<String>) -> Vec<String> {
    let deadline = after(LOCAL_TIMEOUT);
    std::iter::from_fn(|| next(lines, &deadline)?.ok()).collect()
}

fn read_lines(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = unbounded();
    let mut lines = BufReader::new(pipe).split(b'\n').map_while(Result::ok);
    thread::spawn(move || {
        lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).trim_end().to_owned()))
    });
    receiver
}
