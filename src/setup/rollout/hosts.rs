//! Runs `setup agent` and other commands as root on the hosts, with one connection to each.
//!
//! `sudo` would take whatever follows a wrong password for further passwords. So the password is
//! tried alone, and a request is sent only after the agent has announced itself.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use callboard_client::{error::CommandError, input::password, settings::Program};
use callboard_common::quoting::shell_quoted;
use serde::de::DeserializeOwned;

use super::{
    decision::check_cluster_version,
    ssh::{Output, Shell},
};
use crate::{
    setup::{
        console::explained,
        files::quoted,
        protocol::{Action, AgentError, GREETING, Request, decode_response, reported_release},
        recovery_protocol::RecoveryStep,
    },
    types::Version,
};

const AGENT: &str = "callboard setup agent";
/// The lowest time limit of a step, whatever `--wait` says.
const STEP_TIMEOUT_MIN: Duration = Duration::from_secs(30);
/// The lowest time limit of a step that reads all data.
const DATA_TIMEOUT_MIN: Duration = Duration::from_hours(1);
/// The `TimeoutStopSec` of the packaged unit.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// The slowest link for which an upload has enough time.
const UPLOAD_BYTES_PER_SECOND: u64 = 100_000;
/// The line with which a command on the host shows that it has started, or waits for input.
const READY: &str = "callboard-setup-ready";

/// Why a step on a host has failed.
#[derive(Debug)]
pub(super) enum HostError {
    /// `ssh` or `sudo` has failed, or the host has no usable agent. That says nothing about the
    /// member, and the step's outcome is unknown.
    Unreachable(CommandError),
    /// The host has reported the failure.
    Rejected(CommandError),
}

impl From<HostError> for CommandError {
    fn from(error: HostError) -> CommandError {
        let (HostError::Unreachable(error) | HostError::Rejected(error)) = error;
        error
    }
}

impl From<AgentError> for HostError {
    fn from(error: AgentError) -> HostError {
        HostError::Rejected(CommandError::failure(error.message))
    }
}

/// How a command becomes root.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sudo {
    Needless,
    WithoutPassword,
    WithPassword,
}

/// The connection to a host.
struct Session {
    shell: Shell,
    is_root: bool,
    /// Each program that has announced itself, with its way to root. `sudoers` can treat the
    /// programs differently.
    programs: BTreeMap<&'static str, Sudo>,
    /// The unpacked binary that serves as the agent, instead of the installed one.
    unpacked: Option<String>,
}

/// One command's connections. All methods take the destination for `ssh`.
pub struct Hosts {
    sudo_password: Option<String>,
    step_timeout: Duration,
    /// An error is that of a failed login, which is not repeated. A lost connection is.
    sessions: BTreeMap<String, Result<Session, String>>,
    /// The error from the host that has rejected the password. No other host then gets the
    /// password.
    password_error: Option<String>,
}

impl Hosts {
    pub fn new(asks_sudo_password: bool, wait: Duration) -> Result<Hosts, CommandError> {
        let ask = || password::ask(Program::Callboard, "Password for sudo on the hosts: ");
        Ok(Hosts {
            sudo_password: asks_sudo_password.then(ask).transpose()?,
            step_timeout: wait.max(STEP_TIMEOUT_MIN),
            sessions: BTreeMap::new(),
            password_error: None,
        })
    }

    /// Fails if a host has rejected the password for `sudo`.
    pub fn check_password(&self) -> Result<(), CommandError> {
        self.password_error.as_ref().map_or(Ok(()), |error| Err(CommandError::failure(error)))
    }

    /// Sends a request to a new process of the agent.
    pub(super) fn send<T: DeserializeOwned>(
        &mut self,
        host: &str,
        request: &Request,
    ) -> Result<T, HostError> {
        Ok(self.exchange(host, request)??)
    }

