//! A command that keeps running while a test reads its output and sends it signals.

use std::{
    io::{BufRead as _, BufReader, Read, Write as _},
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc::{self, Receiver, Sender},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    harness::{BINARY, Server, command, eventually, prepared},
    support::{clock::poll, programs::skip},
};

/// How long a test waits for a line before it fails.
const WAIT: Duration = Duration::from_secs(30);

/// A running command. Dropping it terminates the command, which stops its programs.
pub struct Running {
    child: Child,
    /// The lines of standard output and standard error.
    lines: Receiver<String>,
}

impl Running {
    /// Starts a client command. It does not inherit ignored signals, in case the tests run under
    /// `nohup` or in the background.
    pub fn start(server: &Server, args: &[&str]) -> Running {
        Running::spawn(prepared("env", server, &["--default-signal", BINARY]).args(args))
    }

    /// Starts any command.
    pub fn spawn(command: &mut Command) -> Running {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (sender, lines) = mpsc::channel();
        forward_lines(child.stdout.take().unwrap(), sender.clone());
        forward_lines(child.stderr.take().unwrap(), sender);
        Running { child, lines }
    }

    /// Skips output up to a line that contains `text`, and returns that line.
    #[track_caller]
    pub fn wait_for(&self, text: &str) -> String {
        let mut skipped = Vec::new();
        while let Ok(line) = self.lines.recv_timeout(WAIT) {
            if line.contains(text) {
                return line;
            }
            skipped.push(line);
        }
        panic!("no line contains {text:?}: {skipped:#?}")
    }

    /// Writes to standard input.
    pub fn type_text(&mut self, text: &str) {
        self.child.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Sends a signal to the command, but not to its programs.
    pub fn send(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        eventually(|| self.child.try_wait().unwrap().ok_or("still running"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            self.send(Signal::TERM);
            poll(WAIT, || self.child.try_wait().unwrap());
            _ = self.child.kill();
            _ = self.child.wait();
        }
    }
}

fn forward_lines(output: impl Read + Send + 'static, lines: Sender<String>) {
    thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            _ = lines.send(line.trim_end().to_owned());
        }
    });
}

/// Returns a command that runs the shell script `script` through `wrapper`, such as `nohup sh -c`.
/// The script finds the binary under test in `$BIN`.
pub fn wrapped(server: &Server, wrapper: &[&str], script: &str) -> Command {
    let client = command(server, &[]);
    let variables = client.get_envs().filter_map(|(name, value)| Some((name, value?)));
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(script).current_dir(server.folder());
    command.env_clear().envs(variables).env("BIN", client.get_program());
    command
}

/// Whether this system lets the tests create namespaces. In CI, it must.
pub fn has_namespaces() -> bool {
    let output = Command::new("unshare").args(["-Urpfm", "true"]).output();
    output.is_ok_and(|output| output.status.success())
        || skip("cannot create namespaces with unshare").unwrap_or(false)
}
