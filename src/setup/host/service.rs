//! Inspects and controls the systemd unit `callboard.service`.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    net::{TcpStream, ToSocketAddrs as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use callboard_client::error::CommandError;
use callboard_common::platform::Account;

use crate::{
    config::{Url, env::Variables, flags::Flags},
    setup::{
        files,
        protocol::{ServiceState, reported_release},
    },
    unit_environment::{self, assignments, words},
};

const UNIT: &str = "callboard.service";
const STATE_ROOT: &str = "/var/lib";
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a member must have listened for peers before it counts as waiting for them.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The properties of the unit at one time. A name can occur several times.
pub(super) struct Service(Vec<(String, String)>);

/// How far a member has come after its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Serving,
    WaitingForPeers,
}

impl Service {
    /// Fails unless systemd is running and has the unit.
    pub fn inspect() -> Result<Service, CommandError> {
        let properties = "--property=LoadState,ActiveState,SubState,Job,InvocationID,User,Group,\
                          SupplementaryGroups,WorkingDirectory,Environment,EnvironmentFiles,\
                          ExecStart,ProtectSystem,ReadWritePaths,StateDirectory,LogsDirectory,\
                          RuntimeDirectory,CacheDirectory";
        let shown = systemctl(&["show", properties])?;
        let lines = shown.lines().filter_map(|line| line.split_once('='));
        let service = Service(lines.map(|(name, value)| (name.into(), value.into())).collect());
        match service.value("LoadState") {
            "loaded" => Ok(service),
            "" => Err(CommandError::failure("systemd is not running")),
            state => Err(CommandError::failure(format!("the state of {UNIT} is {state}"))
                .with_hint("install Callboard's package, or its unit, first")),
        }
    }

    fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    fn value(&self, name: &str) -> &str {
        self.values(name).next().unwrap_or_default()
    }

    pub fn state(&self) -> ServiceState {
        match self.value("ActiveState") {
            "active" | "reloading" => ServiceState::Active,
            "failed" => ServiceState::Failed,
            _ if self.value("SubState").starts_with("auto-restart") => ServiceState::Failed,
            "inactive" if !self.has_job() => ServiceState::Stopped,
            _ => ServiceState::Starting,
        }
    }

    /// Returns an ID that changes with every start of the service.
    pub fn invocation(&self) -> &str {
        self.value("InvocationID")
    }

