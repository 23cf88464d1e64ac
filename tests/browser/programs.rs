//! Runs outside programs other than Chromium, all of which `tests/browser/install` installs.

use std::{
    env,
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
};

use rustix::process::{Pid, Signal, kill_process_group};

/// Returns the first of these programs that is installed. If there is none, the test fails when
/// `CI` is set, and is otherwise reported as skipped.
pub fn require(names: &[&str]) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories: Vec<PathBuf> = env::split_paths(&path).chain(["/usr/sbin".into()]).collect();
    let mut candidates =
        names.iter().flat_map(|name| directories.iter().map(move |directory| directory.join(name)));
    let found = candidates.find(|binary| binary.is_file());
    if found.is_none() {
        let reason = format!("{} is not installed; run tests/browser/install", names[0]);
        assert!(env::var_os("CI").is_none(), "{reason}");
        let line = format!("SKIPPED {}: {reason}\n", thread::current().name().unwrap_or("a test"));
        // The test harness captures `eprintln!`, but not direct writes to stderr.
        _ = io::stderr().write_all(line.as_bytes());
    }
    found
}

/// A background process, which is killed on drop together with its children.
#[derive(Debug)]
pub struct Background(Child);

impl Background {
    /// Starts a command in a new process group.
    pub fn spawn(command: &mut Command) -> Background {
        Background(command.stdin(Stdio::null()).process_group(0).spawn().expect("it starts"))
    }

    /// Fails the test if the process has exited.
    pub fn assert_running(&mut self) {
        assert_eq!(self.0.try_wait().unwrap(), None, "the process has exited");
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        _ = self.0.wait();
    }
}
