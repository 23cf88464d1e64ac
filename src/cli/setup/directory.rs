//! A cluster's directory on the workstation. It has no index: the members and users are its
//! subdirectories.
//!
//! ```text
//! client-ca/, peer-ca/   ca.crt and ca.key, as `callboard cert` writes them
//! admin/, users/NAME/    ca.crt, client.crt, client.key and password
//! NAME/                  a member's files
//! ```

use std::{
    env,
    ffi::OsStr,
    fs,
    path::{self, Path, PathBuf},
};

use callboard_client::{
    error::CommandError,
    input::quoting::shell_quoted,
    saved_contexts::{ContextFiles, SavedContext},
    settings::Environment,
};

use super::{
    files::{self, PRIVATE, PUBLIC, failed, quoted},
    member_files::{CLIENT_CA, CLUSTER_ID, CONFIG, PEER, PEER_CA, SERVER},
    names::{MemberAddress, bracketed},
};
use crate::{
    clock::unix_seconds,
    config::{self, Config, Url},
    storage::mvcc::auth::ROOT,
    tls::ca::{self, CaError, CertificateAndKey, Validity},
    types::ClusterId,
};

const CA_DIRS: [&str; 2] = ["client-ca", "peer-ca"];
/// The directory of the user `root`. It is apart from those that are handed to applications.
const ADMIN_DIR: &str = "admin";
const CA_DAYS: u32 = 3650;
const CERTIFICATE_DAYS: u32 = 365;
/// Every client port's certificate has these names too, for local clients and tunnels.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The flags that select an existing cluster's directory.
#[derive(clap::Args)]
pub(super) struct DirectoryArgs {
    /// The directory that `setup cluster` has written [default: that of the current context]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use the directory of this saved context
    #[arg(long, value_name = "NAME", conflicts_with = "dir")]
    context: Option<String>,
}

/// A cluster's directory, with its CAs.
pub(super) struct ClusterDir {
    /// The path, as it is shown to the user.
    pub path: PathBuf,
    /// The validity of new certificates, which cannot outlive the CAs.
    pub validity: Validity,
    client_ca: CertificateAndKey,
    peer_ca: CertificateAndKey,
}

