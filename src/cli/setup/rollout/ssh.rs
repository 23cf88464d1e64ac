//! Sends requests to the hosts through the user's `ssh`. Secrets travel only on its standard input.

use std::{
    io::Write as _,
    process::{Command, Stdio},
    thread,
};

use callboard_client::{error::CommandError, input::password, settings::Program};
use serde::de::DeserializeOwned;

use crate::cli::setup::protocol::Request;

/// The exit status with which `ssh` reports its own errors.
const SSH_FAILED: i32 = 255;

/// Runs `setup agent` as root on a host.
pub(super) struct Ssh {
    sudo_password: Option<String>,
}

impl Ssh {
    pub fn new(asks_sudo_password: bool) -> Result<Ssh, CommandError> {
        let ask = || password::ask(Program::Callboard, "Password for sudo on the hosts: ");
        Ok(Ssh { sudo_password: asks_sudo_password.then(ask).transpose()? })
    }

    pub fn send<T: DeserializeOwned>(
        &self,
        destination: &str,
        request: &Request,
    ) -> Result<T, CommandError> {
        let request = serde_json::to_string(request).expect("a request is plain data");
        let (sudo, input) = match &self.sudo_password {
            Some(password) => ("sudo -S", format!("{password}\n{request}\n")),
            None => ("sudo -n", format!("{request}\n")),
        };
        // The user's login shell may not be a POSIX shell, and root may have no `sudo`.
        let script = format!(
            "sh -c 'test $(id -u) = 0 || set -- {sudo}; exec \"$@\" callboard setup agent'"
        );
        let not_run = |error| CommandError::io("cannot run ssh", &error);
        let mut child = Command::new("ssh")
            .args([
                "-o",
                "ConnectTimeout=10",
                "-o",
                "ServerAliveInterval=10",
                "-T",
                "--",
                destination,
                &script,
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(not_run)?;
        let mut stdin = child.stdin.take().expect("it is piped");
        // If this fails, the exit status says why.
        thread::spawn(move || stdin.write_all(input.as_bytes()));
        let output = child.wait_with_output().map_err(not_run)?;

        let stdout = String::from_utf8_lossy(&output.stdout);
        let mut responses =
            stdout.lines().filter_map(|it| serde_json::from_str::<Result<T, String>>(it).ok());
        if let Some(response) = responses.next_back() {
            return response.map_err(CommandError::failure);
        }
        let stderr = String::from_utf8_lossy(&output.stderr).replace('\r', "");
        let hint = match output.status.code() {
            Some(SSH_FAILED) => format!("check that `ssh {destination}` works; a member's `ssh` in cluster.toml sets another destination"),
            Some(1) if stderr.contains("sudo") && !stderr.contains("not found") => {
                "allow this user to run callboard with sudo; --ask-sudo-password prompts for a password".to_owned()
            }
            _ => "the host needs sudo, and Callboard 0.7.0 or later".to_owned(),
        };
        let reason = if stderr.trim().is_empty() { output.status.to_string() } else { stderr };
        Err(CommandError::failure(reason.trim()).with_hint(hint))
    }
}
