//! Runs outside programs other than Chromium in the background.

use std::{
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process_group};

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
