//! Copies users and roles. Passwords cannot be read from the source, so they are taken from a file,
//! generated or left unset.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use ::base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use tonic::Code;

use super::cluster::Cluster;
use crate::{
    context::Context,
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            authpb::{Permission, UserAddOptions},
            etcdserverpb::{
                AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
                AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
                AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserGrantRoleRequest,
                AuthUserListRequest, AuthUserRevokeRoleRequest,
            },
        },
        server_error::ServerErrorKind,
    },
    system::atomic_file,
};

/// The number of random bytes in a generated password.
const PASSWORD_BYTES: usize = 18;

/// A role's permissions, keyed by range start and end.
type Permissions = BTreeMap<(Vec<u8>, Vec<u8>), Permission>;

/// The users and roles of a cluster.
#[derive(Debug, Default, PartialEq)]
pub struct Accounts {
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    /// The permissions of each role.
    pub roles: BTreeMap<String, Permissions>,
}

impl Accounts {
    /// Reads the users and roles. Returns `None` if the client's user lacks permission.
    pub async fn read(cluster: &Cluster<'_>) -> Result<Option<Accounts>, RpcError> {
        match Self::read_all(cluster).await {
            Err(error) if error.code() == Some(Code::PermissionDenied) => Ok(None),
            Err(error) if error.is(ServerErrorKind::NoUser) => Ok(None),
            accounts => accounts.map(Some),
        }
    }

    async fn read_all(cluster: &Cluster<'_>) -> Result<Accounts, RpcError> {
        let mut accounts = Accounts::default();
        for role in cluster.call(AuthRoleListRequest {}).await?.roles {
            let response = cluster.call(AuthRoleGetRequest { role: role.clone() }).await?;
            let permissions = response.perm.into_iter();
            let by_range = permissions.map(|it| ((it.key.to_vec(), it.range_end.to_vec()), it));
            accounts.roles.insert(role, by_range.collect());
        }
        for name in cluster.call(AuthUserListRequest {}).await?.users {
            let response = cluster.call(AuthUserGetRequest { name: name.clone() }).await?;
            accounts.users.insert(name, response.roles.into_iter().collect());
        }
        Ok(accounts)
    }
}

/// The sources of user passwords.
#[derive(Debug, Default)]
pub struct Passwords {
    /// A file with `NAME:PASSWORD` lines.
    pub given: Option<PathBuf>,
    /// The file for generated passwords.
    pub new: Option<PathBuf>,
    /// Whether the passwords are set.
    pub is_done: Cell<bool>,
}

impl Passwords {
    /// Reads the files so that errors are detected before anything changes.
    pub fn check(&self) -> Result<(), CommandError> {
        self.given.as_deref().map(read_passwords).transpose()?;
        match &self.new {
            Some(path) if path.exists() => read_passwords(path).map(drop),
            _ => Ok(()),
        }
    }

    /// Returns the passwords of those `users` that have one, first generating missing ones if
    /// requested.
    fn of<'a>(
        &self,
        users: impl Iterator<Item = &'a String>,
    ) -> Result<BTreeMap<String, String>, CommandError> {
        let given = self.given.as_deref().map(read_passwords).transpose()?;
        let mut passwords = given.unwrap_or_default();
        let Some(path) = &self.new else { return Ok(passwords) };
        let failed = |error: io::Error| CommandError::io(path.display(), &error);
        let mut made = BTreeMap::new();
        if path.exists() {
            made = read_passwords(path)?;
            // The new file inherits the old file's permissions.
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(failed)?;
        }
        for user in users.filter(|user| !passwords.contains_key(*user)) {
            if !made.contains_key(user) {
                made.insert(user.clone(), new_password().map_err(failed)?);
            }
        }
        let lines = made
            .iter()
            .fold(String::new(), |lines, (name, password)| lines + name + ":" + password + "\n");
        // Write the file first, so that no password is set and then lost.
        atomic_file::write(path, 0o600, lines.as_bytes()).map_err(failed)?;
        for (name, password) in made {
            passwords.entry(name).or_insert(password);
        }
        Ok(passwords)
    }
}