impl ClusterDir {
    /// Creates the directory and its CAs. Fails if the directory has any files.
    pub fn create(path: &Path) -> Result<ClusterDir, CommandError> {
        if fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(CommandError::failure(format!("{} is not empty", path.display()))
                .with_hint("a new cluster needs a new directory")
                .with_hint("`setup member` and `setup renew` change an existing cluster"));
        }
        for name in CA_DIRS {
            let pair = ca::create(days_from_now(CA_DAYS)).map_err(not_issued)?;
            files::create_dir(&path.join(name))?;
            files::write_pair(&path.join(name), "ca", &pair)?;
        }
        ClusterDir::open(path)
    }

    /// Opens the directory that the flags or the current context select.
    pub fn find(
        args: &DirectoryArgs,
        environment: &Environment,
    ) -> Result<ClusterDir, CommandError> {
        if let Some(path) = &args.dir {
            return ClusterDir::open(path);
        }
        let saved = ContextFiles::find(environment).map(|files| files.load()).transpose()?;
        let saved = saved.unwrap_or_default();
        let variable = ["CALLBOARD_CONTEXT", "ETCDCTL_CONTEXT"]
            .into_iter()
            .find_map(|name| environment.get(OsStr::new(name))?.to_str());
        let name = args.context.as_deref().or(variable).or(saved.current.as_deref());
        let hint = "name the directory of `setup cluster` with --dir";
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Err(CommandError::failure("no context is in use").with_hint(hint));
        };
        let path = directory_of(saved.get(name)?).ok_or_else(|| {
            CommandError::failure(format!("the context {name} is not from `setup cluster`"))
                .with_hint(hint)
        })?;
        let relative = env::current_dir().ok().and_then(|here| path.strip_prefix(here).ok());
        ClusterDir::open(relative.filter(|it| !it.as_os_str().is_empty()).unwrap_or(path))
    }

    fn open(path: &Path) -> Result<ClusterDir, CommandError> {
        let mut validity = days_from_now(CERTIFICATE_DAYS);
        let [client_ca, peer_ca] = CA_DIRS.map(|name| -> Result<_, CommandError> {
            let read = |file| {
                files::read(&path.join(name).join(file)).map_err(|error| {
                    error
                        .with_hint("--dir must name the directory that `setup cluster` has written")
                })
            };
            let pair = CertificateAndKey { certificate: read("ca.crt")?, key: read("ca.key")? };
            match ca::issue_client(&pair, name, validity) {
                Ok(_) => {}
                Err(CaError::OutlivesCa { days_left: days @ 1.. }) => validity.days = days as u32,
                Err(error) => {
                    let path = path.join(name);
                    return Err(CommandError::failure(format!("{}: {error}", path.display())));
                }
            }
            Ok(pair)
        });
        Ok(ClusterDir { path: path.to_owned(), validity, client_ca: client_ca?, peer_ca: peer_ca? })
    }

    /// Returns the names of the members that have a directory.
    pub fn members(&self) -> Result<Vec<String>, CommandError> {
        subdirectories_with(&self.path, CONFIG)
    }

    /// Returns the names of the users that have a directory, except `root`.
    pub fn users(&self) -> Result<Vec<String>, CommandError> {
        subdirectories_with(&self.path.join("users"), "client.crt")
    }

    pub fn user_dir(&self, name: &str) -> PathBuf {
        user_dir(&self.path, name)
    }

    /// Reads a member's configuration, which the user may have edited.
    pub fn member_config(&self, name: &str) -> Result<Config, CommandError> {
        let path = self.path.join(name).join(CONFIG);
        let loaded = config::load_text(&path, &files::read(&path)?);
        Ok(loaded.map_err(|error| CommandError::input(error.to_string()))?.config)
    }

    /// Writes a member's directory with this configuration.
    pub fn write_member(
        &self,
        member: &MemberAddress,
        cluster: ClusterId,
        config: &str,
    ) -> Result<(), CommandError> {
        let dir = self.path.join(&member.name);
        files::create_dir(&dir)?;
        files::write(&dir.join(CLIENT_CA), &self.client_ca.certificate, PUBLIC)?;
        files::write(&dir.join(PEER_CA), &self.peer_ca.certificate, PUBLIC)?;
        files::write(&dir.join(CLUSTER_ID), &format!("{cluster:x}\n"), PUBLIC)?;
        let hosts = std::slice::from_ref(&member.host);
        self.issue_member(&member.name, hosts, hosts)?;
        files::write(&dir.join(CONFIG), config, PUBLIC)
    }

    /// Issues a member's certificates for its client port and for its peers.
    pub fn issue_member(
        &self,
        name: &str,
        client_hosts: &[String],
        peer_hosts: &[String],
    ) -> Result<(), CommandError> {
        let mut hosts = client_hosts.to_vec();
        let is_new = |host: &String| !client_hosts.contains(host);
        hosts.extend(LOOPBACK_HOSTS.map(str::to_owned).into_iter().filter(is_new));
        // The client port accepts this certificate too, so it must not have a user's name.
        let common_name = format!("member {name}");
        for (stem, ca, hosts) in
            [(SERVER, &self.client_ca, &hosts[..]), (PEER, &self.peer_ca, peer_hosts)]
        {
            let pair = ca::issue_member(ca, &common_name, hosts, self.validity);
            files::write_pair(&self.path.join(name), stem, &pair.map_err(not_issued)?)?;
        }
        Ok(())
    }

    /// Writes a user's directory with a random password, which it returns.
    pub fn write_user(&self, name: &str) -> Result<String, CommandError> {
        let (dir, password) = (self.user_dir(name), random_word());
        files::create_dir(&dir)?;
        files::write(&dir.join("ca.crt"), &self.client_ca.certificate, PUBLIC)?;
        files::write(&dir.join("password"), &format!("{password}\n"), PRIVATE)?;
        self.issue_user(name)?;
        Ok(password)
    }

    pub fn issue_user(&self, name: &str) -> Result<(), CommandError> {
        let pair = ca::issue_client(&self.client_ca, name, self.validity).map_err(not_issued)?;
        files::write_pair(&self.user_dir(name), "client", &pair)
    }

    /// Returns the context of a user at these endpoints.
    pub fn context(
        &self,
        user: &str,
        endpoints: Vec<String>,
    ) -> Result<SavedContext, CommandError> {
        let dir = user_dir(&resolved(&self.path)?, user);
        Ok(SavedContext {
            endpoints,
            cacert: Some(dir.join("ca.crt")),
            cert: Some(dir.join("client.crt")),
            key: Some(dir.join("client.key")),
            ..SavedContext::default()
        })
    }

    /// Returns whether a saved context is this cluster's administrator.
    pub fn is_own(&self, context: &SavedContext) -> bool {
        directory_of(context).is_some_and(|dir| resolved(&self.path).is_ok_and(|own| own == dir))
    }

    /// Returns the endpoints of the administrator's context, in which the user may have put a tunnel,
    /// or else the members' client URLs.
    pub fn endpoints(&self, environment: &Environment) -> Result<Vec<String>, CommandError> {
        let saved = ContextFiles::find(environment).and_then(|files| files.load().ok());
        let mut contexts = saved.unwrap_or_default().contexts.into_values();
        if let Some(context) = contexts.find(|it| self.is_own(it) && !it.endpoints.is_empty()) {
            return Ok(context.endpoints);
        }
        let mut endpoints = Vec::new();
        for name in self.members()? {
            let urls = self.member_config(&name)?.advertise_client_urls;
            endpoints.extend(urls.iter().map(Url::to_string));
        }
        Ok(endpoints)
    }

    /// Returns the two commands that install a member's directory on its host.
    pub fn host_commands(&self, name: &str, host: &str) -> [String; 2] {
        let (dir, target) = (quoted(&self.path.join(name)), format!("{}:", bracketed(host)));
        // The remote shell parses the name again.
        let name = shell_quoted(&shell_quoted(name));
        [
            format!("  scp -r {dir} {}", shell_quoted(&target)),
            format!("  ssh {} sudo callboard setup host {name}", shell_quoted(host)),
        ]
    }
}