    /// Like [`Self::send`], but keeps the agent's error apart.
    pub(super) fn exchange<T: DeserializeOwned>(
        &mut self,
        host: &str,
        request: &Request,
    ) -> Result<Result<T, AgentError>, HostError> {
        let (sudo, agent) = match self.session(host)?.unpacked.clone() {
            Some(binary) => {
                let script = shell_quoted(&unpacked_command(&binary, "setup agent"));
                (self.start_shell(host)?, format!("sh -c {script}"))
            }
            None => (self.start_agent(host)?, AGENT.to_owned()),
        };
        let limit = match request {
            Request::AwaitReady { seconds } => STEP_TIMEOUT_MIN + Duration::from_secs(*seconds),
            Request::Install { action: Action::Start, .. } => self.step_timeout + STOP_TIMEOUT,
            Request::Recover { step: RecoveryStep::SetAside, .. } => {
                self.step_timeout + STOP_TIMEOUT
            }
            Request::Recover { .. } => self.step_timeout.max(DATA_TIMEOUT_MIN),
            Request::Install { .. } | Request::Plan { .. } => self.step_timeout,
        };
        let request = serde_json::to_string(request).expect("a request is plain data");
        let script = self.pipeline(sudo, &agent, &request);
        let text = self.use_shell(host, |shell| shell.run(&script, limit))?.text;
        decode_response(&text)
            .ok_or_else(|| unreachable(format!("{AGENT} has not responded: {text}")))
    }

    /// Fails unless an unpacked binary runs, and is of a supported release that can follow the
    /// `cluster_version`.
    pub(super) fn check_binary(
        &mut self,
        host: &str,
        binary: &str,
        cluster_version: Option<Version>,
    ) -> Result<(), HostError> {
        let script =
            format!("({}) || echo \"exit status $?\"", unpacked_command(binary, "version"));
        let text = self.run_as_root(host, &script, Duration::ZERO)?;
        let message = match reported_release(&text) {
            Some(release) if is_unsupported(release) => {
                format!("the package has Callboard {release}")
            }
            Some(release) => {
                return check_cluster_version(release, cluster_version)
                    .map_err(HostError::Rejected);
            }
            None => format!("the package's binary does not run on this host: {text}"),
        };
        Err(HostError::Rejected(CommandError::failure(message).with_hint(format!(
            "use a package of Callboard {} or later for the host's system, and install the \
             libraries that it needs",
            Version::OLDEST_PEER
        ))))
    }

    /// Fails if the installed binary is of an unsupported release. One that does not run passes.
    pub(super) fn check_installed_release(&mut self, host: &str) -> Result<(), HostError> {
        // `sudoers` may allow only the agent, so this runs as the user who logs in.
        let text = self.run(host, "callboard version")?.text;
        let Some(release) = reported_release(&text).filter(|it| is_unsupported(it)) else {
            return Ok(());
        };
        let oldest = Version::OLDEST_PEER;
        let message = format!("the host has Callboard {release}, and needs {oldest} or later");
        Err(HostError::Unreachable(CommandError::failure(message).with_hint(format!(
            "first upgrade it with release {oldest} on this machine: callboard setup apply \
             --package FILE"
        ))))
    }

    /// Sends further requests to an unpacked binary, or else to the installed one. That lasts as
    /// long as the connection, like the unpacked files.
    pub(super) fn select_agent(
        &mut self,
        host: &str,
        binary: Option<&str>,
    ) -> Result<(), HostError> {
        self.session(host)?.unpacked = binary.map(str::to_owned);
        Ok(())
    }

    /// Closes a host's connection, or forgets that the login has failed. The next step logs in again.
    pub(super) fn disconnect(&mut self, host: &str) {
        self.sessions.remove(host);
    }

    /// Records that a host has a new binary.
    pub fn forget_agent(&mut self, host: &str) {
        if let Some(Ok(session)) = self.sessions.get_mut(host) {
            session.programs.remove(AGENT);
        }
    }

    fn start_agent(&mut self, host: &str) -> Result<Sudo, HostError> {
        if !self.session(host)?.programs.contains_key(AGENT) {
            self.check_installed_release(host)?;
        }
        self.start(host, AGENT, "", GREETING)
    }

    fn start_shell(&mut self, host: &str) -> Result<Sudo, HostError> {
        self.start(host, "sh", &format!("-c 'echo {READY}'"), READY)
    }

    /// Runs a script as the user who logs in.
    pub(super) fn run(&mut self, host: &str, script: &str) -> Result<Output, HostError> {
        let limit = self.step_timeout;
        self.use_shell(host, |shell| shell.run(script, limit))
    }

    /// Runs a script as root, which may take `extra` time, and returns its output.
    pub(super) fn run_as_root(
        &mut self,
        host: &str,
        script: &str,
        extra: Duration,
    ) -> Result<String, HostError> {
        let sudo = self.start_shell(host)?;
        // With its output in a variable, the script is completed even if the connection is lost.
        let script = format!(
            "echo {READY}; text=$({{ {script}\n}} 2>&1 < /dev/null); status=$?; printf %s \
             \"$text\"; exit $status"
        );
        let script = self.pipeline(sudo, &format!("sh -c {}", shell_quoted(&script)), "");
        let limit = self.step_timeout + extra;
        let Output { is_success, text } =
            self.use_shell(host, |shell| shell.run(&script, limit))?;
        match text.split_once(READY) {
            Some((_, text)) if is_success => Ok(text.trim().to_owned()),
            Some((_, text)) => Err(HostError::Rejected(CommandError::failure(text.trim()))),
            None => Err(unreachable(text)),
        }
    }

