//! Named cluster configurations, stored in `contexts.toml` in the user's configuration directory.
//! Passwords are stored next to it in `passwords.toml`, which only its owner can read.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::{self, Permissions},
    io::{self, IsTerminal as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use callboard_common::go_values::format_duration;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    error::{CommandError, ExitStatus},
    settings::{Environment, GlobalArgs, parse_duration, variables},
    system::atomic_file,
};

/// The saved contexts and the default context.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SavedContexts {
    /// The context that commands use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// The contexts by name.
    pub contexts: BTreeMap<String, SavedContext>,
}

/// A cluster's configuration. Fields are named after the options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct SavedContext {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discovery_srv: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discovery_srv_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cacert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_tls_verify: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dial_timeout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_timeout: Option<String>,
}

/// The location of the context files.
#[derive(Clone, Debug)]
pub struct ContextFiles {
    folder: PathBuf,
}

impl ContextFiles {
    /// Locates the `callboard` directory in `$XDG_CONFIG_HOME`, falling back to `~/.config`.
    /// Returns `None` if the user has no home directory.
    pub fn find(environment: &Environment) -> Option<ContextFiles> {
        let folder = |name: &str| {
            let path = environment.get(OsStr::new(name)).map(PathBuf::from);
            path.filter(|path| path.is_absolute())
        };
        let folder = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
        Some(ContextFiles { folder: folder.join("callboard") })
    }

    pub fn contexts_path(&self) -> PathBuf {
        self.folder.join("contexts.toml")
    }

    pub fn passwords_path(&self) -> PathBuf {
        self.folder.join("passwords.toml")
    }

    /// Reads the contexts. There are none if the file does not exist.
    pub fn load(&self) -> Result<SavedContexts, CommandError> {
        read_toml(&self.contexts_path())
    }

    /// Writes the contexts.
    pub fn store(&self, contexts: &SavedContexts) -> Result<(), CommandError> {
        self.write_toml(&self.contexts_path(), 0o644, contexts)
    }

    /// Reads the passwords, keyed by context name.
    pub fn load_passwords(&self) -> Result<BTreeMap<String, String>, CommandError> {
        read_toml(&self.passwords_path())
    }

    /// Stores or removes the password of a context.
    pub fn store_password(&self, name: &str, password: Option<&str>) -> Result<(), CommandError> {
        let old = self.load_passwords()?;
        let mut passwords = old.clone();
        match password {
            Some(password) => _ = passwords.insert(name.to_owned(), password.to_owned()),
            None => _ = passwords.remove(name),
        }
        if passwords == old {
            return Ok(());
        }
        let path = self.passwords_path();
        if passwords.is_empty() {
            return fs::remove_file(&path)
                .map_err(|error| CommandError::io(path.display(), &error));
        }
        if path.exists() {
            // The new file inherits the old file's permissions, which may have been changed.
            fs::set_permissions(&path, Permissions::from_mode(0o600))
                .map_err(|error| CommandError::io(path.display(), &error))?;
        }
        self.write_toml(&path, 0o600, &passwords)
    }

    fn write_toml(
        &self,
        path: &Path,
        mode: u32,
        content: &impl Serialize,
    ) -> Result<(), CommandError> {
        let failed = |error: io::Error| CommandError::io(path.display(), &error);
        let text = toml::to_string_pretty(content);
        let text = text.map_err(|error| failed(io::Error::other(error)))?;
        fs::create_dir_all(&self.folder).map_err(failed)?;
        atomic_file::write(path, mode, text.as_bytes()).map_err(failed)
    }
}

fn read_toml<T: Default + DeserializeOwned>(path: &Path) -> Result<T, CommandError> {
    let text = match callboard_common::text::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(T::default()),
        Err(error) => return Err(CommandError::io(path.display(), &error)),
    };
    toml::from_str(&text).map_err(|error| {
        let line = error.span().map_or(0, |span| text[..span.start].matches('\n').count() + 1);
        let message = format!("{}, line {line}: {}", path.display(), error.message());
        CommandError::new(ExitStatus::InvalidInput, message)
    })
}

impl SavedContexts {
    /// Returns the context `name`. The error lists the existing contexts.
    pub fn get(&self, name: &str) -> Result<&SavedContext, CommandError> {
        self.contexts.get(name).ok_or_else(|| {
            let error = CommandError::input(format!("there is no context {name:?}"));
            if self.contexts.is_empty() {
                return error.with_hint("`callboard context save NAME --endpoints …` saves one");
            }
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            error.with_hint(format!("saved contexts: {}", names.join(", ")))
        })
    }
}

impl SavedContext {
    /// Builds a context from a command's options.
    pub fn from_settings(global: &GlobalArgs) -> Result<SavedContext, CommandError> {
        let absolute = |path: &Option<PathBuf>| {
            let absolute = path.as_ref().map(std::path::absolute).transpose();
            absolute
                .map_err(|error| CommandError::io("cannot determine the current directory", &error))
        };
        let has_endpoints = global.discovery_srv.is_none();
        let dial_timeout = format_duration(global.dial_timeout);
        Ok(SavedContext {
            endpoints: if has_endpoints { global.endpoints.clone() } else { Vec::new() },
            discovery_srv: global.discovery_srv.clone(),
            discovery_srv_name: global.discovery_srv_name.clone(),
            cacert: absolute(&global.cacert)?,
            cert: absolute(&global.cert)?,
            key: absolute(&global.key)?,
            insecure_skip_tls_verify: global.insecure_skip_tls_verify,
            user: global.user.as_deref().map(|user| user.split(':').next().unwrap().to_owned()),
            dial_timeout: (dial_timeout != "2s").then_some(dial_timeout),
            command_timeout: global.command_timeout.map(format_duration),
        })
    }