    /// Waits until a restart has ended the run of the service that `self` describes.
    #[allow(clippy::disallowed_methods, reason = "systemctl reports no events")]
    pub fn wait_for_stop(&self) -> Result<(), CommandError> {
        loop {
            let now = Service::inspect()?;
            if now.invocation() != self.invocation() || !now.has_job() {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn has_job(&self) -> bool {
        !["", "0"].contains(&self.value("Job"))
    }

    /// Returns the paths of the unit's environment files.
    pub fn environment_files(&self) -> impl Iterator<Item = &Path> {
        let files = self.values("EnvironmentFiles").filter(|file| !file.is_empty());
        files.map(|file| Path::new(file.split(" (ignore_errors=").next().unwrap_or(file)))
    }

    /// Returns the directory at which the member's relative paths start.
    pub fn working_directory(&self) -> PathBuf {
        Path::new("/").join(self.value("WorkingDirectory").trim_start_matches('!'))
    }

    /// Returns the IDs under which the member runs.
    pub fn account(&self) -> Result<Account, CommandError> {
        let user = Some(self.value("User")).filter(|user| !user.is_empty());
        let ids = |flag| {
            let text = user.map_or(Ok("0".to_owned()), |user| output_of("id", &[flag, user]))?;
            text.split_whitespace().map(parse_id).collect::<Result<Vec<_>, _>>()
        };
        let named = self.words("Group").chain(self.words("SupplementaryGroups"));
        let mut groups = named.map(group_id).collect::<Result<Vec<_>, _>>()?;
        let own = ids("--groups")?;
        // The first group is the primary one.
        let at = if self.value("Group").is_empty() { 0 } else { groups.len() };
        groups.splice(at..at, own);
        let first = |ids: &[u32]| ids.first().copied().unwrap_or_default();
        Ok(Account { user: first(&ids("--user")?), group: first(&groups), groups })
    }

    fn words(&self, name: &str) -> impl Iterator<Item = &str> {
        self.values(name).flat_map(str::split_whitespace)
    }

    /// Returns the directories that systemd creates for the service.
    pub fn managed_directories(&self) -> Vec<PathBuf> {
        let kinds = [
            ("StateDirectory", STATE_ROOT),
            ("LogsDirectory", "/var/log"),
            ("RuntimeDirectory", "/run"),
            ("CacheDirectory", "/var/cache"),
        ];
        let dirs = |(name, base)| self.words(name).map(move |dir| Path::new(base).join(dir));
        kinds.into_iter().flat_map(dirs).collect()
    }

    /// Returns whether the unit's sandbox keeps the member from writing a path.
    pub fn is_read_only(&self, path: &Path) -> bool {
        let protected: &[&str] = match self.value("ProtectSystem") {
            "yes" => &["/usr", "/boot"],
            "full" | "strict" => &["/usr", "/boot", "/etc"],
            _ => &[],
        };
        let mut writable = self.words("ReadWritePaths").map(|it| it.trim_start_matches(['-', '+']));
        protected.iter().any(|dir| path.starts_with(dir))
            && !writable.any(|it| path.starts_with(it))
    }

    /// Returns the release that the next start would run. `None` if the unit starts another
    /// program.
    pub fn installed_release(&self) -> Option<String> {
        let mut words = self.words("ExecStart");
        let binary = words.find_map(|it| it.strip_prefix("path="))?;
        let version =
            binary.ends_with("/callboard").then(|| output_of(binary, &["version"]))?.ok()?;
        reported_release(&version).map(str::to_owned)
    }

    /// Returns the flags and variables of the member's next start, with `extra` after the flags.
    pub fn inputs(&self, extra: &[OsString]) -> Result<(Flags, Variables), CommandError> {
        unit_environment::inputs(self.variables(files::read_if_exists)?, extra)
    }

    /// Returns the variables of the unit, whose environment files `read` returns.
    pub fn variables(
        &self,
        read: impl Fn(&Path) -> Result<Option<String>, CommandError>,
    ) -> Result<BTreeMap<String, String>, CommandError> {
        let mut variables = BTreeMap::new();
        for word in words(self.value("Environment"))? {
            if let Some((name, value)) = word.to_string_lossy().split_once('=') {
                variables.insert(name.to_owned(), value.to_owned());
            }
        }
        for path in self.environment_files() {
            variables.extend(assignments(&read(path)?.unwrap_or_default()));
        }
        Ok(variables)
    }

    /// Returns the home directory of the service's user, if the unit names a user that has one.
    pub fn home(&self) -> Option<String> {
        let entry = output_of("getent", &["passwd", self.words("User").next()?]).ok()?;
        Some(entry.split(':').nth(5)?.to_owned())
    }

    /// Creates the state directories and gives them to the service's user, as a start would.
    pub fn prepare_state_directories(&self) -> Result<(), CommandError> {
        let Account { user, group, .. } = self.account()?;
        for dir in self.words("StateDirectory").map(|name| Path::new(STATE_ROOT).join(name)) {
            files::create_dir(&dir)?;
            if dir.metadata().map_err(files::failed(&dir))?.uid() != user {
                output_of("chown", &["-RH", &format!("{user}:{group}"), &dir.to_string_lossy()])?;
            }
        }
        Ok(())
    }
}

fn group_id(name: &str) -> Result<u32, CommandError> {
    let entry = output_of("getent", &["group", name]).map_err(|error| {
        error.with_hint(format!("the service needs the user and the group {name}"))
    })?;
    parse_id(entry.split(':').nth(2).unwrap_or_default())
}

fn parse_id(text: &str) -> Result<u32, CommandError> {
    text.parse().map_err(|_| CommandError::failure(format!("a user or group of {UNIT} has no ID")))
}

/// Waits until a member that is being started serves clients, or waits for its peers at `peer_url`.
#[allow(clippy::disallowed_methods, reason = "systemctl reports no events")]
pub(super) fn wait_for_start(peer_url: Option<&Url>) -> Result<Progress, CommandError> {
    let (started, mut listening_since) = (Instant::now(), None);
    let is_listening = || {
        let addresses = peer_url.and_then(|url| url.address().to_socket_addrs().ok());
        let mut addresses = addresses.into_iter().flatten();
        addresses.any(|address| TcpStream::connect_timeout(&address, POLL_INTERVAL).is_ok())
    };
    loop {
        let state = Service::inspect()?.state();
        if state == ServiceState::Active {
            return Ok(Progress::Serving);
        }
        if !state.is_running() || started.elapsed() > START_TIMEOUT {
            return Err(with_log(CommandError::failure("the member has not started")));
        }
        if listening_since.is_none() && state == ServiceState::Starting && is_listening() {
            listening_since = Some(Instant::now());
        }
        if listening_since.is_some_and(|since| since.elapsed() >= SETTLE_TIME) {
            return Ok(Progress::WaitingForPeers);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Adds the end of the member's log to an error.
pub(super) fn with_log(error: CommandError) -> CommandError {
    let log = output_of("journalctl", &["--unit", UNIT, "--lines=6", "--output=cat", "--quiet"]);
    let log = log.unwrap_or_default();
    error.with_hint(format!("{log}`journalctl -u callboard` shows the whole log"))
}

/// Runs `systemctl` on the unit, and returns its output.
pub(super) fn systemctl(args: &[&str]) -> Result<String, CommandError> {
    output_of("systemctl", &[args, &[UNIT]].concat())
}

fn output_of(program: &str, args: &[&str]) -> Result<String, CommandError> {
    let output = Command::new(program).args(args).output();
    let output =
        output.map_err(|error| CommandError::io(format!("cannot run {program}"), &error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(CommandError::failure(format!("{program} {} failed: {}", args[0], error.trim())))
}