    /// Reads a text file as root. Returns `None` if it does not exist.
    pub fn read(&mut self, host: &str, path: &Path) -> Result<Option<String>, CommandError> {
        let path = quoted(path);
        let script = format!("if [ -e {path} ]; then echo :; base64 {path}; fi");
        let text = self.run_as_root(host, &script, Duration::ZERO)?;
        let decode = |text: &str| {
            let invalid =
                |error: &dyn std::error::Error| CommandError::failure(format!("{path}: {error}"));
            let bytes = STANDARD.decode(text.replace('\n', "")).map_err(|error| invalid(&error))?;
            crate::config::decode_text(&bytes).map_err(|error| invalid(&error))
        };
        text.strip_prefix(':').map(decode).transpose()
    }

    /// Writes a file into a new directory, which lasts as long as the connection. Returns the
    /// directory.
    pub(super) fn upload(
        &mut self,
        host: &str,
        name: &str,
        contents: &Bytes,
    ) -> Result<PathBuf, HostError> {
        let create = r#": "${callboard_uploads:=$(mktemp -d "${TMPDIR:-/var/tmp}/callboard-XXXXXX")}"
            [ -n "$callboard_uploads" ] && trap 'rm -rf "$callboard_uploads"' EXIT &&
            trap 'exit 1' HUP PIPE TERM && mktemp -d "$callboard_uploads/XXXXXX""#;
        let Output { is_success, text } = self.run(host, create)?;
        if !is_success {
            return Err(HostError::Rejected(CommandError::failure(text)));
        }
        let (path, size) = (quoted(&Path::new(&text).join(name)), contents.len() as u64);
        // Even if the disk is full, the whole input is read.
        let store = format!("cat > {path} || {{ cat > /dev/null; false; }}");
        let script = format!("command -v head && echo {READY} && head -c {size} | {{ {store}; }}");
        let limit = self.step_timeout + Duration::from_secs(size / UPLOAD_BYTES_PER_SECOND);
        let reply = |line: &str| Ok((line == READY).then(|| contents.clone()));
        let output = self.use_shell(host, |shell| shell.converse(&script, limit, reply))?;
        let reason = output.text.rsplit(READY).next().unwrap_or_default().trim();
        let failed =
            || HostError::Rejected(CommandError::failure(format!("cannot write {path}: {reason}")));
        if output.is_success { Ok(text.into()) } else { Err(failed()) }
    }

    /// Finds out how a program becomes root, by running it until it prints its `greeting`.
    fn start(
        &mut self,
        host: &str,
        program: &'static str,
        args: &str,
        greeting: &str,
    ) -> Result<Sudo, HostError> {
        let session = self.session(host)?;
        if let Some(known) = session.programs.get(program) {
            return Ok(*known);
        }
        let mut sudo = if session.is_root { Sudo::Needless } else { Sudo::WithoutPassword };
        loop {
            let text = self.run(host, &self.pipeline(sudo, &format!("{program} {args}"), ""))?.text;
            if text.contains(greeting) {
                self.session(host)?.programs.insert(program, sudo);
                return Ok(sudo);
            }
            if sudo != Sudo::WithoutPassword || self.sudo_password.is_none() {
                let error = CommandError::failure(&text).with_hint(start_hint(program, &text));
                return Err(HostError::Unreachable(error));
            }
            self.try_password(host)?;
            sudo = Sudo::WithPassword;
        }
    }