    /// Returns the directory from `callboard setup`, if this context is its administrator.
    pub fn setup_directory(&self) -> Option<&Path> {
        let cert = self.cert.as_ref().filter(|cert| cert.ends_with("admin/client.crt"))?;
        cert.ancestors().nth(2).filter(|directory| directory.join("client-ca").is_dir())
    }

    /// Fills in the options that the user has not set. Returns whether the context's password may
    /// also be used: a context's credentials are sent only to its own endpoints.
    pub fn complete(&self, global: &mut GlobalArgs) -> Result<bool, CommandError> {
        let given = global.given.clone();
        let has_own_endpoints = if given.contains("endpoints") {
            global.endpoints.iter().all(|endpoint| self.endpoints.contains(endpoint))
        } else if given.contains("discovery-srv") {
            global.discovery_srv == self.discovery_srv
        } else {
            if !self.endpoints.is_empty() {
                global.endpoints.clone_from(&self.endpoints);
            }
            global.discovery_srv.clone_from(&self.discovery_srv);
            if !given.contains("discovery-srv-name") {
                global.discovery_srv_name.clone_from(&self.discovery_srv_name);
            }
            true
        };
        if !given.contains("cacert") {
            global.cacert.clone_from(&self.cacert);
        }
        // The key and certificate must be used as a pair.
        if !given.contains("cert") && !given.contains("key") {
            global.cert.clone_from(&self.cert);
            global.key.clone_from(&self.key);
        }
        if !given.contains("insecure-skip-tls-verify") {
            global.insecure_skip_tls_verify = self.insecure_skip_tls_verify;
        }
        let invalid = |name: &str, cause| CommandError::input(format!("{name}: {cause}"));
        if let (false, Some(timeout)) = (given.contains("dial-timeout"), &self.dial_timeout) {
            global.dial_timeout = parse_duration(timeout)
                .map_err(|error| invalid("dial-timeout", error.to_string()))?;
        }
        if let (false, Some(timeout)) = (given.contains("command-timeout"), &self.command_timeout) {
            let timeout = parse_duration(timeout);
            global.command_timeout =
                Some(timeout.map_err(|error| invalid("command-timeout", error.to_string()))?);
        }
        if has_own_endpoints && !given.contains("user") {
            global.user.clone_from(&self.user);
        }
        Ok(has_own_endpoints && global.user == self.user && !given.contains("password"))
    }

    /// Disregards the variables that would direct a command away from this context's cluster. If
    /// they name endpoints, their CA and credentials are meant for those, and must not be sent here.
    fn override_variables(&self, global: &mut GlobalArgs) {
        if self.endpoints.is_empty() && self.discovery_srv.is_none() {
            return;
        }
        let given = &mut global.given;
        let has_endpoints = given.forget_variable("endpoints");
        let has_domain = given.forget_variable("discovery-srv");
        if has_domain {
            global.discovery_srv = None;
        }
        if given.forget_variable("discovery-srv-name") {
            global.discovery_srv_name = None;
        }
        let names_cluster = has_endpoints || has_domain;
        if names_cluster || self.cacert.is_some() {
            given.forget_variable("cacert");
            given.forget_variable("insecure-skip-tls-verify");
        }
        if !names_cluster {
            return;
        }
        for (option, path) in [("cert", &mut global.cert), ("key", &mut global.key)] {
            path.take_if(|_| given.forget_variable(option));
        }
        for (option, text) in [("user", &mut global.user), ("password", &mut global.password)] {
            text.take_if(|_| given.forget_variable(option));
        }
        global.insecure_transport |= given.forget_variable("insecure-transport");
    }

    /// Returns the variable that directs the command to other endpoints than this context's.
    fn overriding_variable(
        &self,
        global: &GlobalArgs,
        environment: &Environment,
    ) -> Option<String> {
        let other = global.endpoints.iter().find(|endpoint| !self.endpoints.contains(endpoint))?;
        variables("endpoints").into_iter().find(|name| {
            let value = environment.get(&OsString::from(name));
            value.is_some_and(|value| value.to_string_lossy().contains(other))
        })
    }
}

/// Fills in a command's options from the specified context, or otherwise from the current one.
pub fn complete(global: &mut GlobalArgs, environment: &Environment) -> Result<(), CommandError> {
    let named = global.context.take();
    // An empty name disables contexts.
    if named.as_deref() == Some("") {
        return Ok(());
    }
    let Some(files) = ContextFiles::find(environment) else {
        return match named {
            Some(_) => {
                Err(CommandError::input("cannot locate the saved contexts: HOME is not set"))
            }
            None => Ok(()),
        };
    };
    let saved = files.load()?;
    let Some(name) = named.or_else(|| saved.current.clone()) else {
        return Ok(());
    };
    let context = saved.get(&name)?;
    if global.given.is_flag("context") {
        context.override_variables(global);
    }
    let may_use_password = context.complete(global)?;
    if io::stderr().is_terminal()
        && let Some(variable) = context.overriding_variable(global, environment)
    {
        let endpoints = global.endpoints.join(",");
        eprintln!("callboard: warning: using {endpoints} from {variable}, not the context {name}");
    }
    if may_use_password && global.user.is_some() {
        global.password = files.load_passwords()?.remove(&name);
    }
    global.context = Some(name);
    Ok(())
}