/// Returns the cluster's directory, if `context` uses the certificate of its administrator.
pub(super) fn directory_of(context: &SavedContext) -> Option<&Path> {
    let cert = context.cert.as_ref()?;
    let is_from_setup = cert.ends_with(Path::new(ADMIN_DIR).join("client.crt"));
    cert.ancestors().nth(2).filter(|_| is_from_setup)
}

/// Returns an absolute path without symbolic links, even if its last component does not exist.
pub(super) fn resolved(path: &Path) -> Result<PathBuf, CommandError> {
    let absolute = path::absolute(path).map_err(failed(path))?;
    let in_parent = || Some(absolute.parent()?.canonicalize().ok()?.join(absolute.file_name()?));
    Ok(absolute.canonicalize().ok().or_else(in_parent).unwrap_or_else(|| absolute.clone()))
}

/// Returns 128 random bits as text that needs no quoting.
pub(super) fn random_word() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn user_dir(cluster: &Path, name: &str) -> PathBuf {
    if name == ROOT { cluster.join(ADMIN_DIR) } else { cluster.join("users").join(name) }
}

fn subdirectories_with(dir: &Path, file: &str) -> Result<Vec<String>, CommandError> {
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(dir).map_err(failed(dir))?.flatten();
    let entries = entries.filter(|entry| entry.path().join(file).exists());
    let mut names: Vec<_> = entries.filter_map(|it| it.file_name().into_string().ok()).collect();
    names.sort();
    Ok(names)
}

fn days_from_now(days: u32) -> Validity {
    Validity { now: unix_seconds() as u64, days }
}

fn not_issued(error: CaError) -> CommandError {
    CommandError::failure(error.to_string())
}