    /// Gives `sudo` the password once. At a second prompt, `sudo` is killed, because the end of its
    /// input would count as another failed login.
    fn try_password(&mut self, host: &str) -> Result<(), HostError> {
        self.check_password().map_err(HostError::Unreachable)?;
        let script = format!(
            "{{ sh -c 'echo $$; exec sudo -k -S -v -p \"$0\"' '{READY}\n' && echo accepted; }} 2>&1 | {{
                read -r pid; prompts=; status=1
                while read -r line; do
                    case $line in
                    accepted) status=0 ;;
                    *{READY}) [ -z \"$prompts\" ] || kill -KILL \"$pid\"; prompts=1 ;;
                    esac
                    printf '%s\\n' \"$line\"
                done
                [ $status = 0 ]
            }}"
        );
        let line = Bytes::from(format!("{}\n", self.sudo_password.as_deref().unwrap_or_default()));
        let (limit, mut prompts) = (self.step_timeout, 0);
        let reply = |output: &str| {
            prompts += u32::from(output.ends_with(READY));
            match prompts {
                2.. => Err(CommandError::failure("the password is wrong")),
                _ => Ok(output.ends_with(READY).then(|| line.clone())),
            }
        };
        let error = match self.use_shell(host, |shell| shell.converse(&script, limit, reply)) {
            Ok(Output { is_success: true, .. }) => return Ok(()),
            Ok(Output { text, .. }) => text.replace(READY, "").trim().to_owned(),
            Err(error) if prompts < 2 => return Err(error),
            Err(error) => explained(error.into()),
        };
        if prompts > 0 {
            self.password_error = Some(format!(
                "sudo on {host}: {error}\nthe password was not tried on further hosts"
            ));
        }
        Err(unreachable(error))
    }

    /// Returns the script that runs a command as root, with a line of input. `printf` is built into
    /// the shell, so its arguments do not appear among the processes.
    fn pipeline(&self, sudo: Sudo, command: &str, input: &str) -> String {
        let password = self.sudo_password.as_deref().map(shell_quoted);
        let (password, sudo) = match (sudo, &password) {
            (Sudo::Needless, _) => ("", ""),
            (Sudo::WithPassword, Some(password)) => (password.as_str(), "sudo -S -p ''"),
            // A remembered login could expire during the command.
            (_, Some(_)) => ("", "sudo -k -n"),
            (_, None) => ("", "sudo -n"),
        };
        format!("printf '%s\\n' {password} {} | {sudo} {command}", shell_quoted(input))
    }

    fn use_shell(
        &mut self,
        host: &str,
        step: impl FnOnce(&mut Shell) -> Result<Output, CommandError>,
    ) -> Result<Output, HostError> {
        step(&mut self.session(host)?.shell).map_err(|error| {
            self.sessions.remove(host);
            HostError::Unreachable(error)
        })
    }

    fn session(&mut self, host: &str) -> Result<&mut Session, HostError> {
        // The connection may have been lost while other hosts were updated.
        if let Some(Ok(session)) = self.sessions.get_mut(host)
            && !session.shell.is_open()
        {
            self.sessions.remove(host);
        }
        let limit = self.step_timeout;
        let log_in = || {
            let mut shell = Shell::open(host)?;
            // Login scripts may have printed something before.
            let user = shell.run("echo; id -u", limit).map_err(|error| {
                error.with_hint(format!(
                    "check that `ssh {host}` works; a member's `ssh` in cluster.toml sets \
                     another destination"
                ))
            })?;
            let is_root = user.text.lines().next_back() == Some("0");
            Ok(Session { shell, is_root, programs: BTreeMap::new(), unpacked: None })
        };
        let session =
            self.sessions.entry(host.to_owned()).or_insert_with(|| log_in().map_err(explained));
        session.as_mut().map_err(|error| unreachable(error.clone()))
    }
}

/// Returns the script that runs an unpacked binary with `args`. Hardened hosts mount their
/// temporary directories with `noexec`, so it may have to run a copy.
fn unpacked_command(binary: &str, args: &str) -> String {
    format!(
        "binary={binary}
        if [ ! -x \"$binary\" ]; then
            copy=$(mktemp -d /usr/lib/callboard-XXXXXX) || exit
            trap 'rm -rf \"$copy\"' EXIT; trap 'exit 1' HUP PIPE TERM
            cp \"$binary\" \"$copy\" || exit
            binary=$copy/callboard
        fi
        \"$binary\" {args}"
    )
}

fn is_unsupported(release: &str) -> bool {
    Version::parse(release).is_some_and(|release| release < Version::OLDEST_PEER)
}

fn unreachable(message: String) -> HostError {
    HostError::Unreachable(CommandError::failure(message))
}

/// Returns the advice for a program that has printed `text` instead of starting.
fn start_hint(program: &str, text: &str) -> String {
    if text.contains("sudo") && !text.contains("not found") {
        let name = program.split(' ').next().unwrap_or(program);
        format!(
            "allow this user to run {name} with sudo; --ask-sudo-password prompts for a password"
        )
    } else {
        "the host needs sudo, and Callboard; `setup apply --package` installs or repairs it"
            .to_owned()
    }
}