fn read_passwords(path: &Path) -> Result<BTreeMap<String, String>, CommandError> {
    let text =
        fs::read_to_string(path).map_err(|error| CommandError::io(path.display(), &error))?;
    let text = text.trim_start_matches('\u{feff}');
    let mut passwords = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        if line.trim().is_empty() {
            continue;
        }
        match line.split_once(':') {
            Some((name, password)) if !name.trim().is_empty() && !password.is_empty() => {
                passwords.insert(name.trim().to_owned(), password.to_owned());
            }
            _ => {
                let message =
                    format!("{}, line {number}: NAME:PASSWORD is expected", path.display());
                return Err(CommandError::input(message));
            }
        }
    }
    Ok(passwords)
}

fn new_password() -> io::Result<String> {
    let mut bytes = [0; PASSWORD_BYTES];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

/// Copies the source's users and roles to the target. Other users and roles at the target are left
/// unchanged.
pub async fn copy(
    context: &Context,
    source: &Cluster<'_>,
    target: &Cluster<'_>,
    passwords: &Passwords,
) -> Result<(), CommandError> {
    let Some(wanted) = Accounts::read(source).await? else {
        if !passwords.is_done.replace(true) {
            context.note(
                "users and roles are not copied: only the user root of the source can read them",
            );
        }
        return Ok(());
    };
    let Some(present) = Accounts::read(target).await? else {
        let error = CommandError::failure(format!("{} needs the user root", target.name()));
        return Err(error.with_hint("name it with --user, or --from-user for the old cluster"));
    };
    copy_roles(target, &wanted, &present).await?;
    let by_name = if passwords.is_done.get() {
        BTreeMap::new()
    } else {
        passwords.of(wanted.users.keys())?
    };
    let mut without = Vec::new();
    for (name, roles) in &wanted.users {
        let known = present.users.get(name);
        let password = by_name.get(name).cloned();
        if known.is_none() {
            if password.is_none() {
                without.push(name.as_str());
            }
            // A user created with `no_password` can never be given one, so use a random password
            // that nobody knows.
            let password = password
                .map_or_else(new_password, Ok)
                .map_err(|error| CommandError::io("cannot generate a password", &error))?;
            let (name, options) = (name.clone(), Some(UserAddOptions { no_password: false }));
            let request =
                AuthUserAddRequest { name, password, options, ..AuthUserAddRequest::default() };
            repeatable(target.call(request).await)?;
        } else if let Some(password) = password {
            let name = name.clone();
            let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
            target.call(request).await?;
        }
        let nothing = BTreeSet::new();
        let known = known.unwrap_or(&nothing);
        for role in roles.difference(known) {
            let request = AuthUserGrantRoleRequest { user: name.clone(), role: role.clone() };
            repeatable(target.call(request).await)?;
        }
        for role in known.difference(roles) {
            let request = AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
            repeatable(target.call(request).await)?;
        }
    }
    passwords.is_done.set(true);
    if !without.is_empty() {
        context.note(format_args!(
            "these users have no password at the target yet: {}\n  set them with `callboard user passwd NAME`, \
             --passwords FILE or --new-passwords FILE",
            without.join(", ")
        ));
    }
    Ok(())
}

async fn copy_roles(
    target: &Cluster<'_>,
    wanted: &Accounts,
    present: &Accounts,
) -> Result<(), CommandError> {
    for (role, permissions) in &wanted.roles {
        if !present.roles.contains_key(role) {
            repeatable(target.call(AuthRoleAddRequest { name: role.clone() }).await)?;
        }
        // This role has all permissions and cannot be modified.
        if role == "root" {
            continue;
        }
        let nothing = BTreeMap::new();
        let known = present.roles.get(role).unwrap_or(&nothing);
        for (range, permission) in permissions {
            if known.get(range) != Some(permission) {
                let (name, perm) = (role.clone(), Some(permission.clone()));
                target.call(AuthRoleGrantPermissionRequest { name, perm }).await?;
            }
        }
        for ((key, range_end), _) in known.iter().filter(|(it, _)| !permissions.contains_key(*it)) {
            let (role, key) = (role.clone(), key.clone().into());
            let range_end = range_end.clone().into();
            let request = AuthRoleRevokePermissionRequest { role, key, range_end };
            repeatable(target.call(request).await)?;
        }
    }
    Ok(())
}

/// Ignores errors caused by retrying a request that had already succeeded.
fn repeatable<T>(response: Result<T, RpcError>) -> Result<(), RpcError> {
    match response {
        Err(error) => match error.server_error() {
            Some(
                ServerErrorKind::Exists
                | ServerErrorKind::NotGranted
                | ServerErrorKind::AlreadyGranted,
            ) => Ok(()),
            _ => Err(error),
        },
        Ok(_) => Ok(()),
    }
}
